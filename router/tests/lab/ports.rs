//! Port checks, which apply whatever the NetworkPolicies allow. A Pod may use only its own addresses, and may not
//! pose as a router or as a neighbour.

use serde_json::Value;

use crate::advertisement::{self, checksum};
use crate::harness::{DUAL_STACK, Lab, Outcome, PATIENCE, Promise, eventually};
use crate::waits::await_success;

/// Starts a lab with one node.
fn single_node(name: &str) -> Lab {
    Lab::single(name, &DUAL_STACK)
}

/// Returns the entry of a Pod in `weft ps`.
fn entry(lab: &Lab, pod: &str) -> Value {
    let (rows, container) = (lab.ps(1).expect("ps answers"), lab.pod_namespace(1, pod));
    let mut rows = rows.as_array().into_iter().flatten();
    rows.find(|row| row["container"] == container).expect("there is such a Pod").clone()
}

/// Creates a Pod and returns its IPv4 and its IPv6 address.
fn new_pod(lab: &Lab, pod: &str) -> (String, String) {
    lab.pod(1, pod);
    let entry = entry(lab, pod);
    let ip = |index: usize| {
        let ip = entry["ips"][index].as_str().expect("it has both families");
        ip.split('/').next().expect("an address").to_owned()
    };
    (ip(0), ip(1))
}

/// Sends a frame from a Pod's interface.
#[track_caller]
fn send(lab: &Lab, pod: &str, frame: &[u8]) {
    let octal: String = frame.iter().map(|byte| format!("\\{byte:03o}")).collect();
    ok(lab, pod, &["sh", "-c", &format!("printf '{octal}' | socat -u - INTERFACE:eth0,type=3")]);
}

/// Returns the bytes of a Pod's MAC address.
fn mac_bytes(lab: &Lab, pod: &str) -> [u8; 6] {
    let mac = mac(lab, pod);
    let mut bytes = mac.split(':').map(|text| u8::from_str_radix(text, 16).expect("two digits"));
    std::array::from_fn(|_| bytes.next().expect("six bytes"))
}

/// Returns the MAC address that the daemon assigned to a Pod.
fn mac(lab: &Lab, pod: &str) -> String {
    entry(lab, pod)["mac"].as_str().expect("it has one").to_owned()
}

/// Returns whether a ping with this source address is answered.
fn ping(lab: &Lab, pod: &str, from: &str, to: &str) -> bool {
    let ping = ["ping", "-n", "-c", "2", "-i", "0.2", "-W", "1", "-I", from, to];
    lab.podexec(1, pod, &ping).code == 0
}

/// Runs a command in a Pod, which must succeed.
#[track_caller]
fn ok(lab: &Lab, pod: &str, command: &[&str]) {
    let Outcome { code, stderr, .. } = lab.podexec(1, pod, command);
    assert_eq!(code, 0, "{command:?}: {stderr}");
}

/// Waits until `weft policy drops` shows a drop for this reason.
#[track_caller]
fn await_drop(lab: &Lab, reason: &str) {
    lab.await_drop(1, &format!("a drop because of {reason}"), |drop| {
        drop["reason"].as_str().is_some_and(|text| text.contains(reason))
    });
}

