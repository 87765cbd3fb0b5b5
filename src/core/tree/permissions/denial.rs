//! Chooses the grant to suggest to a client that lacks a permission.

use crate::access::Right;
use crate::policy::Pattern;
use crate::registry::is_etcd_path;
use crate::tree::Tree;
use crate::types::{AclId, Feature};

impl Tree {
    /// Builds the error message for a client that lacks `right` on `path`.
    ///
    /// For a registration, the suggested grant covers the whole service, because the next instance
    /// will have another name.
    pub fn denial_message(&self, authority: &[AclId], path: &str, right: Right) -> String {
        // On the whole service, this right would let a consumer remove the providers.
        if let Some(list) = self.consumer_list(path).filter(|_| right == Right::Register) {
            return self.access().denial_message_with_scope(authority, path, right, list);
        }
        if self.is_granted_by_name(path, right) {
            return self.service_denial_message(authority, path, right);
        }

        let service = self.service_folder(path).filter(|_| right == Right::Register);
        self.access().denial_message_with_scope(authority, path, right, service.unwrap_or(path))
    }

    /// Like [`Tree::denial_message`], for a client that needs `path` only as a part of its service.
    pub fn service_denial_message(&self, authority: &[AclId], path: &str, right: Right) -> String {
        let name = self.name_pattern(path);
        let scope = name.as_ref().map_or(path, Pattern::as_str);
        self.access().denial_message_with_scope(authority, path, right, scope)
    }

    /// Returns the pattern that names the service of `path`.
    fn name_pattern(&self, path: &str) -> Option<Pattern> {
        let list = self.layouts().service_of(path).filter(|_| self.has(Feature::ServiceNames))?;
        Pattern::for_service(list.namespace, &list.service)
    }

    /// Returns whether a grant on a name would allow any request that needs `right` on `path`.
    fn is_granted_by_name(&self, path: &str, right: Right) -> bool {
        let Some(name) = self.name_pattern(path) else { return false };
        match right {
            // Arbitrary writes are about data, which calls for a narrower grant.
            Right::Write | Right::Administer => false,
            Right::Register => !is_etcd_path(path),
            _ => name.services().is_some_and(|it| self.layouts().is_subtree_of(it, path)),
        }
    }

    /// Returns the folder of the service in one of whose lists `entry` would be.
    fn service_folder<'a>(&self, entry: &'a str) -> Option<&'a str> {
        let (list_path, _) = entry.rsplit_once('/')?;
        let list = self.layouts().list_at(list_path)?;

        // Where a service has several lists, its clients also create the others.
        let (folder, list_name) = list_path.rsplit_once('/')?;
        let is_one_of_several = list_name != list.service
            && folder.rsplit_once('/').is_some_and(|(_, name)| name == list.service);
        Some(if is_one_of_several { folder } else { list_path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_grant_covers_the_next_instance_but_no_other_service() {
        let tree = Tree::new().with_all_features();
        let authority = [AclId::new("x509", "CN=web")];

        for (path, right, pattern) in [
            ("/services/web/providers/10.0.0.7:80", Right::Register, "service:web"),
            ("/ns/red/services/web/providers/a", Right::Register, "service/red:web"),
            ("/services/web/3f2a", Right::Register, "service:web"),
            ("/services/services/3f2a", Right::Register, "service:services"),
            ("/services/web", Right::Register, "service:web"),
            ("/dubbo/a.Pay/providers/url", Right::Register, "service:a.Pay"),
            ("/services/web/consumers/a", Right::Follow, "service:web"),
            ("/services/web/consumers/a", Right::Register, "/services/web/consumers/**"),
            ("/etcd/service/shop/=1", Right::Register, "etcd:service/shop/**"),
            ("/etcd/^/cfg/=a", Right::Write, "etcd:/cfg/a"),
            ("/consul/kv/app/**", Right::Write, "consul:app/**"),
        ] {
            let message = tree.denial_message(&authority, path, right);
            assert!(message.contains(&format!("grant {right} '{pattern}'")), "{message}");
        }
    }
}
