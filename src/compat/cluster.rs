//! The modules of [`roost_cluster`] that have old names or signatures.

pub mod fair_limit {
    //! [`roost_cluster::fair_limit`], with its old names.

    pub use roost_cluster::fair_limit::*;
    pub use roost_cluster::fair_limit::{
        ClientNetwork as Site, FairLimit as Shares, Permit as Share,
    };
}

pub mod node {
    //! [`roost_cluster::node`], with its old names.

    pub use roost_cluster::node::*;
    pub use roost_cluster::node::{
        ActiveDrain as Draining, AllAnonymousClients as AllStrangers, AnonymousClient as Stranger,
        Channel as Line, ChannelWatches as OwnWatches, CloseReason as Ended, DrainProgress as Told,
        DrainRequest as Leaving, FINGERPRINT_SEPARATOR as PRINT_MARK,
        HIDDEN_EMPTY_SERVICE as HIDDEN_WITHOUT, HistoryEntry as Happening, NodeStats as Measures,
        OperationStats as Tasks, ProcessInfo as Surroundings, REQUEST_TIMEOUT as REQUEST_PATIENCE,
        RecentChange as Recent, ResponseMemory as AnswerMemory, ServiceLoss as Losing,
        StartError as NotStarted, SubscriberInfo as Follower, SubscriberList as Followers,
        TxnResult as Answer, ZxidStream as Zxids, find_drain as drain_of,
        may_subscribe as may_follow,
    };
    pub use roost_core::types::Txn as Request;
}

pub mod peer {
    //! [`roost_cluster::peer`], with its old names.

    pub use roost_cluster::peer::*;
    pub use roost_cluster::peer::{
        CallKind as Kind, IdentityCheck as Check, NodeIdentity as Identity,
    };
    pub use roost_net::tls::Duplex;
}

pub mod raft {
    //! [`roost_cluster::raft`], with its old names and with errors as strings.

    use bytes::Bytes;
    use roost_cluster::storage::{LogEntry, Recovered};
    use roost_core::types::{Txn, TxnTime};

    pub use roost_cluster::raft::*;
    pub use roost_cluster::raft::{MembershipChange as Change, OrderedWatch as Latest};

    /// Decodes a batch into its time and its transactions.
    pub fn read_batch(encoded: &Bytes) -> Result<(TxnTime, Vec<Txn>), String> {
        roost_cluster::raft::read_batch(encoded).map_err(|err| err.to_string())
    }

    /// Decodes a stored entry into its term and content.
    pub fn inspect_entry(entry: &LogEntry) -> Result<(u64, Content), String> {
        roost_cluster::raft::inspect_entry(entry).map_err(|err| err.to_string())
    }

    /// Returns the last index that a stopped node knew to be committed.
    pub fn inspect_committed(recovered: &Recovered) -> Result<Option<u64>, String> {
        roost_cluster::raft::inspect_committed(recovered).map_err(|err| err.to_string())
    }
}

pub mod storage {
    //! [`roost_cluster::storage`], with its old names.

    pub use roost_cluster::storage::*;
    pub use roost_cluster::storage::{
        GenerationWriter as SnapshotWriter, inspect_log as look_at_log,
    };
}
