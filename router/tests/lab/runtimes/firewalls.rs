//! The manual's rules for each firewall, with Docker, before and after a reboot.

use weft_lab::Nat;

use super::install;
use crate::harness::repository;
use crate::machines::Machines;

/// Returns a program's commands in the lines of a page that begin with `start`.
fn commands(page: &str, start: &str, program: &str) -> String {
    let text =
        std::fs::read_to_string(repository().join("docs").join(page)).expect("the page exists");
    let parts = text.lines().filter(|it| it.starts_with(start)).flat_map(|it| it.split('`'));
    let found: Vec<_> = parts.filter(|it| it.starts_with(program)).collect();
    assert!(!found.is_empty(), "{page} has no command of {program}");
    found.join("\n")
}

/// Returns a script that runs another one now and at each boot.
fn at_each_boot(unit: &str, script: &str) -> String {
    format!(
        "echo '{script}' >/etc/{unit}.sh
        printf '%s\\n' [Unit] 'Before=weft.service docker.service' [Service] Type=oneshot 'ExecStart=sh -e /etc/{unit}.sh' \\
            [Install] WantedBy=multi-user.target >/etc/systemd/system/{unit}.service
        systemctl enable --now {unit}"
    )
}

#[test]
fn rules_of_the_manual_leave_containers_their_way_out_after_a_reboot() {
    let machines = Machines::with_runtimes("newer-docker", &[Nat::None; 3]);
    let usual = |program| commands("reference/ports.md", "|", program);
    let closed =
        "iptables -P INPUT DROP; iptables -P FORWARD DROP; iptables -A INPUT -i lo -j ACCEPT
        iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT";
    let basic = [
        format!("{}; ufw --force enable; systemctl enable ufw", usual("ufw ")),
        format!("systemctl enable --now firewalld; {}", usual("firewall-cmd ")),
        at_each_boot("rules", &format!("{closed}; {}", usual("iptables "))),
    ];
    let further = [
        commands("troubleshooting.md", "With ufw", "ufw "),
        commands("reference/ports.md", "", "firewall-cmd "),
        at_each_boot("more-rules", &commands("troubleshooting.md", "", "iptables -I FORWARD")),
    ];
    install(&machines, 3, "");
    let own_table = ["table ", "delete "].map(|it| commands("howto/reload-a-firewall.md", it, it));
    let edit = format!("sed -i 's/^flush ruleset/{}/' /etc/nftables.conf", own_table.join("; "));
    machines.sh(3, &format!("{edit}; systemctl enable --now nftables"));
    for host in 1..=3 {
        let script = format!(
            "docker network create -d weft --ipam-driver weft -o isolate=true site
            docker run -d --name web{host} --network site -p 8080:80 --restart always --stop-signal KILL busybox httpd -f -h /etc"
        );
        machines.sh(host, &script);
    }
    let check = || {
        for (host, next) in [(1, 2), (2, 3), (3, 1)] {
            let script = format!(
                "docker exec web{host} sh -ec 'ping -c 1 -W 1 10.99.0.254; wget -T 2 -qO- web{next}/group'
                curl -fsSm 2 host{next}:8080/group
                weft status --json | jq -e '.warnings == []' || {{ weft status; false; }}"
            );
            machines.until(host, &script);
        }
    };
    for rules in [basic, further] {
        (1..).zip(rules).for_each(|(host, rules)| drop(machines.sh(host, &rules)));
        check();
        (1..=3).for_each(|host| machines.reboot(host, false));
        machines.until(1, "ufw status | grep -x 'Status: active'");
        machines.until(2, "firewall-cmd --state");
        machines.until(3, "iptables -S INPUT | grep -x -- '-P INPUT DROP'");
        machines.sh(3, "systemctl reload nftables; iptables -S INPUT | grep DROP; nft list table inet weft_nat");
        check();
    }
}
