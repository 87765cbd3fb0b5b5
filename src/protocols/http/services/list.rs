//! Lists services, returns a service or its changes, and lists address conflicts.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{Happened, Node};
use roost_core::access::Right;
use roost_core::api::{Condition, ServiceSummary};
use roost_core::limits::ENTRIES_EXAMINED_MAX;
use roost_core::tree::{Lists, Tree};
use roost_core::types::{Zxid, map_of};

use super::json::{Conflict, ServiceBody, ServiceDelta, format_checksum, service_body};
use super::list_cache::{self, CACHED_ENTRIES_MIN};
use super::list_stream;
use super::{ServiceUrl, resolve_namespace};
use crate::http::request::read;
use crate::http::sites::site_scope;
use crate::http::watch::position::Position;
use crate::http::watch::staleness::Staleness;
use crate::http::watch::stream_headers::StreamHeaders;
use crate::http::{
    Accept, HttpResult, IfNoneMatch, LastEventId, PathParam, ReadParams, ReadRequest, ServiceError,
    answer, long_read,
};
use crate::services::Caller;
use crate::services::discovery::access::needs_full_list;
use crate::services::discovery::delta::RecentChanges;
use crate::services::discovery::list::Summary;
use crate::services::discovery::{Selection, ServiceView, list, parse_label, view};
use crate::services::incidents::Fleet;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ServicesParams {
    /// The namespace. Default: the one in the URL, or the default namespace.
    #[serde(default)]
    namespace: String,
    /// Read the local copy of what this linked site exports. Default: this site.
    site: Option<String>,
    /// Omit failover instances. In strict mode, naming this site in `site` has the same effect.
    #[serde(default)]
    exact_site: bool,
    /// Return only services whose names start with this prefix.
    #[serde(default)]
    prefix: String,
    /// Return only services that have instances in this group.
    group: Option<String>,
    /// Return only services that have instances of this layout (`roost`, `dubbo`, `curator`,
    /// `motan`, `kratos`, `serverset`, or the name of a `layout` policy) or framework (`spring`,
    /// `dubbo_application`).
    layout: Option<String>,
    /// Return only services that have instances with this metadata, given as `key=value`.
    label: Option<String>,
    /// Include services that have no instances or consumers, and have lost no instances in the
    /// last hour. Default: true.
    #[serde(default = "yes")]
    #[param(required = false)]
    empty: bool,
    /// The maximum number of items, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
    /// Start after this item. To get the next page, pass `next` from the previous response.
    #[serde(default)]
    after: String,
}

fn yes() -> bool {
    true
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Services<'a> {
    /// The services, sorted by name.
    services: Vec<ServiceSummaryBody<'a>>,
    /// The value of `after` for the next page, if there may be one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ServiceSummary)]
pub(crate) struct ServiceSummaryBody<'a> {
    #[serde(flatten)]
    base: ServiceSummary,
    /// The service's current condition.
    condition: Condition,
    /// The layouts that the service's registrations use.
    layouts: BTreeSet<&'a str>,
}

/// Lists services across all layouts.
#[utoipa::path(get, path = "/v1/services", tag = "services", params(ServicesParams, ReadParams),
    responses((status = 200, description = "One page of services", body = Services)))]
