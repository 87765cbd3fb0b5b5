//! State shared by all clients with the same visibility: the clusters of all services, and logs of
//! which services have changed. The cost of a client with many subscriptions is therefore
//! proportional to the changes, not to the number of services.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use roost_core::types::{ZnodePath, Zxid};

use super::constants::ResourceSet;
use super::endpoints::{AssignmentCache, EndpointInstance};
use super::limits::{XDS_CHANGES_MAX, XDS_CLUSTER_NAMES_BYTES_MAX, XDS_CLUSTERS_MAX};
use super::resources::ResourceKind;
use crate::services::{PackedLabels, Projection, Registered};

/// The projection of all services to xDS resources.
pub(super) struct XdsProjection {
    /// One cluster per visible service.
    pub(super) clusters: ResourceSet,

    /// The total length of the names in `clusters`.
    name_bytes: usize,
    /// The services that have no cluster because a limit was reached.
    omitted: BTreeSet<Arc<str>>,
    /// The services whose clusters were added or removed.
    pub(super) changed_clusters: ChangeLog,
    /// The services whose instances have changed.
    pub(super) changed_endpoints: ChangeLog,
    /// The zxid of the state that the other fields reflect.
    pub(super) zxid: Zxid,
}

/// A bounded log of the services that have changed, oldest first.
#[derive(Default)]
pub(super) struct ChangeLog {
    changes: VecDeque<(Zxid, Arc<str>)>,
    /// Changes up to this zxid may be missing. `None` before the first state, because removals
    /// before then were never recorded.
    floor: Option<Zxid>,
}

impl ChangeLog {
    fn add(&mut self, zxid: Zxid, service: Arc<str>) {
        if self
            .changes
            .back()
            .is_some_and(|(last_zxid, last)| *last_zxid == zxid && *last == service)
        {
            return;
        }

        self.changes.push_back((zxid, service));
        if self.changes.len() > XDS_CHANGES_MAX
            && let Some((oldest, _)) = self.changes.pop_front()
        {
            self.floor = Some(oldest);
        }
    }

    /// Returns the services that have changed after `zxid`, or `None` if the log no longer goes
    /// back that far.
    pub(super) fn since(&self, zxid: Zxid) -> Option<BTreeSet<Arc<str>>> {
        if self.floor.is_none_or(|floor| zxid < floor) {
            return None;
        }

        let first = self.changes.partition_point(|(changed_at, _)| *changed_at <= zxid);
        Some(self.changes.range(first..).map(|(_, service)| service.clone()).collect())
    }
}

impl Default for XdsProjection {
    fn default() -> XdsProjection {
        XdsProjection {
            clusters: ResourceSet::new(ResourceKind::Cluster),
            name_bytes: 0,
            omitted: BTreeSet::new(),
            changed_clusters: ChangeLog::default(),
            changed_endpoints: ChangeLog::default(),
            zxid: Zxid(0),
        }
    }
}

/// The memory for an endpoint in both encoded assignments, without its labels, in bytes.
const ENDPOINT_BYTES: usize = 128;

impl Projection for XdsProjection {
    type Instance = EndpointInstance;
    type Answer = Arc<AssignmentCache>;

    fn instance(_: &str, registered: &Registered<'_>) -> EndpointInstance {
        let instance = &registered.instance;
        EndpointInstance {
            host: instance.host.clone(),
            port: instance.port,
            weight: instance.weight,
            status: instance.status.clone(),
            health: registered.health.0,
            metadata: PackedLabels::new(&instance.metadata),
            site: instance.site.clone().unwrap_or_default(),
        }
    }

    fn heap_bytes(instance: &EndpointInstance) -> usize {
        // The encoded assignment for Envoy has a second copy of the labels.
        ENDPOINT_BYTES + instance.host.len() + 2 * instance.metadata.heap_bytes()
    }

    fn note_service(&mut self, zxid: Zxid, service: &Arc<str>, is_listed: bool) {
        let XdsProjection { clusters, name_bytes, omitted: left_out, changed_clusters, .. } = self;
        let has_cluster = clusters.contains(service);
        if is_listed && !has_cluster {
            left_out.insert(service.clone());
        } else if !is_listed && has_cluster {
            clusters.remove(service);
            *name_bytes -= service.len();
            changed_clusters.add(zxid, service.clone());
        } else if !is_listed {
            left_out.remove(service);
        }

        // Add clusters while they fit. The limits exist because Envoy names all clusters in a
        // single request for their endpoints.
        while clusters.len() < XDS_CLUSTERS_MAX
            && let Some(next) = left_out.first().cloned()
            && *name_bytes + next.len() <= XDS_CLUSTER_NAMES_BYTES_MAX
        {
            left_out.remove(&next);
            clusters.insert(&next);
            *name_bytes += next.len();
            changed_clusters.add(zxid, next);
        }
    }

    fn note_instance(
        &mut self,
        zxid: Zxid,
        (service, _): &(Arc<str>, ZnodePath),
        _: Arc<EndpointInstance>,
        _: bool,
    ) {
        self.changed_endpoints.add(zxid, service.clone());
    }

    fn note_state(&mut self, zxid: Zxid, _: u64) {
        for log in [&mut self.changed_clusters, &mut self.changed_endpoints] {
            log.floor.get_or_insert(zxid);
        }
        self.zxid = zxid;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_returns_the_changes_since_a_zxid() {
        let mut log = ChangeLog { floor: Some(Zxid(0)), ..ChangeLog::default() };
        let since = |log: &ChangeLog, zxid| {
            let names = log.since(Zxid(zxid));
            names.map(|names| names.iter().map(|name| name.to_string()).collect::<Vec<_>>())
        };

        for (zxid, service) in [(1, "a"), (2, "b"), (2, "b"), (3, "a"), (4, "c")] {
            log.add(Zxid(zxid), Arc::from(service));
        }
        assert_eq!(since(&log, 1), Some(vec!["a".to_owned(), "b".to_owned(), "c".to_owned()]));
        assert_eq!(since(&log, 4), Some(vec![]));

        for zxid in 5..=XDS_CHANGES_MAX as u64 + 2 {
            log.add(Zxid(zxid), Arc::from("d"));
        }
        assert_eq!(
            (since(&log, 1), since(&log, 3)),
            (None, Some(vec!["c".to_owned(), "d".to_owned()]))
        );
    }

    #[test]
    fn omitted_service_gets_a_cluster_when_capacity_frees_up() {
        let name = |letter: &str| letter.repeat(XDS_CLUSTER_NAMES_BYTES_MAX / 2).into();
        let [a, b, c]: [Arc<str>; 3] = ["a", "b", "c"].map(name);
        let mut projection = XdsProjection::default();

        for (service, is_listed, expected) in [
            (&a, true, [true, false, false]),
            (&b, true, [true, true, false]),
            (&c, true, [true, true, false]),
            (&a, false, [false, true, true]),
            (&a, true, [false, true, true]),
            (&a, false, [false, true, true]),
            (&b, false, [false, false, true]),
        ] {
            projection.note_service(Zxid(1), service, is_listed);
            assert_eq!([&a, &b, &c].map(|name| projection.clusters.contains(name)), expected);
        }
    }

    #[test]
    fn changes_before_the_first_state_are_unknown() {
        let mut projection = XdsProjection::default();
        projection.note_service(Zxid(5), &Arc::from("web"), true);
        projection.note_state(Zxid(5), 0);
        for log in [&projection.changed_clusters, &projection.changed_endpoints] {
            assert_eq!((log.since(Zxid(4)), log.since(Zxid(5))), (None, Some(BTreeSet::new())));
        }
    }
}
