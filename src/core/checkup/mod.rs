//! Diagnoses cluster problems from the nodes' self-reports and the replicated state, and suggests a
//! remedy for each.
//!
//! `roost doctor` and the web console display the findings.

mod alerts;
mod certificates;
mod clients;
mod exposure;
mod kubernetes;
mod links;
mod members;
mod mirrors;
mod network;
mod old_passwords;
mod patterns;
mod requests;
mod resources;
mod sites;
mod state;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::api::NodeStatus;
use crate::tree::Tree;
use crate::types::{AclId, BrokenLink, CatchUp, NodeId, ZnodePath};

pub use crate::api::{Checkup, Finding, Urgency};
pub use alerts::COUNTED;
pub use clients::{CLIENT_IS_AHEAD, check_heavy_clients};
pub use kubernetes::adapt_to_kubernetes;
pub use links::{LinkReports, between_running_nodes, correct_for_running_nodes, describe_link};
pub use members::check_digests;
pub use network::round_trip_ms_max;
pub use old_passwords::{OldPasswordUse, old_password_uses, password_deadline_ms};
pub use requests::redact_request;
pub use state::{about_services, check_curator_view, service_at};

/// A node's report about itself. It is sent as JSON, so later versions can add fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// The roost version that the node runs.
    pub version: String,
    /// The node's wall clock, in ms since the Unix epoch.
    pub wall_ms: u64,
    /// The settings that should match on all nodes, keyed by configuration key.
    pub settings: BTreeMap<String, String>,
    /// The percentage of the last minute during which the process was stalled.
    pub stalled_percent: u64,
    /// The node's metrics, keyed by name.
    pub gauges: BTreeMap<String, f64>,
    /// The providers that expired recently and have not come back, keyed by the path of their
    /// service's provider list.
    pub lost: BTreeMap<String, LostProviders>,
    /// The clients that the node rejected recently, most recent first.
    pub refused: Vec<RejectedClient>,
    /// The clients that repeated the same read request at a high rate during the last minute.
    pub busy: Vec<BusyClient>,
    /// The node's TLS certificate, if it has one.
    pub certificate: Option<Certificate>,
    /// A description of the fatal error that stopped the node, if any.
    pub failure: Option<String>,
    /// The stage at which the node has stopped making progress, if it has, as the rest of a
    /// sentence such as "node 2 is".
    pub stuck: Option<String>,
    /// A description of the error that caused the last snapshot to fail, if any.
    pub snapshot_failure: Option<String>,
    /// Why the node cannot store its histories, if it cannot.
    pub history_failure: Option<String>,
    /// Why the last call to the incident webhook failed, if it did. Only the leader calls it.
    pub webhook_failure: Option<String>,
    /// For each member, the last process that was rejected for running on a copy of that member's
    /// data directory.
    pub copies: BTreeMap<NodeId, RejectedClient>,
    /// The round trip to each other member, in ms. Only the node that runs the checkup measures it.
    pub round_trips_ms: BTreeMap<NodeId, u64>,
    /// The usual round trip of the node's probes to each member that they reach, in ms.
    pub link_round_trips_ms: BTreeMap<NodeId, u64>,
    /// The members that the node cannot reach directly.
    pub broken_links: Vec<BrokenLink>,
    /// The node's state and readiness. Not reported by versions before 0.11.0.
    pub status: Option<NodeStatus>,
    /// How long ago the node was last ready, in ms. Not reported by versions before 0.12.0.
    pub unready_ms: u64,
    /// The clients that use a password that has been replaced. Not reported by versions before
    /// 0.12.0.
    pub old_passwords: Option<Vec<OldPasswordUse>>,
}

/// A client that was rejected because of its credentials or permissions, or a process that was
/// rejected for running on a copy of a member's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RejectedClient {
    /// The client's IP address.
    pub address: String,
    /// A human-readable reason for the rejection.
    pub why: String,
    /// The approximate number of rejections in the last hour.
    pub times: u64,
    /// The time of the last rejection, in ms since the Unix epoch.
    pub last_ms: u64,
}

impl RejectedClient {
    /// The reason why a client cannot register, followed by the path of the registration. Nodes
    /// report it to each other, so the wording must not change.
    pub const ADDRESS_CONFLICT: &'static str = "another live process has registered ";

    /// Returns the path of the registration for which the client competes with another process,
    /// or `None` if it was rejected for another reason.
    pub fn contested_path(&self) -> Option<&str> {
        self.why.strip_prefix(Self::ADDRESS_CONFLICT)
    }
}

