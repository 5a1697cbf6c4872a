//! The queries of Pods that take an exit. They go to the DNS server of the exit's node, so that no name server sees the
//! address of the Pod's own site.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use weft_dns::{HostsFile, ResolvConf};

use super::PORT;
use super::upstream::{ask_udp, exchange_tcp};
use super::watched::Watched;
use crate::daemon::random::random;

/// The domains that no public name server knows (RFC 6762, RFC 8375, and ICANN's domain for private use).
const LOCAL_DOMAINS: [&str; 3] = ["local", "home.arpa", "internal"];

/// The maximum number of queries in progress, and of the nodes that get each.
const MAX_PENDING: usize = 256;
const MAX_SERVERS: usize = 2;

/// The time after which a query is repeated and also goes to the next node, and the time for all.
const INTERVAL: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(8);

/// The forwarder to the nodes of exits.
#[derive(Debug)]
pub(super) struct Exits {
    conf: Watched<ResolvConf>,
    hosts: Watched<HostsFile>,
    slots: Semaphore,
}

impl Exits {
    pub(super) fn new(etc: &Path) -> Self {
        Self {
            conf: Watched::new(etc.join("resolv.conf"), ResolvConf::parse),
            hosts: Watched::new(etc.join("hosts"), HostsFile::parse),
            slots: Semaphore::new(MAX_PENDING),
        }
    }

    /// Returns whether a query is about a name of this host's own site. Such a query neither takes an exit, nor is it answered
    /// for the Pods of another site.
    pub(super) fn is_local(&self, query: &[u8]) -> bool {
        let (question, conf) = (weft_dns::question(query).unwrap_or_default(), self.conf.get());
        let name = question.split(' ').next().unwrap_or_default();
        let is_below = |domain: &str| {
            let domain = domain.trim_end_matches('.').to_ascii_lowercase();
            name.strip_suffix(&domain).is_some_and(|rest| rest.ends_with('.'))
        };
        !name.contains('.')
            || conf.search.iter().map(String::as_str).chain(LOCAL_DOMAINS).any(is_below)
            || self.hosts.get().contains(name)
    }

    /// Returns the first answer of these servers, or `None` if there is none in time.
    pub(super) async fn ask(&self, servers: &[IpAddr], query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let (id, rest) = query.split_first_chunk::<2>()?;
        let query = &[&random::<2>(), rest].concat();
        let ask = |(place, server): (u32, &IpAddr)| {
            let server = (*server, PORT).into();
            async move {
                sleep(INTERVAL * place).await;
                match udp {
                    true => ask_udp(server, query, INTERVAL).await,
                    false => exchange_tcp(TcpStream::connect(server).await?, query).await,
                }
            }
        };
        let first = async {
            let _slot = self.slots.acquire().await.ok()?;
            let asking: FuturesUnordered<_> =
                (0..).zip(servers).take(MAX_SERVERS).map(ask).collect();
            asking.filter_map(|answer| std::future::ready(answer.ok())).next().await
        };
        let mut answer = timeout(DEADLINE, first).await.ok()??;
        answer.splice(..2, *id);
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_own_site_stay_there() {
        let etc = tempfile::tempdir().unwrap();
        std::fs::write(etc.path().join("resolv.conf"), "search Shop.example.\n").unwrap();
        std::fs::write(etc.path().join("hosts"), "192.0.2.7 git.corp.example\n").unwrap();
        let exits = Exits::new(etc.path());
        let is_local =
            |name| exits.is_local(&weft_dns::address_query(name, false, [0; 2]).unwrap());
        assert_eq!(
            ["nas", "NAS.shop.example", "git.corp.example", "tv.home.arpa"].map(is_local),
            [true; 4]
        );
        assert_eq!(
            ["www.example", "www.workshop.example", "shop.example.com"].map(is_local),
            [false; 3]
        );
    }
}
