//! Tests of the announcements.

use std::collections::BTreeSet;

use super::*;

fn group(n: usize) -> IpAddr {
    let [.., a, b] = n.to_be_bytes();
    IpAddr::from([239, 1, a, b])
}

fn joined(groups: impl IntoIterator<Item = usize>) -> GroupReports {
    GroupReports { joined: groups.into_iter().map(group).collect(), ..GroupReports::default() }
}

fn announced(groups: impl IntoIterator<Item = usize>) -> Groups {
    Groups::Joined(groups.into_iter().map(group).collect())
}

/// A node whose Pods answer queries with the groups that they are in.
struct World {
    node: JoinedGroups,
    members: BTreeSet<usize>,
    now: Time,
    queries: u32,
}

impl World {
    /// Creates a node that has just started and whose Pods are in these groups.
    fn new(members: impl IntoIterator<Item = usize>) -> Self {
        let mut node = JoinedGroups::new(Time::START);
        node.set_pods(1, Time::START);
        Self { node, members: members.into_iter().collect(), now: Time::START, queries: 0 }
    }

    /// Lets time pass. Returns the announcements.
    fn pass(&mut self, time: Duration) -> Vec<Groups> {
        let until = self.now + time;
        let mut announcements = Vec::new();
        while let Some(next) = self.node.poll_timeout().filter(|next| *next <= until) {
            self.now = self.now.max(next);
            if self.node.poll_query(self.now) {
                self.queries += 1;
                self.node.handle_reports(joined(self.members.iter().copied()), self.now);
            }
            announcements.extend(self.node.poll_announcement(self.now));
        }
        self.now = until;
        announcements
    }

    fn join(&mut self, group: usize) {
        self.members.insert(group);
        self.node.handle_reports(joined([group]), self.now);
    }

    fn leave(&mut self, group: usize) {
        self.members.remove(&group);
        self.node.handle_reports(GroupReports { left: true, ..GroupReports::default() }, self.now);
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn restarted_node_receives_everything_until_pods_answer() {
    let mut world = World::new([1, 2]);
    assert_eq!(world.pass(10 * SECOND), [Groups::All, announced([1, 2])]);
    world.node.set_pods(0, world.now);
    assert_eq!(world.pass(SECOND), [Groups::NoPods]);
}

#[test]
fn group_is_announced_until_its_last_member_is_gone() {
    let mut world = World::new([1]);
    world.pass(10 * SECOND);
    world.join(2);
    assert_eq!(world.pass(SECOND / 10), [announced([1, 2])]);

    // Another Pod is still in the group.
    world.node.handle_reports(GroupReports { left: true, ..GroupReports::default() }, world.now);
    assert_eq!(world.pass(10 * SECOND), []);
    world.leave(2);
    assert_eq!(world.pass(5 * SECOND), [announced([1])]);

    // A Pod that is killed does not leave its groups.
    world.members.clear();
    world.node.set_pods(2, world.now);
    world.node.set_pods(1, world.now);
    assert_eq!(world.pass(5 * SECOND), [announced([])]);
    let queries = world.queries;
    assert_eq!(world.pass(3600 * SECOND), []);
    assert!(world.queries - queries <= 29, "{} queries in an hour", world.queries - queries);
}

#[test]
fn lost_queries_do_not_end_membership() {
    let mut world = World::new([1]);
    world.pass(10 * SECOND);
    let mut members = std::mem::take(&mut world.members);
    // Two of three queries are lost.
    world.pass(2 * QUERY_INTERVAL);
    world.members.append(&mut members);
    assert_eq!(world.pass(3600 * SECOND), []);
}

#[test]
fn node_with_too_many_groups_receives_everything() {
    let mut world = World::new([1]);
    world.pass(10 * SECOND);
    world.members = (0..=MAX_GROUPS).collect();
    world.node.handle_reports(joined(0..=MAX_GROUPS), world.now);
    assert_eq!(world.pass(600 * SECOND), [Groups::All]);
    assert!(world.node.warning().is_some());
    assert!(world.node.count() <= MAX_GROUPS);
    world.members = (0..MAX_GROUPS).collect();
    assert_eq!(world.pass(120 * SECOND), [announced(0..MAX_GROUPS)]);
    assert_eq!(world.node.warning(), None);
}

#[test]
fn frequent_joins_cause_few_announcements() {
    let mut world = World::new([]);
    world.pass(10 * SECOND);
    let mut announcements = 0;
    for n in 0..6000 {
        world.leave(n);
        world.join(n + 1);
        announcements += world.pass(SECOND / 10).len();
    }
    assert!(
        announcements <= 10 * (MAX_ANNOUNCEMENTS as usize + 2),
        "{announcements} in 10 minutes"
    );
    assert!(world.node.count() <= MAX_GROUPS);
}
