//! Checks the parser with reports as Linux sends them, and with arbitrary bytes.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn igmp(message: &[u8]) -> Vec<u8> {
    let header = [0x46, 0xc0, 0, 0, 0, 0, 0x40, 0, 1, 2, 0, 0, 10, 32, 0, 1, 224, 0, 0, 22];
    let ethernet = [0x01, 0x00, 0x5e, 0, 0, 22, 0x0a, 0x58, 10, 32, 0, 1, 0x08, 0x00];
    [&ethernet[..], &header, &[0x94, 4, 0, 0], message].concat()
}

fn mld(message: &[u8]) -> Vec<u8> {
    let ethernet = [0x33, 0x33, 0, 0, 0, 22, 0x0a, 0x58, 10, 32, 0, 1, 0x86, 0xdd];
    let addresses = [[0xfe, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1], group("ff02::16")];
    let options = [58, 0, 5, 2, 0, 0, 1, 0];
    let header = [0x60, 0, 0, 0, 0, 0, 0, 1];
    [&ethernet[..], &header, addresses.as_flattened(), &options, message].concat()
}

fn group(text: &str) -> [u8; 16] {
    text.parse::<Ipv6Addr>().unwrap().octets()
}

fn reports(frame: &[u8]) -> GroupReports {
    let mut reports = GroupReports::default();
    read(&mut reports, frame);
    reports
}

fn joined<const N: usize>(groups: [&str; N]) -> GroupReports {
    let joined = groups.iter().map(|group| group.parse().unwrap()).collect();
    GroupReports { joined, ..GroupReports::default() }
}

const LEFT: GroupReports = GroupReports { joined: BTreeSet::new(), left: true, overflow: false };

#[test]
fn reports_of_all_protocol_versions_are_parsed() {
    let v1 = |kind| igmp(&[kind, 0, 0, 0, 239, 1, 2, 3]);
    assert_eq!(reports(&v1(0x12)), joined(["239.1.2.3"]));
    assert_eq!(reports(&v1(0x16)), joined(["239.1.2.3"]));
    assert_eq!(reports(&v1(0x17)), LEFT);
    assert_eq!(reports(&v1(0x11)), GroupReports::default(), "a query joins nothing");

    let v1 = |kind| mld(&[&[kind, 0, 0, 0, 0, 0, 0, 0][..], &group("ff02::fb")].concat());
    assert_eq!(reports(&v1(131)), joined(["ff02::fb"]));
    assert_eq!(reports(&v1(132)), LEFT);
    assert_eq!(reports(&v1(130)), GroupReports::default(), "a query joins nothing");

    // Two records, of which the first has a source and four bytes of auxiliary data.
    let v4 =
        [&[1, 1, 0, 1, 232, 1, 1, 1, 10, 0, 0, 1, 9, 9, 9, 9], &[4, 0, 0, 0, 239, 1, 2, 3][..]];
    let v3 = [&[0x22, 0, 0, 0, 0, 0, 0, 2], &v4.concat()[..]].concat();
    assert_eq!(reports(&igmp(&v3)), joined(["232.1.1.1", "239.1.2.3"]));
    let v6 =
        [&[2, 0, 0, 0][..], &group("ff05::1"), &[5, 0, 0, 1], &group("ff3e::1"), &group("::1")];
    let v2 = [&[143, 0, 0, 0, 0, 0, 0, 2], &v6.concat()[..]].concat();
    assert_eq!(reports(&mld(&v2)), joined(["ff05::1", "ff3e::1"]));
    for (kind, sources) in [(3, 0), (6, 1)] {
        let record = [kind, 0, 0, sources, 239, 1, 2, 3, 10, 0, 0, 1];
        let leave = [&[0x22, 0, 0, 0, 0, 0, 0, 1], &record[..]].concat();
        assert_eq!(reports(&igmp(&leave)), LEFT, "record type {kind}");
    }
}

#[test]
fn groups_that_hosts_need_not_report_are_not_tracked() {
    for (group, tracked) in [
        ("239.255.0.1", true),
        ("224.2.2.3", true),
        ("224.0.1.1", true),
        ("224.0.0.251", false),
        ("255.255.255.255", false),
        ("10.32.0.1", false),
        ("ff02::fb", true),
        ("ff05::1", true),
        ("ff02::1", false),
        ("ff02::1:ff20:1", false),
        ("fd00::1", false),
    ] {
        assert_eq!(is_tracked(group.parse().unwrap()), tracked, "{group}");
    }
}

#[test]
fn queue_is_limited_and_signals_only_its_first_report() {
    let queue = ReportQueue::default();
    let report = |n: usize| {
        let [.., a, b] = n.to_be_bytes();
        igmp(&[0x16, 0, 0, 0, 239, 1, a, b])
    };
    assert!(!queue.push(&igmp(&[0x11, 0, 0, 0, 0, 0, 0, 0])), "a query is no report");
    let news: Vec<_> = (0..MAX_REPORTED).filter(|n| queue.push(&report(*n))).collect();
    assert_eq!(news, [0]);
    queue.push(&report(0));
    assert!(!queue.0.lock().unwrap().overflow);
    queue.push(&report(MAX_REPORTED));
    let taken = queue.take();
    assert_eq!((taken.joined.len(), taken.overflow), (MAX_REPORTED, true));
    assert_eq!(queue.take(), GroupReports::default());
    assert!(queue.push(&report(0)));
}

/// Returns the one's complement sum of 16-bit words (RFC 1071). It is 0xffff if the bytes contain a correct checksum.
fn sum(parts: &[&[u8]]) -> u32 {
    let bytes = parts.concat();
    let sum: u32 = bytes.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    (sum & 0xffff) + (sum >> 16)
}

#[test]
fn queries_have_correct_checksums_and_are_not_forwarded() {
    let [igmp, mld] = QUERIES;
    assert_eq!(sum(&[&igmp[14..38]]), 0xffff);
    assert_eq!(sum(&[&igmp[38..]]), 0xffff);
    assert_eq!(sum(&[&mld[22..54], &[0, 28, 0, 58], &mld[62..]]), 0xffff);
    for query in QUERIES {
        let dropped = crate::Action::Drop(crate::DropReason::Malformed);
        assert_ne!(crate::classify(query, &crate::Tables::empty()), dropped);
        assert_eq!(crate::classify(query, &crate::Tables::empty()), crate::Action::Membership);
    }
}

proptest! {
    #[test]
    fn arbitrary_messages_do_not_panic(message in prop::collection::vec(any::<u8>(), 0..100)) {
        for frame in [igmp(&message), mld(&message)] {
            prop_assert!(reports(&frame).joined.into_iter().all(is_tracked));
        }
    }
}
