//! The form in which a query is passed on to another name server, and its answer back to the client.

use domain::base::iana::{OptRcode, Rcode};
use domain::base::message_builder::AdditionalBuilder;
use domain::base::{Header, HeaderCounts, Message, MessageBuilder, Rtype, ToName};

use crate::foreign::ttls;

/// The longest answer of this server over UDP, in bytes. It fits into the smallest MTU of IPv6 (RFC 9715).
pub const MAX_UDP: u16 = 1232;

/// The length that every client accepts over UDP, in bytes (RFC 1035, section 2.3.4).
const MIN_UDP: u16 = 512;

/// The length of the OPT record without options, in bytes.
pub(crate) const OPT_LEN: usize = 11;

/// The length of a message's header in bytes.
const HEADER: usize = 12;

/// Returns the length that the sender of a query accepts over UDP.
pub(crate) fn udp_limit(query: &Message<&[u8]>) -> u16 {
    query.opt().map_or(MIN_UDP, |edns| edns.udp_payload_size().max(MIN_UDP))
}

/// Ends an answer. Without its OPT record, clients believe that the server does not know EDNS (RFC 6891, section 7).
pub(crate) fn finish(mut answer: AdditionalBuilder<Vec<u8>>, query: &Message<&[u8]>) -> Vec<u8> {
    answer.header_mut().set_ra(true);
    if let Some(edns) = query.opt() {
        // A vector has room for it.
        let _ = answer.opt(|opt| {
            opt.set_udp_payload_size(MAX_UDP);
            opt.set_dnssec_ok(edns.dnssec_ok());
            if edns.version() > 0 {
                opt.set_rcode(OptRcode::BADVERS);
            }
            Ok(())
        });
    }
    answer.finish()
}

/// Returns an answer without records.
pub(crate) fn error(query: &Message<&[u8]>, rcode: Rcode) -> Vec<u8> {
    finish(MessageBuilder::new_vec().start_error(query, rcode).additional(), query)
}

/// Returns whether a query has a later version of EDNS, or several OPT records (RFC 6891, section 6.1).
pub(crate) fn has_invalid_edns(query: &Message<&[u8]>) -> bool {
    let records = query.additional().into_iter().flatten().map_while(Result::ok);
    records.filter(|it| it.rtype() == Rtype::OPT).count() > 1
        || query.opt().is_some_and(|edns| edns.version() > 0)
}

/// Returns a query without its ID, its upper case and its options. Those of EDNS, such as cookies, concern one hop (RFC 6891, section
/// 6.1.1). `None` if it has other records, such as a signature.
pub fn plain_query(query: &[u8]) -> Option<Vec<u8>> {
    let query = Message::from_octets(query).ok()?;
    let (question, edns) = (query.sole_question().ok()?, query.opt());
    if query.header_counts().arcount() > u16::from(edns.is_some()) {
        return None;
    }
    let mut plain = MessageBuilder::new_vec().question();
    *plain.header_mut() = query.header();
    plain.header_mut().set_id(0);
    let name = question.qname().to_canonical_name::<Vec<u8>>();
    plain.push((name, question.qtype(), question.qclass())).ok()?;
    let mut plain = plain.additional();
    if let Some(edns) = edns {
        let added = plain.opt(|opt| {
            opt.set_udp_payload_size(udp_limit(&query));
            opt.set_dnssec_ok(edns.dnssec_ok());
            Ok(())
        });
        added.ok()?;
    }
    Some(plain.finish())
}

/// Returns the query that must follow a plain one if the server does not know EDNS (RFC 6891, section 6.2.2).
pub fn without_edns(plain: &[u8], answer: &[u8]) -> Option<Vec<u8>> {
    let (query, answer) = (Message::from_octets(plain).ok()?, Message::from_octets(answer).ok()?);
    query.opt().filter(|_| answer.header().rcode() == Rcode::FORMERR)?;
    let mut bare = MessageBuilder::new_vec().question();
    *bare.header_mut() = query.header();
    bare.push(query.sole_question().ok()?).ok()?;
    Some(bare.finish())
}

/// Keeps the records of the answer section that fit. Old versions of musl use these, and do not ask over TCP.
fn truncate(answer: &mut Vec<u8>, query: &Message<&[u8]>) -> Option<()> {
    let empty = error(query, Rcode::NOERROR);
    let (question, opt) =
        empty.split_at_checked(empty.len().checked_sub(query.opt().map_or(0, |_| OPT_LEN))?)?;
    let end = |ttl: usize| {
        Some(ttl + 6 + usize::from(u16::from_be_bytes(*answer.get(ttl + 4..)?.first_chunk()?)))
    };
    let records = Message::from_slice(answer).ok()?.header_counts().ancount();
    let ends = (1..=records).zip(ttls(answer)?.into_iter().map_while(end));
    let fitting = ends.take_while(|(_, end)| end + opt.len() <= udp_limit(query).into());
    let (count, end) = fitting.last().unwrap_or((0, question.len()));
    answer.truncate(end);
    answer.extend(opt);
    Header::for_message_slice_mut(answer).set_tc(true);
    let counts = HeaderCounts::for_message_slice_mut(answer);
    counts.set_ancount(count);
    counts.set_nscount(0);
    counts.set_arcount((!opt.is_empty()).into());
    Some(())
}

/// Gives an answer the ID and the spelling of a client's query. One that is too long sends the client to TCP.
pub fn answer_for(query: &[u8], mut answer: Vec<u8>, udp: bool) -> Option<Vec<u8>> {
    let query = Message::from_octets(query).ok()?;
    if udp && answer.len() > udp_limit(&query).into() {
        truncate(&mut answer, &query)?;
    }
    *answer.first_chunk_mut()? = query.header().id().to_be_bytes();
    let name = query.sole_question().ok()?.qname().to_vec();
    let repeated = answer.get_mut(HEADER..HEADER + name.len());
    if let Some(repeated) = repeated.filter(|it| it.eq_ignore_ascii_case(name.as_slice())) {
        repeated.copy_from_slice(name.as_slice());
    }
    Some(answer)
}
