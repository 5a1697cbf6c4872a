//! Hosts on which other software, or the lack of it, is in the way.

use crate::firewall::await_warnings;
use crate::harness::{Background, Lab, PATIENCE, Promise, eventually};

/// Starts a daemon after a script has changed its view of the file system.
pub(crate) fn launch_after(lab: &Lab, script: &str) -> Background {
    let launch = lab.launch_command(1, &["--ipalloc-init", "founder"]).expect("the host exists");
    // The first two arguments are those of `nsenter`.
    let launch = launch.get_args().skip(2).map(|word| word.to_str().expect("UTF-8"));
    let script = format!("{script}; exec \"$@\"");
    let private = ["unshare", "--mount", "--propagation", "private", "sh", "-euc", &script, "sh"];
    lab.spawn(1, &private.into_iter().chain(launch).collect::<Vec<_>>())
}

#[test]
fn daemon_starts_although_sysctls_are_read_only_as_in_a_container() {
    let lab = Lab::up("readonly", 1);
    // Kubernetes needs this setting as well.
    lab.ok(["exec", "1", "sysctl", "-qw", "net.ipv4.ip_forward=1"]);
    let script = "mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys";
    let _daemon = launch_after(&lab, script);
    await_warnings(&lab, &[]);
    lab.pod(1, "a");
    // The CNI plugin runs outside of the container.
    for setting in ["ipv6.conf.weft.accept_ra", "ipv4.conf.weft.accept_redirects"] {
        let value = lab.ok(["exec", "1", "sysctl", "-n", &format!("net.{setting}")]);
        assert_eq!(value.trim(), "0", "{setting}");
    }
    lab.attach(1, "b", &["--publish", "80:80"]);
    lab.shell(1, "sysctl -qw net.ipv4.conf.weft.route_localnet=0");
    lab.await_warning(1, "published ports do not answer at localhost");
    lab.shell(1, "sysctl -qw net.ipv4.conf.weft.route_localnet=1");
    await_warnings(&lab, &[]);
}

#[test]
fn missing_kernel_module_is_loaded_for_the_own_bridge_alone() {
    let lab = Lab::up("module", 1);
    // Without the module, these settings do not exist. A stand-in for `modprobe` makes them appear again.
    let settings = "/proc/sys/net/bridge";
    let bin = lab.dir().join("bin");
    std::fs::create_dir(&bin).expect("the lab's directory can be written");
    let script =
        format!("#!/bin/sh\n[ \"$*\" = br_netfilter ] && ln -s $(dirname $0)/real/* {settings}\n");
    std::fs::write(bin.join("modprobe"), script).expect("the directory can be written");
    std::fs::write(bin.join("dockerd"), "#!/bin/sh\necho Docker version 28.0.0\n")
        .expect("the directory can be written");
    let script = format!(
        "chmod +x {0}/*; mkdir {0}/real; mount --bind {settings} {0}/real
        mount -t tmpfs none {settings}; export PATH={0}:$PATH",
        bin.display()
    );
    let _daemon = launch_after(&lab, &script);
    eventually("a daemon that enforces policies", PATIENCE, || {
        let status = lab.status(1)?;
        if status["policy"]["enforcing"] == true { Ok(()) } else { Err(status.to_string()) }
    });
    await_warnings(&lab, &[]);
    assert_eq!(lab.shell(1, &format!("cat {settings}/bridge-nf-call-*")), "0\n0\n0\n");
}

