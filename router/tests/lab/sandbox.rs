//! The sandbox of the systemd unit, on machines that followed the quick start, and the daemon's own.

use crate::docs::quick_start;
use crate::harness::Lab;
use crate::machines::Machines;

/// Shell functions. `inside` runs a command with the daemon's view of the file system. `await` repeats a command until it
/// succeeds. `refused` restarts the daemon, and waits for a text in its log. `allow` adds lines to the unit.
const FUNCTIONS: &str = r#"
inside() { nsenter --mount --target "$(systemctl show --value -p MainPID weft)" "$@"; }
await() { until "$@"; do sleep 0.1; done; }
logged() { journalctl -u weft | grep -F -- "$1"; }
refused() { systemctl restart weft && exit 1; await logged "$1"; }
allow() {
    mkdir -p /etc/systemd/system/weft.service.d
    printf '%s\n' '[Service]' "$@" >> /etc/systemd/system/weft.service.d/override.conf
    systemctl daemon-reload
    systemctl restart weft
    weft status --wait
}
"#;

/// Runs scripts on the first host, and reports all that fail.
#[track_caller]
fn check(scripts: &[&str]) {
    let machines = Machines::up();
    for block in quick_start() {
        machines.type_in(&block).unwrap_or_else(|failure| panic!("{failure}"));
    }
    let run = |script: &&str| machines.run(1, &format!("{FUNCTIONS}{script}")).err();
    let failures: Vec<_> = scripts.iter().filter_map(run).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n").replace(FUNCTIONS, ""));
}

#[test]
fn unit_reaches_only_its_own_files_and_network_settings() {
    check(&[
        // The kernel belongs to the machine that runs the test, so its settings are read-only here. A writable file
        // stands in for one of them.
        "touch /root/operators-secret /opt/pattern
        mount --bind /opt/pattern /proc/sys/kernel/core_pattern
        test -w /proc/sys/kernel/core_pattern
        systemctl restart weft",
        "inside test ! -e /root/operators-secret",
        "inside test ! -w /proc/sys/kernel/core_pattern",
        "for path in /run /run/systemd/system /dev/shm /var/lib /opt /etc/weft; do
            inside test ! -w $path || { echo $path; exit 1; }
        done",
        "for path in /run/weft /var/lib/weft /proc/sys/net/ipv4/ip_forward; do inside test -w $path; done",
        // CAP_SYS_ADMIN is bit 21. Only the child keeps it.
        r#"has_it() { (( 0x$(awk '/^CapPrm/ { print $2 }' "$1/status") >> 21 & 1 )); }
        daemon=/proc/$(systemctl show --value -p MainPID weft)
        for thread in "$daemon"/task/*; do if has_it "$thread"; then exit 1; fi; done
        has_it "/proc/$(awk '{ print $1 }' "$daemon/task/${daemon##*/}/children")""#,
        // This program needs a raw socket, and a lock in /run.
        "iptables-legacy -P FORWARD DROP
        opened() { iptables-legacy -w -S FORWARD | grep 'comment weft'; }
        await opened",
    ]);
}

#[test]
fn paths_outside_the_sandbox_are_refused_with_a_fix_that_works() {
    check(&[r#"cp -p /etc/weft/secret /root/secret
        sed -i 's|^secret-file.*|secret-file = "/root/secret"|' /etc/weft/weft.toml
        refused '`ProtectHome=tmpfs` and `BindReadOnlyPaths=/root/secret`'
        allow ProtectHome=tmpfs BindReadOnlyPaths=/root/secret

        systemctl stop weft
        cp -a /var/lib/weft /srv/weft
        echo 'data-dir = "/srv/weft"' >> /etc/weft/weft.toml
        refused '`ReadWritePaths=/srv/weft`'
        allow ReadWritePaths=/srv/weft

        export WEFT_SOCKET=/run/weft.sock
        echo 'socket = "/run/weft.sock"' >> /etc/weft/weft.toml
        refused '`ReadOnlyPaths=` and `ReadWritePaths=/run`'
        allow ReadOnlyPaths= ReadWritePaths=/run"#]);
}

#[test]
fn unit_reloads_good_settings_survives_bad_ones_and_keeps_the_error_of_a_start() {
    check(&[r#"cp /etc/weft/weft.toml /root/good
        with() { printf '%s\n' "$@" | cat /root/good - >/etc/weft/weft.toml; }
        says() { local code=0; "${@:3}" >/root/said 2>&1 || code=$?; cat /root/said; [ $code = "$1" ] && grep -qF "$2" /root/said; }
        processes() { local main=$(systemctl show --value -p MainPID weft); echo $main $(cut -d ' ' -f 1 /proc/$main/task/$main/children); }
        rejected() { with "$1"; systemctl reload weft && exit 1; await logged "$2"; await says 0 "$2" weft status; }
        before=$(processes)

        rejected 'pears = 1' 'unknown key "pears"'
        rejected 'data-dir = "/srv/weft"' 'ReadWritePaths=/srv/weft'
        # The daemon cannot read these files itself.
        cp /etc/weft/weft.toml /root/bad
        says 1 'ReadWritePaths=/srv/weft' weft check --config /root/bad
        says 0 'can restart' weft check --config /root/good
        rejected 'data-dir = "/var/lib/weft/other"' 'would lose its identity'
        # Only a write finds this fault, so the node stops, and returns to its previous settings.
        ln -s nowhere /run/weft/dangling
        rejected 'socket = "/run/weft/dangling/weft.sock"' /run/weft/dangling
        await logged 'returning to the previous settings'

        with 'nickname = "renamed"' 'socket = "/run/weft/other.sock"'
        systemctl reload weft
        says 0 renamed weft status --socket /run/weft/other.sock
        with ''
        hostname newname
        systemctl reload weft
        says 0 'newname (' weft status
        weft wait --nodes 2
        test -S /run/weft/weft-docker.sock
        [ "$(processes)" = "$before" ]

        # systemd gives up after the first of these errors, and tries again after the second.
        for fault in 'pears = 1:unknown key' 'bridge = "eth0":not a bridge'; do
            with "${fault%:*}"
            systemctl restart weft && exit 1
            says 3 "${fault#*:}" weft status
            says 1 "${fault#*:}" weft check --config /root/good
        done
        with ''
        systemctl restart weft
        systemctl stop weft
        says 3 'weft.sock: start it' weft status"#]);
}

#[test]
fn children_cannot_regain_sys_admin_outside_the_unit() {
    let lab = Lab::single("bounding", &[]);
    let daemon = lab.daemon(1).running().expect("it runs");
    let sets = lab.shell(1, &format!("grep -sh ^Cap /proc/{daemon}/task/*/status | sort -u"));
    assert!(sets.contains("CapBnd"), "{sets}");
    for set in sets.split_whitespace().skip(1).step_by(2) {
        let set = u64::from_str_radix(set, 16).unwrap();
        assert_eq!(set & caps::Capability::CAP_SYS_ADMIN.bitmask(), 0, "{sets}");
    }
}
