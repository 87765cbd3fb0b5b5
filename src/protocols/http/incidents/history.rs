use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::blocking::work_on;
use roost_cluster::node::{Departure, Happened, HistoryEntry, SAMPLE_INTERVAL_MS, SAMPLED};
use roost_core::registry::{self, List};
use roost_core::tree::{PastValue, Tree};
use roost_core::types::{AclId, ZnodePath, Zxid, map_of};

use crate::http::request::read;
use crate::http::znodes::search::{SearchTerms, searchable_text};
use crate::http::{HttpResult, HttpServer, QueryRequest, answer, in_range};
use crate::services::discovery::view::{may_find_list, may_read_list, may_subscribe_to_list};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The index of the last bucket in `minutes`. By default, that bucket is the current minute.
const MINUTES_MAX: u64 = 60;

/// The maximum number of instance IDs in an aggregated change.
const IDS_MAX: usize = 5;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct HistoryParams {
    /// Return only changes to this service.
    service: Option<String>,
    /// Return only changes in this namespace. An empty value means the default namespace. Default:
    /// all namespaces, or the default namespace if `service` is set.
    namespace: Option<String>,
    /// Return only changes at or after this time, in ms since the Unix epoch. Default: one hour
    /// ago. Older changes are available for a week, but only as per-minute totals.
    #[serde(default)]
    from_ms: u64,
    /// Return only changes before this time, in ms since the Unix epoch.
    until_ms: Option<u64>,
    /// Merge changes of the same kind to the same service within the same minute, unless their
    /// reasons differ.
    #[serde(default)]
    sums: bool,
    /// The start of the first bucket in `minutes`, in ms since the Unix epoch. Default: one hour
    /// ago.
    minutes_from_ms: Option<u64>,
    /// The width of each bucket in `minutes`, from 1 to 1440 minutes. Default: 1. The response
    /// covers at most 60 buckets after the first.
    minutes_each: Option<u64>,
    /// The maximum number of changes, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct History {
    /// The changes, newest first.
    changes: Vec<HistoryChange>,
    /// Instance counts per time bucket, newest first. They include changes that are not listed in
    /// `changes`.
    minutes: Vec<HistoryMinute>,
    /// The start of this node's history, in ms since the Unix epoch.
    since_ms: u64,
    /// The zxid of the responding node's state.
    zxid: u64,
}

/// The number of instances that came and went in one time bucket: a minute, unless `minutes_each`
/// is set.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HistoryMinute {
    /// The start of the bucket, in ms since the Unix epoch.
    at_ms: u64,
    /// The number of instances for each kind of change.
    counts: BTreeMap<&'static str, u64>,
}

/// The effect of one transaction on the instances of a service.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HistoryChange {
    /// The time of the change, in ms since the Unix epoch.
    at_ms: u64,
    /// The zxid of the transaction, or 0 for a per-minute total.
    zxid: u64,
    /// The service's namespace. Empty for the default namespace.
    namespace: String,
    /// The service name.
    service: String,
    /// The path of the service's instance list.
    list: String,
    /// The kind of change: `registered`, `left` (deregistered by the client), `expired` (its
    /// session timed out), `removed` (by another client), `suspect` (unresponsive, but kept by
    /// removal protection), `unhealthy` (its probes fail), `died` (its process is gone) or
    /// `recovered`.
    #[schema(value_type = String)]
    what: &'static str,
    /// The number of affected instances.
    count: u64,
    /// The IDs of the first few affected instances.
    ids: Vec<String>,
    /// The number of instances in the list after the change.
    left: u64,
    /// Who registered, deregistered or removed the instances. Omitted from a sum of changes that
    /// different clients made.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The reason, either supplied by the client or determined by roost.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// Returns the history of instance changes: individual changes for the last hour, and counts for
/// the last week.
#[utoipa::path(get, path = "/v1/history", tag = "services", params(HistoryParams),
    responses((status = 200, description = "The changes that this node retains", body = History)))]
