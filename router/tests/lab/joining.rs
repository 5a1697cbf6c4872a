//! The line that `weft token new` prints, on hosts with and without systemd.

use crate::docs::quick_start_with_secret;
use crate::harness::{Lab, Promise, binaries};
use crate::machines::Machines;
use crate::members::await_peers;

/// Runs the printed line in a shell, with flags for the files of a lab's host. The shell refuses patterns, as zsh does.
fn script(lab: &Lab, host: usize, line: &str) -> String {
    let (bin, dir) = (binaries().display(), lab.host_dir(host));
    let dir = dir.display();
    format!(
        "shopt -s failglob; PATH={bin}:$PATH; echo $$ > {dir}/joined\n\
         exec {line} --config {dir}/weft.toml --data-dir {dir}/data --socket {dir}/weft.sock"
    )
}

#[test]
fn join_line_with_flags_runs_a_daemon_whose_arguments_lack_the_token() {
    let lab = Lab::on_lan("joinline", 4);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let new = |address| lab.ok(["weft", "1", "token", "new", "--address", address]);
    let file = lab.dir().join("token").display().to_string();
    let mut daemons = Vec::new();
    for (host, how) in [(2, None), (3, Some("- <")), (4, Some("--token-file"))] {
        let mut line = new("fd99::1");
        if let Some(how) = how {
            std::fs::write(&file, line).expect("the lab's files are ours");
            line = format!("weft join {how} {file}");
        }
        daemons.push(lab.spawn(host, &["bash", "-c", &script(&lab, host, &line)]));
        await_peers(&lab, host, host);
        let process =
            std::fs::read_to_string(lab.host_dir(host).join("joined")).expect("it is there");
        let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", process.trim()));
        let arguments = arguments.expect("the daemon runs");
        Promise::Encryption.check(|| {
            assert!(arguments.contains("launch") && !arguments.contains("weft1-"), "{arguments}");
        });
    }
    assert_eq!(lab.ok(["weft", "2", "status", "targets"]).matches("[fd99::1]:6783").count(), 1);
}

#[test]
fn token_has_the_only_address_of_a_host_without_a_default_route() {
    let lab = Lab::on_lan("noroute", 1).with_founder(&[]);
    lab.ok(["weft", "1", "expose"]);
    let shell = |script| lab.ok(["exec", "1", "sh", "-euc", script]);
    shell(
        "ip route flush exact 0/0; ip -6 route flush exact ::/0; ip -6 address flush dev eth0 scope global
         ip link add docker0 up type veth peer name other; ip link set other up
         ip address add 172.17.0.1/16 dev docker0",
    );
    let line = lab.ok(["weft", "1", "token", "new"]);
    assert!(line.ends_with("@10.99.0.1:6783"), "{line}");

    shell("ip address add 192.168.7.1/24 dev other");
    let refused = lab.weft(1, &["token", "new"]);
    assert_eq!((refused.code, refused.stdout.as_str()), (2, ""));
    assert!(
        refused.stderr.contains("(10.99.0.1 on eth0, 192.168.7.1 on other)"),
        "{}",
        refused.stderr
    );
}

#[test]
fn token_is_refused_for_an_address_that_is_none() {
    let lab = Lab::on_lan("badaddress", 1).with_founder(&[]);
    for address in ["", "h1;echo hi", "$(true)", "https://h1", "h1:99999", "h1,h2"] {
        let refused = lab.weft(1, &["token", "new", "--address", address]);
        assert_eq!((refused.code, refused.stdout.as_str()), (2, ""), "{address}");
    }
}

#[test]
fn join_sets_up_the_service_or_changes_nothing() {
    let machines = Machines::up();
    let run =
        |host, script: &str| machines.run(host, script).unwrap_or_else(|said| panic!("{said}"));
    for block in quick_start_with_secret() {
        machines.type_in(&block).unwrap_or_else(|said| panic!("{said}"));
    }
    run(1, "weft token new --ttl 1s > /root/expired; weft token new > /root/line");
    // refused TEXT COMMAND...: the command fails with this text, and changes nothing.
    const REFUSED: &str = r#"
        state() { find /etc/weft /var/lib/weft -type f -exec md5sum {} + | sort; systemctl is-enabled weft || true; }
        refused() { before=$(state); if "${@:2}" 2> /root/said; then exit 1; fi; cat /root/said
            grep -q "$1" /root/said; [[ $before == "$(state)" ]]; }
    "#;
    let refusing = |script: &str| run(2, &format!("{REFUSED}{script}"));
    run(
        2,
        "scp host1:/root/line /root/line; scp host1:/root/expired /root/expired
         if bash /root/line 2> /root/said; then exit 1; fi; grep 'already a member' /root/said
         systemctl disable --now weft",
    );
    refusing("refused 'already a member' bash /root/line");
    // A fresh host, with a setting of its own.
    run(
        2,
        r#"rm -r /var/lib/weft/*; : > /etc/weft/secret; sed -i /^peers/d /etc/weft/weft.toml
           echo 'nickname = "mine" # kept' >> /etc/weft/weft.toml; touch /var/lib/weft/lock"#,
    );
    run(2, "until (( $(date +%s) > $(stat -c %Y /root/expired) + 1 )); do sleep 0.1; done");
    Promise::Isolation.check(|| refusing("refused expired bash /root/expired"));
    refusing(
        "ip route add 10.40.0.0/16 dev eth0; refused overlaps bash /root/line; ip route del 10.40.0.0/16",
    );
    // With another range than the mesh's, the command says so, and ends once that is corrected.
    run(
        2,
        "echo 'ipalloc-range = \"10.64.0.0/12\"' >> /etc/weft/weft.toml
         bash /root/line > /root/said 2>&1 &
         until grep 'Set ipalloc-range' /root/said; do kill -0 $!; sleep 0.1; done
         sed -i /^ipalloc-range/d /etc/weft/weft.toml; systemctl restart weft
         wait $!; grep '(mine) has joined' /root/said
         systemctl is-enabled weft; grep '# kept' /etc/weft/weft.toml",
    );
    let no_token = "if grep -r weft1- /etc/weft /proc/$(systemctl show -p MainPID --value weft)/{cmdline,environ}; then exit 1; fi";
    Promise::Encryption.check(|| run(2, no_token));
    run(
        2,
        "systemctl restart weft; weft status --wait
         weft reset; systemctl disable --now weft",
    );
    Promise::Isolation.check(|| refusing("refused 'used before' bash /root/line"));
}
