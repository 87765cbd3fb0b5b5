//! The Watch service. A client multiplexes its watches on one stream.
//!
//! Each watch has its own subscription: `events` watches a range of keys, and `service_watch`
//! watches the instances of a service. This file turns their updates into responses.
//!
//! A response without events goes only to a client that asked for one, with `progress_notify` or
//! with a progress request. Applications commonly read the first event without checking.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use roost_cluster::node::Work;
use roost_core::types::Zxid;

use super::calls::{EtcdClient, RequestStream, StreamingCall};
use super::error::{EtcdError, node_error_status};
use super::events::{KeyWatch, WatchUpdate, event_zxid, split_events};
use super::kv::key_range;
use super::limits::ETCD_WATCH_BYTES_MAX;
use super::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse};
use super::revision;
use super::service_watch::ServiceWatch;
use super::services;
use crate::http_server::grpc::{Code, Status};
use crate::services::discovery::freshness::read_local;

/// The watch ID of a response that applies to no watch, or to all of them.
const NO_WATCH: i64 = -1;
/// A watch with `progress_notify` gets a progress notification after this time without events.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How often a watch that holds back the response to a progress request is checked again.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Where a watch gets its events from.
enum WatchSource {
    Keys(Box<KeyWatch>),
    Service(Box<ServiceWatch>),
}

impl WatchSource {
    async fn next(&mut self, wait: Duration) -> Option<WatchUpdate> {
        match self {
            WatchSource::Keys(watch) => watch.next(wait).await,
            WatchSource::Service(watch) => watch.next(wait).await,
        }
    }

    /// Returns a redundant event if a client at `position` could no longer resume, although it has
    /// missed nothing. Only an event advances a client that did not ask for progress.
    fn refresh_position(&self, position: Zxid) -> Option<Event> {
        match self {
            WatchSource::Keys(watch) => watch.refresh_position(position),
            WatchSource::Service(watch) => watch.refresh_position(position),
        }
    }
}

/// A watch that is waiting for changes. It is owned by its future while it waits.
struct WaitingWatch {
    id: i64,
    source: WatchSource,
    request: WatchCreateRequest,
    /// The client has been sent every event up to this zxid.
    upto: Zxid,
    /// The zxid after which the client would resume, according to the responses for this watch.
    position: Zxid,
    /// The revision in the latest header for this watch. It must not decrease.
    header: Zxid,
    /// When the watch will have been without events for [`IDLE_INTERVAL`].
    idle_at: Instant,
    /// The zxid that all watches must reach before a progress request can be answered.
    progress_target: watch::Receiver<Zxid>,
    cancel: CancellationToken,
}

impl WaitingWatch {
    /// Waits for changes. The update is `None` if the watch was cancelled or the node is stopping.
    async fn next(mut self) -> (WaitingWatch, Option<WatchUpdate>) {
        let WaitingWatch { source, progress_target, cancel, upto, idle_at, .. } = &mut self;
        let update = async {
            if *progress_target.borrow_and_update() > *upto {
                return source.next(PROGRESS_POLL_INTERVAL).await;
            }

            let until_idle = idle_at.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                update = source.next(until_idle) => return update,
                _ = progress_target.changed() => {}
            }
            source.next(Duration::ZERO).await
        };

        let update = cancel.run_until_cancelled(update).await.flatten();
        (self, update)
    }
}

/// What the stream knows about a watch while that watch waits.
struct WatchHandle {
    start_revision: i64,
    /// A copy of [`WaitingWatch::upto`].
    upto: Zxid,
    cancel: CancellationToken,
}

/// A client's watch stream, with all the watches that it multiplexes.
pub(super) struct WatchStream {
    client: EtcdClient,
    requests: RequestStream<WatchRequest>,
    next_id: i64,
    watches: HashMap<i64, WatchHandle>,
    waiting: FuturesUnordered<BoxFuture<'static, (WaitingWatch, Option<WatchUpdate>)>>,
    responses: VecDeque<WatchResponse>,
    /// The greatest revision in any header on this stream.
    greatest_header: Zxid,
    /// The revision of the latest response to a progress request.
    reported_progress: Zxid,
    has_progress_request: bool,
    progress_target: watch::Sender<Zxid>,
}

impl StreamingCall for WatchStream {
    type Request = WatchRequest;
    type Answer = WatchResponse;

    fn new(client: EtcdClient, requests: RequestStream<WatchRequest>) -> WatchStream {
        WatchStream {
            client,
            requests,
            next_id: 0,
            watches: HashMap::new(),
            waiting: FuturesUnordered::new(),
            responses: VecDeque::new(),
            greatest_header: Zxid(0),
            reported_progress: Zxid(0),
            has_progress_request: false,
            progress_target: watch::Sender::new(Zxid(0)),
        }
    }

    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return Ok(response);
            }

            let WatchStream { requests, waiting, .. } = self;
            tokio::select! {
                biased;
                // After the last request, the watches continue until the client disconnects.
                Some(request) = requests.next() => self.handle_request(request?).await?,
                Some((watch, update)) = waiting.next() => self.handle_update(watch, update)?,
                else => return Err(Status::new(Code::Ok, "")),
            }
        }
    }
}

