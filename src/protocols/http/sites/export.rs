//! Serves the export request, with which the leader of a linked site pulls this site's instances.
//!
//! Any node can answer. The read is linearizable, so every response also proves to the importer
//! that this site has a quorum.

use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use tokio::time::{Instant, sleep, timeout_at};
use utoipa::IntoParams;

use roost_cluster::blocking::work_on;
use roost_cluster::node::{ImportProgress, Node};
use roost_core::api::{EvacuationReport, ExportPage};
use roost_core::identity::{Credentials, superuser};
use roost_core::sites::{self, Exporter, ImporterReport};
use roost_core::tree::Tree;
use roost_core::types::{Code, Feature, Op, SessionId, Txn, ZnodePath, Zxid};

use super::links::own_address;
use super::own_cluster_id;
use crate::http::{HttpResult, HttpServer, ServiceError, answer};
use crate::http_server::{authorization, parameters};

/// How long a request waits for a change before it confirms that there is none.
const WAIT: Duration = Duration::from_secs(1);

/// The pause after changes that did not affect the export. It bounds the work that a busy cluster
/// does for a waiting request.
const RECHECK_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Default, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExportParams {
    /// Return the changes after this zxid, and wait up to a second for one. Default: 0, which
    /// requests a complete export.
    since: Option<u64>,
    /// Continue a complete export. Pass `next` from the previous response.
    after: Option<String>,
    /// Also return failing instances, and the health of each instance.
    health: Option<bool>,
    /// Also return this site's current members and certificate authority.
    address: Option<bool>,
    /// Export nothing, and only confirm that this node serves the cluster with this ID. Needs no
    /// credential.
    probe: Option<String>,
    /// The ID of this site's evacuation, once the importer has applied it.
    evacuation: Option<u64>,
    /// With `evacuation`: the number of the importer's consumers that have been notified.
    notified: Option<u64>,
    /// With `evacuation`: the number of the importer's consumers that have not been notified yet.
    lagging: Option<u64>,
    /// With `evacuation`: the number of the importer's services that still use this site.
    staying: Option<u64>,
    /// The zxid up to which the importer has counted the consumers of removed instances.
    counted: Option<u64>,
    /// With `counted`: a JSON object that maps the path of a list to the number of its consumers
    /// that have not been notified yet.
    behind: Option<String>,
    /// Whether the importer restricts each registration to its `readers`. Without this, it receives
    /// only those that everyone may read.
    protected: Option<bool>,
    /// A JSON array with the paths of the lists whose instances the importer cannot read.
    unreadable: Option<String>,
}

impl ExportParams {
    /// Parses the query. The importer may run a newer version, so unknown parameters are ignored.
    fn parse(uri: &Uri) -> Result<ExportParams, ServiceError> {
        let mut params = ExportParams::default();

        for (name, value) in parameters(uri) {
            let number = match name.as_str() {
                "since" => &mut params.since,
                "evacuation" => &mut params.evacuation,
                "notified" => &mut params.notified,
                "lagging" => &mut params.lagging,
                "staying" => &mut params.staying,
                "counted" => &mut params.counted,
                "health" => {
                    params.health = Some(value == "true");
                    continue;
                }
                "behind" => {
                    params.behind = Some(value);
                    continue;
                }
                "protected" => {
                    params.protected = Some(value == "true");
                    continue;
                }
                "unreadable" => {
                    params.unreadable = Some(value);
                    continue;
                }
                "address" => {
                    params.address = Some(value == "true");
                    continue;
                }
                "probe" => {
                    params.probe = Some(value);
                    continue;
                }
                "after" => {
                    params.after = Some(value);
                    continue;
                }
                _ => continue,
            };

            *number = Some(value.parse().map_err(|_| {
                ServiceError::bad_request(format!("{name} is {value:?}: expected a whole number"))
            })?);
        }

        Ok(params)
    }

    /// Returns what the importer reports about its progress, for drains to wait for.
    fn progress(&self) -> Result<ImportProgress, ServiceError> {
        let lagging = serde_json::from_str(self.behind.as_deref().unwrap_or("{}"))
            .map_err(|err| ServiceError::bad_request(format!("behind is invalid: {err}")))?;
        let applied = Zxid(self.since.unwrap_or(0));
        Ok(ImportProgress { applied, counted: self.counted.map(Zxid), lagging })
    }
}

/// Returns the instances that this site exports to the calling site, or the changes to them.
/// Requires a link credential as the bearer token.
#[utoipa::path(get, path = "/v1/export", tag = "sites", params(ExportParams),
    responses((status = 200, description = "One page of instances", body = ExportPage)))]
