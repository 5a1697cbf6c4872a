//! Other software damages what Weft has set up on a host, and Weft repairs it.
//!
//! The items to damage are not listed here: they are whatever the daemon has changed on a fresh host.

mod state;

use std::collections::BTreeMap;

use crate::expose::conflist;
use crate::harness::{DUAL_STACK, Lab, PATIENCE, eventually};
use crate::vxlan::await_transport;
use state::{Item, State, shell};

/// The ways in which an item is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Delete,
    SetDown,
    Detach,
    Alter,
    Rename,
    OlderCopy,
}

const WAYS: [Way; 6] =
    [Way::OlderCopy, Way::Alter, Way::Detach, Way::SetDown, Way::Rename, Way::Delete];

/// Two hosts with everything that Weft can set up on the first one.
struct Damaged {
    lab: Lab,
    /// The items that Weft has set up there, as they should be.
    wanted: State,
    /// Each table before the last Pod was attached.
    older: BTreeMap<String, String>,
    /// The addresses that the Pod `a` must reach.
    targets: Vec<String>,
}

fn arguments(more: &[&'static str]) -> Vec<&'static str> {
    [&DUAL_STACK[..], &["--trusted-subnets", "10.99.0.0/24", "--plain-routes", "on"], more].concat()
}

impl Damaged {
    fn new(name: &str) -> Self {
        let lab = Lab::on_lan(name, 2);
        let off = "iptables -P FORWARD DROP; sysctl -w net.ipv4.ip_forward=0 net.bridge.bridge-nf-call-iptables=0 \
                   net.bridge.bridge-nf-call-ip6tables=0";
        shell(&lab, 1, off);
        let fresh = state::read(&lab, 1);
        lab.launch(1, &arguments(&["--ipalloc-init", "founder"]));
        lab.launch(2, &arguments(&["h1"]));
        lab.await_mesh(PATIENCE);
        let list =
            conflist(&lab, "masquerade", &serde_json::json!({"ipMasq": true, "hairpinMode": true}));
        lab.ok(["pod", "1", "a", &list]);
        lab.ok(["weft", "1", "expose"]);
        let mut targets = lab.attach(2, "far", &[]);
        await_transport(&lab, "route");
        let tables = state::read(&lab, 1).into_keys().filter_map(|item| match item {
            Item::Table(name) => {
                Some((name.clone(), shell(&lab, 1, &format!("nft list table {name}"))))
            }
            _ => None,
        });
        let older = tables.collect();
        targets.extend(lab.attach(1, "near", &["--publish", "8080:80"]));
        targets.iter().for_each(|target| lab.await_ping(1, "a", target));
        let mut wanted = state::read(&lab, 1);
        wanted.retain(|item, settings| fresh.get(item) != Some(settings));
        Self { lab, wanted, older, targets }
    }

    /// Returns the script that damages an item in a way, if there is such a way.
    fn script(&self, item: &Item, way: Way) -> Option<String> {
        let settings = &self.wanted[item];
        Some(match (item, way) {
            // Only a runtime can create a Pod's interface again.
            (Item::Interface(name), Way::Delete) if name.starts_with("wv") => return None,
            (Item::Interface(name), Way::Delete) => format!("ip link del {name}"),
            (Item::Interface(name), Way::SetDown) => format!("ip link set {name} down"),
            (Item::Interface(name), Way::Rename) => format!("ip link set {name} down name renamed"),
            (Item::Interface(_), Way::Detach) if settings.contains("master null") => return None,
            (Item::Interface(name), Way::Detach) => format!("ip link set {name} nomaster"),
            (Item::Interface(name), Way::Alter) if name == "weft" => {
                "ip link set weft mtu 1300 address 02:00:00:00:00:01 type bridge mcast_snooping 1 nf_call_iptables 0"
                    .to_owned()
            }
            (Item::Interface(name), Way::Alter) if settings.contains("master null") => {
                format!("ip link set {name} mtu 1300")
            }
            (Item::Interface(name), Way::Alter) => {
                format!("bridge link set dev {name} learning on isolated on")
            }
            (Item::Address(address), Way::Delete) => format!("ip address del {address}"),
            (Item::Route(route), Way::Delete) => format!("ip route del {route}"),
            (Item::Entry(entry), Way::Delete) => format!("bridge fdb del {entry} master"),
            (Item::Sysctl(name), Way::Alter) => format!("sysctl -w {name}=0"),
            (Item::Table(name), Way::Delete) => format!("nft delete table {name}"),
            (Item::Table(name), Way::SetDown) => {
                format!("nft 'add table {name} {{ flags dormant; }}'")
            }
            (Item::Table(name), Way::Alter) => format!("nft flush table {name}"),
            (Item::Table(name), Way::OlderCopy) => {
                let file = self.lab.host_dir(1).join(name.replace(' ', "-"));
                std::fs::write(&file, format!("delete table {name}\n{}", self.older[name]))
                    .expect("it can be written");
                format!("nft -f {}", file.display())
            }
            (Item::Firewall(program), Way::Delete) => format!("{program} -F FORWARD"),
            _ => return None,
        })
    }

    /// Waits until the host is as before, and carries the packets of its Pods.
    fn await_repair(&self, what: &str) {
        eventually(&format!("the repair of {what}"), PATIENCE, || {
            let found = state::read(&self.lab, 1);
            let differs = |(item, settings): &(&Item, &String)| found.get(item) != Some(settings);
            match self.wanted.iter().find(differs) {
                Some((item, settings)) => {
                    Err(format!("{item:?} is {:?}, not {settings:?}", found.get(item)))
                }
                None => Ok(()),
            }
        });
        self.targets.iter().for_each(|target| self.lab.await_ping(1, "a", target));
        self.lab.await_status(1, "readiness", |status| status["ready"] == true);
    }
}

#[test]
fn running_daemon_repairs_each_item_after_each_kind_of_damage() {
    let hosts = Damaged::new("damage");
    // Interfaces, addresses, routes, entries, sysctls, tables and the firewall.
    let kinds: std::collections::HashSet<_> =
        hosts.wanted.keys().map(std::mem::discriminant).collect();
    assert_eq!(kinds.len(), 7, "{:?}", hosts.wanted.keys());
    for item in hosts.wanted.keys() {
        let scripts: Vec<_> = WAYS.into_iter().filter_map(|way| hosts.script(item, way)).collect();
        assert!(!scripts.is_empty(), "nothing damages {item:?}");
        for script in scripts {
            let outcome = hosts.lab.exec(1, &["sh", "-c", &script]);
            assert_eq!(outcome.code, 0, "{script}: {}", outcome.stderr);
            hosts.await_repair(&script);
        }
    }
    await_transport(&hosts.lab, "route");
    hosts.lab.ok(["podcheck", "1", "a"]);
    hosts.lab.await_warning(1, "weft restored it");
}

#[test]
fn starting_daemon_repairs_what_was_damaged_while_none_ran() {
    let hosts = Damaged::new("stopped");
    // A new daemon cannot know what a renamed interface was.
    for way in WAYS.into_iter().filter(|way| *way != Way::Rename) {
        hosts.lab.ok(["kill", "1", "-9"]);
        let before = state::read(&hosts.lab, 1);
        // Some commands fail, because the TAP has ended with the daemon, and one damage includes others.
        let scripts: Vec<_> =
            hosts.wanted.keys().filter_map(|item| hosts.script(item, way)).collect();
        shell(&hosts.lab, 1, &scripts.join("\n"));
        assert_ne!(state::read(&hosts.lab, 1), before, "{way:?} has damaged nothing");
        hosts.lab.launch(1, &arguments(&["--ipalloc-init", "founder"]));
        hosts.await_repair(&format!("{way:?}"));
    }
    await_transport(&hosts.lab, "route");
    hosts.lab.ok(["podcheck", "1", "a"]);
}

#[test]
fn daemon_backs_off_and_is_not_ready_if_a_repair_is_undone_again_and_again() {
    let lab = Lab::on_lan("fight", 1).with_founder(&[]);
    eventually("a pause in the repairs", PATIENCE, || {
        shell(&lab, 1, "ip link set weft-tap down");
        let status = lab.status(1)?;
        let is_named = status["warnings"]
            .to_string()
            .contains("interface weft-tap was set down again and again");
        if is_named && status["ready"] == false { Ok(()) } else { Err(status.to_string()) }
    });
    lab.await_status(1, "readiness", |status| status["ready"] == true);
    assert!(shell(&lab, 1, "ip link show weft-tap").contains(",UP"));
}
