//! Maps an HTTP method and path to a Eureka operation.

use std::borrow::Cow;
use std::ops::Range;

use percent_encoding::percent_decode_str;

/// A read operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Query {
    All,
    Delta,
    /// One application, by its uppercase name.
    App(String),
    /// One instance by ID, in the given application or in any.
    Instance(Option<String>, String),
    /// The instances with this VIP address.
    Vip(String),
    /// The instances with this secure VIP address.
    SecureVip(String),
}

/// An operation of the Eureka API. Those on an instance carry the application name and the instance
/// ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EurekaOperation {
    Read(Query),
    Register(String),
    Renew(String, String),
    Cancel(String, String),
    SetStatus(String, String),
    ClearStatus(String, String),
    SetMetadata(String, String),
}

/// Why a request matches no operation: its path is unknown, or does not support its method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteError {
    Path,
    Method,
}

/// Routes a request. Every path starts with `/eureka/` or `/eureka/v2/`, and may end with a slash.
pub(super) fn route_request(method: &str, path: &str) -> Result<EurekaOperation, RouteError> {
    let segments =
        path.trim_matches('/').split('/').map(|segment| percent_decode_str(segment).decode_utf8());
    let segments: Vec<Cow<'_, str>> =
        segments.collect::<Result<_, _>>().map_err(|_| RouteError::Path)?;
    let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();

    let segments = match segments.as_slice() {
        ["eureka", "v2", rest @ ..] | ["eureka", rest @ ..] => rest,
        _ => return Err(RouteError::Path),
    };
    let id = unescaped_id(segments, path.ends_with('/'));
    let joined;
    let segments = match &id {
        Some((range, id)) => {
            joined = [&segments[..range.start], &[id.as_str()], &segments[range.end..]].concat();
            joined.as_slice()
        }
        None => segments,
    };
    if segments.iter().any(|segment| segment.is_empty()) {
        return Err(RouteError::Path);
    }

    let app = |name: &str| name.to_uppercase();
    let owned = |id: &str| id.to_owned();
    let method = if method == "HEAD" { "GET" } else { method };
    Ok(match (method, segments) {
        ("GET", ["apps"]) => EurekaOperation::Read(Query::All),
        ("GET", ["apps", "delta"]) => EurekaOperation::Read(Query::Delta),
        ("GET", ["apps", name]) => EurekaOperation::Read(Query::App(app(name))),
        ("GET", ["apps", name, id]) => {
            EurekaOperation::Read(Query::Instance(Some(app(name)), owned(id)))
        }
        ("GET", ["instances", id]) => EurekaOperation::Read(Query::Instance(None, owned(id))),
        ("GET", ["vips", vip]) => EurekaOperation::Read(Query::Vip(owned(vip))),
        ("GET", ["svips", vip]) => EurekaOperation::Read(Query::SecureVip(owned(vip))),
        ("POST", ["apps", name]) => EurekaOperation::Register(app(name)),
        ("PUT", ["apps", name, id]) => EurekaOperation::Renew(app(name), owned(id)),
        ("DELETE", ["apps", name, id]) => EurekaOperation::Cancel(app(name), owned(id)),
        ("PUT", ["apps", name, id, "status"]) => EurekaOperation::SetStatus(app(name), owned(id)),
        ("DELETE", ["apps", name, id, "status"]) => {
            EurekaOperation::ClearStatus(app(name), owned(id))
        }
        ("PUT", ["apps", name, id, "metadata"]) => {
            EurekaOperation::SetMetadata(app(name), owned(id))
        }

        // The path exists, but does not support this method.
        (
            _,
            ["apps"]
            | ["apps", _]
            | ["apps", _, _]
            | ["apps", _, _, "status" | "metadata"]
            | ["instances" | "vips" | "svips", _],
        ) => return Err(RouteError::Method),
        _ => return Err(RouteError::Path),
    })
}

