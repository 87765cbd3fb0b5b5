//! Groups clients that see the same services, so that a protocol can build one response for all of
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::access::USER_SCHEME;
use crate::identity::{guest, matches_authority, may_subscribe_to_all, superuser};
use crate::policy::{Pattern, policies_denying_subscribe};
use crate::tree::Tree;
use crate::types::AclId;

/// Everything that determines which services of a namespace a client can see.
///
/// For a given state, clients with equal visibility see the same services. Their names and
/// addresses matter only if a rule refers to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Visibility {
    /// The patterns that the client's grants allow it to read, or `None` for all paths.
    readable: Option<BTreeSet<Arc<str>>>,
    /// The client's identities that matter to access control lists.
    read_identities: BTreeSet<AclId>,
    /// The policies that deny the client a subscription to the services that they match.
    denying: BTreeSet<Arc<str>>,
}

impl Tree {
    /// Returns the visibility of a client with `authority` in `namespace`. Takes O(rules that refer
    /// to the client).
    pub fn visibility(&self, authority: &[AclId], namespace: &str) -> Visibility {
        let covers_services = |pattern: &Pattern| {
            if let Some(services) = pattern.services() {
                return services.matches_namespace(namespace);
            }
            if !namespace.is_empty() {
                return pattern.can_match_below(&format!("/ns/{namespace}"));
            }
            self.policies().service_roots().any(|root| pattern.can_match_below(&root))
        };

        let readable = self.access().readable_patterns(authority, covers_services);
        Visibility {
            readable: readable.map(|patterns| patterns.into_iter().map(Arc::from).collect()),
            read_identities: self.read_identities(authority),
            denying: policies_denying_subscribe(self.policies(), authority).cloned().collect(),
        }
    }

    /// Returns those of a client's identities and networks that affect what it may read. Two
    /// clients with the same result can read the same znodes.
    ///
    /// Takes O(identities · log lists + networks in lists).
    pub fn read_identities(&self, authority: &[AclId]) -> BTreeSet<AclId> {
        // The superuser can also read a list that names no reader.
        if may_subscribe_to_all(authority) {
            return BTreeSet::from([superuser()]);
        }
        let readers = &self.store.acls().readers;
        if readers.is_empty() {
            return BTreeSet::new();
        }

        let first = AclId::new("ip", "");
        let networks = readers.range(first..).map(|(id, _)| id).take_while(|id| id.scheme == "ip");
        let networks = networks.filter(|network| matches_authority(network, authority));
        let identities = authority.iter().filter(|id| readers.contains_key(*id) || **id == guest());
        identities.chain(networks).cloned().collect()
    }

    /// Returns whether an access control list names both `digest` and the user `name`, as
    /// `CREATOR_ALL_ACL` does after a login with a password. Takes O(entries of distinct lists).
    pub fn has_acl_of_login(&self, name: &str, digest: &AclId) -> bool {
        let user = AclId::new(USER_SCHEME, name);
        self.store.acls().lists.keys().any(|list| {
            [digest, &user].into_iter().all(|id| list.iter().any(|rule| rule.id == *id))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{GRANTS, LOGINS, USERS};
    use crate::identity::superuser;
    use crate::types::{Data, Outcome, SessionId, Txn, TxnTime, ZnodePath};

    fn put(tree: &mut Tree, path: &str, data: &str) {
        for op in tree.put_ops(&ZnodePath::parse(path).unwrap(), Data::new(data.as_bytes())) {
            let txn = Txn::new(SessionId::NONE, vec![superuser()], op);
            let outcome = tree.apply(TxnTime::default(), &txn);
            let succeeded = matches!(&outcome, Outcome::Applied(applied) if applied.result.is_ok());
            assert!(succeeded, "{path}: {outcome:?}");
        }
    }

    fn grant(tree: &mut Tree, name: &str, pattern: &str, to: &str) {
        let data = format!(r#"{{"may":"write","pattern":"{pattern}","to":["{to}"]}}"#);
        put(tree, &format!("{GRANTS}/{name}"), &data);
    }

    #[test]
    fn users_share_a_visibility_unless_a_service_rule_distinguishes_them() {
        let mut tree = Tree::new();
        for (name, own) in
            [("ann", "/config/ann/**"), ("bob", "/config/bob/**"), ("eve", "/ns/x/**")]
        {
            put(&mut tree, &format!("{USERS}/{name}"), "{}");
            grant(&mut tree, name, own, &format!("user:{name}"));
        }
        grant(&mut tree, "all", "/services/**", "anyone");
        put(&mut tree, LOGINS, r#"{"required":true}"#);

        let visibilities = |tree: &Tree| {
            [("ann", "10.0.0.1"), ("bob", "10.0.0.2"), ("eve", "11.0.0.3")].map(
                |(name, address)| {
                    tree.visibility(&[AclId::new("ip", address), AclId::new("sasl", name)], "")
                },
            )
        };
        let [ann, bob, eve] = visibilities(&tree);
        assert!(ann == bob && bob == eve, "{ann:?} {bob:?} {eve:?}");

        let mut with_policy = tree.clone();
        let rule = r#""allow":[{"what":"subscribe","who":["10.0.0.0/8"]}]"#;
        let policy =
            format!(r#"{{"set_by":"a","reason":"b","pattern":"/services/web/**",{rule}}}"#);
        put(&mut with_policy, "/roost/policies/admission/web", &policy);
        let [ann, bob, eve] = visibilities(&with_policy);
        assert!(ann == bob && bob != eve, "{ann:?} {bob:?} {eve:?}");

        grant(&mut tree, "more", "/dubbo/shop/**", "user:bob");
        let [ann, bob, eve] = visibilities(&tree);
        assert!(ann != bob && ann == eve, "{ann:?} {bob:?} {eve:?}");
    }
}
