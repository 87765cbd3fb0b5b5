//! Serializes applications and instances as JSON or XML.

use std::fmt::Write;
use std::sync::Arc;

use serde_json::Value;

use roost_core::types::{Zxid, bare_host, normalize_host};

use super::body::BodyWriter;
use super::format::{Format, escape_xml, write_xml};
use super::instance::{InstanceFacts, render_instance};

/// How much of an instance's JSON is the same in all instances, in bytes. It consists mostly of the
/// names of fields, and takes almost no space after compression.
const REPEATED_JSON_BYTES: usize = 500;

/// An instance, pre-rendered for responses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EurekaInstance {
    pub(super) status: &'static str,
    /// The comma-separated `vipAddress` and `secureVipAddress`.
    pub(super) vips: [Option<String>; 2],
    /// The normalized `hostName` and the `port`, by which eureka-js-client identifies an instance.
    pub(super) endpoint: (String, u16),
    /// When the instance last changed, in milliseconds since the Unix epoch.
    pub(super) changed_ms: u64,
    /// The fields as JSON. The closing brace is missing, so that `actionType` can be appended.
    json: String,
}

/// Eureka's `actionType`: how an instance changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Added,
    Modified,
    Deleted,
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Action::Added => "ADDED",
            Action::Modified => "MODIFIED",
            Action::Deleted => "DELETED",
        }
    }
}

/// The instances of a response, grouped by application.
pub(super) type ListedApplications = Vec<(Arc<str>, Vec<(Arc<EurekaInstance>, Action)>)>;

impl EurekaInstance {
    pub(super) fn new(facts: &InstanceFacts<'_>) -> EurekaInstance {
        let (status, fields) = render_instance(facts);
        let vip = |name: &str| fields.get(name)?.as_str().map(str::to_owned);
        let vips = [vip("vipAddress"), vip("secureVipAddress")];

        let host = fields.get("hostName").and_then(Value::as_str).unwrap_or_default();
        let port = fields.get("port").and_then(|port| u16::try_from(port["$"].as_u64()?).ok());
        let endpoint = (normalize_host(bare_host(host)), port.unwrap_or_default());

        let mut json = Value::Object(fields).to_string();
        json.pop();
        json.shrink_to_fit();
        EurekaInstance { status, vips, endpoint, changed_ms: facts.changed_ms, json }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<EurekaInstance>() + self.json.len()
    }

