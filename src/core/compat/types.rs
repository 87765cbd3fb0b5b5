//! Deprecated methods of the types in [`crate::types`].

use crate::types::{
    Data, FeatureLevel, KeyRange, KeyRequest, KeyTxn, PathError, Requirement, SessionId, ZnodePath,
};

impl Requirement {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `for_level`")]
    pub fn of(level: FeatureLevel) -> Option<Requirement> {
        Self::for_level(level)
    }
}

impl SessionId {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_lease`")]
    pub fn of_lease(number: i64) -> SessionId {
        Self::from_lease(number)
    }
}

impl ZnodePath {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_key`")]
    pub fn of_key(key: &[u8]) -> Result<ZnodePath, PathError> {
        Self::from_key(key)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `common_ancestor`")]
    pub fn common<'a>(paths: impl Iterator<Item = &'a ZnodePath>) -> &'a str {
        Self::common_ancestor(paths)
    }
}

impl KeyRange {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `single`")]
    pub fn one(key: Data) -> KeyRange {
        Self::single(key)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `subtree_root`")]
    pub fn top(&self) -> Result<ZnodePath, PathError> {
        self.subtree_root()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `path_prefixes`")]
    pub fn beginnings(&self) -> Option<[String; 2]> {
        self.path_prefixes()
    }
}

impl KeyTxn {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_request`")]
    pub fn of(request: KeyRequest) -> KeyTxn {
        Self::from_request(request)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_request`")]
    pub fn has(&self, predicate: fn(&KeyRequest) -> bool) -> bool {
        self.has_request(predicate)
    }
}
