//! The limits of the product, and what happens beyond each. Limits of a single interface are in its folder.
//!
//! A request beyond a limit is refused (400, 413, 429 and the like). A subscriber beyond a limit gets a `reset`. A peer that exceeds
//! a limit is disconnected. Nothing grows without a limit.
//!
//! The macro [`limits!`] also lists a limit in the manual: `listed` uses it, and the file `limits.rs` of each interface.

mod listed;

pub use listed::*;

/// A limit as the manual shows it.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The name of the constant.
    pub name: &'static str,
    /// Its value.
    pub value: u64,
    /// What it bounds, and what happens beyond.
    pub about: &'static str,
}

/// Declares constants, and a list of them for the manual with this name.
#[macro_export]
macro_rules! limits {
    ($LIST:ident $($(#[doc = $line:literal])+ pub const $NAME:ident: $Type:ty = $value:expr;)+) => {
        $($(#[doc = $line])+ pub const $NAME: $Type = $value;)+

        /// These limits for the manual.
        pub const $LIST: &[$crate::limits::Limit] = &[$($crate::limits::Limit {
            name: stringify!($NAME),
            value: $NAME as u64,
            about: concat!($($line),+),
        }),+];
    };
}

pub use limits;

/// Longest message that says why a request is refused, in bytes. Longer ones quote a long value: they are sent without their middle.
pub const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// Large answers that a node makes for HTTP and gRPC clients at the same time: fewer if one takes more than this part of the memory for them.
/// Further ones wait; one address gets three quarters at most.
pub const LARGE_ANSWERS_MAX: usize = 16;
/// Bytes of names for which a watched path of a subscription counts once. A longer one counts several times.
pub const FILTER_BYTES: usize = 256;
/// Longest beginning of paths that a subscription can watch, in bytes, because each change is looked up once for each length. Who wants a
/// longer one watches the directory.
pub const BEGINNING_BYTES_MAX: usize = 256;
/// Bytes of a refused HTTP request that are still received, so that the client can read the answer. Then the connection is closed.
pub const BODY_BYTES_DRAINED_MAX: usize = 16 << 20;
/// Most znodes that the trial of a policy examines. If there are more, the answer says so.
pub const POLICY_TEST_ZNODES_MAX: usize = 100_000;
/// Protected silent sessions that the leader examines in one pass, twice a second. The next pass continues behind them.
pub const SUSPECTS_PER_LOOK_MAX: usize = 1_000;
/// Ephemeral znodes of these sessions that the leader reads in one pass. The next pass continues behind them.
pub const SUSPECT_EPHEMERALS_PER_LOOK_MAX: usize = 5_000;
/// Bytes of the services that the note of a suspect session names. Further ones are left out.
pub const SUSPECT_SERVICES_BYTES_MAX: usize = 256 << 10;
/// Bytes of the rules in Dubbo's configuration centre that a drain sets at once. If there are more, the leader sets them a moment later.
pub const DRAIN_RULES_BYTES_MAX: usize = 1 << 20;
/// Health probes that the leader sends at the same time. Further ones wait.
pub const INSTANCES_PROBED_AT_ONCE_MAX: usize = 256;
/// Programs that the leader asks at the same time. Further ones wait.
pub const PROGRAMS_ASKED_AT_ONCE_MAX: usize = 128;
/// Instances in one transaction about dead programs. Further ones are in the next.
pub const DEAD_PER_TXN_MAX: usize = 500;
/// Instances of a service that the leader asks because another one has died. Only doubts of their own concern the others.
pub const NEIGHBOURS_ASKED_MAX: usize = 100;
/// Closed connections that the leader compares with another one. If there are more within seconds, providers stay under removal protection.
pub const DISCONNECTS_SEEN_MAX: usize = 256;
/// Hosts and sessions whose programs the leader has to ask. Further ones are ignored, and the timeouts of their sessions decide.
pub const DOUBTS_MAX: usize = 100_000;
/// Instances without health probes whose old findings the leader removes in one pass. The next pass continues.
pub const FINDINGS_DROPPED_AT_ONCE_MAX: usize = 1_000;
/// Instances that are no longer registered, which a node remembers to name them until they return. Beyond: it forgets the oldest.
pub const DEPARTURES_KEPT_MAX: usize = 30_000;
/// Memory for the paths and data of these instances, in bytes. Beyond: it forgets the oldest.
pub const DEPARTURES_BYTES_MAX: usize = 16 << 20;
/// Changes of services that a node remembers for the history of the last hour. Beyond: it forgets the oldest.
pub const HISTORY_KEPT_MAX: usize = 30_000;
/// Incidents that the leader notes, so that they keep their ids and are reported. Further ones have to wait until others are over.
pub const INCIDENTS_NOTED_MAX: usize = 1_000;
/// How often the leader tries to send a message about an incident. Then it gives up.
pub const REPORT_ATTEMPTS_MAX: u32 = 8;
/// Minutes with changes of services, counted for each service, that a node remembers of the last week. Beyond: it forgets the oldest.
pub const TOTALS_KEPT_MAX: usize = 60_000;
/// Bytes of deleted znodes that a node keeps, so that their deletion can be undone. Beyond: it forgets the oldest.
pub const DELETED_BYTES_MAX: usize = 32 << 20;
/// Most deleted znodes that one transaction restores. More need several; a request that names more is refused with 400.
pub const RESTORED_AT_ONCE_MAX: usize = 1_000;
/// Data and paths that one transaction restores, in bytes. More need several transactions.
pub const RESTORED_BYTES_MAX: usize = 2 << 20;
/// Memory for the writes that were rejected with `no_node`, in bytes. They tell undo which deleted
/// locks have been released. Beyond: a node forgets the oldest, and does not restore older locks.
pub const MISSED_WRITES_BYTES_MAX: usize = 2 << 20;
/// Samples of its metrics that a node keeps, enough for an hour. Beyond: it forgets the oldest.
pub const SAMPLES_KEPT_MAX: usize = 360;
/// Largest encoded transaction in bytes. Larger ones are refused with 413.
pub const TXN_BYTES_MAX: usize = 6 << 20;
/// Greatest id of a node. Transactions from a node with a greater id are refused with `bad_arguments`.
pub const NODE_ID_MAX: u64 = 255;
/// Time without children after which a container is deleted by default, ms. Clients that have just seen it can still create a child.
pub const CONTAINER_EMPTY_MS: u64 = 5_000;

/// Most transactions in one Raft entry. Further ones go into the next.
pub const BATCH_TXNS_MAX: usize = 1024;
/// Most bytes of transactions in one Raft entry. A larger transaction has an entry of its own.
pub const BATCH_BYTES_MAX: usize = 192 << 10;
/// Raft entries that the leader proposes before the first is committed. More would be smaller; with fewer, the disk would be idle.
pub const BATCHES_IN_FLIGHT_MAX: usize = 2;
/// Chunks of transactions from all nodes that wait for the leader. Beyond that, the leader stops reading the streams of
/// the nodes.
pub const LANE_CHUNKS_MAX: usize = 256;
/// Most transactions in one chunk that a node sends to the leader. Further ones go into the next.
pub const CHUNK_TXNS_MAX: usize = 256;
/// Most bytes in such a chunk. A larger transaction has a chunk of its own.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Closed client connections that a node has not reported yet. Further ones are not reported: their sessions live for the full timeout.
pub const LOST_CONNECTIONS_MAX: usize = 65_536;
/// Ephemeral znodes of one session that are checked against disconnect policies. Further ones are ignored.
pub const EPHEMERALS_SEEN_MAX: usize = 1_000;
/// Draining instances for which a node remembers which clients it had to inform. The oldest are forgotten first.
pub const DRAINS_MAX: usize = 4_096;
/// Most subscribers of one list that an answer names. Further ones are left out.
pub const FOLLOWERS_MAX: usize = 10_000;
/// Most former passwords of a user that still work. Another one is refused.
pub const FORMER_PASSWORDS_MAX: usize = 3;
/// Most clients that a node names if an operator asks who depends on a login or a permission. It notes one more without a session, and a
/// tenth as many refused clients, the latest.
pub const CLIENTS_NOTED_MAX: usize = 10_000;
/// Most lists of one service whose subscribers an answer names. Further ones are left out.
pub const SUBSCRIBED_LISTS_MAX: usize = 16;
/// Changes that the leader makes or undoes for overrides in one pass. The next pass continues.
pub const EFFECTS_PER_LOOK_MAX: usize = 256;
/// Instances that the leader has already reported for overrides in observe mode. Further ones are not reported.
pub const OBSERVED_MAX: usize = 10_000;
/// Audit lines of each kind that a node keeps in memory. The oldest are dropped first.
pub const AUDIT_LINES_MAX: usize = 4_096;
/// Bytes of the texts in the audit lines of each kind that a node keeps in memory. The oldest lines are dropped first.
pub const AUDIT_BYTES_MAX: usize = 8 << 20;
/// Audit lines about what one transaction has removed or changed of others. The last of them says how many more changes there are.
pub const AUDIT_INTERVENTIONS_MAX: usize = 4_000;
/// Audit lines that wait to be written to the file. Further ones are counted but not written.
pub const AUDIT_QUEUE_MAX: usize = 8_192;
/// Denied requests that a node records in its audit per second. Further ones are only counted.
pub const AUDIT_DENIALS_PER_S_MAX: usize = 100;
/// Deletions of znodes of nobody that a node records in its audit per second. `roost undo` also lists the others.
pub const AUDIT_DELETIONS_PER_S_MAX: usize = 20;
/// Transactions by which programs register, change or end instances that a node records in its audit per second. The history has the others.
pub const AUDIT_PROGRAMS_PER_S_MAX: usize = 100;
/// Most identities of a client in one audit line. Further ones are left out.
pub const AUDIT_WHO_MAX: usize = 16;
/// Most sessions in one liveness report to the leader. Further ones go into the next.
pub const TOUCHES_PER_REPORT_MAX: usize = 100_000;
/// Most sessions that the leader expires in one tick. The next tick continues.
pub const CLOSES_PER_TICK_MAX: usize = 4_096;
/// Most container and TTL znodes that the leader deletes in one tick. The next tick continues.
pub const REAPS_PER_TICK_MAX: usize = 1_000;
/// Bytes of the paths that one transaction of the leader deletes. The next one continues.
pub const REAPED_BYTES_MAX: usize = 1 << 20;
/// Time by which the cluster clock may run ahead of the log while a TTL is due, in milliseconds. After that the leader
/// writes it. A change of leader can extend a TTL by this much.
pub const CLOCK_UNWRITTEN_MS_MAX: u64 = 5_000;

/// Largest frame between nodes in bytes. The connection is closed if a larger one arrives.
pub const PEER_FRAME_BYTES_MAX: usize = 16 << 20;
/// Largest payload of one message between nodes, in bytes: a frame minus its header. Larger ones are not sent.
pub const PEER_PAYLOAD_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX - 64;
/// Largest frame of the handshake in bytes: all the memory that a stranger can occupy. Beyond, the connection is closed.
pub const PEER_HANDSHAKE_BYTES_MAX: usize = 2048;
/// Longest error text between nodes, in characters. Longer ones are cut off.
pub const PEER_REASON_CHARS_MAX: usize = 256;
/// Unanswered requests on one connection between nodes. The sender waits before it sends more.
pub const PEER_IN_FLIGHT_MAX: usize = 256;
/// Bytes that wait to be sent on one connection between nodes. The sender waits before it adds more; a larger message
/// is sent alone.
pub const PEER_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Most connections from other nodes. Further ones are closed immediately.
pub const PEER_CONNECTIONS_MAX: usize = 1024;
/// Timeout for connecting to another node, in milliseconds. After that the node counts as unreachable.
pub const PEER_CONNECT_MS_MAX: u64 = 1_000;
/// Timeout for the whole handshake between nodes, in milliseconds. After that the connection is closed.
pub const PEER_HANDSHAKE_MS_MAX: u64 = 5_000;
/// Idle time after which a node sends a ping on a connection to another node, in milliseconds.
pub const PEER_PING_MS: u64 = 1_000;
/// Time without a byte after which a connection between nodes counts as dead and is closed, in milliseconds.
pub const PEER_SILENCE_MS_MAX: u64 = 5_000;
/// Shortest pause after a failed attempt to connect to a node, ms. It doubles with each failure. Calls fail immediately meanwhile.
pub const PEER_BACKOFF_MS_MIN: u64 = 20;
/// Longest pause after a failed attempt to connect to a node, in milliseconds.
pub const PEER_BACKOFF_MS_MAX: u64 = 500;

/// Memory for the transactions that a node keeps for watch streams that resume, in bytes. The oldest are dropped first.
pub const RING_BYTES_MAX: usize = 32 << 20;
/// Entries in each of the three tables that summarize past changes for etcd watches. A full table
/// evicts its older half, and a watch that needs an evicted entry is canceled as compacted.
pub const WATCH_HISTORY_ENTRIES_MAX: usize = 65_536;
/// Bytes of the names in each of these tables. Exceeding them also causes an eviction.
pub const WATCH_HISTORY_BYTES_MAX: usize = 16 << 20;
/// Messages that wait for all subscribers of a node. Beyond, subscribers with more than their share get a `reset`.
pub const MAILBOX_MESSAGES_TOTAL_MAX: usize = 4 << 20;
/// Messages that a subscriber takes from its mailbox at once. The rest follow immediately.
pub const MESSAGES_PER_DELIVERY_MAX: usize = 256;
/// Events that a resuming subscriber examines in one step, so that it does not block the publisher. The next step
/// continues.
pub const RESUME_EVENTS_PER_STEP: usize = 4096;
/// Fired watches that wait for all ZooKeeper connections of a node. Beyond, connections with more than [`NOTICES_KEPT_MIN`] are closed.
pub const NOTICES_TOTAL_MAX: usize = 4 << 20;
/// Fired watches that can always wait for a ZooKeeper connection, however many wait for others.
pub const NOTICES_KEPT_MIN: usize = 256;
/// Bytes of the paths that a node stores for a ZooKeeper connection until its client gets the permission to follow them. If there are more,
/// the client has to connect again then.
pub const WITHHELD_BYTES_MAX: usize = 4 << 20;
/// Period over which a node counts the messages for its subscribers, in milliseconds.
pub const PACING_PERIOD_MS: u64 = 100;
/// Messages per second above which a node combines changes and sends them less often. A message takes about 40 µs of
/// CPU time, so this is less than half a core.
pub const PACING_MESSAGES_PER_S: u64 = 10_000;
/// Number of messages that a fired ZooKeeper watch counts as, because the client then reads the whole list.
pub const PACING_MESSAGES_PER_NOTICE: usize = 5;
/// Step by which the delay of messages grows in each period above this rate, and shrinks in each other period, in
/// milliseconds.
pub const PACING_WINDOW_MS_STEP: u64 = 100;
/// Longest time for which load delays a message, in milliseconds.
pub const PACING_WINDOW_MS_MAX: u64 = 1_000;
/// Changes that are searched for urgent ones when a subscriber resumes under a notify policy. Beyond, it gets them all immediately.
pub const NOTIFY_RESUMED_SEEN_MAX: usize = 4_096;
/// Watches of a closed connection that are removed in one step, so that they do not block writes. The next step
/// continues.
pub const WATCHES_REMOVED_AT_ONCE: usize = 1_024;
/// Services for which a node remembers how many instances are up, out of service and so on. Beyond, it forgets all.
pub const STANDINGS_KNOWN_MAX: usize = 262_144;
/// Groups of clients with the same permissions for which a node remembers these numbers. Beyond that it forgets them all.
pub const GLANCE_READERS_MAX: usize = 16;
/// Time for which a stopping node waits for HTTP requests in progress, in milliseconds. After that it closes their
/// connections.
pub const HTTP_DRAIN_MS_MAX: u64 = 10_000;
/// Time after which a request that waits is answered in any case, in milliseconds. Proxies give up after 60 s.
pub const POLL_ANSWERED_MS_MAX: u64 = 50_000;
/// Time after which a silent stream of events sends a comment, in milliseconds, because proxies end silent connections.
pub const STREAM_SIGN_MS_MAX: u64 = 10_000;
/// Time without a change after which a watch stream sends its current zxid, in milliseconds.
pub const STREAM_SILENCE_MS_MAX: u64 = STREAM_SIGN_MS_MAX - 1_000;

/// Bytes of log entries that are sent to a follower, or read to be applied, at once. The rest follow; a larger entry
/// goes alone.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// Unanswered messages with log entries or commit indexes to one follower. The next one waits for an answer.
pub const APPENDS_IN_FLIGHT_MAX: usize = 8;

/// Size of the chunks in which a snapshot of the tree is written and sent, in bytes.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 64 << 10;
/// Largest part of a backup file, in bytes: a compressed chunk of a snapshot. A file with a larger one is damaged.
pub const BACKUP_PART_BYTES_MAX: usize = 1 << 20;

/// Silent instances of a service that an SDK subscriber remembers, in case all of them disappear. Further ones are
/// forgotten.
pub const DEPARTED_INSTANCES_MAX: usize = 10_000;
/// Registrations that an SDK provider remembers as its own. The oldest are forgotten first.
pub const INCARNATIONS_MAX: usize = 256;
/// Sessions of earlier processes whose registrations an SDK provider can take over. The oldest are forgotten first.
pub const SESSIONS_NOTED_MAX: usize = 8;
/// Changes of running registrations that wait for one registry. Further ones wait until there is room.
pub const REGISTRATION_UPDATES_MAX: usize = 64;
/// Instances of one service that the SDK probes at the same time. Further ones wait.
pub const PROBES_AT_ONCE_MAX: usize = 16;

/// Recent changes that are searched for what has disappeared from a service. If there are more, the answer is the
/// complete list.
pub const DELTA_CHANGES_MAX: usize = 8_192;
/// Entries of services that one request with a filter examines. After that the page ends, and the next one continues.
pub const ENTRIES_EXAMINED_MAX: usize = 20_000;
/// Instances or znodes that one search examines, which takes about 0.1 s. After that the page ends, and the next one continues.
pub const SEARCHED_ENTRIES_MAX: usize = 200_000;
/// How many bytes of the data of each znode a search examines. It does not find what comes later.
pub const SEARCHED_BYTES_MAX: usize = 4 << 10;

/// Largest value in sled in bytes. sled would store larger ones in separate files, which it never syncs.
pub const STORE_VALUE_BYTES_MAX: usize = 48 << 10;
/// Size of a file of the log in bytes. The log continues in the next file; a larger write gets a file of its own.
pub const LOG_FILE_BYTES: u64 = 8 << 20;
/// Disk space that snapshots leave to the log, in bytes. A node without room for a new snapshot continues with the last one.
pub const LOG_ROOM_BYTES: u64 = 2 * LOG_FILE_BYTES;
/// Memory for log entries that followers or the state machine need soon, in bytes. Older ones are read from the store.
pub const LOG_CACHE_BYTES_MAX: usize = 2 << 20;
/// Writes that wait for the thread of the log. Consensus waits before it adds more.
pub const WAL_QUEUE_JOBS_MAX: usize = 4096;
/// Memory for these writes in bytes. Consensus waits before it adds more; a larger write waits for an empty queue.
pub const WAL_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Most bytes in one commit of the log. The rest go into the next; a larger write is committed alone.
pub const WAL_COMMIT_BYTES_MAX: usize = 4 << 20;

/// Requests that a client can have at the same time on one HTTP/2 connection. Its library keeps further ones until there is room.
pub const HTTP2_REQUESTS_MAX: u32 = 100;
/// Requests on all HTTP/2 connections of one port, including streams. Further ones are refused.
pub const HTTP2_REQUESTS_TOTAL_MAX: usize = 131_072;
/// Largest head of a request with HTTP/2, in bytes. Larger ones are refused with 431.
pub const HTTP2_HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Bytes of the requests of one HTTP/2 connection that wait for this node. The client sends more when there is room.
pub const HTTP2_UNREAD_BYTES_MAX: u32 = 64 << 10;
/// Small `DATA` frames and cancellations that a node reads from one HTTP/2 connection before it
/// runs the requests. Further ones wait in the socket. Two batches must fit into h2's budget for
/// small frames, which is half of [`HTTP2_UNREAD_BYTES_MAX`], at up to 255 bytes per frame.
pub const HTTP2_FRAMES_PER_BATCH_MAX: usize = 48;
/// Bytes that a node reads ahead of the handler of one gRPC call: about 280,000 lease renewals.
/// Beyond that, flow control stops the client, and many more small messages close the connection.
pub const GRPC_READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// How long a node discards messages for a gRPC call that has ended, in milliseconds. After that it
/// resets the stream.
pub const GRPC_DISCARD_MS_MAX: u64 = 2_000;
/// Leases that a node tracks for one connection in order to report a disconnect. A connection that
/// renews more is treated as a proxy, whose disconnect says nothing about its clients.
pub const LEASES_TRACKED_PER_CONNECTION_MAX: usize = 64;
/// How often a node asks the client of an HTTP/2 connection whether it is still there, ms.
pub const HTTP2_PING_MS: u64 = 30_000;
/// Time in which the client has to answer that, ms. After that the connection is closed.
pub const HTTP2_SILENCE_MS_MAX: u64 = 40_000;
/// Largest message of a gRPC client, in bytes: what gRPC's own servers accept. For a larger one the call fails with `RESOURCE_EXHAUSTED`.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Memory for the messages that the gRPC clients of one port are sending, in bytes. If they need more, some calls fail with `UNAVAILABLE`.
pub const GRPC_MESSAGES_BYTES_MAX: usize = 64 << 20;
/// Memory for the answers that the clients of one interface share, in bytes. If they need more, the node makes them again for each request.
pub const ANSWERS_BYTES_MAX: usize = 64 << 20;
/// Groups of clients for which an interface always follows the services of a namespace. All clients of a group see the same.
pub const CLIENT_GROUPS_MIN: usize = 16;
/// Registrations that an interface keeps for all groups, about 500 bytes each. If it has more, further groups of a namespace take turns, and
/// the node reads their services again each time.
pub const CLIENT_GROUPS_ENTRIES_MAX: usize = 250_000;
/// Most groups in all namespaces.
pub const CLIENT_GROUPS_TOTAL_MAX: usize = 1_024;

// How limits depend on each other.
const _: () = {
    assert!(
        LOGINS_CLIENTS_PER_ADDRESS_MAX < HTTP_REQUESTS_MAX / (ADDRESS_SHARE + 1) * ADDRESS_SHARE,
        "the logins from one address would keep out its other requests"
    );
    assert!(TXN_BYTES_MAX > BODY_BYTES_MAX, "a body that was accepted must fit into a transaction");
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
