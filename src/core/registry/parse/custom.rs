#![allow(missing_docs, reason = "the names say it")]

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::{Instance, json, url};
use crate::registry::edition::Edition;
use crate::registry::instance::object;
use crate::types::{normal_host, parse_address};

/// The part of an entry with the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// In its name, which may be percent-encoded.
    Name,
    /// In its data, as text.
    Data,
}

/// The format of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reading {
    /// A URL: its parameters are the metadata.
    Url(ValueSource),
    /// `host:port`.
    Address(ValueSource),
    /// JSON with fields of these names.
    Json(FieldNames),
    Curator,
    Kratos,
    Serverset,
}

/// The path of a JSON field: nested keys, or indexes into arrays.
pub type Keys = Vec<String>;

/// The names of JSON fields. All are optional except the host and port, or the address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldNames {
    /// `host:port`, instead of the next two.
    pub address: Option<Keys>,
    pub host: Keys,
    pub port: Keys,
    pub weight: Keys,
    pub status: Keys,
    pub group: Keys,
    pub release: Keys,
    pub metadata: Keys,
}

impl Default for FieldNames {
    fn default() -> FieldNames {
        let key = |name: &str| vec![name.to_owned()];
        FieldNames {
            address: None,
            host: key("host"),
            port: key("port"),
            weight: key("weight"),
            status: key("status"),
            group: key("group"),
            release: key("version"),
            metadata: key("metadata"),
        }
    }
}

/// Reads an entry. Error: why it is not an instance.
pub(super) fn instance(
    edition: Edition,
    layout: &str,
    reading: &Reading,
    name: &str,
    data: Option<&[u8]>,
) -> Result<Instance, String> {
    let mut instance = match reading {
        Reading::Url(ValueSource::Name) => url::dubbo(edition, name)?,
        Reading::Url(ValueSource::Data) => url::motan(data)?,
        Reading::Address(source) => {
            let text = match source {
                ValueSource::Name => percent_decode_str(name).decode_utf8_lossy(),
                ValueSource::Data => String::from_utf8_lossy(data.unwrap_or_default()),
            };
            at(layout, text.trim())?
        }
        Reading::Json(fields) => of_json(edition, layout, fields, &object(data)?)?,
        Reading::Curator => json::curator(edition, data)?,
        Reading::Kratos => json::kratos(data)?,
        Reading::Serverset => json::serverset(edition, data)?,
    };
    layout.clone_into(instance.layout.to_mut());
    Ok(instance)
}

/// Returns an instance at `host:port`.
pub(super) fn at(layout: &str, text: &str) -> Result<Instance, String> {
    let shown = || text.chars().take(80).collect::<String>();
    match parse_address(text) {
        Some((host, Some(port))) => Instance::at(layout.to_owned(), &host, port),
        _ => Err(format!("{:?} is not host:port", shown())),
    }
}

