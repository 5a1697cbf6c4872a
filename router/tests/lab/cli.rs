//! The command line with a running daemon, and without one.

use std::process::Stdio;

use serde_json::json;

use crate::harness::{Lab, PATIENCE, Promise, eventually};

#[test]
fn attach_and_detach_are_idempotent() {
    let lab = Lab::single("attach", &[]);
    let namespace = lab.pod_namespace(1, "x");
    lab.ok(["exec", "1", "ip", "netns", "add", &namespace]);
    let path = format!("/run/netns/{namespace}");

    let attach = ["attach", "--netns", &path, "--namespace", "shop", "--pod", "web", "--label"];
    let labels = ["tier=front", "--port", "http=80/tcp", "--json"];
    let arguments: Vec<_> = attach.iter().chain(&labels).copied().collect();
    let attached = lab.json(1, &arguments).expect("attach succeeds");
    assert_eq!(attached["container"], path.as_str());
    assert_eq!(attached["ifname"], "eth0");
    assert_eq!(attached["namespace"], "shop");
    assert_eq!(attached["pod"], "web");
    assert_eq!(attached["labels"], json!({"tier": "front"}));
    assert_eq!(lab.json(1, &["ps", "--json"]), Ok(json!([attached])));
    let address = attached["ips"][0].as_str().expect("it has an address").to_owned();
    assert!(address.starts_with("10.") && address.ends_with("/12"), "{address}");
    let mac = attached["mac"].as_str().expect("it has a MAC address");
    let inside = lab.exec(1, &["ip", "-n", &namespace, "address", "show", "eth0"]).stdout;
    assert!(inside.contains(&address) && inside.contains(mac), "{inside}");
    assert!(lab.links(1).iter().any(|link| link.starts_with("wv")), "{:?}", lab.links(1));

    // The daemon returns the same address again. The interface exists already and stays.
    lab.weft(1, &["attach", "--netns", &path]);
    let again = lab.json(1, &["ps", "--json"]).expect("the daemon answers");
    assert_eq!(again[0]["ips"], attached["ips"]);
    assert_eq!(again.as_array().map(Vec::len), Some(1));
    let inside = lab.exec(1, &["ip", "-n", &namespace, "address", "show", "eth0"]).stdout;
    assert!(inside.contains(&address), "{inside}");

    for _ in 0..2 {
        let detached = lab.weft(1, &["detach", "--netns", &path]);
        assert_eq!(detached.code, 0, "{}", detached.stderr);
        assert_eq!(lab.json(1, &["ps", "--json"]), Ok(json!([])));
    }
    let inside = lab.exec(1, &["ip", "-n", &namespace, "link"]).stdout;
    assert!(!inside.contains("eth0"), "{inside}");
    assert!(!lab.links(1).iter().any(|link| link.starts_with("wv")), "{:?}", lab.links(1));
    let plain = lab.weft(1, &["attach", "--netns", &path]);
    assert_eq!(plain.code, 0, "{}", plain.stderr);
    assert!(plain.stdout.lines().all(|line| line.ends_with("/12")), "{}", plain.stdout);
    lab.ok(["exec", "1", "ip", "netns", "del", &namespace]);
    assert_eq!(lab.weft(1, &["detach", "--netns", &path]).code, 0, "the namespace may be gone");
}

#[test]
fn exit_codes_distinguish_missing_daemon_wrong_usage_and_failure() {
    let lab = Lab::up("codes", 1);
    for arguments in [&["status"][..], &["ps"], &["connect", "h1"], &["status", "peers", "--json"]]
    {
        let outcome = lab.weft(1, arguments);
        assert_eq!(outcome.code, 3, "{arguments:?}: {}", outcome.stderr);
        assert_eq!(outcome.stderr.lines().count(), 1, "{}", outcome.stderr);
        assert!(outcome.stderr.contains("weft.sock"), "{}", outcome.stderr);
    }
    for arguments in [&["frobnicate"][..], &["status", "--frobnicate"], &["attach"], &["connect"]] {
        let outcome = lab.weft(1, arguments);
        assert_eq!(outcome.code, 2, "{arguments:?}: {}", outcome.stderr);
        assert!(outcome.stdout.is_empty(), "{}", outcome.stdout);
    }
    assert_eq!(lab.weft(1, &["version"]).code, 0);
    assert_eq!(lab.weft(1, &["--help"]).code, 0);
    let one = lab.weft(1, &["secret", "new"]);
    let two = lab.weft(1, &["secret", "new"]);
    assert!(one.code == 0 && one.stdout != two.stdout && one.stdout.lines().count() == 1);

    lab.launch(1, &["--ipalloc-init", "founder"]);
    let outcome = lab.weft(1, &["attach", "--netns", "/run/netns/no-such-namespace"]);
    assert_eq!(outcome.code, 1, "{}", outcome.stderr);
    assert!(outcome.stderr.contains("no-such-namespace"), "{}", outcome.stderr);
    assert_eq!(lab.json(1, &["ps", "--json"]), Ok(json!([])));
}

#[test]
fn bug_report_shows_the_rules_but_no_secret() {
    let lab = Lab::single("bugreport", &[]);
    lab.pod(1, "shop");
    let report = lab.weft(1, &["bugreport"]);
    for part in ["no problems", "weft_ready 1", "table bridge weft_ports", "shop"] {
        assert!(report.stdout.contains(part), "{part} is missing");
    }
    let secret = std::fs::read_to_string(lab.dir().join("secret")).expect("it is readable");
    Promise::Encryption.check(|| assert!(!report.stdout.contains(secret.trim())));
    let hidden = lab.weft(1, &["bugreport", "--hide-names"]);
    assert!(hidden.code == 0 && !hidden.stdout.contains("shop"), "{}", hidden.stderr);
    lab.ok(["unpod", "1", "shop"]);
    lab.ok(["kill", "1", "-TERM"]);
    assert!(lab.weft(1, &["bugreport"]).stdout.contains("daemon is not reachable"));
}

