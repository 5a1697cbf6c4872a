//! Asks the product's table of names.

use std::net::Ipv4Addr;

use weft_dns::{Decision, Names, Query, address_query, addresses};
use weft_histories::Name;

use super::*;

/// Returns the addresses in a host's answer to its own query; `None` if the query waits.
pub(super) fn resolve(published: &Published, name: Name) -> Option<BTreeSet<IpAddr>> {
    let state = published.names.as_ref()?;
    let names = published.name_table.get_or_init(|| {
        let mut names = Names::new("weft.internal".parse().unwrap(), Vec::new());
        for (id, pod) in state.cluster.all_pods().enumerate() {
            names.set(&id, pod_names(pod));
        }
        names
    });
    let query = Query {
        message: &address_query(&name.to_string(), false, [0; 2]).unwrap(),
        // This address is equally far from all Pods, so the answer leaves none out.
        client: Ipv4Addr::LOCALHOST.into(),
        namespace: None,
        is_host: true,
        udp: true,
        seed: 0,
    };
    match published.directory.decide(names, query) {
        Decision::Answer(answer) => Some(addresses(&answer).into_iter().collect()),
        other => panic!("the query for {name} gets no answer, but {other:?}"),
    }
}
