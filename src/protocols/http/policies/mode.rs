//! Shows and changes the cluster's mode.

use axum::http::Uri;

use roost_cluster::blocking;
use roost_core::api::{CurrentMode, ModeEffect, ModeSet, SetMode};
use roost_core::tree::{ModeImpact, Tree};
use roost_core::types::{AclId, ClusterMode, Error, Feature, Op, ZnodePath};

use crate::http::request::extract::parse_query;
use crate::http::request::{fields, read};
use crate::http::{BodyRequest, HttpResult, HttpServer, ReadParams, answer, retries};
use crate::services::write;

/// The number of paths that an effect lists.
const LISTED_PATHS_MAX: usize = 20;

/// Returns the cluster's mode.
#[utoipa::path(get, path = "/v1/mode", tag = "policies", params(ReadParams),
    responses((status = 200, description = "The mode", body = CurrentMode)))]
pub(crate) async fn get_mode(server: HttpServer, uri: Uri) -> HttpResult {
    let params: ReadParams = parse_query(&uri, fields::from_query)?;
    let view = params.view(&server).await?;
    read::respond(&view, &CurrentMode { mode: view.tree.mode(), zxid: view.tree.zxid().0 })
}

/// Changes the cluster's mode, and reports what that does to the existing services.
///
/// In strict mode, roost does nothing to the tree that no client or operator asked for. Policies
/// take precedence over the mode, and stay as they are.
#[utoipa::path(put, path = "/v1/mode", tag = "policies", request_body = SetMode,
    responses((status = 200, description = "The mode was changed", body = ModeSet)))]
pub(crate) async fn set_mode(
    BodyRequest { server, caller, body }: BodyRequest<SetMode>,
) -> HttpResult {
    let SetMode { mode, reason, dry_run } = body;
    let node = server.node();
    let caller = caller.with_reason(reason.as_deref())?;

    let tree = server.latest().await?.tree;
    let previous = tree.mode();
    let mut zxid = tree.zxid();
    if mode != previous {
        node.cluster().require(Feature::Modes).await?;
    }

    let curator_by_default = node.cluster().curator_by_default();
    let authority = caller.authority.clone();
    let examining = blocking::run(move || {
        describe(tree.mode_impact(mode, curator_by_default), mode, &tree, &authority)
    });
    let effects = examining.await.map_err(|_| Error::Stopping)?;

    let response = ModeSet { mode, previous, effects, dry_run, zxid: 0 };
    if !dry_run && mode != previous {
        let caller = caller.with_response(&response);
        (_, zxid) = write::submit(node, caller, Op::SetMode { mode }).await?;
    }

    let respond = if dry_run { answer::ok } else { retries::stored };
    respond(zxid, &ModeSet { zxid: zxid.0, ..response })
}

/// The wording for one field of a [`ModeImpact`].
struct Wording {
    code: &'static str,
    message: &'static str,
    is_disruptive: bool,
}

impl Wording {
    /// An effect that consumers notice immediately.
    fn disruptive(code: &'static str, message: &'static str) -> Wording {
        Wording { code, message, is_disruptive: true }
    }

    /// An effect on what roost does from now on.
    fn lasting(code: &'static str, message: &'static str) -> Wording {
        Wording { code, message, is_disruptive: false }
    }
}

/// Describes the impact of a switch to `mode`, without the paths that the caller may not see.
fn describe(
    impact: ModeImpact,
    mode: ClusterMode,
    tree: &Tree,
    authority: &[AclId],
) -> Vec<ModeEffect> {
    let parts = match mode {
        ClusterMode::Strict => strict_wording(impact),
        ClusterMode::Protective => protective_wording(impact),
    };

    let mut effects = Vec::new();
    for (wording, mut paths) in parts {
        paths.retain(|path| tree.is_discoverable(path, authority));
        if paths.is_empty() {
            continue;
        }

        effects.push(ModeEffect {
            code: wording.code.to_owned(),
            message: wording.message.to_owned(),
            disruptive: wording.is_disruptive,
            count: paths.len() as u64,
            paths: paths.iter().take(LISTED_PATHS_MAX).map(ToString::to_string).collect(),
        });
    }
    effects
}

fn strict_wording(impact: ModeImpact) -> Vec<(Wording, Vec<ZnodePath>)> {
    let expiring = "Suspect instances are no longer kept, because their sessions have timed out";
    let revived = "Instances whose ports refuse connections are listed again, until they are \
                   deregistered or expire";
    let curator_view = "ZooKeeper clients see the folders of these services instead of their \
                        instances, which breaks Curator, Spring Cloud and Dubbo 3 consumers. To \
                        avoid that, set a `curator` policy first";
    let protection = "Removal protection ends. To keep it, set a `removal` policy";
    let liveness = "Liveness probes stop. To keep them, set a `liveness` policy";
    let folders =
        "Empty services and namespaces stay. To have them removed, set a `folders` policy";

    vec![
        (Wording::disruptive("expiring", expiring), impact.expiring),
        (Wording::disruptive("revived", revived), impact.revived),
        (Wording::disruptive("curator_view", curator_view), impact.curator_view),
        (Wording::lasting("protection", protection), impact.protection),
        (Wording::lasting("liveness", liveness), impact.liveness),
        (Wording::lasting("folders", folders), impact.folders),
    ]
}

fn protective_wording(impact: ModeImpact) -> Vec<(Wording, Vec<ZnodePath>)> {
    let curator_view = "ZooKeeper clients see the instances of these services in Curator's format, \
                        instead of their folders";
    let protection =
        "Removal protection begins, so instances can stay for ten minutes after their timeout";
    let liveness = "Liveness probes begin, and instances whose ports refuse connections are hidden";
    let folders = "Empty services and namespaces are removed once they are abandoned";

    vec![
        (Wording::disruptive("curator_view", curator_view), impact.curator_view),
        (Wording::lasting("protection", protection), impact.protection),
        (Wording::lasting("liveness", liveness), impact.liveness),
        (Wording::lasting("folders", folders), impact.folders),
    ]
}
