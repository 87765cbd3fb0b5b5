//! Request parameters, which come from a JSON body, or from the query string and form.

use std::borrow::Cow;
use std::fmt::Display;
use std::str::FromStr;

use serde_json::{Map, Value};

use roost_core::types::PathError;

pub(super) type Parameters = Map<String, Value>;

/// The estimated memory of a parsed JSON object.
const OBJECT_BYTES: usize = 640;
/// The estimated memory of a value in an object or array, apart from its text.
pub(super) const VALUE_BYTES: usize = 160;

/// An invalid request parameter. The message names the parameter.
#[derive(Debug, PartialEq)]
pub(super) struct ParameterError(pub(super) String);

impl From<PathError> for ParameterError {
    fn from(error: PathError) -> ParameterError {
        ParameterError(error.reason)
    }
}

/// Returns a parameter as a string, which is empty if it is missing. Clients send numbers and
/// booleans either as such or as strings.
pub(super) fn string_param<'a>(fields: &'a Parameters, name: &str) -> Cow<'a, str> {
    match fields.get(name) {
        None | Some(Value::Null) => Cow::default(),
        Some(Value::String(text)) => text.into(),
        Some(value) => value.to_string().into(),
    }
}

/// Returns the parameter `name` as a string, or the parameter `alias` if that is empty.
pub(super) fn string_param_or<'a>(fields: &'a Parameters, name: &str, alias: &str) -> Cow<'a, str> {
    match string_param(fields, name) {
        text if !text.is_empty() => text,
        _ => string_param(fields, alias),
    }
}

/// Parses a parameter. Returns `None` if it is missing, and fails if it is invalid.
pub(super) fn parse_param<T>(fields: &Parameters, name: &str) -> Result<Option<T>, ParameterError>
where
    T: FromStr<Err: Display>,
{
    match string_param(fields, name).trim().to_ascii_lowercase().as_str() {
        "" => Ok(None),
        text => match text.parse() {
            Ok(value) => Ok(Some(value)),
            Err(err) => Err(ParameterError(format!("{name} is {text:?}: {err}"))),
        },
    }
}

/// Returns an upper bound on the memory that `json` takes once it is parsed, in bytes.
pub(super) fn estimate_memory(json: &[u8]) -> usize {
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
