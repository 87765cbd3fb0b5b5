//! Deprecated methods of the types in [`crate::policy`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::policy::{
    FieldError, Fields, Kind, NamedPolicy, Notify, Overrides, Pattern, Policies, Target, Urgency,
};
use crate::types::Zxid;

impl Fields {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `error`")]
    pub fn wrong(&self, name: &str, reason: impl Into<String>) -> FieldError {
        self.error(name, reason)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_string`")]
    pub fn text(&mut self, name: &str) -> Result<Option<String>, FieldError> {
        self.take_string(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `require_string`")]
    pub fn need_text(&mut self, name: &str) -> Result<String, FieldError> {
        self.require_string(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_integer`")]
    pub fn whole(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, FieldError> {
        self.take_integer(name, range)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_bool`")]
    pub fn flag(&mut self, name: &str) -> Result<Option<bool>, FieldError> {
        self.take_bool(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_permille`")]
    pub fn permille(&mut self, name: &str) -> Result<Option<u32>, FieldError> {
        self.take_permille(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_strings`")]
    pub fn texts(&mut self, name: &str) -> Result<Option<Vec<String>>, FieldError> {
        self.take_strings(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_string_map`")]
    pub fn labels(&mut self, name: &str) -> Result<BTreeMap<String, String>, FieldError> {
        self.take_string_map(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `take_objects`")]
    pub fn objects(&mut self, name: &str) -> Result<Vec<Fields>, FieldError> {
        self.take_objects(name)
    }
}

impl Notify {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `should_stagger`")]
    pub fn spreads(&self, urgency: Urgency, events_per_s: u64) -> bool {
        self.should_stagger(urgency, events_per_s)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_active`")]
    pub fn is_on(&self, events_per_s: u64) -> bool {
        self.is_active(events_per_s)
    }
}

impl Target {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_ip`")]
    pub fn at(ip: &str) -> Option<Target> {
        Self::from_ip(ip)
    }
}

impl Overrides {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `stops_traffic`")]
    pub fn take_traffic_away(&self) -> bool {
        self.stops_traffic()
    }
}

impl Pattern {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `str::parse`, which has a typed error")]
    pub fn parse(text: &str) -> Result<Pattern, String> {
        Pattern::from_str(text).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `can_match_below`")]
    pub fn is_below(&self, path: &str) -> bool {
        self.can_match_below(path)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_literal_prefix`")]
    pub fn names_folder(&self) -> bool {
        self.has_literal_prefix()
    }
}

impl Policies {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `rebuild_layouts`")]
    pub fn follow_layouts(&mut self, changed: Zxid, has_keys: bool) {
        self.rebuild_layouts(changed, has_keys)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_no_subscribe_rules`")]
    pub fn has_none_about_following(&self) -> bool {
        self.has_no_subscribe_rules()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `effective`")]
    pub fn prevailing<'a>(&'a self, kind: Kind, path: &str) -> Option<NamedPolicy<'a>> {
        self.effective(kind, path)
    }
}
