//! Many concurrent calls of the plugin.

use serde_json::json;

use super::{Sandbox, network};
use crate::harness::{Lab, Promise};

#[test]
fn a_hundred_concurrent_adds_succeed() {
    let lab = Lab::single("hundred", &[]);
    let pods: Vec<_> = (0..100).map(|pod| Sandbox::new(&lab, &format!("p{pod}"))).collect();
    let all = |verb: &str| {
        let start = |pod: &Sandbox| pod.start(&lab, (1, "weft-net", verb), &network(), &[]);
        let calls: Vec<_> = pods.iter().map(start).collect();
        calls.into_iter().map(|call| call.wait().ok()).collect::<Vec<_>>()
    };
    let results = all("ADD");
    let mut addresses: Vec<_> = results.iter().map(|add| add["ips"].to_string()).collect();
    addresses.sort();
    addresses.dedup();
    Promise::Durability.check(|| assert_eq!(addresses.len(), 100, "{addresses:?}"));
    let ports = || lab.links(1).iter().filter(|link| link.starts_with("wv")).count();
    assert_eq!(ports(), 100);
    let known = lab.ps(1).expect("the daemon answers");
    Promise::Durability.check(|| assert_eq!(known.as_array().map(Vec::len), Some(100)));
    all("DEL");
    assert_eq!((lab.ps(1), ports()), (Ok(json!([])), 0));
}
