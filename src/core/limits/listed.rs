//! The limits that users can run into or configure, in the order in which the manual lists them.

use super::{Limit, limits};

/// All listed limits, grouped by their heading in the manual.
pub const LISTED: [(&str, &[Limit]); 7] = [
    ("Znodes and requests", ZNODES),
    ("Sessions and services", SESSIONS),
    ("Watches and streams", WATCHES),
    ("Policies", POLICIES),
    ("Users and logins", LOGINS),
    ("Sites", LINKED_SITES),
    ("Load of one node", LOAD),
];

limits! { ZNODES
    /// Maximum length of a path, in bytes. Longer paths are rejected with `bad_arguments`.
    pub const PATH_BYTES_MAX: usize = 64 << 10;
    /// Maximum path length of a znode that has children, in bytes. Creating a child under a longer
    /// path fails with `bad_arguments`.
    pub const PARENT_PATH_BYTES_MAX: usize = 4096;
    /// Maximum size of a znode's data, in bytes, unless a ZooKeeper client writes it. Also the
    /// maximum size of any registration. Larger data is rejected with 413.
    pub const DATA_BYTES_MAX: usize = 1_048_000;
    /// Maximum size of the data that a ZooKeeper client writes, in bytes. The request must also fit
    /// into `zk.frame_bytes_max`, so an operator has to raise that first.
    pub const LARGE_DATA_BYTES_MAX: usize = 4 << 20;
    /// Maximum size of an HTTP request body, in bytes. It fits a full znode as base64 in JSON, or a
    /// large multi. Larger bodies are rejected with 413.
    pub const BODY_BYTES_MAX: usize = 4 << 20;
    /// Maximum size of a ZooKeeper request, in bytes, unless `zk.frame_bytes_max` overrides it. A
    /// larger request closes the connection.
    pub const ZK_FRAME_BYTES_DEFAULT: usize = 0xf_ffff;
    /// Maximum value of `zk.frame_bytes_max`, in bytes. A configuration with a larger value is
    /// rejected.
    pub const ZK_FRAME_BYTES_MAX: usize = 4 << 20;
    /// Maximum number of JSON objects in one HTTP request, such as the operations of a multi.
    /// Larger requests are rejected with 400.
    pub const JSON_OBJECTS_MAX: usize = 100_000;
    /// Maximum number of znodes in one batch of registrations or deregistrations. Larger batches
    /// are rejected with 400. A multi is limited only by the size of its request.
    pub const MULTI_OPS_MAX: usize = 10_000;
    /// Maximum number of comparisons, and of requests in each branch, in an etcd transaction, as in
    /// etcd. Larger transactions are rejected with `too many operations in txn request`.
    pub const KEY_REQUESTS_MAX: usize = 128;
    /// Maximum total number of comparisons and requests in an etcd transaction, including nested
    /// transactions.
    pub const KEY_REQUESTS_TOTAL_MAX: usize = 2_048;
    /// Maximum nesting depth of etcd transactions.
    pub const KEY_TXN_LEVELS_MAX: usize = 8;
    /// Maximum number of keys that an etcd or Consul transaction can read, because every node
    /// executes it. Larger transactions are rejected with `request is too large`. Range requests
    /// outside of transactions are not limited by this.
    pub const KEYS_PER_TXN_MAX: usize = 100_000;
    /// Maximum number of keys that one etcd or Consul request can delete. Other writes wait until
    /// the deletion is complete. A larger request is rejected, and deletes nothing.
    pub const KEY_DELETIONS_PER_TXN_MAX: usize = 1_000_000;
    /// Maximum number of directories that the puts of one etcd transaction can create. Transactions
    /// that need more are rejected with `InvalidArgument`.
    pub const KEY_NEW_DIRECTORIES_MAX: usize = 10_000;
    /// Maximum size of the response to a range request outside of a transaction, in bytes. Clients
    /// that request more are told to paginate with a limit.
    pub const KEY_RANGE_BYTES_MAX: usize = 128 << 20;
    /// Maximum number of operations in a Consul transaction, as in Consul. Larger transactions are
    /// rejected with 413.
    pub const CONSUL_OPERATIONS_MAX: usize = 128;
    /// Maximum number of slash-separated segments in a Consul key. Keys with more are rejected with
    /// 400.
    pub const CONSUL_KEY_SEGMENTS_MAX: usize = 64;
    /// Maximum size of the value of a Consul key, in bytes, as in Consul. Larger values are
    /// rejected with 413.
    pub const CONSUL_VALUE_BYTES_MAX: usize = 512 << 10;
    /// Maximum lock delay of a Consul session, in ms, as in Consul. Longer delays are cut to this.
    pub const CONSUL_LOCK_DELAY_MS_MAX: u64 = 60_000;
    /// Maximum number of rules in one ACL. Longer ACLs are rejected with `invalid_acl`.
    pub const ACL_RULES_MAX: usize = 128;
    /// Maximum length of the scheme and of the ID in an ACL rule, in bytes. Longer values are
    /// rejected with `invalid_acl`.
    pub const ACL_ID_BYTES_MAX: usize = 1024;
    /// Maximum TTL of a znode, in ms, as in ZooKeeper. Longer TTLs are rejected with
    /// `bad_arguments`.
    pub const TTL_MS_MAX: u64 = (1 << 40) - 1;
    /// Maximum length of an idempotency key, in bytes: 128 from the client, plus two that the HTTP
    /// API uses to number its own attempts. Longer keys are rejected with 400.
    pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 130;
    /// Maximum number of results that the cluster retains for idempotency keys. The oldest are
    /// evicted first.
    pub const IDEMPOTENCY_RESULTS_MAX: usize = 65_536;
    /// Maximum memory for the results of idempotency keys, in bytes. The oldest are evicted first.
    pub const IDEMPOTENCY_BYTES_MAX: usize = 64 << 20;
    /// Maximum size of a response that is stored for an idempotency key, in bytes. If it is larger,
    /// a retry changes nothing and gets 409.
    pub const STORED_RESPONSE_BYTES_MAX: usize = 1 << 20;
    /// Maximum number of `fence` parameters in one request. A request with more is rejected.
    pub const FENCES_MAX: usize = 8;
    /// Maximum number of children in one page of a listing. The rest are on the next page.
    pub const PAGE_CHILDREN_MAX: usize = 10_000;
    /// Maximum amount of data in one page of a listing or one poll response, in bytes. The rest is
    /// on the next page. A larger item is sent on its own.
    pub const PAGE_BYTES_MAX: usize = 4 << 20;
    /// Maximum length of the reason that an operator gives for a change, in bytes. Longer reasons
    /// are rejected with 400.
    pub const REASON_BYTES_MAX: usize = 1024;
}