/// A client that repeats a request in a tight loop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BusyClient {
    /// The client's IP address.
    pub address: String,
    /// The request, such as `GET /v1/services/web`.
    pub request: String,
    /// The average number of these requests per second.
    pub per_s: u64,
}

/// A node's report about its TLS certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// Identifies the root CA of the certificate chain.
    pub authority: String,
    /// Human-readable reasons why clients or other nodes would reject the certificate in use.
    pub flaws: Vec<String>,
    /// A human-readable reason why the node did not load the current certificate files.
    pub refused_files: Option<String>,
}

/// The providers of a service that expired recently and have not come back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LostProviders {
    /// The number of expired providers.
    pub providers: u64,
    /// When the last one expired, in ms since the Unix epoch.
    pub last_ms: u64,
}

/// The outcome of requesting a member's [`Facts`].
#[derive(Clone, Debug, PartialEq)]
pub enum FactsResponse {
    /// The member's facts, and how far its wall clock is ahead of the requesting node's, in ms.
    Facts(Box<Facts>, i64),
    /// The member runs an older version that does not support the request.
    Older,
    /// The request failed for the given reason.
    Nothing(String),
}

impl FactsResponse {
    /// Returns the facts and the clock offset in ms. Fails with the reason if the member provided
    /// no facts.
    pub fn into_facts(self) -> Result<(Facts, i64), String> {
        match self {
            FactsResponse::Facts(facts, ahead_ms) => Ok((*facts, ahead_ms)),
            FactsResponse::Older => Err("it runs an older version: upgrade it".to_owned()),
            FactsResponse::Nothing(reason) => Err(reason),
        }
    }
}

/// A cluster member, as seen by the node that runs the checkup.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckedMember {
    /// The member's node ID.
    pub node: NodeId,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// The number of log entries by which the member lags, according to the leader.
    pub lag: Option<u64>,
    /// The member's response to the request for its facts.
    pub answer: FactsResponse,
}

/// The input to a checkup: the cluster as seen by the node that runs it.
pub struct Cluster<'a> {
    /// The local node's tree.
    pub tree: &'a Tree,
    /// The identities of the client that requested the checkup. Findings omit paths that this
    /// client cannot discover.
    pub authority: &'a [AclId],
    /// The local node's wall clock, in ms since the Unix epoch.
    pub now_ms: u64,
    /// The reason that the cluster rejects writes, or `None` if it accepts them.
    pub obstacle: Option<String>,
    /// The members, sorted by ID.
    pub members: Vec<CheckedMember>,
}

impl Cluster<'_> {
    /// Returns whether `path` may be revealed to the client.
    fn is_visible(&self, path: &ZnodePath) -> bool {
        self.tree.is_discoverable(path, self.authority)
    }

    /// Iterates over the members that the leader reports as catching up.
    fn catching_up(&self) -> impl Iterator<Item = &CatchUp> {
        let statuses = self.reported_facts().filter_map(|(_, facts)| facts.status.as_ref());
        statuses.flat_map(|status| &status.catching_up)
    }

    /// Returns whether writes fail because the quorum needs a member that is still receiving data.
    fn waits_for_transfer(&self) -> bool {
        self.obstacle.as_ref().is_some_and(|obstacle| obstacle.starts_with(CatchUp::WRITES_WAIT))
    }

    /// Iterates over the members that reported their facts.
    fn reported_facts(&self) -> impl Iterator<Item = (NodeId, &Facts)> {
        self.members.iter().filter_map(|member| match &member.answer {
            FactsResponse::Facts(facts, _) => Some((member.node, &**facts)),
            FactsResponse::Older | FactsResponse::Nothing(_) => None,
        })
    }
}

/// Runs all checks and returns the findings, most urgent first. Runs in O(instances + sessions).
pub fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut findings = members::examine(cluster);
    findings.extend(links::examine(cluster));
    findings.extend(resources::examine(cluster));
    findings.extend(takeover::examine(cluster));
    findings.extend(certificates::examine(cluster));
    findings.extend(clients::examine(cluster));
    findings.extend(old_passwords::examine(cluster));
    findings.extend(state::examine(cluster));
    findings.extend(exposure::examine(cluster));
    findings.extend(patterns::examine(cluster));
    findings.extend(sites::examine(cluster));
    findings.extend(mirrors::examine(cluster));

    findings.sort_by_key(|finding| finding.urgency);
    findings
}