#[test]
fn route_that_overlaps_the_range_is_refused_at_first_and_shown_later() {
    let lab = Lab::up("clash", 1);
    let route =
        |action: &str| lab.ok(["exec", "1", "ip", "route", action, "10.40.0.0/16", "dev", "eth0"]);
    let text = "the range 10.32.0.0/12 overlaps the host's route 10.40.0.0/16 on eth0";
    route("add");
    for (peers, advice) in [
        (&[][..], "set another range with --ipalloc-range"),
        (&["203.0.113.9"][..], "change the range on all nodes"),
    ] {
        let refused = lab.run(1, peers);
        assert_eq!(refused.code, 1);
        assert!(
            refused.stderr.contains(text) && refused.stderr.contains(advice),
            "{}",
            refused.stderr
        );
    }
    route("del");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    await_warnings(&lab, &[]);
    route("add");
    await_warnings(&lab, &[text]);
    let check = lab.weft(1, &["check"]).stdout;
    assert!(check.contains("give the mesh another ipalloc-range, or run"), "{check}");
    assert!(!check.contains("Run: ip route delete"), "{check}");
    // Existing Pods need the node, so it starts again.
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    await_warnings(&lab, &[text]);
    route("del");
    await_warnings(&lab, &[]);
}

/// Restores the data directory of the first host from a backup, after this Pod has ended. Its address is not released by itself
/// then.
fn restore_without(lab: &Lab, pod: &str) {
    lab.ok(["kill", "1", "-9"]);
    let ports = || lab.links(1).iter().filter(|link| link.starts_with("wv")).count();
    let before = ports();
    lab.ok(["exec", "1", "ip", "netns", "del", &lab.pod_namespace(1, pod)]);
    eventually("the end of the veth", PATIENCE, || {
        (ports() < before).then_some(()).ok_or(String::new())
    });
    let (data, script) =
        (lab.host_dir(1).join("data"), "cp -a $0 $0.backup; rm -r $0; mv $0.backup $0");
    lab.ok(["exec", "1", "sh", "-ec", script, &data.to_string_lossy()]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
}

#[test]
fn routes_of_a_vpn_and_a_leftover_do_not_prevent_the_first_start() {
    let lab = Lab::up("vpn", 1);
    for route in ["0.0.0.0/1", "128.0.0.0/1", "10.40.0.7/32"] {
        lab.ok(["exec", "1", "ip", "route", "add", route, "dev", "eth0"]);
    }
    lab.launch(1, &["--ipalloc-init", "founder"]);
    await_warnings(&lab, &["run `ip route delete 10.40.0.7/32 dev eth0`"]);
    lab.ok(["exec", "1", "ip", "route", "delete", "10.40.0.7/32", "dev", "eth0"]);
    await_warnings(&lab, &[]);
}

#[test]
fn address_of_a_forgotten_container_is_found_and_released() {
    let lab = Lab::up("leak", 1);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let stays = lab.pod(1, "stays");
    let leaks = lab.pod(1, "leaks");
    assert_eq!(lab.weft(1, &["ipam", "check"]).code, 0);
    restore_without(&lab, "leaks");
    let found = eventually("an address without an interface", PATIENCE, || {
        let check = lab.weft(1, &["ipam", "check"]);
        if check.code == 1 { Ok(check) } else { Err(check.stdout) }
    });
    assert!(found.stdout.contains(&leaks) && !found.stdout.contains(&stays), "{}", found.stdout);
    assert!(found.stderr.contains("run `weft ipam check --release`"), "{}", found.stderr);
    lab.ok(["weft", "1", "ipam", "check", "--release"]);
    let ps = lab.ps(1).expect("the daemon answers").to_string();
    Promise::Durability.check(|| assert!(!ps.contains(&leaks) && ps.contains(&stays), "{ps}"));
    assert_eq!(lab.weft(1, &["ipam", "check"]).code, 0);
    lab.ok(["unpod", "1", "stays"]);
}

#[test]
fn forwarding_is_put_back_and_router_advertisements_keep_their_route() {
    let lab = Lab::on_lan("forward", 2);
    // The second host plays the router. Its advertisement gives a default route for half an hour.
    let message = r"\206\0\0\0\100\0\7\10\0\0\0\0\0\0\0\0";
    let advertise = format!(
        "printf '{message}' | socat -u - 'IP6-SENDTO:[ff02::1%eth0]:58,setsockopt-int=41:18:255'"
    );
    lab.shell(1, "ip -6 route delete default; sysctl -w net.ipv6.conf.eth0.accept_ra=1");
    let routes = || lab.shell(1, "ip -6 route show default proto ra");
    crate::waits::await_text("fe80::", || {
        lab.exec(2, &["sh", "-c", &advertise]).stderr + &routes()
    });
    let settings = || {
        lab.shell(1, "cd /proc/sys/net; grep . ipv4/ip_forward ipv[46]/conf/[ael]*/*forwarding ipv6/conf/eth0/accept_ra")
    };
    let before = settings();

    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &crate::harness::DUAL_STACK].concat());
    for end in [&["weft", "1", "hide"][..], &["kill", "1"]] {
        lab.ok(["weft", "1", "expose"]);
        let during = settings();
        let changed = Vec::from_iter(during.lines().filter(|it| !before.contains(it)));
        assert_eq!(changed, ["ipv4/conf/eth0/forwarding:67", "ipv6/conf/all/forwarding:67"]);
        lab.ok(end);
        assert_eq!(settings(), before);
        assert!(!lab.ruleset(1, &[]).contains("transit"), "others could not forward");
        assert_ne!(routes(), "");
    }
}

