use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use roost_core::access::Right;
use roost_core::api::{Cause, Condition, EffectReason};
use roost_core::policy::Kind;
use roost_core::registry::Claim;
use roost_core::system::{DRAINS, Drain, INCIDENTS, IncidentRecord, Remark};
use roost_core::tree::Tree;
use roost_core::types::{SessionId, ZnodePath, map_of};

use super::condition::{Fleet, InstanceProblem};
use super::overview::ServiceOverview;
use crate::services::admin;
use crate::services::discovery::{Selection, ServiceView};

/// The maximum gap between two problems with the same cause that belong to one incident, in ms.
pub(crate) const INCIDENT_GAP_MS_MAX: u64 = 30_000;
/// How long it is reported that a service's last instance has deregistered, in ms.
const DEREGISTERED_REPORT_MS: u64 = 3_600_000;

/// The labels that identify failure domains, within which instances tend to fail together.
pub(crate) const LABELS: [&str; 5] = ["zone", "region", "rack", "team", "version"];

/// How much of one service an incident affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServiceImpact {
    /// The index into [`Fleet::services`].
    pub(crate) index: usize,
    /// The number of affected instances.
    pub(crate) instances: u64,
}

/// A group of instance problems that probably have the same cause.
#[derive(Clone, Debug)]
pub(crate) struct Incident {
    pub(crate) id: String,
    pub(crate) cause: Cause,
    /// Who caused the incident and why, if known.
    pub(crate) because: EffectReason,
    /// When the first instance was affected, in ms since the Unix epoch.
    pub(crate) from_ms: u64,
    /// When the last instance was affected, in ms since the Unix epoch.
    pub(crate) to_ms: u64,
    pub(crate) instances: Vec<ZnodePath>,
    /// Those of `instances` that an access control list hides from the client.
    pub(super) hidden: BTreeSet<ZnodePath>,

    /// The number of affected instances that consumers still see.
    pub(crate) registered: u64,
    pub(crate) sessions: BTreeSet<SessionId>,
    /// The overrides that keep the instances from receiving traffic.
    pub(crate) policies: BTreeSet<String>,
    /// The zxids at which clients removed the instances.
    pub(crate) removed_at: BTreeSet<u64>,
    /// The acknowledgement, and when it was made, in ms since the Unix epoch.
    pub(crate) acknowledged: Option<(Remark, u64)>,
    /// The number of services that the incident has taken down.
    pub(crate) down: usize,
    /// The affected services. The worst come first.
    pub(crate) services: Vec<ServiceImpact>,
    /// The affected hosts with their numbers of instances, highest count first.
    pub(crate) hosts: Vec<(String, u64)>,
    /// The hosts' /24 or /64 networks with their numbers of instances, highest count first. Hosts
    /// given by name are not included.
    pub(crate) networks: Vec<(String, u64)>,
    /// The labels that all affected instances share, and that few of the same services' other
    /// instances have.
    pub(crate) shared: BTreeMap<&'static str, String>,
}

