//! Edits single fields of a JSON document, and keeps the text of everything else.
//!
//! Printing a parsed [`serde_json::Value`] rounds large numbers and reorders fields, in ways that
//! depend on the version and the features of serde_json. Replicated data must not depend on those.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Deserializer, Value};

/// The text of a JSON value. An object is split into its fields when one of them is first accessed.
#[derive(Clone)]
pub(super) enum JsonText {
    Raw(String),
    Object(ObjectText),
}

/// The text of an object. Of several fields with the same name, only the last one is kept.
#[derive(Clone)]
pub(super) struct ObjectText {
    /// The opening brace, with the whitespace before it.
    opening: String,
    fields: BTreeMap<String, FieldText>,
    /// The closing brace, with the whitespace around it.
    closing: String,
    next_position: usize,
}

#[derive(Clone)]
struct FieldText {
    position: usize,
    /// The quoted name and the colon, with the whitespace around them.
    prefix: String,
    value: JsonText,
    /// The whitespace before the comma.
    suffix: String,
}

impl JsonText {
    /// Returns the text of the field at a JSON pointer.
    pub(super) fn get(&mut self, pointer: &str) -> Option<String> {
        let mut current = self;
        for element in pointer.split('/').skip(1) {
            current = &mut current.as_object()?.fields.get_mut(&unescape(element))?.value;
        }
        Some(current.to_string())
    }

    /// Sets the field at a JSON pointer to the JSON in `text`, or removes it if `text` is `None`.
    /// Missing parent objects are created, and a new field goes to the end of its object.
    pub(super) fn set(&mut self, pointer: &str, text: Option<String>) {
        let Some((parent, name)) = pointer.rsplit_once('/') else { return };

        let mut current = self;
        for element in parent.split('/').skip(1) {
            let Some(object) = current.as_object() else { return };
            current = object.get_or_append(unescape(element));
        }
        let Some(object) = current.as_object() else { return };

        if let Some(text) = text {
            *object.get_or_append(unescape(name)) = JsonText::Raw(text);
        } else {
            object.fields.remove(&unescape(name));
        }
    }

    fn as_object(&mut self) -> Option<&mut ObjectText> {
        if let JsonText::Raw(text) = self {
            *self = JsonText::Object(ObjectText::parse(text)?);
        }

        match self {
            JsonText::Object(object) => Some(object),
            JsonText::Raw(_) => None,
        }
    }
}

impl ObjectText {
    /// Splits valid JSON into its fields. Returns `None` if it is not an object.
    fn parse(text: &str) -> Option<ObjectText> {
        let mut rest = text.trim_ascii_start().strip_prefix('{')?;
        let opening = text_before(text, rest);
        let mut fields = BTreeMap::new();
        let mut position = 0;

        while !rest.trim_ascii_start().starts_with('}') {
            let (name, after_name) = split_value::<String>(rest)?;
            let at_value = after_name.trim_ascii_start().strip_prefix(':')?.trim_ascii_start();
            let (_, after_value) = split_value::<IgnoredAny>(at_value)?;
            let prefix = text_before(rest, at_value);
            let value = JsonText::Raw(text_before(at_value, after_value));

            let at_separator = after_value.trim_ascii_start();
            let (suffix, after_field) = match at_separator.strip_prefix(',') {
                Some(after_comma) => (text_before(after_value, at_separator), after_comma),
                None => (String::new(), after_value),
            };

            fields.insert(name, FieldText { position, prefix, value, suffix });
            position += 1;
            rest = after_field;
        }

        Some(ObjectText { opening, fields, closing: rest.to_owned(), next_position: position })
    }

    /// Returns the value of the field `name`. A missing field is appended as an empty object.
    fn get_or_append(&mut self, name: String) -> &mut JsonText {
        let position = self.next_position;
        self.next_position += 1;

        let field = self.fields.entry(name).or_insert_with_key(|name| FieldText {
            position,
            prefix: format!("{}:", Value::from(name.as_str())),
            value: JsonText::Raw("{}".to_owned()),
            suffix: String::new(),
        });
        &mut field.value
    }
}

impl fmt::Display for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let object = match self {
            JsonText::Raw(text) => return f.write_str(text),
            JsonText::Object(object) => object,
        };
        let mut fields: Vec<&FieldText> = object.fields.values().collect();
        fields.sort_by_key(|field| field.position);

        f.write_str(&object.opening)?;
        for (index, FieldText { prefix, value, suffix, .. }) in fields.into_iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{prefix}{value}{suffix}")?;
        }
        f.write_str(&object.closing)
    }
}

/// Parses the JSON value at the start of `text`, and returns it with the remaining text.
fn split_value<T: DeserializeOwned>(text: &str) -> Option<(T, &str)> {
    let mut values = Deserializer::from_str(text).into_iter::<T>();
    let value = values.next()?.ok()?;
    Some((value, text.get(values.byte_offset()..)?))
}

/// Returns the part of `text` that precedes its suffix `rest`.
fn text_before(text: &str, rest: &str) -> String {
    text[..text.len() - rest.len()].to_owned()
}

/// Returns the field name that an element of a JSON pointer stands for (RFC 6901).
pub(super) fn unescape(element: &str) -> String {
    element.replace("~1", "/").replace("~0", "~")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::set_at_pointer;

    #[test]
    fn an_edit_changes_only_its_field_and_agrees_with_the_parsed_value() {
        for (before, pointer, value, after) in [
            (r#" { "b" : 1.50 , "a": 1e3 } "#, "/a", Some("2"), r#" { "b" : 1.50 , "a": 2 } "#),
            (r#"{"b":"é\"},","c":[{}]}"#, "/a", Some("2"), r#"{"b":"é\"},","c":[{}],"a":2}"#),
            (r#"{"\u0061":true}"#, "/a", Some("2"), r#"{"\u0061":2}"#),
            (r#"{"a":0,"b":0,"a":1}"#, "/a", Some("2"), r#"{"b":0,"a":2}"#),
            (r#"{"a":0,"b":0,"a":1}"#, "/a", None, r#"{"b":0}"#),
            (r#"{"a":null}"#, "/a", None, "{}"),
            ("{ }", "/a/b~1~0\"", Some("2"), r#"{"a":{"b/~\"":2} }"#),
            (r#"{"a":null}"#, "/a/b", Some("2"), r#"{"a":null}"#),
            ("[1]", "/0", Some("2"), "[1]"),
        ] {
            let mut text = JsonText::Raw(before.to_owned());
            text.set(pointer, value.map(str::to_owned));
            assert_eq!(text.to_string(), after);

            let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
            let mut parsed = parse(before);
            set_at_pointer(&mut parsed, pointer, parse(value.unwrap_or("null")));
            assert_eq!(parsed, parse(after));
        }
    }
}
