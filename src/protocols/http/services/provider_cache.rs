//! Shares the JSON of a changed instance among the deltas that contain it.
//!
//! Streams share a whole event only if it covers the same range of zxids. In a deployment, they
//! take their changes at different moments, so each instance is a part of many different events.

use std::sync::Arc;

use serde_json::value::{RawValue, to_raw_value};

use roost_core::registry::Instance;
use roost_core::types::hash;

use super::json::to_provider;
use crate::http_server::{CachedResponse, ResponseCache};
use crate::services::discovery::view::ListEntry;
use crate::services::discovery::{LabelBudget, ServiceView};

/// The JSON of the instances in recent deltas.
pub(crate) type ProviderCache = ResponseCache<Arc<RawValue>>;

impl CachedResponse for Arc<RawValue> {
    fn bytes(&self) -> usize {
        self.get().len()
    }
}

/// How a delta holds an instance until the delta is encoded.
pub(super) enum DeltaInstance {
    Shared(Arc<RawValue>),
    Parsed(Box<Instance>),
    /// Left to [`ServiceView::parse_again`], to save memory in a large delta.
    Dropped,
}

impl DeltaInstance {
    /// Reads `entry`, from `cache` if possible. Returns `None` if the selection leaves it out.
    /// Fails with the reason if it is not an instance, or if the client may not read it.
    pub(super) fn read(
        service: &ServiceView<'_>,
        entry: &ListEntry<'_>,
        cache: Option<&ProviderCache>,
        budget: &mut LabelBudget,
    ) -> Result<Option<DeltaInstance>, String> {
        let slot = cache.and_then(|cache| {
            let version = service.entry_version(entry)?;
            Some((cache, (hash(&(&service.selection, entry.path)), version)))
        });
        if let Some(json) = slot.and_then(|(cache, key)| cache.get(key)) {
            return Ok(Some(DeltaInstance::Shared(json)));
        }

        let shown = service.instance(entry)?;
        if !service.selection.matches(&shown.instance) {
            return Ok(None);
        }
        if !budget.admits(&shown.instance.metadata) {
            return Ok(Some(DeltaInstance::Dropped));
        }

        // With health checks, the status also depends on the instance's effect record.
        let Some((cache, key)) = slot.filter(|_| shown.checked.is_none()) else {
            return Ok(Some(DeltaInstance::Parsed(Box::new(shown.instance))));
        };
        let provider = to_provider(entry.path, &entry.stat(), entry.health, shown.instance);
        let json = to_raw_value(&provider).expect("texts and numbers always encode");
        Ok(Some(DeltaInstance::Shared(cache.insert(key, json.into()))))
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{create, path, put, with_session};
    use roost_cluster::node::{Node, ReadMemory};
    use roost_core::registry::Category;
    use roost_core::tree::Tree;
    use roost_core::types::{Acl, AclId, Data, Op, Perms, SessionId};

    use super::super::json::ServiceDelta;
    use super::*;
    use crate::services::discovery::Selection;

    const INSTANCE: &str = "/services/web/providers/a";
    const DATA: &str = r#"{"host":"10.0.0.1","port":80}"#;

    fn tree_with_instance() -> Tree {
        let (mut tree, _) = with_session();
        put(&mut tree, SessionId::NONE, INSTANCE, DATA);
        tree
    }

    #[test]
    fn an_instance_is_encoded_once_while_its_service_changes() {
        let cache = ProviderCache::new(ReadMemory::default());
        let read = |tree: &Tree| {
            let service = ServiceView::new(tree, &[], Selection::new("", "web")).unwrap();
            let entry = service.entries(Category::is_instances).next().unwrap();
            let budget = &mut LabelBudget::default();
            match DeltaInstance::read(&service, &entry, Some(&cache), budget) {
                Ok(Some(DeltaInstance::Shared(json))) => json,
                _ => panic!("the instance is not shared"),
            }
        };

        let mut tree = tree_with_instance();
        let first = read(&tree);
        put(&mut tree, SessionId::NONE, "/services/web/providers/b", DATA);
        assert!(Arc::ptr_eq(&first, &read(&tree)));
    }

    #[tokio::test]
    async fn the_cache_changes_no_byte_for_any_client() {
        let node = Node::with_tree(tree_with_instance()).await;
        let cache = ProviderCache::new(ReadMemory::default());
        let encode = |tree: &Tree, authority: &[AclId], cache: Option<&ProviderCache>| {
            let service = ServiceView::new(tree, authority, Selection::new("", "web")).unwrap();
            let delta = ServiceDelta::new(&service, None, None, tree.zxid(), cache);
            serde_json::to_string(&delta).unwrap()
        };

        let owner = [AclId::new("ip", "10.9.9.9")];
        let acl = vec![Acl { perms: Perms::ALL, id: owner[0].clone() }];
        let czxid = node.local().get(INSTANCE).unwrap().stat().czxid;
        let data = Some(Data::new(br#"{"host":"10.0.0.2","port":80}"#));
        for op in [
            Op::NOOP,
            Op::SetData { path: path(INSTANCE), data, version: None },
            Op::SetHealth {
                path: path(INSTANCE),
                czxid,
                works: false,
                term: node.leadership().term,
            },
            Op::Delete { path: path(INSTANCE), version: None },
            create(INSTANCE, DATA),
            Op::SetAcl { path: path(INSTANCE), acl, aversion: None },
        ] {
            node.submit_ok(SessionId::NONE, op.clone()).await;
            let tree = node.local();
            for client in [&owner[..], &[]] {
                assert_eq!(
                    encode(&tree, client, Some(&cache)),
                    encode(&tree, client, None),
                    "{op:?}"
                );
            }
        }

        assert!(encode(&node.local(), &owner, Some(&cache)).contains("10.0.0.1"));
        assert!(!encode(&node.local(), &[], Some(&cache)).contains("10.0.0.1"));
        node.stop().await;
    }
}
