//! Lenient deserialization of request fields, whether they arrive as JSON, as a form or in the
//! query string.
//!
//! The target type decides how a value is interpreted. Where a number is expected, `"8080"` and
//! `8080.0` are accepted but `"yes"` is not, and where a string is expected, `2` is accepted. An
//! error names the field and says what was expected.
//!
//! Unknown fields are errors too, because they are usually typos. A type can opt out by having a
//! field called `more`, which collects them.
//!
//! Null is the same as omitting the field, but an empty string is not: a script with an unset
//! variable must not select more than its author intended.

use std::fmt;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess,
    Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

use super::syntax::{insert_field, insert_nested};

/// The name of the field that collects unknown fields, in types that have one.
const MORE: &str = "more";
/// The maximum number of characters of an invalid value that an error message quotes.
const SHOWN_CHARS_MAX: usize = 60;

/// Deserializes a `T` from the JSON of a request. Errors are worded for the request's author.
pub(crate) fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, FieldError> {
    T::deserialize(Field(value))
}

/// Deserializes a `T` from query parameters.
pub(crate) fn from_query<T: DeserializeOwned>(
    query: Vec<(String, String)>,
) -> Result<T, FieldError> {
    let mut fields = Map::new();
    for (name, value) in query {
        insert_field(&mut fields, &name, value);
    }
    from_value(Value::Object(fields))
}

/// Deserializes two types from a single query string. The types must have no field names in common.
pub(crate) fn from_shared_query<A, B>(query: Vec<(String, String)>) -> Result<(A, B), FieldError>
where
    A: DeserializeOwned,
    B: DeserializeOwned,
{
    if query.is_empty() {
        return Ok((from_query(Vec::new())?, from_query(query)?));
    }

    let first = field_names::<A>();
    let second = field_names::<B>();
    let known = [first, second].concat();
    if let Some((name, _)) = query.iter().find(|(name, _)| !known.contains(&name.as_str())) {
        return Err(FieldError::no_such_field(name, &known));
    }

    let (query, rest) = query.into_iter().partition(|(name, _)| first.contains(&name.as_str()));
    Ok((from_query(query)?, from_query(rest)?))
}

/// Returns the error for a field that `T` does not have.
pub(crate) fn unknown_field_error<T: DeserializeOwned>(field: &str) -> FieldError {
    FieldError::no_such_field(field, field_names::<T>())
}

fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &'static [&'static str] = &[];
    // This deserializer never produces a value, so the error is expected.
    let _ = T::deserialize(FieldNameCollector(&mut names));
    names
}

/// A deserializer that only captures the field names of a struct.
struct FieldNameCollector<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNameCollector<'_> {
    type Error = FieldError;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, FieldError> {
        Err(de::Error::custom("only its names are asked for"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        *self.0 = names;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct tuple tuple_struct seq map enum identifier ignored_any
    }
}

/// Removes the field `name` from `fields` and deserializes it. A missing field is treated as null.
pub(crate) fn take<T: DeserializeOwned>(
    fields: &mut Map<String, Value>,
    name: &str,
) -> Result<T, FieldError> {
    from_value(fields.remove(name).unwrap_or_default()).map_err(|err| err.within(name))
}

/// Merges the fields in the query string with those in the body. Fails, with a message for the
/// request's author, if a field appears in both.
pub(crate) fn merge_query_and_body(
    query: Vec<(String, String)>,
    body: Value,
) -> Result<Map<String, Value>, String> {
    let mut fields = match body {
        Value::Object(fields) => fields,
        other => return Err(Field(other).type_error("an object").to_string()),
    };

    let mut query_fields = Map::new();
    for (name, value) in query {
        insert_nested(&mut query_fields, &name, value)?;
    }

    for (name, value) in query_fields {
        let value = match (fields.remove(&name), value) {
            (None | Some(Value::Null), value) => value,
            // An object's fields may be split between the query and the body.
            (Some(Value::Object(in_body)), Value::Object(in_query))
                if in_query.keys().all(|name| !in_body.contains_key(name)) =>
            {
                Value::Object(in_body.into_iter().chain(in_query).collect())
            }
            _ => return Err(format!("{name} is set in both the query and the body")),
        };
        fields.insert(name, value);
    }
    Ok(fields)
}

/// Describes why a request's fields could not be deserialized.
#[derive(Debug)]
pub(crate) struct FieldError {
    /// The path of the field, such as `providers[2].port`. Empty if the error concerns the whole
    /// body.
    path: String,
    reason: String,
}

impl FieldError {
    /// Returns whether the error concerns the value of a specific field. Otherwise, a top-level
    /// field is missing or unknown, or the body is not an object.
    pub(crate) fn is_invalid_value(&self) -> bool {
        !self.path.is_empty()
    }

    fn no_such_field(field: &str, expected: &[&str]) -> FieldError {
        let expected: Vec<&str> = expected.iter().copied().filter(|name| *name != MORE).collect();
        let expected = if expected.is_empty() { "none".to_owned() } else { expected.join(", ") };
        de::Error::custom(format_args!("unknown field {}: expected {expected}", quoted(field)))
    }

    /// Prefixes the error's path with the enclosing field or index.
    fn within(mut self, outer: &str) -> FieldError {
        let separator = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        self.path = format!("{outer}{separator}{}", self.path);
        self
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.reason),
            path => write!(f, "{path}: {}", self.reason),
        }
    }
}

