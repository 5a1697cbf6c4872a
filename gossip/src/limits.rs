//! The limits of this crate and their reasons. [`crate::Stats`] counts how often one is reached.

use std::time::Duration;

use weft_rate::Rate;

/// The maximum length of a message, in bytes. All messages of a link share one QUIC stream, so this also limits how
/// long a small message waits behind a large one.
pub const MAX_MESSAGE: usize = 64 * 1024;

/// The maximum length of a message's records, in bytes: [`MAX_MESSAGE`] minus room for the other fields.
pub(crate) const MESSAGE_BUDGET: usize = MAX_MESSAGE - 4 * 1024;

/// The maximum number of messages in reply to one request. The next round sends the rest. This limits the work and
/// memory that a request can cause. It is enough for [`MAX_ORIGIN_BYTES`].
pub(crate) const MAX_REPLY_MESSAGES: usize = 72;

/// The maximum length of a key's name, in bytes. This version uses empty names, and two bytes for the numbers of
/// objects and Pods.
pub const MAX_NAME: usize = 64;

/// The maximum length of a record's value, in bytes. The largest values are acknowledgements of removals, because they
/// contain a whole ownership record. One record must fit into a message.
pub const MAX_VALUE: usize = 56 * 1024;

/// The maximum number of keys of one origin, tombstones included: [`MAX_OBJECTS`], [`MAX_PODS`] and the kinds that have
/// one record each.
pub const MAX_RECORDS_PER_ORIGIN: usize = 8192;

/// The maximum length of one origin's live records before any removal, in bytes. The reply to one request can carry all of them, so an
/// origin can always be repaired.
pub const MAX_ORIGIN_BYTES: usize = 4 * 1024 * 1024;

/// The maximum length of an authority's statements, in bytes. It is enough for about 60,000 removals.
pub(crate) const MAX_STATEMENT_BYTES: usize = MAX_STORE_BYTES / 4;

/// The number of transfers that each removal adds to the limits of every origin, and the length of one in bytes. The heir
/// closes the removed node's ledger, and grants its ranges again.
pub(crate) const TRANSFERS_PER_REMOVAL: usize = 4;
pub(crate) const TRANSFER_BYTES: usize = 256;

/// The number of removed nodes whose records are kept, so that operators still see their nicknames.
pub(crate) const REMEMBERED_REMOVALS: usize = 64;

/// The number of recent orders and revocations with which a new link begins. A comparison brings the others.
pub(crate) const URGENT_STATEMENTS: usize = 64;

/// The rate at which an origin may change its records, in bytes. The burst is enough to replace all of them. The rate is enough to
/// replace 250 Pods every two seconds, or 1,000 policies every 20 seconds. It limits the work, the traffic and the disk
/// writes that one member causes at others.
pub(crate) const CHANGES: Rate = Rate { per_second: 64 * 1024, burst: 2 * MAX_ORIGIN_BYTES as u64 };

/// The length that a shorter record counts for in [`CHANGES`], in bytes. Each record costs a signature check, and
/// perhaps a new set of routes or policies.
pub(crate) const MIN_CHANGE: usize = 1024;

/// The time for which operators are warned of an origin that exceeded a limit.
pub(crate) const REFUSALS_TIME: Duration = Duration::from_secs(600);

/// The rate at which a neighbour receives the records that it lacks, in bytes. The burst is enough for all records that a node can
/// have. After that, an honest neighbour lacks only what has changed since the last comparison.
pub(crate) const REPLIES: Rate = Rate { per_second: 1024 * 1024, burst: MAX_STORE_BYTES as u64 };

/// The maximum length of an object's body, in bytes. This is enough for 500 rules with an address block each. The
/// object with its metadata fits into [`MAX_VALUE`].
pub const MAX_OBJECT: usize = 32 * 1024;

/// The maximum number of objects of one writer, deletions included.
pub const MAX_OBJECTS: u16 = 4096;

/// The maximum length of one writer's objects, in bytes. The rest of [`MAX_ORIGIN_BYTES`] is for its Pods.
pub const MAX_OBJECT_BYTES: usize = 2 * 1024 * 1024;

/// The maximum number of Pods that one node publishes: four times what Kubernetes calls large.
pub const MAX_PODS: u16 = 1024;

/// The maximum length of a Pod's record, in bytes. It is more than the labels of any real Pod need; most use 200 bytes.
pub const MAX_POD: usize = 8 * 1024;

/// The maximum number of labels, and of named ports, of one Pod.
pub(crate) const MAX_POD_ENTRIES: usize = 256;

/// The maximum number of addresses of one Pod: one of each family for each interface.
pub(crate) const MAX_POD_ADDRESSES: usize = 16;

/// The maximum number of multicast groups that one node announces. A node whose Pods joined more receives all groups. A
/// Pod joins a few, and the Pods of a node mostly the same ones.
pub const MAX_GROUPS: usize = 256;

/// The maximum number of prefixes that one node announces. They fit into [`MAX_VALUE`].
pub const MAX_PREFIXES: usize = 1024;

