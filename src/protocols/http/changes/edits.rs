//! Lists the recent versions of values with their authors, and purges them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use utoipa::IntoParams;

use roost_cluster::node::{self, Node};
use roost_core::api::{Edit, EditValue, Edits, Encoding, KeyStore, Purged};
use roost_core::tree::Tree;
use roost_core::types::{Data, EventKind, Op, ZnodePath};

use crate::http::request::read;
use crate::http::znodes::keys::key_name;
use crate::http::{HttpResult, QueryRequest, ServiceError, answer};
use crate::services::admin::may_read_edit;
use crate::services::write;

const DEFAULT_LIMIT: usize = 100;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct EditsParams {
    /// Return only edits of the znode at this path, which need not exist any more. Default: all
    /// znodes.
    path: Option<String>,
    /// Also return the edits of everything under `path`.
    #[serde(default)]
    recursive: bool,
    /// Return only edits that overwrote a value.
    #[serde(default)]
    overwrites: bool,
    /// Return only this many of the latest edits of each znode. Default: all of them.
    per_path: Option<usize>,
    /// Include the values. Default: true.
    data: Option<bool>,
    /// The maximum number of edits, from 1 to 10000. Default: 100. A response with large values may
    /// have fewer.
    limit: Option<usize>,
}

/// Lists who has changed values in the last 7 days, and what the values were before.
///
/// This covers persistent znodes, etcd keys without a lease, Consul keys and Nacos configuration
/// entries, whichever API changed them.
#[utoipa::path(get, path = "/v1/edits", tag = "znodes", params(EditsParams),
    responses((status = 200, description = "The edits that this node retains", body = Edits)))]
pub(crate) async fn get_edits(
    QueryRequest { server, caller, params }: QueryRequest<EditsParams>,
) -> HttpResult {
    let limit = read::page_limit(Some(params.limit.unwrap_or(DEFAULT_LIMIT)))?;
    let path = params.path.as_deref().map(ZnodePath::parse).transpose()?;
    server.node().monitoring().wait_for_histories().await;
    let tree = server.node().local();

    let is_at_path = |edit: &node::Edit| match &path {
        Some(path) if params.recursive => path.contains(edit.path.as_str()),
        Some(path) => *path == edit.path,
        None => true,
    };

    // Edits arrive newest first. Once one is hidden, so are the older ones of its znode, because
    // the tree does not know the ACLs of znodes deleted before `Feature::GuardedHistory`.
    let hidden = RefCell::new(BTreeSet::new());
    let is_visible = |edit: &node::Edit| {
        let mut hidden = hidden.borrow_mut();
        if !may_read_edit(&tree, &caller.authority, edit) {
            hidden.insert(edit.path.clone());
        }
        !hidden.contains(&edit.path)
    };

    let counts = RefCell::new(BTreeMap::<ZnodePath, usize>::new());
    let is_among_latest = |edit: &node::Edit| {
        let Some(per_path) = params.per_path else { return true };
        let mut counts = counts.borrow_mut();
        let count = counts.entry(edit.path.clone()).or_default();
        *count += 1;
        *count <= per_path
    };

    let is_wanted = |edit: &node::Edit| {
        is_at_path(edit)
            && is_visible(edit)
            && (!params.overwrites || edit.kind == EventKind::DataChanged)
            && is_among_latest(edit)
    };
    let (found, since_ms) = server.node().monitoring().find_edits(is_wanted, limit);

    let (edits, _) = read::collect_page(found.into_iter(), limit, |edit| {
        let body = to_body(edit, params.data.unwrap_or(true));
        let values = body.value.iter().chain(&body.previous);
        let bytes = body.path.len() + values.map(|value| value.data.len()).sum::<usize>();
        (body, bytes)
    });
    answer::ok(tree.zxid(), &Edits { edits, since_ms, zxid: tree.zxid().0 })
}

