//! Members and strangers that take as much as they can: records, disk writes, connections and handshakes. The others
//! keep working, a new node joins, and restarted nodes return.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use weft_crypto::{Identity, MeshSecret, Rights, SERVER_NAME};
use weft_gossip::{Record, fuzzing};

use crate::harness::{Lab, PATIENCE, eventually};
use crate::hostile::{Caller, endpoint_at, on_host, secret};

/// The length of the attackers' objects, in bytes.
const OBJECT: usize = 30_000;

/// The number of connections that each node of these tests accepts.
const CONN_LIMIT: usize = 12;

/// The number of small changes after the attacker has filled its share.
const CHANGES: u64 = 12;

/// The number of invented members that only have records. Each has 60 kB.
const INVENTED: u16 = 1500;

fn address(host: u8) -> SocketAddr {
    SocketAddr::from(([203, 0, 113, host], 6783))
}

/// Returns the identity of an invented member.
pub(crate) fn invented(n: u16) -> Identity {
    let mut seed = [0xee; 32];
    seed[..2].copy_from_slice(&n.to_le_bytes());
    Identity::from_seed(seed)
}

/// Returns the record that makes an identity a member, and its first objects.
fn records(identity: &Identity, secret: &MeshSecret, objects: u16) -> Vec<Record> {
    let certificate = secret.authority().certify(identity.name(), Rights::ALL);
    let object = |n| fuzzing::object(identity, u64::from(n) + 2, n, vec![b'x'; OBJECT]);
    let member = fuzzing::member(identity, 1, &certificate);
    std::iter::once(member).chain((0..objects).map(object)).collect()
}

async fn send(caller: &mut Caller, records: &[Record]) {
    for pair in records.chunks(2) {
        caller.send_gossip(&fuzzing::push_all(pair)).await.expect("the connection stays open");
    }
}

/// Returns the number of bytes that a host's daemon has written to files so far.
fn written(lab: &Lab, host: usize) -> u64 {
    let pid = lab.daemon(host).running().expect("it runs");
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).expect("it runs");
    let count = counters.lines().find_map(|line| line.strip_prefix("wchar: "));
    count.expect("the kernel counts").parse().expect("a number")
}

/// Returns the resident memory of a host's daemon in bytes.
pub(crate) fn resident(lab: &Lab, host: usize) -> u64 {
    let pid = lab.daemon(host).running().expect("it runs");
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has memory");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
}

/// Restarts host 2 with its disk, and starts host 5 as a new node. Both must find the others and serve Pods.
fn nodes_can_join_and_return(lab: &Lab, arguments: &[&str]) {
    lab.ok(["kill", "2", "-9"]);
    lab.launch(2, &[arguments, &["h1"]].concat());
    lab.launch(5, &[arguments, &["h1"]].concat());
    // On a busy machine, the records take longer than a Pod would wait.
    eventually("nodes that have caught up", 4 * PATIENCE, || {
        let outcome = lab.lab(["ready", "2", "5"]);
        if outcome.code == 0 { Ok(()) } else { Err(outcome.stderr) }
    });
    let new = lab.pod(5, "a");
    let two = lab.pod(2, "b");
    for host in [1, 2, 3] {
        lab.await_ping(host, "a", &new);
    }
    lab.await_ping(3, "a", &two);
}

/// Starts nodes on hosts 1 to 3, with a Pod each. Hosts 4 and 5 have none.
fn three_nodes(name: &str, arguments: &[&str]) -> Lab {
    let lab = Lab::up(name, 5);
    lab.launch(1, &[arguments, &["--ipalloc-init", "founder"]].concat());
    for host in [2, 3] {
        lab.launch(host, &[arguments, &["h1"]].concat());
    }
    let pods = [1, 2, 3].map(|host| lab.pod(host, "a"));
    lab.await_ping(1, "a", &pods[1]);
    lab.await_ping(2, "a", &pods[2]);
    lab
}

