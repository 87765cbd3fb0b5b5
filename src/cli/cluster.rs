//! The membership and leadership commands, `status` and `doctor`.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

use roost_client::client::Error;
use roost_client::client::model::{
    Checkup, Cluster, ClusterMode, Finding, Member, NewAddresses, NodeStatus, Urgency,
};
use roost_core::checkup::correct_for_running_nodes;

use super::founding::{self, WaitArgs};
use super::output::{
    CliError, cell, escape_controls, items, link_reports, local, status_table, table_with_heading,
};
use super::record::RecordPlace;
use super::{Context, parse};

/// How long to wait for each member's digest.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for another member to confirm that it accepts writes. It has to contact a
/// quorum first.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);
/// The default timeout for initializing a cluster.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The default timeout for a new member to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// The finding of a node that cannot reach a quorum. Other nodes may still have one.
const NO_WRITES: &str = "no_writes";
/// The finding for a member that has not responded to the node that ran the checkup.
const NODE_DOWN: &str = "node_down";

#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// Create the cluster in strict mode, in which a timeout always removes an instance. The
    /// default is protective mode. See `roost mode --help`.
    #[arg(long)]
    pub strict: bool,
    /// A voting member: its id, peer address, client address and optional ZooKeeper address.
    /// Repeat for each voter.
    #[arg(
        long,
        required_unless_present = "wait",
        env = "ROOST_MEMBERS",
        value_delimiter = ' ',
        value_name = "ID=PEER_ADDR,HTTP_ADDR[,ZK_ADDR]",
        value_parser = parse::member
    )]
    pub member: Vec<Member>,
    #[command(flatten)]
    pub waiting: WaitArgs,
    /// With --wait, the file that records that the cluster has been created. Keep it apart from the
    /// nodes' disks: it prevents an empty registry from being created after they are lost. In a
    /// Kubernetes pod, `configmap:NAME` selects a ConfigMap instead.
    #[arg(long, value_name = "PLACE", requires = "wait", required_if_eq("wait", "true"))]
    pub record: Option<RecordPlace>,
}

#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// Id of the new member. It must never have been used in this cluster.
    #[arg(long)]
    pub node: u64,
    /// Address at which other nodes reach the new member.
    #[arg(long, value_name = "ADDR")]
    pub peer: String,
    /// Address at which clients reach the new member.
    #[arg(long, value_name = "ADDR")]
    pub http: String,
    /// Address for ZooKeeper clients, if the new member serves them.
    #[arg(long, value_name = "ADDR")]
    pub zk: Option<String>,
    /// Add the node as a non-voting learner.
    #[arg(long)]
    pub learner: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("addresses").args(["peer", "http", "zk"]).multiple(true).required(true))]
pub struct AddressArgs {
    /// Id of the member to update.
    #[arg(long)]
    pub node: u64,
    /// New address for other nodes.
    #[arg(long, value_name = "ADDR")]
    pub peer: Option<String>,
    /// New address for clients.
    #[arg(long, value_name = "ADDR")]
    pub http: Option<String>,
    /// New address for ZooKeeper clients. Pass an empty string if the member no longer serves them.
    #[arg(long, value_name = "ADDR")]
    pub zk: Option<String>,
}

pub(super) async fn init(context: &Context, args: &InitArgs) -> Result<(), CliError> {
    let InitArgs { strict, member: members, waiting, record } = args;
    let mode = if *strict { ClusterMode::Strict } else { ClusterMode::Protective };
    if let Some(place) = record {
        return founding::init(context, waiting.nodes, place, mode).await;
    }

    // Use a longer timeout, because the request includes the first election.
    let client = context.client.with_timeout(context.timeout.unwrap_or(INIT_TIMEOUT));
    let response = client.init_cluster_with_mode(members, mode).await?;
    let ids: Vec<String> = members.iter().map(|member| member.node.to_string()).collect();
    let text = format!("initialized, voters: {}\n", ids.join(", "));
    explain_default_mode(mode);
    context.output.result(&response, || text)
}

