//! Extracts the addresses and labels from a znode, in any framework's format.
//!
//! An address does not make a znode an instance, because a lock can contain one too.
//! [`Layouts::role`] decides that.

use core::net::IpAddr;
use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::EUREKA;
use super::custom::Layouts;
use super::edition::Edition;
use super::error::EntryError;
use super::instance::Instance;
use super::parse::{Url, parse_instance_with_edition};
use crate::types::{normalize_host, parse_address};

/// The URL schemes of consumers and rules, which are not instances.
const NON_INSTANCE_SCHEMES: [&str; 8] =
    ["consumer", "override", "route", "router", "condition", "script", "tag", "absent"];
/// The JSON fields that can contain a host.
const HOST_FIELDS: [&str; 3] = ["host", "address", "ip"];

/// The addresses and labels that a registration claims, which policies use to select it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// Every distinct address in the registration, as a normalized host (see [`normalize_host`])
    /// and an optional port.
    pub addresses: Vec<(String, Option<u16>)>,
    /// The metadata and URL parameters, as strings.
    pub labels: BTreeMap<String, String>,
    /// Whether the znode is a consumer or a rule rather than an instance.
    pub is_no_instance: bool,
}

impl Layouts {
    /// Returns the addresses and labels in a znode, including the address that clients see. `None`
    /// if it has no address, or is a consumer or a rule.
    pub fn claim(&self, path: &str, data: Option<&[u8]>) -> Option<Claim> {
        self.claim_with_edition(self.edition(), path, data)
    }

    /// Like [`Layouts::claim`], but parses according to `edition`.
    pub fn claim_with_edition(
        &self,
        edition: Edition,
        path: &str,
        data: Option<&[u8]>,
    ) -> Option<Claim> {
        let claim = self.read_claim_with_edition(edition, path, data);
        (!claim.is_no_instance && !claim.addresses.is_empty()).then_some(claim)
    }

    /// Returns all addresses and labels in a znode, regardless of its path.
    ///
    /// It looks at a URL in the name or the data, at JSON data, and finally at a name that is
    /// itself an address. No parser can therefore find an address that this function misses. The
    /// labels are the ones that clients see.
    pub fn read_claim(&self, path: &str, data: Option<&[u8]>) -> Claim {
        self.read_claim_with_edition(self.edition(), path, data)
    }

    fn read_claim_with_edition(&self, edition: Edition, path: &str, data: Option<&[u8]>) -> Claim {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let mut claim = extract_claim(edition, name, edition.unwrap_data(data));

        // If the znode is an entry of a known layout, add what that layout's parser finds.
        let list = self.list_at(parent);
        let list = list.filter(|list_info| {
            list_info.category.is_instances() && list_info.layout.is_entry(name)
        });
        if let Some(Ok(instance)) =
            list.map(|list| parse_instance_with_edition(edition, &list, name, data))
        {
            claim.add_instance(instance);
        }

        claim
    }
}

/// Extracts addresses and labels from a znode's name and data without knowing its layout.
fn extract_claim(edition: Edition, name: &str, data: Option<&[u8]>) -> Claim {
    let mut claim = Claim::default();
    claim.add_url(Url::from_name(edition, &percent_decode_str(name).decode_utf8_lossy()));

    let text = data.and_then(|data| std::str::from_utf8(data).ok()).unwrap_or_default().trim();
    if text.starts_with('{') {
        if let Ok(json) = serde_json::from_slice::<Map<String, Value>>(text.as_bytes()) {
            claim.add_json(edition, &json);
        }
    } else {
        claim.add_url(Url::parse(text));
    }

    if claim.addresses.is_empty()
        && let Some((host, port @ Some(_))) = parse_address(name)
        && host.parse::<IpAddr>().is_ok()
    {
        claim.add_address(host, port);
    }
    claim
}

impl Claim {
    /// Returns the plain and secure VIP addresses of a Eureka instance.
    pub(crate) fn vip_addresses(&self) -> Vec<String> {
        let fields = self.labels.get(EUREKA).and_then(|text| serde_json::from_str(text).ok());
        let fields: Value = fields.unwrap_or_default();

        let lists = [&fields["vipAddress"], &fields["secureVipAddress"]];
        let vips = lists.into_iter().filter_map(Value::as_str).flat_map(|list| list.split(','));
        vips.map(|vip| vip.trim().to_owned()).collect()
    }

