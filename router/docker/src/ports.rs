//! The calls of the network driver about published ports. Docker makes them for the network that has a container's default route.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_api::attach::{Attachment, ChangeRequest};
use weft_api::problem::Code;
use weft_api::publish::{PortProtocol, PublishedPort};

use crate::ifname::{endpoint_of, short_id};
use crate::listeners::{Listeners, check_free};
use crate::network::EndpointCall;
use crate::{Driver, DriverError, Outcome, refuse};

/// The option with the ports.
const PORT_MAP: &str = "com.docker.network.portmap";

/// The ports of the host from which one is chosen if the user names none: above those that Linux gives to connections.
const ANY_PORT: RangeInclusive<u16> = 61000..=65535;

/// The time for which a port may seem to be in use after its socket was closed.
const CHILD_DELAY: Duration = Duration::from_millis(200);

/// The published ports by protocol and number.
type Taken = BTreeMap<(PortProtocol, u16), Vec<PublishedPort>>;

fn take(taken: &mut Taken, port: PublishedPort) {
    taken.entry((port.protocol, port.host_port)).or_default().push(port);
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Binding {
    proto: u8,
    port: u16,
    #[serde(rename = "HostIP", default)]
    host_ip: String,
    host_port: u16,
    /// The end of a range from which one port is chosen.
    #[serde(default)]
    host_port_end: u16,
}

impl Binding {
    /// Returns a port that fits and is free. Like Docker, it goes on after the last one, so that the clients of an ended container
    /// do not reach the next.
    fn choose(&self, taken: &Taken, after: u16) -> Outcome<PublishedPort> {
        let protocol = match self.proto {
            6 => PortProtocol::Tcp,
            17 => PortProtocol::Udp,
            132 => PortProtocol::Sctp,
            other => return refuse(format!("cannot publish a port of the protocol {other}")),
        };
        let at = |host_port| PublishedPort {
            host_ip: self.host_ip.parse().ok(),
            host_port,
            port: self.port,
            protocol,
        };
        let range =
            if self.host_port == 0 { ANY_PORT } else { self.host_port..=self.host_port_end };
        let (first, last) = range.into_inner();
        if first >= last {
            let port = at(self.host_port);
            // The daemon's refusal names the container that has the port.
            if taken.get(&(protocol, first)).into_iter().flatten().any(|it| it.overlaps(&port)) {
                return Ok(port);
            }
            return check_free(&port).map(|()| port).map_err(DriverError::Refused);
        }
        let in_turn = (first..=last).filter(|it| *it > after).chain(first..=last.min(after));
        let mut unused = in_turn.filter(|port| !taken.contains_key(&(protocol, *port))).map(at);
        unused.find(|port| check_free(port).is_ok()).ok_or_else(|| {
            DriverError::Refused(format!("no port of this host from {first} to {last} is free"))
        })
    }
}

impl Driver {
    pub(crate) async fn publish(&self, mut call: EndpointCall) -> Outcome {
        self.leave_by(short_id(&call.endpoint)).await?;
        let bindings = call.options.remove(PORT_MAP).unwrap_or_default();
        let bindings = serde_json::from_value::<Option<Vec<Binding>>>(bindings)
            .or_else(|error| refuse(format!("weft cannot read the ports to publish: {error}")))?;
        let Some(bindings) = bindings.filter(|all| !all.is_empty()) else { return Ok(json!({})) };
        // Two containers must not choose the same port.
        let mut listeners = self.listeners.lock().await;
        let (own, others): (Vec<_>, Vec<_>) = (self.attachments().await?.into_iter())
            .partition(|it| endpoint_of(it) == Some(short_id(&call.endpoint)));
        let Some(own) = own.first() else {
            return refuse("the container has lost its address: try again");
        };
        listeners.close(&own.ifname).await;
        let mut taken = Taken::new();
        let mut ports = Vec::new();
        others.iter().flat_map(|it| &it.published).for_each(|port| take(&mut taken, *port));
        for binding in bindings {
            let is_any = binding.host_port == 0;
            // A child process of the daemon that is just starting holds copies of the sockets that were closed last.
            let deadline = Instant::now() + CHILD_DELAY;
            let port = loop {
                match binding
                    .choose(&taken, if is_any { self.last_port.load(Ordering::Relaxed) } else { 0 })
                {
                    Err(_) if Instant::now() < deadline => sleep(CHILD_DELAY / 20).await,
                    chosen => break chosen?,
                }
            };
            if is_any {
                self.last_port.store(port.host_port, Ordering::Relaxed);
            }
            take(&mut taken, port);
            ports.push(port);
        }
        let published = self.set_ports(own, ports).await?;
        self.listen(&mut listeners, &published).await;
        Ok(json!({}))
    }

    /// Opens the host's sockets for the ports of a container.
    pub(crate) async fn listen(&self, listeners: &mut Listeners, pod: &Attachment) {
        let failure = listeners.open(pod).await;
        self.backlog.report(&pod.ifname, failure.map(|it| Code::PublishedPort.with(it)));
    }

    pub(crate) async fn unpublish(&self, call: EndpointCall) -> Outcome {
        if let Some(own) = self.attachment_of(&call).await?.filter(|it| !it.published.is_empty()) {
            let mut listeners = self.listeners.lock().await;
            let unpublished = self.set_ports(&own, Vec::new()).await?;
            self.listen(&mut listeners, &unpublished).await;
        }
        Ok(json!({}))
    }

    async fn set_ports(&self, own: &Attachment, ports: Vec<PublishedPort>) -> Outcome<Attachment> {
        let pod = format!(":{}", own.ifname);
        let request = ChangeRequest { pod, published: Some(ports), ..ChangeRequest::default() };
        Ok(self.daemon.change(&request).await?.attachment)
    }
}
