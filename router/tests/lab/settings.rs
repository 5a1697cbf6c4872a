//! A change of the configuration file: its check, its reload, and the error of a start that fails.

use std::fs;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::firewall::await_warnings;
use crate::harness::{Background, Lab, Outcome, PATIENCE, binaries, eventually};
use crate::waits::{await_success, await_text};

/// Writes the configuration file of the first host.
fn configure(lab: &Lab, text: &str) {
    fs::write(lab.host_dir(1).join("weft.toml"), text).expect("the lab's files are ours");
}

/// Starts another program that uses a port.
fn occupy(lab: &Lab, kind: &str, port: u16, address: &str) -> Background {
    let server = lab.spawn(1, &["socat", "-u", &format!("{kind}:{port},bind={address}"), "-"]);
    await_text(&format!("{address}:{port}"), || lab.shell(1, "ss -Hlntu"));
    server
}

#[track_caller]
fn assert_says(outcome: &Outcome, code: i32, text: &str) {
    let is_said = outcome.stdout.contains(text) || outcome.stderr.contains(text);
    assert!(outcome.code == code && is_said, "expected {code} and {text:?}: {outcome:?}");
}

fn daemon(lab: &Lab) -> Pid {
    Pid::from_raw(lab.daemon(1).running().expect("the daemon runs").cast_signed())
}

/// Settings with which the daemon does not start, each with a part of its error.
const REFUSED: [(&str, &str); 12] = [
    ("pears = 'h2'", "unknown key"),
    ("ipalloc-range = '10.64.0.0/12'", "belongs to the range 10.32.0.0/12"),
    ("ipalloc-range = '10.32.0.0/12, fd00:77::/48'", "belongs to the range 10.32.0.0/12"),
    ("port = 51820", "UDP port 51820 is in use"),
    ("tcp-listen = 443", "TCP port 443 is in use"),
    ("tcp-listen = 6782", "both use TCP port 6782"),
    // The running daemon has this port too, on another address.
    ("status-addr = '0.0.0.0:6782'", "TCP port 6782 is in use"),
    ("status-addr = '192.0.2.9:6782'", "cannot serve metrics on 192.0.2.9:6782"),
    ("bridge = 'eth0'", "eth0 exists and is not a bridge"),
    ("bridge = 'weft-tap'", "weft-tap is reserved"),
    ("data-dir = '/dev/null/data'", "/dev/null/data: Not a directory"),
    ("kubeconfig = '/no/kubeconfig'", "/no/kubeconfig"),
];

#[test]
fn check_foresees_each_refused_start_and_status_repeats_its_error() {
    let lab = Lab::single("foresee", &[]);
    lab.pod(1, "a");
    lab.ok(["kill", "1"]);
    let (dir, secret) = (lab.host_dir(1), lab.dir().join("secret"));
    let file = |name: &str, line: &str| {
        let data = format!("data-dir = {:?}", dir.join("data"));
        let data = if line.starts_with("data-dir") { "" } else { &data };
        let socket = dir.join("weft.sock");
        let text = format!(
            "nickname = 'h1'\nsocket = {socket:?}\nsecret-file = {secret:?}\n{data}\n{line}"
        );
        fs::write(dir.join(name), text).expect("the lab's files are ours");
        dir.join(name).display().to_string()
    };
    let check = |line| lab.weft(1, &["check", "--config", &file("new.toml", line)]);
    let weft = binaries().join("weft").display().to_string();
    let _others = [
        occupy(&lab, "UDP4-RECV", 51820, "0.0.0.0"),
        occupy(&lab, "TCP4-LISTEN", 443, "0.0.0.0"),
        occupy(&lab, "TCP4-LISTEN", 6782, "203.0.113.1"),
    ];

    let state = || lab.shell(1, &format!("ls -lR --full-time {}/data; ip -o link", dir.display()));
    for (line, error) in REFUSED {
        let before = state();
        let checked = check(line).stdout;
        let mut failures = checked.lines().filter(|row| row.starts_with("FAIL"));
        assert!(
            failures.any(|row| row.contains(error) && !row.starts_with("FAIL daemon")),
            "{line}: {checked}"
        );
        assert_eq!(state(), before, "the check of {line} has changed something");
        let started =
            lab.exec(1, &["timeout", "60", &weft, "launch", "--config", &file("new.toml", line)]);
        assert_says(&started, if line.starts_with("pears") { 2 } else { 1 }, error);
        assert_says(&lab.weft(1, &["status"]), 3, error);
    }
    assert_says(&check(""), 1, "/no/kubeconfig");

    let running =
        lab.spawn(1, &[&weft, "launch", "--config", &file("own.toml", "tcp-listen = 8443")]);
    await_success("the daemon", || lab.weft(1, &["status", "--wait"]));
    for (line, error) in REFUSED {
        assert_says(&check(line), 1, error);
    }
    for line in ["tcp-listen = 8443", "status-addr = '0.0.0.0:8443'", "port = 7000"] {
        assert_says(&check(line), 0, "the daemon can restart with");
    }
    file("own.toml", &format!("data-dir = {:?}", dir.join("typo")));
    assert_says(&lab.weft(1, &["reload"]), 1, "would lose its identity");
    // The error of a second daemon is not that of the first one.
    assert_eq!(lab.run(1, &["--mtu", "1"]).code, 2);
    drop(running);
    await_text("weft.sock: start it with", || lab.weft(1, &["status"]).stderr);
}

