//! Deprecated methods of the types in [`crate::access`].

use std::collections::BTreeSet;
use std::str::FromStr;

use crate::access::{Access, AccessZnode, Grant, Grantee, Record, Right};
use crate::policy::Pattern;
use crate::types::{AclId, Zxid};

impl Grantee {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `str::parse`, which has a typed error")]
    pub fn parse(text: &str) -> Result<Grantee, String> {
        Grantee::from_str(text).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `validate`, which has a typed error")]
    pub fn check(&self) -> Result<(), String> {
        self.validate().map_err(|err| err.to_string())
    }
}

impl Right {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `str::parse`, which has a typed error")]
    pub fn parse(text: &str) -> Result<Right, String> {
        Right::from_str(text).map_err(|err| err.to_string())
    }
}

impl Access {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `apply`")]
    pub fn follow(&mut self, kind: AccessZnode<'_>, znode: Option<Record<'_>>) {
        self.apply(kind, znode)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_change`")]
    pub fn with(&self, path: &str, data: Option<&[u8]>, now: Zxid) -> Access {
        self.with_change(path, data, now)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `grants_for`")]
    pub fn grants_of<'a>(
        &'a self,
        authority: &'a [AclId],
    ) -> impl Iterator<Item = (&'a str, &'a Grant)> {
        self.grants_for(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `primary_grantee`")]
    pub fn name_of(&self, authority: &[AclId]) -> Option<Grantee> {
        self.primary_grantee(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_authenticated`")]
    pub fn knows(&self, authority: &[AclId]) -> bool {
        self.is_authenticated(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `denial_message`")]
    pub fn refusal(&self, authority: &[AclId], path: &str, right: Right) -> String {
        self.denial_message(authority, path, right)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `may_traverse`")]
    pub fn leads_to(&self, authority: &[AclId], path: &str, right: Right) -> bool {
        self.may_traverse(authority, path, right)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `readable_patterns`")]
    pub fn readable<'a>(
        &'a self,
        authority: &'a [AclId],
        is_wanted: impl Fn(&Pattern) -> bool,
    ) -> Option<BTreeSet<&'a str>> {
        self.readable_patterns(authority, is_wanted)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `find_grant_for`")]
    pub fn rule_for(&self, who: &Grantee, path: &str, right: Right) -> Option<&str> {
        self.find_grant_for(who, path, right)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `find_grant`")]
    pub fn rule<'a>(&'a self, authority: &'a [AclId], path: &str, right: Right) -> Option<&'a str> {
        self.find_grant(authority, path, right)
    }
}
