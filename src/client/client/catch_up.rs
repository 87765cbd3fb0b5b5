//! Fetches the state or the recent changes of a watched path, without keeping a connection busy.

use std::future::ready;

use serde::Deserialize;

use super::call::Call;
use super::cluster_check::CLUSTER_HEADER;
use super::error::Error;
use super::model::{Change, Snapshot};
use super::request::Client;
use super::transport::next_chunk;
use super::watch::WatchFilter;
use super::znodes::ReadOptions;

/// A point in the history of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct WatchPosition {
    pub(crate) cluster: Option<String>,
    pub(crate) zxid: u64,
}

/// The response to `GET /v1/poll`.
#[derive(Debug, Deserialize)]
pub(crate) struct PollResponse {
    pub(crate) zxid: u64,
    #[serde(skip)]
    pub(crate) cluster: Option<String>,
    pub(crate) changes: Vec<Change>,
    /// Set if the request had no position, or the node no longer has the changes since then.
    pub(crate) snapshot: Option<Snapshot>,
    #[serde(default)]
    pub(crate) stale: bool,
}

impl Client {
    /// Returns the changes after `since`, or else a snapshot. Fails like the start of a stream.
    pub(crate) async fn catch_up(
        &self,
        filter: &WatchFilter,
        since: Option<&WatchPosition>,
        requires_quorum: bool,
    ) -> Result<PollResponse, Error> {
        let is_linearizable = requires_quorum && self.reads() == ReadOptions::Linearizable;
        let call = Call { is_subscription: true, ..self.read("/v1/poll") }
            .param("watch", Some(filter))
            .param("consistency", is_linearizable.then_some("linearizable"))
            .param("since", since.map(|since| since.zxid))
            .header("Roost-Cluster", since.and_then(|since| since.cluster.as_ref()));

        let response = self.execute(&call, |response| ready(Ok(response))).await;
        let (head, mut body) = response.map_err(Error::for_subscription)?.into_parts();
        let cluster = head.headers.get(CLUSTER_HEADER).and_then(|id| id.to_str().ok());
        if head.headers.contains_key("roost-stale") {
            self.fail_over(self.target(), true);
        }

        // A large snapshot may take longer than the client's timeout.
        let mut json = Vec::new();
        while let Some(chunk) = next_chunk(&mut body).await.map_err(Error::Unreachable)? {
            json.extend_from_slice(&chunk);
        }

        let response: PollResponse = serde_json::from_slice(&json).map_err(|err| {
            Error::BadAnswer(format!("cannot parse the state of {filter}: {err}"))
        })?;
        Ok(PollResponse { cluster: cluster.map(str::to_owned), ..response })
    }
}
