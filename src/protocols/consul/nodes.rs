//! The nodes that are in the catalog whether or not they have instances: named nodes, and the
//! caller's own host, for which Consul would have an agent.

use std::sync::Arc;

use roost_core::registry::{CONSUL_NODES, CatalogNode};
use roost_core::tree::Tree;
use roost_core::types::{ZnodePath, Zxid, hash};

use super::model::CatalogEntry;
use super::request::ConsulRequest;
use super::visible_instances::VisibleInstances;

/// The nodes on which the result of a query depends, besides those of its instances.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeScope {
    None,
    /// All named nodes.
    Named,
    /// All named nodes, and the caller's host.
    All,
    /// The node whose name is in the URL.
    Requested,
}

/// The nodes in a [`NodeScope`] that the caller may read.
pub(super) struct KnownNodes {
    tree: Arc<Tree>,
    /// The records of the named nodes, each with the zxid of its last change.
    records: Vec<(ZnodePath, Zxid)>,
    /// The caller's host, unless its instances already put it in the catalog.
    own_host: Option<String>,
    /// Rises whenever one of the nodes changes.
    pub(super) index: Zxid,
}

impl KnownNodes {
    pub(super) fn read(
        request: &ConsulRequest,
        scope: NodeScope,
        instances: &VisibleInstances,
    ) -> KnownNodes {
        // A linked site shares only its instances.
        let scope = if request.namespace.is_empty() { scope } else { NodeScope::None };
        let tree = request.server.node.local();
        let parent = tree.get(CONSUL_NODES).filter(|_| scope != NodeScope::None);

        let paths: Vec<ZnodePath> = match scope {
            NodeScope::Requested => Vec::from_iter(CatalogNode::record_path(&request.path_param)),
            _ => parent.into_iter().flat_map(|parent| parent.children()).cloned().collect(),
        };
        let authority = &request.caller.authority;
        let records = paths.into_iter().filter_map(|path| {
            let modified = tree.readable(path.as_str(), authority).ok()?.stat().mzxid;
            tree.discloses(&path, authority).then_some((path, modified))
        });
        let records: Vec<_> = records.collect();

        let last_removal = parent.map_or(Zxid(0), |parent| parent.stat().pzxid);
        let index = records.iter().map(|(_, modified)| *modified).fold(last_removal, Zxid::max);

        let host = &request.node_name;
        let includes_host = scope == NodeScope::All
            || (scope == NodeScope::Requested && request.path_param == *host);
        let is_listed = || instances.on_host(host).iter().any(|entry| request.covers(entry));
        let own_host = (includes_host && !is_listed()).then(|| host.clone());

        KnownNodes { tree, records, own_host, index }
    }

    /// Returns the exact spelling of the first node's name.
    pub(super) fn first_name(&self) -> Option<String> {
        self.entries().first().map(|entry| entry.instance.node.clone())
    }

    /// Returns a hash that changes whenever the entries do.
    pub(super) fn digest(&self) -> u64 {
        hash(&(&self.records, &self.own_host))
    }

    /// Returns an entry without an instance for each node. The named nodes come first.
    pub(super) fn entries(&self) -> Vec<Arc<CatalogEntry>> {
        let named = self.records.iter().filter_map(|(path, modified)| {
            let created = self.tree.get(path.as_str())?.stat().czxid;
            Some(CatalogEntry::for_node(self.tree.catalog_node(path)?, created, *modified))
        });
        let own = self.own_host.iter().map(|host| {
            let node =
                CatalogNode { name: host.clone(), address: host.clone(), ..CatalogNode::default() };
            CatalogEntry::for_node(node, Zxid(1), Zxid(1))
        });
        named.chain(own).map(Arc::new).collect()
    }
}
