//! The limits of this interface. The manual lists the public ones.

crate::limits! { LIMITS
    /// Most connections of etcd clients to one node. Further ones are closed immediately.
    pub const ETCD_CONNECTIONS_MAX: usize = 65_536;
    /// Requests, watches and other streams of etcd clients that one node serves at the same time. Further ones are refused, and the clients try
    /// their next endpoint.
    pub const ETCD_CALLS_MAX: usize = 131_072;
    /// Calls that an etcd client can have at the same time on one connection. Its library keeps further ones until there is room.
    pub const ETCD_CALLS_PER_CONNECTION_MAX: u32 = 10_000;
}

/// Largest request with JSON, in bytes: the largest value as base64, with room for others. Larger ones are refused.
pub(super) const ETCD_BODY_BYTES_MAX: usize = 4 << 20;
/// Memory for the requests with JSON that one node receives, in bytes. If they need more, some are refused, and the clients repeat them.
pub(super) const ETCD_BODIES_BYTES_MAX: usize = 64 << 20;
/// Auth tokens that one transaction extends. Further ones go into the next transaction.
pub(super) const ETCD_TOKENS_PER_WRITE_MAX: usize = 1_000;
/// Renewals of leases on one stream that wait for their answers. The node reads further requests when there is room.
pub(super) const ETCD_RENEWALS_MAX: usize = 1_024;
/// Bytes of the changes in one answer to a watch, apart from those of the last transaction. Further ones are in the next answer.
pub(super) const ETCD_WATCH_BYTES_MAX: usize = 1 << 20;
/// Retained transactions that a watch converts in one step after a gap in its history. It gets
/// further ones from its subscription.
pub(super) const ETCD_CATCH_UP_TXNS_MAX: usize = 4_096;
