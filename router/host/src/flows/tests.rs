//! Tests with the kernel's connection tracking. The recorder has no thread, so it asks only when the test lets it.

use std::net::UdpSocket;

use weft_api::flows::Outcome;
use weft_flows::port_of;
use weft_netio::netns::Netns;
use weft_policy::{Pod, Protocol};

use super::*;
use crate::netfilter::conntrack::Conntrack;
use crate::netfilter::transaction::run as nft;

const POD: [u8; 4] = [127, 1, 0, 1];
const SERVER: ([u8; 4], u16) = ([127, 9, 0, 1], 7);

struct Host {
    recorder: Arc<Recorder>,
    pod: UdpSocket,
    server: UdpSocket,
}

impl Host {
    fn set_state(&self) {
        let mut state = PolicyState::default();
        let pod = Pod { name: "web".into(), addresses: vec![POD.into()], ..Pod::default() };
        state.cluster.pods = [Arc::new(pod)].into();
        self.recorder.set_state(state.into(), BTreeSet::new());
    }

    fn ask(&self) {
        self.pod.send_to(b"", self.server.local_addr().unwrap()).unwrap();
        self.server.recv(&mut []).unwrap();
    }

    fn reply(&self) {
        self.server.send_to(b"", self.pod.local_addr().unwrap()).unwrap();
        self.pod.recv(&mut []).unwrap();
    }

    fn knows_reply(&self) -> bool {
        let tracker = self.recorder.tracker();
        let [seen, _] = tracker.names.as_ref().unwrap().sightings(&Ends {
            source: POD.into(),
            source_port: None,
            destination: SERVER.0.into(),
            port: port_of(Protocol::Udp, SERVER.1),
            host_port: None,
            is_masqueraded: false,
        });
        tracker.record.knows(&seen.unwrap(), Outcome::Answered)
    }
}

fn with_host(test: impl FnOnce(Host) + Send) {
    let set_up = || {
        let status = std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status();
        assert!(status.unwrap().success());
        nft("table ip t { chain c { type filter hook output priority 0; ct state new; }; }")
            .unwrap();
        let (record, now) = Record::open(None, unix_time());
        let recorder = Arc::new(Recorder {
            tracker: Tracker::new(record, now, false).into(),
            events: events::subscribe().unwrap(),
            ranges: [].into(),
            serves_dns: false,
            listing: Mutex::default(),
        });
        let [pod, server] =
            [(POD, 0), SERVER].map(|(ip, port)| UdpSocket::bind((IpAddr::from(ip), port)).unwrap());
        let host = Host { recorder, pod, server };
        host.set_state();
        test(host);
    };
    Netns::unshared().unwrap().run(set_up).unwrap();
}

#[test]
#[ignore = "needs root"]
fn late_reply_is_asked_for_before_its_flow_ends_but_not_for_each_state() {
    with_host(|host| {
        host.ask();
        host.set_state();
        host.reply();
        host.set_state();
        assert!(!host.knows_reply(), "a new state has waited for the kernel");
        let mut conntrack = Conntrack::new(Some(host.recorder.clone()));
        conntrack.forget_and_end(&[POD.into()].into(), Some(&BTreeSet::new()), |_| None).unwrap();
        assert!(host.knows_reply());
    });
}

#[test]
#[ignore = "needs root"]
fn listed_flow_is_asked_about_only_in_the_next_round() {
    with_host(|host| {
        host.ask();
        events::next(&host.recorder.events).unwrap().unwrap();
        let note = |flow, is_open| {
            host.reply();
            host.recorder.tracker().note_listed(flow, is_open);
        };
        events::list(&mut Netfilter::default(), Scope::All, note).unwrap();
        assert!(!host.knows_reply(), "a listing has asked for a flow again");
        host.recorder.tracker().round(&host.recorder.events, Asking::Due);
        assert!(host.knows_reply());
    });
}

#[test]
#[ignore = "needs root"]
fn flood_is_followed_by_a_listing_of_answered_flows_which_delays_no_complete_one() {
    with_host(|host| {
        let missed = || host.recorder.tracker().missed;
        host.recorder.tracker().missed = None;
        for port in 1000..2000 {
            host.pod.send_to(b"", (IpAddr::from(SERVER.0), port)).unwrap();
            host.set_state();
        }
        host.ask();
        host.set_state();
        host.reply();
        host.recorder.take_last_look();
        assert_eq!((missed(), host.knows_reply()), (Some(Scope::Answered), false));
        let mut count = 0;
        events::list(&mut Netfilter::default(), Scope::Answered, |_, _| count += 1).unwrap();
        assert_eq!(count, 1);
        host.recorder.tracker().miss(Omission::Unreported, None);
        assert!(host.recorder.list(Scope::Answered) && host.knows_reply());
        assert_eq!(missed(), Some(Scope::All));
        assert!(host.recorder.list(Scope::All));
        assert_eq!(missed(), None);
    });
}
