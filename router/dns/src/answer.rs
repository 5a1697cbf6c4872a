//! Queries and their answers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use domain::base::iana::{Class, Opcode, Rcode};
use domain::base::message_builder::PushError;
use domain::base::name::ToLabelIter;
use domain::base::{Message, MessageBuilder, Name, Rtype, Serial, StaticCompressor, ToName, Ttl};
use domain::rdata::{A, Aaaa, Ptr, Soa, Srv, ZoneRecordData};
use ipnet::IpNet;

use crate::named::{Named, Viewer};
use crate::names::{Names, Place, labels_from_root, text_of};
use crate::relay::{MAX_UDP, OPT_LEN, error, has_invalid_edns, udp_limit};

/// The time for which an answer may be cached. Pods come and go, and nodes fail.
const TTL: Ttl = Ttl::from_secs(1);

type Data = ZoneRecordData<Vec<u8>, Name<Vec<u8>>>;

/// A message from a client.
#[derive(Debug, Clone, Copy)]
pub struct Query<'a> {
    /// The message.
    pub message: &'a [u8],
    /// The client's address.
    pub client: IpAddr,
    /// The client's namespace, in which a name without a dot is looked up. Without one, such a name does not belong to the mesh.
    pub namespace: Option<&'a str>,
    /// Whether the client is the server's host, which resolves the Pods of all networks.
    pub is_host: bool,
    /// Whether it came over UDP, which limits the length of the answer.
    pub udp: bool,
    /// A random number, which determines the order of the addresses.
    pub seed: u64,
}

/// The treatment of a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    /// This is the answer.
    Answer(Vec<u8>),
    /// The name does not belong to the mesh. Other name servers know the answer.
    Forward,
    /// It is not a query, and must get no answer.
    Ignore,
}

impl Decision {
    /// Returns whether this is an answer without records.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Answer(answer) if Message::from_slice(answer).is_ok_and(|it| it.header_counts().ancount() == 0))
    }
}

/// Returns the answer to a query that is refused, or otherwise cannot be served. `None` if it is not a query.
pub fn failure(query: &[u8], refused: bool) -> Option<Vec<u8>> {
    let query = Message::from_octets(query).ok().filter(|query| !query.header().qr())?;
    Some(error(&query, if refused { Rcode::REFUSED } else { Rcode::SERVFAIL }))
}

impl<Id: Ord + Clone> Names<Id> {
    /// Decides about a message from a client. `is_reachable` returns whether packets can be sent to an address; only
    /// such addresses are in the answer.
    pub fn decide(&self, from: Query<'_>, is_reachable: impl Fn(IpAddr) -> bool) -> Decision {
        let Ok(query) = Message::from_octets(from.message) else { return Decision::Ignore };
        let header = query.header();
        if header.qr() {
            return Decision::Ignore;
        }
        if header.opcode() != Opcode::QUERY {
            return Decision::Answer(error(&query, Rcode::NOTIMP));
        }
        let Some(question) = query.sole_question().ok().filter(|_| !has_invalid_edns(&query))
        else {
            return Decision::Answer(error(&query, Rcode::FORMERR));
        };
        // Nobody needs a copy of all names.
        let is_transfer = matches!(question.qtype(), Rtype::AXFR | Rtype::IXFR);
        if question.qclass() != Class::IN || is_transfer {
            return Decision::Answer(error(&query, Rcode::REFUSED));
        }
        let (name, kind) = (question.qname(), question.qtype());
        let viewer = self.viewer(from.client, from.is_host);
        let (found, in_domain) = match self.place(name) {
            Place::Inside(key) => (self.look_up(&key, kind, from, is_reachable), true),
            Place::Impossible => (None, true),
            Place::Outside => match self.prefix_in_ranges(name) {
                Some(it) if it.prefix_len() < it.max_prefix_len() => (Some(Vec::new()), false),
                Some(it) => (self.look_up_address(viewer, it.addr(), kind), false),
                // The C library then asks the container's next name server, which is Podman's.
                None if is_of_podman(name) => {
                    return Decision::Answer(error(&query, Rcode::REFUSED));
                }
                None => {
                    let key = from.namespace.zip(sole_label(name));
                    let key =
                        key.and_then(|(namespace, name)| self.key_in(viewer, namespace, &name));
                    match (self.aliased(viewer, name, kind), key) {
                        // On an open network, a project's own service comes first.
                        (None | Some((_, true)), Some(key)) => {
                            (self.look_up(&key, kind, from, is_reachable), false)
                        }
                        (Some((hosts, _)), _) => {
                            let addresses = addresses(hosts, viewer, kind, from.seed, is_reachable);
                            (Some(addresses.into_iter().map(record).collect()), false)
                        }
                        (None, None) => return Decision::Forward,
                    }
                }
            },
        };
        let soa = in_domain && found.as_ref().is_none_or(Vec::is_empty);
        let answer = self.compose(&query, name, found, soa, from.udp);
        Decision::Answer(answer.unwrap_or_else(|_| error(&query, Rcode::SERVFAIL)))
    }