/// Tells an operator who has not chosen a mode what the new cluster does with timeouts.
pub(super) fn explain_default_mode(mode: ClusterMode) {
    if !mode.is_strict() {
        eprintln!(
            "roost: the cluster is in protective mode, so a timeout is not an upper bound: if many \
             instances of a service time out together, they stay listed for up to ten minutes. To \
             make every timeout remove its instance, run `roost mode strict`."
        );
    }
}

pub(super) async fn join(context: &Context, args: &JoinArgs) -> Result<(), CliError> {
    let member = Member {
        node: args.node,
        peer_addr: args.peer.clone(),
        http_addr: args.http.clone(),
        zk_addr: args.zk.clone(),
    };

    let deadline = Instant::now() + context.timeout.unwrap_or(CATCH_UP_TIMEOUT);
    let client_until_deadline = || context.client.with_timeout(time_until(deadline));
    let mut joined = client_until_deadline().add_learner(&member).await;
    if joined.is_ok() && !args.learner {
        joined = client_until_deadline().promote(args.node).await;
    }
    joined.map_err(|error| match error {
        Error::Timeout(reason) => Error::Timeout(format!(
            "{reason}; node {} may still be catching up: check `roost status`, then run the \
                 command again to continue",
            args.node
        )),
        other => other,
    })?;

    let role = if args.learner { "learner" } else { "voter" };
    let value = json!({ "node": args.node, "role": role });
    context.output.result(&value, || format!("node {} is a {role}\n", args.node))
}

pub(super) async fn address(context: &Context, args: AddressArgs) -> Result<(), CliError> {
    let AddressArgs { node, peer, http, zk } = args;
    let addresses = NewAddresses { node, peer_addr: peer, http_addr: http, zk_addr: zk };
    let response = context.client.set_addresses(&addresses).await?;
    context.output.result(&response, || format!("updated the addresses of node {node}\n"))
}

/// Prints the cluster's status. Fails if the cluster does not accept writes.
pub(super) async fn status(context: &Context) -> Result<(), CliError> {
    let deadline = Instant::now() + context.client.timeout();
    let (cluster, no_writes_reason) = fetch_cluster(context, deadline).await?;

    let requests = cluster
        .members
        .iter()
        .map(|status| fetch_node_status(context, &status.member, time_until(deadline)));
    let mut digests: Vec<Result<NodeStatus, Error>> = join_all(requests).await;
    let is_relayed = add_relayed_statuses(context, &cluster, &mut digests, deadline).await;

    let nodes: Vec<_> = cluster
        .members
        .iter()
        .zip(&digests)
        .map(|(status, digest)| match digest {
            Ok(digest) => json!(digest),
            Err(error) => {
                json!({ "node": status.member.node, "code": error.code(), "message": error.message() })
            }
        })
        .collect();
    let value = json!({ "cluster": cluster, "nodes": nodes });
    context.output.result(&value, || {
        let digests: Vec<_> = digests
            .into_iter()
            .map(|digest| digest.map_err(|error| error.code().to_owned()))
            .collect();
        let mut text = status_table(&cluster, no_writes_reason.as_deref(), &digests);

        // Append the remarks to the first line. Newer ones come last, so that scripts which match
        // the rest of the line keep working.
        if cluster.cluster_id.is_some() && cluster.logins_required == Some(false) {
            text = text.replacen('\n', ", no authentication required\n", 1);
        }
        if let Some(mode) = cluster.mode {
            let setting = if cluster.serve_stale == Some(true) { " with serve_stale" } else { "" };
            text = text.replacen('\n', &format!(", {mode} mode{setting}\n"), 1);
        }
        if is_relayed {
            text += "not every HTTP address responds from here, so the cluster relayed the nodes' reports\n";
        }
        text
    })?;

    no_writes_reason.map_or(Ok(()), |reason| Err(CliError::NoWrites(reason)))
}

