//! Removes empty services and namespaces at an operator's request.
//!
//! The leader only removes the folders that roost is known to have created. This route also covers
//! those of earlier versions, which left no such record.

use std::sync::Arc;

use roost_cluster::blocking;
use roost_cluster::node::Node;
use roost_core::api::{Prune, Pruned};
use roost_core::limits::FOLDERS_PER_TXN_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Error, Feature, Op, Outcome, Reply, ZnodePath};

use crate::http::{BodyRequest, Caller, HttpResult, ServiceError, answer, retries};
use crate::services::write;

/// A namespace only becomes empty when its services are removed, so it takes a second pass.
const PASSES: usize = 2;

/// Removes the folders of services and namespaces that are empty, whatever their age.
///
/// Folders with data, an ACL, a quota, a policy or a subscriber are kept. So are all namespaces
/// while a ZooKeeper client has a session, because one could be its chroot. `POST /v1/undo`
/// restores the removed folders.
#[utoipa::path(post, path = "/v1/prune", tag = "services", request_body = Prune,
    responses((status = 200, description = "What was removed", body = Pruned)))]
pub(crate) async fn prune(BodyRequest { server, caller, body }: BodyRequest<Prune>) -> HttpResult {
    let node = server.node();
    let caller = caller.with_reason(body.reason.as_deref())?;
    node.cluster().require(Feature::RemovableFolders).await?;

    if !body.dry_run {
        write::begin_steps(node, &caller).await?;
    }

    let mut tree = server.latest().await?.tree;
    let mut removed = Vec::new();
    for _ in 0..PASSES {
        let selected_at = tree.zxid();
        let mut unused = find_unused(node, tree.clone()).await?;
        // In an open cluster, everybody may call this route, but ACLs still hide namespaces.
        unused.retain(|root| tree.is_discoverable(root, &caller.authority));

        for roots in unused.chunks(FOLDERS_PER_TXN_MAX) {
            let op = Op::RemoveFolders { roots: roots.to_vec(), selected_at };
            let reply = if body.dry_run {
                // Keep other requests on this thread from waiting for all of the chunks.
                tokio::task::yield_now().await;
                preview(Arc::make_mut(&mut tree), &caller, op)
            } else {
                let step: String = roots.iter().map(ZnodePath::as_str).collect();
                Some(write::submit(node, caller.for_step(step), op).await?.0)
            };

            if let Some(Reply::Deregistered { paths }) = reply {
                removed.extend(paths.iter().map(ZnodePath::to_string));
            }
        }

        if !body.dry_run {
            tree = node.local();
        }
    }

    let zxid = node.local().zxid();
    let respond = if body.dry_run { answer::ok } else { retries::stored };
    respond(zxid, &Pruned { removed, dry_run: body.dry_run, zxid: zxid.0 })
}

/// Returns the empty services and namespaces in `tree` that have no subscribers.
async fn find_unused(node: &Node, tree: Arc<Tree>) -> Result<Vec<ZnodePath>, ServiceError> {
    let selecting = blocking::run(move || tree.empty_folders_except_chroots());
    let empty = selecting.await.map_err(|_| Error::Stopping)?;
    let roots: Vec<ZnodePath> = empty.into_iter().map(|folder| folder.root).collect();

    node.instances().unwatched_folders(&roots).await.map_err(|member| {
        ServiceError::not_ready(format!(
            "node {member} does not respond, so its subscribers are unknown: start it or remove it \
             from the cluster, and try again"
        ))
    })
}

/// Applies `op` to a private copy of the tree, and returns the reply.
fn preview(tree: &mut Tree, caller: &Caller, op: Op) -> Option<Reply> {
    match tree.apply(tree.time(), &caller.for_next_request().request(0, op)) {
        Outcome::Applied(applied) => applied.result.ok(),
        _ => None,
    }
}
