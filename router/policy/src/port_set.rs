//! Sets of protocols and ports, as a preview of changes shows them.

use std::fmt;

use crate::Protocol;

/// A set of protocols and ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports {
    /// Ranges of ports, which are sorted and do not touch.
    ranges: Vec<(Protocol, u16, u16)>,
    /// Whether it includes the protocols without ports.
    pub(crate) others: bool,
}

impl Ports {
    /// Returns whether it contains nothing.
    fn is_empty(&self) -> bool {
        self.ranges.is_empty() && !self.others
    }

    /// Adds a range that follows all present ones.
    pub(crate) fn push(&mut self, protocol: Protocol, first: u16, last: u16) {
        match self.ranges.last_mut() {
            Some((of, _, end)) if *of == protocol && end.checked_add(1) == Some(first) => {
                *end = last
            }
            _ => self.ranges.push((protocol, first, last)),
        }
    }

    /// Returns the ports that it does not contain.
    fn rest(&self) -> Self {
        let mut rest = Self::default();
        for protocol in Protocol::ALL {
            let mut next = Some(1);
            for (_, first, last) in self.ranges.iter().filter(|(of, ..)| *of == protocol) {
                rest.ranges.extend(
                    next.filter(|next| next < first).map(|next| (protocol, next, first - 1)),
                );
                next = last.checked_add(1);
            }
            rest.ranges.extend(next.map(|next| (protocol, next, u16::MAX)));
        }
        rest
    }
}

impl fmt::Display for Ports {
    /// Writes `TCP/80, UDP/53-54`, `everything` or `everything but TCP/80`. Protocols without ports are allowed only together
    /// with all ports, so they change only as a part of everything.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.others {
            let rest = self.rest();
            return if rest.is_empty() {
                f.write_str("everything")
            } else {
                write!(f, "everything but {rest}")
            };
        }
        let texts = self.ranges.iter().map(|range| match range {
            (protocol, 1, u16::MAX) => protocol.to_string(),
            (protocol, first, last) if first == last => format!("{protocol}/{first}"),
            (protocol, first, last) => format!("{protocol}/{first}-{last}"),
        });
        f.write_str(&texts.collect::<Vec<_>>().join(", "))
    }
}
