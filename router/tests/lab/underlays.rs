//! Underlays on which the automatic choices are hard, and the settings that overrule them.

use crate::harness::Lab;

#[test]
fn transfer_completes_although_the_card_loses_batches() {
    let lab = Lab::pair("batches", &[]);
    let [hub, _] = [1, 2].map(|host| lab.pod(host, "a"));
    lab.await_ping(2, "a", &hub);
    // Between virtual interfaces, a batch travels in one piece.
    let rule =
        "type filter hook prerouting priority -400; udp dport 6783 meta length > 1500 counter drop";
    let lose_batches = format!(
        "nft 'table ip card; delete table ip card; table ip card {{ chain c {{ {rule}; }}; }}'"
    );
    lab.shell(1, &lose_batches);
    lab.upload(2, &hub, 3 << 20);
    lab.await_warning(2, "without UDP segmentation offload");

    lab.ok(["kill", "2"]);
    lab.shell(1, &lose_batches);
    lab.launch(2, &["h1", "--offload", "off"]);
    lab.upload(2, &hub, 1 << 20);
    assert!(lab.shell(1, "nft list table ip card").contains("packets 0 "));
}
