//! The host's sockets for published ports. Like Docker's own, they keep other programs from taking a port, and they serve the
//! clients whose packets the kernel does not translate.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;

use socket2::{Domain, Socket, Type};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use weft_api::attach::Attachment;
use weft_api::diagnosis::Diagnosis;
use weft_api::publish::{PortProtocol, PublishedPort};
use weft_layout::host_ifname;

use crate::Host;
use crate::relay::Relay;

/// The maximum number of sockets, and of the connections and flows through them.
const MAX_SOCKETS: usize = 4096;
const MAX_FLOWS: usize = 2048;

/// The sockets of all containers.
pub(crate) struct Listeners {
    host: Arc<dyn Host>,
    /// The tasks that own the sockets, by the name of the container's interface.
    tasks: BTreeMap<String, JoinSet<()>>,
    flows: Arc<Semaphore>,
    /// The runtime of these tasks. It has a thread of its own, so that transfers do not delay gossip.
    runtime: Option<Handle>,
    /// That thread, which ends when the sender is dropped.
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Drop for Listeners {
    /// Closes all sockets, which the node needs again after a reload.
    fn drop(&mut self) {
        if let Some((running, thread)) = self.thread.take() {
            drop(running);
            // A panic has been logged.
            let _ = thread.join();
        }
    }
}

impl Listeners {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        let flows = Arc::new(Semaphore::new(MAX_FLOWS));
        Self { host, tasks: BTreeMap::new(), flows, runtime: None, thread: None }
    }

    /// Closes the sockets of an interface.
    pub(crate) async fn close(&mut self, ifname: &str) {
        if let Some(mut tasks) = self.tasks.remove(ifname) {
            tasks.shutdown().await;
        }
    }

    /// Opens the sockets for the ports of an attachment. Returns a warning about the first port that has none.
    pub(crate) async fn open(&mut self, pod: &Attachment) -> Option<Diagnosis> {
        self.close(&pod.ifname).await;
        let address = pod.ips.first()?.addr();
        self.tasks.retain(|_, tasks| {
            while tasks.try_join_next().is_some() {}
            !tasks.is_empty()
        });
        let room = MAX_SOCKETS.saturating_sub(self.tasks.values().map(JoinSet::len).sum());
        let (mut tasks, mut failure) = (JoinSet::new(), None);
        for port in pod.published.iter().filter(|it| it.protocol != PortProtocol::Sctp) {
            let opened = match tasks.len() < room {
                true => bind(port).and_then(|socket| Ok((socket, self.runtime()?))),
                false => Err(io::Error::other(format!(
                    "this host publishes more than {MAX_SOCKETS} ports"
                ))),
            };
            match opened {
                Ok((socket, runtime)) => {
                    let (host, flows) = (self.host.clone(), self.flows.clone());
                    let target = SocketAddr::new(address, port.port);
                    let relay = Relay {
                        host,
                        flows,
                        port: host_ifname(&pod.container, &pod.ifname),
                        target,
                        protocol: port.protocol,
                    };
                    tasks.spawn_on(relay.serve(socket), &runtime);
                }
                Err(error) => failure = failure.or(Some((port, error))),
            }
        }
        self.tasks.extend((!tasks.is_empty()).then(|| (pod.ifname.clone(), tasks)));
        failure.map(|(port, error)| {
            let (port, pod) = (port.host_side(), pod.full_name());
            Diagnosis::new(format!(
                "port {port} of {pod} is not reserved, and may not answer over IPv6: {error}"
            ))
            .advise("publish fewer or other ports")
        })
    }

    fn runtime(&mut self) -> io::Result<Handle> {
        if let Some(runtime) = &self.runtime {
            return Ok(runtime.clone());
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (running, ended) = oneshot::channel();
        let run = move || runtime.block_on(ended).unwrap_or_default();
        let thread = std::thread::Builder::new().name("weft-ports".into()).spawn(run)?;
        self.thread = Some((running, thread));
        Ok(self.runtime.insert(handle).clone())
    }
}

/// Fails if a program on the host uses a port, with either address family.
pub(crate) fn check_free(port: &PublishedPort) -> Result<(), String> {
    weft_wiring::check_free(port)?;
    match (port.protocol != PortProtocol::Sctp).then(|| bind(port)) {
        Some(Err(error)) if error.kind() == ErrorKind::AddrInUse => Err(format!(
            "a program on this host uses port {} with IPv6: stop it, or publish another port",
            port.host_side()
        )),
        _ => Ok(()),
    }
}

/// Returns a socket at the host's side of a port. One socket serves both address families.
fn bind(port: &PublishedPort) -> io::Result<Socket> {
    let at = |address: IpAddr| {
        let (address, is_tcp) =
            (SocketAddr::new(address, port.host_port), port.protocol == PortProtocol::Tcp);
        let kind = if is_tcp { Type::STREAM } else { Type::DGRAM };
        let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
        socket.set_reuse_address(is_tcp)?;
        if address.is_ipv6() {
            socket.set_only_v6(port.host_ip.is_some())?;
        }
        socket.bind(&address.into())?;
        if is_tcp {
            socket.listen(1024)?;
        }
        io::Result::Ok(socket)
    };
    match at(port.host_ip.unwrap_or(Ipv6Addr::UNSPECIFIED.into())) {
        // The kernel may lack IPv6.
        Err(error) if port.host_ip.is_none() && error.kind() != ErrorKind::AddrInUse => {
            at(Ipv4Addr::UNSPECIFIED.into())
        }
        bound => bound,
    }
}
