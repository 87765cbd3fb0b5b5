//! Parses JSON and URL-encoded forms into a common representation, `serde_json::Value`.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

use roost_core::limits::JSON_OBJECTS_MAX;
use roost_net::text::syntax_error;

use super::fields::quoted;

/// Parses JSON. Rejects duplicate fields, trailing input and too many objects.
pub(crate) fn parse_json(text: &[u8]) -> Result<Value, String> {
    let objects = Cell::new(0);
    let mut parser = serde_json::Deserializer::from_slice(text);
    let explain = |err: serde_json::Error| syntax_error(&err, text, err.line(), err.column());
    let value = StrictJson { objects: &objects }.deserialize(&mut parser).map_err(explain)?;
    parser.end().map_err(explain)?;
    Ok(value)
}

/// Deserializes a [`Value`] more strictly than its own implementation does. That one silently drops
/// one of two fields with the same name. It also has no limit on objects, although an empty object
/// takes about a hundred times as much memory as its text.
#[derive(Clone, Copy)]
struct StrictJson<'a> {
    /// The number of objects parsed so far.
    objects: &'a Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for StrictJson<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for StrictJson<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::from(text))
    }

    fn visit_string<E>(self, text: String) -> Result<Value, E> {
        Ok(Value::String(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let count = self.objects.get() + 1;
        self.objects.set(count);
        if count > JSON_OBJECTS_MAX {
            let message =
                format!("more than {JSON_OBJECTS_MAX} objects: split them across several requests");
            return Err(A::Error::custom(message));
        }

        let mut object = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            let value = fields.next_value_seed(self)?;
            if object.contains_key(&name) {
                return Err(A::Error::custom(format_args!("duplicate field {}", quoted(&name))));
            }
            object.insert(name, value);
        }
        Ok(Value::Object(object))
    }
}

/// Parses a form (`application/x-www-form-urlencoded`) into a JSON object. Errors are worded for
/// the request's author.
pub(crate) fn parse_form(text: &str) -> Result<Value, String> {
    let mut fields = Map::new();
    for pair in text.trim().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        insert_nested(&mut fields, &percent_decode(name)?, percent_decode(value)?)?;
    }
    Ok(Value::Object(fields))
}

/// Adds a form or query field to `fields`. `metadata[zone]=a` and `metadata.zone=a` both set a
/// field of a nested object.
pub(crate) fn insert_nested(
    fields: &mut Map<String, Value>,
    name: &str,
    value: String,
) -> Result<(), String> {
    let bracketed = name.strip_suffix(']').and_then(|name| name.split_once('['));
    let (target, name) = match bracketed.or_else(|| name.split_once('.')) {
        // PHP and jQuery write lists as `services[]=a`.
        Some((name, "")) => (fields, name),
        Some((outer, name)) => {
            let object = fields.entry(outer).or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(object) = object else {
                return Err(format!(
                    "{outer} is specified both as a single value and as an object"
                ));
            };
            (object, name)
        }
        None => (fields, name),
    };
    insert_field(target, name, value);
    Ok(())
}

/// Adds a field to `fields`. A repeated name turns the field into a list.
pub(crate) fn insert_field(fields: &mut Map<String, Value>, name: &str, value: String) {
    let value = Value::String(value);
    match fields.get_mut(name) {
        None => {
            fields.insert(name.to_owned(), value);
        }
        Some(Value::Array(values)) => values.push(value),
        Some(first) => *first = Value::Array(vec![first.take(), value]),
    }
}

fn percent_decode(text: &str) -> Result<String, String> {
    let text = text.replace('+', " ");
    let decoded = percent_encoding::percent_decode_str(&text).decode_utf8();
    decoded.map(|text| text.into_owned()).map_err(|_| "the form is not valid UTF-8".to_owned())
}
