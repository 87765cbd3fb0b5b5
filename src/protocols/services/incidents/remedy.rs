use std::collections::BTreeMap;
use std::ops::ControlFlow;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::access::Right;
use roost_core::api::{ActionRequest, Cause, Condition, IncidentAction};
use roost_core::checkup::{format_command, format_option, shell_quote};
use roost_core::policy::{Kind, Pattern};
use roost_core::types::{ZnodePath, display_path, map_of};

use super::condition::Fleet;
use super::evidence::Obstacle;
use super::grouping::{Incident, ServiceImpact};
use crate::services::admin;

/// The labels of locations whose instances can be taken out of service together.
const LOCATION_LABELS: [&str; 3] = ["zone", "region", "rack"];
/// The patterns of an override for all services, widest first.
const EVERYWHERE: [&str; 3] = ["/**", "service/*:*", "service:*"];

/// How long a suggested override takes a location out of service, in seconds.
const OVERRIDE_TTL_S: u64 = 3_600;

/// The maximum number of actions that are merged into one.
const MERGED_ACTIONS_MAX: usize = 20;
/// If an incident has left more services than this without instances, they were not decommissioned
/// on purpose, so retiring them is not suggested.
const RETIRED_MAX: usize = 3;

impl Fleet<'_> {
    /// Returns whether the incident is only about suspect failover instances.
    pub(crate) fn is_in_other_sites(&self, incident: &Incident) -> bool {
        let mut znodes = incident.instances.iter().map(|path| self.tree.get(path.as_str()));
        incident.cause == Cause::Silent
            && znodes.all(|znode| znode.is_some_and(|znode| znode.site().is_some()))
    }

    /// Returns advice on what to investigate first.
    pub(crate) fn advice(
        &self,
        node: &Node,
        incident: &Incident,
        obstacle: Option<&Obstacle>,
    ) -> String {
        if self.is_in_other_sites(incident) {
            return "these instances run in another site: check the link with `roost sites`, and \
                    run `roost incidents` in that site"
                .to_owned();
        }

        if let Some(obstacle) = obstacle {
            return obstacle_advice(obstacle, incident);
        }

        let advice = match incident.cause {
            Cause::Died => {
                "check the logs of these applications: they exited without deregistering \
                     their instances"
            }
            Cause::Silent if incident.registered > 0 => {
                "check the affected hosts and the network between them and the roost nodes. \
                     Removal protection is keeping the remaining instances registered"
            }
            Cause::Silent => {
                "check the affected hosts and the network between them and the roost nodes"
            }
            Cause::Unhealthy => {
                "find out why the health checks are failing. `roost service get SERVICE` shows \
                     the output of the checks that the instances registered"
            }
            Cause::Unserved if incident.because.set_by.is_none() => {
                "the applications themselves report that they are not accepting traffic: \
                     check their logs"
            }
            Cause::Removed if undoable_deletions(node, incident).is_empty() => {
                "contact the person who removed the instances. Restart any applications that \
                     are still running, so that they register again"
            }
            Cause::Removed | Cause::Unserved => {
                "contact the person who made the change, or undo it"
            }
            _ => "no action is required if these services are no longer needed",
        };
        advice.to_owned()
    }

    /// Returns the actions that can resolve the incident, best first.
    ///
    /// Applications that face an `obstacle` may still be running, so closing their sessions is not
    /// suggested.
    pub(crate) fn actions(
        &self,
        node: &Node,
        incident: &Incident,
        obstacle: Option<&Obstacle>,
    ) -> Vec<IncidentAction> {
        if self.is_in_other_sites(incident) {
            return Vec::new();
        }

        let Incident { cause, registered, .. } = incident;
        let mut actions = Vec::new();
        let first: Vec<String> = self.shown_instances(incident).take(1).collect();

        if *cause == Cause::Silent && *registered > 0 && obstacle.is_none() {
            actions.push(confirm_dead_action(incident, first.clone()));
        }
        if matches!(cause, Cause::Silent | Cause::Unhealthy) && *registered > 0 {
            actions.extend(self.isolate_location_action(incident));
        }
        if *cause == Cause::Unserved {
            actions.extend(self.restore_traffic_action(incident));
        }

        let undo = undoable_deletions(node, incident).into_iter().map(|deletion| IncidentAction {
            label: "Undo the removal".to_owned(),
            about: "Restore the registrations of applications that are still running".to_owned(),
            command: format!("roost undo {deletion} --reason 'removed by mistake'"),
            requests: vec![request("POST", "/v1/undo", Some(json!({ "deletion": deletion })))],
            right: Right::Register.to_string(),
            at: first.clone(),
        });
        actions.extend(merge_actions(undo.collect()));
        actions
    }

    /// Iterates over the paths of the incident's instances, as the client may know them.
    fn shown_instances(&self, incident: &Incident) -> impl Iterator<Item = String> {
        incident.instances.iter().map(|path| self.shown_path(path, !incident.hidden.contains(path)))
    }

    fn shown_path(&self, path: &ZnodePath, is_permitted: bool) -> String {
        if is_permitted {
            path.to_string()
        } else {
            admin::placeholder(self.tree, self.authority, path)
        }
    }

    /// Suggests retiring the services that `incident` has left without instances.
    ///
    /// Retiring silences the alert without fixing anything, so these actions belong after all
    /// others.
    pub(crate) fn retire_actions(&self, incident: &Incident) -> Vec<IncidentAction> {
        let is_empty = |impact: &&ServiceImpact| {
            let service = &self.services[impact.index];
            service.condition == Condition::Down && service.providers == 0
        };
        let empty = incident.services.iter().filter(is_empty);
        if empty.clone().count() > RETIRED_MAX {
            return Vec::new();
        }
        empty.map(|impact| self.retire_action(impact.index)).collect()
    }

    /// Suggests taking all instances of the affected location out of traffic, provided that other
    /// instances remain.
    fn isolate_location_action(&self, incident: &Incident) -> Option<IncidentAction> {
        let mut labels = LOCATION_LABELS.into_iter();
        let (label, value) = labels.find_map(|key| Some((key, incident.shared.get(key)?)))?;
        let is_served =
            |impact: &ServiceImpact| self.services[impact.index].condition != Condition::Down;
        if !incident.services.iter().any(is_served) {
            return None;
        }

        let may_steer = |text: &&str| {
            let access = self.tree.access();
            text.parse::<Pattern>().is_ok_and(|it| access.covers(self.authority, &it, Right::Steer))
        };
        let pattern = EVERYWHERE.into_iter().find(may_steer).unwrap_or(EVERYWHERE[0]);

        let name = format!("out-{label}-{value}").replace(|c: char| !c.is_alphanumeric(), "-");
        let policy = json!({
            "pattern": pattern, "selector": {label: value}, "status": "out_of_service", "ttl_s": OVERRIDE_TTL_S,
        });
        let selector = shell_quote(&format!("{label}={value}"));
        Some(IncidentAction {
            label: format!("Take {label} {value} out of service"),
            about:
                "If only this location is affected, send its traffic to the other locations for \
                 an hour"
                    .to_owned(),
            command: format!(
                "roost override set {name} --pattern '{pattern}' --selector {selector} --status \
                     out_of_service --ttl 1h --reason 'ongoing incident'"
            ),
            requests: vec![request("PUT", &policy_url(Kind::Overrides, &name), Some(policy))],
            right: Right::Steer.to_string(),
            at: vec![pattern.to_owned()],
        })
    }

    /// Suggests removing the overrides or drains that took the instances out of traffic.
    fn restore_traffic_action(&self, incident: &Incident) -> Option<IncidentAction> {
        let Incident { policies, because, .. } = incident;
        if policies.len() == 1 {
            return self.remove_policy_action(Kind::Overrides, policies.first()?);
        }

        // Without a known author, the instances took themselves out, and there is nothing to undo.
        because.set_by.as_ref()?;

        let actions = if policies.is_empty() {
            self.shown_instances(incident).map(|path| end_drain_action(&path)).collect()
        } else {
            policies
                .iter()
                .filter_map(|name| self.remove_policy_action(Kind::Overrides, name))
                .collect()
        };
        Some(IncidentAction { label: "Restore traffic".to_owned(), ..merge_actions(actions)? })
    }

    /// Returns the action that removes a policy, or `None` if there is no such policy or it is
    /// built in.
    pub(crate) fn remove_policy_action(&self, kind: Kind, name: &str) -> Option<IncidentAction> {
        let policy = self.tree.policies().get(kind, name).filter(|policy| !policy.is_built_in)?;
        let right = Right::for_policy(kind);
        let (noun, command) = match kind {
            Kind::Overrides => ("override".to_owned(), "override rm".to_owned()),
            kind => (format!("{} policy", kind.name()), format!("policy rm {}", kind.name())),
        };

        Some(IncidentAction {
            label: format!("Remove the {noun} {name}"),
            about: format!("Revert the change made by {} ({})", policy.set_by, policy.reason),
            command: format_command(
                &command,
                &[shell_quote(name)],
                " --reason 'caused an incident'",
            ),
            requests: vec![request("DELETE", &policy_url(kind, name), None)],
            right: right.to_string(),
            at: vec![policy.pattern.as_str().to_owned()],
        })
    }

    /// Suggests retiring the service at `index`, which has no instances.
    fn retire_action(&self, index: usize) -> IncidentAction {
        let service = &self.services[index];
        let name = &*service.name;
        let namespace = &*service.namespace;
        let options = match namespace {
            "" => String::new(),
            namespace => format_option("namespace", &shell_quote(namespace)),
        };
        let body = json!({"service": name, "namespace": namespace});
        let first = self.problems.iter().find(|problem| problem.service == index);

        IncidentAction {
            label: format!("Retire {}", service.full_name()),
            about: "If the service has been decommissioned, retire it to stop this alert"
                .to_owned(),
            command: format_command(
                "incidents retire",
                &[shell_quote(name)],
                &format!("{options} --reason 'decommissioned'"),
            ),
            requests: vec![request("POST", "/v1/incidents", Some(body))],
            right: Right::Steer.to_string(),
            at: Vec::from_iter(first.map(|it| self.shown_path(&it.path, it.is_permitted))),
        }
    }

    /// Iterates over the instances with problems of the service at `index`. Their lists may have
    /// been deleted.
    pub(crate) fn problem_paths(&self, index: usize) -> impl Iterator<Item = &ZnodePath> {
        self.problems
            .iter()
            .filter(move |problem| problem.service == index)
            .map(|problem| &problem.path)
    }
}

