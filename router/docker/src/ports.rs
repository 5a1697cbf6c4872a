//! The calls of the network driver about published ports. Docker makes them for the network that has a container's default route.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::Deserialize;
use serde_json::json;
use weft_api::attach::ChangeRequest;
use weft_api::error::ErrorCode;
use weft_api::publish::{PortProtocol, PublishedPort};
use weft_client::ClientError;
use weft_wiring::check_free;

use crate::network::{EndpointCall, ifname};
use crate::{Driver, DriverError, Outcome, refuse};

/// The option with the ports.
const PORT_MAP: &str = "com.docker.network.portmap";

/// The ports of the host from which one is chosen if the user names none: above those that Linux gives to connections.
const ANY_PORT: RangeInclusive<u16> = 61000..=65535;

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
    /// Returns the first port that fits and is free.
    fn choose(&self, taken: &BTreeSet<(PortProtocol, u16)>) -> Outcome<PublishedPort> {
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
            return check_free(&port).map(|()| port).map_err(DriverError::Refused);
        }
        let mut unused = (first..=last).filter(|port| !taken.contains(&(protocol, *port))).map(at);
        unused.find(|port| check_free(port).is_ok()).ok_or_else(|| {
            DriverError::Refused(format!("no port of this host from {first} to {last} is free"))
        })
    }
}

impl Driver {
    pub(crate) async fn publish(&self, mut call: EndpointCall) -> Outcome {
        let bindings = call.options.remove(PORT_MAP).unwrap_or_default();
        let bindings = serde_json::from_value::<Option<Vec<Binding>>>(bindings)
            .or_else(|error| refuse(format!("weft cannot read the ports to publish: {error}")))?;
        let Some(bindings) = bindings.filter(|all| !all.is_empty()) else { return Ok(json!({})) };
        // Two containers must not choose the same port.
        let _turn = self.publishing.lock().await;
        let (attachments, own) = (self.attachments().await?, ifname(&call.endpoint));
        let others = attachments.iter().filter(|it| it.ifname != own).flat_map(|it| &it.published);
        let mut taken: BTreeSet<_> = others.map(|it| (it.protocol, it.host_port)).collect();
        let mut ports = Vec::new();
        for binding in bindings {
            let port = binding.choose(&taken)?;
            taken.insert((port.protocol, port.host_port));
            ports.push(port);
        }
        self.set_ports(&call, ports).await?;
        Ok(json!({}))
    }

    pub(crate) async fn unpublish(&self, call: EndpointCall) -> Outcome {
        match self.set_ports(&call, Vec::new()).await {
            Err(ClientError::Api(error)) if error.code == ErrorCode::NotFound => {}
            outcome => outcome?,
        }
        Ok(json!({}))
    }

    async fn set_ports(
        &self,
        call: &EndpointCall,
        ports: Vec<PublishedPort>,
    ) -> Result<(), ClientError> {
        let pod = format!(":{}", ifname(&call.endpoint));
        let request = ChangeRequest { pod, published: Some(ports), ..ChangeRequest::default() };
        self.daemon.change(&request).await.map(drop)
    }
}