/// Returns the position and the text of an instance ID that takes up several `segments`.
///
/// Some applications use their URL as the ID, and py_eureka_client does not escape its slashes. If
/// such an ID ends the path, a final slash belongs to it.
fn unescaped_id(segments: &[&str], ends_with_slash: bool) -> Option<(Range<usize>, String)> {
    let range = match segments {
        ["apps", _, _, .., "status" | "metadata"] => 2..segments.len() - 1,
        ["apps", _, ..] => 2..segments.len(),
        ["instances", ..] => 1..segments.len(),
        _ => return None,
    };
    if range.len() < 2 {
        return None;
    }

    let mut id = segments[range.clone()].join("/");
    if ends_with_slash && range.end == segments.len() {
        id.push('/');
    }
    Some((range, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_the_urls_of_all_clients() {
        let s = str::to_owned;
        let renew = EurekaOperation::Renew(s("SHOP"), s("h1:shop:8080"));
        for (method, path, expected) in [
            ("GET", "/eureka/apps/", EurekaOperation::Read(Query::All)),
            ("GET", "/eureka/apps", EurekaOperation::Read(Query::All)),
            ("GET", "/eureka/v2/apps/", EurekaOperation::Read(Query::All)),
            ("GET", "/eureka/apps/delta", EurekaOperation::Read(Query::Delta)),
            ("HEAD", "/eureka/apps/shop", EurekaOperation::Read(Query::App(s("SHOP")))),
            (
                "GET",
                "/eureka/apps/SHOP/i%201",
                EurekaOperation::Read(Query::Instance(Some(s("SHOP")), s("i 1"))),
            ),
            ("GET", "/eureka/instances/i", EurekaOperation::Read(Query::Instance(None, s("i")))),
            ("GET", "/eureka/vips/shop", EurekaOperation::Read(Query::Vip(s("shop")))),
            ("GET", "/eureka/svips/shop", EurekaOperation::Read(Query::SecureVip(s("shop")))),
            ("POST", "/eureka/v2/apps/shop", EurekaOperation::Register(s("SHOP"))),
            ("PUT", "/eureka/apps/SHOP/h1:shop:8080", renew.clone()),
            ("PUT", "/eureka/apps/SHOP/h1%3Ashop%3A8080", renew),
            ("DELETE", "/eureka/apps/SHOP/i", EurekaOperation::Cancel(s("SHOP"), s("i"))),
            ("PUT", "/eureka/apps/SHOP/i/status", EurekaOperation::SetStatus(s("SHOP"), s("i"))),
            (
                "DELETE",
                "/eureka/apps/SHOP/i/status",
                EurekaOperation::ClearStatus(s("SHOP"), s("i")),
            ),
            (
                "PUT",
                "/eureka/apps/SHOP/i/metadata",
                EurekaOperation::SetMetadata(s("SHOP"), s("i")),
            ),
        ] {
            assert_eq!(route_request(method, path), Ok(expected), "{method} {path}");
        }
    }

    #[test]
    fn an_instance_id_may_contain_unescaped_slashes() {
        for id in ["a/b", "http://h1:8080", "http://h1:8080/", "http://h1:8080/status/x"] {
            let route =
                |method, suffix| route_request(method, &format!("/eureka/apps/A/{id}{suffix}"));
            let (app, id) = (|| "A".to_owned(), || id.to_owned());
            assert_eq!(route("PUT", ""), Ok(EurekaOperation::Renew(app(), id())));
            assert_eq!(route("DELETE", ""), Ok(EurekaOperation::Cancel(app(), id())));
            assert_eq!(route("PUT", "/status"), Ok(EurekaOperation::SetStatus(app(), id())));

            let read = route_request("GET", &format!("/eureka/instances/{}", id()));
            assert_eq!(read, Ok(EurekaOperation::Read(Query::Instance(None, id()))));
        }
    }

    #[test]
    fn other_urls_are_unknown() {
        for path in [
            "/",
            "/apps",
            "/eureka",
            "/eureka/",
            "/eureka/apps//i",
            "/eureka/apps/%ff",
            "/eureka/asg/a/status",
            "/eureka/peerreplication/batch",
            "/eureka/vips/a/b",
        ] {
            assert_eq!(route_request("GET", path), Err(RouteError::Path), "{path}");
        }

        for (method, path) in [
            ("POST", "/eureka/apps"),
            ("PATCH", "/eureka/apps/a/b"),
            ("GET", "/eureka/apps/a/b/status"),
        ] {
            assert_eq!(route_request(method, path), Err(RouteError::Method), "{path}");
        }
    }
}
