//! Meshes in which nodes are connected to a few others only. All Pods still reach each other at the first try, while
//! nodes die, join and are removed.

use std::collections::BTreeSet;
use std::thread;

use serde_json::Value;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::paths::connection;

/// The size of a mesh.
#[derive(Clone, Copy)]
struct Size {
    /// The number of nodes at the start.
    nodes: usize,
    /// The number of nodes that die, and of those that join later.
    changing: usize,
    /// The maximum number of connections of each node.
    connections: usize,
    /// Whether each Pod pings all others in the end, instead of one.
    all_pairs: bool,
}

impl Size {
    const USUAL: Self = Self { nodes: 16, changing: 2, connections: 6, all_pairs: false };
    /// `scripts/test --long` sets `WEFT_MESH_LONG`, and uses optimised daemons.
    const LONG: Self = Self { nodes: 100, changing: 10, connections: 40, all_pairs: true };

    fn of_this_run() -> Self {
        if std::env::var_os("WEFT_MESH_LONG").is_some() { Self::LONG } else { Self::USUAL }
    }
}

/// Starts the daemons of these hosts at the same time.
fn launch_all(lab: &Lab, hosts: impl Iterator<Item = usize>, connections: usize, more: &[&str]) {
    let limit = connections.to_string();
    thread::scope(|scope| {
        for host in hosts {
            let role = if host == 1 { ["--ipalloc-init", "founder"] } else { ["h1", "h2"] };
            let arguments = [&role, &["--conn-limit", &limit], more].concat();
            scope.spawn(move || lab.launch(host, &arguments));
        }
    });
}

/// Waits until each of the hosts is ready, and knows that as many nodes are reachable.
fn await_nodes(lab: &Lab, hosts: &BTreeSet<usize>) {
    for host in hosts {
        eventually("one mesh", 4 * PATIENCE, || {
            let status = lab.status(*host)?;
            let nodes = lab.json(*host, &["status", "nodes", "--json"])?;
            let state = |row: &&Value| row["state"] == "reachable" || row["state"] == "own";
            let reachable = nodes.as_array().into_iter().flatten().filter(state).count();
            let is_complete = status["ready"] == true && reachable == hosts.len();
            if is_complete { Ok(()) } else { Err(format!("host {host}, {reachable}: {status}")) }
        });
    }
}

#[test]
fn pods_of_a_sparse_mesh_reach_each_other_while_nodes_come_and_go() {
    let Size { nodes, changing, connections, all_pairs } = Size::of_this_run();
    let lab = Lab::up("sparse", nodes + changing);
    let mut hosts: BTreeSet<usize> = (1..=nodes).collect();
    launch_all(&lab, hosts.iter().copied(), connections, &[]);
    await_nodes(&lab, &hosts);
    // Every third host gets no address in the mesh.
    let start = |host: usize| {
        if host.is_multiple_of(3) {
            lab.attach(host, "a", &["--name", "a"]).swap_remove(0)
        } else {
            lab.pod(host, "a")
        }
    };
    let mut pods: Vec<(usize, String)> = hosts.iter().map(|host| (*host, start(*host))).collect();
    let ping_others = |pods: &[(usize, String)], steps: &[usize]| {
        for (place, step) in (0..pods.len()).zip(steps.iter().cycle()) {
            let (from, to) = (pods[place].0, &pods[(place + step) % pods.len()].1);
            let reply = lab.podexec(from, "a", &["ping", "-c1", "-W5", to]);
            assert_eq!(reply.code, 0, "host {from} to {to}: {}\n{}", reply.stdout, lab.log(from));
        }
    };
    // A node has the names of all nodes and Pods, although it is connected to few of them.
    let of_node = |host: usize| {
        let first = lab.json(host, &["ps", "--json"]).expect("a daemon")[0].take();
        let in_mesh = first["ips"][0].as_str().filter(|_| first["container"] == "weft:expose");
        in_mesh.and_then(|it| it.split('/').next()).map_or_else(|| lab.address(host), str::to_owned)
    };
    let expected: Vec<_> =
        pods.iter().skip(2).flat_map(|(host, pod)| [of_node(*host), pod.clone()]).collect();
    eventually("all names", PATIENCE, || {
        let names = lab.json(2, &["dns", "list", "--json"])?;
        let answered =
            names.as_array().into_iter().flatten().filter(|row| row["reachable"] == true);
        let answered: BTreeSet<&str> = answered.filter_map(|row| row["address"].as_str()).collect();
        let mut expected = expected.iter();
        expected.find(|address| !answered.contains(address.as_str())).cloned().map_or(Ok(()), Err)
    });
    ping_others(&pods, &[1, 7, 13]);

    // Commands reach nodes without a connection too.
    for (host, node) in [(2, "h14"), (3, "h15"), (4, "h16")] {
        lab.weft_ok(host, &["ping", node], "");
        let status = lab.weft_ok(host, &["status", "--node", node], "");
        assert!(status.contains(node), "{status}");
    }
    for host in &hosts {
        let table = lab.json(*host, &["status", "connections", "--json"]);
        let table = table.expect("the daemon answers");
        let linked = table.as_array().into_iter().flatten().filter(|row| row["cipher"].is_string());
        assert!(linked.count() <= connections, "host {host}: {table}");
    }

    for dead in 5..5 + changing {
        lab.ok(["kill", &dead.to_string(), "-9"]);
        hosts.remove(&dead);
        pods.retain(|(host, _)| *host != dead);
    }
    await_nodes(&lab, &hosts);
    lab.weft_ok(2, &["rmpeer", "h5"], "");
    let new = nodes + 1..=nodes + changing;
    launch_all(&lab, new.clone(), connections, &[]);
    hosts.extend(new.clone());
    await_nodes(&lab, &hosts);
    pods.extend(new.map(|host| (host, lab.pod(host, "a"))));
    ping_others(&pods, &[1, 7, 13]);
    if all_pairs {
        for step in 1..pods.len() {
            ping_others(&pods, &[step]);
        }
    }
    let distinct: BTreeSet<&String> = pods.iter().map(|(_, address)| address).collect();
    Promise::Durability.check(|| assert_eq!(distinct.len(), pods.len(), "{pods:?}"));
}