    /// Returns whether the claim includes `host` with `port`, or with any port if `port` is `None`.
    pub fn has_address(&self, host: &str, port: Option<u16>) -> bool {
        self.addresses.iter().any(|(claimed_host, claimed_port)| {
            claimed_host == host && (port.is_none() || *claimed_port == port)
        })
    }

    /// Returns whether the claim includes all of `labels`.
    pub fn has_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.iter().all(|(key, value)| self.labels.get(key) == Some(value))
    }

    fn add_address(&mut self, host: String, port: Option<u16>) {
        let address = (host, port);
        if !self.addresses.contains(&address) {
            self.addresses.push(address);
        }
    }

    fn add_instance(&mut self, instance: Instance) {
        self.is_no_instance = false;
        self.add_address(normalize_host(&instance.host), Some(instance.port));
        for endpoint in instance.endpoints {
            self.add_address(normalize_host(&endpoint.host), Some(endpoint.port));
        }
        self.labels = instance.metadata;
    }

    fn add_url(&mut self, url: Result<Url, EntryError>) {
        let Ok(Url { scheme, host, port, parameters }) = url else { return };
        self.is_no_instance |= NON_INSTANCE_SCHEMES.contains(&scheme.as_str());
        self.add_address(host, port);
        self.labels.extend(parameters);
    }

    /// Adds the addresses and labels from the JSON fields that the supported frameworks use.
    fn add_json(&mut self, edition: Edition, json: &Map<String, Value>) {
        let object = |name: &str| json.get(name).and_then(Value::as_object);

        // Serverset members keep their addresses in nested objects, so search those as well as the
        // top level. The tree compares lists of addresses, so sort them here: the order of a JSON
        // object depends on the features of serde_json.
        let additional = BTreeMap::from_iter(object("additionalEndpoints").into_iter().flatten());
        let additional = additional.into_values().filter_map(Value::as_object);
        for object in
            [Some(json), object("serviceEndpoint")].into_iter().flatten().chain(additional)
        {
            let port = object.get("port").and_then(|port| edition.parse_integer(port));
            let port = port.and_then(|port| u16::try_from(port).ok());
            let hosts = HOST_FIELDS.iter().filter_map(|name| object.get(*name)?.as_str());
            for host in hosts.filter(|host| !host.is_empty()) {
                self.add_address(normalize_host(host), port);
            }
        }

        let endpoints = json.get("endpoints").and_then(Value::as_array);
        for url in endpoints.into_iter().flatten().filter_map(Value::as_str) {
            self.add_url(Url::parse(url));
        }

        let payload_metadata = object("payload").and_then(|payload| payload.get("metadata"));
        let metadata = [json.get("metadata"), payload_metadata].into_iter().flatten();
        let labels = metadata.filter_map(Value::as_object).flatten();
        let string_label =
            |(key, value): (&String, &Value)| Some((key.clone(), value.as_str()?.to_owned()));
        self.labels.extend(labels.filter_map(string_label));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::custom::{CustomLayout, Template};
    use super::super::parse::{EntryFormat, JsonFields, ValueSource};
    use super::*;
    use crate::types::Zxid;

    /// Extracts the claim of a znode outside of any layout.
    fn read(name: &str, data: Option<&[u8]>) -> Claim {
        Layouts::default().read_claim(&format!("/x/{name}"), data)
    }

    fn claim(name: &str, data: Option<&[u8]>) -> Option<Claim> {
        Layouts::default().claim(&format!("/x/{name}"), data)
    }

    const EDITIONS: [Edition; 2] = [Edition::First, Edition::Present];
    const DUBBO: &str = "dubbo%3A%2F%2F192.168.2.147%3A20880%2Forg.apache.dubbo.demo.DemoService%3Fanyhost%3Dtrue%26\
        application%3Ddemo-provider%26timestamp%3D1673276136517";

    #[test]
    fn addresses_are_extracted_from_every_format() {
        let spring = br#"{"name":"app","id":"x","address":"10.0.0.5","port":8080,"sslPort":null,"payload":{"@class":
            "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","metadata":{"zone":"b"}}}"#;
        for (name, data, host, port, label) in [
            (
                DUBBO,
                &b"10.9.9.9"[..],
                "192.168.2.147",
                Some(20880),
                Some(("application", "demo-provider")),
            ),
            (
                "a",
                br#"{"host":"10.0.0.5","port":80,"metadata":{"k":"v"}}"#,
                "10.0.0.5",
                Some(80),
                Some(("k", "v")),
            ),
            ("x", spring, "10.0.0.5", Some(8080), Some(("zone", "b"))),
            ("member_01", br#"{"serviceEndpoint":{"host":"H","port":1}}"#, "h", Some(1), None),
            (
                "k",
                br#"{"endpoints":["grpc://10.0.0.7:9?isSecure=false"]}"#,
                "10.0.0.7",
                Some(9),
                None,
            ),
            (
                "10.0.0.8:8002",
                b"motan://10.0.0.8:8002/s?group=g",
                "10.0.0.8",
                Some(8002),
                Some(("group", "g")),
            ),
            ("10.0.0.9:20880", br#"{"Weight":10}"#, "10.0.0.9", Some(20880), None),
            ("t", b"tcp://[::1]:5/x", "::1", Some(5), None),
        ] {
            let claimed = claim(name, Some(data)).unwrap_or_else(|| panic!("{name}"));
            assert_eq!(claimed.addresses, [(host.to_owned(), port)], "{name}");
            if let Some((key, value)) = label {
                assert_eq!(claimed.labels.get(key).map(String::as_str), Some(value), "{name}");
            }
        }
    }

    #[test]
    fn consumers_rules_and_znodes_without_an_address_have_no_claim() {
        for (name, data) in [
            ("consumer%3A%2F%2F10.0.0.5%2Forg.Demo%3Fcheck%3Dfalse", None),
            ("override%3A%2F%2F10.0.0.5%3A20880%2Forg.Demo%3Fweight%3D0", None),
            ("lock-0000000001", Some(&b"10.0.0.5"[..])),
            ("c1", Some(br#"{"metadata":{}}"#)),
            ("x", Some(b"{\"host\":\"\",\"port\":1}")),
            ("x", Some(b"\xff\xfe")),
            ("%ff", None),
            ("host:80", None),
        ] {
            assert_eq!(claim(name, data), None, "{name}");
        }
    }

    #[test]
    fn no_address_that_any_parser_would_find_is_missed() {
        let hosts = |name: &str, data: &[u8]| -> Vec<String> {
            read(name, Some(data)).addresses.into_iter().map(|(host, _)| host).collect()
        };

        // The name and the data contain different addresses.
        let hidden = "x%3A%2F%2F10.0.0.1%3A1";
        assert_eq!(hosts(hidden, br#"{"host":"10.9.9.9","port":1}"#), ["10.0.0.1", "10.9.9.9"]);

        let several = br#"{"host":"a","ip":"10.0.0.2","endpoints":["http://b","grpc://u@c:1/"],
            "serviceEndpoint":{"host":"d"},"additionalEndpoints":{"admin":{"host":"e","port":1}}}"#;
        assert_eq!(hosts("x", several), ["a", "10.0.0.2", "d", "e", "b", "c"]);
        assert_eq!(hosts("10.0.0.4:80", b"motan://10.0.0.5:80/s?a=b c"), ["10.0.0.5"]);
        assert_eq!(hosts("m", b"see http://10.0.0.1/x"), [""; 0], "a sentence is not a URL");

        let consumer = "consumer%3A%2F%2F10.0.0.5%2Forg.Demo%3Fenv%3Dtest%2520a";
        let consumer = read(consumer, None);
        assert_eq!(consumer.addresses, [("10.0.0.5".to_owned(), None)]);
        assert_eq!((consumer.is_no_instance, consumer.labels["env"].as_str()), (true, "test%20a"));
    }

    #[test]
    fn first_edition_does_not_gain_the_formats_of_later_editions() {
        let layouts = Layouts::default();
        let text = b"motan://web:8002/s";
        let java = [&[0xAC, 0xED, 0, 5, 0x74, 0, 18][..], text].concat();
        let curator = br#"{"id":"a","address":"10.0.0.5","port":"8081"}"#;

        for (path, data, first, present) in [
            ("/motan/g/s/server/web:8002", &java[..], None, Some(8002)),
            ("/services/web/a", &curator[..], Some(None), Some(8081)),
        ] {
            let ports = |edition| {
                let claim = layouts.claim_with_edition(edition, path, Some(data));
                claim.map(|claim| claim.addresses.iter().map(|(_, port)| *port).max().unwrap())
            };
            assert_eq!(ports(Edition::First), first, "{path}");
            assert_eq!(ports(Edition::Present), Some(present), "{path}");
        }
    }

    #[test]
    fn listed_entry_is_an_instance_regardless_of_its_name() {
        let data = Some(&br#"{"host":"10.0.0.5","port":1,"metadata":{"a":"b"}}"#[..]);
        let name = "consumer%3A%2F%2F10.0.0.1%2FS%3Fa%3Dc";
        let in_list = |list: &str| Layouts::default().claim(&format!("{list}/{name}"), data);

        let listed = in_list("/services/web/providers").unwrap();
        assert!(listed.has_address("10.0.0.5", Some(1)) && listed.has_address("10.0.0.1", None));
        assert_eq!(listed.labels["a"], "b");
        assert_eq!(in_list("/services/web/consumers"), None);
        assert_eq!(in_list("/dubbo/S/providers"), None);
    }

    /// Returns custom layouts that cover every entry format, and the path of one list for each
    /// custom and built-in layout.
    fn all_layouts() -> (Layouts, Vec<String>) {
        let keys = |text: &str| text.split('/').map(str::to_owned).collect::<Vec<String>>();
        let named = JsonFields {
            address: Some(keys("net/addr")),
            metadata: keys("tags"),
            ..JsonFields::default()
        };
        let readings = [
            EntryFormat::Url(ValueSource::Name),
            EntryFormat::Url(ValueSource::Data),
            EntryFormat::Address(ValueSource::Name),
            EntryFormat::Address(ValueSource::Data),
            EntryFormat::Json(named),
            EntryFormat::Json(JsonFields { host: keys("net/host"), ..JsonFields::default() }),
            EntryFormat::Curator,
            EntryFormat::Kratos,
            EntryFormat::Serverset,
        ];

        let mut paths: Vec<String> = [
            "/services/web/providers",
            "/services/web",
            "/dubbo/S/providers",
            "/motan/g/s/server",
            "/motan/g/s/unavailableServer",
            "/microservices/k",
            "/serverset/a/b",
        ]
        .map(str::to_owned)
        .into();

        let mut custom = Vec::new();
        for (index, reading) in readings.into_iter().enumerate() {
            let name = Arc::from(format!("l{index}"));
            let template = Template::parse(&format!("/our{index}/{{service}}/{{id}}")).unwrap();
            custom.push(Arc::new(CustomLayout { name, template, reading }));
            paths.push(format!("/our{index}/web"));
        }

        (Layouts::new(custom, Zxid(0)), paths)
    }

    fn host() -> impl Strategy<Value = String> {
        let hosts: &[&str] =
            &["10.7.0.5", "10.9.9.9", "::ffff:10.9.9.9", "[2001:DB8::1]", "Name", "a b", ""];
        select(hosts).prop_map(str::to_owned)
    }

    fn url() -> impl Strategy<Value = String> {
        let schemes: &[&str] =
            &["dubbo", "a_b", "consumer", "override", "router", "x y", "", "motan+x"];
        let rests: &[&str] =
            &["", "/s", "/s?env=prod", "?env=test&env=prod", "/s?weight=x&k=a%2520b", "?"];
        (select(schemes), host(), 0_u32..3, select(rests))
            .prop_map(|(scheme, host, port, rest)| format!("{scheme}://{host}:{port}{rest}"))
    }

    /// Generates values that some parser accepts as an address or a label, and some that JSON
    /// parsers reject.
    fn value() -> impl Strategy<Value = String> {
        let odd: &[&str] =
            &["1e999", "null", "true", "80", "\"80\"", "\"x\"", "{", "{\"env\":true,\"zone\":1}"];
        let deep = format!("{}{}", "[".repeat(130), "]".repeat(130));
        prop_oneof![
            select(odd).prop_map(str::to_owned),
            Just(deep),
            host().prop_map(|host| format!("{host:?}")),
            host().prop_map(|host| format!("\"{host}:1\"")),
            vec(url(), 0..3).prop_map(|urls| format!("{urls:?}")),
            select(&["prod", "test"][..]).prop_map(|env| format!("{{\"env\":\"{env}\"}}")),
            (host(), host(), 0_u32..3).prop_map(|(a, b, port)| {
                format!(r#"{{"host":{a:?},"port":{port},"addr":"{b}:1","metadata":{{"env":"e"}}}}"#)
            }),
            (host(), 0_u32..3)
                .prop_map(|(name, port)| format!(r#"{{"x":{{"host":{name:?},"port":{port}}}}}"#)),
        ]
    }

    fn data() -> impl Strategy<Value = String> {
        let keys: &[&str] = &[
            "host",
            "host",
            "address",
            "ip",
            "port",
            "port",
            "sslPort",
            "serviceEndpoint",
            "additionalEndpoints",
            "endpoints",
            "metadata",
            "payload",
            "net",
            "tags",
            "x",
        ];

        let field = (select(keys), value()).prop_map(|(key, value)| format!("{key:?}:{value}"));
        let space = select(&["", " ", "\n", "\u{a0}", "\u{feff}"][..]);
        prop_oneof![
            4 => (space, vec(field, 0..6), prop::option::of(host()))
                .prop_map(|(space, mut fields, certain)| {
                    // Add fields that at least the native and Curator layouts can parse.
                    if let Some(host) = certain {
                        fields.push(format!(r#""host":{host:?},"address":{host:?},"port":1"#));
                    }
                    format!("{space}{{{}}}", fields.join(","))
                }),
            1 => url(),
            1 => vec(value(), 0..4).prop_map(|values| format!("[{}]", values.join(","))),
            1 => host().prop_map(|host| format!("[{host:?},80]")),
            1 => host().prop_map(|host| format!(" {host}:80\n")),
            1 => Just(String::new()),
        ]
    }

    fn name() -> impl Strategy<Value = String> {
        let encode = |text: String| {
            percent_encoding::utf8_percent_encode(&text, percent_encoding::NON_ALPHANUMERIC)
                .to_string()
        };
        let plain: &[&str] = &["a", "member_1", "providers", "%ff", "x%3A%2F%2F10.7.0.5%3A1%ff"];
        prop_oneof![
            url().prop_map(encode),
            host().prop_map(move |host| encode(format!("{host}:1"))),
            select(plain).prop_map(str::to_owned),
            Just("10.7.0.5:80".to_owned()),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1024))]

        #[test]
        fn claim_covers_every_listed_address_and_label(name in name(), data in data()) {
            let (layouts, paths) = all_layouts();
            let data = Some(data.as_bytes());
            for (path, edition) in paths.iter().flat_map(|path| EDITIONS.map(|edition| (path, edition))) {
                let list = layouts.list_at(path).unwrap();
                let Ok(listed) = parse_instance_with_edition(edition, &list, &name, data) else { continue };
                if !list.layout.is_entry(&name) {
                    continue;
                }

                let claimed = layouts.claim_with_edition(edition, &format!("{path}/{name}"), data);
                let claimed = claimed.expect("every listed entry claims to be an instance");
                let endpoints = listed.endpoints.iter().map(|endpoint| (&endpoint.host, endpoint.port));
                for (host, port) in endpoints.chain([(&listed.host, listed.port)]) {
                    prop_assert!(claimed.has_address(&normalize_host(host), Some(port)), "{path} {claimed:?}");
                }
                prop_assert_eq!(&claimed.labels, &listed.metadata, "{}", path);
            }
        }
    }
}
