//! Streams whose events describe a whole state, such as the value of a key, rather than changes to
//! znodes. They always start with the current state, so they need no position to resume from.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use roost_cluster::node::{Delivery, ResetReason, Subscription};
use roost_core::limits::STREAM_SILENCE_MS_MAX;
use roost_core::tree::Tree;
use roost_core::types::AclId;
use roost_core::watch::{Filter, Message};

use super::encoding::{Review, Viewer};
use super::events::{EventSource, append_json, retry_field, write_event};
use super::staleness::Staleness;
use super::stream_headers::StreamHeaders;
use super::{WatchScope, authorize, subscribe};
use crate::http::{Caller, HttpResult, HttpServer, ReadParams, ServiceError};

/// Turns the states of the watched znodes into events.
pub(crate) trait StateWriter: Send + 'static {
    /// Appends the events that bring the client up to `tree`. `changes` are those since the last
    /// call. They are empty at the start, and after changes have been skipped.
    fn write(
        &mut self,
        tree: &Tree,
        changes: &[Message],
        authority: &[AclId],
        out: &mut Vec<u8>,
    ) -> Result<(), ServiceError>;
}

/// Appends an event without a name, which a browser passes to `onmessage`.
pub(crate) fn write_state(out: &mut Vec<u8>, state: &impl Serialize) {
    out.extend_from_slice(b"data: ");
    append_json(out, state);
    out.extend_from_slice(b"\n\n");
}

/// Streams what `writer` makes of the znodes that `filter` watches.
pub(crate) async fn stream_states(
    server: HttpServer,
    caller: Caller,
    consistency: ReadParams,
    headers: StreamHeaders,
    filter: Filter,
    writer: impl StateWriter,
) -> HttpResult {
    let staleness = Staleness::admit(&server, consistency, headers, None).await?;
    let scope = WatchScope { filters: vec![filter], service: None };
    let (subscription, viewer) = subscribe(&server, &caller, scope, None, false)?;
    let events = StateEvents { server, caller, subscription, viewer, writer };
    Ok(staleness.stream(retry_field(), events))
}

struct StateEvents<W> {
    server: HttpServer,
    caller: Caller,
    subscription: Subscription,
    viewer: Viewer,
    writer: W,
}

impl<W: StateWriter> EventSource for StateEvents<W> {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let idle_timeout = Duration::from_millis(STREAM_SILENCE_MS_MAX);
        let Some(delivery) = self.subscription.next(idle_timeout).await else { return false };

        let Err(err) = self.write_delivery(delivery, out) else { return true };
        let code = err.details().name;
        write_event(out, "error", &json!({ "code": code, "message": err.into_message() }));
        false
    }
}

impl<W: StateWriter> StateEvents<W> {
    fn write_delivery(
        &mut self,
        delivery: Delivery,
        out: &mut Vec<u8>,
    ) -> Result<(), ServiceError> {
        let current = self.server.node().local();
        if self.viewer.review(&delivery, &current) != Review::Deliver {
            self.subscription.reset(ResetReason::Skipped);
            return authorize(&self.server, &self.caller, &current, &self.viewer.filters);
        }

        let authority = &self.caller.authority;
        match delivery {
            Delivery::Snapshot { tree, .. } => self.writer.write(&tree, &[], authority, out),
            Delivery::Messages { messages, tree: Some(tree), .. } => {
                self.writer.write(&tree, &messages, authority, out)
            }
            // The client is far behind, and gets only the latest state.
            Delivery::Messages { tree: None, .. } => {
                self.subscription.reset(ResetReason::Skipped);
                Ok(())
            }
            Delivery::Idle { .. } => Ok(()),
        }
    }
}
