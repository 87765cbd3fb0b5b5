//! Deprecated methods of the types in [`crate::node`].

use std::net::IpAddr;
use std::sync::Arc;

use roost_core::identity::ClientId;
use roost_core::policy::Reach;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Error, Event, Feature, NodeId, Owner, SessionId, ZnodePath, Zxid};
use roost_core::watch::{Message, WatchMode, Watched};

use crate::fair_limit::{ClientNetwork, FairLimit};
use crate::node::{
    AuditLine, Channel, ChannelWatches, ClientStream, Delivery, Happened, HistoryEntry, Inbox,
    Node, NodeAccess, NodeCluster, NodeInstances, NodeMonitoring, NodeSessions, NodeStats,
    NodeWatching, Owners, OwningConnection, StartError, SubscriberList, Subscription, View,
    WorkTurn,
};

/// The result of [`NodeSessions::reserve_response_memory`].
#[doc(hidden)]
#[derive(Debug)]
pub struct ResponseMemory(());

impl NodeAccess<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_client`")]
    pub fn note_client(self, session: SessionId, authority: &[AclId]) {
        self.record_client(session, authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `track_stream`")]
    pub fn note_stream(self, authority: &[AclId]) -> ClientStream {
        self.track_stream(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_poll`")]
    pub fn note_poll(self, authority: &[AclId]) {
        self.record_poll(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `wait_for_bootstrap`")]
    pub async fn begun(self) -> Result<(), Error> {
        self.wait_for_bootstrap().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `throttle_login`")]
    pub async fn slow_down(self, peer: &str, name: &str, is_valid: bool) -> Result<(), Error> {
        self.throttle_login(peer, name, is_valid).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `handshake_rejection_recorder`")]
    pub fn handshake_refusals(self) -> impl Fn(IpAddr, &'static str) + Send + Sync + use<> {
        self.handshake_rejection_recorder()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_login_rejection`")]
    pub fn refuse_login(self, peer: &str, reason: &str) {
        self.record_login_rejection(peer, reason)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `permit_subscription`")]
    pub fn permit_following(
        self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        reach: Reach,
    ) -> Result<(), Error> {
        self.permit_subscription(session, authority, path, reach)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_recent_rejections`")]
    pub fn refuses_clients(self) -> bool {
        self.has_recent_rejections()
    }
}

impl NodeInstances<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_recovery`")]
    pub async fn note_recovery(self, path: &ZnodePath, czxid: Zxid) -> Result<(), Error> {
        self.record_recovery(path, czxid).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `may_probe_address`")]
    pub async fn may_ask(self, ip: IpAddr, client: IpAddr) -> bool {
        self.may_probe_address(ip, client).await
    }
}

impl OwningConnection {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `touch`")]
    pub fn hear(&self, now_ms: u64) {
        self.touch(now_ms)
    }
}

impl Owners {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `update`")]
    pub fn change<'a>(
        &self,
        owner: &Arc<OwningConnection>,
        added: impl Iterator<Item = &'a ZnodePath>,
        removed: impl Iterator<Item = &'a ZnodePath>,
    ) {
        self.update(owner, added, removed)
    }
}

impl AuditLine {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_provider_action`")]
    pub fn is_of_program(&self) -> bool {
        self.is_provider_action()
    }
}

impl Happened {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_departure`")]
    pub fn is_end(self) -> bool {
        self.is_departure()
    }
}

impl HistoryEntry {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_totals`")]
    pub fn summed(at_ms: u64, list: &ZnodePath, what: (Happened, u64), left: u32) -> HistoryEntry {
        Self::from_totals(at_ms, list, what, left)
    }
}

impl Node {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `run_detached`")]
    pub async fn carry_on<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        self.run_detached(work).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `read_stale`")]
    pub fn present(&self) -> Result<View, Error> {
        self.read_stale()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `stale_read_readiness`")]
    pub fn readiness_to_show(&self) -> Result<(), String> {
        self.stale_read_readiness().map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `check_ready`, which has a typed error")]
    pub fn readiness(&self) -> Result<(), String> {
        self.check_ready().map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `run_periodic_checkups`")]
    pub async fn look_for_problems(self) {
        self.run_periodic_checkups().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `spawn`")]
    pub fn accompany(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(task)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `subscribe_from_now`")]
    pub fn subscribe_to_later(
        &self,
        watched: Vec<Watched>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.subscribe_from_now(watched, turn)
    }
}

impl NodeCluster<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `reachable_leader`")]
    pub fn present_leader(self) -> Option<NodeId> {
        self.reachable_leader()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `rejects_readers`")]
    pub fn refuses_readers(self) -> bool {
        self.rejects_readers()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `wait_until_isolated`")]
    pub async fn isolated(self) {
        self.wait_until_isolated().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `wait_for_failover`")]
    pub async fn better_elsewhere(self) {
        self.wait_for_failover().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `wait_for_feature`")]
    pub async fn comes_into_force(self, feature: Feature) -> bool {
        self.wait_for_feature(feature).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_newer_member`")]
    pub async fn has_later_member(self) -> bool {
        self.has_newer_member().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `unresponsive_members`")]
    pub async fn silent_members(self) -> Vec<NodeId> {
        self.unresponsive_members().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `is_excluded`")]
    pub fn is_out(self) -> bool {
        self.is_excluded()
    }
}

impl NodeMonitoring<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_request`")]
    pub fn note_request(self, address: &str, request: impl FnOnce() -> String) {
        self.record_request(address, request)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `stats`")]
    pub fn measures(self) -> NodeStats {
        self.stats()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_client_tick`")]
    pub fn note_time_for_clients(self) {
        self.record_client_tick()
    }
}

impl NodeSessions<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_backlog`")]
    pub fn note_backlog(self, behind_ms: u64) {
        self.record_backlog(behind_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `on_connection_closed`")]
    pub fn connection_ended(self, host: IpAddr, session: SessionId) {
        self.on_connection_closed(host, session)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `on_client_disconnect`")]
    pub fn client_left(self, session: SessionId, owner: Option<Owner>) {
        self.on_client_disconnect(session, owner)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `remaining_ms`")]
    pub async fn left_ms(self, session: SessionId) -> Result<u64, Error> {
        self.remaining_ms(session).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `flush_heartbeats`")]
    pub async fn report_last(self) {
        self.flush_heartbeats().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `close_unless_current`")]
    pub async fn end_unless_current(
        self,
        session: SessionId,
        seen: Option<Zxid>,
    ) -> Result<bool, Error> {
        self.close_unless_current(session, seen).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `work_turn`, which also bounds the memory")]
    #[allow(deprecated)]
    pub async fn answer_memory(
        self,
        network: ClientNetwork,
        bytes: usize,
    ) -> Option<ResponseMemory> {
        self.reserve_response_memory(network, bytes).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.9.0", note = "use `work_turn`, which also bounds the memory")]
    pub async fn reserve_response_memory(
        self,
        network: ClientNetwork,
        bytes: usize,
    ) -> Option<ResponseMemory> {
        let unread = self.unread_responses();
        let fits = bytes == 0 || unread.take(network, bytes.min(unread.share_max())).is_some();
        fits.then_some(ResponseMemory(()))
    }

    #[doc(hidden)]
    #[deprecated(since = "0.9.0", note = "keep one `work_turn` until the response is built")]
    pub async fn result_turn(self, client: ClientId) -> WorkTurn {
        // The caller may go on to ask for a work turn, so this must not occupy one.
        WorkTurn::free(client)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `unread_responses`")]
    pub fn unread_answers(self) -> FairLimit {
        self.unread_responses()
    }
}

impl StartError {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `permanent`")]
    pub fn finally(why: String) -> StartError {
        Self::permanent(why)
    }
}

impl Channel {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `add_identity`")]
    pub fn prove(&mut self, identity: AclId) {
        self.add_identity(identity)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `admit_restored_watch`")]
    pub fn admit_watch_again(&self, path: &str, mode: WatchMode) -> bool {
        self.admit_restored_watch(path, mode)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `notified`")]
    pub async fn rung(&self) {
        self.notified().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `poll`")]
    pub fn look<R>(
        &self,
        inbox: &mut Inbox,
        wants_notices: bool,
        f: impl FnOnce(&Arc<Tree>, &Inbox, ChannelWatches<'_>) -> (R, bool),
    ) -> (R, bool) {
        self.poll(inbox, wants_notices, f)
    }
}

#[cfg(any(test, feature = "testing"))]
impl Channel {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `disconnect`")]
    pub fn end(&self, reason: crate::node::CloseReason) {
        self.disconnect(reason)
    }
}

impl NodeWatching<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `child_subscribers`")]
    pub async fn followers(self, parent: &ZnodePath) -> SubscriberList {
        self.child_subscribers(parent).await
    }
}

impl Subscription {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_client`")]
    pub fn of(self, authority: &[AclId]) -> Result<Subscription, Error> {
        self.with_client(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_every_change`")]
    pub fn of_each_change(self) -> Subscription {
        self.with_every_change()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.14.0", note = "use `screen_delivery`")]
    pub fn screen(&mut self, delivery: Delivery, authority: &[AclId]) -> Delivery {
        self.screen_delivery(delivery, authority, |_, _| false)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.14.0", note = "use `screen_replayed`")]
    pub fn screen_messages(
        &self,
        messages: Vec<Message>,
        authority: &[AclId],
        with_previous: bool,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<Vec<Message>, Zxid> {
        self.screen_replayed(messages, authority, with_previous, is_wanted, |_, _| false)
    }
}