pub(crate) async fn get_history(
    QueryRequest { server, caller, params }: QueryRequest<HistoryParams>,
) -> HttpResult {
    let limit = read::page_limit(params.limit)?;
    let minutes_each = in_range("minutes_each", params.minutes_each.unwrap_or(1), 1..=1_440)?;

    server.node().monitoring().wait_for_histories().await;
    let node = server.node();
    let tree = server.node().local();
    let hour_ago_ms = node.wall_ms().saturating_sub(HOUR_MS);
    let from_ms = if params.from_ms == 0 { hour_ago_ms } else { params.from_ms };
    let times_ms = from_ms..params.until_ms.unwrap_or(u64::MAX);
    let chart_ms = params.minutes_from_ms.unwrap_or(hour_ago_ms) / MINUTE_MS * MINUTE_MS;

    let (happenings, mut detailed_since_ms) = node.monitoring().history();
    let (totals, since_ms) = node.monitoring().totals(from_ms.min(chart_ms));
    let has_older = since_ms < detailed_since_ms;
    if has_older {
        // Start the individual changes at a full minute, so that they do not overlap with the
        // totals.
        detailed_since_ms = detailed_since_ms.next_multiple_of(MINUTE_MS);
    }

    let entries = happenings.len() + totals.len();
    work_on(entries, || {
        // Resolve each list and check its visibility only once.
        let filter = (params.service.as_deref(), params.namespace.as_deref());
        let mut lists: BTreeMap<&ZnodePath, Option<List<'_>>> = BTreeMap::new();
        let mut visible_list = |path| {
            let list = lists.entry(path).or_insert_with(|| {
                let list = tree.layouts().list_at(path.as_str())?;
                let is_visible = matches_filter(&list, filter)
                    && may_see_history(&tree, &caller.authority, path);
                is_visible.then_some(list)
            });
            list.clone()
        };

        // Collect the individual changes, merging similar ones if requested.
        let mut changes = Vec::new();
        let mut change_index = BTreeMap::new();
        let mut always_readable = BTreeMap::new();
        for happening in happenings.iter().filter(|happening| {
            happening.at_ms >= detailed_since_ms && times_ms.contains(&happening.at_ms)
        }) {
            let Some(list) = visible_list(&happening.list) else { continue };

            // The entry names instances, so deleting their restricted list must not reveal it.
            let permits_since =
                |zxid| tree.acls_permit_since(&happening.list, Zxid(zxid), &caller.authority);
            let was_always_readable =
                *always_readable.entry(&happening.list).or_insert_with(|| permits_since(0));
            if !was_always_readable && !permits_since(happening.zxid) {
                continue;
            }

            // The author is not part of the key, because each pod is a client of its own.
            let key =
                (happening.at_ms / MINUTE_MS, &happening.list, happening.what, &happening.reason);
            if params.sums
                && let Some(&index) = change_index.get(&key)
            {
                let sum: &mut HistoryChange = &mut changes[index];
                let free_slots = IDS_MAX.saturating_sub(sum.ids.len());
                sum.ids.extend(happening.ids.iter().take(free_slots).cloned());
                sum.count += happening.count;
                if sum.by != happening.by {
                    sum.by = None;
                }
            } else if changes.len() < limit {
                change_index.insert(key, changes.len());
                changes.push(to_history_change(list, happening));
            }
        }

        // Fill the buckets from the per-minute totals. For the period before the individual
        // changes, the totals are also listed as changes.
        let mut minutes: BTreeMap<u64, BTreeMap<&str, u64>> = BTreeMap::new();
        for ((at_ms, path), total) in totals.iter().rev() {
            let Some(list) = visible_list(path) else { continue };
            let bucket =
                at_ms.checked_sub(chart_ms).map(|after_ms| after_ms / (minutes_each * MINUTE_MS));
            let is_in_changes = has_older && *at_ms < detailed_since_ms && times_ms.contains(at_ms);
            for (kind, count) in total.counts() {
                if let Some(bucket) = bucket
                    && bucket <= MINUTES_MAX
                {
                    *minutes.entry(bucket).or_default().entry(kind.name()).or_default() += count;
                }
                if is_in_changes && changes.len() < limit {
                    let sum = HistoryEntry::from_totals(*at_ms, path, (kind, count), total.left);
                    changes.push(to_history_change(list.clone(), &sum));
                }
            }
        }

        let minutes = minutes.into_iter().rev().map(|(bucket, counts)| HistoryMinute {
            at_ms: chart_ms + bucket * minutes_each * MINUTE_MS,
            counts,
        });
        let body = History { changes, minutes: minutes.collect(), since_ms, zxid: tree.zxid().0 };
        answer::ok(tree.zxid(), &body)
    })
}