limits! { SESSIONS
    /// Maximum number of live sessions in the cluster. Additional sessions are rejected with 429.
    pub const SESSIONS_MAX: usize = 1_000_000;
    /// Minimum session timeout, in ms. A shorter requested timeout is raised to this value.
    pub const SESSION_TIMEOUT_MS_MIN: u32 = 1_000;
    /// Maximum session timeout, in ms. A longer requested timeout is lowered to this value.
    pub const SESSION_TIMEOUT_MS_MAX: u32 = 600_000;
    /// Maximum number of znodes that one bulk deregistration can remove. Larger selections are
    /// rejected with 400, except that a single session's znodes are removed in several
    /// transactions.
    pub const DEREGISTER_ZNODES_MAX: usize = 4_000;
    /// Maximum time for which a deregistered instance can be blocked, in ms. Longer times are
    /// rejected with 400.
    pub const BLOCK_MS_MAX: u64 = 86_400_000;
    /// Maximum drain deadline, in ms. Longer deadlines are rejected with 400.
    pub const DRAIN_MS_MAX: u64 = 86_400_000;
    /// Maximum number of services in one versions request or one SDK subscription. A request with
    /// more is rejected with 400, and a subscription ignores the excess.
    pub const SERVICES_PER_REQUEST_MAX: usize = 1_024;
    /// Maximum number of services in one stream. Requests for more are rejected with 400.
    pub const STREAM_SERVICES_MAX: usize = 200;
    /// Maximum number of services in one Prometheus or nginx discovery request. Requests for more
    /// are rejected with 400.
    pub const DISCOVERY_SERVICES_MAX: usize = 1_000;
    /// Maximum number of applications that are looked up for one Dubbo interface. Applications are
    /// taken in name order, and the rest are ignored.
    pub const MAPPED_APPLICATIONS_MAX: usize = 256;
    /// Maximum number of znodes that the leader scans to find overridden instances. Frameworks do
    /// not see the overrides of instances beyond this limit.
    pub const OVERRIDDEN_SEEN_MAX: usize = 500_000;
    /// Maximum number of consumers, and of providers, of a Dubbo interface whose applications
    /// receive override and drain rules through Dubbo's configuration center.
    pub const DUBBO_CLIENTS_SEEN_MAX: usize = 1_000;
    /// Maximum number of checks that a Consul client can register for one instance. Registrations
    /// with more are rejected with 400.
    pub const CONSUL_CHECKS_MAX: usize = 64;
}

