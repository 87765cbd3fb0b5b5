//! Follows a single value: that of a key, a znode, or the holder of a lock.

use tokio::time::sleep;

use super::backoff::Backoff;
use super::path_follower::{
    PathFollower, PathUpdate, advise_allow_stale, is_rejection, with_outage_advice,
};
use super::registry::Registry;
use crate::client::model::{ChangeKind, KeyName, KeyStore, LockHolder, Payload};
use crate::client::{Error, KeyValue, Stream, WatchKind};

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
    Znode(PathFollower),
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
    allows_stale: bool,
    is_key_stale: bool,
}

impl Registry {
    /// Follows a value. The subscription starts with the first call to
    /// [`next`](FollowedValue::next).
    pub fn follow(&self, source: ValueSource) -> FollowedValue {
        FollowedValue {
            registry: self.clone(),
            source,
            stream: None,
            last: None,
            backoff: Backoff::default(),
            allows_stale: false,
            is_key_stale: false,
        }
    }
}

impl FollowedValue {
    /// Lets the subscription start without a quorum, from the newest value that a node has. It has
    /// no effect on the holder of a lock.
    pub fn allow_stale(self) -> FollowedValue {
        // A stream that has not delivered anything is opened again with the new setting.
        let stream = self.stream.filter(|_| self.last.is_some());
        FollowedValue { allows_stale: true, stream, ..self }
    }

    /// Returns whether [`allow_stale`](Self::allow_stale) has led to a value that no quorum has
    /// confirmed yet. This only changes while [`next`](Self::next) is awaited.
    pub fn is_stale(&self) -> bool {
        self.is_key_stale
            || matches!(&self.stream, Some(ValueStream::Znode(follower)) if follower.is_stale)
    }

    /// Returns the current value on the first call, and then waits until it is different. `None`
    /// means that the key or znode does not exist, or that the lock is free. This method is cancel
    /// safe.
    ///
    /// Fails if the cluster rejects the subscription, or cannot be reached for the first value.
    /// Later outages only make the wait longer.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.last.is_none() {
            let value = self.start().await?;
            return Ok(self.last.insert(value).clone());
        }

        loop {
            match self.receive().await {
                Ok(value) => {
                    self.backoff.succeeded();
                    self.is_key_stale = false;
                    if self.last.as_ref() != Some(&value) {
                        return Ok(self.last.insert(value).clone());
                    }
                }
                Err(error) if is_rejection(&error) => return Err(error),
                Err(_) => sleep(self.backoff.failed(rand::random())).await,
            }
        }
    }

    async fn start(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let name = match &self.source {
            ValueSource::Key(name) => name.clone(),
            ValueSource::Znode(_) => return self.receive().await,
            ValueSource::Holder(_) => {
                let advice = "the holder of a lock is unknown until the cluster recovers";
                return self.receive().await.map_err(|error| with_outage_advice(error, advice));
            }
        };

        let allows_stale = self.allows_stale;
        let client = self.registry.client();
        let from_newest_node =
            async { client.wait_for_outage().await.watch_key(&name).next().await };
        let key = tokio::select! {
            outcome = self.receive() => return outcome.map_err(advise_allow_stale),
            key = from_newest_node, if allows_stale => key?,
        };

        self.is_key_stale = true;
        Ok(key.value.map(into_bytes))
    }

    /// Waits for the next event, and returns the value after it.
    async fn receive(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let opened = open(&self.registry, &self.source, self.allows_stale).await?;
                self.stream.insert(opened)
            }
        };

        let payload = match stream {
            ValueStream::Key(stream) => stream.next().await?.value,
            ValueStream::Holder(stream) => {
                stream.next().await?.holder.map(|holder| holder.value.unwrap_or_default())
            }
            ValueStream::Znode(follower) => znode_value(follower.next().await?),
        };
        Ok(payload.map(into_bytes))
    }
}

async fn open(
    registry: &Registry,
    source: &ValueSource,
    allows_stale: bool,
) -> Result<ValueStream, Error> {
    Ok(match source {
        ValueSource::Key(name) => {
            registry.learn_members().await;
            let stream = registry.tree().watch_key(name);

            // A stale value must only come from the node with the newest state.
            ValueStream::Key(if allows_stale { stream.requiring_quorum() } else { stream })
        }
        ValueSource::Holder(path) => {
            registry.learn_members().await;
            ValueStream::Holder(registry.tree().watch_lock(path)?.requiring_quorum())
        }
        ValueSource::Znode(path) => {
            let mut follower = PathFollower::new(registry, WatchKind::Data, path);
            follower.allows_stale = allows_stale;
            ValueStream::Znode(follower)
        }
    })
}

/// Returns the data of a followed znode after `update`, or `None` if it does not exist.
fn znode_value(update: PathUpdate) -> Option<Payload> {
    match update {
        PathUpdate::Snapshot(snapshot) => {
            let mut znodes = snapshot.watches.into_iter().flat_map(|watch| watch.znodes);
            znodes.next().map(|znode| znode.payload)
        }
        PathUpdate::Change(mut change) => {
            let last = change.changes.pop()?;
            (last.kind != ChangeKind::Deleted).then_some(last.payload)
        }
    }
}

fn into_bytes(payload: Payload) -> Vec<u8> {
    payload.0.unwrap_or_default()
}
