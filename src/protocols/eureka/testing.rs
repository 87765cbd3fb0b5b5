//! Properties that the responses to every request must have. The `eureka` fuzz target includes this
//! file and its dependencies.

use std::sync::Arc;

use roost_core::registry::Instance;

use super::body::BodyWriter;
use super::format::{Format, parse_instance, scalar_text};
use super::instance::{InstanceFacts, parse_registration};
use super::page::{self, Action, EurekaInstance};
use super::request::route_request;

/// Checks one request, given as the URL, a newline, and the body.
pub(super) fn check(request: &[u8]) {
    let end = request.iter().position(|byte| *byte == b'\n').unwrap_or(request.len());
    let (url, body) = request.split_at(end);
    if let Ok(url) = std::str::from_utf8(url) {
        let path = url.split('?').next().unwrap_or_default();
        for method in ["GET", "PUT"] {
            // This only checks that parsing does not panic.
            drop(route_request(method, path));
        }
    }

    let Some(listed) = registered(body) else { return };
    let [json, xml] =
        [Format::Json, Format::Xml].map(|format| page::render_single_instance(&listed, format));
    // A single malformed instance would make the whole response unreadable for every client.
    parse_instance(xml.as_bytes()).unwrap_or_else(|err| panic!("{err}: {xml}"));
    let reparsed = registered(json.as_bytes()).unwrap_or_else(|| panic!("rejected: {json}"));
    assert_eq!(
        page::render_single_instance(&reparsed, Format::Json),
        json,
        "a copy differs from its original"
    );

    let mut out = BodyWriter::default();
    page::render_application(&mut out, "A", &[(Arc::new(listed), Action::Deleted)], Format::Xml);
    let deleted = out.text;
    assert!(deleted.contains("<actionType>DELETED</actionType>"), "{deleted}");
}

/// Returns the instance that other clients would see after the registration in `body`, or `None` if
/// it is invalid.
fn registered(body: &[u8]) -> Option<EurekaInstance> {
    let fields = parse_instance(body).ok()?;
    let app = scalar_text(fields.get("app")?).into_owned();
    let (registration, timeout_ms) = parse_registration(app.trim(), &fields).ok()?;

    let instance = Instance {
        status: registration.status?,
        metadata: registration.metadata,
        ..Instance::new("roost", &registration.host, registration.port).ok()?
    };
    Some(EurekaInstance::new(&InstanceFacts {
        service: &registration.service?,
        id: &registration.id?,
        instance: &instance,
        is_overridden: false,
        is_unhealthy: false,
        timeout_ms: Some(timeout_ms),
        created_ms: 5,
        changed_ms: 7,
    }))
}
