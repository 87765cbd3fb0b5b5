//! `roost init --wait` and `roost restore --wait`: create a cluster from nodes that have no ids.
//!
//! Both wait until all nodes respond as empty, have them numbered, and then continue as they do for
//! nodes with fixed ids. Every attempt starts from what the nodes report, so an interrupted command
//! can be run again.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use roost_client::client::model::{ClusterMode, DiscoveredNodes, Member};
use roost_client::client::{Client, Error};
use roost_core::limits::AUTOMATIC_MEMBERS_MAX;

use super::Context;
use super::output::{CliError, escape_controls, local};
use super::record::RecordPlace;

/// How long the commands wait for the nodes by default.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for one request, which may include the first election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub struct WaitArgs {
    /// For nodes with automatic membership: wait until all of them are running and empty, and make
    /// them the voters, instead of those in --member. Gives up after --timeout, which defaults to
    /// 10m.
    #[arg(long)]
    pub wait: bool,
    /// With --wait, the number of nodes to wait for.
    #[arg(long, value_name = "COUNT", default_value_t = 3, requires = "wait")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=AUTOMATIC_MEMBERS_MAX as i64))]
    pub nodes: u8,
}

/// The contents of the record.
#[derive(Default, Serialize, Deserialize)]
struct FoundingRecord {
    /// The only disks on which the cluster may be created, in the order of their node ids.
    disks: Vec<String>,
}

/// Why an attempt did not succeed.
enum AttemptError {
    /// A later attempt may succeed.
    NotYet(String),
    Final(CliError),
}

impl From<CliError> for AttemptError {
    fn from(error: CliError) -> AttemptError {
        AttemptError::Final(error)
    }
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> AttemptError {
        if matches!(error, Error::Invalid(_)) || matches!(error.status(), Some(401 | 403)) {
            return AttemptError::Final(error.into());
        }
        AttemptError::NotYet(error.message().to_owned())
    }
}