fn obstacle_advice(obstacle: &Obstacle, incident: &Incident) -> String {
    let mut advice = match obstacle {
        Obstacle::BlockedAddress(target) => format!(
            "an operator has blocked {target}, so applications there cannot register or send \
             heartbeats until the block ends. `roost access unblock {target}` lifts it"
        ),
        Obstacle::BlockedUser => {
            "an operator has blocked the user of an affected session, so its applications cannot \
             register or send heartbeats until the block ends. See `roost access blocks`"
                .to_owned()
        }
        Obstacle::LostNode(node) => format!(
            "first bring back node {node}, which is not responding. Affected applications were \
             connected to it, and cannot send heartbeats if they know no other node"
        ),
        Obstacle::Rejected => {
            "a client at the address of an affected application was rejected, and `roost doctor` \
             shows why. If it is that application, fix the cause. Otherwise, check the affected \
             hosts and the network between them and the roost nodes"
                .to_owned()
        }
    };

    if incident.cause == Cause::Silent && incident.registered > 0 {
        let command = confirm_command(incident);
        advice += &format!(". Only if the applications' hosts are down, run `{command}`");
    }
    advice
}

/// Returns the IDs of the deletions that removed an incident's instances, as far as this node still
/// retains them.
fn undoable_deletions(node: &Node, incident: &Incident) -> Vec<u64> {
    let removed_at = &incident.removed_at;
    if removed_at.is_empty() {
        return Vec::new();
    }

    let earliest = removed_at.iter().min();
    let mut relevant = Vec::new();
    node.monitoring().visit_deletions(|deletion| {
        if earliest.is_some_and(|earliest| deletion.zxid() < *earliest) {
            return ControlFlow::Break(());
        }
        let is_restorable = deletion.znodes().next().is_some();
        if is_restorable && deletion.zxids().any(|zxid| removed_at.contains(&zxid)) {
            relevant.push(deletion.zxid());
        }
        ControlFlow::Continue(())
    });
    relevant
}