#[test]
fn sessions_over_vxlan_give_way_to_new_ones_and_their_use_is_noticed() {
    use_more_sessions_than_allowed("vxlan", "off");
}

#[test]
fn sessions_over_plain_routes_give_way_to_new_ones_and_their_use_is_noticed() {
    use_more_sessions_than_allowed("route", "on");
}

fn use_more_sessions_than_allowed(transport: &str, plain_routes: &str) {
    const NODES: usize = 10;
    let lab = Lab::on_lan(&format!("sparse{transport}"), NODES);
    // Nodes may connect by any of their addresses, so all must be trusted.
    for host in 1..=NODES {
        lab.shell(host, "ip -6 address flush dev eth0 scope global");
    }
    let trust = [
        "--trusted-subnets",
        "10.99.0.0/24",
        "--plain-routes",
        plain_routes,
        "--log-level",
        "debug",
    ];
    launch_all(&lab, 1..=NODES, 6, &trust);
    await_nodes(&lab, &(1..=NODES).collect());
    let pods: Vec<String> = (1..=NODES).map(|host| lab.pod(host, "a")).collect();
    let talk = |to: usize| {
        eventually(&format!("a reply from h{to} over {transport}"), 2 * PATIENCE, || {
            let reply = lab.podexec(NODES, "a", &["ping", "-c1", "-W1", &pods[to - 1]]);
            let row = connection(&lab, NODES, to)?;
            let works = reply.code == 0 && row["transport"] == transport;
            if works { Ok(()) } else { Err(row.to_string()) }
        });
    };
    // These are more nodes than the host has connections.
    (1..NODES).for_each(talk);

    // Packets to a node without a connection open a session, unless that node has just been chosen as a neighbour.
    eventually("a report that a session is in use", 3 * PATIENCE, || {
        let is_linked = |to| connection(&lab, NODES, to).is_ok_and(|row| row["cipher"].is_string());
        let far = (1..NODES).find(|to| !is_linked(*to)).ok_or("the limit is exceeded")?;
        let before = lab.log(NODES).len();
        // The use is checked every 20 s.
        lab.podexec(NODES, "a", &["ping", "-q", "-i", "0.2", "-w", "25", &pods[far - 1]]);
        let log = lab.log(NODES).split_off(before);
        let mut reports = log.lines().filter(|line| line.contains("session stays open"));
        if reports.any(|line| line.contains(&format!("(h{far})"))) { Ok(()) } else { Err(log) }
    });
}
