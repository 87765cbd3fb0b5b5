//! The SDK for applications that provide or consume services. [docs/guides/SDK.md](../../../docs/guides/SDK.md)
//! is its manual and lists its guarantees.
//!
//! The [`client`](crate::client) makes individual calls, and the SDK adds the background work
//! between them. A [`Registry`] represents one cluster. A [`Registrar`] keeps providers registered,
//! a [`Subscription`] keeps instance lists up to date, and a [`ServicePool`] load-balances calls.
//! A [`Session`] and a [`Lock`] renew themselves, and a [`FollowedValue`] and [`FollowedChildren`]
//! report changes. Dropping any of them stops its background work.
//!
//! - The logic lives in plain values that have no clock and do no I/O ([`ServiceList`],
//!   [`Balancer`], [`Accrual`], [`Backoff`], `merged`). The tasks around them only do the I/O.
//! - An instance list is a snapshot at one zxid plus all later changes, in order. Duplicate changes
//!   are ignored, and a periodic comparison with the registry repairs any divergence.
//! - Neither a change nor a pick visits all instances. A change passes from the list through
//!   `merged_list` to each pool's balancer as a set of addresses.
//! - Each registry has at most one call in flight, except while a first list is overdue. Retries
//!   use exponential backoff with jitter, so that clients do not all reconnect at the same moment.

mod accrual;
mod addresses;
mod backoff;
mod balancer;
mod cache;
mod children;
mod feed;
mod follow;
mod incarnations;
mod instance;
mod keeper;
mod lease;
mod leave;
mod list;
mod lock;
mod lookup;
mod merge;
mod merged_list;
mod path_follower;
mod pool;
mod receipts;
mod registrar;
mod registry;
mod rotation;
mod session;
mod session_guard;
mod sessions;
mod shared_watch;
mod stale_start;
mod subscription;
mod value;
mod warnings;

#[cfg(test)]
mod tests;

pub use crate::client::model::Registration;
#[allow(deprecated, reason = "programs written for 0.1 use this name")]
pub use crate::compat::Service;
pub use accrual::{Accrual, AccrualOptions};
pub use backoff::{Backoff, renew_after};
pub use balancer::Balancer;
pub use cache::{Cached, DiskCache};
pub use children::{ChildChange, ChildZnode, FollowedChildren};
pub use incarnations::Incarnations;
pub use instance::{Entries, Instance, sign};
pub use list::{Origin, ServiceList};
pub use lock::{Lock, LockOptions};
pub use lookup::{LookupError, NotReady};
pub use merge::{MergeRule, merged};
pub use pool::{CallError, Picked, PoolOptions, RequestError, ServicePool};
#[doc(hidden)]
pub use receipts::{Receipts, StreamPositions};
pub use registrar::{
    Left, Registrar, RegistrarOptions, RegistrationState, ServiceProvider, ShutdownOptions,
};
pub use registry::Registry;
pub use session::Session;
pub use sessions::SessionStore;
pub use subscription::{Discovery, Providers, Subscription, SubscriptionOptions};
pub use value::{FollowedValue, ValueSource};
