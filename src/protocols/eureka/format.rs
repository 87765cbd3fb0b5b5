//! Eureka's JSON and XML formats. They map onto each other: the JSON key `@name` is an XML
//! attribute, `$` is the element's text, and an array is a repeated element.

use std::borrow::Cow;
use std::fmt::Write;

use roxmltree::{Document, Node};
use serde_json::{Map, Value};

use roost_core::types::ensure;

/// The maximum nesting depth of XML elements in a request. An instance needs three levels.
const DEPTH_MAX: usize = 8;
/// The element whose children have user-defined names.
const METADATA: &str = "metadata";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Format {
    Json,
    Xml,
}

impl Format {
    /// Selects the format from an `Accept` header. As in Eureka, it is XML unless the client asks
    /// for JSON.
    pub(super) fn from_accept(accept: &str) -> Format {
        if accept.to_ascii_lowercase().contains("json") { Format::Json } else { Format::Xml }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Format::Json => "application/json",
            Format::Xml => "application/xml",
        }
    }
}

/// Parses the instance in a registration body, in either format. Fails with a description of the
/// problem.
pub(super) fn parse_instance(body: &[u8]) -> Result<Map<String, Value>, String> {
    let text = decode_body(body)?;
    let text = text.trim_start_matches('\u{feff}').trim();

    let value = if text.starts_with('<') {
        let document =
            Document::parse(text).map_err(|err| format!("the body is not valid XML: {err}"))?;
        let root = document.root_element();
        let name = root.tag_name().name();
        ensure!(name == "instance", "the body's root element is {name}: expected instance");
        element_to_json(root, 0)?
    } else {
        let mut value: Value = serde_json::from_str(text)
            .map_err(|err| format!("the body is neither JSON nor XML: {err}"))?;
        value.get_mut("instance").map(Value::take).unwrap_or_default()
    };

    match value {
        Value::Object(fields) => Ok(fields),
        _ => Err(r#"the body has no instance: expected {"instance": {…}}"#.to_owned()),
    }
}

/// Decodes a body as UTF-8, or else as ISO 8859-1 if its XML declaration says so. UTF-8 comes
/// first, because some clients send it regardless of what they declare.
fn decode_body(body: &[u8]) -> Result<Cow<'_, str>, String> {
    if let Ok(text) = std::str::from_utf8(body) {
        return Ok(Cow::Borrowed(text));
    }

    let first_tag = body.trim_ascii_start().split(|byte| *byte == b'>').next().unwrap_or_default();
    let first_tag = String::from_utf8_lossy(first_tag).to_ascii_lowercase();
    let is_latin1 = first_tag.starts_with("<?xml")
        && first_tag.split(['"', '\'']).any(|value| matches!(value, "iso-8859-1" | "latin1"));
    ensure!(is_latin1, "the body is not valid UTF-8: send UTF-8, or XML that declares ISO-8859-1");
    Ok(Cow::Owned(body.iter().copied().map(char::from).collect()))
}

/// Converts an XML element to its JSON equivalent. Fails if it is nested too deeply.
fn element_to_json(element: Node<'_, '_>, depth: usize) -> Result<Value, String> {
    ensure!(depth <= DEPTH_MAX, "the body is nested more than {DEPTH_MAX} levels deep");

    // In Eureka's JSON, attributes are prefixed with `@`, and the text of an element that has
    // attributes is stored under `$`.
    let mut fields = Map::new();
    for attribute in element.attributes() {
        fields.insert(format!("@{}", attribute.name()), attribute.value().into());
    }

    let mut has_children = false;
    for child in element.children().filter(Node::is_element) {
        has_children = true;
        let name = child.tag_name().name();
        let name = match element.tag_name().name() {
            // Netflix's XML format doubles the underscores in metadata keys.
            METADATA => name.replace("__", "_"),
            _ => name.to_owned(),
        };
        fields.insert(name, element_to_json(child, depth + 1)?);
    }

    let text = element.text().unwrap_or_default().trim();

    // An element with only text becomes a string, but `metadata` is an object even when it is
    // empty.
    if fields.is_empty() && element.tag_name().name() != METADATA {
        return Ok(text.into());
    }
    if !has_children && !text.is_empty() {
        fields.insert("$".to_owned(), text.into());
    }
    Ok(Value::Object(fields))
}

/// Appends `value` to `out` as an XML element called `name`. Fields whose names are invalid in XML
/// are omitted.
pub(super) fn write_xml(out: &mut String, name: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Array(items) => {
            for item in items {
                write_xml(out, name, item);
            }
        }
        Value::Object(fields) => {
            out.push('<');
            out.push_str(name);
            let attribute = |key: &str| key.strip_prefix('@').map(str::to_owned);
            for (key, value) in fields {
                if let Some(key) = attribute(key).filter(|key| name != METADATA && is_xml_name(key))
                {
                    write!(out, " {key}=\"{}\"", escape_xml(&scalar_text(value)))
                        .expect("it is memory");
                }
            }
            out.push('>');

            for (key, value) in fields {
                match &**key {
                    "$" if name != METADATA => out.push_str(&escape_xml(&scalar_text(value))),
                    key if !is_xml_name(key) => {}
                    // Netflix's server doubles the underscores in metadata keys.
                    key if name == METADATA => write_xml(out, &key.replace('_', "__"), value),
                    // The only name that differs between the formats.
                    "overriddenStatus" => write_xml(out, "overriddenstatus", value),
                    key => write_xml(out, key, value),
                }
            }
            write!(out, "</{name}>").expect("it is memory");
        }
        scalar => {
            write!(out, "<{name}>{}</{name}>", escape_xml(&scalar_text(scalar)))
                .expect("it is memory");
        }
    }
}