/// Behind a load balancer, asks the cluster for the `statuses` of the members that this command
/// cannot reach. Returns whether it has added any.
async fn add_relayed_statuses(
    context: &Context,
    cluster: &Cluster,
    statuses: &mut [Result<NodeStatus, Error>],
    deadline: Instant,
) -> bool {
    // If the node that has just responded also does so at its own address, so should the others.
    if statuses.is_empty() || statuses.iter().flatten().any(|it| it.state.node == cluster.node) {
        return false;
    }

    let client = context.client.with_timeout(time_until(deadline));
    let Ok(response) = client.ask::<Value>("/v1/cluster/nodes", &[]).await else { return false };

    let mut has_added = false;
    for (member, status) in cluster.members.iter().zip(statuses).filter(|(_, it)| it.is_err()) {
        let entry = items(&response["nodes"]).find(|entry| entry["node"] == member.member.node);
        if let Some(Ok(relayed)) = entry.map(|it| serde_json::from_value(it["status"].clone())) {
            *status = Ok(relayed);
            has_added = true;
        }
    }
    has_added
}

/// Prints whether each node can be restarted now. Fails if one of them cannot.
pub(super) async fn restart_check(context: &Context, node: Option<u64>) -> Result<(), CliError> {
    let response: Value = context.client.ask("/v1/cluster/nodes", &[]).await?;
    let selected =
        items(&response["nodes"]).filter(|entry| node.is_none_or(|node| entry["node"] == node));
    let nodes: Vec<&Value> = selected.collect();
    if let Some(node) = node.filter(|_| nodes.is_empty()) {
        return Err(local(format!("node {node} is not a member: see `roost status`")));
    }

    context.output.result(&nodes, || {
        let rows = nodes.iter().map(|entry| {
            let restart = &entry["restart"];
            let is_safe = if restart["safe"] == true { "yes" } else { "no" };
            let clients =
                restart["clients"].as_u64().map_or("?".to_owned(), |count| count.to_string());
            vec![entry["node"].to_string(), is_safe.to_owned(), clients, cell(restart, "why")]
        });
        table_with_heading(["NODE", "SAFE", "CLIENTS", "WHY"], rows)
    })?;

    match nodes.iter().filter(|entry| entry["restart"]["safe"] != true).count() {
        0 => Ok(()),
        _ => Err(local("it is not safe to restart a node now")),
    }
}

