use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use serde_json::{Map, Value};

use crate::types::map_of;

/// A validation error in one field of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The path of the field, including list indexes, such as `allow[2].who`.
    pub field: String,
    /// A human-readable explanation.
    pub reason: String,
}

impl FieldError {
    /// Creates an error for `field`.
    pub fn new(field: impl Into<String>, reason: impl Into<String>) -> FieldError {
        FieldError { field: field.into(), reason: reason.into() }
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.reason)
    }
}

/// The fields of a JSON object that have not been consumed yet. Each parser takes the fields that
/// it knows, and any that remain are unknown.
#[derive(Clone, Debug)]
pub struct Fields {
    /// The prefix for field names in errors. Empty for the top-level object.
    prefix: String,
    remaining: Map<String, Value>,
}

impl Fields {
    /// Parses a JSON object.
    pub fn parse(bytes: &[u8]) -> Result<Fields, FieldError> {
        match serde_json::from_slice(bytes) {
            Ok(Value::Object(left)) => Ok(Fields { prefix: String::new(), remaining: left }),
            Ok(_) => Err(FieldError::new("the policy", "it must be a JSON object")),
            Err(err) => Err(FieldError::new("the policy", format!("it is not valid JSON: {err}"))),
        }
    }

    /// Creates an error for the field `name` of this object.
    pub fn error(&self, name: &str, reason: impl Into<String>) -> FieldError {
        FieldError::new(format!("{}{name}", self.prefix), reason)
    }

    /// Returns whether the field `name` is present and not null.
    pub fn has(&self, name: &str) -> bool {
        self.remaining.get(name).is_some_and(|value| !value.is_null())
    }

    /// Removes and returns the field `name`. A null value is treated as missing.
    pub fn take(&mut self, name: &str) -> Option<Value> {
        self.remaining.remove(name).filter(|value| !value.is_null())
    }

    /// Takes an optional string.
    pub fn take_string(&mut self, name: &str) -> Result<Option<String>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(self.error(name, "it must be a string")),
        }
    }

    /// Takes a required string that must not be blank.
    pub fn require_string(&mut self, name: &str) -> Result<String, FieldError> {
        match self.take_string(name)? {
            Some(text) if !text.trim().is_empty() => Ok(text),
            Some(_) => Err(self.error(name, "it is empty")),
            None => Err(self.error(name, "it is missing")),
        }
    }

    /// Takes an optional integer that must lie within `range`.
    pub fn take_integer(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, FieldError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        match value.as_u64().filter(|number| range.contains(number)) {
            Some(number) => Ok(Some(number)),
            None => {
                let least = range.start();
                let most = range.end();
                let reason = format!("{value} is not a whole number from {least} to {most}");
                Err(self.error(name, reason))
            }
        }
    }

    /// Takes an optional boolean.
    pub fn take_bool(&mut self, name: &str) -> Result<Option<bool>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(flag)),
            Some(_) => Err(self.error(name, "it must be true or false")),
        }
    }

    /// Takes an optional ratio between 0 and 1 with at most three decimals, such as 0.2, and
    /// returns it in thousandths.
    ///
    /// The ratio is parsed from its digits, because replicated state must not depend on
    /// floating-point arithmetic.
    pub fn take_permille(&mut self, name: &str) -> Result<Option<u32>, FieldError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let digits = match &value {
            Value::Number(number) => number.to_string(),
            Value::String(text) => text.clone(),
            _ => return Err(self.error(name, "it must be a number")),
        };

        let reason = || format!("{digits} is not a ratio from 0 to 1 with at most three decimals");
        parse_permille(&digits).map(Some).ok_or_else(|| self.error(name, reason()))
    }

    /// Takes an optional list of strings.
    pub fn take_strings(&mut self, name: &str) -> Result<Option<Vec<String>>, FieldError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let Value::Array(items) = value else { return Err(self.error(name, "it must be a list")) };

        let text = |item: Value| match item {
            Value::String(text) => Ok(text),
            other => Err(self.error(name, format!("{other} is not a string"))),
        };
        items.into_iter().map(text).collect::<Result<_, _>>().map(Some)
    }

    /// Takes an object with string values. A missing field yields an empty map.
    pub fn take_string_map(&mut self, name: &str) -> Result<BTreeMap<String, String>, FieldError> {
        let Some(value) = self.take(name) else { return Ok(BTreeMap::new()) };
        let Value::Object(items) = value else {
            return Err(self.error(name, "it must be an object"));
        };

        let label = |(key, item): (String, Value)| match item {
            Value::String(text) => Ok((key, text)),
            other => Err(self.error(name, format!("{key} is {other}, not a string"))),
        };
        items.into_iter().map(label).collect::<Result<Vec<_>, _>>().map(map_of)
    }

    /// Takes a list of objects. A missing field yields an empty list.
    pub fn take_objects(&mut self, name: &str) -> Result<Vec<Fields>, FieldError> {
        let Some(value) = self.take(name) else { return Ok(Vec::new()) };
        let Value::Array(items) = value else { return Err(self.error(name, "it must be a list")) };

        let object = |(index, item): (usize, Value)| match item {
            Value::Object(left) => {
                Ok(Fields { prefix: format!("{}{name}[{index}].", self.prefix), remaining: left })
            }
            _ => Err(self.error(name, format!("item {index} must be an object"))),
        };
        items.into_iter().enumerate().map(object).collect()
    }

    /// Fails if any field has not been taken, which means that it is unknown.
    pub fn finish(self) -> Result<(), FieldError> {
        match self.remaining.keys().next() {
            None => Ok(()),
            Some(name) => Err(self.error(name, "unknown field")),
        }
    }
}