#[test]
fn pod_cannot_use_the_addresses_of_another_pod() {
    let lab = single_node("spoof");
    let (a4, a6) = new_pod(&lab, "a");
    let (b4, b6) = new_pod(&lab, "b");
    let (victim4, victim6) = new_pod(&lab, "v");
    assert!(ping(&lab, "a", &a4, &b4) && ping(&lab, "a", &a6, &b6), "without spoofing it works");
    let neighbours = lab.exec(1, &["ip", "-n", &lab.pod_namespace(1, "b"), "neigh"]);
    assert!(
        !neighbours.stdout.contains(&format!("{victim4} ")),
        "b has no neighbour entry for the victim yet"
    );

    // The victim's IP addresses, with the Pod's own MAC address.
    ok(&lab, "a", &["ip", "addr", "add", &format!("{victim4}/32"), "dev", "eth0"]);
    ok(&lab, "a", &["ip", "-6", "addr", "add", &format!("{victim6}/128"), "dev", "eth0", "nodad"]);
    Promise::Isolation.check(|| assert!(!ping(&lab, "a", &victim4, &b4)));
    await_drop(&lab, "not the Pod's IPv4 address");
    Promise::Isolation.check(|| assert!(!ping(&lab, "a", &victim6, &b6)));
    await_drop(&lab, "not the Pod's IPv6 address");
    // When the MAC address of an interface is set, the kernel announces all its IP addresses through ARP and
    // neighbour discovery.
    let own = mac(&lab, "a");
    ok(&lab, "a", &["ip", "link", "set", "eth0", "address", &own]);
    await_drop(&lab, "ARP for an address that is not the Pod's");
    await_drop(&lab, "neighbour discovery for an address that is not the Pod's");
    let neighbours = lab.exec(1, &["ip", "-n", &lab.pod_namespace(1, "b"), "neigh"]).stdout;
    let taken = |line: &str| line.starts_with(&format!("{victim4} ")) && line.contains(&own);
    Promise::Isolation.check(|| assert!(!neighbours.lines().any(taken), "{neighbours}"));
    assert!(
        ping(&lab, "a", &a4, &b4) && ping(&lab, "a", &a6, &b6),
        "the Pod's own addresses still work"
    );
    assert!(ping(&lab, "b", &b4, &victim4), "the victim is still reachable");

    // A MAC address that is not the Pod's.
    ok(&lab, "a", &["ip", "link", "set", "eth0", "address", "0a:58:00:00:00:99"]);
    Promise::Isolation.check(|| assert!(!ping(&lab, "a", &a4, &b4)));
    await_drop(&lab, "not the Pod's MAC address");
    ok(&lab, "a", &["ip", "link", "set", "eth0", "address", &own]);
    eventually("a ping with the original MAC address", PATIENCE, || {
        if ping(&lab, "a", &a4, &b4) { Ok(()) } else { Err("no answer".to_owned()) }
    });
}

#[test]
fn router_advertisements_and_other_protocols_are_dropped() {
    let lab = single_node("router");
    new_pod(&lab, "a");
    new_pod(&lab, "b");
    // A router advertisement (RFC 4861, 4.2); the kernel fills in its checksum.
    let advertise = r"printf '\206\0\0\0\100\0\7\10\0\0\0\0\0\0\0\0' | socat -u - 'IP6-SENDTO:[ff02::1%eth0]:58'";
    ok(&lab, "a", &["sh", "-c", advertise]);
    await_drop(&lab, "router advertisement");
    // This frame is neither IP nor ARP, so the policies would not check it.
    let socket = "socat -u - INTERFACE:eth0,type=3";
    let frame =
        format!(r"printf '\377\377\377\377\377\377\12\130\12\40\0\2\210\265hello' | {socket}");
    ok(&lab, "a", &["sh", "-c", &frame]);
    eventually("the dropped frame of another protocol", PATIENCE, || {
        let chain = ["nft", "list", "chain", "bridge", "weft_ports", "drop_protocol"];
        let listing = lab.exec(1, &chain).stdout;
        if listing.contains("counter packets 1 ") { Ok(()) } else { Err(listing) }
    });
}

#[test]
fn fragmented_router_advertisement_is_dropped() {
    let lab = Lab::single("fragment", &[]);
    lab.pod(1, "a");
    lab.pod(1, "b");
    ok(&lab, "b", &["sysctl", "-qw", "net.ipv6.conf.eth0.accept_ra=1"]);
    let own = mac_bytes(&lab, "a");
    for frame in advertisement::in_fragments(own, advertisement::HIDDEN) {
        send(&lab, "a", &frame);
    }
    await_drop(&lab, "a first fragment without all headers");
    let routes = |namespace: &str| {
        lab.exec(1, &["ip", "-n", namespace, "-6", "route", "show", "proto", "ra"]).stdout
    };
    Promise::Isolation.check(|| assert_eq!(routes(&lab.pod_namespace(1, "b")), ""));
    Promise::Isolation.check(|| assert_eq!(routes(&lab.namespace(1)), ""));
}

