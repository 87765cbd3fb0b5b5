//! Remembers what the client of a [stream](super::stream) can see, which decides with whom it
//! shares its events. Evaluating its grants for each event would cost as much as encoding the
//! event.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::identity::is_super;
use roost_core::policy::Kind;
use roost_core::registry::ServicePattern;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Zxid, hash};

use crate::services::discovery::Selection;

/// What one client can see of each of its services.
#[derive(Default)]
pub(super) struct VisibilityCache(Option<CachedVisibility>);

struct CachedVisibility {
    last_rule_change: Zxid,
    /// These change without a record when a znode is created with a new access control list.
    read_identities: BTreeSet<AclId>,
    hashes: Vec<u64>,
}

impl VisibilityCache {
    /// Returns a hash for each of `services`. Clients with the same hash get the same events about
    /// that service. `authority` and `services` must be the same in every call.
    pub(super) fn get<'a>(
        &mut self,
        tree: &Tree,
        authority: &[AclId],
        services: impl Iterator<Item = &'a Selection>,
    ) -> &[u64] {
        let last_rule_change = tree.last_rule_change();
        let read_identities = tree.read_identities(authority);

        self.0.take_if(|cached| {
            cached.last_rule_change != last_rule_change || cached.read_identities != read_identities
        });
        let cached = self.0.get_or_insert_with(|| CachedVisibility {
            last_rule_change,
            read_identities,
            hashes: visibility_hashes(tree, authority, services),
        });
        &cached.hashes
    }

    /// Forgets the visibility. Call this when the layouts have changed, or changes were skipped.
    pub(super) fn clear(&mut self) {
        self.0 = None;
    }
}

fn visibility_hashes<'a>(
    tree: &Tree,
    authority: &[AclId],
    services: impl Iterator<Item = &'a Selection>,
) -> Vec<u64> {
    let granted = fully_granted_names(tree, authority);
    let mut by_namespace = BTreeMap::new();

    let hashes = services.map(|Selection { namespace, service, applications, .. }| {
        let is_granted = |name: &String| granted.iter().any(|it| it.matches(namespace, name));
        if is_granted(service) && applications.iter().all(is_granted) {
            // Other grants can add nothing. A policy can only deny the whole subscription, which
            // each stream checks for itself.
            return hash(&("granted by name", tree.read_identities(authority)));
        }

        let of_namespace = || hash(&tree.visibility(authority, namespace));
        *by_namespace.entry(namespace).or_insert_with(of_namespace)
    });
    hashes.collect()
}

/// Returns names of services in which only an access control list can hide anything from a client.
fn fully_granted_names<'a>(tree: &'a Tree, authority: &'a [AclId]) -> Vec<&'a ServicePattern> {
    // With a custom layout, an entry of one service can be a list of another, and needs its grant.
    let has_custom_layouts = !tree.policies().has_none(Kind::Layout);
    if has_custom_layouts || !tree.access().are_logins_required() || is_super(authority) {
        return Vec::new();
    }

    // Every right includes reading.
    let grants = tree.access().grants_for(authority);
    grants.filter_map(|(_, grant)| grant.pattern.services()).collect()
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{apply, create, put};
    use roost_core::access::{GRANTS, LOGINS, USERS};
    use roost_core::types::{Acl, Op, Perms, SessionId};

    use super::*;

    #[test]
    fn follows_grants_policies_new_acls_and_the_namespace() {
        let ann = [AclId::new("ip", "11.0.0.1"), AclId::new("sasl", "ann")];
        let mut cache = VisibilityCache::default();
        let mut seen = BTreeSet::new();
        let services = ["", "other"].map(|namespace| Selection::new(namespace, "web"));
        let mut assert_is_new_and_current = |tree: &Tree| {
            let cached = cache.get(tree, &ann, services.iter());
            assert_eq!(
                cached,
                ["", "other"].map(|namespace| hash(&tree.visibility(&ann, namespace)))
            );
            assert!(seen.insert(cached[0]), "step {} has changed nothing", seen.len());
        };

        let mut tree = Tree::new();
        for (path, data) in [
            (format!("{USERS}/ann"), "{}"),
            (LOGINS.to_owned(), r#"{"required":true}"#),
            (
                format!("{GRANTS}/a"),
                r#"{"may":"write","pattern":"/services/**","to":["user:ann"]}"#,
            ),
            (
                "/roost/policies/admission/web".to_owned(),
                r#"{"set_by":"a","reason":"b","pattern":"/services/web/**",
                    "allow":[{"what":"subscribe","who":["10.0.0.0/8"]}]}"#,
            ),
        ] {
            put(&mut tree, SessionId::NONE, &path, data);
            assert_is_new_and_current(&tree);
        }

        let mut private = create("/private", "");
        if let Op::Create { acl, .. } = &mut private {
            acl.push(Acl { perms: Perms::ALL, id: ann[0].clone() });
        }
        apply(&mut tree, SessionId::NONE, private);
        assert_is_new_and_current(&tree);
    }

    #[test]
    fn teams_share_exactly_the_services_that_both_may_read_in_full() {
        let mut tree = Tree::new().with_all_features();
        for (user, patterns) in [
            ("ann", ["service:web", "service:shop"]),
            ("bob", ["service:web", "/services/shop/providers"]),
        ] {
            put(&mut tree, SessionId::NONE, &format!("{USERS}/{user}"), "{}");
            for (number, pattern) in patterns.iter().enumerate() {
                let grant =
                    format!(r#"{{"may":"follow","pattern":"{pattern}","to":["user:{user}"]}}"#);
                put(&mut tree, SessionId::NONE, &format!("{GRANTS}/{user}{number}"), &grant);
            }
        }
        put(&mut tree, SessionId::NONE, LOGINS, r#"{"required":true}"#);

        let is_shared = |tree: &Tree, service: &Selection| {
            let [ann, bob] = ["ann", "bob"].map(|user| {
                visibility_hashes(tree, &[AclId::new("sasl", user)], [service].into_iter())
            });
            ann == bob
        };
        let web = Selection::new("", "web");
        let provided_by_shop = Selection { applications: vec!["shop".to_owned()], ..web.clone() };
        assert!(is_shared(&tree, &web));
        assert!(!is_shared(&tree, &Selection::new("", "shop")));
        assert!(!is_shared(&tree, &provided_by_shop));

        let mut private = create("/private", "");
        if let Op::Create { acl, .. } = &mut private {
            *acl = vec![Acl { perms: Perms::ALL, id: AclId::new("sasl", "ann") }];
        }
        apply(&mut tree, SessionId::NONE, private);
        assert!(!is_shared(&tree, &web));
    }
}