/// Parses `0.25`, `.5` or `1` into thousandths.
fn parse_permille(digits: &str) -> Option<u32> {
    let (whole, decimals) = digits.split_once('.').unwrap_or((digits, ""));
    let decimals = decimals.trim_end_matches('0');
    if decimals.len() > 3 || !decimals.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let thousandths: u32 = format!("{decimals:0<3}").parse().ok()?;
    match whole {
        "" | "0" => Some(thousandths),
        "1" if thousandths == 0 => Some(1000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{Fields, parse_permille};

    #[test]
    fn ratio_is_parsed_from_its_digits() {
        for (digits, expected) in [
            ("0.2", Some(200)),
            ("0.20", Some(200)),
            ("0.125", Some(125)),
            ("0.001", Some(1)),
            ("0", Some(0)),
            ("0.0", Some(0)),
            ("1", Some(1000)),
            ("1.0", Some(1000)),
            ("0.1234", None),
            ("1.001", None),
            ("2", None),
            ("-0.1", None),
            ("1e-1", None),
            ("0.+1", None),
        ] {
            assert_eq!(parse_permille(digits), expected, "{digits}");
        }

        // Every valid ratio survives the round trip through a JSON number.
        for thousandths in 0..=1000 {
            let json = format!(r#"{{"r":{}.{:03}}}"#, thousandths / 1000, thousandths % 1000);
            let mut fields = Fields::parse(json.as_bytes()).unwrap();
            assert_eq!(fields.take_permille("r").unwrap(), Some(thousandths), "{json}");
        }
    }

    #[test]
    fn errors_include_the_field_path() {
        let json =
            br#"{"list":[{"who":1}],"n":9,"flag":"x","texts":[1],"labels":{"a":1},"left":1}"#;
        let mut fields = Fields::parse(json).unwrap();
        let mut items = fields.take_objects("list").unwrap();

        assert_eq!(items[0].take_string("who").unwrap_err().field, "list[0].who");
        assert!(fields.take_integer("n", 0..=8).unwrap_err().reason.contains("0 to 8"));
        assert_eq!(fields.take_bool("flag").unwrap_err().field, "flag");
        assert_eq!(fields.take_strings("texts").unwrap_err().field, "texts");
        assert_eq!(fields.take_string_map("labels").unwrap_err().field, "labels");
        assert_eq!(fields.finish().unwrap_err().field, "left");
    }
}
