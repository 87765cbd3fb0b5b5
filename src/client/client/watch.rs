use std::fmt;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use roost_core::watch::WatchKind;

use super::call::{Call, RetryPolicy, encode_path};
use super::error::Error;
use super::model::{Done, ServiceEvent, WatchEvent, WatchedService};
use super::request::Client;
use super::sse::SseMessage;
use super::stream::{Resumable, Resume, Stream, parse, parse_progress};

/// A path to watch, and the kind of watch. It is displayed as `kind:path`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchFilter {
    /// Which changes to watch for.
    pub kind: WatchKind,
    /// The path to watch.
    pub path: String,
}

impl fmt::Display for WatchFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.name(), self.path)
    }
}

/// A subscription to znodes.
pub type Watch = Stream<WatchEvent>;
/// A subscription to the instances of services. Its [`since`](Stream::since) covers all of the
/// services.
pub type ServiceWatch = Stream<ServiceEvent>;

/// An event of [`Client::follow_services`].
#[derive(Debug)]
pub(crate) struct FollowedEvent {
    pub(crate) event: ServiceEvent,
    /// Whether the event is a snapshot or a delta from a cluster in strict mode. `ServiceDelta`
    /// cannot have this field, because programs construct it with struct literals.
    pub(crate) is_strict: bool,
}

impl Client {
    /// Subscribes to the paths in `filters`. The stream starts with a snapshot, or with the changes
    /// after `since` if that is set. It connects on the first call to [`next`](Stream::next).
    pub fn watch(&self, filters: &[WatchFilter], since: Option<u64>) -> Watch {
        let to_param = |filter: &WatchFilter| format!("watch={}", encode_path(&filter.to_string()));
        let query = filters.iter().map(to_param).collect::<Vec<_>>().join("&");
        Stream::new(self, Call::read(format!("/v1/watch?{query}")), since, decode_watch_event)
    }

    /// Like [`watch`](Client::watch), for the znodes of a service's instances in all layouts. Their
    /// data is in roost's own format.
    pub fn watch_registrations(&self, service: &str, since: Option<u64>) -> Watch {
        let call = Call::read(format!("{}/subscribe", self.service_url(service)));
        Stream::new(self, call, since, decode_watch_event)
    }

    /// Subscribes to up to 200 services, in any layout. For each service, the stream starts with
    /// the full instance list, or with the changes after that service's `since`. It connects on the
    /// first call to [`next`](Stream::next).
    pub fn watch_services(&self, services: &[WatchedService]) -> ServiceWatch {
        Stream::new(self, self.services_call(services), None, decode_service_event)
    }

    /// Like [`watch_services`](Client::watch_services), with the details that the SDK needs. With a
    /// `receipt_id`, drains wait for [`send_receipt`](Client::send_receipt). Nodes before version
    /// 0.7.0 ignore it.
    pub(crate) fn follow_services(
        &self,
        services: &[WatchedService],
        receipt_id: Option<u64>,
    ) -> Stream<FollowedEvent> {
        let call = self.services_call(services).header("Roost-Receipt", receipt_id);
        Stream::new(self, call, None, decode_followed_event)
    }

    fn services_call(&self, services: &[WatchedService]) -> Call {
        let mut entries = Vec::with_capacity(services.len());
        for service in services {
            let mut entry = json!(service);
            if !self.namespace().is_empty() {
                entry["namespace"] = self.namespace().into();
            }
            entries.push(entry);
        }

        let call = Call::new(Method::POST, "/v1/watch", RetryPolicy::Read);
        call.json(&json!({ "services": entries }))
    }

    /// Confirms that the changes up to `zxid` from the stream with the receipt ID `id` are in
    /// effect.
    pub(crate) async fn send_receipt(&self, id: u64, zxid: u64) -> Result<Done, Error> {
        let call = Call::new(Method::POST, "/v1/receipts", RetryPolicy::Read);
        self.send(&call.json(&json!({ "id": id, "zxid": zxid }))).await
    }
}

fn decode_watch_event(message: &SseMessage) -> Result<Option<Resumable<WatchEvent>>, Error> {
    let event = match message.event.as_str() {
        "snapshot" => WatchEvent::Snapshot(parse(message)?),
        "change" => WatchEvent::Change(parse(message)?),
        "reset" => WatchEvent::Reset(parse(message)?),
        "progress" => WatchEvent::Progress { zxid: parse_progress(message)? },
        _ => return Ok(None),
    };

    let resume = match &event {
        WatchEvent::Snapshot(snapshot) => Resume::After(snapshot.zxid),
        WatchEvent::Change(change) => Resume::After(change.zxid),
        WatchEvent::Progress { zxid } => Resume::After(*zxid),
        // If the connection is lost before the snapshot that follows a reset, the stream must
        // request it again.
        WatchEvent::Reset(_) => Resume::FromStart,
    };
    Ok(Some((resume, event)))
}

fn decode_followed_event(message: &SseMessage) -> Result<Option<Resumable<FollowedEvent>>, Error> {
    #[derive(Deserialize)]
    struct Mode {
        #[serde(default)]
        strict: bool,
    }

    let Some((resume, event)) = decode_service_event(message)? else { return Ok(None) };
    let is_list = matches!(event, ServiceEvent::Snapshot(_) | ServiceEvent::Delta(_));
    let is_strict = is_list && parse::<Mode>(message)?.strict;
    Ok(Some((resume, FollowedEvent { event, is_strict })))
}

fn decode_service_event(message: &SseMessage) -> Result<Option<Resumable<ServiceEvent>>, Error> {
    let event = match message.event.as_str() {
        "snapshot" => ServiceEvent::Snapshot(parse(message)?),
        "delta" => ServiceEvent::Delta(parse(message)?),
        "reset" => ServiceEvent::Reset(parse(message)?),
        "error" => ServiceEvent::Refused(parse(message)?),
        "progress" => ServiceEvent::Progress { zxid: parse_progress(message)? },
        _ => return Ok(None),
    };

    // In a group of related events, only the last carries a zxid that is valid for all services. A
    // reset carries none, so if the connection is lost before all lists have arrived, the next
    // connection starts with a reset again.
    let reached = message.id.as_deref().and_then(|id| id.parse().ok());
    Ok(Some((reached.map_or(Resume::Unchanged, Resume::After), event)))
}
