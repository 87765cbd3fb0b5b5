//! The product's limits, and what happens when each is exceeded. Protocol-specific limits live in
//! the protocol's folder.
//!
//! A request that exceeds a limit is rejected (with 400, 413, 429 or similar), a subscriber gets a
//! `reset`, and a peer is disconnected. Nothing grows without bound.
//!
//! Limits declared with the [`limits!`] macro also appear in the manual. The `listed` module and
//! each protocol's `limits.rs` use it.

mod listed;

pub use listed::*;

/// A limit, as listed in the manual.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The name of the constant.
    pub name: &'static str,
    /// The value of the constant.
    pub value: u64,
    /// What the limit bounds, and what happens when it is exceeded.
    pub about: &'static str,
}

/// Declares limit constants, plus a constant named `$LIST` that lists them for the manual.
#[macro_export]
macro_rules! limits {
    ($LIST:ident $($(#[doc = $line:literal])+ pub const $NAME:ident: $Type:ty = $value:expr;)+) => {
        $($(#[doc = $line])+ pub const $NAME: $Type = $value;)+

        /// This module's limits, for the manual.
        pub const $LIST: &[$crate::limits::Limit] = &[$($crate::limits::Limit {
            name: stringify!($NAME),
            value: $NAME as u64,
            about: concat!($($line),+),
        }),+];
    };
}

pub use limits;

/// Maximum length of an error message, in bytes. A longer message quotes a long value, so its
/// middle is cut out.
pub const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// A watched path counts once against a subscription's limit, plus once more for each this many
/// bytes of its names.
pub const FILTER_BYTES: usize = 256;
/// Maximum length of a path prefix that a subscription can watch, in bytes. Each change is looked
/// up once per prefix length. For a longer prefix, watch the parent directory instead.
pub const BEGINNING_BYTES_MAX: usize = 256;
/// Maximum number of bytes of a rejected HTTP request that a node still reads, so that the client
/// can receive the response. The connection is then closed.
pub const BODY_BYTES_DRAINED_MAX: usize = 16 << 20;
/// Maximum number of znodes that a policy test examines. The response indicates if there are more.
pub const POLICY_TEST_ZNODES_MAX: usize = 100_000;
/// Maximum number of held sessions that the leader examines in one pass. Passes run twice a second,
/// and each resumes where the last one stopped.
pub const SUSPECTS_PER_LOOK_MAX: usize = 1_000;
/// Maximum number of ephemeral znodes of held sessions that the leader reads in one pass. The next
/// pass resumes where it stopped.
pub const SUSPECT_EPHEMERALS_PER_LOOK_MAX: usize = 5_000;
/// Maximum total size of the service paths in a held session's record, in bytes. Additional
/// services are omitted.
pub const SUSPECT_SERVICES_BYTES_MAX: usize = 256 << 10;
/// Maximum total size of the Dubbo configuration center rules that a drain writes immediately, in
/// bytes. The leader writes any others shortly afterwards.
pub const DRAIN_RULES_BYTES_MAX: usize = 1 << 20;
/// Maximum number of concurrent health probes on the leader. Additional probes wait.
pub const INSTANCES_PROBED_AT_ONCE_MAX: usize = 256;
/// Maximum number of providers whose ports the leader probes concurrently. Additional probes wait.
pub const PROVIDERS_PROBED_AT_ONCE_MAX: usize = 128;
/// Maximum number of instances marked as dead in one transaction. The rest go into the next
/// transaction.
pub const DEAD_PER_TXN_MAX: usize = 500;
/// Maximum number of a service's instances that the leader probes after one of them has died. The
/// others are only probed if they come under suspicion themselves.
pub const NEIGHBOURS_ASKED_MAX: usize = 100;
/// Maximum number of recent disconnects that the leader tracks to tell an isolated one from a mass
/// disconnect. If more occur within a few seconds, the providers stay under removal protection.
pub const DISCONNECTS_SEEN_MAX: usize = 256;
/// Maximum number of hosts and sessions queued for a port probe by the leader. Additional ones are
/// ignored and left to their session timeouts.
pub const DOUBTS_MAX: usize = 100_000;
/// Maximum number of stale health findings, for instances that are no longer probed, that the
/// leader removes in one pass. The next pass removes the rest.
pub const FINDINGS_DROPPED_AT_ONCE_MAX: usize = 1_000;
/// Maximum number of removed instances that a node remembers, so that it can list them until they
/// come back. The oldest are evicted first.
pub const DEPARTURES_KEPT_MAX: usize = 30_000;
/// Maximum memory for the paths and data of those removed instances, in bytes. The oldest are
/// evicted first.
pub const DEPARTURES_BYTES_MAX: usize = 16 << 20;
/// Maximum number of service changes that a node keeps for the last hour's history. The oldest are
/// evicted first.
pub const HISTORY_KEPT_MAX: usize = 30_000;
/// Maximum number of incidents that the leader records, so that they keep their IDs and are
/// reported. Additional incidents wait until others are resolved.
pub const INCIDENTS_NOTED_MAX: usize = 1_000;
/// Maximum number of attempts to deliver an incident notification, after which the leader gives up.
pub const REPORT_ATTEMPTS_MAX: u32 = 8;
/// Maximum number of per-service, per-minute change totals that a node keeps for the last week. The
/// oldest are evicted first.
pub const TOTALS_KEPT_MAX: usize = 60_000;
/// Maximum total size of the deleted znodes that a node keeps for undo, in bytes. The oldest are
/// evicted first.
pub const DELETED_BYTES_MAX: usize = 32 << 20;
/// Maximum total size of the recent versions of values that a node keeps, in bytes. The oldest are
/// evicted first.
pub const EDITS_BYTES_MAX: usize = 16 << 20;
/// Like [`EDITS_BYTES_MAX`], for the versions that high-volume writers have written.
pub const BULK_EDITS_BYTES_MAX: usize = 4 << 20;
/// Maximum number of transactions whose versions of values a node keeps. High-volume writers get as
/// many again. The oldest are evicted first.
pub const EDITS_TXNS_MAX: usize = 10_000;
/// Maximum number of znodes in a request that restores them from a backup. A request that lists
/// more is rejected with 400.
pub const RESTORE_REQUEST_ZNODES_MAX: usize = 50_000;
/// Number of znodes or keys in each transaction of a restore that is too large for a single one.
/// Larger restores take more transactions.
pub const RESTORED_AT_ONCE_MAX: usize = 1_000;
/// Maximum total size of the data and paths restored in one transaction, in bytes. Larger restores
/// take several transactions.
pub const RESTORED_BYTES_MAX: usize = 2 << 20;
/// Maximum memory for writes that were rejected with `no_node`, in bytes. Undo uses them to tell
/// which deleted locks have been released. The oldest are evicted first, and locks older than that
/// are not restored.
pub const MISSED_WRITES_BYTES_MAX: usize = 2 << 20;
/// Number of metric samples that a node keeps, which covers one hour. The oldest are evicted first.
pub const SAMPLES_KEPT_MAX: usize = 360;
/// Maximum number of clients whose usage one thread counts within a second. The lighter half is
/// then forgotten.
pub const USAGE_CLIENTS_MAX: usize = 128;
/// Maximum number of paths that are counted for one client. A new one replaces the rarest.
pub const USAGE_PATHS_MAX: usize = 4;
/// Maximum length of such a path, in characters. Longer ones are truncated.
pub const USAGE_PATH_CHARS_MAX: usize = 100;
/// Maximum number of clients that `roost top` lists. Lighter ones are left out.
pub const HEAVIEST_CLIENTS_MAX: usize = 20;
/// Maximum size of an encoded transaction, in bytes. Larger transactions are rejected with 413.
pub const TXN_BYTES_MAX: usize = 6 << 20;
/// Maximum size of the body of a request that restores znodes from a backup, in bytes. Larger
/// bodies are rejected with 413.
pub const RESTORE_BODY_BYTES_MAX: usize = 6 << 20;
/// The highest zxid to which a migration can raise a cluster. Higher ones are rejected with
/// `bad_arguments`. As many zxids again remain before JavaScript's numbers lose their precision.
pub const RAISED_ZXID_MAX: u64 = 1 << 52;
/// The furthest that an operator can make the zxid jump in a restore. A larger jump is rejected.
pub const ZXID_BUMP_MAX: u64 = 1 << 52;
/// The highest node ID that an operator can choose. Higher ones are rejected with `bad_arguments`.
pub const NODE_ID_MAX: u64 = 255;
/// The highest node ID that the leader assigns. After that, it admits no more nodes.
pub const ASSIGNED_NODE_ID_MAX: u64 = (1 << 31) - 1;
/// Maximum number of IP addresses that a node contacts for one name in `membership.join`.
/// Additional addresses are ignored.
pub const JOIN_ADDRESSES_MAX: usize = 64;
/// How long a container must be empty before it is deleted by default, in ms. The delay lets
/// clients that have just seen it still create a child.
pub const CONTAINER_EMPTY_MS: u64 = 5_000;

/// The number of znodes after which a page of a complete export ends. The rest go into the next
/// page.
pub const EXPORT_PAGE_ZNODES_MAX: usize = 1_000;
/// Maximum number of changed znodes in the response to an export request. With more, the importer
/// gets a complete export.
pub const EXPORT_CHANGES_MAX: usize = 5_000;
/// The size in bytes after which a page of a complete export ends. If the changes are larger, the
/// importer gets a complete export.
pub const EXPORT_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a response from another site, in bytes. A larger one counts as a failed request.
pub const EXPORT_RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The number of znodes after which a transaction that imports from another site ends. The rest go
/// into the next one. A local write may have to wait for one such transaction.
pub const IMPORT_CHANGES_MAX: usize = 64;
/// The size in bytes after which a transaction that imports from another site ends. The rest goes
/// into the next one.
pub const IMPORT_BYTES_MAX: usize = 128 << 10;

/// Maximum number of transactions in one Raft entry. The rest go into the next entry.
pub const BATCH_TXNS_MAX: usize = 1024;
/// Maximum total size of the transactions in one Raft entry, in bytes. A larger transaction gets
/// its own entry.
pub const BATCH_BYTES_MAX: usize = 192 << 10;
/// Maximum number of uncommitted Raft entries that the leader proposes. A higher value would make
/// batches smaller, and a lower one would leave the disk idle.
pub const BATCHES_IN_FLIGHT_MAX: usize = 2;
/// Maximum work that one node's clients have on its way through the log, in small writes. It keeps
/// the log busy even from a distant follower. Clients that use more than an equal share then wait.
pub const WRITE_WINDOW_MAX: usize = 6 * BATCH_TXNS_MAX;
/// The least to which that limit shrinks on a slow node while several clients write.
pub const WRITE_WINDOW_MIN: usize = 64;
/// The work that any client may have on its way through the log, in small writes. Beyond that, it
/// may have to wait.
pub const WRITE_SHARE_MIN: usize = 16;
/// How long the leader's queue of writes may stand still, in ms. The nodes then have to send their
/// writes again, without those that have been abandoned in the meantime.
pub const LANE_WAIT_MS_MAX: u64 = 8_000;
/// How long after accepting a write a node still sends it to the leader although its client has
/// left, in ms. It then sends a no-op instead.
pub const ABANDONED_WRITE_MS_MAX: u64 = 2_000;
/// Maximum number of transactions in one chunk that a node forwards to the leader. The rest go into
/// the next chunk.
pub const CHUNK_TXNS_MAX: usize = 256;
/// Maximum size of a forwarded chunk, in bytes. A larger transaction gets its own chunk.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Maximum number of client disconnects that a node has yet to report. Additional ones are not
/// reported, so their sessions last for the full timeout.
pub const LOST_CONNECTIONS_MAX: usize = 65_536;
/// Maximum number of a session's ephemeral znodes that are checked against disconnect policies. The
/// rest are ignored.
pub const EPHEMERALS_SEEN_MAX: usize = 1_000;
/// Maximum number of drains for which a node tracks the subscribers to notify, however many those
/// are. The oldest are evicted first.
pub const DRAINS_MAX: usize = 4_096;
/// The same, as long as the drains together have fewer than [`DRAIN_CONSUMERS_MAX`] subscribers.
pub const SMALL_DRAINS_MAX: usize = 32_768;
/// See [`SMALL_DRAINS_MAX`]. A subscriber counts once for each drain that concerns it.
pub const DRAIN_CONSUMERS_MAX: usize = 1 << 20;
/// Size of the drains that one call to the other members asks about, in bytes. Further drains go
/// into the next call.
pub const DRAIN_QUERIES_BYTES_MAX: usize = 64 << 10;
/// How long a drained process may be without a session and still be recognized, in ms. After that,
/// it counts as restarted.
pub const ABSENT_RUN_MS_MAX: u64 = 86_400_000;
/// Maximum length of a run ID, in bytes. A longer one is rejected with 400.
pub const RUN_ID_BYTES_MAX: usize = 64;
/// Maximum number of services for which a node remembers the latest poll. Beyond that, a poll
/// counts for every service.
pub const POLLED_SERVICES_MAX: usize = 65_536;
/// Maximum number of subscribers that a response reports for one list. The rest are omitted.
pub const FOLLOWERS_MAX: usize = 10_000;
/// Maximum number of previous passwords that remain valid for a user. Keeping another one is
/// rejected.
pub const FORMER_PASSWORDS_MAX: usize = 3;
/// Maximum number of clients that a node reports when an operator asks who depends on a credential
/// or permission. The node tracks one more sessionless client than this, and a tenth as many
/// recently rejected clients.
pub const CLIENTS_NOTED_MAX: usize = 10_000;
/// Maximum number of a service's lists for which a response reports subscribers. The rest are
/// omitted.
pub const SUBSCRIBED_LISTS_MAX: usize = 16;
/// Maximum number of override effects that the leader applies or reverts in one pass. The next pass
/// handles the rest.
pub const EFFECTS_PER_LOOK_MAX: usize = 256;
/// Maximum number of instances that the leader reports for overrides in observe mode. Additional
/// instances are not reported.
pub const OBSERVED_MAX: usize = 10_000;
/// Maximum number of audit log entries of each kind that a node keeps in memory. The oldest are
/// evicted first.
pub const AUDIT_LINES_MAX: usize = 4_096;
/// Maximum total size of the strings in the in-memory audit log entries of each kind, in bytes. The
/// oldest entries are evicted first.
pub const AUDIT_BYTES_MAX: usize = 8 << 20;
/// Maximum number of audit log entries for one transaction that removes or modifies other clients'
/// znodes. The last entry reports the number of remaining changes.
pub const AUDIT_INTERVENTIONS_MAX: usize = 4_000;
/// Maximum number of audit log entries waiting to be written to the file. Additional entries are
/// counted but not written.
pub const AUDIT_QUEUE_MAX: usize = 8_192;
/// Maximum number of denied requests that a node writes to its audit log per second. The rest are
/// only counted.
pub const AUDIT_DENIALS_PER_S_MAX: usize = 100;
/// Maximum number of audit log lines per second that record the deletion of an unowned znode.
/// `roost undo` lists the rest as well.
pub const AUDIT_DELETIONS_PER_S_MAX: usize = 20;
/// Maximum number of transactions in which providers register, update or deregister instances that
/// a node writes to its audit log per second. The rest still appear in the history.
pub const AUDIT_PROVIDER_ACTIONS_PER_S_MAX: usize = 100;
/// Maximum number of audit log lines that one client gets for changing values in one top-level
/// folder without a pause. Further changes are summarized in one line per hour.
pub const AUDIT_EDITS_BURST_MAX: usize = 100;
/// Maximum number of clients and folders for which a node tracks [`AUDIT_EDITS_BURST_MAX`]. Those
/// that have been idle for longest are forgotten.
pub const AUDIT_WRITERS_MAX: usize = 10_000;
/// Maximum number of client identities in one audit log entry. The rest are omitted.
pub const AUDIT_WHO_MAX: usize = 16;
/// Maximum number of sessions in one liveness report to the leader. The rest go into the next
/// report.
pub const TOUCHES_PER_REPORT_MAX: usize = 100_000;
/// Maximum number of overdue sessions that the leader tells the voters about. If it fails, the less
/// urgent ones get their full timeout again.
pub const OVERDUE_SESSIONS_MAX: usize = 4_096;
/// Maximum number of deadlines that a leader hands over to its successor. The less urgent sessions
/// get their full timeout again.
pub const HANDED_OVER_SESSIONS_MAX: usize = 100_000;
/// Maximum number of sessions that the leader expires in one tick. The next tick handles the rest.
pub const CLOSES_PER_TICK_MAX: usize = 4_096;
/// Maximum number of Kubernetes clusters whose last confirmation by a mirror is recorded. A new
/// record evicts the oldest.
pub const MIRROR_RECORDS_MAX: usize = 1_000;

/// Maximum number of container and TTL znodes that the leader deletes in one tick. The next tick
/// handles the rest.
pub const REAPS_PER_TICK_MAX: usize = 1_000;
/// Maximum total size of the paths that the leader deletes in one transaction, in bytes. The rest
/// go into the next transaction.
pub const REAPED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of overrides of departed instances that the leader removes at once. The next run
/// handles the rest.
pub const ORPHANS_PER_RUN_MAX: usize = 500;
/// Maximum number of empty services and namespaces that one transaction removes. The rest go into
/// the next transaction.
pub const FOLDERS_PER_TXN_MAX: usize = 250;
/// Maximum number of transactions in which the leader removes empty services after one scan. The
/// next scan handles the rest.
pub const FOLDER_TXNS_PER_SCAN_MAX: usize = 20;
/// How far the cluster clock may run ahead of the log while a TTL is pending, in ms. The leader
/// then writes the time to the log. A leader change can extend a TTL by this much.
pub const CLOCK_UNWRITTEN_MS_MAX: u64 = 5_000;

/// Maximum size of the log lines that wait for standard error, in bytes. Additional lines are
/// dropped and counted.
pub const STDERR_QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long a node that exits waits for standard error to accept its last lines, in ms. It then
/// exits without them.
pub const STDERR_FLUSH_MS_MAX: u64 = 2_000;

/// Maximum size of a frame between nodes, in bytes. Receiving a larger frame closes the connection.
pub const PEER_FRAME_BYTES_MAX: usize = 16 << 20;
/// Maximum payload of a message between nodes, in bytes: the frame size minus the header. Larger
/// messages are not sent.
pub const PEER_PAYLOAD_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX - 64;
/// Maximum size of a handshake frame, in bytes. This bounds the memory that an unauthenticated peer
/// can occupy. A larger frame closes the connection.
pub const PEER_HANDSHAKE_BYTES_MAX: usize = 2048;
/// Maximum length of an error message between nodes, in characters. Longer messages are truncated.
pub const PEER_REASON_CHARS_MAX: usize = 256;
/// Maximum number of in-flight requests on one connection between nodes. The sender waits before
/// sending more.
pub const PEER_IN_FLIGHT_MAX: usize = 2048;
/// Maximum size of the send queue of one connection between nodes, in bytes. The sender waits while
/// the queue is full. A larger message is sent on its own.
pub const PEER_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of inbound connections from other nodes. Additional connections are closed
/// immediately.
pub const PEER_CONNECTIONS_MAX: usize = 1024;
/// Timeout for connecting to another node, in ms. The node is then considered unreachable.
pub const PEER_CONNECT_MS_MAX: u64 = 1_000;
/// Timeout for the entire handshake between nodes, in ms. The connection is then closed.
pub const PEER_HANDSHAKE_MS_MAX: u64 = 5_000;
/// How long a connection to another node may be idle before a ping is sent, in ms.
pub const PEER_PING_MS: u64 = 1_000;
/// How long a connection between nodes may go without receiving data before it is closed as dead,
/// in ms.
pub const PEER_SILENCE_MS_MAX: u64 = 5_000;
/// Initial backoff after a failed attempt to connect to a node, in ms. It doubles with each
/// failure. Calls fail immediately during the backoff.
pub const PEER_BACKOFF_MS_MIN: u64 = 20;
/// Maximum backoff after a failed attempt to connect to a node, in ms.
pub const PEER_BACKOFF_MS_MAX: u64 = 500;
/// Maximum number of host names of other nodes whose last IP addresses are remembered. The name
/// that was used least recently is forgotten.
pub const PEER_ADDRESSES_MAX: usize = 1024;
/// Maximum number of links in a detour around a broken link. A member that is farther away is
/// unreachable.
pub const RELAY_HOPS_MAX: usize = 6;
/// Maximum number of tunnels of other nodes that a node relays or accepts. Additional tunnels are
/// closed immediately.
pub const RELAY_TUNNELS_MAX: usize = 256;
/// Maximum size of the send queue of each hop of a tunnel, in bytes. The sender waits while the
/// queue is full.
pub const RELAY_QUEUE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of unused connections that a node keeps open for a member that cannot connect to
/// it. If more arrive, the member closes the oldest.
pub const RELAY_CALLBACKS_MAX: usize = 4;

/// Maximum memory for the transactions that a node retains for resuming watch streams, in bytes.
/// The oldest are evicted first.
pub const RING_BYTES_MAX: usize = 32 << 20;
/// How long a node retains a transaction that exceeds [`RING_BYTES_MAX`] on its own, in ms. A
/// subscriber that has not taken it by then gets a `reset`.
pub const RING_OVERSIZED_MS_MAX: u64 = 10_000;
/// Entries in each of the tables that summarize past changes: for etcd watches, of purges, of
/// deleted Consul locks, and of the ACLs of deleted znodes. A full table evicts its older half. A
/// watch that needs an evicted entry is canceled as compacted, and past values that it may have
/// guarded become unreadable.
pub const WATCH_HISTORY_ENTRIES_MAX: usize = 65_536;
/// Maximum total size of the names in each of those tables, in bytes. Exceeding it also triggers an
/// eviction.
pub const WATCH_HISTORY_BYTES_MAX: usize = 16 << 20;
/// Maximum number of messages queued for all of a node's subscribers. When it is exceeded,
/// subscribers that use more than their share get a `reset`.
pub const MAILBOX_MESSAGES_TOTAL_MAX: usize = 4 << 20;
/// Maximum number of messages that a subscriber takes from its mailbox in one batch. The rest
/// follow immediately.
pub const MESSAGES_PER_DELIVERY_MAX: usize = 256;
/// Number of events that a resuming subscriber examines per step, so that it does not block the
/// publisher. The next step resumes where it stopped.
pub const RESUME_EVENTS_PER_STEP: usize = 4096;
/// Maximum number of watch notifications queued for all of a node's ZooKeeper connections. When it
/// is exceeded, connections with more than [`NOTICES_KEPT_MIN`] are closed.
pub const NOTICES_TOTAL_MAX: usize = 4 << 20;
/// Number of watch notifications that a ZooKeeper connection can always queue, regardless of other
/// connections.
pub const NOTICES_KEPT_MIN: usize = 256;
/// Maximum total size of the paths whose notifications a node withholds from a ZooKeeper connection
/// until the client gets the `follow` permission, in bytes. If it is exceeded, the client must
/// reconnect once it has the permission.
pub const WITHHELD_BYTES_MAX: usize = 4 << 20;
/// The period over which a node measures its rate of messages to subscribers, in ms.
pub const PACING_PERIOD_MS: u64 = 100;
/// The message rate per second above which a node coalesces changes and sends them less often. A
/// message costs about 40 µs of CPU time, so this rate uses less than half a core.
pub const PACING_MESSAGES_PER_S: u64 = 10_000;
/// The number of messages that one ZooKeeper watch notification counts as, because the client then
/// rereads the entire list.
pub const PACING_MESSAGES_PER_NOTICE: usize = 5;
/// The step by which the message delay grows in each period above the rate limit, and shrinks in
/// every other period, in ms.
pub const PACING_WINDOW_MS_STEP: u64 = 100;
/// Maximum delay that load can add to a message, in ms.
pub const PACING_WINDOW_MS_MAX: u64 = 1_000;
/// Maximum number of missed changes that are scanned for urgent ones when a subscriber resumes
/// under a notify policy. If there are more, all are delivered immediately.
pub const NOTIFY_RESUMED_SEEN_MAX: usize = 4_096;
/// Number of a closed connection's watches that are removed per step, so that the cleanup does not
/// block writes. The next step removes more.
pub const WATCHES_REMOVED_AT_ONCE: usize = 1_024;
/// Maximum number of services for which a node caches instance counts by status. The cache is
/// cleared when it is full.
pub const STANDINGS_KNOWN_MAX: usize = 262_144;
/// Maximum number of client groups with identical permissions for which a node caches those counts.
/// The cache is cleared when it is full.
pub const GLANCE_READERS_MAX: usize = 16;
/// How long a node waits for in-flight HTTP requests during shutdown, in ms. It then closes their
/// connections.
pub const HTTP_DRAIN_MS_MAX: u64 = 10_000;
/// Maximum time that a long-polling request is held open, in ms. Debian's HAProxy times out after
/// 50 s, and most other proxies after 60 s.
pub const POLL_ANSWERED_MS_MAX: u64 = 45_000;
/// How long an event stream may be idle before it sends a keep-alive comment, in ms. Proxies close
/// idle connections.
pub const STREAM_SIGN_MS_MAX: u64 = 10_000;
/// The shortest keep-alive interval that a client can choose, in ms. A shorter one is raised to
/// this value.
pub const STREAM_KEEP_ALIVE_MS_MIN: u64 = 500;
/// Maximum number of changes to access control lists that a node remembers. The oldest are evicted
/// first, and a stream that resumes from before them starts with a snapshot.
pub const ACL_CHANGES_MAX: usize = 4_096;
/// Maximum number of lifted `history` policies that a node remembers. The oldest are evicted first,
/// and all past values from before them become unreadable on that node.
pub const LIFTED_POLICIES_MAX: usize = 1_024;
/// How long a watch stream may go without a change before it sends its current zxid, in ms.
pub const STREAM_SILENCE_MS_MAX: u64 = STREAM_SIGN_MS_MAX - 1_000;

/// Maximum total size of the log entries that are read for applying in one batch, in bytes. The
/// rest go into later batches. A larger entry is handled on its own.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// Maximum total size of the log entries that a follower has been sent but has not synced yet, in
/// bytes. The next message waits for a response.
pub const APPENDS_IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// Maximum number of messages with those entries. This is as many as a connection can carry if a
/// commit index follows each. The next message waits for a response.
pub const APPENDS_IN_FLIGHT_MAX: usize = PEER_IN_FLIGHT_MAX / 2;

/// Size of the chunks in which a tree snapshot is written and transferred, in bytes.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 64 << 10;
/// Maximum size of one part of a backup file, which is a compressed snapshot chunk, in bytes. A
/// file with a larger part is corrupt.
pub const BACKUP_PART_BYTES_MAX: usize = 1 << 20;

/// Maximum number of a service's expired instances that an SDK subscriber remembers, as a fallback
/// in case all instances disappear. Additional ones are forgotten.
pub const DEPARTED_INSTANCES_MAX: usize = 10_000;
/// Maximum number of registrations that an SDK provider remembers as its own. The oldest are
/// evicted first.
pub const INCARNATIONS_MAX: usize = 256;
/// Maximum number of previous processes' sessions whose registrations an SDK provider can take
/// over. The oldest are evicted first.
pub const SESSIONS_NOTED_MAX: usize = 8;
/// Maximum number of registration updates queued for one registry. Additional updates wait for
/// capacity.
pub const REGISTRATION_UPDATES_MAX: usize = 64;
/// Maximum number of a service's instances that the SDK probes concurrently. Additional probes
/// wait.
pub const PROBES_AT_ONCE_MAX: usize = 16;

/// Maximum number of changes in the cluster that a delta of a service can span. If there are more,
/// the response contains the full list.
pub const DELTA_CHANGES_MAX: usize = 8_192;
/// Maximum number of service entries that one filtered request examines. The page then ends, and
/// the next page resumes from there.
pub const ENTRIES_EXAMINED_MAX: usize = 20_000;
/// Maximum number of instances or znodes that one search examines, which takes about 0.1 s. The
/// page then ends, and the next page resumes from there.
pub const SEARCHED_ENTRIES_MAX: usize = 200_000;
/// Number of leading bytes of each znode's data that a search examines. Matches beyond them are not
/// found.
pub const SEARCHED_BYTES_MAX: usize = 4 << 10;

/// Maximum size of a value in sled, in bytes. sled would store larger values in separate files,
/// which it never syncs.
pub const STORE_VALUE_BYTES_MAX: usize = 48 << 10;
/// Size of a log file, in bytes. The log then rolls over to a new file. A larger write gets its own
/// file.
pub const LOG_FILE_BYTES: u64 = 8 << 20;
/// Disk space that is reserved for the log when writing a snapshot, in bytes, or half of the free
/// space if that is less. A node without space for a new snapshot keeps using the previous one.
pub const LOG_ROOM_BYTES: u64 = 2 * LOG_FILE_BYTES;
/// Disk space that must be left beyond what the log and the next snapshot need, in bytes, for a
/// node to store its histories. With less, it deletes them from the disk and keeps them in memory.
pub const HISTORY_ROOM_BYTES: u64 = 256 << 20;
/// Maximum size of an encoded page of a history, or of a stored chunk of pages, in bytes. The
/// histories' own limits keep them smaller. A larger page is neither loaded nor shared.
pub const HISTORY_PAGE_BYTES_MAX: usize = 2 * DELETED_BYTES_MAX;
/// Maximum number of gaps that a node tracks in each of its histories. It gives up on the oldest.
pub const HISTORY_GAPS_MAX: usize = 16;
/// Maximum number of distinct actions and results in the audit lines that a node restores. Further
/// ones are shown as `unknown`.
pub const AUDIT_NAMES_MAX: usize = 1_000;
/// Disk space that a node holds in a file, in bytes. When the disk is full, the node releases it,
/// so that it can still start and delete data.
pub const DISK_RESERVE_BYTES: u64 = 2 * LOG_FILE_BYTES;
/// The lowest limit on the size of the state, in bytes. A configuration with a lower one is
/// rejected.
pub const STATE_LIMIT_BYTES_MIN: u64 = 1 << 20;
/// Maximum size of a registration or a system record that a full cluster still accepts, in bytes. A
/// larger one is rejected like any other data.
pub const RESERVED_REGISTRATION_BYTES_MAX: u64 = 64 << 10;
/// Like [`RESERVED_REGISTRATION_BYTES_MAX`], for a lock.
pub const RESERVED_LOCK_BYTES_MAX: u64 = 4 << 10;
/// Maximum memory for caching log entries that followers or the state machine will need soon, in
/// bytes. Older entries are read from storage.
pub const LOG_CACHE_BYTES_MAX: usize = 2 << 20;
/// Maximum number of writes queued for the log writer thread. Raft waits while the queue is full.
pub const WAL_QUEUE_JOBS_MAX: usize = 4096;
/// Maximum memory for those queued writes, in bytes. Raft waits while the queue is full. A larger
/// write waits until the queue is empty.
pub const WAL_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum size of one log commit, in bytes. The rest goes into the next commit. A larger write is
/// committed on its own.
pub const WAL_COMMIT_BYTES_MAX: usize = 4 << 20;

/// Maximum number of concurrent requests on one HTTP/2 connection. The client library queues
/// additional requests.
pub const HTTP2_REQUESTS_MAX: u32 = 100;
/// Maximum number of requests, including streams, across all HTTP/2 connections of one port.
/// Additional requests are rejected.
pub const HTTP2_REQUESTS_TOTAL_MAX: usize = 131_072;
/// The memory that an HTTP or gRPC connection counts as, in bytes. A port closes the connections
/// that would take more than half of the node's memory.
pub const CONNECTION_BYTES: usize = 32 << 10;
/// The memory that an HTTP/2 request or stream counts as, in bytes. A port rejects the requests
/// that would take more than half of the node's memory.
pub const HTTP2_REQUEST_BYTES: usize = 16 << 10;
/// The memory that a subscription counts as, in bytes. A node rejects the subscriptions that would
/// take more than half of its memory.
pub const SUBSCRIPTION_BYTES: usize = 8 << 10;
/// Maximum size of the headers of an HTTP/2 request, in bytes. Larger requests are rejected
/// with 431.
pub const HTTP2_HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Maximum amount of unread request data on one HTTP/2 connection, in bytes. Flow control makes the
/// client wait before sending more.
pub const HTTP2_UNREAD_BYTES_MAX: u32 = 64 << 10;
/// Small `DATA` frames and cancellations that a node reads from one HTTP/2 connection before it
/// runs the requests. Further ones wait in the socket. Two batches must fit into h2's budget for
/// small frames, which is half of [`HTTP2_UNREAD_BYTES_MAX`], at up to 255 bytes per frame.
pub const HTTP2_FRAMES_PER_BATCH_MAX: usize = 48;
/// Bytes that a node reads ahead of the handler of one gRPC call: about 280,000 lease renewals.
/// Beyond that, flow control stops the client, and many more small messages close the connection.
pub const GRPC_READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// How long a node keeps discarding messages for a finished gRPC call, in ms. It then resets the
/// stream.
pub const GRPC_DISCARD_MS_MAX: u64 = 2_000;
/// Leases that a node tracks for one connection in order to report a disconnect. A connection that
/// renews more is treated as a proxy, whose disconnect says nothing about its clients.
pub const LEASES_TRACKED_PER_CONNECTION_MAX: usize = 64;
/// The interval between pings on an HTTP/2 connection, in ms.
pub const HTTP2_PING_MS: u64 = 30_000;
/// Timeout for the client's response to a ping, in ms. The connection is then closed.
pub const HTTP2_SILENCE_MS_MAX: u64 = 40_000;
/// Maximum size of a message from a gRPC client, in bytes. This matches the default of the official
/// gRPC servers. A larger message fails the call with `RESOURCE_EXHAUSTED`.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum memory for incoming gRPC messages on one port, in bytes. When it is exceeded, some calls
/// fail with `UNAVAILABLE`.
pub const GRPC_MESSAGES_BYTES_MAX: usize = 64 << 20;
/// Maximum memory for the cached responses that the clients of one protocol share, in bytes.
/// Responses that do not fit are rebuilt for each request.
pub const ANSWERS_BYTES_MAX: usize = 64 << 20;
/// A read that needs at most this much memory for parsed instances or for its response is never
/// rejected for lack of it, in bytes.
pub const SMALL_READ_BYTES_MAX: usize = 1 << 20;
/// Maximum memory for the parsed labels that one pass over a service holds, in bytes. The labels of
/// further registrations are dropped, and parsed again one at a time when they are needed.
pub const PARSED_LABELS_BYTES_MAX: usize = 4 << 20;
/// Number of client groups per namespace for which a protocol can always keep a service
/// subscription. All clients in a group have the same view.
pub const CLIENT_GROUPS_MIN: usize = 16;
/// Maximum number of registrations that a protocol caches across all client groups, at about 500
/// bytes each. When it is exceeded, a namespace's additional groups evict each other, and the node
/// rereads their services each time.
pub const CLIENT_GROUPS_ENTRIES_MAX: usize = 250_000;
/// Maximum number of client groups across all namespaces.
pub const CLIENT_GROUPS_TOTAL_MAX: usize = 1_024;

/// One over this number of every shared resource is reserved for addresses that hold little of it.
/// The reserve is small, because busy clients lose that much.
pub const RESERVED_SHARE_DIVISOR: usize = 256;
/// An address holds little if it has one unit, or at most one over this number of the free ones.
const SMALL_SHARE_DIVISOR: usize = 16;

/// Returns whether one address may hold `held` units of a resource of `max` units, if `free` units
/// then remain.
pub fn is_within_share(held: usize, free: usize, max: usize) -> bool {
    let may_use_reserve = held <= (free / SMALL_SHARE_DIVISOR).max(1);
    held <= free.saturating_mul(ADDRESS_SHARE)
        && (may_use_reserve || free >= max / RESERVED_SHARE_DIVISOR)
}

// Compile-time checks of the relationships between limits.
const _: () = {
    assert!(
        LOGINS_CLIENTS_PER_ADDRESS_MAX < HTTP_REQUESTS_MAX / (ADDRESS_SHARE + 1) * ADDRESS_SHARE,
        "the logins from one address would keep out its other requests"
    );
    assert!(TXN_BYTES_MAX > BODY_BYTES_MAX, "a body that was accepted must fit into a transaction");
    assert!(
        ABANDONED_WRITE_MS_MAX + PEER_SILENCE_MS_MAX <= 10_000
            && ABANDONED_WRITE_MS_MAX + LANE_WAIT_MS_MAX <= 10_000,
        "no outage may make a write land more than ten seconds after its client has left"
    );
    assert!(
        PEER_SILENCE_MS_MAX >= 3 * PEER_PING_MS,
        "one late ping must not look like a dead connection"
    );
    assert!(
        PEER_HANDSHAKE_BYTES_MAX > 4 * PEER_REASON_CHARS_MAX,
        "a refusal must fit into a frame of the handshake"
    );
    assert!(
        PEER_FRAME_BYTES_MAX > 2 * TXN_BYTES_MAX,
        "a forwarded transaction must fit into a frame"
    );
    assert!(OUTBOX_BYTES_MAX > TXN_BYTES_MAX, "the largest transaction must be accepted when idle");
    assert!(WAL_COMMIT_BYTES_MAX <= WAL_QUEUE_BYTES_MAX, "a full commit must fit into the queue");
    assert!(
        HTTP_BODIES_BYTES_MAX > 2 * OUTBOX_BYTES_MAX,
        "clients that send slowly must leave room for writes that wait"
    );
    assert!(
        STREAM_SERVICES_MAX * (2 * (5 + LAYOUTS_MAX) + 1) < FILTERS_PER_SUBSCRIPTION_MAX,
        "the lists that a name may have, in each layout, must fit into one subscription with what is noted of their instances"
    );
    assert!(
        STREAM_SERVICES_MAX / 2 * (2 * (5 + LAYOUTS_MAX + MAPPED_APPLICATIONS_MAX) + 1)
            < FILTERS_PER_SUBSCRIPTION_MAX,
        "and those of the applications that offer it for half as many services, which is what the SDK asks for at once"
    );
    assert!(
        WATCHED_PATHS_MAX <= FILTERS_PER_SUBSCRIPTION_MAX,
        "what a request may name must fit into its subscription"
    );
    assert!(
        HTTP_CONNECTIONS_MAX > SUBSCRIPTIONS_MAX,
        "streams must leave connections for requests"
    );
    assert!(
        DATA_BYTES_MAX * 4 / 3 + 4096 < BODY_BYTES_MAX,
        "a full znode must fit into JSON as base64"
    );
    assert!(
        LARGE_DATA_BYTES_MAX * 4 / 3 + 2 * PATH_BYTES_MAX < RESTORE_BODY_BYTES_MAX,
        "the largest znode of a backup must fit into a request as base64"
    );
    assert!(
        LARGE_DATA_BYTES_MAX >= ZK_FRAME_BYTES_MAX,
        "whatever fits into a ZooKeeper request must fit into a znode"
    );
    assert!(
        MAILBOX_MESSAGES_TOTAL_MAX / SUBSCRIPTIONS_MAX >= 16,
        "the fair share of a mailbox must outlast a short burst"
    );
    assert!(
        TXN_BYTES_MAX > ZK_FRAME_BYTES_MAX + (1 << 20),
        "what a ZooKeeper client may ask must fit into a transaction"
    );
    assert!(WATCHES_MAX < 1 << 30, "a path's number and a mode must fit into 32 bits");
    assert!(
        MAILBOX_MESSAGES_MAX < RING_TXNS_MAX,
        "a mailbox names changes of the ring: a full one must not outlive them"
    );
};
