//! Lists the recent versions of values, with their authors.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde::Deserialize;
use utoipa::IntoParams;

use roost_cluster::node;
use roost_core::api::{Edit, EditValue, Edits};
use roost_core::types::{Data, EventKind, ZnodePath};

use super::{HttpResult, QueryRequest, answer, read};
use crate::services::admin::may_read_edit;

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
    let tree = server.node().local();

    let is_at_path = |edit: &node::Edit| match &path {
        Some(path) if params.recursive => path.contains(edit.path.as_str()),
        Some(path) => *path == edit.path,
        None => true,
    };

    // Edits arrive newest first. Once one is hidden, so are the older ones of its znode. Otherwise
    // deleting a znode would reveal the values from before its ACL was restricted.
    let hidden = RefCell::new(BTreeSet::new());
    let is_visible = |edit: &node::Edit| {
        let mut hidden = hidden.borrow_mut();
        if !may_read_edit(&tree, &caller.authority, edit) {
            hidden.insert(edit.path.clone());
        }
        !hidden.contains(&edit.path)
    };

    let is_wanted = |edit: &node::Edit| {
        is_at_path(edit)
            && is_visible(edit)
            && (!params.overwrites || edit.kind == EventKind::DataChanged)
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