limits! { WATCHES
    /// Maximum number of paths that one request can watch. Requests for more are rejected with 400.
    pub const WATCHED_PATHS_MAX: usize = 4096;
    /// Maximum number of paths that one subscription can watch. A service stream watches every list
    /// that each service could have. Requests for more are rejected with 409.
    pub const FILTERS_PER_SUBSCRIPTION_MAX: usize = 65_536;
    /// Maximum number of paths watched by all subscriptions on one node. A long path counts as
    /// several. Requests for more are rejected with 429.
    pub const FILTERS_MAX: usize = 2 << 20;
    /// Maximum number of subscriptions on one node. Additional subscriptions are rejected with 429.
    pub const SUBSCRIPTIONS_MAX: usize = 100_000;
    /// Maximum number of recent transactions that a node retains for resuming watch streams. A
    /// stream that needs older transactions gets a `reset`.
    pub const RING_TXNS_MAX: usize = 65_536;
    /// Maximum number of deleted etcd keys that the cluster retains for resuming watches. A watch
    /// that needs older deletions gets `compacted`.
    pub const DELETED_KEYS_MAX: usize = 65_536;
    /// Maximum memory for the retained deleted etcd keys, in bytes.
    pub const DELETED_KEYS_BYTES_MAX: usize = 16 << 20;
    /// Maximum number of messages queued for a subscriber that reads slowly or is waiting for its
    /// wave. On overflow, the messages are dropped and the subscriber gets a `reset`.
    pub const MAILBOX_MESSAGES_MAX: usize = 4096;
    /// Maximum number of ZooKeeper watches on one node. Additional watches are rejected with a
    /// system error.
    pub const WATCHES_MAX: usize = 32 << 20;
    /// Maximum memory for the paths that ZooKeeper clients watch on one node, in bytes. Each watch
    /// counts separately. Additional watches are rejected with a system error.
    pub const WATCHED_BYTES_MAX: usize = 2 << 30;
    /// Maximum number of watches on one ZooKeeper connection. Additional watches are rejected with
    /// a system error.
    pub const WATCHES_PER_LINE_MAX: usize = 1 << 20;
    /// Maximum number of watch notifications queued for one ZooKeeper connection. On overflow, the
    /// connection is closed, and the client catches up when it reconnects.
    pub const NOTICES_PER_LINE_MAX: usize = 65_536;
    /// Maximum wait time that a long poll can request, in ms. Longer waits are rejected with 400.
    pub const POLL_WAIT_MS_MAX: u64 = 60_000;
    /// How long a client may take to read a snapshot, in ms, because the node keeps the entire
    /// state in memory meanwhile. The stream or response is then aborted.
    pub const SNAPSHOT_SENT_MS_MAX: u64 = 120_000;
    /// Maximum size of a watch stream message that the Rust client accepts, such as the snapshot of
    /// a large subtree, in bytes. A larger message ends the stream with an error.
    pub const SSE_MESSAGE_BYTES_MAX: usize = 64 << 20;
}

