//! Removes the secrets from a state.
//!
//! | Secret | Replacement |
//! |---|---|
//! | Session passwords | [`NO_PASSWORD`], which makes the session unusable |
//! | Users and their credentials, under [`USERS`] | None |
//! | Password hashes in access control lists | [`NO_HASH`], so the entry still names the user but matches nobody |
//!
//! The data of other znodes is not treated as secret, regardless of its permissions.

use std::collections::HashMap;

use crate::tree::Tree;
use crate::tree::etcd::watch_history::HistoryKind;
use crate::types::{Acl, AclList, Password, SessionId, ZnodePath};

/// The subtree that holds users and their credentials.
const USERS: &str = "/roost/access";
/// The placeholder for a session password that has been removed.
pub(in crate::tree) const NO_PASSWORD: Password = [0; 16];
/// The placeholder for a password hash that has been removed. It is too short to match a real hash.
const NO_HASH: &str = "removed";

impl Tree {
    /// Returns the same state with its secrets removed. Takes O(size of the state).
    pub fn without_secrets(mut self) -> Tree {
        let ids: Vec<SessionId> = self.store.sessions().keys().copied().collect();
        for id in ids {
            self.store.update_session(id, |session| session.password = NO_PASSWORD);
        }

        self.unlink_all(self.paths_below(USERS));

        // These lists can contain password hashes too, and a restore discards them anyway.
        self.watch_history.clear(HistoryKind::DeletedAcls);

        // Rewrite each distinct access control list once, then update the znodes that use it.
        let with_hashes =
            self.store.acls().lists.keys().filter(|acl| acl.iter().any(has_password_hash));
        let replaced: HashMap<AclList, Vec<Acl>> =
            with_hashes.map(|acl| (AclList::clone(acl), without_hashes(acl))).collect();
        if replaced.is_empty() {
            return self;
        }

        let affected = self
            .subtree("/")
            .filter_map(|(path, znode)| Some((path.clone(), replaced.get(znode.acl())?)));
        let affected: Vec<(ZnodePath, &Vec<Acl>)> = affected.collect();
        for (path, rules) in affected {
            self.store.redact_acl(&path, rules.clone());
        }

        self
    }
}

fn has_password_hash(rule: &Acl) -> bool {
    rule.id.scheme == "digest"
}

fn without_hashes(acl: &[Acl]) -> Vec<Acl> {
    let mut rules: Vec<Acl> = Vec::with_capacity(acl.len());
    for rule in acl {
        let mut rule = rule.clone();
        if has_password_hash(&rule) {
            let name = rule.id.id.split(':').next().unwrap_or_default();
            rule.id.id = format!("{name}:{NO_HASH}");
        }

        // Two entries for the same user with different passwords become equal.
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Lifetime, Loader, SnapshotWriter};
    use crate::types::{AclId, Data, Perms};

    const PASSWORD: &[u8; 16] = b"own password 123";

    fn put(tree: &mut Tree, path: &str, data: &str, rules: &[(&str, &str)]) {
        let rule =
            |(scheme, id): &(&str, &str)| Acl { perms: Perms::READ, id: AclId::new(scheme, id) };
        let acl = rules.iter().map(rule).collect();
        let data = Some(Data::new(data.as_bytes()));
        tree.create_znode(&ZnodePath::parse(path).unwrap(), data, acl, Lifetime::Persistent);
    }

    #[test]
    fn no_secret_remains_and_the_result_can_be_loaded() {
        let mut tree = Tree::new();
        tree.open_session(1, 1_000, *PASSWORD, None).unwrap();
        let ann = [("digest", "ann:firsthash"), ("digest", "ann:secondhash"), ("ip", "10.0.0.1")];
        put(&mut tree, "/a", "data", &ann);
        put(&mut tree, "/roost", "", &[]);
        put(&mut tree, USERS, "", &[]);
        put(&mut tree, "/roost/access/users", "", &[]);
        put(&mut tree, "/roost/access/users/ann", "argonhash", &[("x509", "nobody")]);

        let secrets = [&PASSWORD[..], b"firsthash", b"secondhash", b"argonhash"];
        let found = |tree: &Tree| {
            let mut writer = SnapshotWriter::new(tree.clone());
            let mut bytes = Vec::new();
            while let Some(chunk) = writer.next_chunk() {
                bytes.extend(chunk);
            }
            let has = |secret: &[u8]| bytes.windows(secret.len()).any(|part| part == secret);
            (secrets.map(has), bytes)
        };
        assert_eq!(found(&tree).0, [true; 4]);

        let tree = tree.without_secrets();
        let (found, bytes) = found(&tree);
        assert_eq!(found, [false; 4]);

        let mut loader = Loader::default();
        loader.feed(&bytes).unwrap();
        assert_eq!(loader.into_tree().unwrap().digest(), tree.recomputed_digest());

        let names: Vec<String> =
            tree.get("/a").unwrap().acl().iter().map(|rule| rule.id.id.clone()).collect();
        assert_eq!(names, ["ann:removed", "10.0.0.1"]);
        assert_eq!(tree.get(USERS).unwrap().num_children(), 0);
        assert_eq!(
            (tree.store.acls().lists.len(), tree.session_count()),
            (2, 1),
            "including that of the built-in one"
        );
    }
}
