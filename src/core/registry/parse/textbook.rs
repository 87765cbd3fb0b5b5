//! Parses the entries of the textbook layout.
//!
//! No framework defines this layout, so every application has chosen its own format for the data.
//! The usual ones are understood. Anything else is ignored rather than reported, down to a single
//! field, because the application may mean something different by it.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::json::to_string_map;
use super::url::Url;
use crate::registry::custom::TEXTBOOK_LAYOUT;
use crate::registry::edition::Edition;
use crate::registry::endpoint::Endpoint;
use crate::registry::error::EntryError;
use crate::registry::instance::{Instance, STATUSES, parse_object};
use crate::registry::role::without_sequence_number;
use crate::types::{normalize_host, parse_address};

/// The JSON fields that can contain a host, `host:port` or a URL, in order of preference.
const ADDRESS_FIELDS: [&str; 6] = ["host", "ip", "address", "addr", "serviceHost", "url"];
/// The JSON fields that can contain the port.
const PORT_FIELDS: [&str; 2] = ["port", "servicePort"];

/// The names that applications give to a lock or to the candidates of an election, without the
/// sequence number. Their data is often the holder's address.
const LOCK_NAMES: [&str; 11] = [
    "active",
    "candidate",
    "election",
    "guid-n",
    "leader",
    "lock",
    "master",
    "mutex",
    "n",
    "owner",
    "primary",
];

/// What the name or the data of an entry says about its instance.
#[derive(Default)]
struct Details {
    address: Option<(String, u16)>,
    /// The scheme, if the address was a URL.
    scheme: Option<String>,
    /// The fields of a JSON object, or the parameters of a URL.
    fields: Map<String, Value>,
    metadata: BTreeMap<String, String>,
}

/// Parses a provider. An address in the name takes precedence over one in the data.
pub(super) fn parse_provider(name: &str, data: Option<&[u8]>) -> Result<Instance, EntryError> {
    let name = percent_decode_str(name).decode_utf8_lossy();
    let stem = without_sequence_number(&name).map(|stem| stem.trim_end_matches(['-', '_', '.']));

    let mut details = Details::from_data(data);
    let in_name = [Some(&*name), stem].into_iter().flatten().find_map(host_and_port);
    if in_name.is_none() && is_lock_name(stem.unwrap_or(&name)) {
        return Err(EntryError::Contender);
    }

    let Some((host, port)) = in_name.or(details.address.take()) else {
        return Err(EntryError::InvalidAddress(name.chars().take(80).collect()));
    };
    let mut instance = Instance::new(TEXTBOOK_LAYOUT, &host, port)?;
    details.describe(&mut instance);
    Ok(instance)
}

/// Returns the metadata of a consumer, whose data may be anything.
pub(super) fn parse_consumer(data: Option<&[u8]>) -> BTreeMap<String, String> {
    let Details { address, mut metadata, .. } = Details::from_data(data);
    if let Some((host, _)) = address {
        metadata.entry("host".to_owned()).or_insert(host);
    }
    metadata
}

fn is_lock_name(name: &str) -> bool {
    let name = name.trim_matches(['.', '_']);
    LOCK_NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = parse_address(text.trim())?;
    Some((host, port?))
}

/// Returns whether `text` could be an IP address or a host name. A time of day has a colon too.
fn is_host(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c))
        && !text.chars().all(|c| c.is_ascii_digit())
}

impl Details {
    fn from_data(data: Option<&[u8]>) -> Details {
        match parse_object(data) {
            Ok(json) => Details::from_json(json),
            Err(_) => Details::from_text(str::from_utf8(data.unwrap_or_default()).unwrap_or("")),
        }
    }

    /// Reads a URL or `host:port`.
    fn from_text(text: &str) -> Details {
        let Ok(Url { scheme, host, port, parameters }) = Url::parse(text.trim()) else {
            let address = host_and_port(text).filter(|(host, _)| is_host(host));
            return Details { address, ..Details::default() };
        };

        let port = port.or(match scheme.as_str() {
            "http" => Some(80),
            "https" => Some(443),
            _ => None,
        });
        let fields = parameters.iter().map(|(key, value)| (key.clone(), value.as_str().into()));
        Details {
            address: port.map(|port| (host, port)),
            scheme: Some(scheme),
            fields: fields.collect(),
            metadata: parameters,
        }
    }

