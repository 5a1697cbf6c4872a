//! Tests that Weft changes a machine with Docker and ufw only as its manual lists, and undoes that when it is removed.

use std::collections::BTreeSet;

use weft_lab::Nat;
use weft_lab::project::read;

use super::install;
use crate::harness::{PATIENCE, eventually};
use crate::machines::Machines;

const PAGES: [&str; 2] = ["docs/reference/host.md", "docs/reference/ports.md"];

/// The script that prints the state of a machine. Each line begins with the heading under which the page would list it.
const STATE: &str = r#"
    list() { sed "s/^/$1: /"; }
    ip -br link | awk '{ sub(/@.*/, "", $1); print $1 }' | list Interfaces
    nft list tables | cut -d ' ' -f 2- | list nftables
    for it in iptables ip6tables; do $it-save | grep '^[-:]' | sed 's/ \[.*//'; done | list Firewall
    { sysctl net.ipv4 net.ipv6 net.bridge net.core net.netfilter 2>/dev/null || true; } |
        grep -vE '[.](weft|wv)[^.]*[.]|conntrack_count|fastopen_key|_secret|reachable_time' | list Sysctls
    for it in -4 -6; do
        ip $it rule | list 'Routing rules'
        ip -N $it route show table all | grep -vE ' dev (weft|wv)[^ ]* .*proto 2 ' | sed -E 's/(.*) table ([0-9]+)(.*)/\2 \1\3/; t; s/^/254 /' | list 'Routing tables'
    done
    ss -Hlntup | awk '/"weft"/ || !/users/ { sub(/.*:/, "", $5); print toupper($1), $5 }' | list Ports
    find /etc /opt /run/weft /usr /var/lib/weft -xdev ! -type d -ipath '*weft*' 2>/dev/null | list Files || true
    docker network ls --format '{{.Name}}' | list 'Other programs'
    for it in $(docker ps -q); do nsenter -n -t $(docker inspect -f {{.State.Pid}} $it) nft list tables; done |
        { grep weft || true; } | cut -d ' ' -f 2- | list nftables
"#;

/// The machine before Weft: with a firewall, a LAN, the rule of a VPN, and a container on a bridge. Docker has enabled
/// forwarding, which would leave Weft less to change.
const PREPARE: &str = "ufw allow 6783:6784/udp; ufw --force enable
    ip link add lan type veth peer name lan-end; for it in lan lan-end; do ip link set $it addrgenmode none; ip link set $it up; done
    ip address add 192.168.HOST.1/24 dev lan; ip rule add priority 20000 table 52
    docker network create --ipv6=false plain; docker run -d --name both --network plain --stop-signal KILL busybox sleep 1000
    sysctl -w net.ipv4.ip_forward=0 net.netfilter.nf_conntrack_udp_timeout=900";

fn state(machines: &Machines) -> BTreeSet<String> {
    machines.sh(1, STATE).lines().map(str::to_owned).collect()
}

/// Returns the items in the first column of the pages' tables, each with its heading.
fn listed() -> Vec<(String, String)> {
    let (mut items, mut heading) = (Vec::new(), String::new());
    for line in PAGES.map(read).concat().lines() {
        line.strip_prefix("## ").into_iter().for_each(|it| it.clone_into(&mut heading));
        let cell =
            line.strip_prefix("| ").and_then(|row| row.split(" | ").next()).unwrap_or_default();
        items.extend(cell.split('`').skip(1).step_by(2).map(|it| (heading.clone(), it.to_owned())));
    }
    items
}

/// Returns whether a line of the state is about an item of the page. In an item, `*` stands for any text, and `–` for a range.
fn is_about(line: &str, (heading, item): &(String, String)) -> bool {
    let Some(rest) = line.strip_prefix(&format!("{heading}: ")) else { return false };
    let first = rest.split([' ', ':']).next().unwrap_or_default();
    if let Some((low, high)) = item.split_once('–') {
        return (low..=high).contains(&first) && first.len() == low.len();
    }
    match item.split_once('*') {
        Some((start, end)) => first.starts_with(start) && first.ends_with(end),
        None => first == item || rest == item,
    }
}

#[test]
fn manual_lists_all_changes_and_a_purge_undoes_them() {
    let machines = Machines::with_containers(&[Nat::None; 2]);
    (1..=2).for_each(|host| drop(machines.sh(host, &PREPARE.replace("HOST", &host.to_string()))));
    // Link-local addresses and their routes come a moment after their interfaces.
    machines.until(1, "test -z \"$(ip -6 address show tentative)\"");
    let before = state(&machines);

    let settings = r#"ipalloc-range = ["10.32.0.0/12", "fd00:77::/48"]
        trusted-subnets = ["10.99.0.0/24", "fd99::/64"]"#;
    install(&machines, 2, settings);
    machines.sh(2, "weft route add 192.168.2.0/24");
    machines.sh(
        1,
        "weft wait; weft route add 192.168.1.0/24; weft expose; weft exit add out --via host2 --label app=out; weft setup-cni
        docker network create -d weft --ipam-driver weft weft; docker network connect weft both
        docker run -d --network weft --label app=out -p 8080:80 --stop-signal KILL busybox sleep 1000
        echo '{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, spec: {podSelector: {}}}' | weft policy apply -f -",
    );
    machines.sh(1, "bash -c 'for port in {20000..31000}; do echo >/dev/udp/127.0.0.1/$port; done'");
    // The page has no number for published ports.
    let listed = [listed(), vec![("Ports".into(), "TCP 8080".into())]].concat();
    eventually("a host as in the manual", 2 * PATIENCE, || {
        let changes = &state(&machines) - &before;
        let unlisted = Vec::from_iter(
            changes.iter().filter(|line| !listed.iter().any(|it| is_about(line, it))),
        );
        let unseen = Vec::from_iter(
            listed.iter().filter(|it| !changes.iter().any(|line| is_about(line, it))),
        );
        let is_equal = unlisted.is_empty() && unseen.is_empty();
        is_equal
            .then_some(())
            .ok_or(format!("{PAGES:?} lack {unlisted:#?}, and the host {unseen:#?}"))
    });

    // A daemon that is killed cleans up nothing.
    let said = machines
        .sh(1, "systemctl kill -s KILL weft; systemctl stop weft; apt-get purge --yes weft");
    let line = said.lines().find(|it| it.contains("network weft of Docker")).unwrap_or_default();
    assert!(line.contains("both") && line.contains("recreate it"), "{said}");
    let after = state(&machines);
    assert!(after == before, "left: {:#?}, lost: {:#?}", &after - &before, &before - &after);
    machines.sh(1, "timeout 20 docker rm -f $(docker ps -q)");
}

#[test]
fn docker_closes_the_firewall_although_weft_starts_first() {
    let machines = super::mesh(&[Nat::None], "");
    machines.sh(
        1,
        "docker network create -d weft --ipam-driver weft weft
        docker run -d --name web --network weft --restart always --stop-signal KILL busybox sleep 1000",
    );
    machines.reboot(1, false);
    machines.until(1, "docker exec web ping -c 1 10.99.0.254");
    machines.sh(1, "iptables -S FORWARD | grep -x -- '-P FORWARD DROP'");
    machines.until(1, "docker run --rm busybox ping -c 1 -W 1 10.99.0.254");
}
