use domain::base::iana::OptRcode;

use super::*;
use crate::{HostsFile, answer_for, is_answer, plain_query};

fn message(bytes: &[u8]) -> Message<&[u8]> {
    Message::from_octets(bytes).unwrap()
}

#[test]
fn cookies_and_spelling_are_not_passed_on() {
    let plain = query("db.test", Rtype::A, Some(1232));
    let mut own = query("dB.Test", Rtype::A, Some(1232));
    own.pop();
    own.extend(b"\x0c\0\x0a\0\x08a cookie");
    assert_eq!(plain_query(&own).unwrap()[2..], plain[2..]);
    let answer = HostsFile::parse("192.0.2.1 db.test").answer(&plain_query(&own).unwrap()).unwrap();
    let answer = answer_for(&own, answer, true).unwrap();
    assert!(is_answer(&answer, &own) && message(&answer).opt().is_some());
    assert_eq!(message(&answer).sole_question().unwrap().qname().to_string(), "dB.Test");
}

#[test]
fn answer_that_is_too_long_for_the_client_is_truncated() {
    let mut long = query("db.test", Rtype::A, None);
    long.extend(b"\xc0\x0c\0\x01\0\x01\0\0\0\x3c\0\x04\x0a\0\0\x01".repeat(40));
    long[7] = 40;
    for (edns, udp, count) in
        [(None, true, 30), (Some(1), true, 29), (Some(700), true, 40), (None, false, 40)]
    {
        let answer = answer_for(&query("db.test", Rtype::A, edns), long.clone(), udp).unwrap();
        assert_eq!(
            (message(&answer).header().tc(), crate::addresses(&answer).len()),
            (count < 40, count)
        );
        assert_eq!(message(&answer).opt().is_some(), count == 29);
    }
}

#[test]
fn invalid_edns_gets_an_error_and_no_records() {
    for name in ["web.weft.internal", "db.test"] {
        let mut newer = query(name, Rtype::A, Some(1232));
        let opt = newer.len() - 11;
        let mut twice = [&newer, &newer[opt..]].concat();
        (newer[opt + 6], twice[11]) = (1, 2);
        for (query, code) in [(newer, OptRcode::BADVERS), (twice, OptRcode::FORMERR)] {
            let Decision::Answer(answer) = names().decide(from(&query), |_| true) else {
                panic!("{name}")
            };
            assert_eq!(
                (message(&answer).opt_rcode(), message(&answer).header_counts().ancount()),
                (code, 0)
            );
        }
    }
}

#[test]
fn server_without_edns_need_not_repeat_the_question() {
    let query = query("db.test", Rtype::A, Some(1232));
    let accepts = |(id, code)| is_answer(&[0, id, 0x80, code, 0, 0, 0, 0, 0, 0, 0, 0], &query);
    assert_eq!([(7, 1), (8, 1), (7, 3)].map(accepts), [true, false, false]);
}