    fn from_json(fields: Map<String, Value>) -> Details {
        let port = PORT_FIELDS.iter().find_map(|name| integer(fields.get(*name)?));
        let read_address = |name: &&str| {
            let text = fields.get(*name)?.as_str()?;
            let Details { address, scheme, .. } = Details::from_text(text);
            let with_own_port = || Some((normalize_host(&parse_address(text)?.0), port?));
            Some((address.or_else(with_own_port)?, scheme))
        };

        let (address, scheme) = ADDRESS_FIELDS.iter().find_map(read_address).unzip();
        let metadata = to_string_map(fields.get("metadata"));
        Details { address, scheme: scheme.flatten(), fields, metadata }
    }

    /// Copies everything but the address to `instance`.
    fn describe(self, instance: &mut Instance) {
        let text = |name: &str| self.fields.get(name)?.as_str().filter(|text| !text.is_empty());
        instance.group = text("group").map(str::to_owned);
        instance.release = text("version").map(str::to_owned);

        if let Some(weight) = self.fields.get("weight").and_then(integer) {
            instance.weight = weight;
        }

        let is_disabled = self.fields.get("enabled").is_some_and(|it| it == false || it == "false");
        match text("status").map(str::to_ascii_lowercase) {
            Some(status) if STATUSES.contains(&status.as_str()) => instance.status = status,
            status if is_disabled || status.as_deref() == Some("down") => {
                instance.status = "out_of_service".to_owned();
            }
            _ => {}
        }

        if let Some(protocol) = self.scheme {
            let (host, port) = (instance.host.clone(), instance.port);
            instance.endpoints = vec![Endpoint { protocol, host, port }];
        }
        instance.metadata = self.metadata;
    }
}

fn integer<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    T::try_from(Edition::Present.parse_integer(value)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(name: &str, data: &str) -> String {
        match parse_provider(name, Some(data.as_bytes())) {
            Ok(instance) => format!("{} {} {}", instance.addr(), instance.weight, instance.status),
            Err(EntryError::Contender) => "lock".to_owned(),
            Err(_) => "unparsable".to_owned(),
        }
    }

    #[test]
    fn the_address_is_read_from_the_name_or_from_the_data() {
        for (name, data) in [
            ("10.0.0.1:80", ""),
            ("10.0.0.1%3A80", ""),
            ("10.0.0.1:80", "10.9.9.9:99"),
            ("10.0.0.1:800000000007", ""),
            ("10.0.0.1:80-0000000007", ""),
            ("server0000000007", " 10.0.0.1:80\n"),
            ("master-1", "http://10.0.0.1/orders"),
            ("a", r#"{"host":"10.0.0.1","port":80}"#),
            ("a", r#"{"ip":"10.0.0.1","port":"80"}"#),
            ("a", r#"{"address":"10.0.0.1:80"}"#),
            ("a", r#"{"serviceHost":"10.0.0.1","servicePort":80}"#),
            ("a", r#"{"url":"grpc://10.0.0.1:80"}"#),
        ] {
            assert_eq!(describe(name, data), "10.0.0.1:80 100 up", "{name} with {data}");
        }
    }

    #[test]
    fn weight_and_status_are_read_and_other_data_is_ignored() {
        for (data, expected) in [
            (r#"{"weight":0}"#, "0 up"),
            (r#"{"weight":"5","status":"STARTING"}"#, "5 starting"),
            (r#"{"status":"DOWN"}"#, "100 out_of_service"),
            (r#"{"enabled":false}"#, "100 out_of_service"),
            ("rpc://10.0.0.1:80/orders?weight=7&enabled=false", "7 out_of_service"),
            (r#"{"weight":"heavy","status":"online","metadata":3}"#, "100 up"),
            (r#"{"weight":-1,"status":1}"#, "100 up"),
            ("started at 12:30", "100 up"),
            ("[1]", "100 up"),
            ("{", "100 up"),
        ] {
            assert_eq!(describe("10.0.0.1:80", data), format!("10.0.0.1:80 {expected}"), "{data}");
        }
    }

    #[test]
    fn a_lock_that_contains_an_address_is_not_a_provider() {
        for name in ["leader", "Master", ".lock", "n_0000000007", "candidate-0000000007"] {
            assert_eq!(describe(name, "10.0.0.1:80"), "lock", "{name}");
        }
        for data in ["", "some text", "12:30", "started at 12:30", r#"{"host":"10.0.0.1"}"#] {
            assert_eq!(describe("a", data), "unparsable", "{data}");
        }
    }
}