#[test]
fn host_ignores_router_advertisements_of_pods() {
    let lab = single_node("believe");
    lab.pod(1, "a");
    let settings = || {
        let line = "grep -H . /proc/sys/net/ipv6/conf/w*/accept_r*";
        lab.ok(["exec", "1", "sh", "-c", line]).lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let before = settings();
    // One line each for the bridge, the two TAP devices and the Pod's port.
    assert!(before.iter().filter(|line| line.contains("/accept_ra:")).count() == 4, "{before:?}");
    let relevant = ["/accept_ra:", "/accept_redirects:"];
    let enabled =
        |line: &&String| relevant.iter().any(|name| line.contains(name)) && !line.ends_with(":0");
    assert_eq!(before.iter().find(enabled), None);
    lab.ok(["exec", "1", "sysctl", "-qw", "net.ipv6.conf.weft.accept_ra=2"]);
    eventually("the restored setting", PATIENCE, || match settings().iter().find(enabled) {
        None => Ok(()),
        Some(line) => Err(line.clone()),
    });
}

/// A bridge passes frames for reserved multicast groups to the host, without the rules for bridged frames.
#[test]
fn frames_to_reserved_groups_do_not_reach_the_host() {
    let lab = single_node("reserved");
    let (a4, _) = new_pod(&lab, "a");
    let own = mac_bytes(&lab, "a");
    let got = lab.dir().join("got");
    let sink = format!("OPEN:{},creat,append", got.display());
    let _sink = lab.spawn(1, &["socat", "-u", "UDP-RECV:5000", &sink]);
    let gateway = lab.ok(["weft", "1", "expose"]);
    let gateway = gateway.split('/').next().expect("an address");
    eventually("a datagram at the host", PATIENCE, || {
        lab.podexec(1, "a", &["sh", "-c", &format!("echo x | socat -u - UDP4:{gateway}:5000")]);
        if got.metadata().is_ok_and(|data| data.len() > 0) { Ok(()) } else { Err(String::new()) }
    });
    let octets = |text: &str| text.parse::<std::net::Ipv4Addr>().expect("an address").octets();
    let mut packet = vec![0x45, 0, 0, 32, 0, 0, 0, 0, 64, 17, 0, 0];
    packet.extend([octets(&a4), octets(gateway)].concat());
    let sum = checksum(&packet);
    packet[10..12].copy_from_slice(&sum);
    packet.extend(b"\0\x09\x13\x88\0\x0c\0\0evil");
    // LLDP and 802.1X (IEEE 802.1Q, table 8-1).
    for last in [0x0e, 3] {
        let ethernet = [&[1, 0x80, 0xc2, 0, 0, last], &own[..], &[8, 0]].concat();
        send(&lab, "a", &[ethernet, packet.clone()].concat());
    }
    await_drop(&lab, "a control frame between bridges");
    let got = std::fs::read_to_string(got).expect("text");
    Promise::Isolation.check(|| assert!(!got.contains("evil"), "{got}"));
}

#[test]
fn limit_for_broadcasts_does_not_affect_neighbour_discovery() {
    const SENT: u64 = 20_000;
    // The limit is per second, so other tests must not slow down the flood.
    let lab = Lab::up("bcast", 1);
    lab.launch(1, &[&DUAL_STACK[..], &["--ipalloc-init", "founder"]].concat());
    let (a4, _) = new_pod(&lab, "a");
    new_pod(&lab, "b");
    ok(&lab, "b", &["nft", "add table ip seen"]);
    ok(&lab, "b", &["nft", "add chain ip seen input { type filter hook input priority 0; }"]);
    ok(&lab, "b", &["nft", "add rule ip seen input udp dport 9 counter"]);
    let flood = format!(
        "head -c {} /dev/zero | socat -u -b 10 - UDP4-DATAGRAM:255.255.255.255:9,broadcast,bind={a4}",
        10 * SENT
    );
    ok(&lab, "a", &["sh", "-c", &flood]);
    let (later4, _) = new_pod(&lab, "later");
    assert!(ping(&lab, "a", &a4, &later4), "a new neighbour is found during the flood");
    await_drop(&lab, "more broadcast or multicast than a Pod may send");
    let listed = lab.podexec(1, "b", &["nft", "list", "chain", "ip", "seen", "input"]).stdout;
    let packets = listed.split("packets ").nth(1).and_then(|rest| rest.split(' ').next());
    let packets: u64 = packets.and_then(|packets| packets.parse().ok()).expect("a counter");
    assert!((500..SENT / 2).contains(&packets), "{packets} of {SENT} arrived");
}

#[test]
fn frames_with_a_vlan_tag_are_dropped() {
    let lab = single_node("vlan");
    let (a4, _) = new_pod(&lab, "a");
    new_pod(&lab, "b");
    // A broadcast from the Pod's own MAC and IP address, which would pass without the tag.
    let own = mac_bytes(&lab, "a");
    let address: std::net::Ipv4Addr = a4.parse().expect("an address");
    let mut packet = vec![0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0];
    packet.extend(address.octets());
    packet.extend([255, 255, 255, 255, 0, 9, 0, 9, 0, 8, 0, 0]);
    let send = |tag: &[u8]| {
        send(&lab, "a", &[&[0xff; 6][..], &own, tag, &[8, 0], &packet].concat());
    };
    let dropped = || {
        let drops = lab.json(1, &["policy", "drops", "--json"]).expect("it answers");
        drops.as_array().expect("a list").len()
    };
    send(&[]);
    let before = dropped();
    send(&[0x81, 0, 0, 5]);
    await_drop(&lab, "a VLAN tag");
    send(&[0x88, 0xa8, 0, 5]);
    eventually("two drops, one for each tag", PATIENCE, || {
        let now = dropped();
        if now == before + 2 { Ok(()) } else { Err(format!("{before}, {now}")) }
    });
}

#[test]
fn port_without_a_known_pod_is_blocked() {
    let lab = single_node("nobody");
    let (a4, _) = new_pod(&lab, "a");
    // This interface is named like a Pod's port, but the daemon does not know it.
    let shell = format!(
        "ip link add wv00000000ff type veth peer name stray && ip link set wv00000000ff master weft up \
         && ip link set stray up && ip addr add 10.40.0.9/12 dev stray && ! ping -c 2 -i 0.2 -W 1 -I stray {a4}"
    );
    let outcome = lab.exec(1, &["sh", "-c", &shell]);
    Promise::Isolation.check(|| {
        assert_eq!(outcome.code, 0, "{}{}", outcome.stdout, outcome.stderr);
    });
    await_drop(&lab, "the port belongs to no known Pod");
}

#[test]
fn port_of_another_program_cannot_claim_the_address_of_a_pod() {
    let lab = single_node("zombie");
    let (client, server) = (new_pod(&lab, "a"), new_pod(&lab, "b"));
    lab.shell(1, "ip link add left up master weft type veth peer over; ip link set over up");
    for (own, taken, length) in [(&client.0, &server.0, "12"), (&client.1, &server.1, "48 nodad")] {
        await_success("the Pod's answer", || lab.podexec(1, "a", &["ping", "-c1", "-W1", taken]));
        lab.shell(1, &format!("ip addr add {taken}/{length} dev over"));
        assert_eq!(lab.exec(1, &["ping", "-c1", "-W2", "-I", "over", own]).code, 1);
        let neighbour = lab.podexec(1, "a", &["ip", "neighbour", "show", taken]).stdout;
        assert!(neighbour.contains(&mac(&lab, "b")), "{neighbour}");
    }
    await_drop(&lab, "claims a Pod's address");

    // A program may ask for an address, and connect an interface of its own.
    let request =
        serde_json::json!({"container": "vm", "ifname": "eth0", "ips": ["10.32.0.77/12"]});
    lab.request(1, "/v1/attachments", Some(&request)).expect("the address is free");
    lab.shell(1, "ip addr flush dev over; ip addr add 10.32.0.77/12 dev over");
    await_success("an answer", || lab.exec(1, &["ping", "-c1", "-W1", "-I", "over", &client.0]));
}

#[test]
fn port_rules_survive_the_daemon_and_are_restored() {
    let lab = single_node("outlive");
    let (a4, _) = new_pod(&lab, "a");
    let (b4, _) = new_pod(&lab, "b");
    let (victim4, _) = new_pod(&lab, "v");
    assert!(ping(&lab, "a", &a4, &b4));
    ok(&lab, "a", &["ip", "addr", "add", &format!("{victim4}/32"), "dev", "eth0"]);
    let assert_spoofing_fails = |what: &str| {
        Promise::Isolation.check(|| assert!(!ping(&lab, "a", &victim4, &b4), "{what}"))
    };
    assert_spoofing_fails("at first");
    lab.ok(["kill", "1", "-9"]);
    assert_spoofing_fails("killed");
    assert!(ping(&lab, "a", &a4, &b4), "the Pods keep working without the daemon");
    lab.launch(1, &DUAL_STACK);
    assert_spoofing_fails("restarted");
    assert!(ping(&lab, "a", &a4, &b4));

    let warned = |what: &str| lab.await_warning(1, what);
    for (table, what) in [
        ("bridge weft_ports", "bridge weft_ports was removed"),
        ("inet weft_policy", "inet weft_policy was removed"),
    ] {
        lab.ok(["exec", "1", "sh", "-c", &format!("nft delete table {table}")]);
        warned(what);
        lab.ok(["exec", "1", "sh", "-c", &format!("nft list table {table}")]);
        assert_spoofing_fails(what);
    }
    lab.ok(["exec", "1", "nft", "insert", "rule", "inet", "weft_policy", "forward", "accept"]);
    warned("chain forward has");
    // A new Pod changes the rules right after this. That must not hide the foreign rule.
    lab.ok(["exec", "1", "nft", "insert", "rule", "bridge", "weft_ports", "check", "accept"]);
    new_pod(&lab, "later");
    warned("chain check has");
    assert_spoofing_fails("after a foreign rule and a new Pod");
    lab.shell(1, "ip link set weft type bridge nf_call_iptables 0");
    warned("lost the option nf_call_iptables, so that traffic could bypass NetworkPolicy");
    lab.shell(1, "ip -d link show weft | grep 'nf_call_iptables 1'");
    assert_eq!(lab.status(1).expect("it answers")["policy"]["enforcing"], true);
}

#[test]
fn cni_check_reports_missing_rules_and_the_daemon_restores_them() {
    let lab = single_node("missing");
    let (a4, _) = new_pod(&lab, "a");
    let (b4, _) = new_pod(&lab, "b");
    lab.ok(["podcheck", "1", "a"]);
    let checked = eventually("a check that comes before the repair", PATIENCE, || {
        lab.ok(["exec", "1", "nft", "flush", "set", "bridge", "weft_ports", "ipv6"]);
        let checked = lab.lab(["podcheck", "1", "a"]);
        if checked.code == 0 { Err(checked.stdout) } else { Ok(checked) }
    });
    let output = format!("{}{}", checked.stdout, checked.stderr);
    assert!(output.contains("rules for the Pod's port are not installed"), "{output}");
    assert!(output.contains("set ipv6 of table weft_ports"), "{output}");
    await_success("the restored rules", || lab.lab(["podcheck", "1", "a"]));
    lab.await_warning(1, "set ipv6 of table weft_ports; weft restored it");
    assert!(ping(&lab, "a", &a4, &b4));
}

#[test]
fn new_pod_inherits_no_connections_of_its_address() {
    let lab = single_node("inherit");
    let (a4, a6) = new_pod(&lab, "a");
    let (b4, _) = new_pod(&lab, "b");
    let flows = |address: &str| {
        let table = lab.exec(1, &["cat", "/proc/net/nf_conntrack"]).stdout;
        // The daemon's test packets take addresses that no Pod has, and source ports that no Pod's socket gets.
        let is_of_pod = |line: &&str| {
            let port = line.split_whitespace().find_map(|word| word.strip_prefix("sport="));
            port.is_none_or(|port| port.parse().is_ok_and(|port: u16| port < 61_000))
        };
        let lines = table.lines().filter(|line| line.contains(&format!("={address} ")));
        lines.filter(is_of_pod).map(str::to_owned).collect::<Vec<_>>()
    };
    // The kernel prints IPv6 addresses without abbreviations.
    let full = |address: &str| {
        let address: std::net::Ipv6Addr = address.parse().expect("an address");
        address.segments().map(|part| format!("{part:04x}")).join(":")
    };
    // Packets to an address that no Pod has still create entries for allowed connections.
    let (later4, later6) = ("10.40.0.7", "fd00:77::4:7");
    for (address, arguments) in [(later4, "-4"), (later6, "-6")] {
        let neighbour =
            ["ip", arguments, "neigh", "replace", address, "lladdr", "0a:58:0a:28:00:07"];
        ok(&lab, "a", &[&neighbour[..], &["dev", "eth0"]].concat());
    }
    ok(&lab, "a", &["sh", "-c", &format!("echo x | socat -u - UDP4:{later4}:9")]);
    ok(&lab, "a", &["sh", "-c", &format!("echo x | socat -u - UDP6:[{later6}]:9")]);
    ok(&lab, "b", &["sh", "-c", &format!("echo x | socat -u - UDP4:{a4}:9")]);
    assert_eq!((flows(later4).len(), flows(&full(later6)).len()), (1, 1));
    assert_eq!((flows(&b4).len(), flows(&full(&a6)).len()), (1, 1));

    lab.attach(1, "later", &["--ip", &format!("{later4}/12"), "--ip", &format!("{later6}/48")]);
    Promise::Isolation.check(|| {
        assert_eq!(flows(later4), [""; 0], "entries from before the Pod had the address");
    });
    Promise::Isolation.check(|| assert_eq!(flows(&full(later6)), [""; 0]));
    assert_eq!(flows(&b4).len(), 1, "the entries of other Pods remain");

    // The entries of a deleted Pod are removed, too.
    lab.ok(["unpod", "1", "b"]);
    eventually("the removal of a deleted Pod's entries", PATIENCE, || {
        let left = flows(&b4);
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    });
}

#[test]
fn rules_stay_in_force_without_a_gap_during_a_restart() {
    let lab = single_node("gapless");
    let (a4, _) = new_pod(&lab, "a");
    let (b4, _) = new_pod(&lab, "b");
    let (victim4, _) = new_pod(&lab, "v");
    assert!(ping(&lab, "a", &a4, &b4));
    ok(&lab, "a", &["ip", "addr", "add", &format!("{victim4}/32"), "dev", "eth0"]);
    // The Pods themselves count the packets that they send and receive.
    let count = |pod: &str, hook: &str, what: &str| {
        ok(&lab, pod, &["nft", "add table ip seen"]);
        let chain = format!("add chain ip seen {hook} {{ type filter hook {hook} priority 0; }}");
        ok(&lab, pod, &["nft", &chain]);
        ok(&lab, pod, &["nft", &format!("add rule ip seen {hook} {what} counter")]);
    };
    count("a", "output", &format!("ip saddr {a4} icmp type echo-request"));
    count("a", "input", &format!("ip saddr {b4} icmp type echo-reply"));
    count("b", "input", &format!("ip saddr {victim4}"));
    let counted = |pod: &str, hook: &str| {
        let listed = lab.podexec(1, pod, &["nft", "list", "chain", "ip", "seen", hook]).stdout;
        let packets = listed.split("packets ").nth(1).and_then(|rest| rest.split(' ').next());
        packets.and_then(|packets| packets.parse::<u64>().ok()).expect("a counter")
    };
    // Gaps can be shorter than a tenth of a millisecond.
    let allowed = lab.podspawn(1, "a", &["ping", "-n", "-q", "-i", "0.0001", "-I", &a4, &b4]);
    let denied = lab.podspawn(1, "a", &["ping", "-n", "-i", "0.01", "-I", &victim4, &b4]);
    for (signal, pod) in [("-9", "killed"), ("-TERM", "ended")] {
        let before = counted("a", "input");
        lab.ok(["kill", "1", signal]);
        lab.launch(1, &DUAL_STACK);
        new_pod(&lab, pod);
        assert!(counted("a", "input") > before);
    }
    drop((allowed, denied));
    eventually("an answer to each packet", PATIENCE, || {
        let (sent, answered) = (counted("a", "output"), counted("a", "input"));
        if sent == answered { Ok(()) } else { Err(format!("{sent} sent, {answered} answered")) }
    });
    Promise::Isolation.check(|| {
        assert_eq!(counted("b", "input"), 0, "spoofed packets arrived");
    });
}

#[test]
fn large_packets_between_local_pods_are_not_split() {
    let lab = single_node("whole");
    new_pod(&lab, "a");
    let (b4, _) = new_pod(&lab, "b");
    let text = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: some, namespace: default}, \
                spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}], ports: [{port: 5201}]}]}}";
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], text);
    lab.await_status(1, "two isolated Pods", |status| status["policy"]["isolated_pods"] == 2);
    let _server = lab.podspawn(1, "b", &["iperf3", "-s"]);
    let transfer = ["iperf3", "-c", &b4, "-n", "50M"];
    await_success("a transfer", || lab.podexec(1, "a", &transfer));
    let received = |what: &str| {
        let path = format!("/sys/class/net/eth0/statistics/rx_{what}");
        lab.podexec(1, "b", &["cat", &path]).stdout.trim().parse::<u64>().expect("a number")
    };
    let (bytes, packets) = (received("bytes"), received("packets"));
    assert!(bytes > 50 << 20 && bytes / packets > 4000, "{bytes} bytes in {packets} packets");
}
