//! Prefixes without a trailing slash, for users who may read only the directory of that name.
//!
//! Applications ask for the prefix `traefik` when they mean `traefik/`. That range also contains
//! keys such as `traefik2/a`, which a grant for `/etcd/traefik/**` does not cover. Reads and
//! watches are therefore narrowed to the directory, provided that this drops only keys that the
//! user may not read. Deletes and transactions are never narrowed, because their outcome would
//! silently differ from what the client asked for.

use roost_core::access::{Access, Grant, Right};
use roost_core::types::{AclId, Data, KeyRange};

use super::calls::EtcdClient;

impl EtcdClient {
    /// Returns the range to read or watch when the client asks for `range`.
    pub(super) fn readable_range(&self, range: KeyRange) -> KeyRange {
        let tree = self.node().local();
        if !tree.access().are_logins_required() {
            return range;
        }
        narrow(tree.access(), &self.authority, &range).unwrap_or(range)
    }
}

/// Returns the part of `range` that lies in the directory named by its prefix, if the client may
/// read all of that part and nothing else in the range.
fn narrow(access: &Access, authority: &[AclId], range: &KeyRange) -> Option<KeyRange> {
    // The end of a prefix range is the prefix with its last byte incremented. The start is the
    // prefix itself, or a later key if the client reads in pages.
    let (last, stem) = range.end.split_last()?;
    let prefix = [stem, &[last.checked_sub(1)?]].concat();
    if prefix.ends_with(b"/") || !range.key.starts_with(&prefix) {
        return None;
    }

    let first_key = [&prefix, &b"/"[..]].concat();
    let end = Data::new(&[&prefix, &b"0"[..]].concat());
    let directory =
        KeyRange { key: Data::new(&first_key), end: end.clone() }.subtree_root().ok()?;
    if !access.may_below(authority, directory.as_str(), Right::Read) {
        return None;
    }

    let whole = KeyRange { key: Data::new(&prefix), end: range.end.clone() };
    let path_prefixes = whole.path_prefixes()?;
    let mut grants = access.grants_for(authority);
    if access.may_below(authority, directory.parent_str()?, Right::Read)
        || grants.any(|(_, grant)| matches_sibling(grant, directory.as_str(), &path_prefixes))
    {
        return None;
    }

    let key = Data::new(std::cmp::max(&range.key[..], &first_key[..]));
    Some(KeyRange { key, end })
}

/// Returns whether `grant` can match a path outside `directory` that starts with one of `prefixes`,
/// which have the same parent as the directory.
fn matches_sibling(grant: &Grant, directory: &str, prefixes: &[String; 2]) -> bool {
    let Some((parent, _)) = directory.rsplit_once('/') else { return true };
    if !grant.pattern.can_match_below(parent) {
        return false;
    }

    let depth = directory.matches('/').count();
    match grant.pattern.as_str().split('/').nth(depth) {
        None | Some("*" | "**") => true,
        Some(name) => {
            let path = format!("{parent}/{name}");
            path != directory && prefixes.iter().any(|prefix| path.starts_with(prefix))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use roost_core::access::{GRANTS, LOGINS, USER_SCHEME, USERS};
    use roost_core::types::Zxid;

    use super::*;

    /// Narrows the range from `key` to `end` for a user who may read `patterns`.
    fn narrowed(patterns: &[&str], key: &str, end: &str) -> Option<[String; 2]> {
        let mut access = Access::default()
            .with_change(LOGINS, Some(br#"{"required":true}"#), Zxid(1))
            .with_change(&format!("{USERS}/ann"), Some(b"{}"), Zxid(1));
        for (index, pattern) in patterns.iter().enumerate() {
            let grant = json!({"may": "read", "pattern": pattern, "to": ["user:ann"]}).to_string();
            access =
                access.with_change(&format!("{GRANTS}/g{index}"), Some(grant.as_bytes()), Zxid(1));
        }

        let range = KeyRange { key: Data::new(key.as_bytes()), end: Data::new(end.as_bytes()) };
        let range = narrow(&access, &[AclId::new(USER_SCHEME, "ann")], &range)?;
        Some([range.key, range.end].map(|bytes| String::from_utf8(bytes.to_vec()).unwrap()))
    }

    #[test]
    fn a_prefix_is_narrowed_to_the_directory_that_the_user_may_read() {
        let patterns = ["/etcd/app/**", "/etcd/other/**", "/etcd/^/s/user/**", "/services/**"];
        assert_eq!(narrowed(&patterns, "app", "apq").unwrap(), ["app/", "app0"]);
        assert_eq!(narrowed(&patterns, "app/k\0", "apq").unwrap(), ["app/k\0", "app0"]);
        assert_eq!(narrowed(&patterns, "/s/user", "/s/uses").unwrap(), ["/s/user/", "/s/user0"]);

        for (key, end) in [("ap", "aq"), ("a", "apq"), ("app", ""), ("app", "\0")] {
            assert_eq!(narrowed(&patterns, key, end), None, "{key:?} to {end:?}");
        }
    }

    #[test]
    fn narrowing_never_drops_a_key_that_the_user_may_read() {
        for other in ["/**", "/etcd/**", "/etcd/app2/**", "/etcd/=app", "/etcd/*/=a", "/*/apps/=a"]
        {
            assert_eq!(narrowed(&["/etcd/app/**", other], "app", "apq"), None, "{other}");
        }
    }
}
