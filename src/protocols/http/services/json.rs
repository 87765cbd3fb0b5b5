//! The JSON representation of a service, with its instances and consumers, and of changes to it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use roost_core::api::{Consumer, Gone, Opaque, Origin, Provider, SiteFreshness};
use roost_core::move_optional_fields;
use roost_core::registry::{Category, CheckedService, Health, Instance};
use roost_core::types::{ClusterMode, Stat, ZnodePath, Zxid, map_of};

use super::change_log::{ChangeLog, EntryState};
use super::lazy_array::LazyArray;
use crate::services::Registered;
use crate::services::discovery::delta::{Delta, RecentChanges};
use crate::services::discovery::view::ListEntry;
use crate::services::discovery::{LabelBudget, Selection, ServiceView};

#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = Service)]
pub(crate) struct ServiceBody<'a> {
    /// The service name.
    name: &'a str,
    /// The service's namespace. Empty for the default namespace.
    namespace: &'a str,
    /// The service's instances, sorted by ID.
    #[schema(value_type = Vec<Provider>)]
    providers: LazyArray<'a, Provider>,
    /// The service's consumers, sorted by list and ID.
    #[schema(value_type = Vec<ConsumerBody<'a>>)]
    consumers: LazyArray<'a, ConsumerBody<'a>>,
    /// Registrations that are hidden because another session registered the same address later.
    conflicts: Vec<Conflict<'a>>,
    /// Instances whose processes are dead, and that consumers therefore no longer call. Their
    /// registrations are removed when their sessions expire.
    gone: Vec<Gone>,
    /// Registrations that could not be parsed.
    unparsable: Vec<UnparsableBody<'a>>,
    /// How current the instances of each other site in `providers` are. Absent if all instances are
    /// local.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    sites: BTreeMap<String, SiteFreshness>,
    /// The zxid of the last change to the service's instances.
    revision: u64,
    /// A checksum of the instance list, as 16 hex digits. Equal lists have equal checksums.
    sign: String,
    /// The zxid of the state that was read.
    zxid: u64,
}

/// A consumer of a service.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Consumer)]
pub(crate) struct ConsumerBody<'a> {
    #[serde(flatten)]
    base: Consumer,
    /// The zxid of the transaction that created the registration.
    czxid: u64,
    /// The version of the registration's data.
    version: i32,
    /// The layout of the registration.
    layout: &'a str,
}

/// A registration that is hidden because another session registered the same address later.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Conflict<'a> {
    #[serde(flatten)]
    loser: Origin,
    /// The host of the contested address.
    host: String,
    /// The port of the contested address.
    port: u16,
    /// The path of the later registration, which is the one that consumers see.
    winner: &'a str,
}

/// A registration that could not be parsed.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Unparsable)]
pub(crate) struct UnparsableBody<'a> {
    #[serde(flatten)]
    pub(super) base: Opaque,
    /// The layout of the registration.
    pub(super) layout: &'a str,
}