impl Fleet<'_> {
    /// Returns the ongoing incidents, worst first. Runs in O(problems · log problems).
    pub(crate) fn incidents(&self) -> Vec<Incident> {
        let has_no_instances =
            |problem: &&InstanceProblem| self.services[problem.service].providers == 0;
        let mut problems: Vec<&InstanceProblem> = self.problems.iter().collect();
        // A deliberate removal or deregistration is only an incident if the service has no
        // instances left.
        problems.retain(|problem| match problem.cause {
            Cause::Removed => has_no_instances(problem),
            Cause::Left => {
                self.services[problem.service].condition == Condition::Empty
                    && problem.at_ms.saturating_add(DEREGISTERED_REPORT_MS) > self.tree.wall_ms()
            }
            _ => true,
        });
        let unserved = self.unserved_problems();
        problems.extend(&unserved);

        // Sort by origin and time, and split wherever the origin changes or the gap is too long.
        let records = recorded_incidents(self.tree);
        problems.sort_by(|a, b| (a.origin(), a.at_ms).cmp(&(b.origin(), b.at_ms)));
        let is_same_incident = |a: &&InstanceProblem, b: &&InstanceProblem| {
            let gap_ms = b.at_ms.abs_diff(a.at_ms);
            // The problems that bridged the gap may have been resolved since. Both still belong
            // together if a recorded incident spans them.
            let is_recorded = || {
                let kind = a.kind();
                let both_ms = (b.at_ms, a.at_ms);
                records
                    .iter()
                    .any(|(id, record)| record.has(id, &kind, both_ms, INCIDENT_GAP_MS_MAX))
            };
            a.origin() == b.origin()
                && (a.cause == Cause::Left || gap_ms <= INCIDENT_GAP_MS_MAX || is_recorded())
        };
        let groups = problems.chunk_by(is_same_incident);
        let mut incidents: Vec<Incident> =
            groups.map(|group| self.build_incident(group, &records)).collect();

        incidents.sort_by_key(|incident| {
            let is_settled = (incident.cause == Cause::Left, incident.acknowledged.is_some());
            (is_settled, Reverse((incident.down, incident.instances.len(), incident.to_ms)))
        });
        incidents
    }

    /// Builds the incident for `problems`, which must be non-empty and sorted by time.
    fn build_incident(
        &self,
        problems: &[&InstanceProblem],
        records: &BTreeMap<String, IncidentRecord>,
    ) -> Incident {
        let mut services = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        let mut networks = BTreeMap::new();
        let mut down = BTreeSet::new();
        for problem in problems {
            *services.entry(problem.service).or_default() += 1;
            if self.takes_down(problem) {
                down.insert(problem.service);
            }
        }

        let claims: Vec<Claim> =
            problems.iter().filter_map(|problem| self.claim(problem)).collect();
        for (host, _) in claims.iter().filter_map(|claim| claim.addresses.first()) {
            if let Some(network) = network_of(host) {
                *networks.entry(network).or_default() += 1;
            }
            *hosts.entry(host.clone()).or_default() += 1;
        }

        let sessions =
            problems.iter().map(|member| member.session).filter(|session| !session.is_none());
        let mut services: Vec<ServiceImpact> = services
            .into_iter()
            .map(|(index, instances)| ServiceImpact { index, instances })
            .collect();

        // List the services in the worst condition first, and among those, the ones with the most
        // problems.
        services.sort_by_key(|impact| {
            (self.services[impact.index].condition, Reverse(impact.instances))
        });

        // Reuse the ID of a recorded incident, so that it stays stable when the earliest problems
        // are resolved.
        let first = problems[0];
        let last = problems[problems.len() - 1];
        let kind = first.kind();
        let times_ms = (first.at_ms, last.at_ms);
        let record = records
            .iter()
            .find(|(id, record)| record.has(id, &kind, times_ms, INCIDENT_GAP_MS_MAX));
        let id = record.map_or_else(|| format!("{}-{kind}", first.at_ms), |(id, _)| id.clone());

        Incident {
            acknowledged: self.acknowledgement(&id),
            id,
            cause: first.cause,
            because: first.origin_reason.clone(),
            from_ms: first.at_ms,
            to_ms: last.at_ms,
            instances: problems.iter().map(|member| member.path.clone()).collect(),
            hidden: problems
                .iter()
                .filter(|member| !member.is_permitted)
                .map(|member| member.path.clone())
                .collect(),
            registered: problems.iter().filter(|member| member.is_registered).count() as u64,
            sessions: sessions.collect(),
            policies: problems
                .iter()
                .filter_map(|member| member.origin_reason.policy.clone())
                .collect(),
            removed_at: problems.iter().filter_map(|member| member.removed_at).collect(),
            down: down.len(),
            shared: self.distinguishing_labels(&claims, &services),
            services,
            hosts: sort_by_count_desc(hosts),
            networks: sort_by_count_desc(networks),
        }
    }

    /// Returns the acknowledgement of the incident `id`, and when it was made.
    pub(crate) fn acknowledgement(&self, id: &str) -> Option<(Remark, u64)> {
        let record = self.tree.get(Remark::incident_path(id).ok()?.as_str())?;
        Some((Remark::read(record.data()?)?, record.stat().mtime_ms))
    }

    /// Returns whether `problem` is the one that took its service down. Earlier problems only cost
    /// the service some of its instances.
    fn takes_down(&self, problem: &InstanceProblem) -> bool {
        let service = &self.services[problem.service];
        service.condition == Condition::Down
            && service.since_ms == Some(problem.at_ms)
            && service.is_unserved() == (problem.cause == Cause::Unserved)
    }

    /// Returns the addresses and labels of the affected instance, or `None` if the client may not
    /// read it.
    pub(super) fn claim(&self, problem: &InstanceProblem) -> Option<Claim> {
        let may_know = problem.is_permitted
            && self.tree.may_in_service(self.authority, problem.path.as_str(), Right::Read)
            && self.tree.discloses(&problem.path, self.authority);
        if !may_know {
            return None;
        }
        self.tree.layouts().claim(problem.path.as_str(), problem.data.as_deref())
    }

    /// Returns the labels that distinguish the affected instances from the healthy instances of the
    /// same services. A label qualifies if all `claims` share it and fewer than half of the healthy
    /// instances do.
    fn distinguishing_labels(
        &self,
        claims: &[Claim],
        services: &[ServiceImpact],
    ) -> BTreeMap<&'static str, String> {
        let [first, others @ ..] = claims else { return BTreeMap::new() };
        if others.is_empty() {
            return BTreeMap::new();
        }

        let overviews =
            || services.iter().filter_map(|impact| self.services[impact.index].overview.as_ref());
        let healthy: u64 = overviews().map(|overview| overview.healthy).sum();

        let common = LABELS.into_iter().filter_map(|label| Some((label, first.labels.get(label)?)));
        let distinguishing = common.filter(|(label, value)| {
            let count_alike = |overview: &Arc<ServiceOverview>| {
                overview.labels.get(&(*label, (*value).clone())).copied().unwrap_or(0)
            };
            others.iter().all(|claim| claim.labels.get(*label) == Some(*value))
                && (healthy == 0 || 2 * overviews().map(count_alike).sum::<u64>() < healthy)
        });
        map_of(distinguishing.map(|(label, value)| (label, value.clone())))
    }

    /// Returns a problem for each instance of the services that have instances, but none that
    /// receives traffic.
    fn unserved_problems(&self) -> Vec<InstanceProblem> {
        let mut problems = Vec::new();
        for (index, condition) in self.services.iter().enumerate() {
            if !condition.is_unserved() {
                continue;
            }

            let selection = Selection::new(&condition.namespace, &condition.name);
            let Ok(service) = ServiceView::new(self.tree, self.authority, selection) else {
                continue;
            };

            for (main, _) in service.instances().all {
                // If an override has changed the instance, report it as the reason.
                let by = self.tree.patched(main.path).by;
                let because =
                    by.values().next().and_then(|by| effect_reason(self.tree, main.path, by));
                let data =
                    self.tree.get(main.path.as_str()).and_then(|znode| znode.data().cloned());
                problems.push(InstanceProblem {
                    cause: Cause::Unserved,
                    at_ms: main.stat.mtime_ms,
                    service: index,
                    path: main.path.clone(),
                    session: main.stat.ephemeral_owner,
                    data,
                    is_registered: true,
                    is_permitted: !admin::is_hidden(self.tree, self.authority, main.path),
                    origin_reason: because.unwrap_or_default(),
                    removed_at: None,
                });
            }
        }
        problems
    }
}

