//! The quick start on hosts that are not as empty as a fresh machine. Each obstacle here stops users of other networks in
//! the first hour.

use crate::docs::quick_start;
use crate::firewall::docker;
use crate::harness::repository;
use crate::machines::Machines;

/// Follows the quick start on two hosts after a script has run on both.
#[track_caller]
fn follow_after(script: &str) -> Machines {
    let machines = Machines::up();
    let prepared = (1..=2).try_for_each(|host| machines.run(host, script));
    let blocks = quick_start();
    let done = prepared.and_then(|()| blocks.iter().try_for_each(|block| machines.type_in(block)));
    done.unwrap_or_else(|failure| panic!("{failure}"));
    machines
}

#[test]
fn quick_start_works_beside_docker() {
    follow_after(&docker("nft"));
}

#[test]
fn debian_13_with_firewalld_and_networkd_needs_only_the_command_in_the_status() {
    let machines = Machines::with("trixie");
    // A .network file for all interfaces but the uplink takes ports from their bridge, and removes addresses.
    let prepare = "nft --version | grep 'v1\\.1\\.[2-9]'
        printf '[Match]\\nName=!lo eth0\\n[Network]\\nLinkLocalAddressing=ipv6\\n' >/etc/systemd/network/99-all.network
        systemctl start systemd-networkd firewalld
        firewall-cmd --permanent --add-port=6783/udp
        firewall-cmd --reload";
    let on_both = |script| (1..=2).try_for_each(|host| machines.run(host, script)).unwrap();
    on_both(prepare);
    // The table of firewalld 2.3 belongs to its process, so Weft cannot add a rule.
    let follow_advice =
        "until weft status | grep -F '[pods-blocked]' >/tmp/advice; do sleep 0.2; done
        grep -o '`firewall-cmd[^`]*`' /tmp/advice | tr -d '`' | sh -e
        weft status --wait";
    for block in quick_start() {
        if block.text.contains(" ping ") {
            on_both(follow_advice);
        }
        machines.type_in(&block).unwrap();
    }
    let check = "systemctl restart systemd-networkd
        firewall-cmd --reload
        networkctl list weft-tap | grep unmanaged
        until weft status | grep 'no problems'; do sleep 0.2; done
        weft trace 10.32.0.1 10.47.255.0 80";
    on_both(check);
}

#[test]
fn quick_start_works_with_ufw() {
    follow_after("ufw allow 6783/udp\nufw --force enable");
}

#[test]
fn quick_start_works_where_no_module_is_loaded() {
    // Without the module, /proc/sys/net/bridge does not exist. The stand-in for modprobe fails inside the daemon's sandbox.
    let machines = follow_after(
        r"mount -t tmpfs none /proc/sys/net/bridge
        printf '#!/bin/sh\n[ $1 = br_netfilter ] && touch /etc/loaded && umount /proc/sys/net/bridge\n' >/usr/local/sbin/modprobe
        chmod +x /usr/local/sbin/modprobe
        echo net.bridge.bridge-nf-call-ip6tables=1 >/etc/sysctl.d/own.conf",
    );
    assert_eq!(machines.sh(1, "rm /etc/loaded; umount /proc/sys/net/bridge; cat /proc/sys/net/bridge/bridge-nf-call-{ip,ip6}tables"), "0\n1");
}

#[test]
fn quick_start_works_with_the_oldest_supported_nft() {
    let script = repository().join("scripts/old-nft");
    let downloaded = std::process::Command::new(script).args(["nft", "--version"]).output();
    let downloaded = downloaded.expect("the script starts");
    assert!(String::from_utf8_lossy(&downloaded.stdout).contains("v0.9.8"), "{downloaded:?}");
    // The unit hides /tmp from the daemon, and the checkout may be there.
    follow_after(
        r#"cp -a target/old-nft/root /opt/old-nft
        sed "s|$PWD/target/old-nft/root|/opt/old-nft|g" target/old-nft/bin/nft >/usr/sbin/nft
        nft --version | grep v0.9.8"#,
    );
}

#[test]
fn host_keeps_its_names_when_systemd_resolved_demands_tls_and_forgets_weft() {
    let machines = follow_after("true");
    machines.sh(
        1,
        "weft expose --address-only
        echo DNSOverTLS=yes >>/etc/systemd/resolved.conf
        systemctl restart systemd-resolved
        resolvectl revert weft",
    );
    machines.until(1, "timeout 3 resolvectl query host1.node.weft.internal");
}