/// Returns whether `list` belongs to `service` and `namespace`. `None` matches everything, except
/// that a service without a namespace means the default namespace.
pub(crate) fn matches_filter(
    list: &List<'_>,
    (service, namespace): (Option<&str>, Option<&str>),
) -> bool {
    let namespace = namespace.or(service.map(|_| ""));
    service.is_none_or(|name| name == list.service)
        && namespace.is_none_or(|name| name == list.namespace)
}

/// Returns whether a client may see the history of `list`, which may have been deleted.
pub(crate) fn may_see_history(tree: &Tree, authority: &[AclId], list: &ZnodePath) -> bool {
    may_find_list(tree, authority, list)
        && may_read_list(tree, authority, list)
        && may_subscribe_to_list(tree, authority, list)
}

fn to_history_change(list: List<'_>, happening: &HistoryEntry) -> HistoryChange {
    let HistoryEntry { zxid, at_ms, list: path, what, count, ids, left, by, reason } =
        happening.clone();
    HistoryChange {
        at_ms,
        zxid,
        namespace: list.namespace.to_owned(),
        service: list.service.into_owned(),
        list: path.to_string(),
        what: what.name(),
        count,
        ids,
        left,
        by,
        reason,
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Samples {
    /// The node that took the samples.
    node: u64,
    /// The nominal interval between samples, in ms.
    interval_ms: u64,
    /// The sample times in ms since the Unix epoch, oldest first.
    at_ms: Vec<u64>,
    /// The values at those times, by metric name. A value is null if the system does not provide
    /// it.
    metrics: BTreeMap<&'static str, Vec<Option<f64>>>,
    zxid: u64,
}

/// Returns samples of this node's key metrics over the last hour.
#[utoipa::path(get, path = "/v1/cluster/samples", tag = "cluster",
    responses((status = 200, description = "The samples that this node has taken", body = Samples)))]
