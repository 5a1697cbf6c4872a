//! Tests that the result does not depend on the order in which records arrive.

use proptest::prelude::*;

use super::*;

const DAY: u64 = 24 * 60 * 60 * 1000;

fn node(n: u8) -> PeerName {
    PeerName::from_bytes([n; 32])
}

fn key(name: &str) -> ObjectKey {
    ObjectKey { kind: "NetworkPolicy".into(), namespace: "default".into(), name: name.into() }
}

fn value(name: &str, millis: u64, counter: u32, body: Option<&str>) -> ObjectValue {
    let body = body.map(|body| body.as_bytes().to_vec());
    ObjectValue { key: key(name), stamp: Stamp { millis, counter }, body }
}

fn body(objects: &Objects, name: &str, wall: u64) -> Option<String> {
    let view = objects.get(&key(name), wall)?;
    Some(String::from_utf8(view.body.to_vec()).unwrap())
}

/// Writes an object on a node whose disk has no delay.
fn write(
    objects: &mut Objects,
    me: PeerName,
    name: &str,
    body: Option<&str>,
    wall: u64,
) -> ObjectValue {
    let body = body.map(|body| body.as_bytes().to_vec());
    let mut planned = objects.plan(me, vec![(key(name), body)], wall).unwrap();
    let (slot, value) = planned.pop().unwrap();
    objects.set_own(slot, Some(&value), 10);
    objects.set((me, slot), Some(value.clone()));
    objects.check_invariants();
    value
}

/// Generates records of a few nodes for a few objects. A place can occur several times; its last version counts.
fn records() -> impl Strategy<Value = Vec<(RecordSlot, Option<ObjectValue>)>> {
    let place = (1..4_u8, 0..3_u16).prop_map(|(n, slot)| (node(n), slot));
    let version = (0..3_u8, 0..4_u64, 0..2_u32, prop::option::of("[ab]"));
    let value = version.prop_map(|(name, days, counter, body)| {
        value(&format!("o{name}"), days * DAY, counter, body.as_deref())
    });
    prop::collection::vec((place, prop::option::of(value)), 0..20)
}

fn all(objects: &Objects, wall: u64) -> Vec<ObjectView> {
    objects.iter(wall).collect()
}

proptest! {
    /// The store keeps the latest version of each place. The result must not depend on the order or number of updates.
    #[test]
    fn result_depends_only_on_the_records(
        records in records(),
        order in prop::collection::vec(any::<prop::sample::Index>(), 0..40),
        wall in 0..3_u64,
    ) {
        let mut straight = Objects::default();
        for (place, value) in &records {
            straight.set(*place, value.clone());
            straight.check_invariants();
        }
        let newest: BTreeMap<RecordSlot, Option<ObjectValue>> = records.into_iter().collect();
        let mut shuffled = Objects::default();
        let newest: Vec<_> = newest.into_iter().collect();
        for index in order {
            if let Some((place, value)) = (!newest.is_empty()).then(|| index.get(&newest)) {
                shuffled.set(*place, value.clone());
            }
        }
        for (place, value) in newest.into_iter().rev() {
            shuffled.set(place, value);
            shuffled.check_invariants();
        }
        prop_assert_eq!(all(&straight, wall * DAY), all(&shuffled, wall * DAY));
    }

    /// A write counts from then on wherever the clock agrees, unless a version is set aside. Reusing a slot never loses
    /// the version of another object.
    #[test]
    fn write_takes_effect_and_loses_no_other_object(
        records in records(),
        writes in prop::collection::vec((0..6_u8, prop::option::of("[xy]"), 0..5_u64), 1..20),
    ) {
        let me = node(9);
        let mut objects = Objects::default();
        for (place, value) in records {
            objects.set(place, value);
        }
        for (name, text, days) in writes {
            let (name, wall) = (format!("o{name}"), days * DAY);
            let before = all(&objects, wall);
            write(&mut objects, me, &name, text.as_deref(), wall);
            prop_assert_eq!(body(&objects, &name, wall), text);
            let others = |views: Vec<ObjectView>| -> Vec<ObjectView> {
                views.into_iter().filter(|view| view.key != key(&name)).collect()
            };
            prop_assert_eq!(others(before), others(all(&objects, wall)));
        }
    }
}

#[test]
fn greatest_stamp_wins_then_the_writer() {
    let mut objects = Objects::default();
    objects.set((node(1), 0), Some(value("o", 5, 0, Some("early"))));
    objects.set((node(2), 0), Some(value("o", 5, 1, Some("late"))));
    assert_eq!(body(&objects, "o", 10).as_deref(), Some("late"));
    objects.set((node(3), 7), Some(value("o", 5, 1, None)));
    assert_eq!(body(&objects, "o", 10), None, "equal stamps: the greater name");
    objects.set((node(1), 0), Some(value("o", 6, 0, Some("again"))));
    assert_eq!(body(&objects, "o", 10).as_deref(), Some("again"));
}

#[test]
fn object_from_a_fast_clock_can_be_replaced() {
    let mut objects = Objects::default();
    let (now, me) = (100 * DAY, node(1));
    objects.set((node(2), 0), Some(value("o", now + DAY / 4, 0, Some("from the future"))));
    assert_eq!(body(&objects, "o", now).as_deref(), Some("from the future"));
    assert_eq!(objects.ahead(now)[&node(2)], (DAY / 4, key("o")));
    let written = write(&mut objects, me, "o", Some("mine"), now);
    assert_eq!(body(&objects, "o", now).as_deref(), Some("mine"));
    assert_eq!(written.stamp, Stamp { millis: now + DAY / 4, counter: 1 });
    let other = write(&mut objects, me, "p", Some("other"), now);
    assert_eq!(other.stamp, Stamp { millis: now, counter: 0 }, "other objects are not affected");
}

