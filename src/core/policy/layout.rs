use std::sync::Arc;

use super::{FieldError, Fields};
use crate::registry::{CustomLayout, EntryFormat, JsonFields, Keys, Template, ValueSource};

/// Parses a layout policy, which describes a framework that is not built in. `pattern` is a
/// template with captures for the paths of the framework's registrations.
pub(super) fn parse(pattern: &str, fields: &mut Fields) -> Result<CustomLayout, FieldError> {
    let template = Template::parse(pattern).map_err(|reason| FieldError::new("pattern", reason))?;

    let reading = match fields.require_string("read")?.as_str() {
        "url_name" => EntryFormat::Url(ValueSource::Name),
        "url_data" => EntryFormat::Url(ValueSource::Data),
        "address_name" => EntryFormat::Address(ValueSource::Name),
        "address_data" => EntryFormat::Address(ValueSource::Data),
        "json" => EntryFormat::Json(parse_json_fields(fields)?),
        "curator" => EntryFormat::Curator,
        "kratos" => EntryFormat::Kratos,
        "serverset" => EntryFormat::Serverset,
        other => {
            let reason = format!(
                "{other:?} is not one of url_name, url_data, address_name, address_data, json, curator, kratos, serverset"
            );
            return Err(fields.error("read", reason));
        }
    };
    Ok(CustomLayout { name: Arc::default(), template, reading })
}

/// Parses the mapping from instance attributes to JSON fields. For example, `/net/port` refers to
/// the field `port` of the object `net`.
fn parse_json_fields(fields: &mut Fields) -> Result<JsonFields, FieldError> {
    let mut json = JsonFields::default();
    for (name, location) in fields.take_string_map("fields")? {
        let keys: Keys = match location.strip_prefix('/') {
            Some(rest) => rest.split('/').map(str::to_owned).collect(),
            None => vec![location.clone()],
        };
        if keys.iter().any(String::is_empty) {
            return Err(
                fields.error(&format!("fields.{name}"), format!("{location:?} has no name"))
            );
        }

        match name.as_str() {
            "address" => json.address = Some(keys),
            "host" => json.host = keys,
            "port" => json.port = keys,
            "weight" => json.weight = keys,
            "status" => json.status = keys,
            "group" => json.group = keys,
            "version" => json.release = keys,
            "metadata" => json.metadata = keys,
            _ => return Err(fields.error(&format!("fields.{name}"), "unknown field")),
        }
    }
    Ok(json)
}

#[cfg(test)]
mod tests {
    use super::super::{Kind, Policy, PolicySpec};
    use super::*;

    fn parse(rest: &str) -> Result<Policy, String> {
        let json = format!(r#"{{"set_by":"a","reason":"b",{rest}}}"#);
        Policy::parse(Kind::Layout, json.as_bytes()).map_err(|err| err.field)
    }

    #[test]
    fn layout_policy_defines_entry_paths_and_format() {
        let whole = r#""pattern":"/our/{service}/nodes/{id}","read":"json","fields":{"port":"/net/port","host":"ip"}"#;
        let policy = parse(whole).unwrap();
        assert_eq!(policy.pattern.as_str(), "/our/*/nodes/*");
        let PolicySpec::Layout(CustomLayout { reading: EntryFormat::Json(fields), .. }) =
            policy.terms
        else {
            panic!("{policy:?}")
        };
        assert_eq!(
            (fields.port, fields.host),
            (vec!["net".into(), "port".into()], vec!["ip".into()])
        );

        let plain = ["url_name", "url_data", "address_name", "address_data"];
        for read in plain.iter().chain(&["json", "curator", "kratos", "serverset"]) {
            assert!(
                parse(&format!(r#""pattern":"/our/{{service}}/{{id}}","read":"{read}""#)).is_ok()
            );
        }

        for (rest, field) in [
            (r#""pattern":"/our/*/nodes/*","read":"json""#, "pattern"),
            (r#""pattern":"/our/{service}/{id}""#, "read"),
            (r#""pattern":"/our/{service}/{id}","read":"yaml""#, "read"),
            (r#""pattern":"/our/{service}/{id}","read":"json","fields":{"ip":"x"}"#, "fields.ip"),
            (
                r#""pattern":"/our/{service}/{id}","read":"json","fields":{"port":"/a//b"}"#,
                "fields.port",
            ),
            (r#""pattern":"/our/{service}/{id}","read":"json","fields":{"port":1}"#, "fields"),
            (r#""pattern":"/our/{service}/{id}","read":"curator","fields":{}"#, "fields"),
            (r#""pattern":"/our/{service}/{id}","read":"json","mode":"observe""#, "mode"),
        ] {
            assert_eq!(parse(rest).unwrap_err(), field, "{rest}");
        }
    }
}
