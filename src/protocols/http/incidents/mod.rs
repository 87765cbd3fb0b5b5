//! Lists incidents, and adds them to a checkup. The submodules add the overview of all services,
//! their history, and operators' remarks.

pub(crate) mod history;
pub(crate) mod overview;
pub(crate) mod remark;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use utoipa::ToSchema;

use roost_cluster::node::{AuditLine, Node, ServiceLoss};
use roost_core::api::{Cause, Checkup, Condition, Finding, IncidentAction, Urgency};
use roost_core::checkup::join_with_and;
use roost_core::system::{IncidentRecord, Remark};

use super::long_reads::run_blocking;
use super::{
    Caller, HttpResult, HttpServer, ReadParams, ReadRequest, ServiceError, answer, long_read,
};
use crate::services::incidents::{
    self, Evidence, Fleet, Incident, Outages, PriorChange, ServiceCondition, changes_before,
    prior_change,
};
use overview::ServiceTotals;

/// The maximum number of services, hosts or networks listed in an incident.
const LISTED_MAX: usize = 500;

/// The maximum number of services named in a checkup finding.
const SERVICES_MAX: usize = 100;
/// The maximum number of hosts named in a checkup finding.
const NAMED_HOSTS_MAX: usize = 5;

/// The codes of the checkup findings that an incident can replace.
const SERVICE_FINDING_CODES: [&str; 4] =
    ["no_providers", "lost_providers", "suspects", "unhealthy"];

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Incidents<'a> {
    /// The ongoing incidents, most severe first.
    incidents: Vec<IncidentBody<'a>>,
    /// Totals across all services that the caller may see.
    totals: ServiceTotals,
    zxid: u64,
}

/// A group of instance problems that started together, and therefore probably share a cause.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Incident)]
pub(crate) struct IncidentBody<'a> {
    /// The incident ID. The console shows the incident at `/ui/overview?incident=ID`.
    id: &'a str,
    /// A one-sentence summary.
    message: String,
    /// The summary, followed by the change that preceded the incident, if any.
    #[serde(skip)]
    full_summary: String,
    /// What to investigate first.
    advice: String,
    /// Suggested actions, best first.
    actions: Vec<IncidentAction>,
    /// The last change that a person made in the 30 minutes before the incident, if it affects at
    /// least half of the instances.
    change: Option<PriorChangeBody>,
    /// Who has acknowledged the incident, or null if nobody has.
    acknowledged: Option<Acknowledgement>,
    /// The labels that all affected instances share, and that few other instances of the same
    /// services have: `zone`, `region`, `rack`, `team`, `version`.
    shared: &'a BTreeMap<&'static str, String>,
    /// What happened to the instances.
    cause: Cause,
    /// Who caused the incident, or null if unknown.
    set_by: Option<&'a str>,
    /// The reason that they gave.
    reason: Option<&'a str>,
    /// When the incident will end by itself, in ms since the Unix epoch.
    ends_at_ms: Option<u64>,
    /// When the incident started, in ms since the Unix epoch.
    from_ms: u64,
    /// When the most recent instance was affected, in ms since the Unix epoch.
    to_ms: u64,
    /// The number of affected instances.
    instances: usize,
    /// The number of affected instances that are still registered.
    registered: u64,
    /// The number of sessions that the affected instances belong to.
    sessions: usize,
    /// The number of affected services.
    service_count: usize,
    /// The number of services that this incident took down. A service that is down, but still had
    /// instances after this incident, is not counted.
    down: usize,
    /// Up to 500 affected services, worst first.
    services: Vec<ConcernedService<'a>>,
    /// The number of affected hosts.
    host_count: usize,
    /// Up to 500 affected hosts, those with the most instances first.
    hosts: Vec<CountedPlace<'a>>,
    /// Up to 500 networks (/24 for IPv4, /64 for IPv6) of the hosts that have an IP address, in the
    /// same order as `hosts`.
    networks: Vec<CountedPlace<'a>>,
}

/// A change that a person made shortly before an incident.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = PriorChange)]
pub(crate) struct PriorChangeBody {
    /// When the change was made, in ms since the Unix epoch.
    at_ms: u64,
    /// Who made the change.
    by: String,
    /// The change as a verb phrase, such as `set the override slow-5`.
    what: String,
    /// The reason given for the change.
    reason: Option<String>,
}

