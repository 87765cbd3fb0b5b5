//! Deprecated methods of the types in [`crate::watch`].

use crate::watch::{
    AffectedService, Change, ClockOffset, Delay, Hub, Pacer, Rate, SubscriberId, WatchMode,
    Watched, WatcherId, Watches,
};

impl Delay {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_active`")]
    pub fn is_on(&self) -> bool {
        self.is_active()
    }
}

impl ClockOffset {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `observe`")]
    pub fn note(&mut self, now_ms: u64, cluster_ms: u64) {
        self.observe(now_ms, cluster_ms)
    }
}

impl Pacer {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record`")]
    pub fn note(&mut self, now_ms: u64, count: usize) -> u64 {
        self.record(now_ms, count)
    }
}

impl Rate {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record`")]
    pub fn note(&mut self, now_ms: u64, count: usize) -> u64 {
        self.record(now_ms, count)
    }
}

impl Watched {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `slots`")]
    pub fn places(&self) -> usize {
        self.slots()
    }
}

impl Hub {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `set_address`")]
    pub fn note_address(&mut self, id: SubscriberId, address: &str) {
        self.set_address(id, address)
    }
}

impl Change {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_services`")]
    pub fn concerning(self, services: Vec<Option<AffectedService>>) -> Change {
        self.with_services(services)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `affected_service`")]
    pub fn concerned(&self, index: usize) -> Option<&AffectedService> {
        self.affected_service(index)
    }
}

impl Watches {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `register`")]
    pub fn enter(&mut self) -> Option<WatcherId> {
        self.register()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `unregister`")]
    pub fn leave(&mut self, id: WatcherId, max: usize) -> bool {
        self.unregister(id, max)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `watchers_of`")]
    pub fn following(&self, path: &str, change: WatchMode) -> Vec<WatcherId> {
        self.watchers_of(path, change)
    }
}
