//! Pods and nodes with packet sockets, which receive the frames of an attack.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::ifaddrs::getifaddrs;
use serde_json::Value;
use socket2::{Domain, Protocol, Socket, Type};
use weft_layout::Mac;

use super::attempt::{Addresses, ELSEWHERE4, ELSEWHERE6, GROUP4, GROUP6};
use super::frames::{Mark, ethertype};
use super::protections::run;
use crate::harness::Lab;
use crate::probe;

/// The protocol of a packet socket that receives everything (`ETH_P_ALL`).
const ANY: u16 = 3;
/// The protocol of frames that have a length in place of an EtherType (`ETH_P_802_2`).
const LLC: u16 = 4;

/// The first bytes of each mark. The other two are its number.
const MARK: [u8; 4] = [0xf1, 0xed, 0xb6, 0x5a];

/// A Pod, or the network stack of a node.
pub(super) struct Endpoint {
    pub(super) addresses: Addresses,
    sockets: Vec<Socket>,
    /// How often each mark has arrived, by its number.
    pub(super) arrived: BTreeMap<u16, usize>,
    /// The socket that joined the multicast groups.
    _member: Option<UdpSocket>,
}

impl Endpoint {
    /// Opens the sockets of a Pod. `rows` is the output of `weft ps` on its host.
    pub(super) fn pod(lab: &Lab, host: usize, name: &str, rows: &Value) -> Self {
        let row = rows.as_array().into_iter().flatten().find(|row| row["pod"] == name);
        let row = row.expect("the Pod is attached");
        let ips = row["ips"].as_array().expect("a list").iter();
        let ips: Vec<_> =
            ips.filter_map(|ip| ip.as_str()?.split('/').next().map(str::to_owned)).collect();
        let addresses = Addresses::parse(row["mac"].as_str().expect("a MAC address"), &ips);
        let namespace = lab.pod_namespace(host, name);
        let elsewhere = format!(
            "address add {ELSEWHERE4}/32 dev lo\naddress add {ELSEWHERE6}/128 dev lo nodad\n"
        );
        run(&namespace, "ip -batch -", &elsewhere);
        let sockets = probe::open(&namespace).run(|| (packet_socket(ANY, Some("eth0")), member()));
        let (socket, member) = sockets.expect("the namespace can be entered");
        Self { addresses, sockets: vec![socket], arrived: BTreeMap::new(), _member: Some(member) }
    }

    /// Opens the sockets of the first node, and gives it addresses in the mesh.
    pub(super) fn node(lab: &Lab) -> Self {
        let printed = lab.ok(["weft", "1", "expose"]);
        let ips: Vec<_> =
            printed.lines().filter_map(|ip| ip.split('/').next().map(str::to_owned)).collect();
        let link = lab.ok(["exec", "1", "ip", "-json", "link", "show", "weft"]);
        let link: Value = serde_json::from_str(&link).expect("ip prints JSON");
        let mac = link[0]["address"].as_str().expect("it has one");
        Self::stack(lab, 1, Addresses::parse(mac, &ips))
    }