limits! { POLICIES
    /// Maximum size of a policy, in bytes. Larger policies are rejected with 400.
    pub const POLICY_BYTES_MAX: usize = 64 << 10;
    /// Maximum number of layouts that policies can define. Layouts are taken in name order, and the
    /// rest are ignored.
    pub const LAYOUTS_MAX: usize = 64;
    /// Maximum window of a removal policy, in seconds. The state stores a count of lost providers
    /// for each second of the window. Longer windows are rejected with 400.
    pub const PROTECTION_WINDOW_S_MAX: u64 = 3_600;
    /// Maximum time for which a removal policy can hold an unresponsive provider, in seconds.
    /// Longer holds are rejected with 400.
    pub const PROTECTION_HOLD_S_MAX: u64 = 86_400;
    /// Maximum number of held sessions that one request can expire. The response indicates if there
    /// are more.
    pub const CONFIRMS_PER_REQUEST_MAX: usize = 1_000;
    /// Minimum grace period that a disconnect policy can give a session whose connection has
    /// closed, in ms. Shorter periods are rejected with 400.
    pub const GRACE_MS_MIN: u32 = 100;
    /// Maximum grace period that a disconnect policy can give a session whose connection has
    /// closed, in ms. Longer periods are rejected with 400.
    pub const GRACE_MS_MAX: u32 = 600_000;
    /// Maximum number of networks in one probe policy. Policies with more are rejected with 400.
    pub const PROBE_NETWORKS_MAX: usize = 64;
    /// Minimum probe timeout that a policy can set, in ms. Shorter timeouts are rejected with 400.
    pub const PROBE_TIMEOUT_MS_MIN: u64 = 20;
    /// Maximum probe timeout that a policy can set, in ms. Longer timeouts are rejected with 400.
    pub const PROBE_TIMEOUT_MS_MAX: u64 = 10_000;
    /// Minimum interval between an instance's health probes, in ms. Shorter intervals are rejected
    /// with 400.
    pub const PROBE_INTERVAL_MS_MIN: u64 = 200;
    /// Maximum interval between an instance's health probes, in ms. Longer intervals are rejected
    /// with 400.
    pub const PROBE_INTERVAL_MS_MAX: u64 = 600_000;
    /// Maximum number of consecutive probe results that a policy can require before an instance
    /// becomes healthy or unhealthy. Higher thresholds are rejected with 400.
    pub const PROBE_ROW_MAX: u64 = 10;
    /// Maximum number of addresses that are probed for one unresponsive session. A session with
    /// more addresses is not expired because of refused connections.
    pub const PROBED_ADDRESSES_MAX: usize = 16;
    /// Maximum number of host names that the leader resolves concurrently for Consul checks. One
    /// domain gets at most half of them. Other checks wait, and keep their last result meanwhile.
    pub const CHECK_LOOKUPS_MAX: usize = 32;
    /// Maximum number of providers that the leader tracks for liveness probes. Additional providers
    /// are only removed when their sessions time out.
    pub const PROVIDERS_TRACKED_MAX: usize = 100_000;
    /// Maximum number of instances with health probes. Each Consul check counts as one instance.
    /// Additional instances are not probed and are considered healthy, and the leader logs a
    /// warning.
    pub const INSTANCES_PROBED_MAX: usize = 20_000;
    /// Maximum number of znodes that the leader scans to find instances with health probes.
    /// Instances beyond this limit are not probed, and the leader logs a warning.
    pub const INSTANCES_SOUGHT_MAX: usize = 200_000;
    /// Minimum interval between the waves of a notify policy, in ms. Shorter intervals are rejected
    /// with 400.
    pub const NOTIFY_INTERVAL_MS_MIN: u64 = 100;
    /// Maximum interval between the waves of a notify policy, in ms. Longer intervals are rejected
    /// with 400.
    pub const NOTIFY_INTERVAL_MS_MAX: u64 = 60_000;
    /// Maximum total duration of all waves of a notify policy, in ms. Policies that take longer are
    /// rejected with 400.
    pub const NOTIFY_ROUND_MS_MAX: u64 = 600_000;
}

limits! { LOGINS
    /// Maximum length of a user, group or grant name, in characters.
    pub const NAME_CHARS_MAX: usize = 64;
    /// Maximum number of groups per user. Users with more are rejected with `bad_arguments`.
    pub const GROUPS_PER_USER_MAX: usize = 64;
    /// Maximum number of blocked addresses, networks and users. Further blocks are refused.
    pub const CLIENT_BLOCKS_MAX: usize = 100;
    /// Maximum number of users, groups and certificates in one grant. Grants with more are rejected
    /// with `bad_arguments`.
    pub const GRANT_WHO_MAX: usize = 1_000;
    /// Minimum password length, in characters.
    pub const PASSWORD_CHARS_MIN: usize = 8;
    /// Maximum password length, in bytes.
    pub const PASSWORD_BYTES_MAX: usize = 1_024;
    /// Maximum number of password verification results that a node caches. Passwords that are not
    /// cached require the slow hash again.
    pub const LOGINS_KNOWN_MAX: usize = 100_000;
    /// Maximum number of address and user pairs for which a node counts failed attempts. The oldest
    /// is evicted first.
    pub const LOGINS_GUESSED_MAX: usize = 10_000;
    /// Maximum number of passwords queued for verification. Additional authentication attempts are
    /// rejected with 429.
    pub const LOGINS_WAITING_MAX: usize = 20_000;
    /// Maximum number of passwords from one address queued for verification. Clients with the same
    /// name and password count once. Additional attempts from that address are rejected with 429.
    pub const LOGINS_WAITING_PER_ADDRESS_MAX: usize = 1_000;
    /// Maximum number of passwords for one user from one address queued for verification.
    /// Additional attempts for that user and address are rejected with 429.
    pub const LOGINS_WAITING_PER_USER_MAX: usize = 16;
    /// Maximum number of clients from one address that are waiting for authentication, even with
    /// the same credentials. Additional clients are rejected with 429, which leaves capacity for
    /// other requests.
    pub const LOGINS_CLIENTS_PER_ADDRESS_MAX: usize = 12_000;
    /// Maximum delay imposed on an authentication attempt because of earlier failed attempts, in
    /// ms.
    pub const LOGIN_PATIENCE_MS_MAX: u64 = 3_000;
}