#[test]
fn member_that_fills_its_share_causes_few_disk_writes() {
    let lab = three_nodes("fillshare", &[]);
    let (secret, identity) = (secret(&lab), invented(1));
    let (before, start) = (resident(&lab, 3), written(&lab, 3));
    on_host(&lab, 4, async || {
        let endpoint = endpoint_at(&identity, Ipv4Addr::UNSPECIFIED);
        let caller = Caller::admitted(&endpoint, address(1), &identity, &secret).await;
        let mut caller = caller.expect("a member is let in");
        // 60 MiB, of which the others take 4.
        send(&mut caller, &records(&identity, &secret, 2000)).await;
        eventually("refused records", PATIENCE, || {
            let refused = lab.metric(1, "weft_gossip_records_total{outcome=\"no_room\"}");
            if refused > Some(1000.0) { Ok(()) } else { Err(format!("{refused:?}")) }
        });
        eventually("the write of the accepted records", PATIENCE, || {
            let bytes = written(&lab, 3) - start;
            if bytes > 4_000_000 { Ok(()) } else { Err(format!("{bytes} bytes")) }
        });
        // Each change is written before the next one is sent.
        let first = written(&lab, 3);
        for n in 0..CHANGES {
            let before = written(&lab, 3);
            let change = fuzzing::object(&identity, 10_000 + n, 0, vec![b'y'; 5_000]);
            send(&mut caller, &[change]).await;
            eventually("the write of a change", PATIENCE, || {
                let now = written(&lab, 3);
                if now > before + 5_000 { Ok(()) } else { Err(format!("{now} after {before}")) }
            });
        }
        // The journal may have become due for a checkpoint, which contains everything once.
        let bytes = written(&lab, 3) - first;
        println!("{CHANGES} changes of 5,000 bytes caused writes of {bytes} bytes");
        assert!(bytes < 10_000_000, "{bytes} bytes");
        let grown = resident(&lab, 3).saturating_sub(before);
        println!("the memory of another node grew by {grown} bytes");
        assert!(grown < 64 << 20, "{grown} bytes");
        nodes_can_join_and_return(&lab, &[]);
    });
    let warnings = lab.status(1).expect("the daemon answers")["warnings"].to_string();
    assert!(warnings.contains("writes more than its share"), "{warnings}");
}

#[test]
fn invented_members_leave_connections_and_records_to_others() {
    let limit = CONN_LIMIT.to_string();
    let arguments = ["--conn-limit", &limit];
    let lab = three_nodes("invented", &arguments);
    let secret = secret(&lab);
    on_host(&lab, 4, async || {
        let mut callers = Vec::new();
        for n in 0..u16::try_from(3 * CONN_LIMIT).expect("it is small") {
            let identity = invented(n);
            let endpoint = endpoint_at(&identity, Ipv4Addr::UNSPECIFIED);
            for host in [1, 2, 3] {
                let caller = Caller::admitted(&endpoint, address(host), &identity, &secret).await;
                callers.extend(caller.map(|caller| (endpoint.clone(), caller)));
            }
        }
        for host in [1, 2, 3] {
            let connections =
                &lab.status(host).expect("the daemon answers")["router"]["connections"];
            let count = |state: &str| connections[state].as_u64().expect("a number");
            let taken = count("established") + count("pending");
            assert_eq!(taken, CONN_LIMIT as u64, "host {host} has free connections");
        }
        // More records of invented members than the others have room for.
        let (_, caller) = callers.first_mut().expect("one is connected");
        for n in 1000..1000 + INVENTED {
            send(caller, &records(&invented(n), &secret, 2)).await;
        }
        eventually("the end of the flood", 2 * PATIENCE, || {
            // The daemon may be too busy to answer a scrape.
            let seen = lab.metric(1, "weft_gossip_records_total").ok_or("no metrics")?;
            if seen > f64::from(3 * INVENTED) { Ok(()) } else { Err(format!("{seen} records")) }
        });
        nodes_can_join_and_return(&lab, &arguments);
        for host in [1, 2, 3] {
            println!("host {host} has {} MiB", resident(&lab, host) >> 20);
        }
    });
}

#[test]
fn strangers_that_occupy_handshakes_do_not_delay_a_new_node() {
    let lab = Lab::up("strangers", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    // The strangers have enough hosts to take all slots.
    for n in 100..110 {
        lab.exec(3, &["ip", "address", "add", &format!("203.0.113.{n}/32"), "dev", "eth0"]);
    }
    on_host(&lab, 3, async || {
        let mut tasks = tokio::task::JoinSet::new();
        for n in 0..100_u8 {
            let endpoint =
                endpoint_at(&invented(n.into()), Ipv4Addr::new(203, 0, 113, 100 + n % 10));
            // Each connects again as soon as the daemon has lost patience.
            tasks.spawn(async move {
                loop {
                    let connecting = endpoint.connect(address(1), SERVER_NAME);
                    match connecting.expect("it can be dialled").await {
                        Ok(connection) => drop(connection.closed().await),
                        Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                    }
                }
            });
        }
        eventually("refused strangers", PATIENCE, || {
            let refused = lab.metric(1, "weft_handshakes_refused_total");
            if refused > Some(200.0) { Ok(()) } else { Err(format!("{refused:?}")) }
        });
        lab.launch(2, &["h1"]);
        lab.pod(2, "a");
    });
    let log = lab.log(2);
    assert!(!log.contains("cannot connect"), "the first attempt succeeds: {log}");
}
