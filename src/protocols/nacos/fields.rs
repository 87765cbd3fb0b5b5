//! Request parameters, which come from a JSON body, or from the query string and form.

use std::borrow::Cow;
use std::fmt::Display;
use std::str::FromStr;

use serde_json::{Map, Value};

use roost_core::types::PathError;

pub(super) type Parameters = Map<String, Value>;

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
