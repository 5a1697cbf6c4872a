//! Hosts that lose power, and Pods that end without a word.

use std::fs;
use std::process::Command;

use crate::disk::SmallDisk;
use crate::harness::{Lab, PATIENCE, Promise, eventually};

const FIXED: [&str; 4] = ["--ip", "10.32.0.50/12", "--name", "db"];

/// Cuts the power of a host with these Pods. Its data directory stays.
pub(crate) fn cut_power(lab: &Lab, host: usize, pods: &[&str]) {
    lab.ok(["kill", &host.to_string(), "-9"]);
    for pod in pods {
        lab.exec(host, &["ip", "netns", "del", &lab.pod_namespace(host, pod)]);
    }
    eventually("the end of all veths", PATIENCE, || match lab.links(host) {
        links if links.iter().any(|link| link.starts_with("wv")) => Err(links.join(" ")),
        _ => Ok(()),
    });
    lab.exec(host, &["sh", "-c", "ip link del weft; nft flush ruleset"]);
}

fn await_name(lab: &Lab, host: usize, is_known: bool) {
    let what = format!("the name db being known: {is_known}");
    lab.await_json(host, &["dns", "list", "--json"], &what, |names| {
        names.to_string().contains("\"db.") == is_known
    });
}

#[test]
fn pods_from_before_a_boot_lose_their_names_and_addresses() {
    let lab = Lab::pair("boot", &[]);
    let fixed = lab.attach(1, "old", &FIXED);
    lab.pod(2, "client");
    await_name(&lab, 2, true);
    cut_power(&lab, 1, &["old"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.assert_no_pods(1);
    assert_eq!(lab.attach(1, "new", &FIXED[..2]), fixed);
    await_name(&lab, 2, false);
    lab.await_ping(2, "client", &fixed[0]);
}

#[test]
fn pod_that_ends_without_a_word_loses_its_name_and_address() {
    let lab = Lab::single("ended", &[]);
    let (stays, fixed) = (lab.pod(1, "stays"), lab.attach(1, "old", &FIXED));
    await_name(&lab, 1, true);
    // A repair shows that the daemon has seen the ports. Before that, it would wait for them to appear.
    for port in lab.links(1).iter().filter(|link| link.starts_with("wv")) {
        lab.ok(["exec", "1", "ip", "link", "set", port, "nomaster"]);
    }
    lab.await_ping(1, "old", &stays);
    lab.exec(1, &["ip", "netns", "del", &lab.pod_namespace(1, "old")]);
    await_name(&lab, 1, false);
    assert_eq!(lab.attach(1, "new", &FIXED[..2]), fixed);
    lab.await_ping(1, "new", &stays);
}

#[test]
fn lost_cache_is_named_and_lost_journal_stops_the_node() {
    let lab = Lab::pair("emptied", &[]);
    let address = lab.pod(1, "a");
    lab.pod(2, "b");
    let data = lab.host_dir(2).join("data");
    lab.ok(["kill", "2", "-9"]);
    for name in ["peers", "targets"] {
        fs::write(data.join(name), "").expect("it can be written");
    }
    lab.launch(2, &["h1"]);
    lab.await_warning(2, "peers was damaged");
    lab.await_warning(2, "targets was damaged");
    lab.await_ping(2, "b", &address);

    lab.ok(["kill", "2", "-9"]);
    let files = fs::read_dir(&data).expect("it exists").flatten();
    let names = files.filter_map(|file| file.file_name().into_string().ok());
    let name = names.filter(|name| name.starts_with("journal-")).max();
    let name = name.expect("there is a journal");
    let journal = data.join(&name);
    let whole = fs::read(&journal).expect("it can be read");
    for content in [Some(vec![0; whole.len()]), Some(Vec::new()), None] {
        content
            .map_or_else(|| fs::remove_file(&journal), |bytes| fs::write(&journal, bytes))
            .expect("it can be changed");
        let refused = lab.run(2, &["h1"]);
        Promise::Durability.check(|| {
            assert!(
                refused.code == 1 && refused.stderr.contains(&format!("{name} is damaged")),
                "{refused:?}"
            );
        });
    }
    fs::write(data.join("notes.txt"), "of the operator").expect("it can be written");
    lab.ok(["weft", "2", "reset", "--force", "--data-dir", &data.to_string_lossy()]);
    Promise::Durability.check(|| assert!(data.join("notes.txt").exists()));
    lab.launch(2, &["h1"]);
}

#[test]
fn read_only_disk_keeps_pods_connected_and_refuses_new_ones() {
    let lab = Lab::up("readonly", 2);
    let disk = SmallDisk::mount(&lab.host_dir(2).join("data"));
    let remount = |mode: &str| {
        let done =
            Command::new("mount").args(["-o", &format!("remount,{mode}")]).arg(&disk.0).status();
        assert!(done.expect("mount starts").success());
    };
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    let (address, _) = (lab.pod(1, "a"), lab.pod(2, "b"));
    lab.await_ping(2, "b", &address);
    lab.ok(["kill", "2", "-9"]);
    remount("ro");
    lab.launch(2, &["h1"]);
    lab.await_ping(2, "b", &address);
    let refused = lab.lab(["pod", "2", "new"]);
    assert!(refused.code != 0 && refused.stderr.contains("Read-only file system"), "{refused:?}");
    remount("rw");
    crate::waits::await_success("a new Pod", || lab.lab(["pod", "2", "new"]));
    lab.await_ping(2, "new", &address);
}
