//! Estimates the memory that JSON takes once it is parsed, which can be a hundred times its length.

/// The estimated memory of a parsed JSON object.
const OBJECT_BYTES: usize = 640;
/// The estimated memory of a value in an object or array, apart from its text.
pub(crate) const VALUE_BYTES: usize = 160;

/// Returns an upper bound on the memory that `json` takes once it is parsed, in bytes.
pub(crate) fn estimate_memory(json: &[u8]) -> usize {
    let mut bytes = json.len();
    let mut in_string = false;
    let mut rest = json.iter();
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => in_string = !in_string,
            // Skip the escaped character.
            b'\\' => drop(rest.next()),
            b'{' if !in_string => bytes += OBJECT_BYTES,
            b'[' | b',' if !in_string => bytes += VALUE_BYTES,
            _ => {}
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_take_more_memory_than_strings() {
        assert_eq!(estimate_memory(br#""{{,,[[\"{{""#), 12);
        let objects = serde_json::to_vec(&vec![serde_json::json!({"": 0}); 1_000]).unwrap();
        assert!(estimate_memory(&objects) > 700_000);
    }
}
