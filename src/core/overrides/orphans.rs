//! Finds the overrides that have outlived their instance.
//!
//! Eureka's status, Consul's maintenance mode and Nacos's `PUT` are stored as overrides that end
//! with the registration. A clean deregistration removes them, but an instance can also expire, or
//! be drained or removed by an operator.
//!
//! Such an override is named after the path or the address that it selects. That distinguishes it
//! from the overrides of `roost override`, which also apply to later registrations.

use std::collections::{BTreeMap, BTreeSet};

use super::InstanceIndex;
use crate::policy::{Kind, PolicySpec, Target, VALUES_SUFFIX, kind_path};
use crate::registry::native_list_path;
use crate::tree::{Lifetime, Tree};
use crate::types::{Op, ZnodePath, Zxid, escape_name};

/// One version of an override whose instance is not registered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrphanedOverride {
    path: ZnodePath,
    czxid: Zxid,
    version: i32,
}

impl OrphanedOverride {
    /// Returns the op that deletes the override, unless a client has set it again in the meantime.
    pub fn removal_op(&self) -> Op {
        Op::Multi(vec![
            Op::Check { path: self.path.clone(), version: Some(self.version) },
            Op::Deregister { candidates: vec![(self.path.clone(), self.czxid)] },
        ])
    }
}

/// The instance with which an override ends.
enum BoundInstance<'a> {
    /// The registration at this path.
    Registration(String),
    /// Any registration of `address` in the native layout of the service at the path `service`.
    Address { service: &'a str, address: &'a str },
}

impl<'a> BoundInstance<'a> {
    /// Returns the instance that the override `name` is bound to, if it is bound to one.
    fn find(name: &str, pattern: &'a str, target: &'a Target) -> Option<BoundInstance<'a>> {
        let is_named_after = |text: &str| {
            let suffix = name.strip_prefix(&escape_name(text).to_string());
            suffix.is_some_and(|suffix| suffix.is_empty() || suffix == VALUES_SUFFIX)
        };

        let path = match target {
            Target::All if !pattern.contains('*') => pattern.to_owned(),
            Target::Instance(id) => match pattern.strip_suffix("/**") {
                Some(service) => {
                    let instance = BoundInstance::Address { service, address: id };
                    return is_named_after(&format!("{service}/{id}")).then_some(instance);
                }
                None => format!("{}/{id}", pattern.strip_suffix("/*")?),
            },
            _ => return None,
        };
        is_named_after(&path).then_some(BoundInstance::Registration(path))
    }
}

/// Returns the overrides that are bound to an instance that is not registered. Cost: O(overrides +
/// instances of the services that have such overrides left over).
pub fn find_orphans(tree: &Tree, index: &mut InstanceIndex) -> Vec<OrphanedOverride> {
    let Some(folder) = tree.get(&kind_path(Kind::Overrides)) else { return Vec::new() };
    let mut addresses: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let mut orphans = Vec::new();

    for path in folder.children() {
        // An override with a TTL is waiting for its instance to return, and ends by itself.
        let Some(znode) = tree.get(path.as_str()) else { continue };
        if znode.lifetime() != Lifetime::Persistent || znode.num_children() > 0 {
            continue;
        }

        let Some(policy) = tree.policies().get(Kind::Overrides, path.name()) else { continue };
        let PolicySpec::Overrides(overrides) = &policy.terms else { continue };
        if policy.pattern.services().is_some() {
            continue;
        }

        let pattern = policy.pattern.as_str();
        let is_registered = match BoundInstance::find(path.name(), pattern, &overrides.target) {
            None => continue,
            Some(BoundInstance::Registration(instance)) => tree.get(&instance).is_some(),
            Some(BoundInstance::Address { service, address }) => {
                let list = native_list_path(service);
                let mut candidates = index.find(tree, service, address).into_iter();
                let is_indexed = candidates.any(|path| {
                    path.parent_str() == Some(list.as_str())
                        && addresses_of(tree, &path).iter().any(|claimed| claimed == address)
                });

                // The index omits part of a huge service, so only the list itself proves an
                // absence.
                let scan = || addresses_in(tree, &list);
                is_indexed || addresses.entry(service).or_insert_with(scan).contains(address)
            }
        };

        if !is_registered {
            let stat = znode.stat();
            let path = path.clone();
            orphans.push(OrphanedOverride { path, czxid: stat.czxid, version: stat.version });
        }
    }
    orphans
}

