//! DEL and GC, also after a plugin was killed.

use std::path::Path;

use serde_json::{Value, json};
use weft_layout::host_ifname;
use weft_wiring::fault::ADD_STEPS;

use crate::fixture::{DONE, Fixture, failed};

#[test]
#[ignore = "needs root"]
fn del_needs_no_namespace_and_removes_only_its_interface() {
    let fixture = Fixture::new("del");
    let config = Fixture::config("1.0.0");
    assert_eq!(fixture.run("ADD", &config, &[]).code, 0);
    assert_eq!(fixture.run("ADD", &config, &[("CNI_IFNAME", "net1")]).code, 0);
    assert_eq!(fixture.run("DEL", &config, &[("CNI_NETNS", "")]), DONE);
    assert!(!fixture.pod.ip(&["link"]).contains("eth0"));
    assert!(fixture.pod.ip(&["link"]).contains("net1"));
    let left: Vec<_> = fixture.stub.state().attachments.keys().cloned().collect();
    assert_eq!(left, [("c1".to_owned(), "net1".to_owned())]);
    let vanished = [("CNI_IFNAME", "net1"), ("CNI_NETNS", "/run/netns/weft-never-was")];
    // An invalid result of an earlier version must not prevent the container's removal.
    let config = Fixture::with_previous("1.0.0", &json!({"interfaces": null, "ips": 7}));
    assert_eq!(fixture.run("DEL", &config, &vanished), DONE);
    assert!(fixture.stub.state().attachments.is_empty());
}

#[test]
#[ignore = "needs root"]
fn del_keeps_an_interface_that_weft_did_not_create() {
    let fixture = Fixture::new("for");
    fixture.pod.ip(&["link", "add", "eth0", "type", "bridge"]);
    let config = Fixture::config("1.0.0");
    failed(&fixture.run("ADD", &config, &[]), 101);
    assert_eq!(fixture.run("DEL", &config, &[]), DONE);
    assert!(fixture.pod.ip(&["link"]).contains("eth0"));
}

#[test]
#[ignore = "needs root"]
fn gc_removes_only_unknown_attachments_of_its_network() {
    let fixture = Fixture::new("gc");
    let mut other = Fixture::config("1.1.0");
    other["name"] = "other".into();
    let add = |container: &str, ifname: &str, config: &Value| {
        let env = [("CNI_CONTAINERID", container), ("CNI_IFNAME", ifname)];
        let added = fixture.run("ADD", config, &env);
        assert_eq!(added.code, 0, "{added:?}");
    };
    let config = Fixture::config("1.1.0");
    add("c1", "eth0", &config);
    add("c1", "net1", &config);
    add("c2", "net2", &config);
    add("c3", "net3", &other);
    // Without a list, GC releases nothing.
    assert_eq!(
        failed(&fixture.run("GC", &config, &[]), 7),
        "cni.dev/valid-attachments is missing: nothing is released"
    );
    assert_eq!(
        failed(&fixture.run("GC", &Fixture::config("1.0.0"), &[]), 1),
        "CNI version 1.0.0 has no GC"
    );
    assert_eq!(fixture.stub.state().attachments.len(), 4);

    // The namespace of one container is already gone.
    fixture.host.ip(&["link", "del", &host_ifname("c2", "net2")]);
    let mut gc = config;
    gc["cni.dev/valid-attachments"] = json!([{"containerID": "c1", "ifname": "eth0"}]);
    let bare = [("CNI_CONTAINERID", ""), ("CNI_IFNAME", ""), ("CNI_NETNS", "")];
    for _ in 0..2 {
        assert_eq!(fixture.run("GC", &gc, &bare), DONE);
        let left: Vec<_> = fixture.stub.state().attachments.keys().cloned().collect();
        let names = [("c1", "eth0"), ("c3", "net3")];
        assert_eq!(left, names.map(|(c, i)| (c.to_owned(), i.to_owned())));
    }
    let links = fixture.host.ip(&["link"]);
    assert!(
        links.contains(&host_ifname("c1", "eth0")) && links.contains(&host_ifname("c3", "net3"))
    );
    assert!(!links.contains(&host_ifname("c1", "net1")));
}

/// The additional steps of an ADD that the kernel refuses.
const ROLLBACK_STEPS: [&str; 2] = ["undoing", "failed"];

#[test]
#[ignore = "needs root"]
fn del_and_gc_clean_up_after_a_killed_plugin() {
    let fixture = Fixture::new("die");
    let before = (fixture.host.state(), fixture.pod.state());
    let config = Fixture::config("1.1.0");
    let mut refused = config.clone();
    // IPv6 needs an MTU of 1280, so the kernel refuses the IPv6 address after the pair was created.
    refused["mtu"] = 1000.into();
    let mut gc = config.clone();
    gc["cni.dev/valid-attachments"] = json!([]);
    let steps = ADD_STEPS.map(|step| (step, &config)).into_iter();
    for (step, adding) in steps.chain(ROLLBACK_STEPS.map(|step| (step, &refused))) {
        for verb in ["DEL", "GC"] {
            let died = fixture.run_until("ADD", adding, step);
            assert_eq!(died, Some(9), "ADD gets to \"{step}\"");
            let reserved = usize::from(step != "vacant");
            assert_eq!(fixture.stub.state().attachments.len(), reserved, "{step}");
            // DEL and GC are killed too, and then repeated.
            match verb {
                "DEL" => assert_eq!(fixture.run_until("DEL", &config, "unwired"), Some(9)),
                _ if reserved == 0 => {}
                _ => assert_eq!(fixture.run_until("GC", &gc, "collected"), Some(9)),
            }
            assert_eq!(fixture.run(verb, if verb == "GC" { &gc } else { &config }, &[]), DONE);
            assert!(fixture.stub.state().attachments.is_empty(), "{step}");
            assert_eq!(fixture.host.state(), before.0, "{step}");
            let left = fixture.pod.state();
            assert!(!left.contains("eth0"), "{step}: {left}");
        }
        assert_eq!(fixture.run("ADD", &config, &[]).code, 0, "a later ADD succeeds");
        assert_eq!(fixture.run("DEL", &config, &[]), DONE);
    }
}

#[test]
fn every_fault_point_is_tested() {
    let mut tested: Vec<_> = ADD_STEPS.iter().chain(&ROLLBACK_STEPS).copied().collect();
    tested.extend(["unwired", "collected"]);
    let mut folders = ["src", "../router/wiring/src"]
        .map(|folder| Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))
        .to_vec();
    let mut found = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let source = std::fs::read_to_string(&path).unwrap();
            for call in source.split("fault::point(\"").skip(1) {
                let step = call.split('"').next().unwrap();
                assert!(tested.contains(&step), "{}: \"{step}\"", path.display());
                found += 1;
            }
        }
    }
    assert!(found >= tested.len(), "{found} calls for {} steps", tested.len());
}
