//! The byte of an IP header with DSCP and ECN, and its way across the tunnel (RFC 6040).

use weft_forwarding::ETHERNET_LEN;

use crate::DropReason;
use crate::frame::{ethertype, part};
use crate::offload::checksum::replaced;

/// The bits of ECN, and their values (RFC 3168, section 5).
pub const ECN_BITS: u8 = 0b11;
const NOT_ECT: u8 = 0b00;
const ECT_1: u8 = 0b01;
const ECT_0: u8 = 0b10;
pub(crate) const CE: u8 = 0b11;

/// Returns the byte of a frame. It is 0 for other protocols than IP.
pub(crate) fn tos(frame: &[u8]) -> u8 {
    let Some([high, low, first, second]) = part(frame, ETHERNET_LEN - 2) else { return 0 };
    match u16::from_be_bytes([high, low]) {
        ethertype::IPV4 => second,
        ethertype::IPV6 => first << 4 | second >> 4,
        _ => 0,
    }
}

/// Passes a router's mark from the outer header to a frame (RFC 6040, section 4.2).
///
/// # Errors
/// The mark reports congestion, and the frame's sender understands only loss.
#[inline]
pub(crate) fn inherit(frame: &mut [u8], outer: u8) -> Result<(), DropReason> {
    // Only CE and ECT(1) can change anything.
    if outer & ECT_1 == 0 {
        return Ok(());
    }
    match (tos(frame) & ECN_BITS, outer & ECN_BITS) {
        (NOT_ECT, CE) => return Err(DropReason::Congestion),
        (ECT_0, mark) | (ECT_1, mark @ CE) => set(frame, mark),
        _ => {}
    }
    Ok(())
}

fn set(frame: &mut [u8], mark: u8) {
    let is_ipv4 = part(frame, ETHERNET_LEN - 2) == Some(ethertype::IPV4.to_be_bytes());
    let header = frame.get_mut(ETHERNET_LEN..).and_then(|it| it.first_chunk_mut::<12>());
    let Some([first, second, .., high, low]) = header else { return };
    if !is_ipv4 {
        *second = *second & !(ECN_BITS << 4) | mark << 4;
        return;
    }
    let old = u16::from_be_bytes([*first, *second]);
    *second = *second & !ECN_BITS | mark;
    let sum =
        replaced(!u16::from_be_bytes([*high, *low]), old, u16::from_be_bytes([*first, *second]));
    [*high, *low] = (!sum).to_be_bytes();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offload::checksum::sum;

    fn frame(is_ipv4: bool, tos: u8) -> Vec<u8> {
        let mut header = [7; 40];
        if is_ipv4 {
            [header[0], header[1], header[10], header[11]] = [0x45, tos, 0, 0];
            [header[10], header[11]] = (!sum(&header[..20], 0)).to_be_bytes();
        } else {
            [header[0], header[1]] = [0x60 | tos >> 4, tos << 4 | 9];
        }
        [&[2; 12][..], if is_ipv4 { &[8, 0] } else { &[0x86, 0xdd] }, &header].concat()
    }

    #[test]
    fn marks_follow_figure_4_of_rfc_6040() {
        let order = [NOT_ECT, ECT_0, ECT_1, CE];
        let table = [
            [Some(NOT_ECT), Some(NOT_ECT), Some(NOT_ECT), None],
            [Some(ECT_0), Some(ECT_0), Some(ECT_1), Some(CE)],
            [Some(ECT_1), Some(ECT_1), Some(ECT_1), Some(CE)],
            [Some(CE); 4],
        ];
        for is_ipv4 in [true, false] {
            for (inner, row) in order.into_iter().zip(table) {
                for (outer, expected) in order.into_iter().zip(row) {
                    let mut arrived = frame(is_ipv4, 0xb8 | inner);
                    assert_eq!(tos(&arrived), 0xb8 | inner);
                    let result = inherit(&mut arrived, 0x20 | outer).ok().map(|()| arrived);
                    assert_eq!(
                        result,
                        expected.map(|mark| frame(is_ipv4, 0xb8 | mark)),
                        "{inner} in {outer}"
                    );
                }
            }
        }
    }
}