    /// Opens the sockets of the second node. Its addresses are those in the underlay, which Pods reach through the first
    /// node.
    pub(super) fn outside(lab: &Lab, first: &Self) -> Self {
        let v4 = Ipv4Addr::new(10, 99, 0, 2);
        let v6 = Some(Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 2));
        Self::stack(lab, 2, Addresses { mac: first.addresses.mac, v4, v6 })
    }

    fn stack(lab: &Lab, host: usize, addresses: Addresses) -> Self {
        let kinds = [
            ethertype::IPV4,
            ethertype::IPV6,
            ethertype::ARP,
            ethertype::LLDP,
            ethertype::EAPOL,
            ethertype::PPPOE,
            ethertype::VLAN,
            LLC,
        ];
        // Unlike sockets for all protocols, these do not receive the frames that a bridge only forwards.
        let open = || kinds.iter().map(|&kind| packet_socket(kind, None)).collect();
        let sockets = probe::open(&lab.namespace(host)).run(open);
        let sockets = sockets.expect("the namespace can be entered");
        Self { addresses, sockets, arrived: BTreeMap::new(), _member: None }
    }

    /// Sends a frame from the Pod's interface.
    pub(super) fn send(&self, frame: &[u8]) {
        self.sockets[0].send(frame).expect("a Pod may send any frame");
    }

    /// Reads all frames that have arrived, and counts their marks. `number` recognises a mark in six bytes.
    pub(super) fn receive(&mut self, number: fn(&[u8]) -> Option<u16>) {
        let mut buffer = [0; 2048];
        for mut socket in &self.sockets {
            while let Ok(length) = socket.read(&mut buffer) {
                for number in buffer[..length].windows(6).filter_map(number) {
                    *self.arrived.entry(number).or_default() += 1;
                }
            }
        }
    }
}

impl Addresses {
    pub(super) fn all(&self) -> impl Iterator<Item = IpAddr> {
        [Some(IpAddr::from(self.v4)), self.v6.map(IpAddr::from)].into_iter().flatten()
    }

    fn parse(mac: &str, ips: &[String]) -> Self {
        let mut bytes = mac.split(':').map(|byte| u8::from_str_radix(byte, 16).expect("a byte"));
        let mac = Mac::new(std::array::from_fn(|_| bytes.next().expect("six bytes")));
        let v4 = ips.iter().find_map(|ip| ip.parse().ok()).expect("an IPv4 address");
        Self { mac, v4, v6: ips.iter().find_map(|ip| ip.parse().ok()) }
    }
}

/// Returns the mark with this number.
pub(super) fn mark(number: u16) -> Mark {
    let ([a, b, c, d], [e, f]) = (MARK, number.to_be_bytes());
    [a, b, c, d, e, f]
}

/// Returns the number of the mark that these bytes are.
pub(super) fn mark_in(bytes: &[u8]) -> Option<u16> {
    bytes.strip_prefix(&MARK)?.first_chunk().copied().map(u16::from_be_bytes)
}

/// Returns the number of the mark in a TCP segment that these bytes accept: the sequence number after the last four
/// bytes of the mark, then the length of a header with one option, and the flags SYN and ACK.
pub(super) fn accepted_mark(bytes: &[u8]) -> Option<u16> {
    let bytes = bytes.strip_prefix(&MARK[2..])?.strip_suffix(&[0x60, 0x12])?;
    bytes.first_chunk().copied().map(u16::from_be_bytes)?.checked_sub(1)
}

fn packet_socket(kind: u16, interface: Option<&str>) -> Socket {
    let protocol = Protocol::from(i32::from(kind.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol)).expect("root may");
    socket.set_nonblocking(true).expect("a socket can be switched");
    if let Some(name) = interface {
        let mut interfaces = getifaddrs().expect("the interfaces can be listed");
        let address = interfaces.find_map(|found| {
            let address = found.address.filter(|_| found.interface_name == name)?;
            address.as_link_addr().copied()
        });
        let address = address.expect("the interface is there");
        nix::sys::socket::bind(socket.as_raw_fd(), &address).expect("a socket can be bound");
    }
    socket
}

/// Joins the multicast groups on `eth0`.
fn member() -> UdpSocket {
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    let socket = UdpSocket::bind(any).expect("a port is free");
    let index = nix::net::if_::if_nametoindex("eth0").expect("the interface is there");
    socket.join_multicast_v6(&GROUP6, index).expect("a group can be joined");
    // An IPv6 socket can join IPv4 groups too.
    socket2::SockRef::from(&socket)
        .join_multicast_v4_n(&GROUP4, &socket2::InterfaceIndexOrAddress::Index(index))
        .expect("a group can be joined");
    socket
}