/// Merges related actions into one. Returns `None` if there are none, or too many.
fn merge_actions(actions: Vec<IncidentAction>) -> Option<IncidentAction> {
    if actions.len() > MERGED_ACTIONS_MAX {
        return None;
    }

    actions.into_iter().reduce(|mut merged, action| {
        merged.command = format!("{} && {}", merged.command, action.command);
        merged.requests.extend(action.requests);
        merged.at.extend(action.at);
        merged
    })
}

/// Suggests expiring the sessions of unresponsive instances that are held by removal protection.
fn confirm_dead_action(incident: &Incident, at: Vec<String>) -> IncidentAction {
    let body = json!({"incident": incident.id});
    IncidentAction {
        label: format!("Confirm {} as dead", incident.registered),
        about: "If the hosts are down, expire their sessions so that consumers stop calling these \
             instances"
            .to_owned(),
        command: confirm_command(incident),
        requests: vec![request("POST", "/v1/protection/confirm", Some(body))],
        right: Right::Operate.to_string(),
        at,
    }
}

fn confirm_command(incident: &Incident) -> String {
    format!("roost protection confirm --incident {} --reason 'the hosts are down'", incident.id)
}

fn end_drain_action(path: &str) -> IncidentAction {
    let instance = map_of([("instance".to_owned(), path.to_string())]);
    IncidentAction {
        label: "Cancel the drain".to_owned(),
        about: "Send traffic to the instances again".to_owned(),
        command: format!(
            "roost drain {} --end --reason 'drained by mistake'",
            shell_quote(&display_path(path))
        ),
        requests: vec![ActionRequest {
            params: Some(instance),
            ..request("DELETE", "/v1/drains", None)
        }],
        right: Right::Steer.to_string(),
        at: vec![path.to_string()],
    }
}

pub(super) fn request(method: &str, path: &str, json: Option<Value>) -> ActionRequest {
    let params = json.is_none().then(BTreeMap::new);
    ActionRequest { method: method.to_owned(), path: path.to_owned(), params, json }
}

fn policy_url(kind: Kind, name: &str) -> String {
    format!("/v1/policies/{}/{}", kind.name(), utf8_percent_encode(name, NON_ALPHANUMERIC))
}
