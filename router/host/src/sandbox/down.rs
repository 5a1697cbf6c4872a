//! The table that corrects Docker's answers while no daemon runs. Docker knows only the containers of its host.
//!
//! The table drops them for a time, so that the client asks again after a restart. That time begins with Docker's first answer.
//!
//! | answer | is dropped for | and then |
//! |---|---|---|
//! | an error for a name without a dot, or in the domain | [`LONG`] | becomes SERVFAIL, which clients do not cache |
//! | the address of a container | [`BRIEF`] | is valid for a second instead of ten minutes |
//! | another error, and all over TCP | [`BRIEF`] | passes |

use super::{
    DESTINATION, DOCKER_RESOLVER, NEW_CHAIN, OUTPUT, PROTOCOL, RELAY, SOURCE, SOURCE_PORT, STAYING,
    TCP, UDP, creation, request, rule,
};
use crate::netfilter::expressions::{
    Field, add_to, discard, go_to, has, has_bits, is_in, lacks, write,
};
use crate::netfilter::netlink::{CREATE, Request, name};
use crate::netfilter::objects::CHAIN_NAME;

/// The sets that serve as timers, each with its time in milliseconds. Resolvers ask again after the brief one, before they give up.
const BRIEF: (&str, u64) = ("brief", 2000);
const LONG: (&str, u64) = ("long", 15_000);
const BEGUN: (&str, u64) = ("begun", 0);

/// Messages, attributes and values of `linux/netfilter/nf_tables.h`.
const NEW_SET: u8 = 9;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_KEY_LEN: u16 = 5;
const SET_ID: u16 = 10;
const SET_TIMEOUT: u16 = 11;
const SET_GC_INTERVAL: u16 = 12;
const TIMED_AND_DYNAMIC: u32 = 0x30;
const IPV4_ADDRESS: u32 = 7;

/// The flags of a DNS message over UDP, and the position of the name in its question.
const FLAGS: Field = Field::Transport(10);
const NAME: u32 = 20;

/// The maximum length of a label, and of the labels before the domain that is recognised, in bytes.
const MAX_LABEL: u8 = 63;
const MAX_PREFIX: u32 = 128;

/// The number of bytes that one expression can compare.
const MAX_COMPARED: usize = 16;

/// The maximum length of a name whose TTL is corrected. Older kernels refuse an offset above 255.
const MAX_REPEATED: u32 = 112;

/// The response codes SERVFAIL, NXDOMAIN and REFUSED.
const ERRORS: [u8; 3] = [2, 3, 5];

/// The class and the TTL of Docker's own records.
const OF_DOCKER: [u8; 6] = [0, 1, 0, 0, 2, 88];

/// Returns the requests for the table. Weft answers from the `own` ports.
pub(super) fn table(own: [u16; 2], domain: &str) -> Vec<Request> {
    let (table, mut batch) = (STAYING.0, creation(STAYING, 0));
    let chain = |it| request(table, NEW_CHAIN, CREATE).attribute(CHAIN_NAME, &name(it));
    batch.extend(["answer", "denial", "failure", "hold"].map(chain));
    batch.extend([BRIEF, LONG, BEGUN].into_iter().zip(1..).map(timer));
    let mut add = |chain, expressions: &[Vec<u8>]| batch.push(rule(table, chain, expressions));
    for ((protocol, _), port) in [UDP, TCP].into_iter().zip(own) {
        let is_of_docker = [
            has(PROTOCOL, &[protocol]),
            has(SOURCE, &DOCKER_RESOLVER.octets()),
            lacks(DESTINATION, &RELAY.octets()),
            lacks(SOURCE_PORT, &port.to_be_bytes()),
        ];
        add(OUTPUT, &[is_of_docker.concat(), go_to("answer")]);
    }
    let begin = [BRIEF, LONG, BEGUN].map(|(set, _)| add_to(SOURCE, set)).concat();
    add("answer", &[is_in(SOURCE, BEGUN.0, false), begin]);
    add("answer", &[has(PROTOCOL, &[TCP.0]), go_to("hold")]);
    for code in ERRORS {
        add("answer", &[has_bits(FLAGS, &[0x80, 0x0f], &[0x80, code]), go_to("denial")]);
    }
    // Docker repeats the name in the first record. Its TTL holds for all (RFC 2181, section 5.2).
    for class in (3..=MAX_REPEATED).map(|len| NAME + 2 * len + 6) {
        let shorten = write(Field::Transport(class + 4), &[0, 1], UDP.1);
        add("answer", &[has(Field::Transport(class), &OF_DOCKER), shorten, go_to("hold")]);
    }
    names_of_mesh(domain).into_iter().for_each(|it| add("denial", &[it, go_to("failure")]));
    add("denial", &[go_to("hold")]);
    add("failure", &[is_in(SOURCE, LONG.0, true), discard()]);
    add("failure", &[write(FLAGS, &[0x81, 0x82], UDP.1)]);
    add("hold", &[is_in(SOURCE, BRIEF.0, true), discard()]);
    batch
}

fn timer(((set, millis), id): ((&str, u64), u32)) -> Request {
    let numbers = [
        (SET_FLAGS, TIMED_AND_DYNAMIC),
        (SET_KEY_TYPE, IPV4_ADDRESS),
        (SET_KEY_LEN, 4),
        (SET_ID, id),
        // The kernel would look at each set once a second.
        (SET_GC_INTERVAL, 3_600_000),
    ];
    let set = request(STAYING.0, NEW_SET, CREATE).attribute(SET_NAME, &name(set));
    let set =
        numbers.into_iter().fold(set, |set, (kind, it)| set.attribute(kind, &it.to_be_bytes()));
    set.attribute(SET_TIMEOUT, &millis.to_be_bytes())
}

/// Returns conditions of which one holds for a name without a dot, or in the domain.
fn names_of_mesh(domain: &str) -> Vec<Vec<u8>> {
    // A name is a list of labels, each after its length, and ends with a zero.
    let name_has = |at, bytes: &[u8]| has(Field::Transport(NAME + at), bytes);
    let single = (1..=MAX_LABEL)
        .map(|len| [name_has(0, &[len]), name_has(1 + u32::from(len), &[0])].concat());
    let labels = domain
        .split('.')
        .flat_map(|label| u8::try_from(label.len()).into_iter().chain(label.bytes()));
    let whole: Vec<u8> = labels.chain([0]).collect();
    let (skipped, end) = whole.split_at(whole.len().saturating_sub(MAX_COMPARED));
    let skipped = u32::try_from(skipped.len()).unwrap_or(0);
    let in_domain = (2..=MAX_PREFIX).map(|at| name_has(at + skipped, end));
    single.chain(in_domain).collect()
}