#[test]
fn connect_and_forget_change_the_targets() {
    let lab = Lab::up("targets", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &[]);
    lab.ok(["weft", "2", "connect", "203.0.113.1"]);
    lab.await_mesh(PATIENCE);
    let status = lab.status(2).expect("the daemon answers");
    assert_eq!(status["router"]["targets"].as_array().map(Vec::len), Some(1), "{status}");
    // The IPv6 address belongs to the same peer, so there is no second connection.
    lab.ok(["weft", "2", "connect", "--replace", "[3fff:99::1]"]);
    let status = lab.status(2).expect("the daemon answers");
    let targets = status["router"]["targets"].to_string();
    assert!(targets.contains("3fff:99::1") && !targets.contains("203.0.113.1"), "{targets}");
    lab.await_mesh(PATIENCE);
    lab.ok(["weft", "2", "forget", "[3fff:99::1]"]);
    lab.await_status(2, "no targets", |status| status["router"]["targets"] == json!([]));
    let refused = lab.weft(2, &["forget", "203.0.113.9"]);
    assert_eq!(refused.code, 1, "{}", refused.stdout);
    assert!(
        refused.stderr.contains("203.0.113.9:6783 is no target of this node"),
        "{}",
        refused.stderr
    );
    let refused = lab.weft(2, &["connect", "no such host:port"]);
    assert_ne!(refused.code, 0);
    assert!(refused.stderr.contains("no such host:port"), "{}", refused.stderr);
}

#[test]
fn setup_cni_writes_the_conflist_only_when_the_daemon_is_ready() {
    let lab = Lab::up("patient", 1);
    let (bin, conf) = (lab.dir().join("bin"), lab.dir().join("net.d"));
    let text = |path: &std::path::Path| path.to_str().expect("an ASCII path").to_owned();
    let setup = |bin: &std::path::Path, conf: &std::path::Path| {
        let words = ["setup-cni", "--bin-dir", &text(bin), "--conf-dir", &text(conf)];
        lab.weft_command(1, &words).expect("it is built")
    };
    let mut waiting = setup(&bin, &conf).stdout(Stdio::null()).spawn().expect("it starts");
    eventually("the installed plugins", PATIENCE, || {
        if bin.join("weft-ipam").exists() { Ok(()) } else { Err("not yet".to_owned()) }
    });
    assert!(!conf.exists(), "a conflist before there is a daemon");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    assert!(waiting.wait().expect("it ends").success());
    let list = std::fs::read(conf.join("10-weft.conflist")).expect("the conflist is there");
    let list: serde_json::Value = serde_json::from_slice(&list).expect("it is JSON");
    assert_eq!(list["plugins"][0]["type"], "weft-net");

    // If a directory does not exist and cannot be created, the error names it.
    let file = lab.dir().join("file");
    std::fs::write(&file, "").expect("the lab's directory can be written");
    for (bin, conf) in [(&file, &conf), (&bin, &file)] {
        let refused = setup(bin, conf).output().expect("it starts");
        let error = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!((refused.status.code(), error.lines().count()), (Some(1), 1), "{error}");
        assert!(error.contains("cannot create") && error.contains(&text(&file)), "{error}");
    }
}

#[test]
fn setup_cni_installs_and_removes_the_plugins_and_the_conflist() {
    let lab = Lab::up("setup", 1);
    let (bin, conf) = (lab.dir().join("bin"), lab.dir().join("net.d"));
    let text = |path: &std::path::Path| path.to_str().expect("an ASCII path").to_owned();
    let (bin_dir, conf_dir) = (text(&bin), text(&conf));
    let setup = ["setup-cni", "--bin-dir", &bin_dir, "--conf-dir", &conf_dir];
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let entries = |dir: &std::path::Path| {
        let mut names: Vec<_> = std::fs::read_dir(dir)
            .expect("the directory exists")
            .map(|entry| entry.expect("it can be read").file_name().into_string().expect("ASCII"))
            .collect();
        names.sort();
        names
    };
    for _ in 0..2 {
        let done = lab.weft(1, &setup);
        assert_eq!(done.code, 0, "{}", done.stderr);
        assert_eq!(done.stdout.lines().count(), 4, "{}", done.stdout);
        assert_eq!(entries(&bin), ["loopback", "weft-ipam", "weft-net"]);
        assert_eq!(entries(&conf), ["10-weft.conflist"]);
    }
    // The conflist works without changes.
    let list = text(&conf.join("10-weft.conflist"));
    let address = lab.ok(["pod", "1", "a", &list]);
    assert!(address.starts_with("10."), "{address}");
    lab.ok(["podcheck", "1", "a"]);
    lab.ok(["unpod", "1", "a"]);
    let removal: Vec<_> = setup.iter().chain(&["--remove"]).copied().collect();
    for lines in [4, 0] {
        let done = lab.weft(1, &removal);
        assert_eq!((done.code, done.stdout.lines().count()), (0, lines), "{}", done.stderr);
        assert!(entries(&bin).is_empty() && entries(&conf).is_empty());
    }
    // The plugin of another package stays.
    std::fs::write(bin.join("loopback"), "another").expect("the directory can be written");
    assert_eq!(lab.weft(1, &setup).code, 0);
    assert_eq!(lab.weft(1, &removal).code, 0);
    assert_eq!(entries(&bin), ["loopback"]);
    Promise::Durability.check(|| {
        assert_eq!(std::fs::read(bin.join("loopback")).expect("it is there"), b"another");
    });
}