/// Repeats `attempt` until it succeeds, fails for good or times out, and says what it waits for.
async fn retry<T, F: Future<Output = Result<T, AttemptError>>>(
    timeout: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, CliError> {
    let started = Instant::now();
    let mut last_reason = String::new();
    loop {
        let reason = match attempt().await {
            Ok(value) => return Ok(value),
            Err(AttemptError::Final(error)) => return Err(error),
            Err(AttemptError::NotYet(reason)) => reason,
        };
        if started.elapsed() >= timeout {
            return Err(Error::Timeout(format!("gave up waiting: {reason}")).into());
        }

        if reason != last_reason {
            eprintln!("waiting: {}", escape_controls(&reason));
            last_reason = reason;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Creates a cluster of at least `nodes` nodes, unless one exists or `place` says that one did.
pub(super) async fn init(
    context: &Context,
    nodes: u8,
    place: &RecordPlace,
    mode: ClusterMode,
) -> Result<(), CliError> {
    // Report an unusable record now, instead of after the wait.
    place.read().await?;

    let timeout = context.timeout.unwrap_or(WAIT_TIMEOUT);
    let client = context.client.with_timeout(REQUEST_TIMEOUT.min(timeout)).impatient();
    let Some(members) = retry(timeout, || try_init(&client, nodes, place, mode)).await? else {
        ensure_record(place).await?;
        let text = "the cluster exists already\n".to_owned();
        return context.output.result(&json!({ "created": false }), || text);
    };

    let ids: Vec<String> = members.iter().map(|member| member.node.to_string()).collect();
    let text = format!("initialized, voters: {}\n", ids.join(", "));
    super::cluster::explain_default_mode(mode);
    context.output.result(&json!({ "created": true, "members": members }), || text)
}

/// Records that a cluster exists, unless there is a record already.
pub(super) async fn ensure_record(place: &RecordPlace) -> Result<(), CliError> {
    if place.read().await?.is_none() {
        place.create(&json!(FoundingRecord::default()).to_string()).await?;
    }
    Ok(())
}

/// Returns the voters of the new cluster, or `None` if a cluster exists already.
async fn try_init(
    client: &Client,
    nodes: u8,
    place: &RecordPlace,
    mode: ClusterMode,
) -> Result<Option<Vec<Member>>, AttemptError> {
    // This needs no credentials, which may have changed since the cluster was created.
    if client.ready().await.is_ok() {
        return Ok(None);
    }
    let found = discover(client).await?;
    if found.nodes.iter().any(|node| node.last_log.is_some()) {
        return Ok(None);
    }

    let disks = all_disks(&found, nodes)?;
    let record = read_record(place).await?;
    let is_recorded = record.is_some();
    let recorded = record.map_or_else(|| disks.clone(), |record| record.disks);
    if recorded.is_empty() || !recorded.iter().all(|disk| disks.contains(disk)) {
        return Err(AttemptError::Final(local(format!(
            "all nodes are empty, but the record {place} says that this cluster was created \
             before: bring back its disks, or run `roost restore --wait FILE` with a backup. To \
             start again with an empty registry, delete the record"
        ))));
    }

    let members = number_nodes(client, &found, &recorded).await?;
    let first = first_node(client, &members)?;

    // Write the record as late as possible, so that a wrong address or certificate leaves none.
    if !is_recorded {
        first.discover_nodes().await?;
        let record = FoundingRecord { disks: recorded };
        if !place.create(&json!(record).to_string()).await? {
            return Err(AttemptError::NotYet("another command has written the record".to_owned()));
        }
    }

    first.init_cluster_with_mode(&members, mode).await?;
    Ok(Some(members))
}

async fn read_record(place: &RecordPlace) -> Result<Option<FoundingRecord>, CliError> {
    let Some(text) = place.read().await? else { return Ok(None) };
    let record = serde_json::from_str::<FoundingRecord>(&text);
    record
        .map(Some)
        .map_err(|err| local(format!("{place} is not a record from `roost init`: {err}")))
}

/// Waits for at least `nodes` empty nodes, and returns them once they have their ids.
pub(super) async fn wait_for_empty_nodes(
    client: &Client,
    nodes: u8,
    timeout: Option<Duration>,
) -> Result<Vec<Member>, CliError> {
    let timeout = timeout.unwrap_or(WAIT_TIMEOUT);
    let client = client.with_timeout(REQUEST_TIMEOUT.min(timeout)).impatient();
    retry(timeout, || try_number_empty_nodes(&client, nodes)).await
}

async fn try_number_empty_nodes(client: &Client, nodes: u8) -> Result<Vec<Member>, AttemptError> {
    let found = discover(client).await?;
    if let Some(node) = found.nodes.iter().find(|node| node.last_log.is_some()) {
        return Err(AttemptError::Final(local(format!(
            "the node at {} has data, and a backup can only be restored on empty nodes. If its \
             cluster has lost its quorum, run `roost recover` there instead",
            node.member.http_addr
        ))));
    }

    let disks = all_disks(&found, nodes)?;
    number_nodes(client, &found, &disks).await
}

/// Returns a client for the first of `members`. Every attempt has to go through the same node,
/// because two nodes would choose different cluster ids.
pub(super) fn first_node(client: &Client, members: &[Member]) -> Result<Client, Error> {
    client.with_endpoints(members.iter().take(1).map(|first| first.http_addr.clone()).collect())
}

async fn discover(client: &Client) -> Result<DiscoveredNodes, AttemptError> {
    let found = client.discover_nodes().await?;
    if found.nodes.is_empty() {
        return Err(AttemptError::Final(local(format!(
            "--wait needs automatic membership, but {} has no membership.join in its \
             configuration: set it, or use --member",
            client.address()
        ))));
    }
    Ok(found)
}

/// Returns the disks of the nodes, once all of them respond. A silent node might have data.
fn all_disks(found: &DiscoveredNodes, expected: u8) -> Result<Vec<String>, AttemptError> {
    if let Some(silent) = found.silent.first() {
        return Err(AttemptError::NotYet(format!("no response from {silent}")));
    }
    let count = found.nodes.len();
    if count < usize::from(expected) {
        return Err(AttemptError::NotYet(format!("found {count} of {expected} nodes")));
    }

    let disks: Vec<String> = found.nodes.iter().map(|node| node.disk.clone()).collect();
    if BTreeSet::from_iter(&disks).len() < count {
        return Err(AttemptError::Final(local(
            "several nodes have copies of the same data directory, perhaps from a machine image: \
             start each node with an empty one",
        )));
    }
    Ok(disks)
}

/// Returns the nodes with `disks` if they have the ids 1, 2, 3 and so on, or else assigns those.
async fn number_nodes(
    client: &Client,
    found: &DiscoveredNodes,
    disks: &[String],
) -> Result<Vec<Member>, AttemptError> {
    let numbered = (1_u64..).zip(disks).map(|(id, disk)| {
        let node = found.nodes.iter().find(|node| node.disk == *disk && node.member.node == id);
        node.map(|node| node.member.clone())
    });
    if let Some(members) = numbered.collect::<Option<Vec<Member>>>() {
        return Ok(members);
    }

    client.assign_node_ids(disks).await?;
    Err(AttemptError::NotYet("the nodes are restarting with their ids".to_owned()))
}
