//! Passes the locks of `roost lock` on to the `roost` commands that run under it, so that their
//! writes are fenced.

use std::env;
use std::process::Command;

use roost_client::client::model::Cluster;
use roost_client::client::{Client, Error, encode_path};
use roost_client::sdk::Lock;
use roost_core::limits::FENCES_MAX;
use roost_core::types::Feature;

use super::output::CliError;

/// The variable that holds the fences as a query string, starting with the outermost lock.
const FENCES_VARIABLE: &str = "ROOST_FENCE";
/// The variable that lists the cluster ID of each fence, separated by commas.
const CLUSTERS_VARIABLE: &str = "ROOST_FENCE_CLUSTERS";

/// The locks under which a command runs.
pub(super) struct EnclosingLocks(Vec<EnclosingLock>);

struct EnclosingLock {
    /// `TOKEN:PATH`, percent-encoded.
    fence: String,
    /// If this is unknown, the fence applies to every cluster.
    cluster_id: Option<String>,
}

impl EnclosingLocks {
    pub(super) fn from_env() -> Result<EnclosingLocks, CliError> {
        let read = |name| env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
        let query = read(FENCES_VARIABLE);
        let clusters = read(CLUSTERS_VARIABLE);

        let mut cluster_ids = clusters.split(',');
        let mut locks = Vec::new();
        for parameter in query.split_terminator('&') {
            let Some(fence) = parameter.strip_prefix("fence=") else {
                return Err(CliError::Usage(format!(
                    "{FENCES_VARIABLE} is {query:?}: expected fence=TOKEN:PATH, as `roost lock` \
                     sets it"
                )));
            };
            let cluster_id = cluster_ids.next().filter(|id| !id.is_empty()).map(str::to_owned);
            locks.push(EnclosingLock { fence: fence.to_owned(), cluster_id });
        }
        Ok(EnclosingLocks(locks))
    }

    /// Returns a client whose writes are fenced by those locks that belong to its cluster.
    pub(super) fn fence(&self, mut client: Client) -> Client {
        for lock in &self.0 {
            client = client.with_fence(&lock.fence, lock.cluster_id.as_deref());
        }
        client
    }

    /// Adds `lock`, which is at `path`, unless its cluster is too old for fences.
    pub(super) async fn add(&mut self, lock: &Lock, path: &str) {
        let client = lock.client().with_timeout(lock.client().timeout().min(lock.lease().0));
        let cluster = client.ask::<Cluster>("/v1/cluster", &[("known", Some("true"))]).await;

        // Without a clear response, keep the fence. At worst, that makes writes fail.
        let cluster_id = match cluster {
            Ok(cluster) if (1..Feature::Guards.level()).contains(&cluster.feature_level) => return,
            Err(error) if error.status() == Some(400) => return,
            Ok(cluster) => cluster.cluster_id,
            Err(_) => None,
        };

        if self.0.len() >= FENCES_MAX {
            self.0.remove(0);
        }
        let fence = format!("{}:{}", lock.token(), encode_path(path));
        self.0.push(EnclosingLock { fence, cluster_id });
    }

    pub(super) fn export(&self, command: &mut Command) {
        let fences: Vec<_> = self.0.iter().map(|lock| format!("fence={}", lock.fence)).collect();
        let clusters: Vec<_> =
            self.0.iter().map(|lock| lock.cluster_id.as_deref().unwrap_or_default()).collect();
        command.env(FENCES_VARIABLE, fences.join("&")).env(CLUSTERS_VARIABLE, clusters.join(","));
    }
}

/// Says where the fence of a rejected write came from, because the user has not specified one.
pub(super) fn explain(mut err: CliError) -> CliError {
    if let CliError::Client(Error::Refused(refusal)) = &mut err
        && refusal.code == "lock_lost"
    {
        let fences = env::var(FENCES_VARIABLE).unwrap_or_default();
        refusal.message = format!(
            "the write was not applied, because the enclosing `roost lock` has lost its lock \
             ({fences}): run the job again, or unset {FENCES_VARIABLE} to write without the lock"
        );
    }
    err
}
