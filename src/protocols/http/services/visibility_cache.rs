//! Remembers what the client of a [stream](super::stream) can see, which decides with whom it
//! shares its events. Evaluating its grants for each event would cost as much as encoding the
//! event.

use std::collections::BTreeSet;

use roost_core::tree::Tree;
use roost_core::types::{AclId, Zxid, hash};

/// The [visibility](Tree::visibility) of one client, in the namespace that was last asked for.
#[derive(Default)]
pub(super) struct VisibilityCache(Option<CachedVisibility>);

struct CachedVisibility {
    namespace: String,
    last_rule_change: Zxid,
    /// These change without a record when a znode is created with a new access control list.
    read_identities: BTreeSet<AclId>,
    hash: u64,
}

impl VisibilityCache {
    /// Returns a hash of the visibility in `namespace`. `authority` must be the same in every call.
    pub(super) fn get(&mut self, tree: &Tree, authority: &[AclId], namespace: &str) -> u64 {
        let last_rule_change = tree.last_rule_change();
        let read_identities = tree.read_identities(authority);

        self.0.take_if(|cached| {
            cached.last_rule_change != last_rule_change
                || cached.read_identities != read_identities
                || cached.namespace != namespace
        });
        let cached = self.0.get_or_insert_with(|| CachedVisibility {
            namespace: namespace.to_owned(),
            last_rule_change,
            read_identities,
            hash: hash(&tree.visibility(authority, namespace)),
        });
        cached.hash
    }

    /// Forgets the visibility. Call this when the layouts have changed, or changes were skipped.
    pub(super) fn clear(&mut self) {
        self.0 = None;
    }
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
        let mut assert_is_new_and_current = |tree: &Tree, namespace: &str| {
            let cached = cache.get(tree, &ann, namespace);
            assert_eq!(cached, hash(&tree.visibility(&ann, namespace)));
            assert!(seen.insert(cached), "step {} has changed nothing", seen.len());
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
            assert_is_new_and_current(&tree, "");
        }

        let mut private = create("/private", "");
        if let Op::Create { acl, .. } = &mut private {
            acl.push(Acl { perms: Perms::ALL, id: ann[0].clone() });
        }
        apply(&mut tree, SessionId::NONE, private);
        assert_is_new_and_current(&tree, "");
        assert_is_new_and_current(&tree, "other");
    }
}