/// Returns who caused an [`Effect`](roost_core::system::Effect) on the znode `target`, and why.
/// `made_by` is the name of the override or drain.
///
/// Runs in O(drains) for the drain of a Dubbo provider.
pub(crate) fn effect_reason(
    tree: &Tree,
    target: &ZnodePath,
    made_by: &str,
) -> Option<EffectReason> {
    if let Some(czxid) = made_by.strip_prefix("drain/") {
        let read = |record: &ZnodePath| Drain::read(tree.get(record.as_str())?.data()?);
        let is_match = |drain: &Drain| drain.czxid.to_string() == czxid;
        let direct =
            Drain::record_path(target).ok().and_then(|record| read(&record)).filter(is_match);

        // The effect on a Dubbo provider is a rule with its own path, so its drain has to be
        // searched for.
        let search_all = || tree.get(DRAINS)?.children().filter_map(read).find(is_match);
        let Drain { set_by, reason, expires_at_ms, .. } = direct.or_else(search_all)?;
        return Some(EffectReason {
            policy: None,
            set_by: Some(set_by),
            reason: Some(reason).filter(|reason| !reason.is_empty()),
            ends_at_ms: Some(expires_at_ms),
        });
    }

    let policy = tree.policies().get(Kind::Overrides, made_by)?;
    Some(EffectReason {
        policy: Some(made_by.to_owned()),
        set_by: Some(policy.set_by.clone()),
        reason: Some(policy.reason.clone()),
        ends_at_ms: policy.expires_at_ms,
    })
}

