//! Previews the effect of a write on live instances, for `roost --require-force`.

use serde::Deserialize;
use utoipa::ToSchema;

use roost_cluster::node::Node;
use roost_core::api::{AclRule, Emptied};
use roost_core::policy::{self, Kind, Mode};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Data, Op, ZnodePath};

use super::undo::{check_may_undo, undo_ops};
use crate::http::dto::acl_from_rules;
use crate::http::policies::instances_rejected_by;
use crate::http::policies::policy_trial::ReadableTree;
use crate::http::policies::service_override::find_additional_parts;
use crate::http::{BodyRequest, Caller, HttpResult, ServiceError, answer, long_read};
use crate::services::admin::Simulation;

/// The write to preview. Specify exactly one of `data`, `acl`, `undo` and `remove_policy`.
#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = Preview)]
pub(crate) struct PreviewBody {
    /// The znode that `data` or `acl` applies to.
    path: Option<String>,
    /// Preview replacing the znode's data with this text.
    data: Option<String>,
    /// Preview replacing the znode's ACL with these rules.
    acl: Option<Vec<AclRule>>,
    /// Preview undoing the change with this zxid.
    undo: Option<u64>,
    /// Preview removing this policy, written as `KIND/NAME`.
    remove_policy: Option<String>,
}

impl PreviewBody {
    /// Returns the ops that the write consists of. Fails if the caller may not make it.
    fn into_ops(self, node: &Node, caller: &Caller, tree: &Tree) -> Result<Vec<Op>, ServiceError> {
        let path = self.path.as_deref().map(ZnodePath::parse).transpose()?;
        let ops = match (path, self.data, self.acl, self.undo, self.remove_policy) {
            (Some(path), Some(data), None, None, None) => {
                vec![Op::SetData { path, data: Some(Data::new(data.as_bytes())), version: None }]
            }
            (Some(path), None, Some(rules), None, None) => {
                vec![Op::SetAcl { path, acl: acl_from_rules(rules)?, aversion: None }]
            }
            (None, None, None, None, Some(policy)) => policy_removal_ops(tree, &policy)?,
            (None, None, None, Some(zxid), None) => {
                // An undo skips the znodes that the caller may not write, instead of failing.
                check_may_undo(node, caller)?;
                return Ok(undo_ops(node, caller, tree, zxid));
            }
            _ => {
                return Err(ServiceError::bad_arguments(
                    "specify exactly one of: path and data, path and acl, undo, remove_policy",
                ));
            }
        };

        for op in &ops {
            node.access().permit(caller.session, &caller.authority, op)?;
        }
        Ok(ops)
    }
}

fn policy_removal_ops(tree: &Tree, kind_and_name: &str) -> Result<Vec<Op>, ServiceError> {
    let Some((kind, name)) = kind_and_name.split_once('/') else {
        return Err(ServiceError::bad_arguments("remove_policy: expected KIND/NAME"));
    };
    let kind = Kind::parse(kind)?;

    let mut paths = vec![ZnodePath::parse(&policy::policy_path(kind, name))?];
    paths.extend(find_additional_parts(tree, kind, name));
    Ok(paths.into_iter().map(|path| Op::Delete { path, version: None }).collect())
}

/// Previews which live instances consumers would lose if a znode were changed, a change undone or a
/// policy removed.
///
/// This needs the same grants as the write itself. A write that would fail, for example because of
/// an ACL, harms nothing.
#[utoipa::path(post, path = "/v1/preview", tag = "znodes", request_body = PreviewBody,
    responses((status = 200, description = "The services", body = Emptied)))]
pub(crate) async fn preview_write(
    BodyRequest { server, caller, body }: BodyRequest<PreviewBody>,
) -> HttpResult {
    let view = server.latest().await?;
    let ops = body.into_ops(server.node(), &caller, &view.tree)?;

    let network = caller.client_network();
    let build = move |tree: &Tree| {
        let simulation = Simulation::run(tree, &caller.authority, ops);
        let mut lost = simulation.lost_instances();
        lost.extend(newly_rejected(&simulation, &caller.authority));

        // These writes delete no registrations, so no service is emptied.
        let harmed = simulation.impact(&caller.authority, lost).harmed;
        answer::ok(tree.zxid(), &Emptied { services: Vec::new(), harmed, zxid: tree.zxid().0 })
    };
    long_read(server.node().clone(), network, view, None, build).await
}

/// Returns the instances that a changed admission policy would prevent from registering again.
fn newly_rejected(simulation: &Simulation, authority: &[AclId]) -> Vec<ZnodePath> {
    let Simulation { before, after } = simulation;
    let readable = ReadableTree { tree: before, authority };

    let mut rejected = Vec::new();
    for path in after.changed_since(before).into_iter().flatten() {
        if let Some((Kind::Admission, name)) = policy::parse_path(path.as_str())
            && let Some(policy) = after.policies().get(Kind::Admission, name)
            && policy.mode == Mode::Enforce
        {
            rejected.extend(instances_rejected_by(&readable, name, policy));
        }
    }
    rejected
}
