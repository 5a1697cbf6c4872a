//! Decides when the latches of one interface are set.

use std::io;
use std::time::{Duration, Instant};

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_sys::Socket;
use nix::libc::ENODEV;
use rtnetlink::LinkUnspec;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_layout::is_host_ifname;

use super::{Changes, Latch, Pair, filter};
use crate::routing::exchange;

/// The time for which a new port is left to further CNI plugins. `bandwidth` fails if it finds a qdisc.
const CHAIN_TIME: Duration = Duration::from_secs(10);
/// The pause after a failure, unless the interface changes. Each attempt can make the kernel run `modprobe`.
const RETRY_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Interface {
    wanted: Pair,
    /// The latches in the kernel, if they are known.
    installed: Option<Pair>,
    index: Option<u32>,
    /// Whether another interface may have taken its name.
    may_be_new: bool,
    /// Whether it is left to further plugins, and the end of that time once it exists.
    is_chained: bool,
    chained_until: Option<Instant>,
    /// The error of the last attempt, and the time of the next one.
    failure: Option<(Diagnosis, Instant)>,
}

impl Interface {
    pub(super) fn new(is_chained: bool) -> Self {
        Self { is_chained, ..Self::default() }
    }

    pub(super) fn want(&mut self, wanted: Pair) {
        // A policy for a running Pod is in force only with its latches.
        let own = |[arriving, leaving]: &Pair| (arriving.is_some(), *leaving == Some(Latch::All));
        self.is_chained &= self.chained_until.is_none() || own(&self.wanted) == own(&wanted);
        self.failure.take_if(|_| self.wanted != wanted);
        self.wanted = wanted;
    }

    pub(super) fn needs_latch(&self) -> bool {
        self.wanted != Pair::default()
    }

    pub(super) fn failure(&self) -> Option<&Diagnosis> {
        self.failure.as_ref().map(|(why, _)| why)
    }

    pub(super) fn hurry(&mut self) {
        self.is_chained &= self.chained_until.is_none();
    }

    pub(super) fn invalidate(&mut self) {
        self.may_be_new = self.installed != Some(Pair::default());
        self.failure = None;
    }

    /// Notes that it may have a latch that it does not need.
    pub(super) fn invalidate_absence(&mut self) {
        self.installed.take_if(|latches| *latches == Pair::default());
    }

    /// Corrects the latches. `has_changed` tells from an index whether other software may have changed its filters. Returns
    /// whether a deleted latch was restored.
    pub(super) fn apply(
        &mut self,
        name: &str,
        changes: &mut Changes,
        has_changed: impl Fn(u32) -> bool,
        now: Instant,
    ) -> bool {
        let has_changed =
            std::mem::take(&mut self.may_be_new) || self.index.is_some_and(has_changed);
        let is_new = self.is_chained && self.chained_until.is_none();
        // Weft's own interfaces come and go without a notice.
        let is_known = !is_new && (is_host_ifname(name) || !self.needs_latch());
        let is_done = is_known && self.installed.as_ref() == Some(&self.wanted);
        if !has_changed && self.failure.as_ref().map_or(is_done, |(_, retry)| now < *retry) {
            return false;
        }
        let outcome =
            changes.own_socket().and_then(|socket| self.correct(socket, name, has_changed, now));
        let error = outcome.as_ref().err().filter(|error| error.raw_os_error() != Some(ENODEV));
        self.failure = error.map(|error| (diagnosis(name, error), now + RETRY_TIME));
        outcome.unwrap_or(false)
    }

    fn correct(
        &mut self,
        socket: &Socket,
        name: &str,
        has_changed: bool,
        now: Instant,
    ) -> io::Result<bool> {
        let request = Message::GetLink(LinkUnspec::new_with_name(name).build());
        let Some(Message::NewLink(link)) = exchange(socket, request) else {
            self.installed = Some(Pair::default());
            return Ok(false);
        };
        let index = link.header.index;
        if self.is_chained && now < *self.chained_until.get_or_insert(now + CHAIN_TIME) {
            return Ok(false);
        }
        if self.index.replace(index) != Some(index) {
            self.installed = None;
        }
        let lost =
            self.installed.take_if(|latches| has_changed && !filter::renew(socket, index, latches));
        if self.installed.as_ref() != Some(&self.wanted) {
            self.installed = None;
            filter::set(socket, index, &self.wanted)?;
            self.installed = Some(self.wanted.clone());
        }
        Ok(lost.is_some())
    }
}

fn diagnosis(name: &str, error: &io::Error) -> Diagnosis {
    let cause = format!(
        "cannot put a latch on {name}, so a flush of nftables would open isolated Pods: {error}"
    );
    let fix = match error.to_string().contains("qdisc") {
        true => Fix::run([&format!("tc qdisc delete dev {name} ingress")])
            .only_if("this host does not need it"),
        false => Fix::manual("install and load the kernel modules sch_ingress and cls_bpf"),
    };
    Diagnosis::new(cause).fix(fix)
}

#[cfg(test)]
mod tests {
    use netlink_sys::protocols::NETLINK_ROUTE;
    use weft_netio::netns::Netns;

    use super::*;
    use crate::tc;

    #[test]
    #[ignore = "needs root"]
    fn latch_waits_for_further_plugins_and_after_a_failure() {
        let test = || {
            let (socket, start) = (Socket::new(NETLINK_ROUTE).unwrap(), Instant::now());
            let (mut interface, latches) = (Interface::new(true), [None, Some(Latch::All)]);
            interface.want(latches.clone());
            let mut state_after = |seconds| {
                interface.apply(
                    "lo",
                    &mut Changes::default(),
                    |_| false,
                    start + Duration::from_secs(seconds),
                );
                (filter::renew(&socket, 1, &latches), interface.failure().is_some())
            };
            assert_eq!([0, 9].map(&mut state_after), [(false, false); 2]);
            tc::create(&socket, Message::NewQueueDiscipline(tc::queue(1, "ingress"))).unwrap();
            assert_eq!(state_after(10), (false, true));
            tc::send(&socket, Message::DelQueueDiscipline(tc::queue(1, "ingress")), 0).unwrap();
            assert_eq!([39, 40].map(state_after), [(false, true), (true, false)]);
        };
        Netns::unshared().unwrap().run(test).unwrap();
    }
}
