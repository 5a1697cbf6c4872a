//! The nftables tables in the network namespace of a Docker container.
//!
//! `weft_dns` leads its DNS queries to other ports than those of Docker's resolver. It belongs to its netlink socket, so the kernel
//! deletes it when the daemon ends. Its rules keep no state, so the very next query goes to Docker again.
//!
//! `weft_dns_down` stays, and corrects Docker's answers: see `down`.
//!
//! The program `nft` could neither enter the namespace nor keep the socket.

mod down;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressMessage;
use nix::errno::Errno;
use nix::libc::{NF_INET_LOCAL_OUT, NFPROTO_IPV4};
use nix::sys::socket::{MsgFlags, recv, send};
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use weft_wiring::messages::address_of;

use crate::netfilter::expressions::{Field, has, lacks, number, untrack, write};
use crate::netfilter::netlink::{CREATE, Request, first_error, name};
use crate::netfilter::objects::{
    CHAIN_HOOK, CHAIN_NAME, CHAIN_TYPE, RULE_CHAIN, RULE_EXPRESSIONS, TABLE, TABLE_FLAGS,
};
use crate::netfilter::transaction::framed;

/// The address of Docker's resolver in each container.
pub const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The source address from which queries reach Docker's resolver all the same.
pub const RELAY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 67);

/// The tables, each with the priority of its chain. Both come before connection tracking.
const REDIRECTING: (&str, i32) = ("weft_dns", -450);
const STAYING: (&str, i32) = ("weft_dns_down", -460);

const OUTPUT: &str = "output";

/// Messages, attributes and values of `linux/netfilter/nf_tables.h`.
const NEW_TABLE: u8 = 0;
const DELETE_TABLE: u8 = 2;
const NEW_CHAIN: u8 = 3;
const NEW_RULE: u8 = 6;
const APPEND: u16 = 0x800;
const OWNER: u32 = 2;

/// The fields of IPv4, and those of UDP and TCP.
const PROTOCOL: Field = Field::Network(9);
const SOURCE: Field = Field::Network(12);
const DESTINATION: Field = Field::Network(16);
const SOURCE_PORT: Field = Field::Transport(0);
const DESTINATION_PORT: Field = Field::Transport(2);

/// The protocols, each with the position of its checksum.
const UDP: (u8, u32) = (17, 6);
const TCP: (u8, u32) = (6, 16);

/// The tables in one namespace. Dropping it deletes `weft_dns`, which takes some milliseconds.
#[derive(Debug)]
pub struct Redirection {
    socket: OwnedFd,
    /// Whether the table belongs to the socket. That needs Linux 5.12.
    is_owned: bool,
    /// The ports and the domain for `weft_dns_down`, until that exists.
    pending: Option<([u16; 2], String)>,
}

impl Redirection {
    /// Leads the queries for [`DOCKER_RESOLVER`] to these ports of the same address. `socket` is one for netfilter in the
    /// namespace, and `domain` is the mesh's.
    ///
    /// # Errors
    /// The kernel refused, for example because an earlier daemon still has the table.
    pub fn install(socket: OwnedFd, [udp, tcp]: [u16; 2], domain: &str) -> io::Result<Self> {
        let install =
            |flags| commit(&socket, [redirecting(flags, udp, tcp), deletion(STAYING.0)].concat());
        let is_owned = match install(OWNER) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
                ) =>
            {
                install(0).map(|()| false)
            }
            outcome => outcome.map(|()| true),
        }?;
        Ok(Self { socket, is_owned, pending: Some(([udp, tcp], domain.to_owned())) })
    }

    /// Adds `weft_dns_down`, which takes some milliseconds. Dropping the value does so too, but a crash does not.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn complete(&mut self) -> io::Result<()> {
        let Some((ports, domain)) = self.pending.take() else { return Ok(()) };
        commit(&self.socket, down::table(ports, &domain))
    }

    /// Deletes both tables, because the container has left the mesh.
    pub fn remove(mut self) {
        self.pending = None;
        // The container may have deleted it.
        let _ = commit(&self.socket, deletion(STAYING.0));
    }
}

impl Drop for Redirection {
    fn drop(&mut self) {
        let _ = self.complete();
        if !self.is_owned {
            let _ = commit(&self.socket, deletion(REDIRECTING.0));
        }
    }
}