pub(super) fn of_json(
    edition: Edition,
    layout: &str,
    fields: &FieldNames,
    json: &Map<String, Value>,
) -> Result<Instance, String> {
    let find = |keys: &Keys| {
        let (first, rest) = keys.split_first()?;
        rest.iter().try_fold(json.get(first)?, |value, key| match value {
            Value::Array(items) if edition == Edition::Present => {
                items.get(key.parse::<usize>().ok()?)
            }
            _ => value.get(key),
        })
    };
    let text = |keys: &Keys| find(keys).and_then(Value::as_str).filter(|text| !text.is_empty());
    let said = |keys: &Keys| keys.join("/");
    let mut instance = match &fields.address {
        Some(keys) => at(layout, text(keys).ok_or_else(|| format!("it has no {}", said(keys)))?)?,
        None => {
            let host = text(&fields.host);
            let host = host.ok_or_else(|| format!("it has no {}", said(&fields.host)))?;
            let port = find(&fields.port).and_then(|value| {
                // Here a text was accepted as a port from the first version on.
                let port = edition.whole(value).or_else(|| value.as_str()?.parse().ok())?;
                u16::try_from(port).ok()
            });
            let port = port.ok_or_else(|| format!("it has no {}", said(&fields.port)))?;
            Instance::at(layout.to_owned(), &normal_host(host), port)?
        }
    };
    if let Some(said_weight) = find(&fields.weight).filter(|weight| !weight.is_null()) {
        let weight = edition.whole(said_weight).and_then(|weight| u32::try_from(weight).ok());
        instance.weight = weight.ok_or_else(|| {
            format!("{} is {said_weight}, not a whole number", said(&fields.weight))
        })?;
    }
    if let Some(status) = text(&fields.status) {
        instance.status = status.to_ascii_lowercase();
    }
    instance.group = text(&fields.group).map(str::to_owned);
    instance.release = text(&fields.release).map(str::to_owned);
    instance.metadata =
        find(&fields.metadata).map_or_else(BTreeMap::new, |it| json::texts(Some(it)));
    Ok(instance)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(reading: &Reading, name: &str, data: &str) -> Result<Instance, String> {
        instance(Edition::Present, "ours", reading, name, Some(data.as_bytes()))
    }

    fn address(instance: Instance) -> (String, u16) {
        assert_eq!(instance.layout, "ours");
        (instance.host, instance.port)
    }

    #[test]
    fn an_entry_is_read_as_its_layout_says() {
        let url = "tri%3A%2F%2F10.0.0.1%3A80%2Fs%3Fweight%3D7%26zone%3Db";
        for (reading, name, data) in [
            (Reading::Url(ValueSource::Name), url, ""),
            (Reading::Url(ValueSource::Data), "x", "tri://10.0.0.1:80/s?weight=7"),
            (Reading::Address(ValueSource::Name), "10.0.0.1%3A80", "{}"),
            (Reading::Address(ValueSource::Data), "x", " 10.0.0.1:80\n"),
            (Reading::Json(FieldNames::default()), "x", r#"{"host":"10.0.0.1","port":"80"}"#),
            (Reading::Curator, "x", r#"{"address":"10.0.0.1","port":80}"#),
            (Reading::Kratos, "x", r#"{"endpoints":["grpc://10.0.0.1:80"]}"#),
            (Reading::Serverset, "x", r#"{"serviceEndpoint":{"host":"10.0.0.1","port":80}}"#),
        ] {
            let read = read(&reading, name, data).unwrap_or_else(|why| panic!("{data}: {why}"));
            assert_eq!(address(read), ("10.0.0.1".to_owned(), 80), "{reading:?}");
        }
    }

    #[test]
    fn json_is_read_by_the_names_that_its_people_gave() {
        let keys = |text: &str| text.split('/').map(str::to_owned).collect::<Keys>();
        let named = Reading::Json(FieldNames {
            address: Some(keys("net/addr")),
            weight: keys("w"),
            status: keys("state"),
            metadata: keys("tags"),
            ..FieldNames::default()
        });
        let data = r#"{"net":{"addr":"[2001:DB8::1]:80"},"w":3,"state":"UP","tags":{"a":"b","n":1},"version":"2"}"#;
        let one = read(&named, "x", data).unwrap();
        assert_eq!((one.weight, one.status.as_str(), one.release.as_deref()), (3, "up", Some("2")));
        assert_eq!((one.metadata["a"].as_str(), one.metadata["n"].as_str()), ("b", "1"));
        assert_eq!(address(one), ("2001:db8::1".to_owned(), 80));
        for (data, word) in [
            ("", "no data"),
            ("[]", "JSON"),
            ("{}", "net/addr"),
            (r#"{"net":"x"}"#, "net/addr"),
            (r#"{"net":{"addr":"h"}}"#, "host:port"),
        ] {
            let why = read(&named, "x", data).unwrap_err();
            assert!(why.contains(word), "{data}: {why}");
        }
        let plain = Reading::Json(FieldNames::default());
        for (data, word) in [
            (r#"{"port":1}"#, "host"),
            (r#"{"host":"h"}"#, "port"),
            (r#"{"host":"h","port":70000}"#, "port"),
            (r#"{"host":"h","port":0}"#, "port is 0"),
            (r#"{"host":"h","port":1,"weight":-3}"#, "weight is -3"),
        ] {
            let why = read(&plain, "x", data).unwrap_err();
            assert!(why.contains(word), "{data}: {why}");
        }
        assert!(read(&Reading::Address(ValueSource::Name), "leader", "").is_err());
    }
}
