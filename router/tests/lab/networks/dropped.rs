//! `weft status` notices real connections that the host drops.

use serde_json::json;

use super::packets::filter;
use super::{MASQUERADED, ask, serve};
use crate::harness::{Lab, PATIENCE, eventually};

#[test]
fn status_names_the_rule_that_drops_real_connections_without_an_alarm() {
    let lab = Lab::pair("dropnote", &[]);
    let device = lab.lan(1, "device", &[["192.168.7.1/24", "192.168.7.50/24"]]);
    let (client, _) = lab.pod_with(1, "a", MASQUERADED);
    let web = lab.attach(2, "web", &["--publish", "80:80"]);
    let servers = [device, lab.pod_namespace(2, "web"), lab.namespace(1)];
    let _servers = servers.map(|namespace| serve(&namespace, "server"));
    for (from, to, host, hook, verdict) in [
        (&client, &*web[0], 2, "forward", "drop"),
        (&client, "192.168.7.50", 1, "postrouting", "drop"),
        (&client, "192.168.7.1", 1, "input", "reject"),
        (&lab.switch(), "203.0.113.2", 2, "forward", "reject"),
    ] {
        let await_notes = |count: usize| {
            eventually(&format!("{count} notes about {to}"), PATIENCE, || {
                let (connects, status) = (ask(from, to).is_ok(), lab.status(host)?);
                let notes = status["notes"].as_array().into_iter().flatten();
                let found = notes.filter(|note| note["code"] == "connections-dropped").count();
                (found == count && connects == (count == 0))
                    .then(|| status.clone())
                    .ok_or(status.to_string())
            })
        };
        filter(&lab, host, hook, &format!("tcp dport 80 {verdict}"));
        assert_eq!(await_notes(1)["problems"], json!([]));
        let rule = format!("table inet theirs, chain office, handle 2 [tcp dport 80 {verdict}]");
        lab.says(host, "status", 0, &format!("to {to} at 80/tcp ({rule})"));
        lab.shell(host, "nft delete table inet theirs");
        await_notes(0);
    }
}
