//! Reads the events of a node with as little CPU time as possible.
//!
//! The consumers of a large run receive hundreds of megabytes. Parsing that as JSON would take the
//! CPUs away from the servers, so the few fields that matter are found by searching. That works
//! because a node writes compact JSON, and the benchmark's names need no escapes.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::Incoming;
use memchr::memchr;
use memchr::memmem::Finder;

use super::connection::Connection;
use super::retry::RequestFailure;

static SERVICE: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""service":""#));
static TO: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""to":"#));
static ID: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""id":""#));
static REMOVE: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""remove":["#));

/// A server-sent event.
#[derive(Default)]
pub(super) struct UnparsedEvent {
    pub(super) id: Option<u64>,
    pub(super) name: Bytes,
    pub(super) data: Bytes,
}

/// The fields of `snapshot` and `delta` events.
impl UnparsedEvent {
    pub(super) fn service(&self) -> Option<&[u8]> {
        Some(until(b'"', self.after(&SERVICE)?))
    }

    pub(super) fn zxid(&self) -> Option<u64> {
        leading_number(self.after(&TO)?)
    }

    pub(super) fn upserted_ids(&self) -> impl Iterator<Item = &[u8]> {
        ID.find_iter(&self.data).map(|start| until(b'"', &self.data[start + ID.needle().len()..]))
    }

    pub(super) fn removed_paths(&self) -> impl Iterator<Item = &[u8]> {
        let array = until(b']', self.after(&REMOVE).unwrap_or_default());
        let mut quotes = memchr::memchr_iter(b'"', array);
        std::iter::from_fn(move || Some(&array[quotes.next()? + 1..quotes.next()?]))
    }

    /// Returns the data after the first occurrence of `key`.
    fn after(&self, key: &Finder<'_>) -> Option<&[u8]> {
        Some(&self.data[key.find(&self.data)? + key.needle().len()..])
    }
}

fn until(end: u8, text: &[u8]) -> &[u8] {
    &text[..memchr(end, text).unwrap_or(text.len())]
}

fn leading_number(text: &[u8]) -> Option<u64> {
    let digits = text.split(|byte| !byte.is_ascii_digit()).next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// An open event stream. Dropping it closes its connection.
pub(super) struct UnparsedEvents {
    connection: Connection,
    body: Incoming,
    /// How long the node may be silent.
    silence: Duration,
    /// The unread part of the last chunk.
    chunk: Bytes,
}

impl UnparsedEvents {
    pub(super) fn new(connection: Connection, body: Incoming, silence: Duration) -> UnparsedEvents {
        UnparsedEvents { connection, body, silence, chunk: Bytes::new() }
    }

    /// Returns the next event. As in the library, an event ends with its `data` line.
    pub(super) async fn next(&mut self) -> Result<UnparsedEvent, RequestFailure> {
        let mut event = UnparsedEvent::default();
        loop {
            let line = self.next_line().await?;
            if let Some(id) = line.strip_prefix(b"id: ") {
                event.id = leading_number(id);
            } else if let Some(name) = line.strip_prefix(b"event: ") {
                event.name = line.slice_ref(name.trim_ascii_end());
            } else if let Some(data) = line.strip_prefix(b"data: ") {
                event.data = line.slice_ref(data);
                return Ok(event);
            }
        }
    }

    /// Reads the response to its end, and returns its connection.
    pub(super) async fn finish(mut self) -> Result<Connection, RequestFailure> {
        self.connection.read_all(self.body, self.silence).await?;
        Ok(self.connection)
    }

    /// Returns the next line with its line break. It is copied only if it spans several chunks.
    async fn next_line(&mut self) -> Result<Bytes, RequestFailure> {
        let mut line = BytesMut::new();
        loop {
            if let Some(end) = memchr(b'\n', &self.chunk) {
                let tail = self.chunk.split_to(end + 1);
                if line.is_empty() {
                    return Ok(tail);
                }
                line.extend_from_slice(&tail);
                return Ok(line.freeze());
            }

            line.extend_from_slice(&std::mem::take(&mut self.chunk));
            self.chunk = self.connection.read_chunk(&mut self.body, self.silence).await?;
        }
    }
}
