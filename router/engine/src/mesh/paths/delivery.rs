//! Notices that packets to a peer get lost although its replies to probes arrive.
//!
//! A relay cannot read packets, but it can recognise probes by their length, forward them, and drop everything else.
//! Therefore each reply also reports how many packets the peer is missing.

/// The balance at which a path counts as failed: after five packets that were lost in a row.
const LIMIT: i64 = 10;

/// The maximum increase of the balance by one report. At least two reports must show the loss, because packets that
/// overtake each other are missing for a moment.
const MAX_STEP: i64 = 6;

/// The packets to one peer: how many were sent, and how many are missing there.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The number of packets that had been sent at the last report.
    sent: u64,
    /// The number of missing packets in the last report.
    missing: u32,
    /// Twice the number of lost packets, less the number of those that arrived; never negative. It stays near zero
    /// while less than a third is lost.
    balance: i64,
}

impl Delivery {
    /// Forgets earlier losses, because packets now take another path.
    pub(super) fn restart(&mut self) {
        self.balance = 0;
    }

    /// Returns the numbers of sent and of lost packets between the last report and this one.
    pub(super) fn news(&self, sent: u64, missing: u32) -> (u64, u64) {
        (sent.saturating_sub(self.sent), missing.saturating_sub(self.missing).into())
    }

    /// Handles a report of the peer. `sent` is the number of packets sent so far, and `missing` the number of those
    /// under the current key that have not arrived, both without probes and replies. Returns whether the path has
    /// failed.
    pub(super) fn handle_report(&mut self, sent: u64, missing: u32) -> bool {
        let new = i64::try_from(sent.saturating_sub(self.sent)).unwrap_or(i64::MAX);
        let lost = i64::from(missing) - i64::from(self.missing);
        (self.sent, self.missing) = (sent, missing);
        let arrived = new.saturating_sub(lost).max(0);
        let step = (2 * lost).saturating_sub(arrived).min(MAX_STEP);
        self.balance = self.balance.saturating_add(step).max(0);
        let has_failed = self.balance >= LIMIT;
        if has_failed {
            self.balance = 0;
        }
        has_failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `each` packets before each report, of which `lost` are lost. Returns the number of reports until the path
    /// counts as failed, if there are at most 1,000.
    fn reports_until_failure(each: u64, lost: u32) -> Option<u32> {
        let mut delivery = Delivery::default();
        assert!(!delivery.handle_report(1_000_000, 1_000), "earlier losses do not count twice");
        delivery.restart();
        (1..=1_000_u32)
            .find(|n| delivery.handle_report(1_000_000 + each * u64::from(*n), 1_000 + lost * n))
    }

    #[test]
    fn loss_of_most_packets_is_noticed_after_a_few() {
        for (each, lost, reports) in [(1, 1, 5), (2, 2, 3), (3, 3, 2), (100, 100, 2), (9, 6, 2)] {
            assert_eq!(reports_until_failure(each, lost), Some(reports), "{lost} of {each}");
        }
    }

    #[test]
    fn usual_loss_does_not_fail_the_path() {
        for (each, lost) in [(0, 0), (3, 0), (3, 1), (10, 3), (10_000, 3_000)] {
            assert_eq!(reports_until_failure(each, lost), None, "{lost} of {each}");
        }
    }

    #[test]
    fn late_packets_and_key_changes_do_not_count_as_loss() {
        let mut delivery = Delivery::default();
        for n in 1..100 {
            // All packets before every other report are late.
            let missing = if n % 2 == 0 { 50 } else { 0 };
            assert!(!delivery.handle_report(50 * n, missing));
        }
        // With a new key, the peer counts from zero.
        assert!(!delivery.handle_report(5_000, 3));
        assert!(!delivery.handle_report(5_010, 0));
    }
}
