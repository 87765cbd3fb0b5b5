//! Fenced writes, which the cluster applies only while a lock is held.

use std::fmt::Debug;
use std::sync::Arc;

use hyper::body::Bytes;
use tokio::time::Instant;

use super::call::Call;
use super::error::{Error, Refusal};
use super::members::{IDENTITY_PATHS, ReportedCluster};
use super::request::Client;
use super::transport::read;

const LOCK_LOST: &str = "lock_lost";

/// What this process knows about a lock that it has acquired.
pub(crate) trait LockStatus: Debug + Send + Sync {
    fn is_held(&self) -> bool;
    fn mark_lost(&self);
}

/// A lock that has to be held for a client's writes to be applied.
#[derive(Clone, Debug)]
pub(super) struct WriteFence {
    /// `TOKEN:PATH`, percent-encoded.
    value: String,
    /// The lock's cluster, if the client may be connected to another one.
    cluster_id: Option<String>,
}

impl Client {
    /// Returns a client whose writes also have the fence `value`, which is percent-encoded. With a
    /// `cluster_id`, that only applies to writes to that cluster. Only the `roost` command uses it.
    #[doc(hidden)]
    pub fn with_fence(&self, value: &str, cluster_id: Option<&str>) -> Client {
        let fence =
            WriteFence { value: value.to_owned(), cluster_id: cluster_id.map(str::to_owned) };
        let mut client = self.clone();
        client.fences = self.fences.iter().cloned().chain([fence]).collect();
        client
    }

    /// Makes fenced writes check `status` before they are sent, and update it if they are rejected.
    pub(crate) fn with_lock_status(mut self, status: Arc<dyn LockStatus>) -> Client {
        self.lock_status = Some(status);
        self
    }

    /// Executes `call` with the client's fences.
    pub(super) async fn send_fenced(&self, call: &Call) -> Result<Bytes, Error> {
        if self.lock_status.as_ref().is_some_and(|status| !status.is_held()) {
            return Err(Error::Refused(Refusal {
                status: 409,
                code: LOCK_LOST.to_owned(),
                message: "the write was not sent, because its lock may be lost".to_owned(),
                ..Refusal::default()
            }));
        }

        let started_at = Instant::now();
        let mut call = call.clone();
        for fence in self.fences.iter() {
            if !self.is_other_cluster(fence).await? {
                call = call.encoded_param("fence", &fence.value);
            }
        }

        let client = self.with_timeout(self.timeout().saturating_sub(started_at.elapsed()));
        let outcome = client.execute(&call, read).await;
        if let Some(status) = &self.lock_status
            && outcome.as_ref().is_err_and(|error| error.is(LOCK_LOST))
        {
            status.mark_lost();
        }
        outcome
    }

    /// Returns whether the endpoints are known to belong to another cluster than `fence`.
    async fn is_other_cluster(&self, fence: &WriteFence) -> Result<bool, Error> {
        let Some(expected) = &fence.cluster_id else { return Ok(false) };
        let actual = self.cluster_id().get_or_try_init(|| self.fetch_cluster_id()).await?;
        Ok(actual.as_ref().is_some_and(|actual| actual != expected))
    }

    async fn fetch_cluster_id(&self) -> Result<Option<String>, Error> {
        for path in IDENTITY_PATHS {
            match self.execute(&Call::read(path), read).await {
                Err(error) if error.status() == Some(400) => {}
                outcome => {
                    let reported = serde_json::from_slice::<ReportedCluster>(&outcome?);
                    return Ok(reported.ok().and_then(|reported| reported.cluster_id));
                }
            }
        }
        Ok(None)
    }
}
