//! The files by which the host's C library resolves names: resolv.conf(5) and hosts(5).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Rtype, Ttl};
use domain::rdata::{A, Aaaa};

/// The settings in resolv.conf(5), with the limits and defaults of glibc. As in glibc, invalid lines are skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvConf {
    /// The name servers, each with the interface of a link-local address.
    pub servers: Vec<(IpAddr, Option<String>)>,
    /// The domains for short names.
    pub search: Vec<String>,
    /// The time after which a query is repeated.
    pub timeout: Duration,
    /// The number of times that a query is sent.
    pub attempts: u32,
    /// Whether all queries use TCP.
    pub uses_tcp: bool,
}

impl ResolvConf {
    /// Reads the text of the file. A missing file is like an empty one.
    pub fn parse(text: &str) -> Self {
        const MAX_SERVERS: usize = 3;
        let mut conf = Self {
            servers: Vec::new(),
            search: Vec::new(),
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
        };
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => conf.servers.extend(words.next().and_then(|word| {
                    let mut parts = word.splitn(2, '%');
                    Some((parts.next()?.parse().ok()?, parts.next().map(str::to_owned)))
                })),
                Some("search" | "domain") => {
                    conf.search = words.filter(|it| *it != ".").map(str::to_owned).collect()
                }
                Some("options") => words.for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        conf.servers.truncate(MAX_SERVERS);
        if conf.servers.is_empty() {
            conf.servers.push(([127, 0, 0, 1].into(), None));
        }
        conf
    }

    fn set(&mut self, option: &str) {
        match option.split_once(':').map(|(name, value)| (name, value.parse::<u32>())) {
            Some(("timeout", Ok(seconds))) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, 30).into())
            }
            Some(("attempts", Ok(count))) => self.attempts = count.clamp(1, 5),
            _ => self.uses_tcp |= option == "use-vc",
        }
    }
}

/// The names in hosts(5), except those of loopback addresses, which mean something else in a Pod.
#[derive(Debug, Clone, Default)]
pub struct HostsFile(BTreeMap<String, Vec<IpAddr>>);

impl HostsFile {
    /// Reads the text of the file.
    pub fn parse(text: &str) -> Self {
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for line in text.lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
            let Some(address) = address.filter(|it| !it.is_loopback() && !it.is_unspecified())
            else {
                continue;
            };
            words
                .for_each(|name| names.entry(name.to_ascii_lowercase()).or_default().push(address));
        }
        Self(names)
    }

    /// Returns whether the file has a name.
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(&name.to_ascii_lowercase())
    }

    /// Returns the answer to a query for the address of a name in the file. The first address of the queried family is
    /// used.
    pub fn answer(&self, query: &[u8]) -> Option<Vec<u8>> {
        let query = Message::from_octets(query).ok()?;
        let question =
            query.sole_question().ok().filter(|it| matches!(it.qtype(), Rtype::A | Rtype::AAAA))?;
        let name = question.qname();
        let addresses = self.0.get(&name.to_string().to_ascii_lowercase())?;
        let mut answer = MessageBuilder::new_vec().start_answer(&query, Rcode::NOERROR).ok()?;
        let ttl = Ttl::from_secs(1);
        let pushed =
            match addresses.iter().find(|it| it.is_ipv4() == (question.qtype() == Rtype::A)) {
                Some(IpAddr::V4(address)) => answer.push((name, ttl, A::new(*address))),
                Some(IpAddr::V6(address)) => answer.push((name, ttl, Aaaa::new(*address))),
                None => Ok(()),
            };
        pushed.ok()?;
        Some(crate::relay::finish(answer.additional(), &query))
    }
}