impl WatchStream {
    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        // Unlike a login error, this one makes the client authenticate and resume on a new stream.
        self.client.check_admission().await.map_err(|_| EtcdError::Stopped)?;

        let now = self.client.node().local().zxid();
        if let Some(request) = request.create_request {
            self.client.admit(Work::Short).await;
            if let Err(status) = self.create(request).await {
                self.reject(status, now)?;
            }
        } else if let Some(request) = request.cancel_request {
            if self.watches.contains_key(&request.watch_id) {
                self.cancel(request.watch_id, now, WatchResponse::default());
            }
        } else if request.progress_request.is_some() {
            // A client resumes after the reported revision, which must not precede its start.
            let next_revision = revision(now.next());
            if self.watches.values().all(|watch| watch.start_revision <= next_revision) {
                self.has_progress_request = true;
                self.report_progress(now);
            }
        }
        Ok(())
    }

    /// Queues a response with the revision `zxid` in its header.
    fn respond(&mut self, zxid: Zxid, response: WatchResponse) {
        self.greatest_header = self.greatest_header.max(zxid);
        let header = self.client.server.header(zxid);
        self.responses.push_back(WatchResponse { header, ..response });
    }

    /// Rejects a request to create a watch. Fails if the client should open a new stream instead.
    fn reject(&mut self, status: Status, now: Zxid) -> Result<(), Status> {
        if status.code == Code::Unavailable {
            return Err(status);
        }
        if status.code == Code::PermissionDenied {
            self.client.check_reauthentication()?;
        }

        let response = WatchResponse {
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: cancel_reason(status),
            ..Default::default()
        };
        self.respond(now, response);
        Ok(())
    }

    /// Cancels a watch with a final response.
    fn cancel(&mut self, watch_id: i64, zxid: Zxid, response: WatchResponse) {
        if let Some(watch) = self.watches.remove(&watch_id) {
            watch.cancel.cancel();
        }
        self.respond(zxid, WatchResponse { watch_id, canceled: true, ..response });

        // This watch may have held back the response to a progress request.
        self.report_progress(Zxid(0));
    }

    /// Creates a watch and confirms it to the client.
    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        if request.start_revision < 0 {
            return Err(EtcdError::Compacted.into());
        }
        // An empty key stands for the smallest one.
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        let range = self.client.readable_range(key_range(key, &request.range_end));
        if range.bounds().is_none() {
            return Err(Status::new(Code::InvalidArgument, "mvcc: watcher range is empty"));
        }
        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            let message = "mvcc: duplicate watch ID provided on the WatchStream";
            return Err(Status::new(Code::InvalidArgument, message));
        }

        let client = &self.client;
        let node = client.node();
        let start = request.start_revision.unsigned_abs();

        // This node may lag behind the one that the client used before. If it is still behind after
        // this read, the watch starts at a future revision, which is allowed.
        let seen = Zxid(start.saturating_sub(1));
        let mut now = read_local(node, seen).await.map_err(node_error_status)?.tree.zxid();
        let mut upto = start.checked_sub(1).map_or(now, Zxid).min(now);

        let source = match services::requested_service(&node.local(), &range) {
            Some(service) => {
                let mut watch =
                    ServiceWatch::new(client, service, request.clone(), range.clone(), upto)?;
                upto = watch.start(request.start_revision).await?;
                now = now.max(upto);
                WatchSource::Service(watch.into())
            }
            None => WatchSource::Keys(KeyWatch::new(client, request.clone(), range, upto)?.into()),
        };

        let id = if request.watch_id == 0 { self.allocate_id() } else { request.watch_id };
        let cancel = CancellationToken::new();
        let handle =
            WatchHandle { start_revision: request.start_revision, upto, cancel: cancel.clone() };
        self.watches.insert(id, handle);

        let position = start.checked_sub(1).map_or(now, Zxid);
        if position > now {
            // The response to an earlier progress request would precede the start of this watch.
            self.has_progress_request = false;
        }

        let watch = WaitingWatch {
            id,
            source,
            request,
            upto,
            position,
            header: now,
            idle_at: Instant::now() + IDLE_INTERVAL,
            progress_target: self.progress_target.subscribe(),
            cancel,
        };
        self.waiting.push(watch.next().boxed());
        self.respond(now, WatchResponse { watch_id: id, created: true, ..Default::default() });
        Ok(())
    }

    fn allocate_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Sends a watch's update to the client, and polls the watch again. Fails if the stream must
    /// close.
    fn handle_update(
        &mut self,
        mut watch: WaitingWatch,
        update: Option<WatchUpdate>,
    ) -> Result<(), Status> {
        if watch.cancel.is_cancelled() {
            return Ok(());
        }

        let (mut events, upto) = match update.ok_or(EtcdError::Stopped)? {
            WatchUpdate::Events(events, upto) => (events, upto),
            WatchUpdate::Idle(upto) => (Vec::new(), upto),
            WatchUpdate::Compacted(upto) => {
                // The client can watch again from the next revision.
                let compact_revision = revision(upto.next());
                let response = WatchResponse { compact_revision, ..Default::default() };
                self.cancel(watch.id, self.client.node().local().zxid(), response);
                return Ok(());
            }
            WatchUpdate::Denied => return self.revoke(&watch),
        };
        watch.upto = watch.upto.max(upto);

        // Advance the position of an idle client, so that it can still resume after a disconnect.
        // If it did not ask for progress notifications, only an event can do that.
        if events.is_empty() && Instant::now() >= watch.idle_at {
            watch.idle_at = Instant::now() + IDLE_INTERVAL;
            if watch.request.progress_notify {
                self.notify_progress(&mut watch);
            } else {
                let position = watch.position.max(self.reported_progress);
                events.extend(watch.source.refresh_position(position));
            }
        }
        self.send_events(&mut watch, events);

        if let Some(handle) = self.watches.get_mut(&watch.id) {
            handle.upto = watch.upto;
        }
        self.waiting.push(watch.next().boxed());

        // This watch may have held back the response to a progress request.
        self.report_progress(Zxid(0));
        Ok(())
    }

    /// Cancels a watch that the client is no longer permitted to have.
    fn revoke(&mut self, watch: &WaitingWatch) -> Result<(), Status> {
        self.client.check_reauthentication()?;
        if self.client.is_go {
            // The Go client closes a canceled watch without an error. On a new stream it resumes
            // its other watches, and reports why this one is rejected.
            return Err(EtcdError::Stopped.into());
        }

        let cancel_reason = cancel_reason(EtcdError::PermissionDenied.into());
        let response = WatchResponse { cancel_reason, ..Default::default() };
        self.cancel(watch.id, watch.header, response);
        Ok(())
    }

    fn send_events(&mut self, watch: &mut WaitingWatch, mut events: Vec<Event>) {
        let WatchCreateRequest { start_revision, filters, fragment, .. } = &watch.request;
        events.retain(|event| {
            revision(event_zxid(event)) >= *start_revision && !filters.contains(&event.r#type)
        });

        for (events, fragment) in split_events(events, ETCD_WATCH_BYTES_MAX, *fragment) {
            // Some clients resume after the revision in the header, so the progress of other
            // watches on this stream must not raise it.
            watch.position = events.last().map_or(watch.position, event_zxid);
            watch.header = watch.header.max(watch.position).max(self.reported_progress);
            watch.idle_at = Instant::now() + IDLE_INTERVAL;

            let watch_id = watch.id;
            let response = WatchResponse { watch_id, events, fragment, ..Default::default() };
            self.respond(watch.header, response);
        }
    }

    /// Sends a progress notification, unless the watch is still catching up or has not started.
    fn notify_progress(&mut self, watch: &mut WaitingWatch) {
        if watch.upto >= watch.header.max(watch.position).max(self.reported_progress) {
            watch.position = watch.upto;
            watch.header = watch.upto;
            self.respond(watch.upto, WatchResponse { watch_id: watch.id, ..Default::default() });
        }
    }

    /// Responds to a pending progress request as soon as all watches have reached `at_least` and
    /// every revision that the client has already seen in a header.
    fn report_progress(&mut self, at_least: Zxid) {
        if !self.has_progress_request {
            return;
        }
        let Some(upto) = self.watches.values().map(|watch| watch.upto).min() else {
            // Like etcd, drop the request. A later watch must not get the response.
            self.has_progress_request = false;
            return;
        };

        let target = at_least.max(self.greatest_header).max(*self.progress_target.borrow());
        if upto >= target {
            self.has_progress_request = false;
            self.reported_progress = upto;
            self.respond(upto, WatchResponse { watch_id: NO_WATCH, ..Default::default() });
        } else {
            self.progress_target.send_if_modified(|old| std::mem::replace(old, target) != target);
        }
    }
}

/// Formats the `cancel_reason` of a rejected watch exactly as clients expect it.
fn cancel_reason(status: Status) -> String {
    match status.code {
        Code::PermissionDenied => {
            format!("rpc error: code = PermissionDenied desc = {}", status.message)
        }
        _ => status.message,
    }
}
