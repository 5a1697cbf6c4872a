//! The table of this node's connections.

use weft_api::status::{Connection, Direction};

use super::super::{address_key, clean, name, width};
use super::ADDRESS_WIDTH;

/// The width of the state column; the longest state is `established`.
const STATE_WIDTH: usize = 11;

/// Renders `weft status connections`: one line per connection, sorted by address.
pub(crate) fn connections(connections: &[Connection]) -> String {
    let mut sorted: Vec<_> = connections.iter().collect();
    sorted.sort_by_key(|row| (address_key(&row.address), row.direction, row.state));
    let addresses: Vec<_> = sorted.iter().map(|row| clean(&row.address)).collect();
    let address_width = width(&addresses, ADDRESS_WIDTH);
    let cells: Vec<_> = connections.iter().map(path_cells).collect();
    let widths = [0, 1, 2].map(|column| width(cells.iter().map(|row| &row[column]), 0));
    let mut text = String::new();
    for (row, address) in sorted.into_iter().zip(addresses) {
        let line = format!(
            "{} {address:address_width$} {:STATE_WIDTH$} {}",
            arrow(row.direction),
            row.state,
            info(row, widths),
        );
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Returns the arrow for a direction, as seen from this node.
pub(super) fn arrow(direction: Direction) -> &'static str {
    match direction {
        Direction::Out => "->",
        Direction::In => "<-",
        Direction::Unknown => "--",
    }
}

/// Returns the cipher, the transport and the path of a connection.
fn path_cells(row: &Connection) -> [String; 3] {
    let path = row.path.map(|path| match &row.via {
        Some(via) => format!("{path} via {}", name(via, "")),
        None => path.to_string(),
    });
    let transport = row.transport.map(|it| it.to_string());
    [row.cipher.as_deref().map(clean), transport, path].map(Option::unwrap_or_default)
}

/// Returns the columns after the state: path, peer and quality, or the reason of a failure.
fn info(row: &Connection, widths: [usize; 3]) -> String {
    let mut words = Vec::new();
    if let Some(peer) = &row.peer {
        // A column that is empty in all rows is omitted.
        let cells = path_cells(row).into_iter().zip(widths).filter(|(_, width)| *width > 0);
        words.extend(cells.map(|(text, width)| format!("{text:width$}")));
        words.push(name(peer, row.nickname.as_deref().unwrap_or_default()));
    }
    words.extend(row.mtu.map(|mtu| format!("mtu={mtu}")));
    words.extend(row.rtt_us.map(|rtt| format!("rtt={}", duration(rtt))));
    words.extend(row.detail.as_deref().map(clean));
    words.join(" ")
}

/// Formats microseconds with about three digits: `412us`, `12.3ms`, `1.2s`.
fn duration(microseconds: u64) -> String {
    let (us, tenth_of_ms, tenth_of_s) = (microseconds, microseconds / 100, microseconds / 100_000);
    match microseconds {
        0..1_000 => format!("{us}us"),
        1_000..1_000_000 => format!("{}.{}ms", tenth_of_ms / 10, tenth_of_ms % 10),
        _ => format!("{}.{}s", tenth_of_s / 10, tenth_of_s % 10),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use weft_api::status::ConnectionState;

    use super::super::super::example::{H1, H2, H3};
    use weft_api::states::{Carrier, PathKind};

    use super::*;

    fn live(direction: Direction, address: &str, peer: &str, nickname: &str) -> Connection {
        Connection {
            direction,
            address: address.into(),
            state: ConnectionState::Established,
            peer: Some(peer.into()),
            nickname: Some(nickname.into()),
            transport: Some(Carrier::Udp),
            path: Some(PathKind::Direct),
            via: None,
            cipher: Some("chacha20-poly1305".into()),
            mtu: Some(1404),
            offload: None,
            loss_percent: None,
            rtt_us: Some(412),
            detail: None,
            faults: Default::default(),
            quarantine_s: None,
        }
    }

    fn dead(address: &str, state: ConnectionState, detail: Option<&str>) -> Connection {
        Connection {
            direction: Direction::Out,
            address: address.into(),
            state,
            peer: None,
            nickname: None,
            transport: None,
            path: None,
            via: None,
            cipher: None,
            mtu: None,
            offload: None,
            loss_percent: None,
            rtt_us: None,
            detail: detail.map(str::to_owned),
            faults: Default::default(),
            quarantine_s: None,
        }
    }

    /// Returns one connection in each state.
    pub(in crate::render) fn example() -> Vec<Connection> {
        let mut relayed = live(Direction::Out, "10.99.0.3:6783", H3, "h3");
        relayed.path = Some(PathKind::Relay);
        relayed.via = Some(H2.into());
        relayed.rtt_us = Some(12_345);
        let mut pending = live(Direction::In, "10.99.0.12:40112", H1, "");
        pending.state = ConnectionState::Pending;
        pending.mtu = None;
        pending.rtt_us = None;
        vec![
            dead("h9", ConnectionState::Connecting, None),
            dead(
                "10.99.0.15:6783",
                ConnectionState::Failed,
                Some("connection refused, retry: 2026-08-06 18:55:38 UTC"),
            ),
            dead("10.99.0.14:6783", ConnectionState::Retrying, Some("no route to host")),
            pending,
            relayed,
            live(Direction::In, "10.99.0.2:33866", H2, "h2"),
        ]
    }

    pub(in crate::render) const EXAMPLE: &str = "\
<- 10.99.0.2:33866       established chacha20-poly1305 udp direct               b1b2c3d4e5(h2) mtu=1404 rtt=412us
-> 10.99.0.3:6783        established chacha20-poly1305 udp relay via b1b2c3d4e5 c1b2c3d4e5(h3) mtu=1404 rtt=12.3ms
<- 10.99.0.12:40112      pending     chacha20-poly1305 udp direct               a1b2c3d4e5
-> 10.99.0.14:6783       retrying    no route to host
-> 10.99.0.15:6783       failed      connection refused, retry: 2026-08-06 18:55:38 UTC
-> h9                    connecting
";

    #[test]
    fn all_states_are_shown() {
        assert_eq!(connections(&example()), EXAMPLE);
    }

    #[test]
    fn rows_are_sorted() {
        let mut reversed = example();
        reversed.reverse();
        assert_eq!(connections(&reversed), EXAMPLE);
    }

    #[test]
    fn long_address_widens_its_column() {
        let rows = [
            dead(
                "[2001:db8:1111:2222:3333:4444:5555:6666]:6783",
                ConnectionState::Connecting,
                None,
            ),
            dead("h9", ConnectionState::Failed, Some("no such host")),
        ];
        let expected = "\
-> [2001:db8:1111:2222:3333:4444:5555:6666]:6783 connecting
-> h9                                            failed      no such host
";
        assert_eq!(connections(&rows), expected);
    }

    #[test]
    fn no_connections_give_an_empty_table() {
        assert_eq!(connections(&[]), "");
    }

    #[test]
    fn round_trip_times_have_three_digits() {
        let shown: Vec<_> = [0, 999, 1_000, 99_950, 999_999, 1_000_000, 61_500_000]
            .into_iter()
            .map(duration)
            .collect();
        assert_eq!(shown, ["0us", "999us", "1.0ms", "99.9ms", "999.9ms", "1.0s", "61.5s"]);
    }
}
