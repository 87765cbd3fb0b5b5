//! Follows a single value: that of a key, a znode, or the holder of a lock.

use tokio::time::sleep;

use super::backoff::Backoff;
use super::registry::Registry;
use crate::client::model::{ChangeKind, KeyName, KeyStore, LockHolder, Payload, WatchEvent};
use crate::client::{Error, KeyValue, Stream, Watch, WatchFilter, WatchKind};

/// What [`Registry::follow`] follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// An etcd key, a Consul key or a Nacos entry.
    Key(KeyName),
    /// The data of the znode at a path.
    Znode(String),
    /// The value of whoever holds the lock at a path.
    Holder(String),
}

impl ValueSource {
    /// Returns the source for `key` in `store`, outside of any Nacos namespace.
    pub fn key(store: KeyStore, key: &str) -> ValueSource {
        ValueSource::Key(KeyName { store, namespace: String::new(), key: key.into() })
    }
}

#[derive(Debug)]
enum ValueStream {
    Key(Stream<KeyValue>),
    Znode(Watch),
    Holder(Stream<LockHolder>),
}

/// A subscription to a value. Drop it to unsubscribe.
#[derive(Debug)]
pub struct FollowedValue {
    registry: Registry,
    source: ValueSource,
    stream: Option<ValueStream>,
    /// The value that was last returned, if any.
    last: Option<Option<Vec<u8>>>,
    backoff: Backoff,
}

impl Registry {
    /// Follows a value. The subscription starts with the first call to
    /// [`next`](FollowedValue::next).
    pub fn follow(&self, source: ValueSource) -> FollowedValue {
        let registry = self.clone();
        FollowedValue { registry, source, stream: None, last: None, backoff: Backoff::default() }
    }
}

impl FollowedValue {
    /// Returns the current value on the first call, and then waits until it is different. `None`
    /// means that the key or znode does not exist, or that the lock is free. This method is cancel
    /// safe.
    ///
    /// Fails if the cluster rejects the subscription, or cannot be reached for the first value.
    /// Later outages only make the wait longer.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        loop {
            match self.receive().await {
                Ok(Some(value)) if self.last.as_ref() != Some(&value) => {
                    self.backoff.succeeded();
                    return Ok(self.last.insert(value).clone());
                }
                Ok(_) => self.backoff.succeeded(),
                Err(error) if self.last.is_none() || is_rejection(&error) => return Err(error),
                Err(_) => sleep(self.backoff.failed(rand::random())).await,
            }
        }
    }

    /// Waits for the next event. Returns `None` if it says nothing about the value.
    async fn receive(&mut self) -> Result<Option<Option<Vec<u8>>>, Error> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let opened = open(&self.registry, &self.source).await?;
                self.stream.insert(opened)
            }
        };

        let bytes = |payload: Option<Payload>| payload.map(|it| it.0.unwrap_or_default());
        Ok(match stream {
            ValueStream::Key(stream) => Some(bytes(stream.next().await?.value)),
            ValueStream::Holder(stream) => {
                let holder = stream.next().await?.holder;
                Some(bytes(holder.map(|holder| holder.value.unwrap_or_default())))
            }
            ValueStream::Znode(stream) => znode_value(stream.next().await?).map(bytes),
        })
    }
}

async fn open(registry: &Registry, source: &ValueSource) -> Result<ValueStream, Error> {
    registry.learn_members().await;
    let client = registry.client().patient();

    Ok(match source {
        ValueSource::Key(name) => ValueStream::Key(client.watch_key(name)),
        ValueSource::Holder(path) => ValueStream::Holder(client.watch_lock(path)?),
        ValueSource::Znode(path) => {
            let filter = WatchFilter { kind: WatchKind::Data, path: path.clone() };
            ValueStream::Znode(client.watch(&[filter], None))
        }
    })
}

/// Returns the data of a watched znode after `event`, or `None` if the event does not tell.
fn znode_value(event: WatchEvent) -> Option<Option<Payload>> {
    match event {
        WatchEvent::Snapshot(snapshot) => {
            let mut znodes = snapshot.watches.into_iter().flat_map(|watch| watch.znodes);
            Some(znodes.next().map(|znode| znode.payload))
        }
        WatchEvent::Change(mut change) => {
            let last = change.changes.pop()?;
            Some((last.kind != ChangeKind::Deleted).then_some(last.payload))
        }
        WatchEvent::Reset(_) | WatchEvent::Progress { .. } => None,
    }
}

/// Returns whether `error` is a definite response, rather than a sign of an outage.
pub(super) fn is_rejection(error: &Error) -> bool {
    error.status().is_some_and(|status| status < 500 && status != 429)
}
