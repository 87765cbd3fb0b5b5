use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use roost_net::probe::Body;

use super::call::Call;
use super::request::Client;

/// How long to wait for an endpoint before also trying the next one.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

impl Client {
    /// Selects the endpoint that subsequent calls try first. Prefers a ready node, then any node
    /// that responds. If none responds, the selection is unchanged.
    ///
    /// Without this, a hung node could use up the whole timeout of a call that cannot be retried,
    /// such as a membership change. An empty node that is about to replace a member could also
    /// respond on behalf of the cluster.
    pub async fn prefer_ready_endpoint(&self) {
        let mut indexes: Vec<usize> = self.usable_endpoints().collect();
        if indexes.len() < 2 {
            return;
        }

        let first = self.endpoint_index();
        indexes.sort_by_key(|index| *index < first);
        let deadline = Instant::now() + HEDGE_DELAY * indexes.len() as u32;
        let mut requests = JoinSet::new();
        let mut responsive = None;

        // Ask the endpoints in turn, starting with the current one. Earlier requests stay in
        // flight, so a slow node can still be selected.
        for index in indexes {
            let http = self.http.clone();
            let request = self.build_request(index, &Call::read("/readyz"), deadline);
            requests.spawn(async move { (index, http.send(request, Body::default()).await) });

            // Wait briefly for any outstanding request to report a ready node.
            let ready = async {
                while let Some(response) = requests.join_next().await {
                    match response {
                        Ok((index, Ok(response))) if response.status().is_success() => {
                            return Some(index);
                        }
                        Ok((index, Ok(_))) => responsive = responsive.or(Some(index)),
                        _ => {}
                    }
                }
                None
            };
            if let Ok(Some(index)) = timeout(HEDGE_DELAY, ready).await {
                return self.set_endpoint_index(index);
            }
        }

        if let Some(index) = responsive {
            self.set_endpoint_index(index);
        }
    }
}
