//! The workers' checks, without devices, for [`crate::fuzzing`].

use std::time::Duration;

use weft_forwarding::ShortId;

use super::form::Form;
use super::ingress::{check_frame, open};
use super::payload::Payload;
use super::relay::SharedFragments;
use crate::Tables;
use crate::counters::Drops;
use crate::offload::VnetHeader;
use crate::relay::RelayHeader;
use crate::tables::Session;

/// Returns whether a packet from the network can be opened.
pub(crate) fn open_packet(packet: &mut [u8], tables: &Tables) -> bool {
    open(packet, tables).is_ok()
}

/// Returns what the receiver makes of a frame in its shortest form.
pub(crate) fn carried(header: VnetHeader, frame: &[u8]) -> Option<Vec<u8>> {
    let form = Form::shortest(frame);
    let mut packet = vec![0; form.packet_len(frame.len())];
    form.write(&mut packet, frame.len(), |place| {
        place.copy_from_slice(frame);
        Some(header)
    })?;
    PayloadReader::default().parse(&mut packet, 0).map(|it| it.to_vec())
}

/// The fragments that one neighbour sent.
#[derive(Default)]
pub(crate) struct PayloadReader(SharedFragments);

impl PayloadReader {
    /// Returns the frame, with its virtio-net header, in an opened packet. Adds fragments to the reassembly.
    /// `number` is the time of arrival in seconds.
    pub(crate) fn parse<'a>(&self, packet: &'a mut [u8], number: u64) -> Option<&'a mut [u8]> {
        match Payload::parse(packet) {
            Ok(Payload::Frame(frame)) => Some(frame),
            Ok(Payload::Relay(body)) => {
                if let Some((header, fragment)) = RelayHeader::parse(body) {
                    let (neighbour, now) = (ShortId::default(), Duration::from_secs(number));
                    let mut drops = Drops::default();
                    let datagram = self.0.join(neighbour, &header, fragment, now, &mut drops);
                    assert!(
                        datagram.is_none_or(|datagram| datagram.len() >= fragment.len()),
                        "a fragment was lost"
                    );
                }
                None
            }
            _ => None,
        }
    }
}

/// Returns whether a frame's checksum is partial, and the destination MAC address with which it arrived. Returns `None`
/// if the frame is dropped.
pub(crate) fn check(
    frame: &mut [u8],
    session: &Session,
    tables: &Tables,
) -> Option<(bool, [u8; 6])> {
    check_frame(frame, session, tables)
        .ok()
        .map(|checked| (checked.partial_checksum, checked.destination))
}
