//! Re-exports the locks of the current `parking_lot` for sled, which depends on an old version.

pub use current::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