limits! { LINKED_SITES
    /// Maximum number of sites that one site can be linked with. Further invitations and links are
    /// rejected with `bad_arguments`.
    pub const SITE_LINKS_MAX: usize = 64;
    /// How long an invitation for another site is valid, in ms. After that, it is rejected.
    pub const INVITATION_TTL_MS: u64 = 3_600_000;
    /// How long a linked site may fail to respond, in ms. After that, it is `unreachable`.
    pub const SITE_SILENCE_MS_MAX: u64 = 5_000;
    /// Maximum total length of the paths of the lists that a site reports as unreadable to their
    /// exporter. Further lists are not reported.
    pub const UNREADABLE_LISTS_BYTES_MAX: usize = 1_000;
    /// Maximum number of services that an evacuation names as unable to leave the site. The rest
    /// are only counted.
    pub const STAYING_SERVICES_MAX: usize = 1_000;

    /// Maximum number of services for which an evacuation names the tags and clusters that it
    /// leaves without instances. The rest are only counted.
    pub const EMPTIED_SERVICES_MAX: usize = 200;
}

limits! { LOAD
    /// One address can use at most this many times the capacity that is still free. This applies to
    /// the sessions, connections and requests of HTTP, Consul, Eureka, Nacos, DNS and xDS clients,
    /// to the memory for their request bodies, and to subscriptions. One address therefore gets at
    /// most three quarters of the capacity, which is enough for a proxy with many clients and
    /// always leaves some for others. The last 1/256 is reserved for addresses that hold at
    /// most 1/16 of what is free. IPv6 addresses are grouped by their first 64 bits. An address
    /// that exceeds its share is treated as if no capacity were left.
    pub const ADDRESS_SHARE: usize = 3;
    /// Number of connections that each port still accepts at its limit. They only serve probes,
    /// operators and the heartbeats of existing sessions. Further ones are closed immediately.
    pub const RESERVED_CONNECTIONS_MAX: usize = 512;
    /// Maximum number of concurrent HTTP requests on one node. Additional requests are rejected
    /// with 429.
    pub const HTTP_REQUESTS_MAX: usize = 16_384;
    /// Maximum memory for the bodies of all in-flight HTTP requests on one node, in bytes.
    /// Additional requests are rejected with 429.
    pub const HTTP_BODIES_BYTES_MAX: usize = 256 << 20;
    /// Maximum size of a consumer's entry, with its path, for a client that only has `follow`, in
    /// bytes. A larger one is rejected like a write to a full cluster.
    pub const CONSUMER_ENTRY_BYTES_MAX: usize = 16 << 10;
    /// Maximum total size of the entries that one session of such a client has in one list, in
    /// bytes. Each counts as at least 1 KiB. Additional entries are rejected in the same way.
    pub const CONSUMER_ENTRIES_BYTES_MAX: usize = 64 << 10;
    /// Maximum memory for executing large multis and parsing large JSON bodies on one node, over
    /// all protocols, in bytes. Additional requests wait. A quarter is set aside for requests that
    /// need at most a sixteenth. A request that exceeds the rest waits until all of that is free.
    pub const LARGE_REQUESTS_BYTES_MAX: usize = 256 << 20;
    /// How long a large request waits for that memory, in ms. It is then rejected with 429, or its
    /// ZooKeeper connection is closed.
    pub const LARGE_REQUEST_WAIT_MS_MAX: u64 = 30_000;
    /// Maximum number of HTTP connections on one node, including streams. Further connections can
    /// only use the reserve (`RESERVED_CONNECTIONS_MAX`).
    pub const HTTP_CONNECTIONS_MAX: usize = 131_072;
    /// How long an HTTP client may take to send the headers of its next request, in ms. The
    /// connection is then closed.
    pub const HTTP_IDLE_MS_MAX: u64 = 90_000;
    /// How long an HTTP client may go without reading any of its pending responses, in ms. The
    /// connection is then closed, because the node keeps the responses in memory. Backups have a
    /// separate limit.
    pub const HTTP_UNREAD_MS_MAX: u64 = 30_000;
    /// Maximum memory for responses that a node's HTTP and gRPC clients have not read yet, in
    /// bytes. A response shared by many clients counts once. When it is exceeded, requests are
    /// rejected as if the node were overloaded, or a stream is closed.
    pub const UNREAD_BYTES_MAX: usize = 128 << 20;
    /// Maximum number of bytes buffered for one HTTP connection, in the process and again in the
    /// kernel. When the buffer is full, the response waits, and changes are queued as messages
    /// ([`MAILBOX_MESSAGES_MAX`]). This is also the maximum size of a request's headers. Larger
    /// headers are rejected with 431.
    pub const HTTP_UNSENT_BYTES_MAX: usize = 64 << 10;
    /// How long an HTTP client may take to send a request body, in ms. The request is then rejected
    /// with 400.
    pub const HTTP_BODY_MS_MAX: u64 = 30_000;
    /// Maximum number of ZooKeeper clients for which one node opens or resumes sessions
    /// concurrently, for every two of its first 32 client threads. The same limit applies
    /// separately to HTTP clients. Additional clients wait.
    pub const SESSIONS_OPENING_MAX: usize = 256;
    /// Size of each port's listen backlog. When it is full, the client's operating system retries
    /// after a second or more. During a long reconnect storm, the ZooKeeper port uses a shorter
    /// backlog and refuses connections while the node is overloaded.
    pub const BACKLOG_MAX: u32 = 4_096;
    /// How long an HTTP client waits for its turn to open a session, or any client for its turn to
    /// start a TLS handshake, in ms. The request is then rejected with 429, or the connection is
    /// closed.
    pub const ARRIVAL_MS_MAX: u64 = 5_000;
    /// Maximum number of TLS handshakes on one port that are waiting for CPU time, per handshake
    /// thread. Additional clients wait for their turn.
    pub const TLS_HANDSHAKES_MAX: usize = 64;
    /// How long a client may take to complete the TLS handshake, in ms. The connection is then
    /// closed.
    pub const TLS_HANDSHAKE_MS_MAX: u64 = 10_000;
    /// Maximum number of writes that one node has accepted but not yet applied. Additional writes
    /// are rejected with 429.
    pub const OUTBOX_TXNS_MAX: usize = 16_384;
    /// Maximum memory for writes that one node has accepted but not yet applied, in bytes.
    /// Additional writes are rejected with 429.
    pub const OUTBOX_BYTES_MAX: usize = 64 << 20;
    /// Maximum number of backups that one node sends concurrently. Additional requests are rejected
    /// with 429.
    pub const BACKUPS_AT_ONCE_MAX: usize = 2;
    /// How long a client may take to receive the next chunk of a backup, in ms, because the node
    /// keeps the entire state in memory meanwhile. The backup is then aborted.
    pub const BACKUP_PIECE_SENT_MS_MAX: u64 = 60_000;
    /// Maximum number of linearizable reads on one node that are waiting for the leader's
    /// confirmation. Additional reads are rejected with 429.
    pub const READ_WAITERS_MAX: usize = 65_536;
    /// Maximum number of membership or leadership changes in progress on one node. Additional
    /// requests are rejected with 429.
    pub const CLUSTER_CHANGES_MAX: usize = 64;
    /// Maximum number of members, including learners, with automatic membership. Additional nodes
    /// wait until a member has been removed.
    pub const AUTOMATIC_MEMBERS_MAX: usize = 32;
    /// Maximum number of session renewals on one node that are waiting for the leader's response.
    /// Additional renewals are rejected with 429.
    pub const RENEWALS_MAX: usize = 262_144;
}