impl From<PriorChange> for PriorChangeBody {
    fn from(PriorChange { at_ms, by, what, reason }: PriorChange) -> PriorChangeBody {
        PriorChangeBody { at_ms, by, what, reason }
    }
}

/// The acknowledgement of an incident by the person who is handling it.
#[derive(Clone, Debug, Serialize, ToSchema)]
// Clients that are generated from the OpenAPI document use the released name.
#[schema(as = Carer)]
pub(crate) struct Acknowledgement {
    /// When the incident was acknowledged, in ms since the Unix epoch.
    at_ms: u64,
    /// Who acknowledged it.
    by: String,
    /// Their note for other operators.
    note: String,
}

impl From<(Remark, u64)> for Acknowledgement {
    fn from((Remark { set_by, reason, .. }, at_ms): (Remark, u64)) -> Acknowledgement {
        Acknowledgement { at_ms, by: set_by, note: reason }
    }
}

/// A service affected by an incident.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ConcernedService<'a> {
    /// The service's namespace. Empty for the default namespace.
    namespace: &'a str,
    /// The service name.
    name: &'a str,
    /// The service's current condition.
    condition: Condition,
    /// The number of the service's instances that are part of this incident.
    instances: u64,
    /// The total number of the service's registered instances.
    providers: u64,
}

/// A host or network affected by an incident.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CountedPlace<'a> {
    /// The address of the host or network.
    address: &'a str,
    /// The number of affected instances there.
    instances: u64,
}

