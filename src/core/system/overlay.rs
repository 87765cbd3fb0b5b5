//! Computes what overrides make of a registration: its new data, and its effect record.
//!
//! The tree and the leader's planner both use this module, so they arrive at the same bytes.

use std::collections::BTreeMap;

use serde_json::Value;

use super::json_text::JsonText;
use super::{Effect, Patched, set_at_pointer};
use crate::policy::{Overrides, pointer_to};
use crate::types::Data;

/// The JSON of a registration while it is being edited.
#[derive(Clone)]
pub(crate) struct InstanceJson {
    value: Value,
    /// The same JSON as its owner has formatted it. Without it, the data is printed from `value`,
    /// as the feature levels below [`Feature::VerbatimJson`](crate::types::Feature) require.
    text: Option<JsonText>,
}

impl InstanceJson {
    /// Parses `data`, whose formatting is preserved by all later edits.
    pub(crate) fn verbatim(data: &[u8]) -> Option<InstanceJson> {
        let text = std::str::from_utf8(data).ok()?;
        let value = serde_json::from_str(text).ok()?;
        Some(InstanceJson { value, text: Some(JsonText::Raw(text.to_owned())) })
    }

    pub(crate) fn from_value(value: Value) -> InstanceJson {
        InstanceJson { value, text: None }
    }

    pub(crate) fn value(&self) -> &Value {
        &self.value
    }

    pub(crate) fn to_data(&self) -> Data {
        let text = self.text.as_ref().map_or_else(|| self.value.to_string(), JsonText::to_string);
        Data::new(text.as_bytes())
    }

    /// Like [`Patched::restore`], but also restores the text of each value.
    pub(crate) fn restore(&mut self, record: &EffectRecord) {
        let Patched { shown, before, .. } = &record.patched;
        let mut record_text = record.text();

        for (pointer, original) in before {
            if self.value.pointer(pointer) != shown.get(pointer) {
                continue;
            }

            set_at_pointer(&mut self.value, pointer, original.clone());
            if let Some(text) = &mut self.text {
                let original_text = record_text.get(&pointer_to("/before", pointer));
                text.set(pointer, original_text.filter(|_| !original.is_null()));
            }
        }
    }

    fn set(&mut self, pointer: &str, value: &Value) {
        set_at_pointer(&mut self.value, pointer, value.clone());
        if let Some(text) = &mut self.text {
            text.set(pointer, Some(value.to_string()));
        }
    }
}

/// The effect record of an overridden registration, both parsed and as it is stored.
pub(crate) struct EffectRecord {
    pub(crate) patched: Patched,
    pub(crate) data: Data,
}

impl EffectRecord {
    /// Creates the record that saves the values of `own` that `patch` replaces.
    fn new(own: &mut InstanceJson, patch: OverridePatch) -> EffectRecord {
        let mut patched = Patched { shown: patch.values, before: BTreeMap::new(), by: patch.by };
        for pointer in patched.shown.keys() {
            let original = own.value.pointer(pointer).cloned().unwrap_or_default();
            patched.before.insert(pointer.clone(), original);
        }

        let data = Data::new(&Effect::Patched(patched.clone()).to_data());
        let mut record = EffectRecord { patched, data };

        // An operator sets only simple values, but the owner's values can be any JSON.
        if let Some(own_text) = &mut own.text {
            let mut text = record.text();
            for pointer in record.patched.before.keys() {
                let original = own_text.get(pointer).unwrap_or_else(|| "null".to_owned());
                text.set(&pointer_to("/before", pointer), Some(original));
            }
            record.data = Data::new(text.to_string().as_bytes());
        }
        record
    }

    /// Returns the patch that has led to this record.
    pub(crate) fn patch(&self) -> OverridePatch {
        let Patched { shown, by, .. } = &self.patched;
        OverridePatch { values: shown.clone(), by: by.clone(), ..OverridePatch::default() }
    }

    fn text(&self) -> JsonText {
        JsonText::Raw(String::from_utf8_lossy(&self.data).into_owned())
    }
}

/// The values that all overrides together set in one registration, keyed by JSON pointer.
#[derive(Clone, Default)]
pub(crate) struct OverridePatch {
    values: BTreeMap<String, Value>,
    /// The name of the override behind each value.
    by: BTreeMap<String, String>,
    /// For plain Curator: the override that decides the status, and whether that status is `up`.
    status_by: Option<(String, bool)>,
    /// For plain Curator: the override that decides the weight, if that weight is 0.
    zero_weight_by: Option<String>,
}

impl OverridePatch {
    /// The pointer to the only field of a plain Curator instance that affects its traffic.
    pub(crate) const ENABLED: &'static str = "/enabled";

    /// Adds the values of the override `name`, which takes precedence over those added earlier.
    pub(crate) fn add(&mut self, name: &str, values: BTreeMap<String, Value>) {
        self.by.extend(values.keys().map(|pointer| (pointer.clone(), name.to_owned())));
        self.values.extend(values);
    }

    /// Like [`OverridePatch::add`], for a plain Curator instance.
    pub(crate) fn add_for_curator(&mut self, name: &str, overrides: &Overrides) {
        if let Some(status) = &overrides.status {
            self.status_by = Some((name.to_owned(), status == "up"));
        }
        if let Some(weight) = overrides.weight {
            self.zero_weight_by = (weight == 0).then(|| name.to_owned());
        }
    }

    /// Turns the status and the weight of the plain Curator instance `json` into `enabled`.
    fn resolve_enabled(&mut self, json: &Value) {
        let (name, is_enabled) = match (self.status_by.take(), self.zero_weight_by.take()) {
            (Some((name, false)), _) | (_, Some(name)) => (name, false),
            // A visible instance never gains the field, because old consumers would reject it.
            (Some((name, true)), None) if json.pointer(Self::ENABLED).is_some() => (name, true),
            _ => return,
        };

        self.values.insert(Self::ENABLED.to_owned(), Value::Bool(is_enabled));
        self.by.insert(Self::ENABLED.to_owned(), name);
    }

    /// Combines named overrides, in ascending order of precedence, for the registration `json`.
    pub(crate) fn combine(all: &[(String, Overrides)], json: &Value) -> OverridePatch {
        let mut patch = OverridePatch::default();
        for (name, overrides) in all {
            patch.add(name, overrides.patch_for(json).unwrap_or_default());
        }
        patch
    }

    /// Applies the patch to the JSON that an instance has registered.
    pub(crate) fn apply(mut self, mut json: InstanceJson) -> Overlay {
        self.resolve_enabled(json.value());
        if self.values.is_empty() {
            return Overlay { json, record: None };
        }

        let record = EffectRecord::new(&mut json, self);
        for (pointer, value) in &record.patched.shown {
            json.set(pointer, value);
        }
        Overlay { json, record: Some(record) }
    }
}

/// The result of applying overrides and drains to an instance's own registration.
pub(crate) struct Overlay {
    /// The registration with the operator's values applied.
    pub(crate) json: InstanceJson,
    /// The effect record, or `None` if no override or drain applies.
    pub(crate) record: Option<EffectRecord>,
}

impl Overlay {
    /// Returns whether the `stored` effect record is up to date.
    pub(crate) fn matches_record(&self, stored: Option<&EffectRecord>) -> bool {
        match (&self.record, stored) {
            // Different numbers can be equal once they are parsed.
            (Some(record), Some(stored)) if self.json.text.is_some() => record.data == stored.data,
            (Some(record), Some(stored)) => record.patched == stored.patched,
            (record, stored) => record.is_none() && stored.is_none(),
        }
    }
}