pub(crate) async fn get_samples(server: HttpServer) -> HttpResult {
    let samples = server.node().monitoring().samples();
    let zxid = server.node().local().zxid();
    let values = |index: usize| samples.iter().map(|sample| sample.values[index]).collect();

    let body = Samples {
        node: server.node().id(),
        interval_ms: SAMPLE_INTERVAL_MS,
        at_ms: samples.iter().map(|sample| sample.at_ms).collect(),
        metrics: map_of(SAMPLED.iter().enumerate().map(|(index, name)| (*name, values(index)))),
        zxid: zxid.0,
    };
    answer::ok(zxid, &body)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeparturesParams {
    /// Return only instances that match all of these words, as in `/v1/search`.
    text: Option<String>,
    /// Return only instances of this service.
    service: Option<String>,
    /// Return only instances in this namespace. An empty value means the default namespace.
    /// Default: all namespaces, or the default namespace if `service` is set.
    namespace: Option<String>,
    /// The maximum number of instances, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Departures {
    /// The departed instances, newest first.
    departures: Vec<DepartureBody>,
    /// The zxid of the responding node's state.
    zxid: u64,
}

/// An instance that is no longer registered.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Departure)]
pub(crate) struct DepartureBody {
    /// When the instance was removed, or stopped sending heartbeats if that was earlier, in ms
    /// since the Unix epoch.
    at_ms: u64,
    /// How the instance departed: `died` (its process exited without deregistering), `expired` (its
    /// session timed out), `left` (deregistered by the client) or `removed` (by an operator).
    #[schema(value_type = String)]
    what: &'static str,
    /// The service's namespace. Empty for the default namespace.
    namespace: String,
    /// The service name.
    service: String,
    /// The instance ID.
    id: String,
    /// The instance's host, or null if its registration could not be parsed.
    host: Option<String>,
    /// The instance's port.
    port: Option<u16>,
    /// The instance's metadata.
    metadata: BTreeMap<String, String>,
    /// The session that owned the registration, or null if there was none.
    session: Option<String>,
    /// The znode path of the registration.
    path: String,
    /// Who deregistered or removed the instance. For a drain, who started the drain.
    set_by: Option<String>,
    /// Why the instance was removed, or how roost detected that it was gone.
    reason: Option<String>,
}

/// Lists the instances that departed in the last hour and have not returned, according to this
/// node.
///
/// If a service has no instances left, its former instances stay listed for a day.
#[utoipa::path(get, path = "/v1/departures", tag = "services", params(DeparturesParams),
    responses((status = 200, description = "The instances", body = Departures)))]
pub(crate) async fn get_departures(
    QueryRequest { server, caller, params }: QueryRequest<DeparturesParams>,
) -> HttpResult {
    let limit = read::page_limit(params.limit)?;
    let filter = (params.service.as_deref(), params.namespace.as_deref());
    let words = params.text.as_deref().map(SearchTerms::new).transpose()?;

    server.node().monitoring().wait_for_histories().await;

    // Read the tree last, so that it is at least as new as the departures.
    let departures = server.node().monitoring().departures();
    let tree = server.node().local();

    let shown = departures.iter().filter_map(|departure| {
        let list = departure.path.parent()?;
        let Departure { path, acl, zxid, .. } = &**departure;
        let value = PastValue { path, acl, zxid: Zxid(*zxid) };
        let is_visible = matches_filter(&tree.layouts().list_at(list.as_str())?, filter)
            && tree.may_read_past(value, &caller.authority)
            && may_see_history(&tree, &caller.authority, &list);
        if !is_visible {
            return None;
        }
        to_departure_body(&tree, departure, words.as_ref())
    });

    let body = Departures { departures: shown.take(limit).collect(), zxid: tree.zxid().0 };
    answer::ok(tree.zxid(), &body)
}

/// Converts a departure to its JSON form. Returns `None` if it does not match all `words`.
fn to_departure_body(
    tree: &Tree,
    departure: &Departure,
    words: Option<&SearchTerms>,
) -> Option<DepartureBody> {
    let Departure { at_ms, path, what, session, data, by, reason, has_died, .. } = departure;
    let what = if *has_died { Happened::Died } else { *what };
    let (list, _) = tree.layouts().entry_at(path)?;
    let instance = registry::parse_instance(&list, path.name(), data.as_deref()).ok();

    if let Some(words) = words {
        let text = searchable_text(&list.service, path.name(), *session, instance.as_ref()?);
        if !words.matches(&text) {
            return None;
        }
    }

    Some(DepartureBody {
        at_ms: *at_ms,
        what: what.name(),
        namespace: list.namespace.to_owned(),
        service: list.service.to_string(),
        id: path.name().to_owned(),
        host: instance.as_ref().map(|instance| instance.host.clone()),
        port: instance.as_ref().map(|instance| instance.port),
        metadata: instance.map(|instance| instance.metadata).unwrap_or_default(),
        session: (!session.is_none()).then(|| session.to_string()),
        path: path.to_string(),
        set_by: by.clone(),
        reason: reason.clone(),
    })
}
