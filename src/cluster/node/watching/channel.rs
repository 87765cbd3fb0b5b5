//! The node's interface for protocols that respond in request order, such as ZooKeeper's.
//!
//! Each client connection has a channel. The connection submits requests without waiting, is woken
//! once per log entry that concerns it, and then polls the channel for responses and notifications.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

use roost_core::identity::{ClientId, client_address};
use roost_core::registry::OWN_DIRECTORIES;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Error, EventType, Op, Owner, SessionId, Txn, ZnodePath};
use roost_core::watch::{WatchMode, WatcherId};

use crate::fair_limit::ClientNetwork;
use crate::node::Node;
use crate::node::access::admission::reach_of_watch;
use crate::node::access::permit::may_subscribe;
use crate::node::apply::outbox::{QUEUE_FULL, Waiter};
use crate::node::apply::subscribers::channels::{self, Inbox};
use crate::node::apply::subscribers::connections::{ChannelWatches, WatchPermits};
use crate::node::apply::validity::{ChannelEnd, Validity};
use crate::node::fairness::flows::Flow;
use crate::node::fairness::usage::{ClientUsage, describe_write};
use crate::node::time::MonotonicTime;

/// The channel of one client connection. Dropping it removes its watches, but leaves the session
/// alive.
pub struct Channel {
    node: Node,
    id: WatcherId,
    owner: Owner,
    session: SessionId,
    authority: Vec<AclId>,
    /// The share of the outbox that the channel's writes use. It follows from `authority`.
    flow: Option<Flow>,
    /// The sequence number of the latest write, or 0.
    last_seq: u64,
    last_write_at: MonotonicTime,
    /// Tells the outbox when nobody waits for the writes any more.
    end: ChannelEnd,
    waker: Arc<Notify>,
    /// Known once a session is bound, because the cluster's id can no longer change then. Looking
    /// it up takes a lock that all connections share.
    curator_by_default: Option<bool>,
    watch_permits: WatchPermits,
}

impl Node {
    /// Opens a channel for a client with the identities in `authority`. Fails with `Busy` if 2^30
    /// channels are open.
    pub fn open_channel(&self, authority: Vec<AclId>) -> Result<Channel, Error> {
        let applier = &self.inner.applier;
        let connection = applier.connections.fetch_add(1, Ordering::Relaxed);
        let owner = channels::owner(applier.node, applier.incarnation, connection);

        let waker = Arc::new(Notify::new());
        let shared: Arc<[AclId]> = authority.clone().into();
        let id = applier.subscribers.open_channel(owner, shared, waker.clone())?;

        let network = ClientNetwork::parse_lossy(client_address(&authority));
        let budget = &self.inner.watching;
        let watch_permits = WatchPermits::new(
            budget.watched.empty_permit(network),
            budget.watch_counts.empty_permit(network),
        );
        let node = self.clone();
        let session = SessionId::NONE;
        Ok(Channel {
            node,
            id,
            owner,
            session,
            flow: flow_of(&authority),
            last_seq: 0,
            last_write_at: MonotonicTime::ZERO,
            end: ChannelEnd::default(),
            authority,
            waker,
            curator_by_default: None,
            watch_permits,
        })
    }
}

fn flow_of(authority: &[AclId]) -> Option<Flow> {
    ClientId::of(authority).map(|client| Flow { client, is_channel: true })
}

impl Channel {
    /// Returns the owner that identifies this connection.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Returns the channel's session, or [`SessionId::NONE`] if none is bound yet.
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Returns the client's authenticated identities.
    pub fn authority(&self) -> &[AclId] {
        &self.authority
    }

    /// Returns whether Curator consumers see the providers in roost's native layout when no policy
    /// says otherwise. Pass this to [`Tree::client_view`].
    pub fn curator_by_default(&self) -> bool {
        let membership = &self.node.inner.cluster.membership;
        self.curator_by_default.unwrap_or_else(|| membership.shows_to_curator())
    }

