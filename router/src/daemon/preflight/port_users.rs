//! Finds the sockets and the process that use a port.

use std::fs;

/// Returns the sockets that wait for packets at a port. `tables` are the files of `/proc/net` to search.
pub(super) fn sockets_at(port: u16, tables: &[&str]) -> Vec<String> {
    let tables = tables.iter().map(|table| format!("/proc/thread-self/net/{table}"));
    let tables: String = tables.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let inodes = tables.lines().filter_map(|line| inode_at(line, port));
    inodes.map(|inode| format!("socket:[{inode}]")).collect()
}

/// Returns the ID and the name of a process with such a socket.
pub(super) fn process_at(port: u16, tables: &[&str]) -> Option<(u32, String)> {
    let sockets = sockets_at(port, tables);
    let has_socket = |id: u32| {
        let files = fs::read_dir(format!("/proc/{id}/fd")).ok()?.flatten();
        let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        targets
            .any(|target| sockets.iter().any(|socket| target.as_os_str() == socket.as_str()))
            .then_some(id)
    };
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let id = processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .find_map(has_socket)?;
    let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
    Some((id, name.trim().escape_debug().to_string()))
}

/// Returns the inode of the socket in a line of `/proc/net/udp`, if it uses this port and waits for packets.
fn inode_at(line: &str, port: u16) -> Option<&str> {
    let mut fields = line.split_whitespace();
    let (_, local) = fields.nth(1)?.rsplit_once(':')?;
    // The states of a listening TCP socket and of an unconnected UDP socket.
    let is_open = fields.nth(1).is_some_and(|state| state == "0A" || state == "07");
    (is_open && u16::from_str_radix(local, 16) == Ok(port)).then(|| fields.nth(5))?
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn process_that_uses_a_port_is_found() {
        let udp = UdpSocket::bind("[::]:0").unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        for (port, tables) in [
            (udp.local_addr().unwrap().port(), ["udp", "udp6"]),
            (tcp.local_addr().unwrap().port(), ["tcp", "tcp6"]),
        ] {
            let (id, name) = process_at(port, &tables).unwrap();
            assert_eq!(id, std::process::id());
            assert!(!name.is_empty());
        }
        assert_eq!(process_at(0, &["udp", "udp6"]), None);
    }
}
