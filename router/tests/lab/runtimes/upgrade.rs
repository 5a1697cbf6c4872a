//! Tests the upgrade of whole machines from the packages of earlier releases, and the rollback, under traffic.

use std::process::Command;

use weft_lab::Nat;
use weft_lab::namespace::{inside, run};

use crate::harness::{Background, Promise, repository};
use crate::machines::Machines;
use crate::releases::{build_release, to_upgrade};

/// A server on the Internet.
const SERVER: &str = "198.51.100.7";

/// The command of socat that prints the client's address, and then echoes.
const ECHO: &str = "SYSTEM:echo $SOCAT_PEERADDR; cat";

/// The containers on the first host that each keep one connection open: the name, the server, and the start of the address that the
/// server must see. The second host has the container `echo`, and is the gateway and the exit.
const STREAMS: [(&str, &str, &str); 3] = [
    ("to-pod", "echo", "10.32."),
    ("to-lan", "192.168.2.50", "192.168.2.1"),
    ("to-exit", SERVER, "10.99.0.2"),
];

/// Boots two machines, and installs a release. Its package is in /opt/old, and the present one in /opt/new.
fn old_mesh(version: &str) -> Machines {
    let programs = build_release(version);
    // The machines keep their files in memory.
    let strip =
        "mkdir -p stripped; for it in weft weft-net weft-ipam; do strip -o stripped/$it $it; done";
    run(Command::new("sh").args(["-ec", strip]).current_dir(&programs), "").expect("strip works");
    let programs = programs.strip_prefix(repository()).expect("the machines see the programs");
    let machines = Machines::with_containers(&[Nat::None; 2]);
    for host in 1..=2 {
        let join = match host {
            1 => "weft secret new >/etc/weft/secret",
            _ => {
                "scp host1:/etc/weft/secret /etc/weft/secret; echo 'peers = [\"host1\"]' >>/etc/weft/weft.toml"
            }
        };
        let script = format!(
            "scripts/package --out /opt/new deb; cd {}; ../../scripts/package --from $PWD/stripped --out /opt/old deb
            apt install --yes /opt/old/*.deb; {join}; systemctl enable --now weft; weft status --wait
            docker network create -d weft --ipam-driver weft weft",
            programs.display()
        );
        machines.sh(host, &script);
    }
    machines
}

/// Returns the command that starts a container of busybox with a script.
fn start(name: &str, options: &str, script: &str) -> String {
    format!(
        "docker run -d --name {name} --network weft --stop-signal KILL {options} busybox sh -c '{script}'"
    )
}

/// Checks that the open connections go on, and that new containers, connections and lookups work on both hosts.
fn check_traffic(machines: &Machines) {
    for (name, server, source) in STREAMS {
        let lines = format!("docker logs {name} | wc -l");
        let before = machines.sh(1, &lines);
        machines.until(1, &format!("test $({lines}) -gt $(({before} + 3))"));
        let new = format!(
            "docker exec {name} sh -c '(echo; usleep 500000) | nc -w 2 {server} 7' | grep '^{source}'"
        );
        machines.until(1, &new);
    }
    for (host, other) in [(1, "echo"), (2, "to-pod")] {
        machines
            .until(host, &format!("docker run --rm --network weft busybox ping -c 1 -W 2 {other}"));
        machines
            .until(host, "weft status --json | jq -e '.warnings == []' || { weft status; false; }");
    }
    machines.until(1, "socat -t 1 - TCP:host2:8007 </dev/null | grep -x 10.99.0.1");
}

#[test]
#[ignore = "run by scripts/test --long"]
fn containers_keep_their_connections_through_an_upgrade_with_apt_and_a_rollback() {
    // Gateways and exits begin with this release.
    for version in to_upgrade("0.3.0") {
        println!("from {version}");
        upgrade_and_roll_back(&version);
    }
}

fn upgrade_and_roll_back(version: &str) {
    let machines = old_mesh(version);
    let internet = machines.lab.switch();
    run(inside(&internet, "ip").args(["address", "add", SERVER, "dev", "underlay"]), "")
        .expect("ip works");
    let _server = Background::start(inside(&internet, "socat").args(["TCP4-LISTEN:7,fork", ECHO]));
    let site = format!(
        "ip netns add lan; ip link add lan0 up type veth peer name eth0 netns lan; ip address add 192.168.2.1/24 dev lan0
        ip -n lan address add 192.168.2.50/24 dev eth0; ip -n lan link set eth0 up
        echo 'socat TCP4-LISTEN:7,fork \"$ECHO\"' >/opt/echo
        systemd-run --setenv 'ECHO={ECHO}' --property NetworkNamespacePath=/run/netns/lan sh /opt/echo
        {}
        systemd-run --setenv 'ECHO={ECHO}' nsenter -n -t $(docker inspect -f {{{{.State.Pid}}}} echo) sh /opt/echo
        {}",
        start("echo", "-p 8007:7", "sleep 9999"),
        start("closed", "--label app=closed", "sleep 9999"),
    );
    machines.sh(2, &site);
    machines.until(
        2,
        "weft route add 192.168.2.0/24; weft exit add out --via host2 --label app=to-exit",
    );
    machines.apply("closed", "{podSelector: {matchLabels: {app: closed}}, policyTypes: [Ingress]}");
    machines.until(2, "weft status policy | grep -w closed");
    machines.until(
        1,
        "weft exit list | grep out; weft route list | grep active; weft dns list | grep '^echo'",
    );
    for (name, server, _) in STREAMS {
        let stream = format!(
            "until ping -c 1 -W 1 {server} >/dev/null; do :; done; while echo x; do usleep 50000; done | nc {server} 7"
        );
        machines.sh(1, &start(name, &format!("--label app={name}"), &stream));
    }
    machines.sh(
        1,
        &start("intruder", "", &format!("exec ping -q -i 0.01 {}", machines.address(2, "closed"))),
    );
    check_traffic(&machines);
    let addresses =
        || [(1, "to-pod"), (2, "echo")].map(|(host, name)| machines.address(host, name));
    let before = addresses();

    for (host, package) in [(2, "new"), (1, "new"), (2, "old"), (1, "old")] {
        if package == "old" {
            // Gateways and exits need this release, and nothing in the mesh needs a later one.
            machines.sh(host, "weft status | grep 'rollback possible down to 0.3.0'");
        }
        let script = format!(
            "pid() {{ systemctl show --property MainPID --value weft; }}; before=$(pid)
            apt install --yes --allow-downgrades /opt/{package}/*.deb; weft status --wait
            test $(pid) != $before; dpkg --fsys-tarfile /opt/{package}/*.deb | tar -xO ./usr/bin/weft | cmp - /proc/$(pid)/exe"
        );
        machines.sh(host, &script);
        check_traffic(&machines);
        Promise::Durability.check(|| assert_eq!(addresses(), before, "{package} on host{host}"));
    }

    for (name, _, source) in STREAMS {
        machines.sh(1, &format!("docker logs {name} | sed -n 1p | grep '^{source}'"));
    }
    let report =
        machines.sh(1, "docker kill -s INT intruder; docker wait intruder; docker logs intruder");
    Promise::Isolation.check(|| {
        assert!(
            report.contains(" 0 packets received") && !report.contains("\n0 packets transmitted"),
            "{report}"
        );
    });
    machines.sh(2, "weft policy drops | grep 'isolated for ingress by default/closed'");
}
