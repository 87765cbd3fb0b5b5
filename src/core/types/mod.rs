//! Types shared by all modules. They enforce their own validity and contain no other logic. For
//! example, a [`ZnodePath`] is always a valid path.

mod acl;
mod address;
mod catch_up;
mod code;
mod consul;
mod data;
mod error;
mod feature;
mod hash;
mod ids;
mod import;
mod key;
mod key_label;
mod key_state;
mod key_txn;
mod map;
mod member;
mod mode;
mod op;
mod path;
mod table;

pub use acl::{Acl, AclError, AclId, AclList, Perms, parse_acl};
pub use address::{bare_host, is_ip_address, normalize_host, parse_address};
pub use catch_up::CatchUp;
pub use code::Code;
pub use consul::{
    CONSUL_KEYS, CONSUL_SESSIONS, ConsulConflict, ConsulEntry, ConsulFailure, ConsulOperation,
    ConsulOutcome, ConsulSession, ConsulVerb, SessionTie, is_consul_path,
};
pub(crate) use consul::{consul_path_prefixes, key_path_prefixes};
pub use data::{Data, Event, EventKind, EventType, Stat};
pub use error::{Error, truncate_message};
pub use feature::{FEATURE_LEVEL_MAX, Feature, FeatureLevel, Requirement};
pub use hash::hash;
pub use ids::{Digest, NodeId, Origin, Owner, SessionId, Zxid};
pub(crate) use ids::{SESSION_COUNTER_BITS, SESSION_NODE_SHIFT};
pub use import::{
    IMPORTED_LEASE, ImportChange, Readers, ReportedHealth, imported_from, is_protected_import,
    registering_owner,
};
pub use key::{KEYS, KeyRange, KeyValue, is_below_keys};
pub use key_label::{
    display_path, is_key_label, key_label, key_pattern, parse_path_or_label, znode_pattern,
};
pub use key_state::{KeyState, KeyTransition, Reappearance};
pub use key_txn::{
    CompareTarget, KeyChange, KeyCondition, KeyOrder, KeyPage, KeyProjection, KeyQuery, KeyReply,
    KeyRequest, KeyTxn, KeyTxnError, KeyTxnReply, Relation,
};
pub use map::map_of;
pub use member::{BrokenLink, ClusterId, ClusterStatus, Member, MemberInfo, MemberStatus};
pub use mode::{ClusterMode, UnknownMode};
pub use op::{Applied, CreateMode, Failure, Op, Outcome, Password, Reply, Silence, Txn, TxnTime};
pub use path::{PathError, ZnodePath, escape_name};
pub use table::{ensure, opaque, table};