    /// Adds an authenticated identity, unless the client already has it.
    pub fn add_identity(&mut self, identity: AclId) {
        if self.authority.contains(&identity) {
            return;
        }
        self.authority.push(identity);
        self.flow = flow_of(&self.authority);

        let shared: Arc<[AclId]> = self.authority.clone().into();
        self.node.inner.applier.subscribers.set_channel_authority(self.id, shared);
    }

    /// Binds `session` to this channel. If the session has ended or moved in the meantime, the next
    /// poll reports that.
    pub fn bind(&mut self, session: SessionId) {
        self.session = session;
        self.curator_by_default = Some(self.curator_by_default());

        self.node.inner.applier.subscribers.bind_channel(self.id, session);
    }

    /// Returns the deletions that must precede `ops`, for znodes that the client cannot see: the
    /// empty directories of services.
    fn hidden_deletions(&self, ops: &[Op]) -> Vec<Op> {
        let tree = self.node.local();
        let by_default = self.curator_by_default();

        let mut deleted = BTreeSet::new();
        let mut hidden = Vec::new();
        for op in ops {
            let Op::Delete { path, version } = op else { continue };
            if !deleted.insert(path) {
                continue;
            }

            if let Ok(Some(Op::Multi(mut deletions))) =
                tree.translate_delete(path, *version, by_default)
            {
                // Leave out what the client deletes itself, which includes `path`.
                deletions
                    .retain(|op| !matches!(op, Op::Delete { path, .. } if deleted.contains(path)));
                hidden.extend(deletions);
            } else {
                hidden.extend(self.directory_deletions(&tree, path, &deleted).unwrap_or_default());
            }
        }
        hidden
    }

    /// Returns the deletions of the hidden, empty directories of `service`, if its other children
    /// are all in `deleted`. zkCli's `deleteall` deletes a znode and its children in one multi.
    fn directory_deletions(
        &self,
        tree: &Tree,
        service: &ZnodePath,
        deleted: &BTreeSet<&ZnodePath>,
    ) -> Option<Vec<Op>> {
        let mut directories = Vec::new();
        for child in tree.get(service.as_str())?.children().filter(|it| !deleted.contains(it)) {
            let is_empty = tree.get(child.as_str())?.num_children() == 0;
            if !is_empty || !OWN_DIRECTORIES.contains(&child.name()) {
                return None;
            }
            directories.push(child);
        }
        if directories.is_empty() {
            return None;
        }

        let view = tree.client_view(service.as_str(), &self.authority, self.curator_by_default());
        let mut are_hidden = true;
        view.ok()?.each_name(|name| are_hidden &= !OWN_DIRECTORIES.contains(&name));

        let delete = |path: &ZnodePath| Op::Delete { path: path.clone(), version: None };
        are_hidden.then(|| directories.into_iter().map(delete).collect())
    }

    /// Translates the deletions in `op` from the client's view of the tree to the real one. Returns
    /// `None` if `op` needs no translation.
    fn translate_deletions(&self, op: &Op) -> Result<Option<Op>, Error> {
        match op {
            Op::Multi(ops) => {
                let mut translated = self.hidden_deletions(ops);
                if translated.is_empty() {
                    return Ok(None);
                }

                translated.extend_from_slice(ops);
                Ok(Some(Op::Multi(translated)))
            }
            Op::Delete { path, version } => {
                let tree = self.node.local();
                tree.translate_delete(path, *version, self.curator_by_default()).map_err(|_| {
                    let rule = "curator".to_owned();
                    let reason = format!("{path} is a read-only view of the service's instances");
                    Error::Forbidden { rule, why: reason, multi_index: None }
                })
            }
            _ => Ok(None),
        }
    }

