//! Finds the change that a person made shortly before an incident, and that may have caused it.

use std::sync::Arc;

use serde_json::Value;

use roost_cluster::node::{AuditLine, Node};
use roost_core::api::{Cause, IncidentAction};
use roost_core::policy::{self, Kind, Pattern};
use roost_core::system::Drain;
use roost_core::tree::Tree;
use roost_core::types::{ZnodePath, display_path, parse_address};

use super::{Fleet, Incident};
use crate::services::audit::{is_by_people, may_read};

/// How far before an incident to look for a change that may have caused it, in ms.
const LOOKBACK_MS: u64 = 1_800_000;

/// The maximum number of an incident's instances that are compared with a change.
const SAMPLE_SIZE_MAX: usize = 100;

/// A change that a person made shortly before an incident.
#[derive(Debug)]
pub(crate) struct PriorChange {
    /// When the change was made, in ms since the Unix epoch.
    pub(crate) at_ms: u64,
    /// Who made the change.
    pub(crate) by: String,
    /// The change as a verb phrase, such as `set the override slow-5`.
    pub(crate) what: String,
    /// The reason given for the change.
    pub(crate) reason: Option<String>,
}

impl PriorChange {
    /// Returns an incident's `summary`, followed by this change.
    pub(crate) fn append_to(&self, summary: &str) -> String {
        let PriorChange { by, what, reason, .. } = self;
        let reason_suffix = reason.as_ref().map_or(String::new(), |reason| format!(" ({reason})"));
        format!("{summary}. Before that, {by} {what}{reason_suffix}")
    }
}

/// Returns the changes by people that may have caused `incidents`, newest first, limited to those
/// that the client may read. Takes time linear in the size of the audit log.
pub(crate) fn changes_before(
    node: &Node,
    fleet: &Fleet<'_>,
    incidents: &[Incident],
) -> Vec<Arc<AuditLine>> {
    let unexplained = incidents.iter().filter(|incident| is_unexplained(incident));
    let Some(first_ms) = unexplained.map(|incident| incident.from_ms).min() else {
        return Vec::new();
    };

    let mut lines = node.access().audit_after(0, usize::MAX);
    lines.retain(|line| {
        line.at_ms.saturating_add(LOOKBACK_MS) >= first_ms
            && line.result == "ok"
            && is_by_people(line)
            && may_read(fleet.tree, fleet.authority, line)
    });

    lines.reverse();
    lines
}

/// Returns the last change before `incident` that affects its instances. If the change is to a
/// policy, also returns the action that reverts it.
pub(crate) fn prior_change(
    changes: &[Arc<AuditLine>],
    fleet: &Fleet<'_>,
    incident: &Incident,
) -> Option<(PriorChange, Option<IncidentAction>)> {
    if !is_unexplained(incident) || fleet.is_in_other_sites(incident) {
        return None;
    }

    let times_ms = incident.from_ms.saturating_sub(LOOKBACK_MS)..=incident.from_ms;

    // `changes` is sorted newest first, so the first match is the most recent one.
    let line = changes.iter().find(|line| {
        times_ms.contains(&line.at_ms) && affects_incident(fleet.tree, line, incident)
    })?;

    // Prefer the author's name to an IP address.
    let is_name = |who: &&String| !who.starts_with("ip:");
    let by = line.set_by.as_ref().or_else(|| line.who.iter().find(is_name));
    let change = PriorChange {
        at_ms: line.at_ms,
        by: by.or(line.who.first()).cloned().unwrap_or_else(|| "the registry".to_owned()),
        what: describe_change(line),
        reason: line.reason.clone(),
    };

    let action = policy::parse_path(&line.path)
        .and_then(|(kind, name)| fleet.remove_policy_action(kind, name));
    Some((change, action))
}

/// Returns whether an incident has no known deliberate cause.
fn is_unexplained(incident: &Incident) -> bool {
    matches!(incident.cause, Cause::Died | Cause::Silent | Cause::Unhealthy)
}

/// Returns whether a change affects at least half of an incident's instances.
fn affects_incident(tree: &Tree, line: &AuditLine, incident: &Incident) -> bool {
    // These policies only decide in which sites an instance is listed. They cannot make it fail.
    if matches!(policy::parse_path(&line.path), Some((Kind::Export | Kind::Failover, _))) {
        return false;
    }

    let instances = &incident.instances;
    // There may be thousands of instances, so check an evenly spaced sample.
    let sample = instances.iter().step_by(instances.len().div_ceil(SAMPLE_SIZE_MAX).max(1));
    let holds_for_most = |is_affected: &dyn Fn(&str) -> bool| {
        2 * sample.clone().filter(|path| is_affected(path.as_str())).count() >= sample.len()
    };

    let field = |name: &str| line.policy.as_ref()?.get(name);
    let text = |name: &str| field(name)?.as_str();
    if let Some(pattern) = text("pattern").and_then(|text| text.parse::<Pattern>().ok()) {
        // An override can target a single host or zone across all services.
        let address = text("ip").and_then(parse_address);
        let is_host = |host: &str| {
            incident.hosts.iter().any(|(affected_host, count)| {
                affected_host == host && 2 * count >= instances.len() as u64
            })
        };
        let is_label = |(label, value): (&String, &Value)| {
            incident.shared.get(label.as_str()).is_some_and(|shared| value == shared)
        };
        let selector = field("selector").and_then(Value::as_object);
        return address.is_none_or(|(host, _)| is_host(&host))
            && selector.is_none_or(|labels| labels.iter().all(is_label))
            && holds_for_most(&|path| pattern.matches_in(tree.layouts(), path));
    }

    let Ok(path) = ZnodePath::parse(&line.path) else { return false };
    let target = Drain::target_path(&path).unwrap_or(path);
    holds_for_most(&|path| target.contains(path))
}

/// Describes a change as a verb phrase, to follow its author's name.
fn describe_change(line: &AuditLine) -> String {
    let verb = match line.op {
        "create" => "set",
        "set" | "set_acl" => "changed",
        "expire" => "had set the expiry of",
        "purge" => "purged the history of",
        "set_mode" => return "changed the mode".to_owned(),
        "raise_zxid" => return "raised the zxid".to_owned(),
        _ => "removed",
    };

    let drained = ZnodePath::parse(&line.path).ok().and_then(|path| Drain::target_path(&path));
    match (policy::parse_path(&line.path), drained) {
        (Some((Kind::Overrides, name)), _) => format!("{verb} the override {name}"),
        (Some((kind, name)), _) => format!("{verb} the {} policy {name}", kind.name()),
        (None, Some(target)) => format!("{verb} the drain of {}", display_path(target.as_str())),
        (None, None) => format!("{verb} {}", display_path(&line.path)),
    }
}
