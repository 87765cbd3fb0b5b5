//! The representation of a service instance that all layouts and protocols share. See
//! `src/core/registry/described.rs` for how to add a field.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::catalog_node::CONSUL_NODE_KEY;
use super::checks::{CONSUL, PERSISTENT};
use super::described::describes_instance;
use super::edition::Edition;
use super::endpoint::Endpoint;
use super::error::EntryError;

/// The weight of an instance that does not specify one.
pub const WEIGHT_DEFAULT: u32 = 100;
/// The status of an instance that does not specify one.
pub const STATUS_DEFAULT: &str = "up";
/// The statuses that an instance can report. Consumers only send traffic to the first.
pub const STATUSES: [&str; 4] = [STATUS_DEFAULT, "starting", "draining", "out_of_service"];
/// The metadata key that holds the Eureka-specific fields as JSON. Only instances registered
/// through the Eureka API have it.
pub const EUREKA: &str = "eureka-instance";
/// The metadata key for an instance's Nacos cluster. Spring Cloud Alibaba uses the same key.
pub const NACOS_CLUSTER: &str = "nacos.cluster";
/// The metadata key that marks a copy of a Kubernetes endpoint. Its value names the cluster.
pub const MIRROR_CLUSTER: &str = "roost-mirror-cluster";
/// The metadata key for the ID of that cluster, which does not depend on a name that people choose.
pub const MIRROR_CLUSTER_ID: &str = "roost-mirror-cluster-id";

/// The protocol through which an instance in the native layout was registered. A provider can
/// register the same address through several protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// roost's HTTP API or the ZooKeeper protocol.
    Roost,
    /// The Consul API.
    Consul,
    /// The Eureka API.
    Eureka,
    /// The Nacos API.
    Nacos,
}

impl Protocol {
    /// Infers the protocol from a registration's znode `name` and `metadata`.
    pub fn detect(name: &str, metadata: &BTreeMap<String, String>) -> Protocol {
        // A Nacos name consists of address, port, cluster and group, separated by `#`.
        let is_nacos = name.matches('#').count() >= 3;
        // Persistent Nacos instances store their checks in the same way as Consul instances.
        let is_persistent_nacos = is_nacos && name.ends_with(PERSISTENT);

        if metadata.contains_key(EUREKA) {
            Protocol::Eureka
        } else if metadata.contains_key(CONSUL) && !is_persistent_nacos {
            Protocol::Consul
        } else if is_nacos {
            Protocol::Nacos
        } else {
            Protocol::Roost
        }
    }
}

/// Returns whether the metadata `key` is only meaningful to clients of the protocol through which
/// the instance was registered.
pub fn is_protocol_specific_key(key: &str) -> bool {
    [CONSUL, CONSUL_NODE_KEY, EUREKA].contains(&key)
}

describes_instance! {
/// A service instance, as described by its registration.
///
/// Its JSON form is the data of a registration in the native layout. Unknown fields are ignored,
/// because a later version may have written them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The host name or IP address.
    pub host: String,
    /// The port, from 1 to 65535. It is 0 only for a Consul instance that has no port.
    pub port: u16,
    /// The share of traffic relative to the other instances.
    #[serde(default = "default_weight")]
    pub weight: u32,
    /// Arbitrary key-value data.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// `up`, `starting`, `draining`, `out_of_service`, or a custom value that the service's owners
    /// have agreed on.
    #[serde(default = "default_status")]
    pub status: String,
    /// The framework that registered the instance: the name of the layout, or `spring` or
    /// `dubbo_application` in Curator's layout.
    #[serde(skip, default = "own_layout")]
    pub layout: Cow<'static, str>,
    /// All of the instance's addresses, if it has more than one. This field and `release` are not
    /// used in the native layout.
    #[serde(skip)]
    pub endpoints: Vec<Endpoint>,
    /// The version of the service.
    #[serde(skip)]
    pub release: Option<String>,
    /// The site that the instance was imported from, or `None` for a local instance.
    #[serde(skip)]
    pub site: Option<String>,
}
}

