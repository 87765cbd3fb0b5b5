//! Starts and ends evacuations. The leader moves the traffic, and `GET /v1/sites` shows how far it
//! has got.

use roost_core::access::Right;
use roost_core::api::{EvacuateSite, LinkState, SiteChanged};
use roost_core::identity::client_display_name;
use roost_core::policy::Pattern;
use roost_core::sites::{self, Evacuation};
use roost_core::tree::Tree;
use roost_core::types::{Code, Op};

use super::unknown;
use crate::http::{
    BodyRequest, Caller, HttpResult, HttpServer, PathParam, QueryRequest, RemoveParams,
    ServiceError, answer,
};
use crate::services::change;

/// Moves traffic away from a site. If that is this site, all linked sites follow. Otherwise only
/// this site stops using the other one.
#[utoipa::path(put, path = "/v1/sites/evacuations/{site}", tag = "sites",
    params(("site" = String, Path, description = "The name of the site")),
    request_body = EvacuateSite,
    responses((status = 200, description = "The evacuation has started", body = SiteChanged)))]
pub(crate) async fn evacuate_site(
    PathParam(site): PathParam<String>,
    BodyRequest { server, caller, body }: BodyRequest<EvacuateSite>,
) -> HttpResult {
    if body.reason.trim().is_empty() {
        let message = "reason is empty: explain why the site is evacuated";
        return Err(ServiceError::bad_arguments(message));
    }
    let caller = caller.with_reason(Some(&body.reason))?;
    authorize(&server, &caller).await?;

    let record = Evacuation { set_by: client_display_name(&caller.authority), reason: body.reason };
    let plan = |tree: &Tree| {
        let mut linked = sites::links(tree).filter(|link| link.state != LinkState::Unlinking);
        if sites::own_name(tree) != Some(site.as_str()) {
            linked.find(|link| link.address.name == site).ok_or_else(|| unknown(&site))?;
        } else if linked.next().is_none() {
            let message = "this site has no links, so its traffic has nowhere to go";
            return Err(ServiceError::bad_arguments(message));
        }

        // Repeating the request starts over, so that every site sends a current report.
        let path = sites::evacuation_path(&site)?;
        let mut ops = end_evacuation_ops(tree, &site);
        ops.extend(sites::create_record_ops(tree, &path, &record));
        Ok(ops)
    };

    let zxid = change(server.node(), &caller.on_behalf(), plan).await?;
    answer::ok(zxid, &SiteChanged { site, zxid: zxid.0 })
}

/// Ends an evacuation that was started in this site.
#[utoipa::path(delete, path = "/v1/sites/evacuations/{site}", tag = "sites",
    params(("site" = String, Path, description = "The name of the site"), RemoveParams),
    responses((status = 200, description = "The evacuation has ended", body = SiteChanged)))]
pub(crate) async fn resume_site(
    PathParam(site): PathParam<String>,
    QueryRequest { server, caller, params }: QueryRequest<RemoveParams>,
) -> HttpResult {
    let caller = caller.with_reason(params.reason.as_deref())?;
    authorize(&server, &caller).await?;

    let plan = |tree: &Tree| {
        let ops = end_evacuation_ops(tree, &site);
        if !ops.is_empty() {
            return Ok(ops);
        }

        let message = match sites::link(tree, &site).and_then(|link| link.evacuation) {
            Some(_) => format!("{site} has evacuated itself: resume it in that site"),
            None => format!("the site {site:?} is not evacuated"),
        };
        Err(ServiceError::with_message(Code::NoNode, message))
    };

    let zxid = change(server.node(), &caller.on_behalf(), plan).await?;
    answer::ok(zxid, &SiteChanged { site, zxid: zxid.0 })
}

/// Returns the ops that delete the evacuation of `site` with its reports, if there is one.
pub(super) fn end_evacuation_ops(tree: &Tree, site: &str) -> Vec<Op> {
    let Ok(path) = sites::evacuation_path(site) else { return Vec::new() };
    let paths = tree.subtree(path.as_str()).map(|(path, _)| path.clone());

    let mut ops: Vec<Op> = paths.map(|path| Op::Delete { path, version: None }).collect();
    ops.reverse();
    ops
}

/// Checks, against the latest state, that the caller may steer the traffic of every service.
async fn authorize(server: &HttpServer, caller: &Caller) -> Result<(), ServiceError> {
    let tree = server.latest().await?.tree;
    let everything: Pattern = "/**".parse().expect("the pattern is valid");

    let access = tree.access();
    if !access.are_logins_required() || access.covers(&caller.authority, &everything, Right::Steer)
    {
        return Ok(());
    }

    let message = access.denial_message(&caller.authority, everything.as_str(), Right::Steer);
    Err(ServiceError::with_message(Code::NoAuth, message))
}
