//! The size of packets on the wire.

use crate::mtu::pair;

#[test]
fn packets_of_pods_grow_by_sixty_bytes_on_the_wire() {
    let (lab, [four, six]) = pair("overhead");
    // The Pods have both families, so their MAC addresses do not follow from their IPv6 addresses.
    for (table, address, size, on_wire) in
        [("four", &four, "972", 1060), ("six", &six, "952", 1066)]
    {
        for hook in ["input", "output"] {
            lab.count(1, table, hook, &format!("udp dport 6783 ip length {on_wire}"));
        }
        lab.await_sized_ping(1, "a", address, size);
        let bytes = lab.counted(1, table);
        assert!(bytes >= 2 * on_wire, "{address}: the request and the reply had {bytes} bytes");
    }
}