pub(crate) async fn list_services(
    PathParam(url): PathParam<ServiceUrl>,
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<ServicesParams>,
) -> HttpResult {
    let namespace = resolve_namespace(url.namespace, Some(params.namespace))?;
    let scope = site_scope(&server, namespace, params.site.as_deref(), params.exact_site)?;
    let limit = read::page_limit(params.limit)?;
    let selection = Selection {
        namespace: scope.namespace,
        omits_failover: scope.omits_failover,
        service: String::new(),
        layout: params.layout,
        group: params.group,
        label: params.label.as_deref().map(parse_label).transpose()?,
        ..Selection::default()
    };

    let view = fresh.view(&server).await?;
    selection.check_layout(&view.tree)?;
    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        let zxid = tree.zxid();

        // A service that has recently lost instances does not count as empty.
        let departures = server.node().monitoring().departures();
        let unexpected = departures.iter().filter(|departure| departure.what != Happened::Left);
        let lists_with_losses: BTreeSet<&str> =
            unexpected.filter_map(|departure| departure.path.parent_str()).collect();
        let is_wanted = |found: &Summary<'_>, lists: Lists<'_>| {
            params.empty
                || found.providers + found.consumers > 0
                || lists.iter().any(|list| lists_with_losses.contains(list.as_str()))
        };

        let names = (params.prefix.as_str(), params.after.as_str());
        let (found, next) =
            list::page(server.node(), &caller, tree, &selection, names, limit, is_wanted);

        // Compute the conditions of only the services on this page.
        let names: Vec<&str> = found.iter().map(|found| found.name).collect();
        let scope = Some((selection.namespace.as_str(), &names[..]));
        let fleet = Fleet::with_subset(
            server.node(),
            &departures,
            tree,
            &caller.authority,
            &server.0.overviews,
            scope,
        );
        let evaluated: BTreeMap<&str, _> =
            map_of(fleet.services.iter().map(|service| (&*service.name, service)));

        let services = found.into_iter().map(|found| {
            let service = evaluated.get(found.name);
            ServiceSummaryBody {
                condition: service.map_or(Condition::Empty, |service| service.condition),
                base: ServiceSummary {
                    name: found.name.to_owned(),
                    providers: service.map_or(0, |service| service.providers),
                    consumers: found.consumers as u64,
                },
                layouts: found.layouts,
            }
        });
        let services = services.collect();
        answer::ok(zxid, &Services { services, next, zxid: zxid.0 })
    })
    .await
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ServiceParams {
    /// The namespace. Default: the one in the URL, or the default namespace.
    #[serde(default)]
    namespace: String,
    /// Read the local copy of what this linked site exports. Default: this site.
    site: Option<String>,
    /// Omit failover instances. In strict mode, naming this site in `site` has the same effect.
    #[serde(default)]
    exact_site: bool,
    /// Return only instances in this group.
    group: Option<String>,
    /// Return only instances of this layout or framework.
    layout: Option<String>,
    /// Return only instances with this metadata, given as `key=value`.
    label: Option<String>,
    /// Omit instances whose health probes fail, unless all of them fail. Cannot be combined with
    /// `since`.
    #[serde(default)]
    healthy_only: bool,
    /// Stream the complete list as server-sent events: once immediately, and again after every
    /// change. `Accept: text/event-stream` has the same effect. Changes that affect only consumers
    /// do not trigger an event. Cannot be combined with `since`.
    #[serde(default)]
    watch: bool,
    /// Return only the changes after this zxid. With `If-None-Match`, the response is 304 if
    /// nothing has changed, however old the zxid is.
    #[param(value_type = Option<u64>)]
    since: Option<Position>,
}

/// A service or, with `since`, the changes to it.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum ServiceAnswer<'a> {
    Service(ServiceBody<'a>),
    Delta(ServiceDelta<'a>),
}

/// Returns a service with its instances and consumers, across all layouts.
#[utoipa::path(get, path = "/v1/services/{name}", tag = "services",
    params(ServiceParams, ReadParams, StreamHeaders,
        ("If-None-Match" = Option<String>, Header, description = "The `ETag` of an earlier response"),
        ("Last-Event-ID" = Option<u64>, Header, description = "With `watch` only: the first list is at least as recent as this zxid")),
    responses((status = 200, description = "The service. With `since`, the changes to its instances. With `watch`, an event that \
         contains the service after every change",
            content((ServiceAnswer = "application/json"), (String = "text/event-stream"))),
        (status = 304, description = "Nothing has changed since the earlier response")))]
pub(crate) async fn get_service(
    PathParam(url): PathParam<ServiceUrl>,
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<ServiceParams>,
    if_none_match: IfNoneMatch,
    LastEventId(last_event_id): LastEventId,
    accept: Accept,
    headers: StreamHeaders,
) -> HttpResult {
    let is_watched = params.watch || list_stream::wants_events(&accept);
    if is_watched && params.since.is_some() {
        let message = "watch cannot be combined with since, because it sends complete lists: use \
                 /v1/watch to receive changes";
        return Err(ServiceError::bad_arguments(message));
    }
    if params.healthy_only && params.since.is_some() {
        let message = "healthy_only cannot be combined with since: each change includes the instance's health";
        return Err(ServiceError::bad_arguments(message));
    }

    let namespace = resolve_namespace(url.namespace, Some(params.namespace))?;
    let scope = site_scope(&server, namespace, params.site.as_deref(), params.exact_site)?;
    let selection = Selection {
        namespace: scope.namespace,
        omits_failover: scope.omits_failover,
        service: url.name,
        layout: params.layout,
        group: params.group,
        label: params.label.as_deref().map(parse_label).transpose()?,
        ..Selection::default()
    };
    if is_watched {
        let staleness = Staleness::admit(&server, fresh, headers, last_event_id).await?;
        return list_stream::open_stream(
            &server,
            caller,
            staleness,
            selection,
            params.healthy_only,
        );
    }

    // A client without a position still expects a delta.
    let since = params.since.map(|since| Zxid(since.resume_zxid(server.node()).unwrap_or(0)));
    server.node().watching().wait_for_changes_after(since).await;
    let view = fresh.view(&server).await?;
    selection.check_layout(&view.tree)?;
    view::authorize(server.node(), &caller, &view.tree, &selection, Right::Read)?;
    let (tag, entries) = {
        let service = ServiceView::new(&view.tree, &caller.authority, selection.clone())?;
        // A delta has no consumers or rules, so they must not affect its ETag.
        (service_etag(service.revision_and_checksum(params.since.is_some())), service.entry_count())
    };

    // The history is only needed for a delta. If `since` is ahead of this state, or the history no
    // longer reaches back to it, the delta holds the full list instead. This node cannot tell
    // whether anything has changed since a zxid that it has not reached, and the history does not
    // show what new permissions have changed.
    let is_comparable = since.is_none_or(|since| {
        since <= view.tree.zxid()
            && !headers.is_from_other_cluster(&server)
            && !needs_full_list(&view.tree, &caller.authority, &selection, since)
    });
    let is_current = is_comparable && if_none_match.matches(&tag);
    if since.is_none() && !is_current && entries >= CACHED_ENTRIES_MIN {
        let list =
            list_cache::full_list(&server, &caller, &view.tree, selection, params.healthy_only);
        // Box the future, because every request for a service would have to carry it.
        let response = Box::pin(list).await?;
        return Ok(read::with_age(&view, answer::with_etag(response, &tag)));
    }

    let past = since.filter(|_| is_comparable && !is_current).and_then(|since| {
        let resolved = selection.clone().resolve(&view.tree);
        RecentChanges::of_service(server.node(), &view.tree, &caller.authority, &resolved, since)
    });

    let bytes = match &past {
        // A 304 is cheap enough to build inline.
        _ if is_current => 0,
        Some(past) => view::estimate_large_delta_bytes(&view.tree, &past.paths()),
        None => view::estimate_large_response_bytes(&view.tree, slice::from_ref(&selection)),
    };
    long_read(server.node().clone(), caller.client_network(), view, Some(bytes), move |tree| {
        let service = ServiceView::new(tree, &caller.authority, selection)?;
        let zxid = tree.zxid();

        let body = match since {
            _ if is_current => None,
            None => {
                let body = service_body(&service, params.healthy_only, zxid.0);
                Some(ServiceAnswer::Service(body))
            }
            Some(_) => {
                let delta =
                    ServiceDelta::new(&service, since, past.as_ref(), zxid).in_mode(tree.mode());
                if delta.is_empty() { None } else { Some(ServiceAnswer::Delta(delta)) }
            }
        };

        let response = match &body {
            Some(body) => answer::json_at(StatusCode::OK, zxid, body),
            None => answer::empty_at(StatusCode::NOT_MODIFIED, zxid),
        };
        Ok(answer::with_etag(response, &tag))
    })
    .await
}

