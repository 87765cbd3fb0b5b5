//! Limits of the ZooKeeper protocol. The public ones are listed in the manual.

roost_core::limits! { LIMITS
    /// Maximum number of ZooKeeper connections per node. Further connections can only use the
    /// reserve (`RESERVED_CONNECTIONS_MAX`).
    pub const ZK_CONNECTIONS_MAX: usize = 131_072;
    /// Default for `zk.connections_per_address_max`, the maximum number of ZooKeeper connections
    /// from one IP address. Further connections are closed immediately.
    pub const ZK_CONNECTIONS_PER_ADDRESS_DEFAULT: usize = 16_384;
    /// Maximum number of outstanding requests on one ZooKeeper connection. The node stops reading
    /// until it has replied to some.
    pub const ZK_PENDING_MAX: usize = 4_096;
    /// Maximum memory for the outstanding requests of one ZooKeeper connection, in bytes. The node
    /// stops reading until it has replied to some. A larger request is processed on its own.
    pub const ZK_PENDING_BYTES_MAX: usize = 4 << 20;
    /// Maximum number of identities on one ZooKeeper connection. A client that adds more gets an
    /// authentication error, and its connection is closed.
    pub const ZK_IDENTITIES_MAX: usize = 64;
    /// Maximum size of the unsent replies and events of one ZooKeeper connection, in bytes. The
    /// node stops reading requests until the client has received some. A larger reply is sent on
    /// its own.
    pub const ZK_OUTPUT_BYTES_MAX: usize = 1 << 20;
    /// Total memory for large ZooKeeper requests and unsent replies per node, in bytes. Beyond
    /// that, large requests and replies wait.
    pub const ZK_MEMORY_BYTES_MAX: usize = 128 << 20;
    /// How long a ZooKeeper client may go without reading any of its pending replies and events, or
    /// without sending more of an incomplete request, in milliseconds. The connection is then
    /// closed, and the session lives on until it times out.
    pub const ZK_PART_MS_MAX: u64 = 30_000;
    /// Maximum number of reads on one ZooKeeper connection that are served from the same state. The
    /// rest follow immediately.
    pub const ZK_READS_AT_ONCE: usize = 512;
    /// Maximum size of the data and names that one `multiRead` can return, in bytes. A larger
    /// result is rejected with error -4.
    pub const ZK_MULTI_READ_BYTES_MAX: usize = 16 << 20;
}

/// The memory that a connection counts as, in bytes. A node closes the connections that would take
/// more than half of its memory.
pub(super) const ZK_CONNECTION_BYTES: usize = 16 << 10;
/// Maximum size of a connect request, in bytes. A larger one closes the connection.
pub(super) const ZK_HANDSHAKE_BYTES_MAX: usize = 1024;
/// How long a client has to send its connect request before the connection is closed, in
/// milliseconds.
pub(super) const ZK_HANDSHAKE_MS_MAX: u64 = 10_000;
/// Maximum number of bytes read from one connection before its requests are processed. The rest is
/// read afterwards.
pub(super) const ZK_INPUT_BYTES_AT_ONCE: usize = 256 << 10;
/// How many bytes of requests and replies a connection may hold without counting against
/// `ZK_MEMORY_BYTES_MAX`. Beyond that, it needs a reservation.
pub(super) const ZK_BYTES_FREE: usize = 16 << 10;
/// Maximum number of a reconnecting client's watches that are restored in one step. The next step
/// continues with the rest.
pub(super) const ZK_REARMED_AT_ONCE: usize = 1_024;