fn to_body(edit: node::Edit, with_values: bool) -> Edit {
    let encode = |data: &Option<Data>| EditValue::from_bytes(data.as_deref().unwrap_or_default());
    let op = match edit.kind {
        EventKind::Created => "create",
        EventKind::DataChanged => "set",
        EventKind::Deleted => "delete",
    };

    Edit {
        zxid: edit.zxid,
        at_ms: edit.at_ms,
        path: edit.path.to_string(),
        op: op.to_owned(),
        value: (with_values && edit.kind != EventKind::Deleted).then(|| encode(&edit.data)),
        previous: (with_values && edit.has_previous).then(|| encode(&edit.previous)),
        by: edit.by,
        reason: edit.reason,
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PurgeParams {
    /// The store of `key` or `prefix`.
    #[param(inline)]
    store: Option<KeyStore>,
    /// Purge this key. For Nacos: `GROUP/DATA_ID`.
    key: Option<String>,
    /// The encoding of `key`. Default: `utf8`.
    #[param(inline)]
    key_encoding: Option<Encoding>,
    /// Purge the keys that start with this text. `app` also matches `apple`.
    prefix: Option<String>,
    /// The Nacos namespace. Default: the default namespace.
    namespace: Option<String>,
    /// Purge the znode at this path, and everything under it.
    path: Option<String>,
    /// The reason for the purge, recorded in the audit log.
    reason: Option<String>,
}

impl PurgeParams {
    /// Returns the subtree that contains everything to purge, and how the purged paths start.
    fn scope(&self) -> Result<(ZnodePath, Vec<String>), ServiceError> {
        let namespace = self.namespace.as_deref();
        let root = match (self.store, &self.key, &self.prefix, &self.path) {
            (Some(store), Some(key), None, None) => {
                key_name(store, namespace, key, self.key_encoding)?.path()?
            }
            (Some(_), None, Some(prefix), None) if prefix.is_empty() => {
                return Err(ServiceError::bad_arguments(
                    "the prefix is empty: to purge a whole store, specify the path of its znode",
                ));
            }
            (Some(store), None, Some(prefix), None) => {
                let name = key_name(store, namespace, prefix, self.key_encoding)?;
                let root = name.subtree_root()?;
                return Ok((root, name.path_prefixes()?));
            }
            (None, None, None, Some(path)) if namespace.is_none() => ZnodePath::parse(path)?,
            _ => {
                return Err(ServiceError::bad_arguments(
                    "specify exactly one of: store and key, store and prefix, path",
                ));
            }
        };

        // The subtree of a key holds its attributes.
        let prefixes = vec![format!("{}/", root.as_str().trim_end_matches('/'))];
        Ok((root, prefixes))
    }
}

/// Purges the past values of a key, a prefix or a subtree on all nodes.
///
/// No request returns those values afterwards, and their changes cannot be undone. Current values
/// stay. Copies can remain in the nodes' files and in backups.
#[utoipa::path(post, path = "/v1/purge", tag = "keys", params(PurgeParams),
    responses((status = 200, description = "The past values were purged", body = Purged)))]
pub(crate) async fn purge(
    QueryRequest { server, caller, params }: QueryRequest<PurgeParams>,
) -> HttpResult {
    let (root, prefixes) = params.scope()?;
    let caller = caller.with_reason(params.reason.as_deref())?;
    server.node().monitoring().wait_for_histories().await;
    let tree = server.latest().await?.tree;
    let matched = matches_anything(server.node(), &tree, &root, &prefixes);

    // Purge even without a match, because another node may remember more than this one.
    let op = Op::PurgeHistory { root, prefixes };
    let caller = caller.with_response(&Purged { matched, zxid: 0 });
    let (_, zxid) = write::submit(server.node(), caller, op).await?;
    answer::ok(zxid, &Purged { matched, zxid: zxid.0 })
}

/// Returns whether a purge covers a znode that exists, or whose edit or deletion `node` remembers.
fn matches_anything(node: &Node, tree: &Tree, root: &ZnodePath, prefixes: &[String]) -> bool {
    let is_covered = |path: &ZnodePath| {
        let path = path.as_str();
        prefixes
            .iter()
            .any(|prefix| path.starts_with(prefix) || prefix.strip_suffix('/') == Some(path))
    };
    let covers_deletion = |deletion: &node::Deletion| {
        deletion.znodes().any(|znode| is_covered(&znode.path))
            || deletion.forgotten_znodes().any(|znode| is_covered(&znode.path))
    };

    tree.get(root.as_str())
        .is_some_and(|znode| is_covered(root) || znode.children().any(is_covered))
        || !node.monitoring().edits(is_covered, 1).0.is_empty()
        || node.monitoring().deletions_including_forgotten().0.iter().any(covers_deletion)
}