impl<'a> IncidentBody<'a> {
    /// Converts `incidents` to their JSON form.
    fn from_incidents(
        node: &Node,
        fleet: &'a Fleet<'_>,
        incidents: &'a [Incident],
        evidence: &Evidence,
    ) -> Vec<IncidentBody<'a>> {
        let changes = changes_before(node, fleet, incidents);
        incidents
            .iter()
            .map(|incident| IncidentBody::new(node, fleet, incident, &changes, evidence))
            .collect()
    }

    fn new(
        node: &Node,
        fleet: &'a Fleet<'_>,
        incident: &'a Incident,
        changes: &[Arc<AuditLine>],
        evidence: &Evidence,
    ) -> IncidentBody<'a> {
        let (change, revert) = prior_change(changes, fleet, incident).unzip();
        let obstacle = evidence.obstacle(node, fleet.tree, incident);
        let mut actions = fleet.actions(node, incident, obstacle.as_ref());
        actions.extend(revert.flatten());
        actions.extend(fleet.retire_actions(incident));

        let acknowledged = incident.acknowledged.clone().map(Acknowledgement::from);
        let services = incident.services.iter().take(LISTED_MAX).map(|impact| {
            let instances = impact.instances;
            let ServiceCondition { namespace, name, condition, providers, .. } =
                &fleet.services[impact.index];
            ConcernedService {
                namespace,
                name,
                condition: *condition,
                instances,
                providers: *providers,
            }
        });

        let message = fleet.summary(incident);
        let full_summary =
            change.as_ref().map_or(message.clone(), |change| change.append_to(&message));

        IncidentBody {
            id: &incident.id,
            message,
            full_summary,
            advice: fleet.advice(node, incident, obstacle.as_ref()),
            actions,
            change: change.map(PriorChangeBody::from),
            acknowledged,
            shared: &incident.shared,
            cause: incident.cause,
            set_by: incident.because.set_by.as_deref(),
            reason: incident.because.reason.as_deref(),
            ends_at_ms: incident.because.ends_at_ms,
            from_ms: incident.from_ms,
            to_ms: incident.to_ms,
            instances: incident.instances.len(),
            registered: incident.registered,
            sessions: incident.sessions.len(),
            service_count: incident.services.len(),
            down: incident.down,
            services: services.collect(),
            host_count: incident.hosts.len(),
            hosts: counted_places(&incident.hosts),
            networks: counted_places(&incident.networks),
        }
    }

    /// Describes an open incident of which this node has only the `record`.
    fn from_record(fleet: &Fleet<'_>, id: &'a str, record: &IncidentRecord) -> IncidentBody<'a> {
        static NO_LABELS: BTreeMap<&str, String> = BTreeMap::new();

        let message = record.told.as_deref().unwrap_or("Some instances were lost").to_owned();
        let advice = "check whether these services have recovered. This node cannot tell, because \
             its history starts after the incident began";
        IncidentBody {
            id,
            full_summary: message.clone(),
            message,
            advice: advice.to_owned(),
            actions: vec![incidents::resolve_action(id)],
            change: None,
            acknowledged: fleet.acknowledgement(id).map(Acknowledgement::from),
            shared: &NO_LABELS,
            cause: incidents::cause_from_id(id),
            set_by: None,
            reason: None,
            ends_at_ms: None,
            from_ms: IncidentRecord::start_ms(id),
            to_ms: record.to_ms,
            instances: 0,
            registered: 0,
            sessions: 0,
            service_count: 0,
            down: 0,
            services: Vec::new(),
            host_count: 0,
            hosts: Vec::new(),
            networks: Vec::new(),
        }
    }

    /// Converts the incident into a finding for `roost doctor`. `services` are the names of the
    /// affected services.
    fn to_finding(&self, now_ms: u64, services: Vec<String>) -> Finding {
        let urgency = match self.down {
            _ if self.acknowledged.is_some() => Urgency::Notice,
            0 => Urgency::Warning,
            _ => Urgency::Critical,
        };
        let code = match (self.cause, self.registered, self.down) {
            (Cause::Died | Cause::Silent, 0, 0) => "lost_providers",
            (Cause::Died | Cause::Silent, 0, _) => "no_providers",
            (Cause::Died | Cause::Silent, ..) => "suspects",
            (Cause::Unhealthy, ..) => "unhealthy",
            _ => "no_traffic",
        };

        let minutes = now_ms.saturating_sub(self.from_ms) / 60_000;
        let message = format!("{}. Started {minutes} min ago", self.full_summary);
        Finding::new(urgency, code, message, &self.remedy()).of_services(services)
    }

    /// Returns the steps that `roost doctor` suggests, in the order in which to take them.
    fn remedy(&self) -> String {
        let mut steps = Vec::new();

        // During an outage, others need to know that someone is responding, and the responder needs
        // to know where to look.
        if self.down > 0 {
            if self.acknowledged.is_none() {
                let command =
                    format!("roost incidents acknowledge {} --reason 'investigating'", self.id);
                steps.push(format!("acknowledge the incident: `{command}`"));
            }
            if !self.hosts.is_empty() {
                steps.push(format!("affected hosts: {}", self.list_hosts()));
            }
        }

        steps.push(self.advice.clone());
        for action in &self.actions {
            steps.push(format!("{}: `{}`", action.about, action.command));
        }

        // Like every remedy, this one starts in lowercase, but its later sentences do not.
        for step in &mut steps[1..] {
            if let Some(initial) = step.get_mut(..1) {
                initial.make_ascii_uppercase();
            }
        }
        steps.join(". ")
    }

    /// Lists the affected hosts, abbreviating a long list.
    fn list_hosts(&self) -> String {
        let named = self.hosts.iter().take(NAMED_HOSTS_MAX).map(|host| host.address.to_owned());
        let omitted = self.host_count.saturating_sub(NAMED_HOSTS_MAX);
        let more = (omitted > 0).then(|| format!("{omitted} more"));
        join_with_and(named.chain(more))
    }
}

fn counted_places(places: &[(String, u64)]) -> Vec<CountedPlace<'_>> {
    let listed = places.iter().take(LISTED_MAX);
    listed.map(|(address, count)| CountedPlace { address, instances: *count }).collect()
}