/// Builds a finding whose message is `summary` followed by `names`, abbreviated as in "a, b and 5
/// more". Returns `None` if `names` is empty.
fn about(
    urgency: Urgency,
    code: &str,
    summary: &str,
    names: &[String],
    remedy: &str,
) -> Option<Finding> {
    if names.is_empty() {
        return None;
    }

    let mut listed: Vec<String> = names.iter().take(NAMES_IN_MESSAGE_MAX).cloned().collect();
    if names.len() > NAMES_IN_MESSAGE_MAX {
        let more = names.len() - NAMES_IN_MESSAGE_MAX;
        listed.push(format!("{more} more"));
    }

    let message = format!("{summary}: {}", join_with_and(listed));
    Some(Finding::new(urgency, code, message, remedy))
}

/// Builds a finding that affects `nodes`, each paired with its part of the message. Returns `None`
/// if `nodes` is empty.
fn about_nodes(
    urgency: Urgency,
    code: &str,
    summary: &str,
    nodes: impl IntoIterator<Item = (NodeId, String)>,
    remedy: &str,
) -> Option<Finding> {
    let (nodes, details): (Vec<NodeId>, Vec<String>) = nodes.into_iter().unzip();
    if nodes.is_empty() {
        return None;
    }

    let message = format!("{summary}: {}", join_with_and(details));
    Some(Finding::new(urgency, code, message, remedy).of_nodes(nodes))
}

/// The maximum number of names listed in a message.
const NAMES_IN_MESSAGE_MAX: usize = 10;

/// Groups nodes by value, and returns a description of the groups along with all nodes. Returns
/// `None` if the nodes agree.
fn describe_mismatch(
    values: impl Iterator<Item = (NodeId, String)>,
) -> Option<(String, Vec<NodeId>)> {
    let mut by_value: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for (node, value) in values {
        by_value.entry(value).or_default().push(node);
    }
    if by_value.len() <= 1 {
        return None;
    }

    let groups = join_with_and(
        by_value.iter().map(|(value, nodes)| format!("{value} on {}", format_nodes(nodes))),
    );
    Some((groups, by_value.into_values().flatten().collect()))
}

/// Quotes `text` as a single shell word.
pub fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// Formats `text` as a single shell word, with quotes only if it needs them.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./:@,+=%".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) { text.to_owned() } else { shell_quote(text) }
}

/// Formats a `roost` command for the user to copy. `operands` are shell words, and `options` is
/// empty or starts with a space.
///
/// Quotes do not keep an operand with a leading dash from being read as an option, so such operands
/// go last, after `--`.
pub fn format_command(command: &str, operands: &[String], options: &str) -> String {
    let words = operands.join(" ");
    if operands.is_empty() {
        format!("roost {command}{options}")
    } else if operands.iter().any(|word| starts_with_dash(word)) {
        format!("roost {command}{options} -- {words}")
    } else {
        format!("roost {command} {words}{options}")
    }
}

/// Formats an option for [`format_command`]. `value` is a shell word.
pub fn format_option(name: &str, value: &str) -> String {
    let separator = if starts_with_dash(value) { '=' } else { ' ' };
    format!(" --{name}{separator}{value}")
}

fn starts_with_dash(word: &str) -> bool {
    word.trim_start_matches('\'').starts_with('-')
}

/// Formats a time `left_s` seconds in the future, such as `in 3 days`, choosing a suitable unit.
fn format_time_until(left_s: f64) -> String {
    const HOUR_S: f64 = 3_600.0;

    let (count, unit) = if left_s >= 48.0 * HOUR_S {
        ((left_s / (24.0 * HOUR_S)).ceil(), "day")
    } else if left_s >= 2.0 * HOUR_S {
        ((left_s / HOUR_S).floor(), "hour")
    } else {
        ((left_s / 60.0).ceil(), "minute")
    };

    format!("in {count} {unit}{}", if count == 1.0 { "" } else { "s" })
}

/// Formats the time elapsed since `then_ms`, such as `5 min ago`.
fn format_time_ago(now_ms: u64, then_ms: u64) -> String {
    match now_ms.saturating_sub(then_ms) / 60_000 {
        0 => "just now".to_owned(),
        minutes => format!("{minutes} min ago"),
    }
}

/// Formats a list of nodes, such as `node 1` or `nodes 1, 2 and 3`.
fn format_nodes(nodes: &[NodeId]) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", join_with_and(nodes.iter().map(NodeId::to_string)))
}

/// Joins `items` into an English list, such as `a, b and c`.
pub fn join_with_and(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    match items.pop() {
        Some(last) if !items.is_empty() => format!("{} and {last}", items.join(", ")),
        last => last.unwrap_or_default(),
    }
}
