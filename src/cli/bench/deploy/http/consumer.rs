//! A consumer, which watches all of its services on one stream.

use std::convert::Infallible;
use std::time::Duration;

use hyper::Request;
use hyper::header::{ACCEPT, CONNECTION, HeaderValue};

use super::caller::{CallStagger, LibraryCall, LibraryCaller, UNLIMITED};
use super::connection::{Connection, RESPONSE_TIMEOUT};
use super::events::{UnparsedEvent, UnparsedEvents};
use super::retry::{RequestFailure, StreamBackoff};
use crate::cli::bench::deploy::client::DeployClient;
use crate::cli::bench::deploy::lists::{ConsumerList, ConsumerLists};
use crate::cli::bench::deploy::progress::ClientActivity;

const CLUSTER_HEADER: &str = "roost-cluster";
const KEEP_ALIVE_HEADER: &str = "roost-keep-alive-ms";
const KEEP_ALIVE_MS: u32 = 1_500;
/// How long a node may be silent if it has agreed to [`KEEP_ALIVE_MS`].
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long any other node may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(25);
/// How long version 0.9.0 waits for a node to confirm that its state is current.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a node that was stale from the start.
const STALE_PAUSE: Duration = Duration::from_secs(1);

const STALE: &str = "stale";

/// Runs a consumer forever.
pub(in crate::cli::bench::deploy) async fn consume(client: DeployClient, lists: ConsumerLists) {
    let zxids = vec![None; lists.all.len()];
    let mut consumer =
        HttpConsumer { client: &client, lists, zxids, position: None, cluster: None };
    let mut backoff = StreamBackoff::new(SILENCE_MAX);

    loop {
        let Err(failure) = consumer.watch(&mut backoff).await;
        consumer.lists.report_disconnect();
        client.progress().record_failure(ClientActivity::Subscription, &failure.code);
        client.rotate();
        backoff.wait(&failure).await;
    }
}

struct HttpConsumer<'a> {
    client: &'a DeployClient,
    lists: ConsumerLists,
    /// The zxid that each list reflects, or `None` before its first snapshot.
    zxids: Vec<Option<u64>>,
    /// The zxid from which the next stream resumes.
    position: Option<u64>,
    cluster: Option<HeaderValue>,
}

impl HttpConsumer<'_> {
    /// Opens a stream, and updates the lists until it fails.
    async fn watch(&mut self, backoff: &mut StreamBackoff) -> Result<Infallible, RequestFailure> {
        if self.zxids.contains(&None) && self.client.is_older_library() {
            Box::pin(self.confirm_state(CONFIRMATION_TIMEOUT)).await?;
        }

        let mut events = self.subscribe().await?;
        let mut is_stale = false;
        let mut has_position = false;
        loop {
            let event = events.next().await?;
            match &event.name[..] {
                b"snapshot" | b"delta" => self.apply(&event).await?,
                b"reset" => self.client.progress().record_reset(),
                b"stale" if has_position => return Err(RequestFailure::new(STALE)),
                // A node that is stale from the start still has its lists to deliver.
                b"stale" => is_stale = true,
                b"current" => is_stale = false,
                b"error" => return Err(RequestFailure::new("no_auth")),
                _ => {}
            }
            backoff.record_event();

            if event.id.is_some() {
                self.position = event.id;
                has_position = true;
                if is_stale {
                    let retry_after = Some(STALE_PAUSE);
                    return Err(RequestFailure { retry_after, ..RequestFailure::new(STALE) });
                }
                self.lists.report();
            }
        }
    }

    /// Waits until the node has caught up with a quorum.
    async fn confirm_state(&self, limit: Duration) -> Result<(), RequestFailure> {
        let request =
            Request::get("/v1/version?consistency=linearizable").header(CONNECTION, "close");
        let mut connection = Connection::open(self.client, limit).await?;
        connection.send(request, String::new(), limit).await?;
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<UnparsedEvents, RequestFailure> {
        // A first list must have what was registered before.
        let (path, stagger) = if self.zxids.contains(&None) && !self.client.is_older_library() {
            let others = (self.client.host_count() as u32 - 1).max(1);
            let stagger = CallStagger::fixed(RESPONSE_TIMEOUT / others);
            ("/v1/watch?consistency=linearizable", CallStagger { tries_all_nodes: true, ..stagger })
        } else {
            ("/v1/watch", CallStagger::fixed(RESPONSE_TIMEOUT))
        };
        let request = || {
            let request = Request::post(path)
                .header(ACCEPT, "text/event-stream")
                .header(KEEP_ALIVE_HEADER, KEEP_ALIVE_MS);
            match &self.cluster {
                Some(cluster) => request.header(CLUSTER_HEADER, cluster),
                None => request,
            }
        };

        let call = LibraryCall {
            activity: ClientActivity::Subscription,
            request: &request,
            body: &self.request_body(),
            limit: UNLIMITED,
            stagger,
        };
        let response = LibraryCaller::new(self.client).open(&call).await;
        if response.as_ref().is_err_and(|failure| failure.is_timeout() || !failure.is_temporary()) {
            // The library suspects a new cluster, which would never reach its position.
            self.forget_position();
        }
        let (connection, response) = response?;

        let cluster = response.headers().get(CLUSTER_HEADER);
        if cluster.is_some() && cluster != self.cluster.as_ref() {
            self.cluster = cluster.cloned();
            self.forget_position();
        }

        let has_agreed = response.headers().contains_key(KEEP_ALIVE_HEADER);
        let silence = if has_agreed { KEEP_ALIVE_TIMEOUT } else { SILENCE_MAX };
        Ok(UnparsedEvents::new(connection, response.into_body(), silence))
    }

    fn request_body(&self) -> String {
        let since = self.position.map(|zxid| format!(r#", "since": {zxid}"#)).unwrap_or_default();
        let service = |list: &ConsumerList| {
            format!(r#"{{"name": "{}", "namespace": ""{since}}}"#, list.service.name())
        };
        let services: Vec<String> = self.lists.all.iter().map(service).collect();
        format!(r#"{{"services": [{}]}}"#, services.join(", "))
    }

    fn forget_position(&mut self) {
        if self.position.take().is_some() {
            self.client.progress().record_reset();
        }
    }

    /// Applies a `snapshot` or `delta` event to its list.
    async fn apply(&mut self, event: &UnparsedEvent) -> Result<(), RequestFailure> {
        let index = event.service().and_then(|name| self.lists.index_of(name));
        let (Some(index), zxid @ Some(_)) = (index, event.zxid()) else {
            return Err(RequestFailure::new("bad_response"));
        };

        if event.name == "snapshot" {
            if zxid < self.zxids[index] {
                // The library checks whether the cluster is a new one, which it never is here.
                Box::pin(self.confirm_state(RESPONSE_TIMEOUT)).await?;
                return Err(RequestFailure::new(STALE));
            }
            self.lists.all[index].replace(event.upserted_ids());
        } else if zxid > self.zxids[index] {
            for path in event.removed_paths() {
                self.lists.all[index].remove(path);
            }
            for id in event.upserted_ids() {
                self.lists.all[index].insert(id);
            }
        }

        self.zxids[index] = self.zxids[index].max(zxid);
        Ok(())
    }
}
