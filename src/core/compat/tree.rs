//! Deprecated methods of the types in [`crate::tree`].

use std::collections::BTreeSet;

use crate::registry::{EffectiveInstance, Health, List};
use crate::tree::{Loader, ProtectionState, Services, Tree};
use crate::types::{AclId, Code, Failure, Op, Reply, SessionId, ZnodePath, Zxid};

impl Tree {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `read_identities`")]
    pub fn reads_as(&self, authority: &[AclId]) -> BTreeSet<AclId> {
        self.read_identities(authority)
    }

    #[cfg(any(test, feature = "testing"))]
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_session_limit`")]
    pub fn with_room_for(sessions_max: usize) -> Tree {
        Self::with_session_limit(sessions_max)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `protection_state`")]
    pub fn standing<'a>(
        &'a self,
        service: &'a str,
        cluster_ms: u64,
    ) -> Option<ProtectionState<'a>> {
        self.protection_state(service, cluster_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_discoverable`")]
    pub fn is_found(&self, path: &ZnodePath, authority: &[AclId]) -> bool {
        self.is_discoverable(path, authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `count_discoverable`")]
    pub fn found_count(&self, path: &str, authority: &[AclId]) -> usize {
        self.count_discoverable(path, authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `stored_result`")]
    pub fn kept_result(
        &self,
        session: SessionId,
        key: &str,
    ) -> Option<(Zxid, &Result<Reply, Failure>)> {
        self.stored_result(session, key)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_stored_result`")]
    pub fn has_kept_result(&self, session: SessionId, prefix: &str) -> bool {
        self.has_stored_result(session, prefix)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `effective_instance`, which has a typed error")]
    pub fn instance(
        &self,
        list: &List<'_>,
        path: &ZnodePath,
        data: Option<&[u8]>,
        health: Health,
    ) -> Result<EffectiveInstance, String> {
        self.effective_instance(list, path, data, health).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `scan_services`")]
    pub fn found_services(&self) -> Services {
        self.scan_services()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `translate_delete`")]
    pub fn deletion(
        &self,
        path: &ZnodePath,
        version: Option<i32>,
        by_default: bool,
    ) -> Result<Option<Op>, Code> {
        self.translate_delete(path, version, by_default)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `create_missing_ops`")]
    pub fn missing<'a>(&self, parents: impl IntoIterator<Item = &'a ZnodePath>) -> Vec<Op> {
        self.create_missing_ops(parents)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.14.0", note = "renamed to `is_session_share_used_up`")]
    pub fn has_share_of_sessions(&self, address: &str) -> bool {
        self.is_session_share_used_up(address)
    }
}

impl Loader {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `feed`, which has a typed error")]
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.feed(bytes).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `into_tree`, which has a typed error")]
    pub fn finish(self) -> Result<Tree, String> {
        self.into_tree().map_err(|err| err.to_string())
    }
}

impl Services {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `added_or_removed_since`")]
    pub fn renamed_since<'a>(
        &'a self,
        earlier: &'a Services,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.added_or_removed_since(earlier)
    }
}