/// Defines [`PlainRegistration`], which has the optional fields too.
macro_rules! plain_registration {
    ({} $($(#[$meaning:meta])* $field:ident: $type:ty,)+) => {
        /// A registration in the form in which roost itself writes it. Parsing it in one step is
        /// several times as fast as going through a [`Value`].
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct PlainRegistration {
            host: String,
            port: u16,
            weight: u32,
            metadata: BTreeMap<String, String>,
            status: String,
            #[serde(rename = "roost_run_id")]
            _run_id: Option<String>,
            $($field: Option<$type>,)+
        }

        impl PlainRegistration {
            fn into_instance(self) -> Instance {
                Instance {
                    host: self.host,
                    port: self.port,
                    weight: self.weight,
                    metadata: self.metadata,
                    status: self.status,
                    layout: own_layout(),
                    $($field: self.$field,)+
                    ..Instance::default()
                }
            }
        }
    };
}

crate::with_optional_fields! { plain_registration! {} }

impl PlainRegistration {
    /// Returns `None` for any data that a [`Value`] might read differently, because the tree's
    /// rules depend on the result.
    fn parse(data: &[u8]) -> Option<Instance> {
        if !data.starts_with(b"{") {
            return None;
        }

        // serde_json gives a meaning to some keys that start with a dollar sign.
        let plain: PlainRegistration = serde_json::from_slice(data).ok()?;
        let has_special_key = plain.metadata.keys().any(|key| key.starts_with('$'));
        (!has_special_key).then(|| plain.into_instance())
    }
}

fn default_weight() -> u32 {
    WEIGHT_DEFAULT
}

fn default_status() -> String {
    STATUS_DEFAULT.to_owned()
}

fn own_layout() -> Cow<'static, str> {
    Cow::Borrowed("roost")
}

/// Returns `host:port`, with brackets around an IPv6 address.
pub fn addr(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

impl Instance {
    /// Iterates over the instance's tags, which are the comma-separated values of the metadata key
    /// `tags`.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        let tags = self.metadata.get("tags").map_or("", String::as_str);
        tags.split(',').map(str::trim).filter(|tag| !tag.is_empty())
    }

    /// Creates an instance with default values. Fails if `host` is empty or `port` is 0.
    pub fn new(
        layout: impl Into<Cow<'static, str>>,
        host: &str,
        port: u16,
    ) -> Result<Instance, EntryError> {
        Instance::with_optional_port(layout, host, port)?.require_port()
    }

    /// Like [`Instance::new`], but accepts the port 0.
    pub fn with_optional_port(
        layout: impl Into<Cow<'static, str>>,
        host: &str,
        port: u16,
    ) -> Result<Instance, EntryError> {
        let instance = Instance {
            host: host.to_owned(),
            port,
            weight: WEIGHT_DEFAULT,
            status: default_status(),
            layout: layout.into(),
            ..Instance::default()
        };
        instance.require_host()
    }

    /// Parses the data of a registration in the native layout.
    pub(super) fn parse_native(
        edition: Edition,
        data: Option<&[u8]>,
    ) -> Result<Instance, EntryError> {
        Instance::parse_with_optional_port(edition, data)?.require_port()
    }

    /// Parses the data of a Consul instance that has no port. Returns `None` for any other data.
    pub(crate) fn parse_without_port(data: Option<&[u8]>) -> Option<Instance> {
        let instance = Instance::parse_with_optional_port(Edition::Present, data).ok()?;
        (instance.port == 0 && instance.metadata.contains_key(CONSUL)).then_some(instance)
    }

    fn parse_with_optional_port(
        edition: Edition,
        data: Option<&[u8]>,
    ) -> Result<Instance, EntryError> {
        match data.and_then(PlainRegistration::parse) {
            Some(instance) => instance.require_host(),
            None => Instance::parse_any_form(edition, data),
        }
    }

    fn parse_any_form(edition: Edition, data: Option<&[u8]>) -> Result<Instance, EntryError> {
        let mut object = parse_object(data)?;

        // Convert numbers written as `"80"` or `80.0`, which serde would reject.
        for name in ["port", "weight"] {
            if let Some(value) = object.get_mut(name)
                && let Some(number) = edition.parse_integer(value)
            {
                *value = Value::from(number);
            }
        }

        from_object::<Instance>(object)?.require_host()
    }

    /// Serializes the instance as a registration in the native layout. `more` contains fields that
    /// this version does not recognize, which are preserved.
    pub fn to_data(&self, more: Map<String, Value>) -> Vec<u8> {
        let data = serde_json::to_vec(self).expect("texts and numbers always encode");
        if more.is_empty() {
            return data;
        }

        let mut fields: Map<String, Value> =
            serde_json::from_slice(&data).expect("it is an object");
        for (name, value) in more {
            fields.entry(name).or_insert(value);
        }
        Value::Object(fields).to_string().into_bytes()
    }

    fn require_host(self) -> Result<Instance, EntryError> {
        if self.host.is_empty() { Err(EntryError::EmptyHost) } else { Ok(self) }
    }

    fn require_port(self) -> Result<Instance, EntryError> {
        if self.port == 0 { Err(EntryError::ZeroPort) } else { Ok(self) }
    }

    /// Returns whether the instance's status and weight allow traffic. This ignores its health.
    pub fn wants_traffic(&self) -> bool {
        self.status == STATUS_DEFAULT && self.weight > 0
    }

    /// Returns `host:port`, formatted by [`addr`].
    pub fn addr(&self) -> String {
        addr(&self.host, self.port)
    }

    /// Returns this instance's values for the fields that differ in `overridden`, keyed by JSON
    /// pointer. A value is null if this instance does not have the field.
    pub fn original_values(&self, overridden: &Instance) -> BTreeMap<String, Value> {
        let mut originals = BTreeMap::new();
        if self.weight != overridden.weight {
            originals.insert("/weight".to_owned(), Value::from(self.weight));
        }
        if self.status != overridden.status {
            originals.insert("/status".to_owned(), Value::from(self.status.as_str()));
        }

        for key in self.metadata.keys().chain(overridden.metadata.keys()) {
            let original = self.metadata.get(key);
            if original != overridden.metadata.get(key) {
                let key = key.replace('~', "~0").replace('/', "~1");
                let original =
                    original.map_or(Value::Null, |original| Value::from(original.as_str()));
                originals.insert(format!("/metadata/{key}"), original);
            }
        }

        originals
    }
}

/// A consumer, as stored in its znode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// Arbitrary key-value data that describes the consumer.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
}