/// The maximum number of its host's own networks that an exposed node announces.
pub(crate) const MAX_EXPOSED_NETWORKS: usize = 16;

/// The maximum number of URLs at which a node accepts streams, and the maximum length of each in bytes.
pub(crate) const MAX_LISTENER_URLS: usize = 3;
pub(crate) const MAX_URL: usize = 300;

/// The maximum number of codes of problems that a node reports, and the maximum length of each in bytes. A node seldom
/// has more than three.
pub(crate) const MAX_CODES: usize = 16;
pub(crate) const MAX_CODE: usize = 32;

/// The maximum difference, in milliseconds, by which a stamp may be ahead of this node's clock and still be accepted. A
/// day covers a wrong time zone and most other errors.
pub(crate) const MAX_SKEW: u64 = 24 * 60 * 60 * 1000;

/// The difference in milliseconds above which a stamp from the future is reported to operators.
pub(crate) const MIN_REPORTED_SKEW: u64 = 60 * 1000;

/// The longest time for which missed changes wait for each other. No member can delay a change for longer.
pub(crate) const MAX_HOLD: Duration = Duration::from_secs(20);

/// The number of milliseconds by which a message may take longer than usual before it counts as late. A false alarm
/// delays a change by one comparison.
pub(crate) const MAX_LATENESS: i128 = 250;

/// The number of milliseconds by which each message may raise the usual delay, because clocks drift and paths change.
pub(crate) const CLOCK_DRIFT: i128 = 10;

/// The time by which a deletion must precede the absence of a member to count as known there, in milliseconds. A metered node
/// compares its records four times in it.
pub(crate) const MIN_DELETION_AGE: u64 = 60 * 60 * 1000;

/// The delay before changes to other nodes' objects are written to disk, so that several are written together.
pub(crate) const CACHE_OBJECTS_DELAY: Duration = Duration::from_secs(1);

/// The same delay for other nodes' Pods. They change more often and matter less, because gossip delivers them again.
pub(crate) const CACHE_PODS_DELAY: Duration = Duration::from_secs(15);

/// The maximum number of contradictory transfers on which a node votes. A captured node can sign any number; those above
/// the limit have no effect on nodes that knew another version.
pub(crate) const MAX_DISPUTES: usize = 1024;

/// The number of other nodes' records, in bytes, that one write to disk may contain, and the pause after a full one.
/// Whatever others send, this node writes at most one mebibyte per second of it.
pub(crate) const MAX_CACHE_WRITE: usize = 256 * 1024;
pub(crate) const CACHE_PAUSE: Duration = Duration::from_millis(250);

/// The maximum number of origins that a node knows. The largest expected mesh has ten thousand members.
pub const MAX_ORIGINS: usize = 16 * 1024;

/// The maximum length of all records in the store, in bytes. Anybody with the secret can create identities, and must
/// not be able to fill the memory of other nodes with them. If more arrives, some origins give way.
pub const MAX_STORE_BYTES: usize = 64 * 1024 * 1024;

/// The amount that each origin counts for in addition to the length of its records when the room is shared. Many small
/// origins thus weigh as much as a few large ones, because they use up [`MAX_ORIGINS`].
pub(crate) const ORIGIN_WEIGHT: usize = MAX_STORE_BYTES / MAX_ORIGINS;

/// The part of [`MAX_STORE_BYTES`] for nodes that are not connected to this one. They may use more while nobody else
/// needs it.
pub(crate) const ABSENT_WEIGHT: usize = MAX_STORE_BYTES / 4;

/// The maximum number of entries in a digest, an announcement or a request. Each has up to 59 bytes.
pub(crate) const MAX_DIGEST_ENTRIES: usize = 1000;

/// The maximum number of links that one node may report. Each is a control connection, and no larger full mesh is
/// expected.
pub(crate) const MAX_LINKS: usize = 512;

/// The maximum length of a reported nickname or software version, in bytes. A host name has at most 253.
pub(crate) const MAX_TEXT: usize = 256;

/// The maximum number of copies that a node names at a time. A copy that was named gives way, so there is room for the
/// next one.
pub(crate) const MAX_COPIES: usize = 8;

/// The maximum number of candidate addresses kept for one member.
pub(crate) const MAX_CANDIDATES: usize = 8;

/// The number of known members up to which a node requests at once what a comparison shows to be missing, and then
/// compares again. In a larger mesh, the records are probably on their way.
pub(crate) const FEW_MEMBERS: usize = 16;

/// The delay before new records are announced, so that one message can announce many.
pub(crate) const ANNOUNCE_DELAY: Duration = Duration::from_millis(100);

/// The delay before an announced record is requested. Usually, it arrives in this time.
pub(crate) const REQUEST_DELAY: Duration = Duration::from_millis(200);

/// The time for a reply, after which a record is requested from another neighbour.
pub(crate) const REPLY_TIME: Duration = Duration::from_millis(400);

