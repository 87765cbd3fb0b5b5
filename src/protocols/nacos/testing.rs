//! Properties that every registered instance must have. The `nacos` fuzz target includes this file
//! and its dependencies.

use serde_json::Value;

use roost_core::api::validate_host;
use roost_core::registry::{Health, Instance};

use super::fields::Parameters;
use super::instance::{InstanceParams, NacosInstance};
use super::name::ServiceName;

/// Checks one registration, given as the service name, a newline, and the instance as JSON.
pub(super) fn check(request: &[u8]) {
    let Ok(text) = std::str::from_utf8(request) else { return };
    let (name, fields) = text.split_once('\n').unwrap_or((text, "{}"));
    let (Ok(name), Ok(Value::Object(fields))) =
        (ServiceName::new("", "", name), serde_json::from_str(fields))
    else {
        return;
    };

    let Some(json) = listed_json(&name, &fields) else { return };
    // A single malformed instance would make the service's whole list unreadable for a client.
    let reparsed: Value = serde_json::from_str(&json).unwrap_or_else(|err| panic!("{err}: {json}"));
    let reparsed = reparsed.as_object().expect("the value is an object");
    assert_eq!(listed_json(&name, reparsed), Some(json), "a copy differs from its original");
}

/// Returns the JSON that other clients would see after this registration, or `None` if it is
/// rejected or gets no traffic.
fn listed_json(name: &ServiceName, fields: &Parameters) -> Option<String> {
    let registration = InstanceParams::parse(fields).ok()?.into_registration(name).ok()?;
    let host = validate_host(&registration.host).ok()?;
    let instance = Instance {
        weight: registration.weight?,
        metadata: registration.metadata,
        status: registration.status?,
        group: registration.group,
        ..Instance::new("roost", &host, registration.port).ok()?
    };

    let view = NacosInstance::new(&name.service, &instance, None, Health::Healthy);
    if !view.is_listed {
        return None;
    }
    Some(format!(r#"{{"healthy":{},{}"#, view.is_ready, view.json))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_registration_can_be_read_back(
            name in "([A-Z]{1,3}@@)?[ -~]{1,8}",
            (ip, port, weight) in ("[a-z0-9.-]{1,12}|[ -~]{1,12}", 0_u32..70_000, -1.0_f64..20_000.0),
            (cluster, key, value) in ("[ -~]{0,8}", ".{0,8}", ".{0,8}"),
            is_ready in any::<bool>(),
        ) {
            let instance = serde_json::json!({
                "ip": ip, "port": port, "weight": weight, "clusterName": cluster, "metadata": {key: value}, "healthy": is_ready,
            });
            super::check(format!("{name}\n{instance}").as_bytes());
        }
    }
}