/// Formats a scalar as a string. Null becomes the empty string.
pub(super) fn scalar_text(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => Cow::Borrowed(text),
        Value::Null => Cow::Borrowed(""),
        other => Cow::Owned(other.to_string()),
    }
}

/// Returns whether every XML parser accepts `name` as an element name without a namespace.
fn is_xml_name(name: &str) -> bool {
    let is_letter = |c: char| matches!(c, 'A'..='Z' | 'a'..='z' | '_' | 'À'..='Ö' | 'Ø'..='ö' | 'ø'..='ı' | '一'..='龥');
    name.starts_with(is_letter)
        && name.chars().all(|c| is_letter(c) || c.is_ascii_digit() || matches!(c, '.' | '-'))
}

/// Escapes `text` for use in an element or attribute. Characters that XML forbids are dropped.
pub(super) fn escape_xml(text: &str) -> Cow<'_, str> {
    let is_special = |c: char| {
        matches!(c, '&' | '<' | '>' | '"' | '\r' | '\n' | '\t' | '\u{fffe}' | '\u{ffff}') || c < ' '
    };
    if !text.contains(is_special) {
        return Cow::Borrowed(text);
    }

    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // Parsers would normalize these to spaces in an attribute.
            '\r' | '\n' | '\t' => write!(out, "&#{};", u32::from(c)).expect("it is memory"),
            c if is_special(c) => {}
            c => out.push(c),
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn xml(name: &str, value: &Value) -> String {
        let mut out = String::new();
        write_xml(&mut out, name, value);
        out
    }

    #[test]
    fn response_is_json_only_if_the_client_asks_for_it() {
        for (accept, format) in [
            ("", Format::Xml),
            ("*/*", Format::Xml),
            ("application/xml", Format::Xml),
            ("application/json", Format::Json),
            ("application/json, application/*+json", Format::Json),
            ("Application/JSON", Format::Json),
        ] {
            assert_eq!(Format::from_accept(accept), format, "{accept}");
        }
    }

    #[test]
    fn xml_has_attributes_text_and_repeated_elements() {
        let instance = json!({
            "overriddenStatus": "UNKNOWN",
            "port": {"$": 8080, "@enabled": "true"},
            "dataCenterInfo": {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"},
            "metadata": {"a_b": "<&\"\r\u{1}é", "no name": "x", "x:y": "x", "@class": "x", "1": "x", "$": "x", "地区": "杭州"},
            "nothing": null,
        });
        assert_eq!(
            xml("instance", &instance),
            "<instance><dataCenterInfo class=\"com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo\"><name>MyOwn</name>\
             </dataCenterInfo><metadata><a__b>&lt;&amp;&quot;&#13;é</a__b><地区>杭州</地区></metadata>\
             <overriddenstatus>UNKNOWN</overriddenstatus><port enabled=\"true\">8080</port></instance>"
        );
        assert_eq!(xml("a", &json!([1, true])), "<a>1</a><a>true</a>");
    }

    #[test]
    fn a_registration_can_be_json_or_xml() {
        let as_json = br#"{"instance":{"hostName":"h1","port":{"$":"8080","@enabled":"true"},"metadata":{"a_b":"1"}}}"#;
        let as_xml = b"<?xml version=\"1.0\"?>\n<instance>\n <hostName> h1 </hostName><port enabled=\"true\">8080</port>\
            <metadata><a__b>1</a__b></metadata></instance>";
        let expected = json!({"hostName": "h1", "port": {"$": "8080", "@enabled": "true"}, "metadata": {"a_b": "1"}});
        for body in [&as_json[..], &as_xml[..]] {
            assert_eq!(Value::Object(parse_instance(body).unwrap()), expected);
        }
    }

    #[test]
    fn body_without_an_instance_is_rejected_with_a_reason() {
        let deep = format!("<instance>{}{}</instance>", "<a>".repeat(9), "</a>".repeat(9));
        let entity = "<!DOCTYPE a [<!ENTITY a \"aaaa\">]><instance><app>&a;</app></instance>";

        for (body, expected) in [
            (&b""[..], "neither JSON nor XML"),
            (b"\xff", "not valid UTF-8"),
            (b"<?xml version='1.0' encoding='GBK'?><instance>\xb5</instance>", "not valid UTF-8"),
            (b"{}", "no instance"),
            (b"[]", "no instance"),
            (br#"{"instance":[]}"#, "no instance"),
            (b"<instance>", "not valid XML"),
            (b"<application/>", "root element is application"),
            (b"<instance>text</instance>", "no instance"),
            (deep.as_bytes(), "8 levels"),
            (entity.as_bytes(), "not valid XML"),
        ] {
            let err = parse_instance(body).unwrap_err();
            assert!(err.contains(expected), "{}: {err}", body.escape_ascii());
        }
    }

    #[test]
    fn xml_can_declare_iso_8859_1() {
        let declaration = br#"<?xml version="1.0" encoding="ISO-8859-1"?>"#;
        for zone in [&b"K\xf6ln"[..], "Köln".as_bytes()] {
            let parts: [&[u8]; 4] = [declaration, b"<instance><zone>", zone, b"</zone></instance>"];
            assert_eq!(parse_instance(&parts.concat()).unwrap()["zone"], "Köln");
        }
    }
}