    /// Submits a write without waiting for it. Its response arrives in the inbox after those of
    /// earlier writes. On failure, nothing was submitted and the op is handed back unchanged.
    ///
    /// `Busy` can mean that the client has used up its share. Try again after the next response.
    pub fn submit(&mut self, op: Box<Op>) -> Result<(), (Error, Box<Op>)> {
        if let Some(flow) = &self.flow
            && self.node.inner.applier.outbox.must_hold_back(flow, self.last_seq)
        {
            let usage = ClientUsage { waits: 1, ..ClientUsage::default() };
            self.node.monitoring().record_usage(&self.authority, usage, || describe_write(&op));
            return Err((QUEUE_FULL, op));
        }

        match self.translate_deletions(&op) {
            Ok(None) => self.submit_translated(op),
            // Hand back the client's own op, because a retry translates it again.
            Ok(Some(translated)) => {
                self.submit_translated(Box::new(translated)).map_err(|(err, _)| (err, op))
            }
            Err(err) => Err((err, op)),
        }
    }

    fn submit_translated(&mut self, mut op: Box<Op>) -> Result<(), (Error, Box<Op>)> {
        let actor = (self.session, &self.authority[..]);
        let admitted = self.node.admit_writes().and_then(|()| self.node.access().admit(actor, &op));
        if let Err(err) = admitted {
            return Err((err, op));
        }
        self.node.local().adopt_consumer_directories(&self.authority, &mut op);

        // Lend the identities to the transaction rather than cloning them. They are put back below.
        let mut request = Txn::new(self.session, std::mem::take(&mut self.authority), *op);
        request.owner = (!self.session.is_none()).then_some(self.owner);
        let validity = Validity::WhileOpen(self.end.clone());
        let outcome = self.node.enqueue_if_space(&mut request, Waiter::Channel(self.id), validity);
        self.authority = request.authority;

        let seq = outcome.map_err(|err| (err, Box::new(request.op)))?;
        self.last_seq = seq.expect("a channel's writes never wait in the outbox");
        self.last_write_at = self.node.monotonic_time();
        Ok(())
    }

    /// Checks that the client may set a watch, and records any denial by a policy. Fails with
    /// `NotPermitted` or `Forbidden`.
    pub fn admit_watch(&self, path: &str, mode: WatchMode) -> Result<(), Error> {
        self.admit(path, mode, None)
    }

    /// Returns whether the client may restore a watch from an earlier connection. If it only lacks
    /// the permission, the watch fires as soon as the permission is granted, because the client may
    /// have missed changes.
    pub fn admit_restored_watch(&self, path: &str, mode: WatchMode) -> bool {
        let missed = match mode {
            WatchMode::Data => Some(EventType::NodeDataChanged),
            WatchMode::Child => Some(EventType::NodeChildrenChanged),
            // The client will have to set the watch again.
            WatchMode::Persistent | WatchMode::Recursive => None,
        };
        self.admit(path, mode, missed).is_ok()
    }

    /// Checks a watch against the permissions and policies. If the client lacks permission, the
    /// watch is recorded as withheld, along with the event that it may have `missed`.
    fn admit(&self, path: &str, mode: WatchMode, missed: Option<EventType>) -> Result<(), Error> {
        let reach = reach_of_watch(mode);
        let access = self.node.access();
        let permitted = access.permit_subscription(self.session, &self.authority, path, reach);
        if let Err(err) = permitted {
            let is_permitted =
                |root: &Tree| may_subscribe(root.access(), &self.authority, path, reach);
            let subscribers = &self.node.inner.applier.subscribers;
            if subscribers.withhold_watch(self.id, path, missed, is_permitted) {
                return Err(err);
            }
        }

        access.admit_subscription(self.session, &self.authority, path, reach)
    }

    /// Waits until there is something to poll. This method is cancel safe.
    pub async fn notified(&self) {
        self.waker.notified().await;
    }