    /// Returns whether a container's query may be for the mesh: a name without a dot, one in the domain, an alias in the
    /// container's networks, or the address of a Pod.
    pub fn is_asked_for(&self, client: IpAddr, message: &[u8]) -> bool {
        let Ok(query) = Message::from_octets(message) else { return false };
        query.sole_question().is_ok_and(|it| {
            let (name, viewer) = (it.qname(), self.viewer(client, false));
            let is_pod = |it: IpNet| self.hosts_at(it.addr()).any(|pod| viewer.sees(pod));
            !matches!(self.place(name), Place::Outside)
                || it.qclass() == Class::IN
                    && (sole_label(name).is_some()
                        || self.aliased(viewer, name, it.qtype()).is_some()
                        || self.prefix_in_ranges(name).is_some_and(is_pod))
        })
    }

    /// Returns whether a query is for an alias in an isolated network of the client.
    pub fn is_isolated_alias(&self, client: IpAddr, message: &[u8]) -> bool {
        let Ok(query) = Message::from_octets(message) else { return false };
        let (question, viewer) = (query.sole_question().ok(), self.viewer(client, false));
        let found = question.and_then(|it| self.aliased(viewer, it.qname(), it.qtype()));
        found.is_some_and(|(_, is_open)| !is_open)
    }

    /// Returns the result of [`Self::find_alias`]. Like Docker, it leaves other records than those for addresses and mail to the
    /// Internet, where an alias with dots may have some.
    fn aliased(
        &self,
        viewer: Viewer<'_>,
        name: &impl ToLabelIter,
        kind: Rtype,
    ) -> Option<(Vec<&Named>, bool)> {
        let mut labels: Vec<_> = labels_from_root(name).map(text_of).collect::<Option<_>>()?;
        labels.reverse();
        let is_own = labels.len() == 1 || matches!(kind, Rtype::A | Rtype::AAAA | Rtype::MX);
        is_own.then(|| self.find_alias(viewer, &labels.join(".")))?
    }

    fn prefix_in_ranges(&self, name: &impl ToLabelIter) -> Option<IpNet> {
        prefix_of(name).filter(|prefix| self.ranges.iter().any(|range| range.contains(prefix)))
    }

