use proptest::prelude::*;

use super::*;
use crate::offload::testing::Flow;
use crate::worker::fuzzing::carried;
use crate::worker::payload::Payload;

/// Returns a frame with 100 bytes of payload and a partial checksum, whose MAC addresses follow from its IP addresses.
fn frame_of(flow: Flow) -> Vec<u8> {
    let (_, mut frame) = flow.gso_frame(100, 100);
    if frame[12] == 0x86 {
        let mac = |at| mac_for(IpAddr::from(part::<16>(&frame, at).unwrap())).octets();
        let macs = [mac(38), mac(22)].concat();
        frame[..12].copy_from_slice(&macs);
    }
    frame
}

fn parse(plaintext: &[u8]) -> Result<Vec<u8>, DropReason> {
    let mut packet = [&[0xaa; HEADER_LEN], plaintext, &[0xbb; TAG_LEN]].concat();
    match Payload::parse(&mut packet)? {
        Payload::Frame(with_header) => Ok(with_header.to_vec()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn packet_has_only_the_mac_addresses_that_do_not_follow_from_the_ip_addresses() {
    for flow in Flow::all() {
        for (changed, overhead) in [(None, 32), (Some(11), 38), (Some(6), 38), (Some(5), 44)] {
            let mut frame = frame_of(flow);
            changed.inspect(|at| frame[*at] ^= 4);
            let len = Form::shortest(&frame).packet_len(frame.len());
            assert_eq!(len - (frame.len() - ETHERNET_LEN), overhead, "{flow:?}, {changed:?}");
            for header in [COMPLETE, flow.partial_checksum_header()] {
                assert_eq!(carried(header, &frame), Some([&header[..], &frame].concat()));
            }
        }
    }
}

/// The bytes are those of the protocol's page, so that a change of both ends cannot go unnoticed.
#[test]
fn compact_form_is_read_as_specified() {
    let (four, six) = (frame_of(Flow::UDP4), frame_of(Flow::TCP6));
    let plaintext = |kind, frame: &[u8], macs: &[u8]| [&[kind], &frame[15..], macs].concat();
    assert_eq!(parse(&plaintext(0x45, &four, &[])), Ok([&COMPLETE[..], &four].concat()));
    let partial = [&Flow::UDP4.partial_checksum_header()[..], &four[..6], &[2; 6], &four[12..]];
    assert_eq!(parse(&plaintext(0x95, &four, &[2; 6])), Ok(partial.concat()));
    let macs = [[4; 6], [2; 6]].concat();
    let both = [&Flow::TCP6.partial_checksum_header()[..], &macs, &six[12..]];
    assert_eq!(parse(&plaintext(0xf0, &six, &macs)), Ok(both.concat()));
}

#[test]
fn frames_without_a_fitting_ip_header_stay_whole() {
    let frame = frame_of(Flow::UDP4);
    let with = |at: usize, bytes: &[u8]| [&frame[..at], bytes, &frame[at + bytes.len()..]].concat();
    for other in
        [with(12, &[8, 6]), with(12, &[0x86, 0xdd]), with(14, &[0x55]), frame[..33].to_vec()]
    {
        assert_eq!(Form::shortest(&other), Form::Whole);
        assert_eq!(carried(COMPLETE, &other), Some([&COMPLETE[..], &other].concat()));
    }
}

#[test]
fn impossible_compact_packets_are_dropped_with_a_reason() {
    let short = [(0x45, 19), (0x85, 25), (0xc5, 31), (0xc5, 1), (0x60, 39), (0xe0, 51)];
    for (kind, len) in short {
        assert_eq!(parse(&vec![kind; len]), Err(DropReason::Malformed), "{kind:x}");
    }
    // ICMP has no partial checksum.
    let mut packet = frame_of(Flow::UDP4).split_off(ETHERNET_LEN);
    (packet[0], packet[9]) = (0x55, 1);
    assert_eq!(parse(&packet), Err(DropReason::Offload));
}

proptest! {
    #[test]
    fn any_frame_arrives_unchanged(
        flow in prop::sample::select(Flow::all()),
        changes in prop::collection::vec((0..60_usize, any::<u8>()), 0..4),
        len in 0..250_usize,
    ) {
        let mut frame = frame_of(flow);
        changes.into_iter().for_each(|(at, byte)| frame[at] = byte);
        frame.resize(len, 7);
        prop_assert_eq!(carried(COMPLETE, &frame), Some([&COMPLETE[..], &frame].concat()));
    }
}
