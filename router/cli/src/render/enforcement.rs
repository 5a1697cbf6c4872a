//! The traffic that policies allowed and denied.

use weft_api::enforcement::{DirectionVerdict, DropCount, DroppedPacket, Explanation};

use super::{clean, width};

/// Renders `weft policy explain`.
pub(crate) fn explanation(answer: &Explanation) -> String {
    let line = |what: &str, verdict: &DirectionVerdict| {
        format!("{what:8} {:7} {}\n", verdict.verdict, clean(&verdict.reason))
    };
    format!(
        "{}\n{}{}",
        answer.verdict,
        line("egress", &answer.egress),
        line("ingress", &answer.ingress)
    )
}

/// Renders a line of `weft policy drops`. The time is in UTC.
pub(crate) fn dropped(packet: &DroppedPacket) -> String {
    let end = |address: &str, pod: &Option<String>, port: Option<u16>| {
        let port = port.map(|port| format!(" port {port}")).unwrap_or_default();
        match pod {
            Some(pod) => format!("{} ({}){port}", clean(pod), clean(address)),
            None => format!("{}{port}", clean(address)),
        }
    };
    let seconds = packet.time_ms / 1000 % 86_400;
    format!(
        "{:02}:{:02}:{:02}.{:03} {} {} -> {}: {}\n",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60,
        packet.time_ms % 1000,
        clean(&packet.protocol),
        end(&packet.source, &packet.source_pod, None),
        end(&packet.destination, &packet.destination_pod, packet.port),
        clean(&packet.reason),
    )
}

/// Returns the last part of `weft policy drops`: the number of packets that the data plane dropped,
/// by reason. Empty if it dropped none.
pub(crate) fn drop_counts(counts: &[DropCount]) -> String {
    if counts.is_empty() {
        return String::new();
    }
    let wide = width(counts.iter().map(|count| &count.reason), 0);
    let lines = counts.iter().map(|count| {
        let (reason, meaning) = (clean(&count.reason), clean(&count.meaning));
        format!("{:>10}  {reason:wide$}  {meaning}\n", count.packets)
    });
    format!("\nDropped by the data plane since the daemon started:\n{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_packet_is_shown_with_both_ends_and_the_reason() {
        let packet = DroppedPacket {
            sequence: 1,
            time_ms: 3_723_004,
            source: "10.32.0.1".into(),
            source_pod: Some("x/web".into()),
            destination: "192.0.2.9".into(),
            destination_pod: None,
            protocol: "TCP".into(),
            port: Some(443),
            reason: "isolated for egress by x/closed".into(),
        };
        assert_eq!(
            dropped(&packet),
            "01:02:03.004 TCP x/web (10.32.0.1) -> 192.0.2.9 port 443: isolated for egress by \
             x/closed\n"
        );
    }

    #[test]
    fn drop_counts_have_a_heading_and_a_meaning() {
        let count = |reason: &str, packets, meaning: &str| DropCount {
            normal: false,
            reason: reason.into(),
            packets,
            meaning: meaning.into(),
        };
        let counts = [count("vlan", 3, "a tag"), count("spoofed", 12, "another's address")];
        assert_eq!(
            drop_counts(&counts),
            "\nDropped by the data plane since the daemon started:\n\
             \x20        3  vlan     a tag\n        12  spoofed  another's address\n"
        );
        assert_eq!(drop_counts(&[]), "");
    }
}