/// Deletes the tables that a daemon has left in the namespace of this thread.
///
/// # Errors
/// The kernel refused.
pub fn remove_tables() -> io::Result<()> {
    let socket = netlink_sys::Socket::new(netlink_sys::constants::NETLINK_NETFILTER)?;
    commit(&socket, [deletion(REDIRECTING.0), deletion(STAYING.0)].concat())
}

/// Returns the requests for this table:
///
/// ```text
/// ip daddr 127.0.0.11 ip saddr != RELAY udp dport 53 notrack udp dport set PORT
/// ip saddr 127.0.0.11 ip daddr != RELAY udp sport PORT notrack udp sport set 53
/// ```
fn redirecting(flags: u32, udp: u16, tcp: u16) -> Vec<Request> {
    let mut batch = creation(REDIRECTING, flags);
    for ((protocol, checksum), port) in [(UDP, udp), (TCP, tcp)] {
        let query = ([DESTINATION, SOURCE, DESTINATION_PORT], [53, port]);
        for ([server, client, field], [old, new]) in
            [query, ([SOURCE, DESTINATION, SOURCE_PORT], [port, 53])]
        {
            let expressions = [
                has(PROTOCOL, &[protocol]),
                has(server, &DOCKER_RESOLVER.octets()),
                lacks(client, &RELAY.octets()),
                has(field, &old.to_be_bytes()),
                untrack(),
                write(field, &new.to_be_bytes(), checksum),
            ];
            batch.push(rule(REDIRECTING.0, OUTPUT, &expressions));
        }
    }
    batch
}

fn request(table: &str, message: u8, flags: u16) -> Request {
    Request::tables(message, flags, NFPROTO_IPV4.to_le_bytes()[0]).attribute(TABLE, &name(table))
}

/// Returns the requests that delete a table if it exists.
fn deletion(table: &str) -> Vec<Request> {
    vec![request(table, NEW_TABLE, CREATE), request(table, DELETE_TABLE, 0)]
}

/// Returns the requests that replace a table with one that has an empty chain for output.
fn creation((table, priority): (&str, i32), flags: u32) -> Vec<Request> {
    let hook = [number(1, NF_INET_LOCAL_OUT.cast_unsigned()), number(2, priority.cast_unsigned())];
    let chain = request(table, NEW_CHAIN, CREATE).attribute(CHAIN_NAME, &name(OUTPUT));
    let mut batch = deletion(table);
    batch.push(request(table, NEW_TABLE, CREATE).attribute(TABLE_FLAGS, &flags.to_be_bytes()));
    batch.push(chain.nested(CHAIN_HOOK, &hook.concat()).attribute(CHAIN_TYPE, &name("filter")));
    batch
}

fn rule(table: &str, chain: &str, expressions: &[Vec<u8>]) -> Request {
    let rule = request(table, NEW_RULE, CREATE | APPEND).attribute(RULE_CHAIN, &name(chain));
    rule.nested(RULE_EXPRESSIONS, &expressions.concat())
}

/// Executes a batch. When it is sent, the kernel has queued its errors, as far as they fit.
fn commit(socket: &impl AsRawFd, batch: Vec<Request>) -> io::Result<()> {
    let bytes: Vec<u8> = framed(batch).iter().flat_map(Request::bytes).collect();
    send(socket.as_raw_fd(), &bytes, MsgFlags::empty())?;
    let (mut reply, mut error) = ([0; 4096], None);
    loop {
        match recv(socket.as_raw_fd(), &mut reply, MsgFlags::MSG_DONTWAIT) {
            Ok(len) => error = error.or(first_error(reply.get(..len).unwrap_or_default())),
            Err(Errno::ENOBUFS) => {}
            Err(_) => return error.map_or(Ok(()), Err),
        }
    }
}