    /// Returns the records of a name in the domain, or `None` if the name does not exist.
    fn look_up(
        &self,
        key: &str,
        kind: Rtype,
        from: Query<'_>,
        is_reachable: impl Fn(IpAddr) -> bool,
    ) -> Option<Vec<Data>> {
        let viewer = self.viewer(from.client, from.is_host);
        let wants = |one: Rtype| kind == one || kind == Rtype::ANY;
        let shuffled = |mut hosts: Vec<_>| {
            shuffle(&mut hosts, from.seed);
            hosts
        };
        if let Some((rest, port)) = key.rsplit_once("._")
            && let Some((host, protocol)) = rest.rsplit_once("._")
        {
            let hosts = self.find(viewer, host)?;
            let matches = |it: &&crate::Port| it.name == port && it.protocol == protocol;
            if !hosts.iter().any(|host| host.ports.iter().any(|port| matches(&port))) {
                return None;
            }
            let is_up = |host: &&Named| host.addresses.iter().any(|it| is_reachable(*it));
            let records = shuffled(hosts).into_iter().filter(is_up).filter_map(|host| {
                let port = host.ports.iter().find(matches).filter(|_| wants(Rtype::SRV))?;
                Some(Srv::new(0, 0, port.number, self.name_of(host)?).into())
            });
            return Some(records.collect());
        }
        // A denial would also hold for the ports below this name (RFC 8020).
        let has_ports = || {
            let (host, protocol) = key.rsplit_once("._")?;
            let mut ports = self.find(viewer, host)?.into_iter().flat_map(|it| &it.ports);
            ports.any(|it| it.protocol == protocol).then(Vec::new)
        };
        let hosts = self.find(viewer, key).or_else(has_ports)?;
        if key.is_empty() {
            return Some(if wants(Rtype::SOA) { vec![self.soa()?.into()] } else { Vec::new() });
        }
        let mut addresses = addresses(hosts, viewer, kind, from.seed, is_reachable);
        self.keep_first(&mut addresses, from.client);
        Some(addresses.into_iter().map(record).collect())
    }

    /// Leaves out all addresses that the client would prefer to the first one. The C library sorts addresses by the number
    /// of leading bits that they have in common with the client's own (RFC 6724, section 5, rule 9). If all were in each
    /// answer, the Pod with the nearest number would get all connections.
    fn keep_first(&self, addresses: &mut Vec<IpAddr>, client: IpAddr) {
        let own = self.addresses_with(client);
        let common = |address: &IpAddr| own.iter().map(|own| common_bits(*own, *address)).max();
        if let Some(first) = addresses.first().map(common) {
            addresses.retain(|address| common(address) <= first);
        }
    }

    /// Returns the records of an address's reverse name, or `None` if nobody has the address.
    fn look_up_address(
        &self,
        viewer: Viewer<'_>,
        address: IpAddr,
        kind: Rtype,
    ) -> Option<Vec<Data>> {
        let name = |host| match viewer.name_of(host).filter(|_| viewer.is_confined()) {
            Some(name) => name.parse().ok(),
            None => self.name_of(host),
        };
        let names = self.hosts_at(address).filter(|it| viewer.sees(it)).filter_map(name);
        let records: Vec<Data> = names.map(|name| Ptr::new(name).into()).collect();
        let wanted = kind == Rtype::PTR || kind == Rtype::ANY;
        (!records.is_empty()).then(|| if wanted { records } else { Vec::new() })
    }

    /// Returns the record with which clients cache negative answers (RFC 2308). Nobody transfers the zone, so its other
    /// values do not matter.
    fn soa(&self) -> Option<Soa<Name<Vec<u8>>>> {
        let apex: Name<Vec<u8>> = self.domain.to_string().parse().ok()?;
        let contact = format!("hostmaster.{}", self.domain).parse().ok()?;
        Some(Soa::new(apex, contact, Serial(1), TTL, TTL, TTL, TTL))
    }