/// The time that each origin in a message adds to these three, and the maximum. While many records change, all nodes are
/// busy, and haste would only cause copies.
pub(crate) const ORIGIN_DELAY: Duration = Duration::from_millis(10);
pub(crate) const MAX_BUSY_DELAY: Duration = Duration::from_secs(1);

/// The time after which an offered record is requested even if another neighbour was asked for it. So neighbours that
/// offer records and withhold them can delay them only this long.
pub(crate) const MAX_OFFER_TIME: Duration = Duration::from_secs(5);

/// The maximum number of offers of one neighbour that wait. Each takes 56 bytes.
pub(crate) const MAX_OFFERS: usize = 2 * MAX_DIGEST_ENTRIES;

/// The number of links from which a node counts as a hub. Only nodes that many others dial have so many.
pub(crate) const HUB_LINKS: usize = 36;

/// The average time between two pushes or announcements of a node, and the length of a burst above that rate. After the
/// burst, it collects new records for [`BATCH_DELAY`]. A message costs both nodes about as much as a record.
pub(crate) const MESSAGE_INTERVAL: Duration = Duration::from_millis(25);
pub(crate) const MESSAGE_BURST: Duration = Duration::from_secs(3);
pub(crate) const BATCH_DELAY: Duration = Duration::from_millis(150);

/// The average time between new records about nodes themselves, and the length of a burst above that rate, from which a large
/// mesh is *crowded*. One node that joins or fails stays below it.
pub(crate) const CROWD_INTERVAL: Duration = Duration::from_millis(200);
pub(crate) const CROWD_BURST: Duration = Duration::from_secs(12);

/// The delays before such records are then pushed and announced. Policies and Pods do not wait.
pub(crate) const CROWD_BATCH_DELAY: Duration = Duration::from_millis(700);
pub(crate) const CROWD_ANNOUNCE_DELAY: Duration = Duration::from_secs(4);

/// The least delay before a new link is then published, except the first one.
pub(crate) const CROWD_LINK_DELAY: Duration = Duration::from_secs(8);

/// The time in which such a record then reaches nearly all nodes.
pub(crate) const CROWD_SPREAD_TIME: Duration = CROWD_ANNOUNCE_DELAY.saturating_mul(2);

/// The delay before a node chooses its parent again after links have changed.
pub(crate) const PARENT_DELAY: Duration = Duration::from_millis(100);

/// The number of records waiting for the disk above which a newer record replaces a waiting one of the same key. The
/// queue therefore holds at most this many records plus one for each key, however long the disk is stuck. The number is
/// arbitrary, but far above what a working disk needs.
pub(crate) const MAX_STAGED: usize = 64;

/// The number of versions that one write to disk reserves, so that changes of links need no write of their own.
pub(crate) const VERSION_BLOCK: u64 = 1000;

/// The interval between two rounds of anti-entropy. With one neighbour in each round, an idle node sends about 300
/// bytes and receives as many replies.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_secs(2);

/// The number of rounds without a change or a difference after which they become rarer, and their longest interval.
pub(crate) const CALM_ROUNDS: u32 = 6;
pub(crate) const CALM_SYNC_INTERVAL: Duration = Duration::from_secs(180);
pub(crate) const METERED_SYNC_INTERVAL: Duration = Duration::from_secs(900);

/// The delay before a lost link is published. A node that loses several at once publishes one record.
pub(crate) const LOST_LINK_DELAY: Duration = Duration::from_millis(50);

/// The minimum delay before a link is published on which no reply has arrived yet.
pub(crate) const PENDING_LINK_DELAY: Duration = Duration::from_millis(500);

/// The delay before a new link is published, for each member of the mesh up to [`LARGE_MESH`]. The first link of a node
/// does not wait.
pub(crate) const NEW_LINK_DELAY: Duration = Duration::from_millis(5);

/// The same delay if links were also published less than [`CALM_TIME`] ago. The nodes of a large mesh make many links in
/// their first minute, and each record goes to all others.
pub(crate) const RESTLESS_LINK_DELAY: Duration = Duration::from_millis(50);
pub(crate) const CALM_TIME: Duration = Duration::from_secs(15);
pub(crate) const LARGE_MESH: u32 = 200;

/// The number of published links below which [`RESTLESS_LINK_DELAY`] does not apply.
pub(crate) const FEW_LINKS: usize = 3;

/// The delay before a changed round-trip time is published. It only matters for the choice between relays, and on a busy
/// host it changes often.
pub(crate) const RTT_DELAY: Duration = Duration::from_secs(30);

/// The delay before a comparison out of turn.
pub(crate) const RESYNC_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of certificates in one statement that vouches for them, so that it fits into [`MAX_VALUE`].
pub(crate) const MAX_VOUCHED: usize = 1500;

/// The maximum size of the retained versions of objects that a node saves, in bytes: as much as eight nodes can write.
pub(crate) const MAX_RETAINED_BYTES: usize = 8 * MAX_OBJECT_BYTES;

/// The time for which neighbours must enforce different objects before they warn. A change needs far less to spread.
pub(crate) const DISAGREEMENT_TIME: Duration = Duration::from_secs(10);
