//! Orders that are carried out outside of the engine: writes to disk, changes of the host, and changes of the rules in
//! the kernel.

/// The orders of one kind, and what waits for them.
///
/// Each order has a token, and includes all earlier ones. So its result counts for them too.
#[derive(Debug)]
pub(super) struct Orders<W> {
    /// The token of the last order.
    last: u64,
    /// The token of the last order that was carried out.
    done: u64,
    /// The waiting items, each with the token of its order.
    waiting: Vec<(u64, W)>,
}

impl<W> Default for Orders<W> {
    fn default() -> Self {
        Self { last: 0, done: 0, waiting: Vec::new() }
    }
}

impl<W> Orders<W> {
    /// Starts an order, and returns its token.
    pub(super) fn start(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Records an order whose token was assigned elsewhere. Tokens must not decrease.
    pub(super) fn started(&mut self, token: u64) {
        self.last = self.last.max(token);
    }

    /// Returns the token of the last order.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns whether an order has not been carried out yet.
    pub(super) fn in_flight(&self) -> bool {
        self.done < self.last
    }

    /// Returns whether the order with this token was carried out.
    pub(super) fn is_done(&self, token: u64) -> bool {
        token <= self.done
    }

    /// Lets `waiter` wait for the order with this token. Returns it if the order was already carried out.
    #[must_use = "nothing else handles a waiter that need not wait"]
    pub(super) fn wait_for(&mut self, token: u64, waiter: W) -> Option<W> {
        if self.is_done(token) {
            return Some(waiter);
        }
        self.waiting.push((token, waiter));
        None
    }

    /// Lets `waiter` wait for all orders so far. Returns it if they were already carried out.
    #[must_use = "nothing else handles a waiter that need not wait"]
    pub(super) fn wait(&mut self, waiter: W) -> Option<W> {
        self.wait_for(self.last, waiter)
    }

    /// Handles the completion of an order. Returns what waited for it or an earlier one.
    pub(super) fn finish(&mut self, token: u64) -> Vec<W> {
        self.done = self.done.max(token);
        self.fail(token)
    }

    /// Handles the failure of an order, which is tried again. Returns what waited for it or an earlier one.
    pub(super) fn fail(&mut self, token: u64) -> Vec<W> {
        self.waiting.extract_if(.., |(awaited, _)| *awaited <= token).map(|(_, w)| w).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_of_an_order_counts_for_earlier_ones() {
        let mut orders = Orders::default();
        assert_eq!(orders.wait("nothing to wait for"), Some("nothing to wait for"));
        let first = orders.start();
        assert_eq!(orders.wait("first"), None);
        let second = orders.start();
        assert_eq!(orders.wait("second"), None);
        orders.start();
        assert_eq!(orders.wait("third"), None);
        assert_eq!(orders.finish(second), ["first", "second"]);
        assert!(orders.in_flight());
        assert_eq!(orders.wait_for(first, "late"), Some("late"));
        // Results may arrive in another order, or twice.
        assert!(orders.finish(first).is_empty());
        assert_eq!(orders.finish(orders.last()), ["third"]);
        assert!(!orders.in_flight());
    }

    #[test]
    fn failed_order_stays_in_flight() {
        let mut orders = Orders::default();
        let token = orders.start();
        assert_eq!(orders.wait("refused"), None);
        assert_eq!(orders.fail(token), ["refused"]);
        assert!(orders.in_flight());
        assert_eq!(orders.wait("patient"), None);
        assert_eq!(orders.finish(token), ["patient"]);
    }

    #[test]
    fn orders_of_others_are_awaited_too() {
        let mut orders = Orders::default();
        orders.started(7);
        assert_eq!(orders.wait("write"), None);
        assert!(orders.finish(6).is_empty());
        assert_eq!(orders.finish(7), ["write"]);
    }
}
