//! A captured member signs entries in its ledger that its node would never write.

use super::*;
use crate::ipam::{
    address_space::address,
    limits::{MAX_MOVES, MAX_TRANSFERS},
};

impl World {
    /// Adds a false entry to the ledger of a host.
    fn forge(&mut self, index: usize, kind: TransferKind) {
        let host = &mut self.hosts[index];
        let ring = host.ipam.own_ring.id().unwrap();
        let (writer, number) = (host.config.name, host.ipam.ledger_len() + 1);
        let transfer = Transfer { ring, kind };
        host.ipam.handle_transfer(writer, number, transfer, self.now).unwrap();
        host.received.insert((writer, number), transfer);
        self.drain(index);
    }

    /// Creates a ring in which all hosts own addresses.
    fn shared(count: u8) -> Self {
        let mut world = Self::founded(count, &["10.32.0.0/24"]);
        world.sync_all();
        for index in 1..usize::from(count) {
            world.request_any(index, "first");
            world.sync_all();
            assert!(world.hosts[index].ipam.owned() > 0);
        }
        world
    }

    fn first_range(&self, index: usize) -> AddressRange {
        self.hosts[index].ipam.local.owned().iter().next().unwrap()
    }
}

#[test]
fn successor_keeps_ranges_that_the_former_owner_grants_again() {
    let mut world = World::shared(3);
    let range = world.first_range(1);
    world.forge(1, TransferKind::Leave { to: raw(2) });
    world.sync_all();
    let wanted = format!("{}/24", address(range.start + 1));
    let id = world.request_specific(2, "pod", &[&wanted]);
    assert_eq!(world.got(2, id), std::slice::from_ref(&wanted));
    assert!(!world.hosts[0].ipam.may_grant_to(name(1)), "it has left");

    world.forge(1, TransferKind::Grant { to: raw(9), range });
    world.sync_all();
    assert_eq!(world.hosts[2].ipam.allocated("pod"), [net(&wanted)]);
}

#[test]
fn heir_completes_removals_before_it_leaves() {
    let mut world = World::shared(4);
    world.sync_among(&[1, 2, 3]);
    world.remove(1, 0);
    // Host 3 cannot acknowledge the removal yet.
    world.sync_among(&[1, 2]);
    world.hosts[1].ipam.release("first", world.now);
    world.hosts[1].ipam.leave(world.now);
    world.drain(1);
    for _ in 0..4 {
        world.now += COOL_DOWN;
        world.hosts[1].ipam.handle_timeout(world.now);
        world.drain(1);
        world.sync_among(&[1, 2]);
    }
    assert!(
        !world.hosts[1].ipam.leaving().unwrap().done,
        "another node would complete the removal"
    );
    world.sync_among(&[1, 2, 3]);
    assert!(world.hosts[1].ipam.leaving().unwrap().done);
    assert_eq!(world.hosts[3].ipam.allocated("first").len(), 1);
}

#[test]
fn one_node_cannot_use_up_the_grants_of_another() {
    let mut host = start(config(0, &["10.0.0.0/8"], Init::Founder, 0));
    let first = host.local.owned().iter().next().unwrap().start + 1;
    let grants = (0..MAX_TRANSFERS).filter(|number| {
        let place = first + u128::from(*number);
        host.grant(name(1), place, place, Time::START)
    });
    assert_eq!(grants.count(), (MAX_TRANSFERS / 2) as usize);
    let place = first + u128::from(MAX_TRANSFERS);
    assert!(host.grant(name(2), place, place, Time::START));
}

#[test]
fn moves_do_not_use_up_the_grants_of_ranges() {
    let mut host = start(config(0, &["10.0.0.0/8"], Init::Founder, 0));
    let mut next = host.local.owned().iter().next().unwrap().start + 1;
    let mut grants = |host: &mut Ipam, size: u128| {
        let mut grant = |_: &u32| {
            next += size;
            match size {
                1 => host.grant_move(name(1), next - 1, Time::START),
                _ => host.grant(name(1), next - size, next - 1, Time::START),
            }
        };
        (0..).take_while(&mut grant).count()
    };
    assert!(!host.wants_moves());
    assert_eq!(grants(&mut host, 1), (MAX_TRANSFERS / 2) as usize);
    assert!(host.wants_moves());
    host.allow_moves();
    assert_eq!(grants(&mut host, 1), ((MAX_MOVES - MAX_TRANSFERS) / 2) as usize);
    assert_eq!(grants(&mut host, 2), (MAX_TRANSFERS / 2) as usize);
}