    fn compose(
        &self,
        query: &Message<&[u8]>,
        name: &impl ToName,
        found: Option<Vec<Data>>,
        with_soa: bool,
        udp: bool,
    ) -> Result<Vec<u8>, PushError> {
        let edns = query.opt();
        let limit = if udp { udp_limit(query).min(MAX_UDP) } else { u16::MAX };
        let rcode = if found.is_some() { Rcode::NOERROR } else { Rcode::NXDOMAIN };
        let builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new()));
        let mut answer = builder.map_err(|_| PushError::ShortBuf)?.start_answer(query, rcode)?;
        answer.set_push_limit(usize::from(limit) - OPT_LEN);
        answer.header_mut().set_aa(true);
        answer.header_mut().set_ra(true);
        for data in found.unwrap_or_default() {
            if answer.push((name, TTL, data)).is_err() {
                // The client asks again over TCP. Old versions of musl use what they got.
                answer.header_mut().set_tc(true);
                break;
            }
        }
        let mut authority = answer.authority();
        if with_soa && let Some(soa) = self.soa() {
            // Without it, the client does not cache the answer.
            let _ = authority.push((soa.mname().clone(), TTL, soa));
        }
        let mut additional = authority.additional();
        additional.clear_push_limit();
        if let Some(edns) = edns {
            additional.opt(|opt| {
                opt.set_udp_payload_size(MAX_UDP);
                opt.set_dnssec_ok(edns.dnssec_ok());
                Ok(())
            })?;
        }
        Ok(additional.finish().into_target())
    }
}

/// Returns the reachable addresses of some hosts in random order. Those that fail their health checks count only if all do,
/// or if the client is one of them: the members of a cluster must find each other to become healthy.
fn addresses(
    mut hosts: Vec<&Named>,
    viewer: Viewer<'_>,
    kind: Rtype,
    seed: u64,
    is_reachable: impl Fn(IpAddr) -> bool,
) -> Vec<IpAddr> {
    hosts.retain(|host| host.addresses.iter().any(|it| is_reachable(*it)));
    if hosts.iter().any(|host| !host.is_unhealthy()) && !hosts.iter().any(|it| viewer.is(it)) {
        hosts.retain(|host| !host.is_unhealthy());
    }
    shuffle(&mut hosts, seed);
    let is_wanted = |address: &IpAddr| {
        let own = if address.is_ipv4() { Rtype::A } else { Rtype::AAAA };
        (kind == own || kind == Rtype::ANY) && is_reachable(*address)
    };
    hosts.into_iter().flat_map(|host| host.addresses.iter().copied()).filter(is_wanted).collect()
}

fn record(address: IpAddr) -> Data {
    match address {
        IpAddr::V4(v4) => A::new(v4).into(),
        IpAddr::V6(v6) => Aaaa::new(v6).into(),
    }
}

/// Returns the text of a name without a dot.
fn sole_label(name: &impl ToLabelIter) -> Option<String> {
    let mut labels = labels_from_root(name);
    labels.next().and_then(text_of).filter(|_| labels.next().is_none())
}

/// Returns whether a name is in the domain of Podman's own networks.
fn is_of_podman(name: &impl ToLabelIter) -> bool {
    labels_from_root(name).take(2).filter_map(text_of).eq(["podman", "dns"])
}

/// Returns the addresses that a reverse name stands for (RFC 1035, section 3.5; RFC 3596, section 2.5).
fn prefix_of(name: &impl ToLabelIter) -> Option<IpNet> {
    let mut labels = labels_from_root(name).map(text_of);
    labels.next()?.filter(|it| it == "arpa")?;
    let (step, radix, whole) = match labels.next()??.as_str() {
        "in-addr" => (8, 10, 32_u8),
        "ip6" => (4, 16, 128),
        _ => return None,
    };
    let (mut bits, mut left) = (0, whole);
    for label in labels {
        let digits = label.filter(|it| radix == 10 || it.len() == 1)?;
        left = left.checked_sub(step)?;
        bits |= u128::from(u8::from_str_radix(&digits, radix).ok()?) << left;
    }
    let first = match whole {
        32 => Ipv4Addr::from(u32::try_from(bits).ok()?).into(),
        _ => Ipv6Addr::from(bits).into(),
    };
    IpNet::new(first, whole - left).ok()
}

/// Returns the number of leading bits that two addresses have in common.
fn common_bits(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// Brings the elements into an order that depends only on the seed.
fn shuffle<T>(all: &mut [T], mut seed: u64) {
    for left in (1..all.len()).rev() {
        // SplitMix64
        seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = seed;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let choice = (mixed ^ (mixed >> 31)) % (left as u64 + 1);
        all.swap(left, usize::try_from(choice).unwrap_or(left));
    }
}
