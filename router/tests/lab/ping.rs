//! `weft ping`: round-trip times, the path, and the reason why there is no better one.

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::await_path;

#[test]
fn ping_measures_the_path_to_nodes_and_pods() {
    let lab = Lab::pair("ping", &[]);
    let ping = |target: &str| lab.weft(1, &["ping", target]);
    for target in ["h2", "203.0.113.2"] {
        let direct = ping(target);
        assert_eq!(direct.code, 0, "{}", direct.stderr);
        let lines: Vec<_> = direct.stdout.lines().collect();
        assert!(lines[0].ends_with("(h2): UDP, directly to 203.0.113.2:6783"), "{lines:?}");
        assert!(lines[1].starts_with("control ") && lines[1].ends_with(" ms"), "{lines:?}");
        assert!(lines[2].starts_with("tunnel ") && lines[2].ends_with(" ms"), "{lines:?}");
        assert_eq!(lines.len(), 3);
    }
    let rounds = lab.json(1, &["ping", "h2", "-c", "2", "--json"]).expect("h2 answers");
    let rounds = rounds.as_array().expect("a list");
    assert!(rounds.len() == 2 && rounds.iter().all(|round| round["tunnel_us"].is_u64()));

    let address = lab.pod(2, "a");
    let name = format!("{address} (default/a)");
    let unexposed = eventually("the other host's Pod", PATIENCE, || {
        let found = ping("default/a");
        if found.code == 0 { Ok(found.stdout) } else { Err(found.stderr) }
    });
    assert!(unexposed.contains("not asked") && unexposed.contains(&name), "{unexposed}");
    lab.ok(["weft", "1", "expose"]);
    for target in [&address, "default/a"] {
        let answer = eventually("an answer of the Pod", PATIENCE, || {
            let found = ping(target);
            if found.code == 0 { Ok(found.stdout) } else { Err(found.stderr) }
        });
        let last = answer.lines().last().unwrap_or_default();
        assert!(last.starts_with("pod ") && last.ends_with(&name), "{answer}");
    }
    lab.ok(["exec", "2", "ip", "-n", &lab.pod_namespace(2, "a"), "link", "set", "eth0", "down"]);
    let silent = ping("default/a");
    assert!(silent.code == 1 && silent.stderr.contains("weft policy explain"), "{silent:?}");

    for target in ["h3", "default/b", "203.0.113.3"] {
        let unknown = ping(target);
        assert_eq!(unknown.code, 1);
        assert!(unknown.stderr.contains(&format!("unknown node or Pod \"{target}\"")));
        assert!(unknown.stderr.contains("(h1)") && unknown.stderr.contains("(h2)"));
    }
}

#[test]
fn ping_names_the_relay_and_says_why_a_node_does_not_answer() {
    let lab = Lab::mesh("pingcut");
    lab.ok(["cut", "1", "3"]);
    await_path(&lab, [1, 3], "relay");
    let relayed = eventually("an answer through the relay", PATIENCE, || {
        let relayed = lab.weft(1, &["ping", "h3"]);
        if relayed.code == 0 { Ok(relayed.stdout) } else { Err(relayed.stderr) }
    });
    let path = relayed.lines().next().unwrap_or_default();
    assert!(path.contains("(h3): relayed by ") && path.contains("(h2) (the direct path"), "{path}");

    lab.ok(["heal"]);
    await_path(&lab, [1, 3], "direct");
    lab.ok(["kill", "3", "-9"]);
    let dead = lab.weft(1, &["ping", "h3"]);
    assert!(dead.code == 1 && dead.stderr.contains("(h3) d"), "{dead:?}");
    eventually("a ping that knows of the lost connection", PATIENCE, || {
        let dead = lab.weft(1, &["ping", "h3"]);
        assert!(dead.code == 1 && dead.stderr.contains("(h3) "), "{dead:?}");
        if dead.stdout.ends_with("(h3): not connected\n") { Ok(()) } else { Err(dead.stdout) }
    });
}
