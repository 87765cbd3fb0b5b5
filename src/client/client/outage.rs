//! Finds the node with the newest state while no node has a quorum.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Response;
use hyper::body::Incoming;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::call::Call;
use super::error::Error;
use super::request::Client;
use super::transport::read;
use super::znodes::ReadOptions;

/// How long an ordinary request gets before the first survey. Most elections are over by then.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// The first pause between two surveys. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// How long the nodes have to say how new their states are.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
/// The age beyond which a state counts as stale, in ms. Nodes use the same limit by default.
const STALE_AGE_MS: u64 = 2_000;

/// How new a node's state is. The greater value is the better one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeState {
    zxid: u64,
    age_ms: Reverse<u64>,
}

impl Client {
    /// Waits until some node responds, but none that responds has a quorum. Returns a client for
    /// stale reads, which starts with the node that has the newest state.
    ///
    /// Run this beside an ordinary request, as a fallback. It sends nothing for the first second,
    /// and never returns while the cluster works.
    pub async fn wait_for_outage(&self) -> Client {
        sleep(FIRST_DELAY).await;

        let mut pause = PAUSE_MIN;
        let mut requests = BTreeMap::new();
        loop {
            let states = self.survey(&mut requests).await;
            if states.iter().all(|(state, _)| state.age_ms.0 > STALE_AGE_MS)
                && let Some((_, newest)) = states.into_iter().max()
                && let Ok(client) = self.with_endpoints([&[newest], self.endpoints()].concat())
            {
                return client.with_reads(ReadOptions::Stale);
            }

            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Asks all endpoints at once, and returns the states of those that respond in time. The other
    /// `requests` stay open for the next survey, because new ones would add to a busy node's load.
    async fn survey(
        &self,
        requests: &mut BTreeMap<String, JoinSet<Result<NodeState, Error>>>,
    ) -> Vec<(NodeState, String)> {
        self.check_members(Instant::now() + SURVEY_TIMEOUT).await;

        for index in self.usable_endpoints() {
            let endpoint = self.endpoints()[index].clone();
            let Ok(client) = self.with_endpoints(vec![endpoint.clone()]) else { continue };
            let mut client = client.impatient().with_timeout(SURVEY_TIMEOUT);
            // Behind the only endpoint, it takes a new request to reach another node.
            client.waits_if_busy = self.usable_endpoints().count() > 1;

            // A response that has arrived during the pause is out of date.
            let request = requests.entry(endpoint).or_default();
            if request.try_join_next().is_some() || request.is_empty() {
                let call = ReadOptions::Stale.apply(Call::read("/v1/version"));
                request.spawn(async move { client.execute(&call, parse_state).await });
            }
        }

        let deadline = Instant::now() + SURVEY_TIMEOUT;
        let mut states = Vec::new();
        for (endpoint, request) in requests {
            if let Ok(Some(Ok(Ok(state)))) = timeout_at(deadline, request.join_next()).await {
                states.push((state, endpoint.clone()));
            }
        }
        states
    }
}

async fn parse_state(response: Response<Incoming>) -> Result<NodeState, Error> {
    #[derive(Deserialize)]
    struct Version {
        zxid: u64,
    }

    // A node that has not had a leader since it started reports no age.
    let age = response.headers().get("roost-age-ms");
    let age_ms = age.and_then(|age| age.to_str().ok()?.parse().ok()).unwrap_or(u64::MAX);
    let Version { zxid } = serde_json::from_slice(&read(response).await?)
        .map_err(|err| Error::BadAnswer(format!("cannot parse the node's version: {err}")))?;
    Ok(NodeState { zxid, age_ms: Reverse(age_ms) })
}