/// Returns the incidents that the leader has recorded, keyed by ID.
pub(crate) fn recorded_incidents(tree: &Tree) -> BTreeMap<String, IncidentRecord> {
    let records = tree.get(INCIDENTS).into_iter().flat_map(|parent| parent.children());
    let records = records.filter_map(|path| {
        let record = IncidentRecord::read(tree.get(path.as_str())?.data()?)?;
        Some((path.name().to_owned(), record))
    });
    map_of(records)
}

impl InstanceProblem {
    /// Returns the key that all problems of an incident share.
    fn origin(&self) -> (Cause, Option<&str>, Option<&str>) {
        (self.cause, self.origin_reason.set_by.as_deref(), self.origin_reason.reason.as_deref())
    }

    /// Returns a hash of the origin, which forms the suffix of the incident's ID.
    fn kind(&self) -> String {
        hash_origin(self.origin())
    }
}

fn hash_origin(origin: (Cause, Option<&str>, Option<&str>)) -> String {
    format!("{:08x}", crc32fast::hash(format!("{origin:?}").as_bytes()))
}

/// Returns the cause of the incident `id`. If a person caused it, the ID does not tell how, and the
/// result is [`Cause::Removed`].
pub(crate) fn cause_from_id(id: &str) -> Cause {
    let mut causes = [Cause::Died, Cause::Silent, Cause::Unhealthy, Cause::Unserved].into_iter();
    causes.find(|cause| id.ends_with(&hash_origin((*cause, None, None)))).unwrap_or(Cause::Removed)
}

/// Returns the likely network of an IP address: its /24, or its /64 for IPv6. Returns `None` for a
/// host name.
fn network_of(host: &str) -> Option<String> {
    Some(match host.parse().ok()? {
        IpAddr::V4(ip) => {
            let [a, b, c, _] = ip.octets();
            format!("{a}.{b}.{c}.0/24")
        }
        IpAddr::V6(ip) => {
            let [a, b, c, d, ..] = ip.segments();
            format!("{}/64", std::net::Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
    })
}

fn sort_by_count_desc(counts: BTreeMap<String, u64>) -> Vec<(String, u64)> {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts
}

#[cfg(test)]
mod tests {
    use super::network_of;

    #[test]
    fn hosts_are_grouped_by_their_network() {
        assert_eq!(network_of("10.0.3.7").as_deref(), Some("10.0.3.0/24"));
        assert_eq!(network_of("2001:db8::7").as_deref(), Some("2001:db8::/64"));
        assert_eq!(network_of("web-1.example.com"), None);
    }
}
