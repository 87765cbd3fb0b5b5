//! Parses list entries in the formats of all supported frameworks.

mod custom;
mod json;
mod key;
mod rule;
mod textbook;
mod url;

use std::collections::BTreeMap;

use super::edition::Edition;
use super::endpoint::Endpoint;
use super::error::EntryError;
use super::instance::Instance;
use super::place::{Category, LayoutKind, List};
use super::role::{is_contender, is_misnamed};

pub use custom::{EntryFormat, FieldNames as JsonFields, Keys, ValueSource};
pub use json::DUBBO_APPLICATION;
pub(super) use key::is_registration;
pub use rule::{
    DubboRule, DubboRules, RULE_STATUS, escape_parameter, is_reserved_parameter, parse_rule,
    parse_rule_with_edition,
};
pub(super) use url::Url;

/// Parses an entry of an instance list. Runs in O(length).
pub fn parse_instance(
    list: &List<'_>,
    name: &str,
    data: Option<&[u8]>,
) -> Result<Instance, EntryError> {
    parse_instance_with_edition(Edition::Present, list, name, data)
}

/// Like `parse_instance`, but parses according to `edition`.
pub(super) fn parse_instance_with_edition(
    edition: Edition,
    list: &List<'_>,
    name: &str,
    data: Option<&[u8]>,
) -> Result<Instance, EntryError> {
    let data = edition.unwrap_data(data);
    if edition.includes_third() && is_contender(edition, list.layout, name, data) {
        return Err(EntryError::Contender);
    }

    let mut instance = match list.layout {
        LayoutKind::Roost => Instance::parse_native(edition, data)?,
        LayoutKind::Dubbo => url::parse_dubbo(edition, name)?,
        LayoutKind::Motan => url::parse_motan(data)?,
        LayoutKind::Curator => json::parse_curator(edition, data)?,
        LayoutKind::Kratos => json::parse_kratos(data)?,
        LayoutKind::Serverset => json::parse_serverset(edition, data)?,
        LayoutKind::Etcd => key::parse_entry(edition, name, data)?,
        LayoutKind::Custom(layout) if layout.is_detailed_textbook() => {
            textbook::parse_provider(name, data)?
        }
        LayoutKind::Custom(layout) => {
            custom::parse_entry(edition, &layout.name, &layout.reading, name, data)?
        }
    };

    if edition == Edition::Present && is_misnamed(list.layout, name, data) {
        return Err(EntryError::Misnamed);
    }

    // The list's path overrides what the entry itself says.
    if let Some(group) = list.group {
        instance.group = Some(group.to_owned());
    }
    if list.category == Category::Unavailable {
        instance.status = "starting".to_owned();
    }
    Ok(instance)
}

/// Parses an entry of a consumer list and returns its metadata.
pub fn parse_consumer(
    list: &List<'_>,
    name: &str,
    data: Option<&[u8]>,
) -> Result<BTreeMap<String, String>, EntryError> {
    let data = Edition::Present.unwrap_data(data);
    match list.layout {
        LayoutKind::Dubbo => url::parse_parameters(name),
        LayoutKind::Motan => url::parse_motan(data).map(|instance| instance.metadata),
        LayoutKind::Custom(layout) if layout.is_detailed_textbook() => {
            Ok(textbook::parse_consumer(data))
        }
        _ => super::Consumer::parse(data).map(|consumer| consumer.metadata),
    }
}

#[cfg(test)]
mod tests {
    use super::super::place::list_at;
    use super::*;

