use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_core::api::{Condition, LabelShare, ServiceInstances};
use roost_core::tree::Tree;
use roost_core::types::hash;

use crate::http::request::read;
use crate::http::{
    HttpResult, IfNoneMatch, ReadParams, ReadRequest, ServiceError, answer, long_read,
};
use crate::services::incidents::{Fleet, LABELS, ServiceCondition};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct OverviewParams {
    /// Return only services in this namespace. An empty value means the default namespace. Default:
    /// all namespaces.
    namespace: Option<String>,
    /// Return only services whose names contain all of these words, ignoring case.
    #[serde(default)]
    text: String,
    /// Return only services that are down or degraded.
    #[serde(default)]
    troubled: bool,
    /// Also break down each service's instances by this label: `zone`, `region`, `rack`, `team` or
    /// `version`.
    by: Option<String>,
    /// Include services that have no instances or consumers, and have lost no instances in the last
    /// hour.
    #[serde(default)]
    empty: bool,
    /// The maximum number of services, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
    /// The number of services to skip.
    #[serde(default)]
    skip: usize,
    /// Sort by name and start after this service. Pass an empty string for the first page, and the
    /// last name of the previous page after that. Requires `namespace`.
    after: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Overview<'a> {
    /// The services, worst first and then by name.
    services: Vec<ServiceStanding<'a>>,
    /// The total number of services that match the request.
    matched: usize,
    /// If `after` was set: its value for the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
    /// Totals across all services that the caller may see.
    totals: ServiceTotals,
    zxid: u64,
}

impl Overview<'_> {
    /// Returns the ETag. It excludes the zxid, which also advances with writes that affect no
    /// service.
    fn etag(&self) -> String {
        format!("\"{:x}\"", hash(&(&self.services, self.matched, &self.totals)))
    }
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub(crate) struct ServiceStanding<'a> {
    /// The service's namespace. Empty for the default namespace.
    namespace: &'a str,
    /// The service name.
    name: &'a str,
    /// The service's current condition.
    condition: Condition,
    /// The number of instances, in all layouts.
    providers: u64,
    /// The number of entries that cannot be parsed. They do not count as instances.
    unparsable: u64,
    /// The number of registered consumers.
    consumers: u64,
    /// The number of unresponsive instances that removal protection is keeping.
    suspect: u64,
    /// The number of instances whose health probes or checks fail.
    unhealthy: u64,
    /// The number of other instances that report themselves as out of service.
    failed: u64,
    /// The number of instances that are in service, but have a check that reports a warning.
    warning: u64,
    /// The number of instances that expired in the last hour and were not replaced. If the service
    /// has no instances, the period is one day.
    lost: u64,
    /// When the last lost instance expired, in ms since the Unix epoch.
    lost_at_ms: Option<u64>,
    /// The number of instances that operators removed in the same period, and that have not
    /// returned.
    removed: u64,
    /// When the service became `down` or `degraded`, in ms since the Unix epoch.
    since_ms: Option<u64>,
    /// Whether all of the service's traffic goes to failover instances from other sites.
    failover_only: bool,
    /// The layouts that the service's registrations use.
    layouts: &'a BTreeSet<&'a str>,
    /// The number of instances in each state, or null if the caller may not read all of them.
    #[schema(value_type = Option<ServiceInstances>)]
    instances: Option<&'a ServiceInstances>,
    /// If `by` was set: the instances grouped by the value of that label. Instances without the
    /// label are listed under the empty string.
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<BTreeMap<String, LabelShare>>,
}

#[derive(Debug, Default, Hash, Serialize, ToSchema)]
pub(crate) struct ServiceTotals {
    /// The number of services.
    services: u64,
    /// The number of services that are down or degraded.
    troubled: u64,
    /// The number of services that are down.
    down: u64,
    /// The number of instances.
    providers: u64,
    /// The number of consumers.
    consumers: u64,
}

impl ServiceTotals {
    pub(crate) fn from_services<'a>(
        services: impl Iterator<Item = &'a ServiceCondition<'a>>,
    ) -> ServiceTotals {
        let mut totals = ServiceTotals::default();
        for ServiceCondition { condition, providers, consumers, .. } in services {
            totals.services += 1;
            totals.troubled += u64::from(*condition <= Condition::Degraded);
            totals.down += u64::from(*condition == Condition::Down);
            totals.providers += providers;
            totals.consumers += consumers;
        }
        totals
    }
}