    fn write(&self, out: &mut String, action: Action, format: Format) {
        let json = &self.json;
        let action = action.name();
        match format {
            Format::Json => append(out, format_args!(r#"{json},"actionType":"{action}"}}"#)),
            Format::Xml => {
                let fields = serde_json::from_str(&format!(r#"{json},"actionType":"{action}"}}"#));
                let fields: Value = fields.expect("it was written as JSON");
                write_xml(out, "instance", &fields);
            }
        }
    }
}

/// Estimates the size of the response that has the `listed` instances, in bytes.
pub(super) fn estimate_bytes(
    listed: &ListedApplications,
    format: Format,
    uses_gzip: bool,
) -> usize {
    let instances =
        listed.iter().flat_map(|(_, instances)| instances).map(|(instance, _)| instance);
    if uses_gzip {
        // The values can be random, so do not count on their compression.
        return instances
            .map(|instance| instance.json.len().saturating_sub(REPEATED_JSON_BYTES))
            .sum();
    }

    let json_bytes: usize = instances.map(|instance| instance.heap_bytes()).sum();
    match format {
        Format::Json => json_bytes,
        // XML repeats each name in its closing tag.
        Format::Xml => json_bytes + json_bytes / 2,
    }
}

fn append(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("it is written to memory");
}

/// Serializes the `applications` document of a full list or a delta.
pub(super) fn render_applications(
    out: &mut BodyWriter,
    version: Zxid,
    hash: &str,
    listed: &ListedApplications,
    format: Format,
) {
    let version = version.0;
    let frame = match format {
        Format::Json => {
            let head = r#"{"applications":{"versions__delta":"#;
            let head = format!(r#"{head}"{version}","apps__hashcode":"{hash}","application":["#);
            (head, ",", "]}}")
        }
        Format::Xml => {
            let head = format!("<applications><versions__delta>{version}</versions__delta>");
            (format!("{head}<apps__hashcode>{hash}</apps__hashcode>"), "", "</applications>")
        }
    };

    write_joined(out, frame, listed, |out, (name, instances)| {
        write_application(out, name, instances, format);
    });
}

/// Writes `head`, then `items` joined by `separator`, then `tail`.
fn write_joined<T>(
    out: &mut BodyWriter,
    (head, separator, tail): (String, &str, &str),
    items: &[T],
    write: impl Fn(&mut BodyWriter, &T),
) {
    out.text.push_str(&head);
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.text.push_str(separator);
        }
        write(out, item);
        out.compress_chunk();
    }
    out.text.push_str(tail);
}

pub(super) fn render_application(
    out: &mut BodyWriter,
    name: &str,
    instances: &[(Arc<EurekaInstance>, Action)],
    format: Format,
) {
    write_wrapped(out, "application", format, |out| {
        write_application(out, name, instances, format)
    });
}

pub(super) fn render_single_instance(instance: &EurekaInstance, format: Format) -> String {
    let mut out = BodyWriter::default();
    write_wrapped(&mut out, "instance", format, |out| {
        instance.write(&mut out.text, Action::Added, format)
    });
    out.text
}

/// Calls `write`. For JSON, wraps its output in an object with the single field `name`.
fn write_wrapped(
    out: &mut BodyWriter,
    name: &str,
    format: Format,
    write: impl FnOnce(&mut BodyWriter),
) {
    if format == Format::Json {
        append(&mut out.text, format_args!(r#"{{"{name}":"#));
    }
    write(out);
    if format == Format::Json {
        out.text.push('}');
    }
}

fn write_application(
    out: &mut BodyWriter,
    name: &str,
    instances: &[(Arc<EurekaInstance>, Action)],
    format: Format,
) {
    let frame = match format {
        Format::Json => (format!(r#"{{"name":{},"instance":["#, Value::from(name)), ",", "]}"),
        Format::Xml => {
            (format!("<application><name>{}</name>", escape_xml(name)), "", "</application>")
        }
    };
    write_joined(out, frame, instances, |out, (instance, action)| {
        instance.write(&mut out.text, *action, format)
    });
}

#[cfg(test)]
mod tests {
    use roost_core::registry::Instance;

    use super::*;

    fn web(id: &str) -> EurekaInstance {
        let instance = Instance {
            metadata: [("a_b".to_owned(), "\"1\"".to_owned())].into(),
            ..Instance::new("roost", "10.0.0.5", 80).unwrap()
        };
        EurekaInstance::new(&InstanceFacts {
            service: "web",
            id,
            instance: &instance,
            is_overridden: false,
            is_unhealthy: false,
            timeout_ms: Some(90_000),
            created_ms: 5,
            changed_ms: 7,
        })
    }

    const JSON: &str = r#"{"app":"WEB","countryId":1,"dataCenterInfo":{"@class":"com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo","name":"MyOwn"},"hostName":"10.0.0.5","instanceId":"i","ipAddr":"10.0.0.5","isCoordinatingDiscoveryServer":"false","lastDirtyTimestamp":"7","lastUpdatedTimestamp":"7","leaseInfo":{"durationInSecs":90,"evictionTimestamp":0,"lastRenewalTimestamp":0,"registrationTimestamp":5,"renewalIntervalInSecs":30,"serviceUpTimestamp":0},"metadata":{"a_b":"\"1\""},"overriddenStatus":"UNKNOWN","port":{"$":80,"@enabled":"true"},"securePort":{"$":443,"@enabled":"false"},"status":"UP","vipAddress":"web","actionType":"ADDED"}"#;
    const XML: &str = "<instance><actionType>ADDED</actionType><app>WEB</app><countryId>1</countryId>\
        <dataCenterInfo class=\"com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo\"><name>MyOwn</name></dataCenterInfo>\
        <hostName>10.0.0.5</hostName><instanceId>i</instanceId><ipAddr>10.0.0.5</ipAddr>\
        <isCoordinatingDiscoveryServer>false</isCoordinatingDiscoveryServer><lastDirtyTimestamp>7</lastDirtyTimestamp>\
        <lastUpdatedTimestamp>7</lastUpdatedTimestamp><leaseInfo><durationInSecs>90</durationInSecs>\
        <evictionTimestamp>0</evictionTimestamp><lastRenewalTimestamp>0</lastRenewalTimestamp>\
        <registrationTimestamp>5</registrationTimestamp><renewalIntervalInSecs>30</renewalIntervalInSecs><serviceUpTimestamp>0</serviceUpTimestamp></leaseInfo>\
        <metadata><a__b>&quot;1&quot;</a__b></metadata><overriddenstatus>UNKNOWN</overriddenstatus>\
        <port enabled=\"true\">80</port><securePort enabled=\"false\">443</securePort><status>UP</status><vipAddress>web</vipAddress></instance>";

    #[test]
    fn both_formats_have_the_same_content() {
        let web = Arc::new(web("i"));
        assert_eq!(render_single_instance(&web, Format::Json), format!(r#"{{"instance":{JSON}}}"#));
        assert_eq!(render_single_instance(&web, Format::Xml), XML);

        let added = |count| vec![(web.clone(), Action::Added); count];
        let listed = vec![(Arc::from("A&B"), added(1)), (Arc::from("WEB"), added(2))];
        let render = |format| {
            let mut out = BodyWriter::default();
            render_applications(&mut out, Zxid(9), "UP_3_", &listed, format);
            out.text
        };
        assert_eq!(
            render(Format::Json),
            format!(
                r#"{{"applications":{{"versions__delta":"9","apps__hashcode":"UP_3_","application":[{{"name":"A&B","instance":[{JSON}]}},{{"name":"WEB","instance":[{JSON},{JSON}]}}]}}}}"#
            )
        );
        assert_eq!(
            render(Format::Xml),
            format!(
                "<applications><versions__delta>9</versions__delta><apps__hashcode>UP_3_</apps__hashcode><application>\
                 <name>A&amp;B</name>{XML}</application><application><name>WEB</name>{XML}{XML}</application></applications>"
            )
        );

        let deleted = [(web, Action::Deleted)];
        let mut out = BodyWriter::default();
        render_application(&mut out, "WEB", &deleted, Format::Json);
        let json = out.text;
        assert!(json.starts_with(r#"{"application":{"name":"WEB","instance":[{"#), "{json}");
        assert!(json.ends_with(r#","actionType":"DELETED"}]}}"#), "{json}");
    }
}