/// Returns each `host:port` that is registered in `list`.
fn addresses_in(tree: &Tree, list: &str) -> BTreeSet<String> {
    let instances = tree.get(list).into_iter().flat_map(|list| list.children());
    instances.flat_map(|path| addresses_of(tree, path)).collect()
}

/// Returns each `host:port` of the registration at `path`.
fn addresses_of(tree: &Tree, path: &ZnodePath) -> Vec<String> {
    let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
    let Some(claim) = tree.layouts().claim(path.as_str(), data) else { return Vec::new() };

    let addresses = claim.addresses.into_iter();
    addresses.filter_map(|(host, port)| Some(format!("{host}:{}", port?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::policy_path;
    use crate::tree::testing::{apply, put, with_session};
    use crate::types::{SessionId, Txn};

    fn orphans_in(tree: &Tree) -> Vec<OrphanedOverride> {
        find_orphans(tree, &mut InstanceIndex::default())
    }

    fn set_override(tree: &mut Tree, name: &str, selection: &str) -> String {
        let path = policy_path(Kind::Overrides, name);
        let json = format!(r#"{{"set_by":"a","reason":"b","weight":0,{selection}}}"#);
        put(tree, SessionId::NONE, &path, &json);
        path
    }

    #[test]
    fn only_overrides_named_after_a_missing_instance_are_orphans() {
        let (mut tree, session) = with_session();
        for id in ["a", "b*"] {
            let instance = format!("/services/web/providers/{id}");
            put(&mut tree, session, &instance, r#"{"host":"10.0.0.5","port":80}"#);
        }

        let by_address = r#""pattern":"/services/web/**","instance":"10.0.0.5:80""#;
        let by_path = r#""pattern":"/services/web/providers/a""#;
        let by_id = r#""pattern":"/services/web/providers/*","instance":"b*""#;
        let bound = [
            set_override(&mut tree, "%2Fservices%2Fweb%2F10.0.0.5:80", by_address),
            set_override(&mut tree, "%2Fservices%2Fweb%2F10.0.0.5:80@values", by_address),
            set_override(&mut tree, "%2Fservices%2Fweb%2Fproviders%2Fa", by_path),
            set_override(&mut tree, "%2Fservices%2Fweb%2Fproviders%2Fb*", by_id),
        ];
        set_override(&mut tree, "slow", by_address);
        set_override(&mut tree, "canary", by_path);
        assert_eq!(orphans_in(&tree), []);

        apply(&mut tree, SessionId::NONE, Op::CloseSession { session, unless_moved_from: None });
        let orphans = orphans_in(&tree);
        assert_eq!(orphans.iter().map(|orphan| orphan.path.as_str()).collect::<Vec<_>>(), bound);
    }

    #[test]
    fn an_override_that_was_set_again_is_not_removed() {
        let mut tree = Tree::new();
        let path = set_override(&mut tree, "%2Fa", r#""pattern":"/a""#);
        let orphan = orphans_in(&tree).remove(0);

        let data = tree.get(&path).unwrap().data().cloned();
        let set_again = Op::SetData { path: orphan.path.clone(), data, version: None };
        apply(&mut tree, SessionId::NONE, set_again);
        tree.apply(tree.time(), &Txn::new(SessionId::NONE, Vec::new(), orphan.removal_op()));
        assert!(tree.get(&path).is_some());

        let removal = orphans_in(&tree)[0].removal_op();
        apply(&mut tree, SessionId::NONE, removal);
        assert!(tree.get(&path).is_none());
    }
}