/// Lists all services with their problems, worst first.
#[utoipa::path(get, path = "/v1/overview", tag = "services",
    params(OverviewParams, ReadParams,
        ("If-None-Match" = Option<String>, Header, description = "The `ETag` of an earlier response")),
    responses((status = 200, description = "The services", body = Overview),
        (status = 304, description = "Nothing has changed since the earlier response")))]
pub(crate) async fn get_overview(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<OverviewParams>,
    if_none_match: IfNoneMatch,
) -> HttpResult {
    let limit = read::page_limit(params.limit)?;
    if params.after.is_some() && params.namespace.is_none() {
        return Err(ServiceError::bad_arguments("after requires namespace, which may be empty"));
    }
    if let Some(by) = params.by.as_deref().filter(|by| !LABELS.contains(by)) {
        let message = format!("by is {by:?}: expected {}", LABELS.join(", "));
        return Err(ServiceError::bad_arguments(message));
    }

    server.node().monitoring().wait_for_histories().await;
    let view = fresh.view(&server).await?;
    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        let overviews = &server.0.overviews;
        let fleet = if params.empty {
            let departures = server.node().monitoring().departures();
            Fleet::with_subset(server.node(), &departures, tree, &caller.authority, overviews, None)
        } else {
            Fleet::new(server.node(), tree, &caller.authority, overviews)
        };
        let body = build_overview(&fleet, &params, limit, tree);

        let tag = body.etag();
        let response = if if_none_match.matches(&tag) {
            answer::empty_at(StatusCode::NOT_MODIFIED, tree.zxid())
        } else {
            answer::json_at(StatusCode::OK, tree.zxid(), &body)
        };
        Ok(answer::with_etag(response, &tag))
    })
    .await
}

fn build_overview<'a>(
    fleet: &'a Fleet<'_>,
    params: &OverviewParams,
    limit: usize,
    tree: &Tree,
) -> Overview<'a> {
    let text = params.text.to_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();

    // Services without instances, consumers or recent losses are included only on request.
    let is_used = |service: &&ServiceCondition<'_>| params.empty || service.is_used();

    // Conditions are ordered worst first, so `<= Degraded` means down or degraded.
    let is_wanted = |service: &&ServiceCondition<'_>| {
        let has_words = || {
            let full_name = format!("{}/{}", service.namespace, service.name).to_lowercase();
            words.iter().all(|word| full_name.contains(word))
        };
        params.namespace.as_ref().is_none_or(|wanted| *wanted == service.namespace)
            && (!params.troubled || service.condition <= Condition::Degraded)
            && (words.is_empty() || has_words())
    };

    let mut services: Vec<&ServiceCondition<'_>> =
        fleet.services.iter().filter(is_used).filter(is_wanted).collect();
    let matched = services.len();
    match &params.after {
        // The sort is stable, so services with equal problems stay in name order.
        None => {
            services.sort_by_key(|service| (service.condition, Reverse(service.problem_count())))
        }
        Some(after) => {
            services.retain(|service| *service.name > **after);
            services.sort_by(|a, b| a.name.cmp(&b.name));
        }
    }

    let mut remaining = services.into_iter().skip(params.skip);
    let page: Vec<&ServiceCondition<'_>> = remaining.by_ref().take(limit).collect();
    let standing = |service: &'a ServiceCondition<'_>| ServiceStanding {
        namespace: &service.namespace,
        name: &service.name,
        condition: service.condition,
        providers: service.providers,
        unparsable: service.unparsable_count(),
        consumers: service.consumers,
        suspect: service.suspect,
        unhealthy: service.unhealthy,
        failed: service.failed_count(),
        warning: service.warning_count(),
        lost: service.lost,
        lost_at_ms: service.lost_at_ms,
        removed: service.removed,
        since_ms: service.since_ms,
        failover_only: service.overview.as_ref().is_some_and(|overview| overview.is_failover_only),
        layouts: &service.layouts,
        instances: service.overview.as_ref().map(|glance| &glance.instances),
        labels: params.by.as_deref().map(|by| fleet.by_label(service, by)),
    };

    // `next` is a service name, so it is only returned when paging in name order.
    let last = page.last().filter(|_| params.after.is_some() && remaining.next().is_some());
    Overview {
        next: last.map(|last| &*last.name),
        services: page.into_iter().map(standing).collect(),
        matched,
        totals: ServiceTotals::from_services(fleet.services.iter().filter(is_used)),
        zxid: tree.zxid().0,
    }
}