/// Formats a service's revision and checksum as an ETag.
pub(crate) fn service_etag((revision, sign): (Zxid, u64)) -> String {
    format!("\"{revision}-{}\"", format_checksum(sign))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ConflictsParams {
    /// Return only conflicts in this service.
    service: Option<String>,
    /// The namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
    /// Start after this service. To get the next page, pass `next` from the previous response.
    #[serde(default)]
    after: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Conflicts<'a> {
    /// The conflicts, sorted by service.
    conflicts: Vec<ConflictOf<'a>>,
    /// The value of `after` for the next page, if there may be one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ConflictOf<'a> {
    /// The service name.
    service: &'a str,
    #[serde(flatten)]
    conflict: Conflict<'a>,
}

/// Lists address conflicts: registrations that are hidden because another session registered the
/// same address later.
#[utoipa::path(get, path = "/v1/conflicts", tag = "services", params(ConflictsParams, ReadParams),
    responses((status = 200, description = "One page of conflicts", body = Conflicts)))]
pub(crate) async fn list_conflicts(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<ConflictsParams>,
) -> HttpResult {
    let view = fresh.view(&server).await?;
    let node = server.node().clone();
    let network = caller.client_network();
    let build = move |tree: &Tree| page_of_conflicts(server.node(), &caller, tree, &params);
    long_read(node, network, view, None, build).await
}

fn page_of_conflicts(
    node: &Node,
    caller: &Caller,
    tree: &Tree,
    params: &ConflictsParams,
) -> HttpResult {
    let zxid = tree.zxid();
    let service_filter = params.service.as_deref();
    let all =
        tree.services().named(&params.namespace, service_filter.unwrap_or_default(), &params.after);
    let mut remaining = all
        .filter(|(name, _)| service_filter.is_none_or(|service_filter| service_filter == *name))
        .peekable();

    let mut conflicts = Vec::new();
    let mut examined = 0;
    let mut last = None;
    while examined < ENTRIES_EXAMINED_MAX {
        let Some((name, _)) = remaining.next() else { break };
        let selection = Selection::new(&params.namespace, name);
        // Skip services that the caller may not read, so that `next` never names one.
        let service = ServiceView::for_listing(node, caller, tree, selection);
        let Some(service) = service else { continue };

        last = Some(name);

        // Count each service as well as its instances, so that empty services also use up the
        // budget.
        examined += 1 + view::counts(tree, &caller.authority, &service.selection).instances;
        for (loser, winner) in service.instances().conflicts {
            let conflict = Conflict::new(loser, winner);
            conflicts.push(ConflictOf { service: name, conflict });
        }
    }

    let next = last.filter(|_| remaining.peek().is_some());
    answer::ok(zxid, &Conflicts { conflicts, next, zxid: zxid.0 })
}
