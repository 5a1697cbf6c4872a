//! The state of a host that Weft may change, read with the usual tools.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::harness::Lab;

/// The sysctls that Weft changes, and those that it must not.
const SYSCTLS: &str = "net.ipv4.ip_forward net.ipv6.conf.all.forwarding net.bridge.bridge-nf-call-iptables \
    net.bridge.bridge-nf-call-ip6tables net.ipv4.conf.eth0.forwarding net.ipv4.conf.weft.forwarding net.ipv4.conf.weft.route_localnet";

/// One thing on a host, by the words that its tool needs to name it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Interface(String),
    Address(String),
    Route(String),
    /// A static entry for a Pod in the bridge's forwarding table.
    Entry(String),
    Sysctl(String),
    Table(String),
    /// The chain of the host's firewall for forwarded packets, by its program.
    Firewall(&'static str),
}

/// The items of a host, each with its settings.
pub(super) type State = BTreeMap<Item, String>;

/// Runs a script on a host, and returns its output. Failures leave it empty.
pub(super) fn shell(lab: &Lab, host: usize, script: &str) -> String {
    lab.exec(host, &["sh", "-c", script]).stdout
}

/// Reads the state of a host.
pub(super) fn read(lab: &Lab, host: usize) -> State {
    let script = format!(
        "for read in 'ip -d -j link' 'ip -j address' 'ip -4 route show table all' 'ip -6 route show table all' 'bridge fdb' \
         'sysctl {SYSCTLS}' 'iptables -S FORWARD' 'nft -s list ruleset'; do $read; echo %; done"
    );
    let output = shell(lab, host, &script);
    let parts: Vec<&str> = output.split("%\n").collect();
    let [links, addresses, routes4, routes6, entries, sysctls, firewall, ruleset, _] = parts[..]
    else {
        panic!("cannot read the state: {output}");
    };
    let list = |text: &str| serde_json::from_str::<Vec<Value>>(text).unwrap_or_default();
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut state = State::from([(Item::Firewall("iptables"), firewall.to_owned())]);
    state.extend(
        list(links).iter().map(|link| (Item::Interface(word(&link["ifname"])), settings(link))),
    );
    for link in list(addresses) {
        for address in
            link["addr_info"].as_array().into_iter().flatten().filter(|it| it["scope"] == "global")
        {
            let name = format!(
                "{}/{} dev {}",
                word(&address["local"]),
                address["prefixlen"],
                word(&link["ifname"])
            );
            state.insert(Item::Address(name), String::new());
        }
    }
    let routes =
        routes4.lines().chain(routes6.lines()).filter(|route| route.contains("proto static"));
    let first_words = |line: &str, count| line.split(' ').take(count).collect::<Vec<_>>().join(" ");
    state.extend(routes.map(|route| (Item::Route(first_words(route, 5)), String::new())));
    let entries =
        entries.lines().filter(|entry| entry.contains(" dev wv") && entry.ends_with("static"));
    state.extend(entries.map(|entry| (Item::Entry(first_words(entry, 3)), String::new())));
    let sysctls = sysctls.lines().filter_map(|line| line.split_once(" = "));
    state.extend(sysctls.map(|(name, value)| (Item::Sysctl(name.to_owned()), value.to_owned())));
    for table in format!("\n{ruleset}").split("\ntable ").skip(1).filter(|it| it.contains(" weft_"))
    {
        let (name, content) = table.split_once(" {").expect("a table has a body");
        // The kernel fills the dynamic sets, and lists the elements of others in any order.
        let constant = content.split("\n\t}").filter(|block| !block.contains("dynamic"));
        let mut words: Vec<_> = constant
            .flat_map(|block| block.split([' ', ',', '\n', '\t']))
            .filter(|it| !it.is_empty())
            .collect();
        words.sort_unstable();
        state.insert(Item::Table(name.to_owned()), words.join(" "));
    }
    state
}

fn settings(link: &Value) -> String {
    let is_up = link["flags"].as_array().is_some_and(|flags| flags.contains(&"UP".into()));
    let info = &link["linkinfo"];
    let bridge = ["mcast_snooping", "stp_state", "nf_call_iptables", "nf_call_ip6tables"]
        .map(|key| info["info_data"][key].to_string());
    let port = ["learning", "flood", "hairpin", "isolated"]
        .map(|key| info["info_slave_data"][key].to_string());
    let mac = if info["info_kind"] == "bridge" { &link["address"] } else { &Value::Null };
    format!(
        "up {is_up}, master {}, mtu {}, mac {mac}, {bridge:?}, {port:?}",
        link["master"], link["mtu"]
    )
}