#[test]
fn rules_need_no_names_of_protocols() {
    let lab = Lab::up("netbase", 1);
    let _daemon = launch_after(
        &lab,
        "mount --bind /dev/null /etc/protocols; mount --bind /dev/null /etc/services",
    );
    await_warnings(&lab, &[]);
    lab.attach(1, "a", &["--publish", "80:80", "--network", "back"]);
    lab.weft_ok(1, &["exit", "add", "out", "--via", "h1", "--namespace", "default"], "");
    assert!(lab.shell(1, "nft list tables").contains("weft_networks"));
}

/// Only since Linux 7.1 does the kernel refuse some rules there.
#[test]
fn pods_have_addresses_and_names_in_an_unprivileged_container() {
    const SCRIPT: &str = r#"PATH=$0:$PATH; mount -t tmpfs none /run; ip link set lo up; umask 077
        export WEFT_SOCKET=/run/weft.sock WEFT_CONFIG=/dev/null; weft secret new >/run/secret
        weft launch --ipalloc-init founder --data-dir /run/data --secret-file /run/secret >&2 &
        weft status --wait 60
        for pod in a b; do ip netns add $pod; weft attach --netns $pod --pod $pod --namespace default --publish 80$(ip netns | wc -l):80; done
        address=$(ip netns exec a dig +short @169.254.0.53 b.default.pod.weft.internal)
        ip netns exec a ping -c 1 -w 60 "$address"; weft status"#;
    let lab = Lab::up("userns", 1);
    let programs = crate::harness::binaries().to_str().expect("UTF-8");
    let outcome = lab.exec(
        1,
        &["unshare", "-Urnmpf", "--mount-proc", "--kill-child", "sh", "-ec", SCRIPT, programs],
    );
    assert!(outcome.code == 0 && outcome.stdout.contains("no problems"), "{outcome:?}");
}

#[test]
fn port_of_a_pod_loses_the_address_and_routes_from_dhcpcd() {
    let lab = Lab::single("dhcpcd", &[]);
    lab.pod(1, "a");
    let configure = "port=$(ls /proc/sys/net/ipv4/conf | grep ^wv); ip address replace 169.254.2.99/16 dev $port";
    lab.shell(1, "ip address add 169.254.7.7/32 dev eth0");
    // A new port is left alone for a moment.
    crate::waits::await_text("as from dhcpcd", || {
        lab.shell(1, configure) + &lab.weft(1, &["status"]).stdout
    });
    eventually("no route to the port", PATIENCE, || {
        let routes = lab.shell(1, "ip route");
        (!routes.contains("169.254.2.99")).then_some(()).ok_or(routes)
    });
    assert!(lab.shell(1, "ip address show eth0").contains("169.254.7.7"));
}
