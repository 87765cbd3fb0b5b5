//! Deprecated methods of the types in [`crate::registry`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;

use crate::registry::{
    Absence, CheckResult, CheckStatus, CheckedService, Claim, Edition, HealthCheck, HealthRecord,
    Instance, LayoutKind, Layouts, List, NativePath, Protocol, Retention,
};
use crate::types::Event;

impl HealthCheck {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `truncate_output`")]
    pub fn cut(output: &str) -> &str {
        Self::truncate_output(output)
    }
}

impl CheckedService {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_metadata`")]
    pub fn of(metadata: &BTreeMap<String, String>) -> Option<CheckedService> {
        Self::from_metadata(metadata)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `parse_data`")]
    pub fn in_data(data: &[u8]) -> Option<(Instance, CheckedService)> {
        Self::parse_data(data)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `client_metadata`")]
    pub fn own_metadata(&self, metadata: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        self.client_metadata(metadata)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `instance_tags`")]
    pub fn tags_of(instance: &Instance) -> Vec<String> {
        Self::instance_tags(instance)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_candidate_name`")]
    pub fn may_be_at(name: &str) -> bool {
        Self::is_candidate_name(name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_registered_json`")]
    pub fn in_own(name: &str, json: &Value) -> Option<(CheckedService, &'static str)> {
        Self::from_registered_json(name, json)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `inherit_results`")]
    pub fn keep_results(&mut self, known: &[HealthCheck], replaces: bool, cluster_ms: u64) {
        self.inherit_results(known, replaces, cluster_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `worst_status`")]
    pub fn reported(&self) -> CheckStatus {
        self.worst_status()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_probe_result`")]
    pub fn take_result(&mut self, id: &str, result: &CheckResult, cluster_ms: u64) {
        self.record_probe_result(id, result, cluster_ms)
    }
}

impl Layouts {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `claim_with_edition`")]
    pub fn claim_by(&self, edition: Edition, path: &str, data: Option<&[u8]>) -> Option<Claim> {
        self.claim_with_edition(edition, path, data)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `list_for_event`")]
    pub fn list_of<'a>(&'a self, event: &'a Event) -> Option<List<'a>> {
        self.list_for_event(event)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `contains_path`")]
    pub fn has(&self, path: &str) -> bool {
        self.contains_path(path)
    }
}

impl Claim {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_address`")]
    pub fn is_at(&self, host: &str, port: Option<u16>) -> bool {
        self.has_address(host, port)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_labels`")]
    pub fn has(&self, labels: &BTreeMap<String, String>) -> bool {
        self.has_labels(labels)
    }
}

impl<'a> NativePath<'a> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `curator_path`")]
    pub fn shown_at(&self) -> Option<String> {
        self.curator_path()
    }
}

impl HealthRecord {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_absence`")]
    pub fn with(self, absence: Absence, cluster_ms: u64) -> HealthRecord {
        self.with_absence(absence, cluster_ms)
    }
}

impl Retention {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_data`")]
    pub fn of(data: &[u8], gone_since_ms: Option<u64>) -> Option<Retention> {
        Self::from_data(data, gone_since_ms)
    }
}

impl Protocol {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `detect`")]
    pub fn of(name: &str, metadata: &BTreeMap<String, String>) -> Protocol {
        Self::detect(name, metadata)
    }
}

impl Instance {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `new`")]
    pub fn at(
        layout: impl Into<Cow<'static, str>>,
        host: &str,
        port: u16,
    ) -> Result<Instance, String> {
        Self::new(layout, host, port).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `original_values`")]
    pub fn hidden_by(&self, overridden: &Instance) -> BTreeMap<String, Value> {
        self.original_values(overridden)
    }
}

impl<'a> LayoutKind<'a> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `contains_unconditional`")]
    pub fn has(self, name: &str, data: Option<&[u8]>, is_leased: bool) -> bool {
        self.contains_unconditional(name, data, is_leased)
    }
}
