//! Messages about names outside the mesh, and the age of cached answers.

use std::net::IpAddr;

use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name, Rtype};
use domain::rdata::{A, Aaaa};

/// The type of the OPT record, whose flags are where other records have their TTL.
const OPT: [u8; 2] = Rtype::OPT.to_int().to_be_bytes();

/// Returns the time for which an answer may be cached, in seconds. `None` if it must not be.
pub fn lifetime(answer: &[u8]) -> Option<u32> {
    let header = Message::from_octets(answer).ok()?.header();
    let is_usable = !header.tc() && matches!(header.rcode(), Rcode::NOERROR | Rcode::NXDOMAIN);
    let places = ttls(answer).filter(|_| is_usable)?;
    places.into_iter().filter_map(|place| read(answer, place)).min().filter(|ttl| *ttl > 0)
}

/// Shortens the TTLs of an answer that was cached for some seconds.
pub fn grow_older(answer: &mut [u8], seconds: u32) {
    for place in ttls(answer).unwrap_or_default() {
        let left = read(answer, place).unwrap_or(0).saturating_sub(seconds);
        if let Some(ttl) = answer.get_mut(place..place + 4) {
            ttl.copy_from_slice(&left.to_be_bytes());
        }
    }
}

fn read(message: &[u8], place: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*message.get(place..)?.first_chunk()?))
}

/// Returns the positions of the TTLs in a message, or `None` if it is malformed.
pub(crate) fn ttls(message: &[u8]) -> Option<Vec<usize>> {
    let counts = Message::from_octets(message).ok()?.header_counts();
    let mut at = 12;
    for _ in 0..counts.qdcount() {
        at = after_name(message, at)? + 4;
    }
    let records = [counts.ancount(), counts.nscount(), counts.arcount()].map(u32::from);
    let mut places = Vec::new();
    for _ in 0..records.iter().sum() {
        at = after_name(message, at)?;
        // Type, class, TTL, length of the data
        let record = message.get(at..)?.first_chunk::<10>()?;
        if record[..2] != OPT {
            places.push(at + 4);
        }
        at += 10 + usize::from(u16::from_be_bytes([record[8], record[9]]));
    }
    (at <= message.len()).then_some(places)
}

/// Returns the position after the name at `at`.
fn after_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            // A pointer ends the name.
            0xc0.. => return Some(at + 2),
            length => at += 1 + usize::from(length),
        }
    }
}

/// Returns the question of a query as text. Equal questions have equal texts, whatever the case of their names.
pub fn question(query: &[u8]) -> Option<String> {
    let query = Message::from_octets(query).ok()?;
    let question = query.sole_question().ok()?;
    let name = question.qname().to_string().to_ascii_lowercase();
    Some(format!("{name} {} {}", question.qclass(), question.qtype()))
}

/// Returns a query for the addresses of a name in one family, unless the name is invalid.
pub fn address_query(name: &str, is_ipv6: bool, id: [u8; 2]) -> Option<Vec<u8>> {
    let mut query = MessageBuilder::new_vec().question();
    query.header_mut().set_id(u16::from_be_bytes(id));
    query.header_mut().set_rd(true);
    query
        .push((Name::vec_from_str(name).ok()?, if is_ipv6 { Rtype::AAAA } else { Rtype::A }))
        .ok()?;
    Some(query.finish())
}

/// Returns the addresses in an answer.
pub fn addresses(answer: &[u8]) -> Vec<IpAddr> {
    let Ok(answer) = Message::from_octets(answer) else { return Vec::new() };
    let Ok(records) = answer.answer() else { return Vec::new() };
    let four = records.limit_to::<A>().flatten().map(|it| it.data().addr().into());
    four.chain(records.limit_to::<Aaaa>().flatten().map(|it| it.data().addr().into())).collect()
}

/// Returns whether a message is the answer to this query.
pub fn is_answer(answer: &[u8], query: &[u8]) -> bool {
    let (Ok(answer), Ok(query)) = (Message::from_octets(answer), Message::from_octets(query))
    else {
        return false;
    };
    // A server without EDNS may not repeat the question (RFC 6891, section 7).
    let header = answer.header();
    answer.is_answer(&query)
        || header.qr() && header.id() == query.header().id() && header.rcode() == Rcode::FORMERR
}

/// Returns whether an answer only says that the name server cannot help.
pub fn is_failure(answer: &[u8]) -> bool {
    Message::from_octets(answer)
        .is_ok_and(|answer| matches!(answer.header().rcode(), Rcode::SERVFAIL | Rcode::REFUSED))
}

/// Returns whether a message is an answer with records.
pub fn has_records(answer: &[u8]) -> bool {
    Message::from_octets(answer)
        .is_ok_and(|it| it.header().tc() || it.header_counts().ancount() > 0)
}