#[test]
fn edit_is_shown_and_sighup_applies_it_unless_it_is_bad() {
    let lab = Lab::pair("hangup", &[]);
    lab.pod(1, "a");
    let (remote, process) = (lab.pod(2, "b"), daemon(&lab));
    let children = || lab.shell(1, &format!("ps -o args= --ppid {process}"));
    lab.await_ping(1, "a", &remote);
    let (file, other) = (lab.dir().join("secret"), lab.weft_ok(1, &["secret", "new"], ""));
    let secret = fs::read(&file).expect("the lab has a secret");
    for (text, error) in [(&*other, "not that of the connected nodes"), ("", "stay in force")] {
        fs::write(&file, text).expect("the lab's files are ours");
        assert_says(&lab.weft(1, &["reload"]), 1, error);
    }
    lab.await_warning(1, "would not start");
    fs::write(&file, secret).expect("the lab's files are ours");
    for (text, error) in [("port = [", "line 1"), ("bridge = 'eth0'", "is not a bridge")] {
        configure(&lab, text);
        killpg(process, Signal::SIGHUP).expect("the daemon leads its process group");
        lab.await_warning(1, error);
        await_text(error, || lab.log(1));
        assert_says(&lab.weft(1, &["reload"]), 1, error);
    }
    assert_eq!(lab.log(1).matches("weft is up").count(), 1, "a bad file has interrupted the node");

    configure(&lab, "no-discovery = true\nlog-level = 'debug'\nnickname = 'overruled'");
    await_warnings(
        &lab,
        &["differs from the running settings (log-level, no-discovery): run `weft reload`"],
    );
    killpg(process, Signal::SIGHUP).expect("the daemon leads its process group");
    lab.await_status(1, "the new settings", |status| status["router"]["discovery"] == false);
    lab.await_ping(1, "a", &remote);
    await_warnings(&lab, &[]);
    await_text("DEBUG", || lab.log(1));
    assert!(children().contains("open-sockets"), "{}", children());
}

#[test]
fn reloads_leak_nothing_and_lose_no_signal() {
    let lab = Lab::on_lan("reloads", 2).with_pair(&[
        "--tcp-listen",
        "8443",
        "--trusted-subnets",
        "10.99.0.0/24",
    ]);
    lab.pod(1, "a");
    lab.ok(["weft", "1", "expose"]);
    let (remote, process) = (lab.pod(2, "b"), daemon(&lab));
    let count = |part| fs::read_dir(format!("/proc/{process}/{part}")).expect("it runs").count();
    lab.await_ping(1, "a", &remote);
    const RELOADS: usize = 6;
    let before = ["fd", "task"].map(count);
    for _ in 0..RELOADS {
        lab.ok(["weft", "1", "reload"]);
        lab.await_ping(1, "a", &remote);
    }
    eventually("no file or thread left by each reload", PATIENCE, || {
        match ["fd", "task"].map(count) {
            [files, threads] if files < before[0] + RELOADS && threads < before[1] + RELOADS => {
                Ok(())
            }
            after => Err(format!("{before:?} before, {after:?} after")),
        }
    });
    await_warnings(&lab, &[]);

    // The reply comes when the node begins to stop.
    lab.request(1, "/v1/settings/reload", Some(&serde_json::json!({}))).expect("the file is good");
    kill(process, Signal::SIGTERM).expect("the daemon runs");
    eventually("the end of the daemon", PATIENCE, || {
        lab.daemon(1).running().map_or(Ok(()), |_| Err(lab.log_end(1, 5)))
    });
}