/// Returns the cluster's status and, if it does not accept writes, the reason. An isolated node
/// cannot speak for the rest of the cluster, so the other members are asked too.
async fn fetch_cluster(
    context: &Context,
    deadline: Instant,
) -> Result<(Cluster, Option<String>), CliError> {
    let client = context.client.with_timeout(time_until(deadline));
    let cluster = client.cluster().await?;
    if cluster.accepts_writes != Some(false) {
        return Ok((cluster, None));
    }

    let reason = cluster.obstacle.clone().unwrap_or_default();
    let others = cluster.members.iter().filter(|status| status.member.node != cluster.node);
    let requests = others.map(async |status| {
        let client = context.client.with_endpoints(vec![status.member.http_addr.clone()]).ok()?;
        let client = client.with_timeout(time_until(deadline).min(CONFIRM_TIMEOUT)).impatient();
        client.cluster().await.ok().filter(|cluster| cluster.accepts_writes == Some(true))
    });

    match join_all(requests).await.into_iter().flatten().next() {
        Some(other) => Ok((other, None)),
        None => Ok((cluster, Some(reason))),
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Fetches a member's own status directly from that member.
async fn fetch_node_status(
    context: &Context,
    member: &Member,
    within: Duration,
) -> Result<NodeStatus, Error> {
    let client = context.client.with_endpoints(vec![member.http_addr.clone()])?;
    let status = client.with_timeout(within.min(MEMBER_TIMEOUT)).impatient().node_status().await?;
    if status.state.node != member.node {
        let other = status.state.node;
        return Err(Error::Unreachable(format!("node {other} responds at {}", member.http_addr)));
    }
    Ok(status)
}

/// Prints the cluster's problems, most urgent first. Fails if one of them is critical.
pub(super) async fn doctor(context: &Context) -> Result<(), CliError> {
    let mut checkup = prefer_quorum_checkup(context, context.client.checkup().await?).await;
    if checkup.findings.iter().any(|finding| finding.code == NODE_DOWN) {
        ask_members_directly(context, &mut checkup).await;
    }

    context.output.result(&checkup, || format_checkup(&checkup))?;
    let critical = checkup.findings.iter().filter(|finding| finding.urgency == Urgency::Critical);
    match critical.count() {
        0 => Ok(()),
        1 => Err(local("found 1 critical problem")),
        count => Err(local(format!("found {count} critical problems"))),
    }
}

/// If `checkup` came from a node without a quorum, tries to replace it with one from a node that
/// has a quorum.
async fn prefer_quorum_checkup(context: &Context, checkup: Checkup) -> Checkup {
    if !checkup.findings.iter().any(|finding| finding.code == NO_WRITES) {
        return checkup;
    }

    let deadline = Instant::now() + context.client.timeout();
    let Ok((cluster, None)) = fetch_cluster(context, deadline).await else { return checkup };

    let mut members = cluster.members.iter().map(|status| &status.member);
    let other = members.find(|member| member.node == cluster.node);
    let other = other.map(|other| context.client.with_endpoints(vec![other.http_addr.clone()]));
    match other {
        Some(Ok(other)) => other.impatient().checkup().await.unwrap_or(checkup),
        _ => checkup,
    }
}

/// Corrects `checkup` for the members that respond to this command, but not to the other nodes.
async fn ask_members_directly(context: &Context, checkup: &mut Checkup) {
    // Unlike the full status, this does not wait for a leader.
    let known = context.client.ask::<Cluster>("/v1/cluster", &[("known", Some("true"))]);
    let Ok(cluster) = known.await else { return };

    let members = cluster.members.iter().map(|status| &status.member);
    let requests = members.map(|member| fetch_node_status(context, member, MEMBER_TIMEOUT));
    let statuses = join_all(requests).await;
    correct_for_running_nodes(&mut checkup.findings, &link_reports(statuses.iter().flatten()));
}

fn format_checkup(checkup: &Checkup) -> String {
    let Checkup { answered, findings, mode, .. } = checkup;
    let mode = mode.map_or_else(String::new, |mode| format!("; {mode} mode"));
    let nodes = match answered.len() {
        // A node that is not in a cluster lists no ids, but has still responded.
        0 | 1 => "1 node".to_owned(),
        count => format!("{count} nodes"),
    };
    if findings.is_empty() {
        return format!("no problems; {nodes} responded{mode}\n");
    }

    let format_finding = |finding: &Finding| {
        let urgency = match finding.urgency {
            Urgency::Critical => "CRITICAL",
            Urgency::Warning => "WARNING ",
            _ => "NOTICE  ",
        };
        let message = escape_controls(&finding.message);
        let remedy = escape_controls(&finding.remedy);
        format!("{urgency}  {message}\n          → {remedy}\n")
    };
    let all: String = findings.iter().map(format_finding).collect();
    format!("{all}\n{nodes} responded{mode}\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::format_checkup;

    #[test]
    fn a_finding_cannot_forge_lines() {
        let finding =
            json!({"urgency": "warning", "code": "c", "message": "a\nb", "remedy": "c\rd"});
        let checkup = json!({"node": 1, "answered": [1], "findings": [finding], "zxid": 1});
        let shown = format_checkup(&serde_json::from_value(checkup).unwrap());
        assert!(shown.starts_with("WARNING   a\\nb\n          → c\\rd\n"), "{shown}");
    }
}