    /// Collects the channel's responses and notifications into `inbox`, consistently with one root.
    ///
    /// First takes the responses since the last poll, and calls `f` with a root that is at least as
    /// new as all of them. `f` returns a result, and whether the next messages to the client could
    /// reveal that root's state. If `wants_notices` is set, the notifications up to that root are
    /// then taken too, but delayed ones only if the state could be revealed.
    ///
    /// Returns the result of `f`, and whether all notifications up to the root were taken. `f` runs
    /// under the lock that applying entries needs, so it should only set watches and read a few
    /// znodes.
    pub fn poll<R>(
        &self,
        inbox: &mut Inbox,
        wants_notices: bool,
        f: impl FnOnce(&Arc<Tree>, &Inbox, ChannelWatches<'_>) -> (R, bool),
    ) -> (R, bool) {
        let subscribers = &self.node.inner.applier.subscribers;
        subscribers.poll_channel(self.id, &self.watch_permits, inbox, wants_notices, f)
    }
}

#[cfg(any(test, feature = "testing"))]
impl Channel {
    /// Tells the connection to close, as applying an entry can.
    pub fn disconnect(&self, reason: channels::CloseReason) {
        self.node.inner.applier.subscribers.disconnect_channel(self.id, reason);
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.end.get_or_init(|| self.last_write_at);
        self.node.inner.applier.subscribers.close_channel(self.id);
    }
}

#[cfg(test)]
mod tests {
    use roost_core::limits::WRITE_WINDOW_MAX;

    use super::*;
    use crate::node::testing::{path, put, with_session};

    #[tokio::test(start_paused = true)]
    async fn busy_channels_leave_room_for_other_clients_and_for_quiet_channels() {
        let node = Node::with_commit_time(Tree::new(), None, Arc::new(Default::default)).await;
        let fill = |address: &str| {
            let mut channel = node.open_channel(vec![AclId::new("ip", address)]).unwrap();
            std::iter::from_fn(|| channel.submit(Box::new(Op::NOOP)).ok()).count()
        };

        // Nothing is applied meanwhile, because the test does not yield.
        let accepted = ["10.0.0.1", "10.0.0.1", "10.0.0.2"].map(fill);
        assert_eq!(accepted, [WRITE_WINDOW_MAX, 1, WRITE_WINDOW_MAX / 2]);
        node.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_that_leak_watches_in_batches_leave_room_for_a_client_without_any() {
        let node = Node::with_commit_time(Tree::new(), None, Arc::new(Default::default)).await;
        node.inner.watching.watched.resize(4 << 20);

        // Sets up to `wanted` watches in one poll, and returns how many were accepted.
        let watch = |address: &str, wanted: usize| {
            let channel = node.open_channel(vec![AclId::new("ip", address)]).unwrap();
            let (accepted, _) = channel.poll(&mut Inbox::default(), false, |_, _, mut watches| {
                let accepted = (0..wanted)
                    .map(|number| path(&format!("/{number:0200}")))
                    .take_while(|path| watches.add(path, WatchMode::Data).is_ok());
                (accepted.count(), false)
            });
            (channel, accepted)
        };

        let mut replicas = Vec::new();
        for number in 1..=20 {
            let (channel, accepted) = watch(&format!("10.0.0.{number}"), 30_000);
            assert!(accepted < 30_000, "replica {number} was never refused");
            replicas.push(channel);

            assert_eq!(watch("10.0.1.1", 1).1, 1, "after {number} replicas");
        }
        node.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_deletion_is_handed_back_without_its_hidden_deletions() {
        // A list whose only instance is dead looks empty to clients.
        let (mut tree, session) = with_session();
        let instance = path("/services/web/providers/a");
        put(&mut tree, session, instance.as_str(), r#"{"host":"10.0.0.5","port":80}"#);
        let czxid = tree.get(instance.as_str()).unwrap().stat().czxid;

        let node = Node::with_commit_time(tree, None, Arc::new(Default::default)).await;
        let instances = vec![(instance, czxid, None)];
        let term = node.leadership().term;
        node.submit_ok(SessionId::NONE, Op::SetDead { instances, dead: true, term }).await;

        // A stopping node rejects every write.
        let mut channel = node.open_channel(Vec::new()).unwrap();
        node.inner.stop.cancel();

        let deletion = Op::Delete { path: path("/services/web/providers"), version: None };
        for op in [deletion.clone(), Op::Multi(vec![deletion])] {
            assert!(channel.translate_deletions(&op).unwrap().is_some());
            let (_, returned) = channel.submit(Box::new(op.clone())).unwrap_err();
            assert_eq!(*returned, op);
        }
    }
}