#[test]
fn stamp_far_in_the_future_counts_only_without_alternatives() {
    let mut objects = Objects::default();
    let now = 100 * DAY;
    let far = Stamp { millis: u64::MAX, counter: u32::MAX };
    let hostile = |body: Option<Vec<u8>>| ObjectValue { key: key("o"), stamp: far, body };
    objects.set((node(2), 0), Some(value("o", now, 0, Some("sound"))));
    objects.set((node(3), 0), Some(hostile(None)));
    assert_eq!(body(&objects, "o", now).as_deref(), Some("sound"));
    write(&mut objects, node(1), "o", Some("newer"), now);
    assert_eq!(body(&objects, "o", now).as_deref(), Some("newer"));
    // A node whose clock shows the Unix epoch still knows the other nodes' policies, and its own writes count there.
    let mut reset = Objects::default();
    reset.set((node(2), 0), Some(value("o", now, 0, Some("sound"))));
    assert_eq!(body(&reset, "o", 0).as_deref(), Some("sound"));
    let written = write(&mut reset, node(1), "o", Some("mine"), 0);
    assert_eq!(written.stamp, Stamp { millis: now, counter: 1 }, "and everywhere else, too");
    assert_eq!(objects.next_acceptable(now), Some(u64::MAX));
    assert_eq!(reset.next_acceptable(now), None);
}

#[test]
fn overwritten_objects_free_their_slots() {
    let (me, other) = (node(1), node(2));
    let mut objects = Objects::default();
    write(&mut objects, me, "a", Some("1"), 10);
    write(&mut objects, me, "b", Some("1"), 10);
    // Another node writes the same object, so the first slot is free. It is used only when room gets short.
    objects.set((other, 0), Some(value("a", 20, 0, Some("2"))));
    assert_eq!(objects.plan(me, vec![(key("c"), None)], 30).unwrap()[0].0, 2);
    objects.set_own(1, Some(&value("b", 10, 0, Some("1"))), MAX_OBJECT_BYTES / 2);
    write(&mut objects, me, "c", Some("1"), 30);
    assert_eq!(objects.places.get(&(me, 0)), Some(&key("c")));
    assert_eq!(body(&objects, "a", 30).as_deref(), Some("2"));
    assert_eq!(objects.own.len(), 2);
    // After a thousand alternating writes there are no more records than objects.
    for turn in 0..1000 {
        let wall = 100 + turn * 2;
        objects.set((other, 0), Some(value("a", wall, 0, Some("theirs"))));
        write(&mut objects, me, "a", Some("mine"), wall + 1);
    }
    assert!(objects.own.len() <= 3, "{}", objects.own.len());
}

#[test]
fn deletions_are_kept_while_older_versions_exist() {
    let me = node(1);
    let mut objects = Objects::default();
    for n in 0..MAX_OBJECTS {
        write(&mut objects, me, &format!("o{n:04}"), None, u64::from(n) + 1);
    }
    let more = |objects: &Objects, wall| objects.plan(me, vec![(key("more"), None)], wall);
    objects.first_absence = Some(MIN_DELETION_AGE);
    assert_eq!(more(&objects, DAY), Err(ObjectError::TooMany));
    objects.first_absence = None;
    // Another node still has an old version of the first object, so its deletion must stay.
    objects.set((node(2), 0), Some(value("o0000", 0, 0, Some("old"))));
    objects.set((node(2), 1), Some(value("o0001", 0, 0, Some("old"))));
    let planned = more(&objects, 8 * DAY).unwrap();
    assert_eq!(planned[0].0, 2, "the oldest deletion that no other version needs");
}

#[test]
fn limit_errors_name_the_object() {
    let objects = Objects::default();
    let plan =
        |key: ObjectKey, len: usize| objects.plan(node(1), vec![(key, Some(vec![0; len]))], 0);
    assert!(plan(key("o"), MAX_OBJECT).is_ok());
    let error = plan(key("o"), MAX_OBJECT + 1).unwrap_err();
    assert!(error.to_string().starts_with("NetworkPolicy default/o has 32769 bytes"), "{error}");
    for bad in ["", "a\u{1b}[2Jb", &"x".repeat(400)] {
        assert!(matches!(plan(key(bad), 1), Err(ObjectError::Key { .. })), "{bad:?}");
    }
    let many = (0..100).map(|n| (key(&n.to_string()), Some(vec![0; MAX_OBJECT]))).collect();
    assert_eq!(objects.plan(node(1), many, 0), Err(ObjectError::NoRoom));
    let twice = vec![(key("o"), None), (key("o"), Some(vec![1]))];
    assert!(matches!(objects.plan(node(1), twice, 0), Err(ObjectError::Key { .. })));
}

/// Nodes of different releases compare this hash.
#[test]
fn hash_is_the_sum_of_those_of_the_objects_in_force() {
    let mut objects = Objects::default();
    assert_eq!(objects.hash(DAY), 0);
    objects.set((node(1), 0), Some(value("a", 1, 0, Some("overruled"))));
    objects.set((node(2), 0), Some(value("a", 2, 0, Some("x"))));
    objects.set((node(3), 0), Some(value("a", 9 * DAY, 0, Some("set aside"))));
    objects.set((node(1), 1), Some(value("gone", 1, 0, Some("x"))));
    objects.set((node(2), 1), Some(value("gone", 2, 0, None)));
    objects.add_retained(value("b", 1, 0, Some("y")).written_on(node(4)));
    assert_eq!(objects.hash(DAY), 0x2437_afee_977a_e074);
    assert_ne!(objects.hash(9 * DAY), objects.hash(DAY));
}
