//! Removes the names that a reader may not know from the descriptions of other clients' requests.
//!
//! `roost top` and `roost doctor` show requests such as `GET /v1/services/web` or `set /config/db`.
//! In an open cluster anyone may run them, but access control lists can still hide names. A name
//! is only kept if it is known to be visible, so a new route cannot reveal anything.

use crate::identity::is_super;
use crate::tree::Tree;
use crate::types::{AclId, ZnodePath};

/// Stands for the part of a request that is not shown.
const OMITTED: &str = "...";
/// The routes that are followed by the path of a znode.
const ZNODE_ROUTES: [&str; 4] = ["/v1/znodes", "/v1/children", "/v1/acl", "/v1/watchers"];
/// The URLs that begin with more than two fixed segments, with the number of those.
const LONG_ROUTES: [(&str, usize); 6] = [
    ("/v1/agent/", 4),
    ("/v1/catalog/", 3),
    ("/v1/health/", 3),
    ("/eureka/v2/", 3),
    ("/nacos/", 6),
    ("/v3/", 4),
];

/// Returns the description of `request` that the client with `authority` may see.
pub fn redact_request(tree: &Tree, authority: &[AclId], request: &str) -> String {
    if is_super(authority) {
        return request.to_owned();
    }

    // A parent that is gone may have had a restricted list.
    let is_visible = |path: &ZnodePath| {
        path.parent_str().is_none_or(|parent| tree.get(parent).is_some())
            && tree.is_discoverable(path, authority)
            && tree.discloses(path, authority)
    };
    let keep_if_visible = |shown: &str, path: Option<ZnodePath>| match path {
        Some(path) if is_visible(&path) => request.to_owned(),
        _ => format!("{shown}{OMITTED}"),
    };

    if let Some(key) = request.strip_prefix("put ") {
        return keep_if_visible("put ", ZnodePath::from_key(key.as_bytes()).ok());
    }
    let Some(start) = request.find('/') else { return request.to_owned() };
    let (action, target) = request.split_at(start);

    // Only the methods of HTTP are in upper case.
    if !action.starts_with(|c: char| c.is_ascii_uppercase()) {
        return keep_if_visible(action, ZnodePath::parse(target).ok());
    }
    if let Some((route, path)) = requested_znode(target) {
        return keep_if_visible(&format!("{action}{route}/"), path);
    }

    let is_visible_service = |name: &str| {
        // Eureka clients send names in upper case.
        let names = [name.to_owned(), name.to_lowercase()];
        let lists = names.iter().map(|name| tree.services().lists("", name));
        lists.filter(|lists| !lists.is_empty()).any(|lists| lists.iter().all(is_visible))
    };
    format!("{action}{}", redact_url(target, is_visible_service))
}

/// If `url` names a znode or a Consul key, returns its route, and its path if that is valid.
fn requested_znode(url: &str) -> Option<(&'static str, Option<ZnodePath>)> {
    let rest_after = |route: &str| url.strip_prefix(route)?.strip_prefix('/');
    // An escaped path would not match the znode whose list restricts it.
    let is_plain = !url.contains('%');

    if let Some(key) = rest_after("/v1/kv").filter(|key| !key.is_empty()) {
        return Some(("/v1/kv", ZnodePath::from_consul_key(key).ok().filter(|_| is_plain)));
    }
    ZNODE_ROUTES.into_iter().find_map(|route| {
        let path = format!("/{}", rest_after(route)?.trim_end_matches('/'));
        Some((route, ZnodePath::parse(&path).ok().filter(|_| is_plain)))
    })
}

/// Keeps the fixed segments of `url`, and the next one if it names a visible service.
fn redact_url(url: &str, is_visible_service: impl Fn(&str) -> bool) -> String {
    let long_route = LONG_ROUTES.iter().find(|(prefix, _)| url.starts_with(prefix));
    let fixed = long_route.map_or(2, |(_, count)| *count);

    // The leading slash yields an empty first segment.
    let segments: Vec<&str> = url.split('/').collect();
    let names_service = segments.get(1 + fixed).is_some_and(|name| is_visible_service(name));
    let kept = 1 + fixed + usize::from(names_service);

    if segments.iter().skip(kept).all(|segment| segment.is_empty()) {
        return url.to_owned();
    }
    format!("{}/{OMITTED}", segments[..kept].join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::superuser;
    use crate::tree::testing::apply_op;
    use crate::types::{Acl, CreateMode, Op, Perms, SessionId};

    #[test]
    fn only_names_that_are_known_to_be_visible_are_kept() {
        let mut tree = Tree::new();
        for path in ["/services/web/providers", "/services/vault/providers", "/private/keys"] {
            let path = ZnodePath::parse(path).unwrap();
            let ops = tree.create_ops(&path, None, CreateMode::Persistent);
            apply_op(&mut tree, SessionId::NONE, Op::Multi(ops)).unwrap();
        }
        for path in ["/services/vault", "/private"] {
            let (path, acl) = (ZnodePath::parse(path).unwrap(), vec![Acl::everyone(Perms::CREATE)]);
            apply_op(&mut tree, SessionId::NONE, Op::SetAcl { path, acl, aversion: None }).unwrap();
        }

        for request in [
            "GET /v1/services",
            "GET /v1/services/web",
            "GET /v1/health/service/web",
            "GET /eureka/apps/WEB",
            "GET /v1/znodes/services/web",
            "PUT /v1/agent/service/register",
            "POST /etcdserverpb.KV/Range",
            "create in /services/web/providers",
            "open a session",
        ] {
            assert_eq!(redact_request(&tree, &[], request), request);
        }

        for (request, redacted) in [
            ("GET /v1/services/vault", "GET /v1/services/..."),
            ("GET /v1/health/service/vault", "GET /v1/health/service/..."),
            ("PUT /eureka/apps/WEB/web-1", "PUT /eureka/apps/WEB/..."),
            ("PUT /v1/agent/check/pass/service:vault-1", "PUT /v1/agent/check/pass/..."),
            ("GET /v1/znodes/private/keys", "GET /v1/znodes/..."),
            ("GET /v1/znodes/priv%61te/keys", "GET /v1/znodes/..."),
            ("GET /v1/children/deleted/keys", "GET /v1/children/..."),
            ("GET /v1/new-route/private/keys", "GET /v1/new-route/..."),
            ("getData /private/keys", "getData ..."),
        ] {
            assert_eq!(redact_request(&tree, &[], request), redacted);
            assert_eq!(redact_request(&tree, &[superuser()], request), request);
        }
    }
}
