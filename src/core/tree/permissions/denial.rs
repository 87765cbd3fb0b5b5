//! Chooses the grant to suggest to a client that lacks a permission.

use crate::access::Right;
use crate::tree::Tree;
use crate::types::AclId;

impl Tree {
    /// Builds the error message for a client that lacks `right` on `path`.
    ///
    /// For a registration, the suggested grant covers the whole service, because the next instance
    /// will have another name.
    pub fn denial_message(&self, authority: &[AclId], path: &str, right: Right) -> String {
        let service = self.service_folder(path).filter(|_| right == Right::Register);
        self.access().denial_message_with_scope(authority, path, right, service.unwrap_or(path))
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
            ("/services/web/providers/10.0.0.7:80", Right::Register, "/services/web/**"),
            ("/ns/red/services/web/providers/a", Right::Register, "/ns/red/services/web/**"),
            ("/services/web/3f2a", Right::Register, "/services/web/**"),
            ("/services/services/3f2a", Right::Register, "/services/services/**"),
            ("/services/web", Right::Register, "/services/web/**"),
            ("/dubbo/a.Pay/providers/url", Right::Register, "/dubbo/a.Pay/**"),
            ("/etcd/service/shop/=1", Right::Register, "etcd:service/shop/**"),
            ("/etcd/^/cfg/=a", Right::Write, "etcd:/cfg/a"),
            ("/consul/kv/app/**", Right::Write, "consul:app/**"),
        ] {
            let message = tree.denial_message(&authority, path, right);
            assert!(message.contains(&format!("grant {right} '{pattern}'")), "{message}");
        }
    }
}