    const DUBBO: &str = "dubbo%3A%2F%2F192.168.2.147%3A20880%2Forg.apache.dubbo.demo.DemoService%3Fanyhost%3Dtrue%26\
        application%3Ddemo-provider%26group%3Dg%26version%3D1.0.0%26weight%3D7%26timestamp%3D1673276136517";
    const SPRING: &[u8] = br#"{"name":"app","id":"x","address":"10.0.0.5","port":8080,"sslPort":null,"payload":{"@class":
        "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","id":"app","name":"app","metadata":{"zone":"b",
        "instance_status":"OUT_OF_SERVICE"}},"registrationTimeUTC":1,"serviceType":"DYNAMIC","uriSpec":null}"#;
    const DUBBO_APP: &[u8] = br#"{"name":"demo","id":"10.0.0.6:20880","address":"10.0.0.6","port":20880,"payload":{"@class":
        "org.apache.dubbo.registry.zookeeper.ZookeeperInstance","metadata":{"dubbo.endpoints":
        "[{\"port\":20880,\"protocol\":\"dubbo\"},{\"port\":50051,\"protocol\":\"tri\"}]","dubbo.metadata.revision":"abc",
        "dubbo.metadata.storage-type":"local"}}}"#;

    fn read(path: &str, data: &[u8]) -> Result<Instance, crate::registry::EntryError> {
        let (parent, name) = path.rsplit_once('/').unwrap();
        parse_instance(&list_at(parent).unwrap(), name, Some(data))
    }

    #[test]
    fn instances_of_every_framework_are_parsed() {
        let dubbo =
            read(&format!("/dubbo/org.apache.dubbo.demo.DemoService/providers/{DUBBO}"), b"");
        let dubbo = dubbo.unwrap();
        assert_eq!(
            (&*dubbo.layout, dubbo.host.as_str(), dubbo.port, dubbo.weight),
            ("dubbo", "192.168.2.147", 20880, 7)
        );
        assert_eq!((dubbo.group.as_deref(), dubbo.release.as_deref()), (Some("g"), Some("1.0.0")));
        assert_eq!(dubbo.metadata["application"], "demo-provider");

        let spring = read("/services/app/x", SPRING).unwrap();
        assert_eq!(
            (&*spring.layout, spring.status.as_str(), spring.port),
            ("spring", "out_of_service", 8080)
        );
        assert_eq!(spring.metadata["zone"], "b");

        let app = read("/services/demo/10.0.0.6:20880", DUBBO_APP).unwrap();
        assert_eq!(
            (&*app.layout, app.metadata_revision.as_deref()),
            ("dubbo_application", Some("abc"))
        );
        let endpoints: Vec<_> = app
            .endpoints
            .iter()
            .map(|endpoint| (endpoint.protocol.as_str(), endpoint.port))
            .collect();
        assert_eq!(endpoints, [("dubbo", 20880), ("tri", 50051)]);

        let curator =
            br#"{"name":"c","id":"i","address":"h","port":null,"sslPort":443,"enabled":false}"#;
        let curator = read("/services/c/i", curator).unwrap();
        assert_eq!(
            (&*curator.layout, curator.status.as_str(), curator.port),
            ("curator", "out_of_service", 443)
        );

        let motan = b"motan://10.0.0.8:8002/s?group=other&version=2.0&weight=3";
        let served = read("/motan/g/s/server/10.0.0.8:8002", motan).unwrap();
        assert_eq!((served.status.as_str(), served.group.as_deref()), ("up", Some("g")));
        assert_eq!((served.weight, served.release.as_deref()), (3, Some("2.0")));
        let waiting = read("/motan/g/s/unavailableServer/10.0.0.8:8002", motan).unwrap();
        assert_eq!(waiting.status, "starting");

        let kratos = br#"{"id":"k1","name":"k","version":"v3","metadata":{"a":"b"},"endpoints":[
            "http://10.0.0.7:8000?isSecure=false","grpc://10.0.0.7:9000?isSecure=false"]}"#;
        let kratos = read("/microservices/k/k1", kratos).unwrap();
        assert_eq!(
            (kratos.host.as_str(), kratos.port, kratos.endpoints.len()),
            ("10.0.0.7", 8000, 2)
        );
        assert_eq!((kratos.release.as_deref(), kratos.metadata["a"].as_str()), (Some("v3"), "b"));

        let member = br#"{"serviceEndpoint":{"host":"H","port":1},"additionalEndpoints":{"admin":{"host":"h","port":2}},
            "status":"DEAD","shard":4}"#;
        let member = read("/serverset/role/job/member_0000000001", member).unwrap();
        assert_eq!((member.host.as_str(), member.status.as_str()), ("h", "out_of_service"));
        assert_eq!(
            (member.endpoints[1].protocol.as_str(), member.metadata["shard"].as_str()),
            ("admin", "4")
        );

        let native = br#"{"host":"h","port":80,"group":"red","metadata_revision":"r1"}"#;
        let native = read("/services/web/providers/a", native).unwrap();
        assert_eq!(
            (native.group.as_deref(), native.metadata_revision.as_deref()),
            (Some("red"), Some("r1"))
        );
    }

    #[test]
    fn registrations_are_parsed_as_leniently_as_by_their_frameworks() {
        let motan = b"motan://10.0.0.8:8002/s?group=g&weight=3";
        let serialized = [&[0xAC, 0xED, 0, 5, 0x74, 0, motan.len() as u8][..], motan].concat();
        for (path, data, port) in [
            ("/motan/g/s/server/10.0.0.8:8002", &serialized[..], 8002),
            ("/services/c/i", br#"{"id":"i","address":"h","port":"8081","sslPort":""}"#, 8081),
            ("/services/c/i", br#"{"id":"i","address":"h","port":80,"sslPort":"8443"}"#, 8443),
            ("/services/web/providers/a", br#"{"host":"h","port":"8082","weight":"5"}"#, 8082),
            ("/serverset/a/member_1", br#"{"serviceEndpoint":{"host":"h","port":"8083"}}"#, 8083),
        ] {
            let found = read(path, data).unwrap_or_else(|err| panic!("{path}: {err}"));
            assert_eq!(found.port, port, "{path}");
        }
    }

    #[test]
    fn spring_weights_are_converted_to_the_common_scale() {
        let weight = |metadata: &str| {
            let class = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance";
            let data = format!(
                r#"{{"id":"x","address":"h","port":80,"payload":{{"@class":"{class}","metadata":{{{metadata}}}}}}}"#
            );
            read("/services/app/x", data.as_bytes()).unwrap().weight
        };

        // Spring's default weight is 1, which corresponds to roost's 100.
        assert_eq!(
            [weight(r#""weight":"5""#), weight(r#""weight":"1""#), weight("")],
            [500, 100, 100]
        );
    }

    #[test]
    fn invalid_entries_are_rejected_with_a_reason() {
        for (path, data, word) in [
            ("/dubbo/S/providers/nonsense", &b"x"[..], "URL"),
            ("/dubbo/S/providers/%ff", b"", "UTF-8"),
            ("/dubbo/S/providers/dubbo%3A%2F%2F10.0.0.1%2FS", b"", "port"),
            ("/dubbo/S/providers/consumer%3A%2F%2F10.0.0.1%3A1%2FS", b"", "consumer"),
            ("/services/app/x", b"", "no data"),
            ("/services/app/x", b"[]", "JSON"),
            ("/services/app/x", br#"{"port":80}"#, "address"),
            ("/services/app/x", br#"{"address":"h"}"#, "port"),
            ("/services/app/x", br#"{"address":"h","port":70000}"#, "port"),
            ("/motan/g/s/server/10.0.0.1:1", b"", "no data"),
            ("/motan/g/s/server/10.0.0.1:1", b"10.0.0.1:1", "URL"),
            ("/microservices/k/i", br#"{"endpoints":[]}"#, "endpoints"),
            ("/microservices/k/i", br#"{"endpoints":["nowhere"]}"#, "URL"),
            ("/serverset/a/member_1", br#"{"status":"ALIVE"}"#, "serviceEndpoint"),
            ("/services/web/providers/a", b"{}", "JSON"),
        ] {
            let reason = read(path, data).unwrap_err().to_string();
            assert!(reason.contains(word), "{path}: {reason}");
        }
    }

    #[test]
    fn an_ipv6_address_is_one_host() {
        let v6 = read("/dubbo/S/providers/tri%3A%2F%2F%5B2001%3ADB8%3A%3A1%5D%3A50051%2FS", b"");
        let v6 = v6.unwrap();
        assert_eq!((v6.host.as_str(), v6.port), ("2001:db8::1", 50051));
    }

    #[test]
    fn consumers_are_parsed_in_their_frameworks_format() {
        let list = list_at("/dubbo/S/consumers").unwrap();
        let name = "consumer%3A%2F%2F10.0.0.5%2FS%3Fapplication%3Dshop%26check%3Dfalse";
        assert_eq!(parse_consumer(&list, name, None).unwrap()["application"], "shop");

        let native = list_at("/services/web/consumers").unwrap();
        assert_eq!(
            parse_consumer(&native, "c", Some(br#"{"metadata":{"a":"b"}}"#)).unwrap()["a"],
            "b"
        );
        assert!(parse_consumer(&native, "c", None).is_err());
    }
}
