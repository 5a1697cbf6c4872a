//! The first two packets of SCTP (RFC 9260, 3.1, 3.3.2 and 3.3.3), for raw sockets. The kernel may not support the protocol.

/// The type of the chunk INIT.
pub const INIT: u8 = 1;
/// The type of the chunk INIT ACK.
pub const INIT_ACK: u8 = 2;

/// The tag that both ends choose.
const TAG: u32 = 7;

/// Returns a packet that opens an association.
pub fn init(source: u16, destination: u16) -> Vec<u8> {
    packet(INIT, 0, source, destination)
}

/// Returns the reply to such a packet, without a cookie.
pub fn init_ack(source: u16, destination: u16) -> Vec<u8> {
    packet(INIT_ACK, TAG, source, destination)
}

/// Returns the type of the first chunk, the source port and the destination port of an IPv4 packet.
pub fn read(packet: &[u8]) -> Option<(u8, u16, u16)> {
    let [a, b, c, d, .., chunk] =
        *packet.get(usize::from(packet.first()? & 15) * 4..)?.first_chunk::<13>()?;
    Some((chunk, u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
}

fn packet(chunk: u8, verification: u32, source: u16, destination: u16) -> Vec<u8> {
    let mut packet = Vec::with_capacity(32);
    packet.extend(source.to_be_bytes());
    packet.extend(destination.to_be_bytes());
    packet.extend(verification.to_be_bytes());
    packet.extend([0; 4]); // checksum
    packet.extend([chunk, 0, 0, 20]); // no flags, 20 bytes
    packet.extend(TAG.to_be_bytes());
    packet.extend(65_536_u32.to_be_bytes()); // window
    packet.extend([0, 1, 0, 1]); // streams out and in
    packet.extend(7_u32.to_be_bytes()); // first sequence number
    let checksum = crc32c(&packet).to_le_bytes();
    packet.splice(8..12, checksum);
    packet
}

/// Returns the SCTP checksum (RFC 9260, appendix A).
fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ 0x82f6_3b78 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), |crc, _| step(crc)))
}