/// Replaces the per-service findings in `checkup`, and the matching `outages`, with incidents,
/// which add causes and suggested actions.
///
/// Findings that only other nodes know about are kept, as are those for services that the caller
/// may not see.
fn merge_incidents(
    checkup: &mut Checkup,
    outages: &mut Outages,
    node: &Node,
    fleet: &Fleet<'_>,
    evidence: &Evidence,
) {
    // Instances that deregistered themselves, and on which no client depends, are not a problem.
    let mut incidents = fleet.incidents();
    incidents.retain(|incident| incident.cause != Cause::Left);

    let service_names = |incident: &Incident| -> Vec<String> {
        incident.services.iter().map(|impact| fleet.services[impact.index].full_name()).collect()
    };
    let covered: BTreeSet<String> = incidents.iter().flat_map(service_names).collect();

    // Drop a per-service finding only if incidents cover all of its services.
    checkup.findings.retain(|finding| {
        !SERVICE_FINDING_CODES.contains(&&*finding.code)
            || !finding.services.iter().all(|name| covered.contains(name))
    });
    outages.retain(|(service, _), _| !covered.contains(service));

    let bodies = IncidentBody::from_incidents(node, fleet, &incidents, evidence);
    let explained = bodies.iter().zip(&incidents).map(|(body, incident)| {
        body.to_finding(
            node.wall_ms(),
            service_names(incident).into_iter().take(SERVICES_MAX).collect(),
        )
    });
    checkup.findings.extend(explained);
}

impl HttpServer {
    /// Returns the services that have lost instances, and those that have no instance receiving
    /// traffic, as far as `caller` may see them.
    pub(super) async fn losses_and_outages(&self, caller: &Caller) -> (Vec<ServiceLoss>, Outages) {
        let server = self.clone();
        let authority = caller.authority.clone();
        let find_outages = move || {
            incidents::find_losses_and_outages(
                server.node(),
                &server.node().local(),
                &authority,
                &server.0.overviews,
            )
        };
        run_blocking(self.node(), caller.client_network(), 0, find_outages)
            .await
            .unwrap_or_default()
    }

    /// Adds the incidents and outages that `caller` may see to `checkup`, and sorts the findings by
    /// urgency.
    pub(super) async fn with_incidents(
        &self,
        caller: Caller,
        mut checkup: Checkup,
    ) -> Result<Checkup, ServiceError> {
        let server = self.clone();
        let network = caller.client_network();
        self.node().monitoring().wait_for_histories().await;
        let evidence = Evidence::collect(self.node()).await;

        let merge = move || {
            let node = server.node();
            let overviews = &server.0.overviews;
            let authority = &caller.authority;
            let tree = node.local();
            let mut outages = incidents::find_outages(node, &tree, authority, overviews);
            let fleet = Fleet::new(node, &tree, authority, overviews);

            merge_incidents(&mut checkup, &mut outages, node, &fleet, &evidence);
            checkup.findings.extend(incidents::outage_finding(outages));
            checkup.findings.extend(incidents::unparsable_finding(&fleet));
            let unknown = incidents::unknown_incidents(node, &tree, overviews);
            checkup.findings.extend(incidents::unknown_incidents_finding(&unknown));
            checkup.findings.sort_by_key(|finding| finding.urgency);
            checkup
        };

        run_blocking(self.node(), network, 0, merge).await
    }
}

/// Lists ongoing incidents: the current problems of all services, grouped by probable cause.
#[utoipa::path(get, path = "/v1/incidents", tag = "services", params(ReadParams),
    responses((status = 200, description = "The incidents", body = Incidents)))]
pub(crate) async fn get_incidents(
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
) -> HttpResult {
    server.node().monitoring().wait_for_histories().await;
    let view = fresh.view(&server).await?;
    let evidence = Evidence::collect(server.node()).await;

    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        let node = server.node();
        let fleet = Fleet::new(node, tree, &caller.authority, &server.0.overviews);
        let incidents = fleet.incidents();
        let mut bodies = IncidentBody::from_incidents(node, &fleet, &incidents, &evidence);

        // A record names services, so it is only shown to those who may read it.
        let mut unknown = incidents::unknown_incidents(node, tree, &server.0.overviews);
        unknown.retain(|id, _| {
            IncidentRecord::path(id)
                .is_ok_and(|path| tree.readable(path.as_str(), &caller.authority).is_ok())
        });
        let unknown = unknown.iter();
        bodies.extend(unknown.map(|(id, record)| IncidentBody::from_record(&fleet, id, record)));

        let body = Incidents {
            incidents: bodies,
            totals: ServiceTotals::from_services(
                fleet.services.iter().filter(|service| service.is_used()),
            ),
            zxid: tree.zxid().0,
        };
        answer::ok(tree.zxid(), &body)
    })
    .await
}
