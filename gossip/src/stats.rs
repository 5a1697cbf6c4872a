//! Counters of a node. They never decrease.

/// The counters of a [`crate::Node`] since it was created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Messages passed to [`crate::Node::handle_message`].
    pub messages_received: u64,
    /// Messages returned by [`crate::Node::poll_transmit`].
    pub messages_sent: u64,
    /// The length of those messages in bytes.
    pub bytes_sent: u64,
    /// Messages that were refused completely because they were too long, malformed, in violation of the protocol, or
    /// not from a neighbour.
    pub messages_refused: u64,
    /// Messages of an unknown type, which are ignored.
    pub messages_unknown: u64,
    /// Records of other nodes that were stored.
    pub records_merged: u64,
    /// Received records that were already known. If this is high compared with `records_merged`, pushes are redundant.
    pub records_stale: u64,
    /// Records that were malformed, exceeded a limit or had an invalid signature. Their sender is faulty or hostile.
    pub records_refused: u64,
    /// Records that did not fit into the store ([`crate::limits`]).
    pub records_no_room: u64,
    /// Records of origins that changed their records too fast.
    pub records_too_fast: u64,
    /// Origins whose records were dropped because the store was full.
    pub origins_dropped: u64,
    /// Replies that were shortened because the neighbour requested too much.
    pub replies_shortened: u64,
    /// Records with a valid signature but invalid content. They are not used, but passed on.
    pub records_quarantined: u64,
    /// Received records of an unknown kind.
    pub records_unknown_kind: u64,
    /// Origins that were synchronised from the start, because two nodes had equal watermarks but different records.
    pub repairs: u64,
    /// Rounds of anti-entropy that found no difference.
    pub rounds_equal: u64,
    /// Rounds of anti-entropy that found a difference.
    pub rounds_different: u64,
    /// Records of this node that others had and its own disk had lost.
    pub rollbacks: u64,
}
