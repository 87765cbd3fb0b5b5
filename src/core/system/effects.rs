//! Records of what overrides have changed, so that the changes can be reverted.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::json_text::unescape;
use crate::types::{PathError, ZnodePath};

/// The parent znode of the records that track the effects of overrides, each named after the path
/// of the affected znode.
pub const EFFECTS: &str = "/roost/effects";

/// The effect that overrides have had on a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Effect {
    /// An override created the znode.
    Made {
        /// The name of the override.
        policy: String,
        /// The zxid at which the override was last set. Setting it again counts as a new override.
        set_at: u64,
    },
    /// Overrides changed values in the znode's data.
    Patched(Patched),
}

/// The values that overrides have changed in an instance's data, keyed by JSON pointer (RFC 6901).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patched {
    /// The overridden values, as consumers currently see them.
    pub shown: BTreeMap<String, Value>,
    /// The values that the instance registered, or null where it had none.
    pub before: BTreeMap<String, Value>,
    /// The name of the override that determines each value.
    #[serde(default)]
    pub by: BTreeMap<String, String>,
}

impl Patched {
    /// Restores the instance's original values in `json`.
    ///
    /// A value that differs from the overridden one has been written in the meantime and is left
    /// unchanged.
    pub fn restore(&self, json: &mut Value) {
        for (pointer, original) in &self.before {
            if json.pointer(pointer) == self.shown.get(pointer) {
                set_at_pointer(json, pointer, original.clone());
            }
        }
    }
}

/// Sets the value at a JSON pointer, creating missing parent objects. A null `value` removes the
/// field.
pub fn set_at_pointer(json: &mut Value, pointer: &str, value: Value) {
    let Some((parent, key)) = pointer.rsplit_once('/') else { return };

    let mut current = json;
    for element in parent.split('/').skip(1) {
        let Value::Object(fields) = current else { return };
        current = fields.entry(element).or_insert_with(|| Value::Object(Map::new()));
    }
    let Value::Object(fields) = current else { return };

    let key = unescape(key);
    if value.is_null() {
        fields.remove(&key);
    } else {
        fields.insert(key, value);
    }
}

/// A record that can only be an [`Effect::Patched`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PatchedRecord {
    shown: BTreeMap<String, Value>,
    before: BTreeMap<String, Value>,
    by: BTreeMap<String, String>,
}

impl Effect {
    /// Decodes a record from the data of its znode. Returns `None` if the data is invalid.
    pub fn read(data: &[u8]) -> Option<Effect> {
        // serde copies all of the input before it tries the variants of an untagged enum, and each
        // drain reads its record a dozen times.
        match serde_json::from_slice(data) {
            Ok(PatchedRecord { shown, before, by }) => {
                Some(Effect::Patched(Patched { shown, before, by }))
            }
            Err(_) => serde_json::from_slice(data).ok(),
        }
    }

    /// Encodes the record as the data of its znode.
    pub fn to_data(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON, texts and numbers always encode")
    }

    /// Returns the path of the effect record for the znode at `target`. Fails if the path would be
    /// too long.
    pub fn record_path(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        super::record_path(EFFECTS, target)
    }

    /// Returns the path of the znode that the effect at `record` describes.
    pub fn target_path(record: &ZnodePath) -> Option<ZnodePath> {
        ZnodePath::parse(&percent_decode_str(record.name()).decode_utf8().ok()?).ok()
    }
}