impl Consumer {
    /// Serializes the consumer as the data of its znode.
    pub fn to_data(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts always encode")
    }

    /// Parses the data of a consumer znode. Fails with a human-readable reason.
    pub fn from_data(data: Option<&[u8]>) -> Result<Consumer, String> {
        Consumer::parse(data).map_err(|err| err.to_string())
    }

    pub(super) fn parse(data: Option<&[u8]>) -> Result<Consumer, EntryError> {
        from_object(parse_object(data)?)
    }
}

/// Parses `data` as a JSON object.
pub(super) fn parse_object(data: Option<&[u8]>) -> Result<Map<String, Value>, EntryError> {
    let data = data.filter(|data| !data.is_empty()).ok_or(EntryError::NoData)?;
    serde_json::from_slice(data).map_err(describe_json_error)
}

/// Deserializes a JSON object. Taking a `Map` rules out a JSON array of values, which serde would
/// also accept for a struct.
fn from_object<T: DeserializeOwned>(object: Map<String, Value>) -> Result<T, EntryError> {
    serde_json::from_value(Value::Object(object)).map_err(describe_json_error)
}

fn describe_json_error(err: serde_json::Error) -> EntryError {
    EntryError::InvalidJson(err.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_native(data: Option<&[u8]>) -> Result<Instance, crate::registry::EntryError> {
        Instance::parse_native(Edition::Present, data)
    }

    #[test]
    fn ipv6_host_is_bracketed_exactly_once() {
        for (host, expected) in [
            ("::1", "[::1]:80"),
            ("[::1]", "[::1]:80"),
            ("10.0.0.1", "10.0.0.1:80"),
            ("db", "db:80"),
        ] {
            assert_eq!(addr(host, 80), expected);
        }
    }

    #[test]
    fn a_plain_registration_is_read_like_any_other() {
        let fields = r#""host":"h","port":80,"weight":5,"status":"up""#;
        for (more, is_plain) in [
            (r#""metadata":{"a":"1","a":"2"}"#, true),
            (r#""metadata":{},"group":"g","removed_after_ms":7,"metadata_revision":null"#, true),
            (r#""metadata":{},"roost_run_id":"0a""#, true),
            (r#""metadata":{},"port":81"#, false),
            (r#""metadata":{"a":1}"#, false),
            (r#""metadata":{"$serde_json::private::RawValue":"1"}"#, false),
            (r#""metadata":{},"other":1e999"#, false),
            (r#""metadata":{},"roost_run_id":"\ud800""#, false),
        ] {
            let data = format!("{{{fields},{more}}}");
            let plain = PlainRegistration::parse(data.as_bytes());
            assert_eq!(plain.is_some(), is_plain, "{data}");

            let general = Instance::parse_any_form(Edition::Present, Some(data.as_bytes()));
            assert!(plain.is_none() || plain == general.ok(), "{data}");
        }

        let own = Instance::new("roost", "h", 80).unwrap();
        assert_eq!(PlainRegistration::parse(&own.to_data(Map::new())), Some(own));
    }

    #[test]
    fn missing_fields_have_defaults_and_unknown_ones_are_ignored() {
        let data = br#"{"host":"h","port":80,"zone":{"a":1},"layout":1,"release":2,"endpoints":3}"#;
        let instance = parse_native(Some(data)).unwrap();
        assert_eq!(instance, Instance::new("roost", "h", 80).unwrap());

        let more = serde_json::json!({"priority": 7, "port": 81}).as_object().unwrap().clone();
        for more in [Map::new(), more] {
            let is_kept = more.contains_key("priority");
            let data = instance.to_data(more);
            assert_eq!(parse_native(Some(&data)).as_ref(), Ok(&instance));
            assert_eq!(String::from_utf8(data).unwrap().contains("\"priority\":7"), is_kept);
        }
    }

    #[test]
    fn invalid_data_is_rejected_with_a_reason() {
        for (data, word) in [
            (None, "no data"),
            (Some(&b""[..]), "no data"),
            (Some(b"10.0.0.1:80"), "JSON"),
            (Some(b"{\"host\":\"h\"}"), "port"),
            (Some(b"{\"host\":\"h\",\"port\":70000}"), "70000"),
            (Some(b"{\"host\":\"h\",\"port\":0}"), "port is 0"),
            (Some(b"{\"host\":\"\",\"port\":1}"), "host is empty"),
            (Some(b"\xff"), "JSON"),
            (Some(b"[\"h\",80]"), "JSON"),
            (Some(b"{\"host\":\"h\",\"port\":80,\"x\":1e999}"), "JSON"),
        ] {
            let reason = parse_native(data).unwrap_err().to_string();
            assert!(reason.contains(word), "{reason}");
        }
    }

    #[test]
    fn consumer_metadata_is_optional() {
        assert_eq!(Consumer::from_data(Some(b"{}")), Ok(Consumer::default()));
        assert!(Consumer::from_data(None).is_err());
    }
}