/// Returns the IPv4 addresses with their prefixes, except those for loopback. `socket` is one for routes in the namespace.
///
/// # Errors
/// The kernel does not answer.
pub fn addresses(socket: &impl AsRawFd) -> io::Result<Vec<IpNet>> {
    let mut message = AddressMessage::default();
    message.header.family = netlink_packet_route::AddressFamily::Inet;
    let request =
        crate::dump::encode(RouteNetlinkMessage::GetAddress(message), NLM_F_REQUEST | NLM_F_DUMP);
    send(socket.as_raw_fd(), &request, MsgFlags::empty())?;
    let (mut reply, mut found) = (vec![0; crate::dump::MAX_DATAGRAM], Vec::new());
    while let Ok(len) = recv(socket.as_raw_fd(), &mut reply, MsgFlags::MSG_DONTWAIT) {
        for NetlinkMessage { payload, .. } in
            crate::dump::decode(reply.get(..len).unwrap_or_default())
        {
            if let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(it)) = payload {
                found.extend(address_of(&it).filter(|it| !IpAddr::is_loopback(&it.addr())));
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
    use weft_netio::netns::Netns;

    use super::*;

    fn bind(address: Ipv4Addr, port: u16) -> UdpSocket {
        let socket = UdpSocket::bind((address, port)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        socket
    }

    /// Returns the response code that a client gets if a server denies its query.
    fn denial(from: Ipv4Addr, name: &str, server: &UdpSocket) -> u8 {
        exchange(from, name, server, false).unwrap()[3] & 0xf
    }

    /// Lets a server answer a query as Docker would. Returns what the client gets, unless the table drops it.
    fn exchange(from: Ipv4Addr, name: &str, server: &UdpSocket, is_known: bool) -> Option<Vec<u8>> {
        let mut message = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            message.push(label.len().try_into().unwrap());
            message.extend(label.bytes());
        }
        message.extend([0, 0, 1, 0, 1]);
        let client = bind(from, 0);
        client.connect((DOCKER_RESOLVER, 53)).unwrap();
        client.send(&message).unwrap();
        let (_, sender) = server.recv_from(&mut message).unwrap();
        message[2..4].copy_from_slice(&[0x81, if is_known { 0x80 } else { 0x83 }]);
        if is_known {
            message.extend_from_within(12..);
            message.extend([0, 0, 2, 88, 0, 4, 10, 32, 0, 1]);
        }
        server.send_to(&message, sender).ok()?;
        client.recv(&mut message).unwrap();
        Some(message)
    }

    #[test]
    #[ignore = "needs root"]
    fn queries_return_to_docker_without_the_daemon_but_its_denials_of_mesh_names_do_not() {
        let test = || {
            assert!(
                std::process::Command::new("ip")
                    .args(["link", "set", "lo", "up"])
                    .status()
                    .unwrap()
                    .success()
            );
            let ([docker, weft], client) =
                ([53, 5353].map(|port| bind(DOCKER_RESOLVER, port)), Ipv4Addr::LOCALHOST);
            let install = || {
                let protocol = SockProtocol::NetlinkNetFilter;
                let socket =
                    socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)
                        .unwrap();
                Redirection::install(socket, [5353; 2], "a-rather-long-domain.internal").unwrap()
            };
            let mut redirection = install();
            redirection.complete().unwrap();
            assert_eq!([denial(client, "db", &weft), denial(RELAY, "db", &docker)], [3, 3]);
            drop(redirection);
            // A child that another test is just starting holds a copy of the socket.
            let is_gone = |_| {
                let tables = crate::netfilter::transaction::nft(&["list", "tables"], "").unwrap();
                !String::from_utf8(tables).unwrap().contains(&format!("{}\n", REDIRECTING.0))
            };
            assert!((0..1000).any(is_gone));
            let nft = |command| crate::netfilter::transaction::nft(&[command], "").unwrap();
            for (name, is_known) in [("db", true), ("db", false), ("db.front", false)] {
                nft("flush set ip weft_dns_down begun; flush set ip weft_dns_down brief");
                assert_eq!(exchange(client, name, &docker, is_known), None, "{name}");
            }
            nft("flush set ip weft_dns_down brief; flush set ip weft_dns_down long");
            for name in ["a", "web.shop_front"] {
                let answer = exchange(client, name, &docker, true).unwrap();
                assert!(answer.ends_with(&[0, 0, 0, 1, 0, 4, 10, 32, 0, 1]), "{answer:?}");
            }
            for (name, code) in
                [("db", 2), ("db.shop.a-rather-long-domain.internal", 2), ("db.example", 3)]
            {
                assert_eq!(denial(client, name, &docker), code, "{name}");
            }
            install().remove();
            assert_eq!(denial(client, "db", &docker), 3);
        };
        Netns::unshared().unwrap().run(test).unwrap();
    }
}
