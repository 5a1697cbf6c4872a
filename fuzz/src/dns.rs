//! The fuzz target for DNS messages of Pods and of other name servers.

use weft_dns::{Decision, MAX_UDP, Member, Named, Names, Network, Query};

/// Handles a message as a query, and as the answer of another name server.
pub(crate) fn message(data: &[u8]) {
    let (domain, range) = ("weft.internal".parse(), "10.32.0.0/12".parse());
    let (Ok(domain), Ok(range)) = (domain, range) else { return };
    let mut names = Names::new(domain, vec![range]);
    for id in 0..100_u8 {
        let own = format!("web-{id}.default.pod");
        let addresses = vec![[10, 32, 0, id].into()];
        let networks =
            vec![Network { name: "shop_back".into(), is_open: id % 2 == 0, is_own: true }];
        let member = Member { networks, aliases: vec!["db.example".into()], ..Member::default() };
        let member = Some(member.into());
        names.set(
            &id,
            Some(Named { names: vec![own, "web".into()], addresses, ports: Vec::new(), member }),
        );
    }
    names.is_asked_for([10, 32, 0, 1].into(), data);
    weft_dns::addresses(data);
    for udp in [true, false] {
        let query = Query {
            message: data,
            client: [10, 32, 0, 1].into(),
            namespace: Some("default"),
            is_host: false,
            udp,
            seed: 1,
        };
        if let Decision::Answer(answer) = names.decide(query, |_| true) {
            assert!(!udp || answer.len() <= MAX_UDP.into());
            // An answer is never answered, or two servers could keep each other busy.
            let reflected = Query { message: &answer, ..query };
            assert_eq!(names.decide(reflected, |_| true), Decision::Ignore);
        }
    }
    let (query, answer) =
        data.split_at(data.first().map_or(0, |it| usize::from(*it).min(data.len())));
    weft_dns::answer_for(query, answer.to_vec(), true);
    weft_dns::without_edns(query, answer);
    if let Some(plain) = weft_dns::plain_query(data) {
        assert_eq!(weft_dns::question(&plain), weft_dns::question(data));
    }
    let mut cached = data.to_vec();
    let lifetime = weft_dns::lifetime(&cached);
    weft_dns::grow_older(&mut cached, 1);
    assert_eq!(weft_dns::lifetime(&cached), lifetime.map(|left| left - 1).filter(|left| *left > 0));
}