impl<'a> ServiceBody<'a> {
    /// Returns the body of a service that does not exist.
    pub(crate) fn empty(selection: &'a Selection, zxid: u64) -> ServiceBody<'a> {
        ServiceBody {
            name: &selection.service,
            namespace: &selection.namespace,
            sign: format_checksum(0),
            zxid,
            ..ServiceBody::default()
        }
    }
}

/// Converts an instance to its JSON form. `health` is its health, and the zxid of the last change
/// to either its health or the way that its registration is parsed.
pub(crate) fn to_provider(
    path: &ZnodePath,
    stat: &Stat,
    health: (Health, Zxid),
    instance: Instance,
) -> Provider {
    let Instance { host, port, weight, metadata, status, layout, endpoints, release, site, .. } =
        instance;
    let checked = CheckedService::from_metadata(&metadata).unwrap_or_default();

    let mut provider = Provider {
        id: path.name().to_owned(),
        host,
        port,
        weight,
        metadata,
        status,
        health: checked.reported_health(health.0).name().to_owned(),
        checks: checked.into_results(health.0).map(Into::into).collect(),
        session: owner_session(stat),
        czxid: stat.czxid.0,
        version: stat.version,
        incarnation: stat.czxid.0,
        modified: stat.mzxid.max(health.1).0,
        path: path.to_string(),
        layout: layout.into_owned(),
        release,
        endpoints,
        site,
        ..Provider::default()
    };
    move_optional_fields!(instance => provider);
    provider
}

impl<'a> UnparsableBody<'a> {
    pub(crate) fn new(entry: &ListEntry<'a>, reason: String) -> UnparsableBody<'a> {
        let stat = entry.stat();
        let base = Opaque {
            id: entry.path.name().to_owned(),
            reason,
            path: entry.path.to_string(),
            incarnation: stat.czxid.0,
            modified: stat.mzxid.max(entry.health.1).0,
        };
        UnparsableBody { base, layout: entry.list.layout.name() }
    }
}

impl<'a> Conflict<'a> {
    pub(crate) fn new(loser: Registered<'a>, winner: &'a ZnodePath) -> Conflict<'a> {
        let host = loser.instance.host.clone();
        let port = loser.instance.port;
        Conflict { loser: to_origin(loser), host, port, winner: winner.as_str() }
    }
}

fn to_origin(registered: Registered<'_>) -> Origin {
    let Registered { path, stat, instance, .. } = registered;
    let layout = instance.layout.into_owned();
    let path = path.to_string();
    Origin { layout, path, session: owner_session(&stat), incarnation: stat.czxid.0 }
}

fn to_gone(service: &ServiceView<'_>, entry: &ListEntry<'_>, reason: &str) -> Gone {
    let parsed = service.instance(entry).ok();
    let (host, port) =
        parsed.as_ref().map(|it| (it.instance.host.clone(), it.instance.port)).unzip();
    let checked = parsed.and_then(|it| it.checked).unwrap_or_default();

    Gone {
        id: entry.path.name().to_owned(),
        path: entry.path.to_string(),
        session: owner_session(&entry.stat()),
        reason: reason.to_owned(),
        host,
        port,
        checks: checked.into_results(entry.health.0).map(Into::into).collect(),
    }
}

/// Returns the session that owns a registration, or `None` if its znode is not ephemeral.
fn owner_session(stat: &Stat) -> Option<String> {
    (!stat.ephemeral_owner.is_none()).then(|| stat.ephemeral_owner.to_string())
}

pub(crate) fn format_checksum(sign: u64) -> String {
    format!("{sign:016x}")
}

/// Builds the complete JSON form of a service. With `healthy_only`, instances whose probes fail are
/// omitted, unless all of them fail.
pub(crate) fn service_body<'a>(
    service: &'a ServiceView<'a>,
    healthy_only: bool,
    zxid: u64,
) -> ServiceBody<'a> {
    let mut found = service.instances();
    if healthy_only {
        found.retain_healthy();
    }

    let sites: BTreeSet<&String> =
        found.all.iter().filter_map(|(main, _)| main.instance.site.as_ref()).collect();
    let freshness = |site: &String| Some((site.clone(), service.freshness(site)?));
    let sites = map_of(sites.into_iter().filter_map(freshness));

    let with_origins = move |(main, others): (Registered<'a>, Vec<Registered<'a>>)| {
        let main = service.with_labels(main);
        let declared = service.declared_values(&main);
        let mut body = to_provider(main.path, &main.stat, main.health, main.instance);
        body.declared = declared;
        body.origins = others.into_iter().map(to_origin).collect();
        body
    };

    let conflicts = found.conflicts.into_iter();
    let (revision, sign) = service.revision_and_checksum(true);
    let mut body = ServiceBody {
        providers: LazyArray::new(found.all.into_iter().map(with_origins)),
        sites,
        conflicts: conflicts.map(|(loser, winner)| Conflict::new(loser, winner)).collect(),
        revision: revision.0,
        sign: format_checksum(sign),
        ..ServiceBody::empty(&service.selection, zxid)
    };

    let unparsable = found.unparsable.into_iter();
    body.unparsable =
        unparsable.map(|(entry, reason)| UnparsableBody::new(&entry, reason)).collect();
    body.gone =
        service.dead_entries().map(|(entry, reason)| to_gone(service, &entry, reason)).collect();

    let mut budget = LabelBudget::default();
    let mut consumers = Vec::new();
    for entry in service.entries(|category| category == Category::Consumer) {
        match entry.consumer() {
            Err(reason) => body.unparsable.push(UnparsableBody::new(&entry, reason)),
            Ok(metadata) => consumers.push((entry, budget.admits(&metadata).then_some(metadata))),
        }
    }
    let consumers = consumers.into_iter().map(|(entry, metadata)| to_consumer(&entry, metadata));
    body.consumers = LazyArray::new(consumers);
    body
}

/// Converts a valid consumer to its JSON form. Without `metadata`, the entry is parsed again.
fn to_consumer<'a>(
    entry: &ListEntry<'a>,
    metadata: Option<BTreeMap<String, String>>,
) -> ConsumerBody<'a> {
    let metadata = metadata.or_else(|| entry.consumer().ok()).unwrap_or_default();
    let id = entry.path.name().to_owned();
    let stat = entry.stat();
    ConsumerBody {
        base: Consumer { id, metadata, session: owner_session(&stat) },
        czxid: stat.czxid.0,
        version: stat.version,
        layout: entry.list.layout.name(),
    }
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct ServiceDelta<'a> {
    /// The service name.
    service: &'a str,
    /// The service's namespace. Empty for the default namespace.
    namespace: &'a str,
    /// The `since` of the request, or null if it had none.
    from: Option<u64>,
    /// The value of `since` for the next request.
    to: u64,
    /// Whether this is the complete list, which replaces the client's copy.
    pub(crate) full: bool,
    /// New and changed registrations, sorted by list and ID.
    #[schema(value_type = Vec<Provider>)]
    upsert: LazyArray<'a, UpsertedProvider<'a>>,
    /// New and changed registrations that could not be parsed.
    unparsable: Vec<UnparsableBody<'a>>,
    /// The paths of deleted registrations.
    remove: Vec<&'a str>,
    /// The paths in `remove` whose instances stopped sending heartbeats. The others were
    /// deregistered.
    silent: Vec<&'a str>,
    /// True in strict mode, where a client must not keep instances that have expired, even if no
    /// other instance is left. Absent in protective mode.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    strict: bool,
    /// The zxid of the last change.
    revision: u64,
    /// The checksum of the client's list after applying this delta, as 16 hex digits. It is the
    /// wrapping sum, over all registrations including unparsable ones, of the XXH3-64 hash of the
    /// ID, a zero byte, `incarnation` and `modified` (8 bytes each, little-endian).
    sign: String,
}

