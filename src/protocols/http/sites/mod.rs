//! The routes for several sites. [`roost_core::sites`] explains how sites work together.
//!
//! `links` and `evacuations` serve operators. `export` serves the leaders of other sites, which
//! authenticate with a link credential instead of as users.

pub(crate) mod evacuations;
pub(crate) mod export;
pub(crate) mod links;
pub(crate) mod trial;

use std::path::PathBuf;

use roost_cluster::blocking::work_on;
use roost_cluster::node::{Node, View};
use roost_core::api::{LinkState, Sites};
use roost_core::limits::SITE_SILENCE_MS_MAX;
use roost_core::sites::{self, SiteScope};
use roost_core::types::{Code, Error};

use super::cluster::format_cluster_id;
use super::request::read;
use super::{HttpResult, HttpServer, ReadParams, ReadRequest, ServiceError};
use crate::services::admin::may_know_all_services;
use crate::services::{Selection, ServiceView};

/// How other sites connect to this node's HTTP port.
#[derive(Clone, Debug, Default)]
pub struct SiteTls {
    /// Whether the port accepts TLS.
    pub is_enabled: bool,
    /// The file with the certificate authority that other sites must trust.
    pub ca: Option<PathBuf>,
}

/// Lists the linked sites, with the state of each link and the age of its data.
#[utoipa::path(get, path = "/v1/sites", tag = "sites", params(ReadParams),
    responses((status = 200, description = "This site and its links", body = Sites)))]
pub(crate) async fn get_sites(
    ReadRequest { server, caller, consistency, .. }: ReadRequest,
) -> HttpResult {
    let view = consistency.view(&server).await?;
    let mut sites = describe(server.node(), &view).await;

    if !sites.links.is_empty() {
        let tree = &view.tree;
        sites.omissions = work_on(tree.znode_count(), || sites::omissions(tree, &caller.authority));
    }

    // Do not reveal the names of services that the caller may not see.
    let is_visible = |namespace: &str, service: &str| {
        let selection = Selection::new(namespace, service);
        may_know_all_services(&view.tree, &caller.authority)
            || ServiceView::for_listing(server.node(), &caller, &view.tree, selection).is_some()
    };
    for link in &mut sites.links {
        link.failovers.retain(|it| is_visible(&it.namespace, &it.service));
    }
    for report in sites.evacuations.iter_mut().flat_map(|evacuation| &mut evacuation.reports) {
        report.staying.retain(|it| is_visible(&it.namespace, &it.service));
        report.emptied.retain(|it| is_visible(&it.namespace, &it.service));
    }

    read::respond(&view, &sites)
}

/// Describes the links, including what only the leader knows about them.
pub(crate) async fn describe(node: &Node, view: &View) -> Sites {
    let tree = &view.tree;
    if sites::links(tree).next().is_none() {
        return sites::summarize(tree, node.wall_ms());
    }

    let mut summary = work_on(tree.znode_count(), || sites::summarize(tree, node.wall_ms()));
    let mut contacts = node.instances().site_contacts().await;
    for link in &mut summary.links {
        if let Some(contact) = contacts.remove(&link.name) {
            link.age_ms = contact.age_ms.or(link.age_ms);
            link.error = contact.error.or(link.error.take());
        } else if link.state == LinkState::Linked {
            // The last leader would have marked the site as unreachable if it had been silent for
            // any longer than this.
            let state_age_ms = view.age_ms.unwrap_or(0);
            link.age_ms = Some(SITE_SILENCE_MS_MAX + state_age_ms);
        }
    }

    summary
}

/// Returns where to find the instances that `site` has in `namespace`. Without a site, those are
/// the ordinary lists. `is_exact` excludes their failover instances.
pub(crate) fn site_scope(
    server: &HttpServer,
    namespace: String,
    site: Option<&str>,
    is_exact: bool,
) -> Result<SiteScope, ServiceError> {
    let Some(site) = site else { return Ok(SiteScope { namespace, omits_failover: is_exact }) };
    SiteScope::named(&server.node().local(), &namespace, site, is_exact)
        .ok_or_else(|| unknown(site))
}

fn unknown(site: &str) -> ServiceError {
    let message = format!("there is no link to a site {site:?}: `roost sites` lists the links");
    ServiceError::with_message(Code::NoNode, message)
}

fn own_cluster_id(node: &Node) -> Result<String, ServiceError> {
    Ok(node.cluster_id().map(format_cluster_id).ok_or(Error::NotInitialized)?)
}
