//! Decides what a consumer may write with only the `follow` permission.
//!
//! ZooKeeper's recipes create the folder that they watch, and many consumers announce themselves
//! with an ephemeral znode. Neither may add anything that a client would take for an instance, or
//! get in the way of the service's providers. Nothing here is a replicated rule.

use crate::access::Right;
use crate::identity::permits;
use crate::registry::{Category, LayoutKind, OWN_DIRECTORIES, is_etcd_path};
use crate::system::copy_site;
use crate::tree::Tree;
use crate::types::{Acl, AclId, CreateMode, Feature, Op, Perms, ZnodePath, is_consul_path};

/// Returns whether `path` is among keys or another site's copies, where consumers create nothing.
fn is_off_limits(path: &str) -> bool {
    is_etcd_path(path) || is_consul_path(path) || copy_site(path).is_some()
}

impl Tree {
    /// Returns the right that a session needs for an ephemeral znode of its own at `path`.
    pub fn ephemeral_right(&self, path: &str) -> Right {
        if self.consumer_list(path).is_some() { Right::Follow } else { Right::for_ephemeral(path) }
    }

    /// Returns the parent of `entry` if it is a list of consumers.
    pub(super) fn consumer_list<'a>(&self, entry: &'a str) -> Option<&'a str> {
        let (parent, _) = entry.rsplit_once('/')?;
        let list = self.layouts().list_at(parent)?;

        // A custom layout can have its own lists under those of another layout.
        let is_entry = list.category == Category::Consumer
            && !is_off_limits(entry)
            && !self.layouts().is_on_way_to_list(entry);
        is_entry.then_some(parent)
    }

    /// Returns whether `path` is a list of a service or one of its parents, outside of any entry.
    pub fn is_service_folder(&self, path: &ZnodePath) -> bool {
        let is_entry = |path: &str| {
            let (parent, name) = path.rsplit_once('/').unwrap_or_default();
            self.layouts().list_at(parent).is_some_and(|list| list.layout.is_entry(name))
        };

        self.layouts().is_on_way_to_list(path.as_str())
            && !path.self_and_ancestors().any(is_entry)
            && !is_off_limits(path.as_str())
    }

    /// Returns whether a consumer may create a znode like this one, if it may follow the service.
    /// The caller must check that a folder has no data.
    pub fn is_consumer_znode(&self, path: &ZnodePath, acl: &[Acl], mode: CreateMode) -> bool {
        let list = || self.consumer_list(path.as_str());
        let is_in_place = match mode {
            CreateMode::Ephemeral => list().is_some(),
            // A sequential child makes its directory permanent, which can end the Curator view.
            CreateMode::EphemeralSequential => list()
                .and_then(|list| self.layouts().list_at(list))
                .is_some_and(|list| list.layout != LayoutKind::Roost),
            CreateMode::Persistent | CreateMode::Container | CreateMode::Folder => {
                self.is_service_folder(path)
            }
            _ => false,
        };

        let all = [Perms::READ, Perms::WRITE, Perms::CREATE, Perms::DELETE, Perms::ADMIN];
        let is_open = || all.into_iter().all(|perms| permits(acl, &[], perms));
        is_in_place && (is_open() || self.default_acl(path) == acl)
    }

    /// Returns whether creating `path` would put a directory of the native layout among the
    /// instances that Curator's consumers read. They fail on anything that is not an instance.
    pub fn disturbs_curator(&self, path: &ZnodePath, has_view_by_default: bool) -> bool {
        let Some(service) = path.parent_str() else { return false };

        self.is_native_directory(service, path.name())
            && self.services().list(service).is_some_and(|list| list.entries > 0)
            && self.would_show_first_directory(service, has_view_by_default)
    }

    /// Marks the directories of the native layout that a consumer creates in `op` as roost's own.
    ///
    /// In strict mode, a service has no Curator view if a client has created its directories. That
    /// choice belongs to its providers, even if a consumer starts first.
    pub fn adopt_consumer_directories(&self, authority: &[AclId], op: &mut Op) {
        match op {
            Op::Multi(ops) => {
                for op in ops {
                    self.adopt_consumer_directories(authority, op);
                }
            }
            Op::Create { parent, name, mode, .. } => {
                let path = || format!("{parent}/{name}");
                let is_adopted = matches!(mode, CreateMode::Persistent | CreateMode::Container)
                    && self.is_native_directory(parent.as_str(), name)
                    && self.has(Feature::RemovableFolders)
                    && !self.access().may_traverse(authority, &path(), Right::Register);
                if is_adopted {
                    *mode = CreateMode::Folder;
                }
            }
            _ => {}
        }
    }

    fn is_native_directory(&self, parent: &str, name: &str) -> bool {
        OWN_DIRECTORIES.contains(&name)
            && self.layouts().list_at(parent).is_some_and(|list| list.layout == LayoutKind::Curator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{path, put};
    use crate::types::SessionId;

    #[test]
    fn a_consumer_creates_only_folders_and_consumer_entries() {
        use CreateMode::{Container, Ephemeral, EphemeralSequential, Persistent, Ttl};
        let tree = Tree::new().with_all_features();

        for (at, mode, expected) in [
            ("/services", Container, true),
            ("/ns/red/services/web/providers", Persistent, true),
            ("/dubbo/a.Pay/routers", Persistent, true),
            ("/dubbo/a.Pay/consumers/url", Ephemeral, true),
            ("/motan/group/web/client/a", EphemeralSequential, true),
            ("/services/web/consumers/a", Ephemeral, true),
            ("/services/web/consumers/a", EphemeralSequential, false),
            ("/services/web/consumers/a", Persistent, false),
            ("/services/web", Ephemeral, false),
            ("/services/web", Ttl(1), false),
            ("/services/web/10.0.0.7:80", Persistent, false),
            ("/services/web/providers/a", Ephemeral, false),
            ("/serverset/web/member_1", Persistent, false),
            ("/serverset/web/member_1/child", Persistent, false),
            ("/dubbo/a.Pay/routers/rule", Persistent, false),
            ("/dubbo/mapping/a.Pay", Persistent, false),
            ("/etcd/web", Container, false),
            ("/ns/@east/services", Persistent, false),
            ("/config", Persistent, false),
        ] {
            assert_eq!(tree.is_consumer_znode(&path(at), &[], mode), expected, "{at} {mode:?}");
        }

        let read_only = [Acl::everyone(Perms::READ)];
        assert!(!tree.is_consumer_znode(&path("/services/web"), &read_only, Persistent));
    }

    #[test]
    fn a_directory_disturbs_curator_only_among_instances_and_without_the_view() {
        let mut tree = Tree::new().with_all_features();
        let directory = path("/services/web/consumers");
        assert!(!tree.disturbs_curator(&directory, false));

        let instance = r#"{"name":"web","id":"a","address":"10.0.0.7","port":80}"#;
        put(&mut tree, SessionId::NONE, "/services/web/a", instance);
        assert!(tree.disturbs_curator(&directory, false));
        assert!(!tree.disturbs_curator(&directory, true));
    }
}