#[derive(Serialize)]
#[serde(untagged)]
enum UpsertedProvider<'a> {
    Encoded(&'a RawValue),
    Own(Box<Provider>),
}

impl<'a> ServiceDelta<'a> {
    /// Computes a [`Delta`] from the tree.
    pub(crate) fn new(
        service: &'a ServiceView<'_>,
        since: Option<Zxid>,
        past: Option<&'a RecentChanges>,
        to: Zxid,
    ) -> ServiceDelta<'a> {
        // To save memory, a large delta parses its instances again while it is encoded.
        let mut budget = LabelBudget::default();
        let read = |entry: &ListEntry<'a>| {
            let instance = service.instance(entry)?.instance;
            let is_selected = service.selection.matches(&instance);
            Ok(is_selected.then(|| budget.admits(&instance.metadata).then(|| Box::new(instance))))
        };
        let Delta { is_full, changed, removed: gone, revision, checksum: sign } =
            Delta::new(service, since, past, to, read);

        let mut body = ServiceDelta {
            full: is_full,
            revision: revision.0,
            sign: format_checksum(sign),
            ..ServiceDelta::empty(&service.selection, since, to)
        };

        let mut parsed = Vec::new();
        for (entry, instance) in changed {
            match instance {
                Ok(instance) => parsed.push((entry, instance)),
                Err(reason) => body.unparsable.push(UnparsableBody::new(&entry, reason)),
            }
        }

        body.upsert = LazyArray::new(parsed.into_iter().map(move |(entry, instance)| {
            let instance = instance.map_or_else(|| service.parse_again(&entry), |kept| *kept);
            let provider = to_provider(entry.path, &entry.stat(), entry.health, instance);
            UpsertedProvider::Own(Box::new(provider))
        }));
        body.with_removals(gone)
    }

    /// Cuts the delta with the changes from `first` on out of `log`, for a client at `since`.
    ///
    /// It is not marked as `full` even if the service has been deleted, because clients keep the
    /// entries that are missing from a full list for a while.
    pub(super) fn from_log(
        selection: &'a Selection,
        since: Option<Zxid>,
        log: &'a ChangeLog,
        first: Zxid,
    ) -> ServiceDelta<'a> {
        let (revision, sign) = log.version.unwrap_or_default();
        let mut body = ServiceDelta {
            full: false,
            revision: revision.0,
            sign: format_checksum(sign),
            ..ServiceDelta::empty(selection, since, log.last_change)
        };

        let mut upsert = Vec::new();
        let mut gone = Vec::new();
        for entry in log.entries_from(first) {
            match &entry.state {
                EntryState::Listed(json) => upsert.push(UpsertedProvider::Encoded(json)),
                EntryState::Removed { is_silent } => gone.push((entry.path.as_str(), *is_silent)),
                EntryState::Unparsable(unparsable) => {
                    let (base, layout) = &**unparsable;
                    body.unparsable.push(UnparsableBody { base: base.clone(), layout });
                }
            }
        }

        body.upsert = LazyArray::new(upsert.into_iter());
        body.with_removals(map_of(gone))
    }

    /// Sets the deleted registrations. `gone` maps each path to whether its instance had stopped
    /// sending heartbeats.
    fn with_removals(mut self, gone: BTreeMap<&'a str, bool>) -> ServiceDelta<'a> {
        self.silent = gone.iter().filter(|(_, silent)| **silent).map(|(path, _)| *path).collect();
        self.remove = gone.into_keys().collect();
        self
    }

    /// Returns the full, empty list of a service that does not exist.
    pub(crate) fn empty(
        selection: &'a Selection,
        since: Option<Zxid>,
        to: Zxid,
    ) -> ServiceDelta<'a> {
        ServiceDelta {
            service: &selection.service,
            namespace: &selection.namespace,
            from: since.map(|since| since.0),
            to: to.0,
            full: true,
            sign: format_checksum(0),
            ..ServiceDelta::default()
        }
    }

    /// Tells the client which mode the cluster is in.
    pub(crate) fn in_mode(self, mode: ClusterMode) -> ServiceDelta<'a> {
        ServiceDelta { strict: mode.is_strict(), ..self }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.full && self.upsert.is_empty() && self.unparsable.is_empty() && self.remove.is_empty()
    }
}
