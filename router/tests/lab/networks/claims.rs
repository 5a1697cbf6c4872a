//! The peer `nodes`, and the addresses that limited members announce.

use weft_lab::Nat;

use super::MASQUERADED;
use crate::harness::{Lab, PATIENCE, Promise};
use crate::members::Locked;
use crate::tiers::admin;

/// The address of a machine in a LAN of h1, and of h3 at its own site. h2 really is in a LAN of h1.
const TWICE: &str = "192.168.3.2";

#[test]
fn address_of_a_limited_member_opens_nothing_and_closes_only_its_host() {
    let lab = Lab::up("claims", 3);
    lab.nat(3, Nat::Restricted).expect("the NAT is set up");
    lab.lan(1, "nas", &[["192.168.3.9/24", &format!("{TWICE}/24")]]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    (2..=3).for_each(|host| lab.launch(host, &["h1"]));
    lab.await_mesh(PATIENCE);
    lab.pod_with(1, "app", MASQUERADED);
    let mesh = Locked::of(lab, 3);
    let (lab, real) = (&mesh.lab, mesh.lab.address(2));
    let set =
        |member, option, value| mesh.signed_on(1, &["member", "set", member, option, value], "");
    let apply = |rules| lab.weft_ok(1, &["policy", "apply", "-f", "-"], &admin("hosts", rules));

    apply(
        "egress: [{action: Accept, to: [{nodes: {}}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}]",
    );
    for (member, claimed) in [("h2", real.as_str()), ("h3", TWICE)] {
        lab.await_ping(1, "app", claimed);
        set(member, "--outside-sources", "off");
        lab.assert_ping_denied(1, (1, "app"), claimed);
    }
    set("h2", "--networks", "203.0.113.2/32");
    lab.await_ping(1, "app", &real);
    set("h2", "--networks", "none");

    apply("egress: [{action: Deny, to: [{nodes: {}}]}]");
    lab.await_ping(1, "app", TWICE);
    lab.assert_ping_denied(1, (1, "app"), &real);

    // Both results last while the members are off.
    for host in ["1", "2", "3"] {
        lab.ok(["kill", host]);
    }
    lab.shell(1, "nft flush ruleset");
    lab.launch(1, &[]);
    lab.await_status(1, "the rules", |status| status["policy"]["enforcing"] == true);
    lab.assert_ping_denied(1, (1, "app"), &real);
    Promise::Durability.check(|| lab.await_ping(1, "app", TWICE));
}
