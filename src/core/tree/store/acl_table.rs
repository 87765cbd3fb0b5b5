//! Interns the access control lists of all znodes, so that each distinct list is stored once.

use std::sync::Arc;

use imbl::OrdMap;

use crate::identity::permits;
use crate::types::{Acl, AclId, AclList, Perms};

/// The memory that an entry of an access control list takes in addition to its strings, in bytes.
const ACL_ENTRY_OVERHEAD_BYTES: usize = 192;

/// The access control lists in use, with reference counts.
#[derive(Clone, Debug, Default)]
pub(in crate::tree) struct AclTable {
    /// The number of znodes that use each list.
    pub(in crate::tree) lists: OrdMap<AclList, u64>,
    /// The identities that have read access to a list that is not world-readable, with the number
    /// of entries that grant it.
    pub(in crate::tree) readers: OrdMap<AclId, u64>,
    /// The approximate memory for the lists and their readers.
    pub(in crate::tree) bytes: u64,
}

/// Returns the shared list for `rules` and increments its reference count. The empty list is not
/// counted.
pub(super) fn intern(acls: &mut AclTable, rules: Vec<Acl>) -> AclList {
    if rules.is_empty() {
        return AclList::default();
    }

    let shared = match acls.lists.get_key_value(rules.as_slice()) {
        Some((list, _)) => Arc::clone(list),
        None => {
            for id in readers(&rules) {
                *acls.readers.entry(id.clone()).or_insert(0) += 1;
            }
            acls.bytes += acl_bytes(&rules);
            Arc::from(rules)
        }
    };

    *acls.lists.entry(Arc::clone(&shared)).or_insert(0) += 1;
    shared
}

/// Decrements the reference count of `list`, and removes the list when the count reaches zero.
pub(super) fn release(acls: &mut AclTable, list: &AclList) {
    let Some(ref_count) = acls.lists.get_mut(list) else { return };
    *ref_count -= 1;
    if *ref_count > 0 {
        return;
    }

    acls.lists.remove(list);
    acls.bytes -= acl_bytes(list);
    for id in readers(list) {
        if let Some(entries) = acls.readers.get_mut(id) {
            *entries -= 1;
            if *entries == 0 {
                acls.readers.remove(id);
            }
        }
    }
}

/// Returns the memory that an access control list takes. The index of readers copies its strings.
pub(in crate::tree) fn acl_bytes(list: &[Acl]) -> u64 {
    let entry_bytes =
        |entry: &Acl| ACL_ENTRY_OVERHEAD_BYTES + 2 * (entry.id.scheme.len() + entry.id.id.len());
    list.iter().map(entry_bytes).sum::<usize>() as u64
}

/// Iterates over the identities to which `list` grants read access. Yields nothing if the list is
/// world-readable.
fn readers(list: &[Acl]) -> impl Iterator<Item = &AclId> {
    let is_restricted = !permits(list, &[], Perms::READ);
    let grants = list.iter().filter(move |rule| is_restricted && rule.perms.allows(Perms::READ));
    grants.map(|rule| &rule.id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::identity::superuser;
    use crate::tree::Tree;

    #[test]
    fn only_identities_that_affect_reading_distinguish_clients() {
        let id = AclId::new;
        let rule = |perms, id| Acl { perms, id };
        let mut tree = Tree::new();
        let ann = [id("ip", "10.0.0.7"), id("digest", "ann:h"), id("sasl", "ann")];

        let open =
            vec![rule(Perms::READ, id("world", "anyone")), rule(Perms::ALL, id("digest", "ann:h"))];
        drop(intern(&mut tree.store.acls, open));
        assert!(tree.read_identities(&ann).is_empty());

        let closed = vec![
            rule(Perms::READ, id("ip", "10.0.0.0/8")),
            rule(Perms::WRITE, id("digest", "ann:h")),
            rule(Perms::ALL, id("sasl", "ann")),
        ];
        let lists = [(); 2].map(|()| intern(&mut tree.store.acls, closed.clone()));
        let expected = BTreeSet::from([id("ip", "10.0.0.0/8"), id("sasl", "ann")]);
        assert_eq!(tree.read_identities(&ann), expected);
        assert!(tree.read_identities(&[id("ip", "11.0.0.7"), id("sasl", "bob")]).is_empty());

        for list in &lists {
            release(&mut tree.store.acls, list);
        }
        assert!(tree.read_identities(&ann).is_empty());
    }

    #[test]
    fn a_list_without_readers_distinguishes_the_superuser() {
        let mut tree = Tree::new();
        let list = intern(&mut tree.store.acls, vec![Acl::everyone(Perms::WRITE)]);

        assert!(permits(&list, &[superuser()], Perms::READ) && !permits(&list, &[], Perms::READ));
        assert_ne!(tree.read_identities(&[superuser()]), tree.read_identities(&[]));
    }
}