impl std::error::Error for FieldError {}

impl de::Error for FieldError {
    fn custom<T: fmt::Display>(message: T) -> FieldError {
        FieldError { path: String::new(), reason: message.to_string() }
    }

    fn missing_field(field: &'static str) -> FieldError {
        FieldError::custom(format_args!("missing field {field}"))
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> FieldError {
        FieldError::no_such_field(field, expected)
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> FieldError {
        FieldError::custom(format_args!(
            "expected {}, got {}",
            expected.join(", "),
            quoted(variant)
        ))
    }
}

/// Quotes `text` for an error message, truncating it if it is long.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// A request value, deserialized leniently according to the target type.
struct Field(Value);

impl Field {
    fn type_error(&self, expected: impl fmt::Display) -> FieldError {
        let actual = match &self.0 {
            Value::Null => "null".to_owned(),
            Value::Bool(value) => value.to_string(),
            Value::Number(value) => value.to_string(),
            Value::String(text) => quoted(text),
            Value::Array(_) => "a list".to_owned(),
            Value::Object(_) => "an object".to_owned(),
        };
        de::Error::custom(format_args!("expected {expected}, got {actual}"))
    }

    /// Returns the value as an integer, whether it is written as an integer, a float or a string.
    fn as_integer(&self) -> Option<i128> {
        let from_float = |number: f64| {
            // Above 2^53, an `f64` cannot represent every integer.
            let is_exact = number.fract() == 0.0 && number.abs() <= 9_007_199_254_740_992.0;
            is_exact.then_some(number as i128)
        };

        match &self.0 {
            Value::Number(number) => {
                let integer = number.as_i64().map(i128::from).or(number.as_u64().map(i128::from));
                integer.or_else(|| from_float(number.as_f64()?))
            }
            Value::String(text) => {
                let text = text.trim();
                text.parse().ok().or_else(|| from_float(text.parse().ok()?))
            }
            _ => None,
        }
    }

    /// Returns the fields to pass to a struct whose field names are `known`. Kept out of
    /// `deserialize_struct`, which is monomorphized for every type.
    fn into_struct_fields(
        self,
        known: &'static [&'static str],
    ) -> Result<RemainingFields, FieldError> {
        let Value::Object(fields) = self.0 else { return Err(self.type_error("an object")) };

        let is_known = |name: &str| name != MORE && known.contains(&name);
        let (mut own, mut more): (Map<_, _>, Map<_, _>) =
            fields.into_iter().partition(|(name, _)| is_known(name));
        if !known.contains(&MORE)
            && let Some(name) = more.keys().next()
        {
            return Err(de::Error::unknown_field(name, known));
        }

        // Null is the same as omitting the field.
        own.retain(|_, value| !value.is_null());
        more.retain(|_, value| !value.is_null());
        if !more.is_empty() {
            own.insert(MORE.to_owned(), Value::Object(more));
        }
        Ok(RemainingFields::new(own))
    }
}

fn describe_integer_range(min: i128, max: i128) -> String {
    match (min, max) {
        (0, max) if max > u32::MAX.into() => "a non-negative integer".to_owned(),
        (_, max) if max > u32::MAX.into() => "an integer".to_owned(),
        _ => format!("an integer from {min} to {max}"),
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $kind:ty,)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
            let value = self.as_integer().and_then(|value| <$kind>::try_from(value).ok());
            match value {
                Some(value) => visitor.$visit(value),
                None => Err(self.type_error(describe_integer_range(<$kind>::MIN.into(), <$kind>::MAX.into()))),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Field {
    type Error = FieldError;

    integers! {
        deserialize_u8 visit_u8 u8,
        deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64,
        deserialize_i8 visit_i8 i8,
        deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64,
    }

    /// Passes the value through without coercion.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        self.0.deserialize_any(visitor).map_err(de::Error::custom)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        let is = |text: &str, value: &str| text.trim().eq_ignore_ascii_case(value);
        match &self.0 {
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::String(text) if is(text, "true") || is(text, "1") => visitor.visit_bool(true),
            Value::String(text) if is(text, "false") || is(text, "0") => visitor.visit_bool(false),
            _ => Err(self.type_error("true or false")),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0 {
            Value::String(text) => visitor.visit_string(text),
            Value::Bool(value) => visitor.visit_string(value.to_string()),
            // A float may have lost digits: 1.10 parses as 1.1, which is a different string.
            Value::Number(value) if !value.is_f64() => visitor.visit_string(value.to_string()),
            Value::Number(_) => Err(self.type_error("a quoted string")),
            _ => Err(self.type_error("a string")),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        let items = match self.0 {
            Value::Array(items) => items,
            // A form cannot distinguish a one-element list from a single value.
            Value::String(_) => vec![self.0],
            _ => return Err(self.type_error("a list")),
        };
        visitor.visit_seq(Items(items.into_iter().enumerate()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0 {
            Value::Object(fields) => visitor.visit_map(RemainingFields::new(fields)),
            _ => Err(self.type_error("an object")),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        visitor.visit_map(self.into_struct_fields(known)?)
    }

    /// Matches variant names case-insensitively.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        let Value::String(text) = &self.0 else {
            return Err(self.type_error(variants.join(", ")));
        };
        let known = variants.iter().find(|name| name.eq_ignore_ascii_case(text.trim()));
        visitor.visit_enum(known.copied().unwrap_or(text.as_str()).into_deserializer())
    }

    forward_to_deserialize_any! {
        i128 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items(std::iter::Enumerate<std::vec::IntoIter<Value>>);

impl<'de> SeqAccess<'de> for Items {
    type Error = FieldError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, FieldError> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(Field(item)).map(Some).map_err(|err| err.within(&format!("[{index}]")))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// The fields that have not been visited yet.
struct RemainingFields {
    fields: serde_json::map::IntoIter,
    /// The field whose name was visited last, and whose value comes next.
    current: Option<(String, Value)>,
}

impl RemainingFields {
    fn new(fields: Map<String, Value>) -> RemainingFields {
        RemainingFields { fields: fields.into_iter(), current: None }
    }
}

impl<'de> MapAccess<'de> for RemainingFields {
    type Error = FieldError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, FieldError> {
        self.current = self.fields.next();
        let Some((name, _)) = &self.current else { return Ok(None) };
        seed.deserialize(name.as_str().into_deserializer()).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<T::Value, FieldError> {
        let (name, value) = self.current.take().expect("serde reads the name first");
        seed.deserialize(Field(value)).map_err(|err| err.within(&name))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use roost_core::limits::JSON_OBJECTS_MAX;

    use super::*;
    use crate::http::request::syntax::{parse_form, parse_json};

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Sample {
        host: String,
        port: u16,
        since: u64,
        version: Option<i32>,
        force: bool,
        metadata: BTreeMap<String, String>,
        kind: Option<Kind>,
        services: Vec<String>,
        inner: Vec<Sample>,
        any: Value,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Kind {
        AllOfIt,
        None,
    }

    fn sample(value: Value) -> Result<Sample, String> {
        from_value(value).map_err(|err| err.to_string())
    }

    #[test]
    fn numbers_strings_and_enums_are_parsed_leniently() {
        for port in [json!(8080), json!("8080"), json!(8080.0), json!(" 8080 "), json!("8080.0")] {
            assert_eq!(sample(json!({ "port": port })).unwrap().port, 8080);
        }

        let parsed = sample(json!({
            "host": 7, "version": "-3", "force": "TRUE", "kind": "All_Of_It", "metadata": {"a": 2, "b": true},
            "services": "web", "any": {"port": "1"}
        }));
        let expected = Sample {
            host: "7".into(),
            version: Some(-3),
            force: true,
            kind: Some(Kind::AllOfIt),
            metadata: [("a".into(), "2".into()), ("b".into(), "true".into())].into(),
            services: vec!["web".into()],
            any: json!({"port": "1"}),
            ..Sample::default()
        };
        assert_eq!(parsed.unwrap(), expected);

        let nulls = json!({"host": null, "port": null, "version": null, "metadata": null});
        assert_eq!(sample(nulls).unwrap(), Sample::default());
    }

    #[test]
    fn an_error_names_the_field_and_what_it_must_contain() {
        for (value, message) in [
            (json!({"port": "http"}), r#"port: expected an integer from 0 to 65535, got "http""#),
            (json!({"port": 70000}), "port: expected an integer from 0 to 65535, got 70000"),
            (json!({"port": 80.5}), "port: expected an integer from 0 to 65535, got 80.5"),
            (json!({"since": -1}), "since: expected a non-negative integer, got -1"),
            (json!({"port": ""}), r#"port: expected an integer from 0 to 65535, got """#),
            (
                json!({"inner": [{}, {"port": []}]}),
                "inner[1].port: expected an integer from 0 to 65535, got a list",
            ),
            (json!({"host": ["a"]}), "host: expected a string, got a list"),
            (json!({"metadata": {"v": 1.1}}), "metadata.v: expected a quoted string, got 1.1"),
            (json!({"metadata": "a=b"}), r#"metadata: expected an object, got "a=b""#),
            (json!({"force": "maybe"}), r#"force: expected true or false, got "maybe""#),
            (json!({"kind": "some"}), r#"kind: expected all_of_it, none, got "some""#),
            (json!(["a", 80]), "expected an object, got a list"),
        ] {
            assert_eq!(sample(value).unwrap_err(), message);
        }

        let unknown = sample(json!({"inner": [{"prot": 80}]})).unwrap_err();
        assert!(
            unknown.starts_with(r#"inner[0]: unknown field "prot": expected host, port"#),
            "{unknown}"
        );

        let long = sample(json!({"port": "x".repeat(10_000)})).unwrap_err();
        assert!(long.len() < 200, "{long}");
    }

    #[test]
    fn a_form_has_the_fields_that_json_has() {
        let form = "host=db+1&port=80&metadata[zone]=a%26b&metadata%5Brack%5D=7&services[]=x&services=y&group=&flag";
        let fields = json!({"host": "db 1", "port": "80", "metadata": {"zone": "a&b", "rack": "7"}, "services": ["x", "y"],
            "group": "", "flag": ""});
        assert_eq!(parse_form(form), Ok(fields));
        assert_eq!(parse_form(""), Ok(json!({})));
        assert!(parse_form("a=%ff").unwrap_err().contains("UTF-8"));
        assert!(parse_form("a=1&a[b]=2").is_err());
    }

    #[test]
    fn an_empty_string_is_not_a_number_or_a_boolean() {
        for name in ["port", "force"] {
            let err = sample(json!({ name: "" })).unwrap_err();
            assert!(err.starts_with(name), "{err}");
        }
    }

    #[test]
    fn a_query_has_the_fields_that_json_has() {
        let query = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let read = |pairs| from_query::<Sample>(query(pairs)).map_err(|err| err.to_string());

        let expected =
            Sample { port: 80, force: true, kind: Some(Kind::AllOfIt), ..Sample::default() };
        assert_eq!(read(&[("port", "80.0"), ("force", "1"), ("kind", "ALL_OF_IT")]), Ok(expected));

        for (pairs, word) in [
            (&[("port", "x")][..], "port"),
            (&[("port", "1"), ("port", "2")], "a list"),
            (&[("prot", "1")], "\"prot\""),
        ] {
            let err = read(pairs).unwrap_err();
            assert!(err.contains(word), "{err}");
        }
    }

    #[test]
    fn json_rejects_duplicate_fields_and_too_many_objects() {
        let text = r#"{"a":[1,-2,0.5,"x",null,true,{"b":{}}],"c":{"b":18446744073709551615}}"#;
        assert_eq!(parse_json(text.as_bytes()), Ok(serde_json::from_str(text).unwrap()));

        let twice = parse_json(br#"{"a":{"zone":"x","zone":"y"}}"#).unwrap_err();
        assert!(twice.contains("duplicate field \"zone\" at line 1"), "{twice}");
        assert!(parse_json(b"{} {}").is_err());

        let objects = |count| format!("[{}]", vec!["{}"; count].join(","));
        assert!(parse_json(objects(JSON_OBJECTS_MAX).as_bytes()).is_ok());
        let many = parse_json(objects(JSON_OBJECTS_MAX + 1).as_bytes()).unwrap_err();
        assert!(many.contains("several requests"), "{many}");
    }

    fn merged(query: &[(&str, &str)], body: Value) -> Result<Value, String> {
        let query = query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        merge_query_and_body(query.collect(), body).map(Value::Object)
    }

    #[test]
    fn fields_may_be_in_the_query_and_in_the_body() {
        let expected = json!({"port": "9001", "metadata": {"zone": "a b", "rack": "7"}});
        let query = [("port", "9001"), ("metadata.zone", "a b"), ("metadata[rack]", "7")];
        for (query, body) in [
            (&query[..], ""),
            (&query[..1], "metadata.zone=a+b&metadata.rack=7"),
            (&query[..2], "metadata%5Brack%5D=7"),
            (&query[1..], "port=%39001&"),
        ] {
            assert_eq!(merged(query, parse_form(body).unwrap()), Ok(expected.clone()), "{body}");
        }

        let null = json!({"port": null, "metadata": {}});
        assert_eq!(merged(&query, null), Ok(expected));
    }

    #[test]
    fn a_field_that_is_in_the_query_and_in_the_body_is_rejected() {
        for (name, body) in [
            ("port", json!({"port": 2})),
            ("metadata.zone", json!({"metadata": {"zone": "a"}})),
            ("metadata.zone", json!({"metadata": "a"})),
            ("metadata", json!({"metadata": {"zone": "a"}})),
        ] {
            let err = merged(&[(name, "1")], body).unwrap_err();
            assert!(err.contains("both the query and the body"), "{err}");
        }
        assert_eq!(merged(&[], json!([1])).unwrap_err(), "expected an object, got a list");
    }

    #[test]
    fn a_type_can_collect_unknown_fields() {
        #[derive(Debug, Deserialize)]
        struct Open {
            port: u16,
            #[serde(default)]
            more: Map<String, Value>,
        }
        let open: Open = from_value(json!({"prio": 7, "port": "80", "zone": null})).unwrap();
        assert_eq!((open.port, Value::Object(open.more)), (80, json!({"prio": 7})));
        assert!(from_value::<Open>(json!({"port": 80})).unwrap().more.is_empty());
        assert_eq!(
            unknown_field_error::<Open>("prio").to_string(),
            r#"unknown field "prio": expected port"#
        );
    }

    #[test]
    fn a_field_that_is_taken_out_is_named_in_its_error() {
        let mut fields = Map::new();
        assert_eq!(take::<Option<u32>>(&mut fields, "timeout_ms").unwrap(), None);
        fields.insert("timeout_ms".to_owned(), json!("soon"));
        let err = take::<Option<u32>>(&mut fields, "timeout_ms").unwrap_err().to_string();
        assert!(err.starts_with("timeout_ms: expected an integer"), "{err}");
        assert!(fields.is_empty());
    }
}
