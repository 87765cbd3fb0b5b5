//! Keeps the labels of parsed instances from multiplying a node's memory.
//!
//! As a map, short labels take about six times as much memory as in a registration, and the limit
//! on the state does not allow for that. Copies that are kept therefore pack their labels, and a
//! pass over a large service drops them until it needs them.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use serde::{Serialize, Serializer};

use roost_core::limits::PARSED_LABELS_BYTES_MAX;

/// The memory that a label takes in a map in addition to its text, in bytes.
const LABEL_OVERHEAD_BYTES: usize = 100;

/// An instance's labels in about as much memory as their text, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PackedLabels {
    /// All keys and values, concatenated.
    text: Box<str>,
    /// The lengths of each label's key and value.
    lengths: Box<[(u32, u32)]>,
}

impl PackedLabels {
    pub(crate) fn new(labels: &BTreeMap<String, String>) -> PackedLabels {
        let parts: Vec<&str> = labels.iter().flat_map(|(key, value)| [&**key, value]).collect();
        let length = |text: &String| u32::try_from(text.len()).expect("a label fits in a znode");
        let lengths = labels.iter().map(|(key, value)| (length(key), length(value)));
        PackedLabels { text: parts.concat().into(), lengths: lengths.collect() }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = &*self.text;
        self.lengths.iter().map(move |(key_length, value_length)| {
            let (key, tail) = rest.split_at(*key_length as usize);
            let (value, tail) = tail.split_at(*value_length as usize);
            rest = tail;
            (key, value)
        })
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.text.len() + size_of_val(&*self.lengths)
    }

    /// Returns the value of the label `key`. Takes O(labels).
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|(other, _)| *other == key).map(|(_, value)| value)
    }
}

impl Hash for PackedLabels {
    /// Hashes like the map, because Consul clients compare the `ContentHash` of different nodes.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.lengths.len().hash(hasher);
        self.iter().for_each(|label| label.hash(hasher));
    }
}

impl Serialize for PackedLabels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

/// The memory that one pass over a service may still spend on parsed labels, in bytes.
pub(crate) struct LabelBudget(usize);

impl Default for LabelBudget {
    fn default() -> LabelBudget {
        LabelBudget(PARSED_LABELS_BYTES_MAX)
    }
}

impl LabelBudget {
    /// Charges `labels` and returns true if they fit. Otherwise the caller must drop them, and
    /// parse them again when it needs them.
    pub(crate) fn admits(&mut self, labels: &BTreeMap<String, String>) -> bool {
        let sizes =
            labels.iter().map(|(key, value)| LABEL_OVERHEAD_BYTES + key.len() + value.len());
        let Some(left) = self.0.checked_sub(sizes.sum()) else { return false };
        self.0 = left;
        true
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use roost_core::types::hash;

    use super::*;

    #[test]
    fn packed_labels_behave_like_their_map() {
        let all = [("", "no key"), ("a", ""), ("région", "zürich"), ("zone", "\"b\"")];
        for count in 0..=all.len() {
            let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
            let map: BTreeMap<String, String> = all[..count].iter().map(owned).collect();
            let packed = PackedLabels::new(&map);

            assert_eq!((json!(packed), hash(&packed)), (json!(map), hash(&map)));
            assert_eq!(packed.get("région"), map.get("région").map(String::as_str));
        }
    }
}