pub(crate) async fn export(server: HttpServer, uri: Uri, headers: HeaderMap) -> HttpResult {
    let node = server.node();
    let params = ExportParams::parse(&uri)?;
    let after = params.after.as_deref().map(ZnodePath::parse).transpose()?;

    if let Some(cluster_id) = params.probe {
        return answer_probe(&server, cluster_id).await;
    }

    let token = match authorization(&headers)? {
        Some(Credentials::Token(token)) => token,
        _ => String::new(),
    };
    let Some((site, secret)) = sites::parse_credential(&token) else {
        let message = "only linked sites may send this request, with their link credential";
        return Err(ServiceError::with_message(Code::AuthFailed, message));
    };

    let cluster_id = own_cluster_id(node)?;
    node.watching().wait_for_changes_after(params.since.map(Zxid)).await;
    let mut tree = server.latest().await?.tree;
    authenticate(&tree, &cluster_id, site, secret)?;

    node.instances().record_import_progress(site, params.progress()?);
    store_report(node, &tree, site, &params).await?;
    store_importer_report(node, &tree, site, &params).await?;
    submit_report(node, sites::update_link_ops(&tree, site, |link| link.is_one_way = false))
        .await?;

    // Wait until something has changed for this importer.
    let deadline = Instant::now() + WAIT;
    let evacuation = own_evacuation(&tree);
    let mut since = Zxid(params.since.unwrap_or(0));
    let mut zxids = node.watching().zxids();
    let page = loop {
        let exporter = Exporter::new(&tree, site)
            .with_health(params.health == Some(true))
            .with_protected(params.protected == Some(true));
        let page = build_page(node, &tree, exporter, since, after.as_ref());
        let has_changes = page.full || !page.upsert.is_empty() || !page.remove.is_empty();
        if has_changes || own_evacuation(&tree) != evacuation {
            break page;
        }

        since = tree.zxid();
        sleep(RECHECK_PAUSE).await;
        let changed = async { while zxids.next().await.is_some_and(|zxid| zxid <= since) {} };
        let is_over = timeout_at(deadline, changed).await.is_err() || Instant::now() >= deadline;
        if is_over || server.stop().is_cancelled() {
            break page;
        }

        // The site may have been unlinked in the meantime.
        tree = node.local();
        authenticate(&tree, &cluster_id, site, secret)?;
    };

    // The importer probes what is announced, which older members would refuse.
    let announces = params.address == Some(true) && tree.has(Feature::LinkUpkeep);
    let own_name = sites::own_name(&tree).filter(|_| announces);
    let address = own_name.and_then(|name| own_address(&server, name, &[]).ok());

    answer::ok(
        tree.zxid(),
        &ExportPage { cluster_id, address, evacuation: own_evacuation(&tree), ..page },
    )
}

/// Responds with an empty page if this node could serve an export of the cluster `cluster_id`.
async fn answer_probe(server: &HttpServer, cluster_id: String) -> HttpResult {
    if cluster_id != own_cluster_id(server.node())? {
        return Err(ServiceError::bad_arguments("another cluster responds at that address"));
    }

    // A node that was removed from the cluster fails this read.
    server.latest().await?;
    answer::ok(Zxid(0), &ExportPage { cluster_id, ..ExportPage::default() })
}

/// Returns the changes since the zxid `since` if this node still knows them, and otherwise a page
/// of a complete export.
fn build_page(
    node: &Node,
    tree: &Tree,
    exporter: Exporter<'_>,
    since: Zxid,
    after: Option<&ZnodePath>,
) -> ExportPage {
    if since > Zxid(0) && since <= tree.zxid() && after.is_none() {
        let (start, changes) = node.watching().retained_changes(since, tree.zxid());
        let count = changes.iter().map(|change| change.events().len()).sum();
        let events = changes.iter().flat_map(|change| change.events().iter());

        if start == since
            && let Some(page) = work_on(count, || exporter.changes(events))
        {
            return page;
        }
    }

    work_on(tree.znode_count(), || exporter.page(after))
}

/// Checks that `secret` belongs to the link with `site`, and that the link was made by this
/// cluster.
fn authenticate(
    tree: &Tree,
    cluster_id: &str,
    site: &str,
    secret: &str,
) -> Result<(), ServiceError> {
    let secrets = sites::link_secrets(tree, site)
        .filter(|secrets| sites::is_same_secret(secrets.inbound.as_bytes(), secret));

    let message = match secrets {
        Some(secrets) if secrets.cluster_id == cluster_id => return Ok(()),
        Some(_) => "the exporting site was restored from a backup: link the sites again",
        None => "the exporting site does not know this link: unlink it, or link the sites again",
    };
    Err(ServiceError::with_message(Code::AuthFailed, message))
}

/// Returns the ID of this site's own evacuation.
fn own_evacuation(tree: &Tree) -> Option<u64> {
    sites::evacuation(tree, sites::own_name(tree)?).map(|(id, _)| id)
}

/// Stores what the importer `site` reports about this site's evacuation, unless it is known.
async fn store_report(
    node: &Node,
    tree: &Tree,
    site: &str,
    params: &ExportParams,
) -> Result<(), ServiceError> {
    let Some((id, own_name)) = params.evacuation.zip(sites::own_name(tree)) else { return Ok(()) };
    let report = EvacuationReport {
        site: site.to_owned(),
        notified: params.notified.unwrap_or(0),
        lagging: params.lagging.unwrap_or(0),
        staying_count: params.staying.unwrap_or(0),
        ..EvacuationReport::default()
    };

    submit_report(node, sites::report_ops(tree, own_name, id, &report)).await
}

/// Stores what `site` cannot import, unless that is known.
async fn store_importer_report(
    node: &Node,
    tree: &Tree,
    site: &str,
    params: &ExportParams,
) -> Result<(), ServiceError> {
    // During a complete export, the importer has not seen every list yet.
    if params.since.unwrap_or(0) == 0 {
        return Ok(());
    }

    let unreadable = serde_json::from_str(params.unreadable.as_deref().unwrap_or("[]"))
        .map_err(|err| ServiceError::bad_request(format!("unreadable is invalid: {err}")))?;
    let report = ImporterReport { is_outdated: params.protected != Some(true), unreadable };
    submit_report(node, report.store_ops(tree, site)).await
}

/// Submits the `ops` that store a report. If the tree rejects them, the importer's next request
/// repeats the report.
async fn submit_report(node: &Node, ops: Vec<Op>) -> Result<(), ServiceError> {
    if !ops.is_empty() {
        node.submit(Txn::new(SessionId::NONE, vec![superuser()], Op::Multi(ops))).await?;
    }

    Ok(())
}
