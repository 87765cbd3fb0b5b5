//! Types shared by all modules. They enforce their own validity and contain no other logic. For
//! example, a [`ZnodePath`] is always a valid path.

mod acl;
mod address;
mod code;
mod data;
mod error;
mod feature;
mod hash;
mod ids;
mod key;
mod key_state;
mod key_txn;
mod map;
mod member;
mod op;
mod path;
mod table;

pub use acl::{Acl, AclId, AclList, Perms, parse_acl};
pub use address::{bare_host, normal_host, parse_address, says_ip};
pub use code::Code;
pub use data::{Data, Event, EventKind, EventType, Stat};
pub use error::{Error, shortened};
pub use feature::{FEATURE_LEVEL_MAX, Feature, FeatureLevel, Requirement};
pub use hash::hash;
pub use ids::{Digest, NodeId, Origin, Owner, SessionId, Zxid};
pub(crate) use ids::{SESSION_COUNTER_BITS, SESSION_NODE_AT};
pub use key::{KEYS, KeyRange, KeyValue, is_below_keys};
pub use key_state::{KeyState, KeyTransition, Reappearance};
pub use key_txn::{
    InvalidKeys, KeyChange, KeyCondition, KeyFact, KeyOrder, KeyPage, KeyQuery, KeyReply,
    KeyRequest, KeyTxn, KeysDone, Relation, Wanted,
};
pub use map::map_of;
pub use member::{ClusterId, ClusterStatus, Member, MemberStatus, Program};
pub use op::{Applied, CreateMode, Failure, Op, Outcome, Password, Reply, Silence, Txn, TxnTime};
pub use path::{PathError, ZnodePath, escaped};
pub use table::{ensure, opaque, table};
