//! The program of the Kubernetes lab's Pods. `scripts/kube-lab` compiles it with rustc alone.
//!
//! `netexec --http-port=PORT` answers every HTTP request with the client's address. Other arguments make it wait.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};

fn main() -> io::Result<()> {
    let port = std::env::args().find_map(|it| it.strip_prefix("--http-port=")?.parse::<u16>().ok());
    if let Some(port) = port {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))?;
        writeln!(io::stdout(), "listening on port {port}")?;
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || answer(stream));
        }
    }
    loop {
        std::thread::park();
    }
}

fn answer(mut stream: TcpStream) -> io::Result<()> {
    let client = stream.peer_addr()?;
    let client = SocketAddr::new(client.ip().to_canonical(), client.port());
    let mut request = BufReader::new(&stream);
    // A client that begins with TLS gets its answer at once.
    let lines = if request.fill_buf()?.first() == Some(&22) { 0 } else { usize::MAX };
    request
        .lines()
        .take(lines)
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .for_each(drop);
    stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{client}").as_bytes())
}
