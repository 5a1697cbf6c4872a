//! Lets the Pods of upstream's tests use SCTP on a kernel without it. All other commands run the real `/bin/agnhost`.
//!
//! `porter` answers each INIT for its port, and `connect --protocol=sctp` succeeds if it gets that answer.

use std::io::{self, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use socket2::{Domain, Socket, Type};
use weft_lab::sctp::{INIT, INIT_ACK, init, init_ack, read};

/// The number of SCTP in the IP header.
const PROTOCOL: i32 = 132;

fn main() -> Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let served =
        std::env::vars().find_map(|(key, _)| key.strip_prefix("SERVE_SCTP_PORT_")?.parse().ok());
    match (arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice(), served) {
        (["porter"], Some(port)) => serve(port),
        (["connect", timeout, "--protocol=sctp", server], _) => {
            let seconds = timeout.trim_start_matches("--timeout=").trim_end_matches('s');
            connect(server.parse()?, Duration::from_secs(seconds.parse().context("the timeout")?))
        }
        _ => Err(Command::new("/bin/agnhost").args(arguments).exec().into()),
    }
}

/// Returns a raw socket, as a type that can receive into an ordinary buffer.
fn open() -> io::Result<UdpSocket> {
    Socket::new(Domain::IPV4, Type::RAW, Some(PROTOCOL.into())).map(UdpSocket::from)
}

fn serve(port: u16) -> Result<ExitCode> {
    let (socket, mut packet) = (open()?, [0; 128]);
    loop {
        let (_, client) = socket.recv_from(&mut packet)?;
        if let Some((INIT, source, _)) = read(&packet).filter(|(.., to)| *to == port) {
            // A rule may refuse the packet.
            let _ = socket.send_to(&init_ack(port, source), client);
        }
    }
}

fn connect(server: SocketAddr, timeout: Duration) -> Result<ExitCode> {
    let (socket, mut packet, deadline) = (open()?, [0; 128], Instant::now() + timeout);
    let own = u16::try_from(32_768 + std::process::id() % 28_000)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    while Instant::now() < deadline {
        socket.send_to(&init(own, server.port()), server)?;
        while socket.recv(&mut packet).is_ok() {
            if read(&packet) == Some((INIT_ACK, server.port(), own)) {
                return Ok(ExitCode::SUCCESS);
            }
        }
    }
    writeln!(io::stderr(), "TIMEOUT")?;
    Ok(ExitCode::FAILURE)
}
