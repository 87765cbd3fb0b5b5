//! The methods that version 0.4 moved from [`Node`] into groups such as [`Node::sessions`].

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::net::TcpListener;

use roost_core::access::Right;
use roost_core::api::Checkup;
use roost_core::checkup::LostProviders;
use roost_core::identity::{Network, SuperDigest};
use roost_core::policy::{Pattern, Policy, Reach};
use roost_core::tree::Tree;
use roost_core::types::{
    AclId, ClusterId, ClusterStatus, Code, Error, Event, Feature, Member, NodeId, Owner, Password,
    SessionId, ZnodePath, Zxid,
};
use roost_net::overload::{Acceptor, Gate, Turn};

use crate::node::{
    ActiveDrain, Addresses, AuditLine, DrainProgress, DrainRequest, Gauge, HistoryEntry, NewToken,
    Node, NodeStats, RecentChange, Sample, ServiceLoss, StillSilent, SubscriberList, ZxidStream,
};

impl Node {
    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().acceptor`")]
    pub fn acceptor(&self, listener: TcpListener) -> Acceptor {
        self.sessions().acceptor(listener)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().acceptor_for_sessions`")]
    pub fn acceptor_for_sessions(&self, listener: TcpListener, first: Option<Gate>) -> Acceptor {
        self.sessions().acceptor_for_sessions(listener, first)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().acknowledged_by`")]
    pub fn acknowledged_by(&self, member: NodeId) -> Option<u64> {
        self.cluster().acknowledged_by(member)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().add_learner`")]
    pub async fn add_learner(&self, member: Member) -> Result<(), Error> {
        self.cluster().add_learner(member).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().admit_subscription`")]
    pub fn admit_subscription(
        &self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        reach: Reach,
    ) -> Result<(), Error> {
        self.access().admit_subscription(session, authority, path, reach)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().audit_after`")]
    pub fn audit_after(&self, seq: u64, limit: usize) -> Vec<Arc<AuditLine>> {
        self.access().audit_after(seq, limit)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().wait_for_failover`")]
    pub async fn better_elsewhere(&self) {
        self.cluster().wait_for_failover().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().checkup`")]
    pub async fn checkup(&self, authority: Vec<AclId>) -> Result<Checkup, Error> {
        self.monitoring().checkup(authority).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().on_client_disconnect`")]
    pub fn client_left(&self, session: SessionId, owner: Option<Owner>) {
        self.sessions().on_client_disconnect(session, owner)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().wait_for_feature`")]
    pub async fn comes_into_force(&self, feature: Feature) -> bool {
        self.cluster().wait_for_feature(feature).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `instances().drain`")]
    pub async fn drain(&self, leaving: &DrainRequest) -> Result<Result<ActiveDrain, Code>, Error> {
        self.instances().drain(leaving).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `instances().drain_progress`")]
    pub async fn drain_progress(&self, draining: &ActiveDrain) -> DrainProgress {
        self.instances().drain_progress(draining).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `instances().draining`")]
    pub fn draining(&self, path: &ZnodePath) -> Option<ActiveDrain> {
        self.instances().draining(path)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().close_unless_current`")]
    pub async fn end_unless_current(
        &self,
        session: SessionId,
        seen: Option<Zxid>,
    ) -> Result<bool, Error> {
        self.sessions().close_unless_current(session, seen).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().events_since`")]
    pub fn events_since(
        &self,
        since: Zxid,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Option<Vec<RecentChange>> {
        self.watching().events_since(since, is_wanted)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().child_subscribers`")]
    pub async fn followers(&self, parent: &ZnodePath) -> SubscriberList {
        self.watching().child_subscribers(parent).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().gauges`")]
    pub fn gauges(&self) -> Vec<Gauge> {
        self.monitoring().gauges()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().hand_over`")]
    pub async fn hand_over(&self) {
        self.cluster().hand_over().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().has_newer_member`")]
    pub async fn has_later_member(&self) -> bool {
        self.cluster().has_newer_member().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().hash_password`")]
    pub async fn hash_password(&self, password: String) -> Result<String, Error> {
        self.access().hash_password(password).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().history`")]
    pub fn history(&self) -> (Vec<Arc<HistoryEntry>>, u64) {
        self.monitoring().history()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().init`")]
    pub async fn init(&self, members: Vec<Member>) -> Result<ClusterId, Error> {
        self.cluster().init(members).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().is_isolated`")]
    pub fn is_isolated(&self) -> bool {
        self.cluster().is_isolated()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().is_excluded`")]
    pub fn is_out(&self) -> bool {
        self.cluster().is_excluded()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().is_voter`")]
    pub fn is_voter(&self) -> Option<bool> {
        self.cluster().is_voter()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().leaderless_ms`")]
    pub fn leaderless_ms(&self) -> u64 {
        self.cluster().leaderless_ms()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().lease_ms`")]
    pub fn lease_ms(&self) -> u64 {
        self.cluster().lease_ms()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().listeners`")]
    pub fn listeners(&self, pattern: &Pattern) -> (usize, usize) {
        self.watching().listeners(pattern)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().local_status`")]
    pub fn local_status(&self) -> ClusterStatus {
        self.cluster().local_status()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().log_in`")]
    pub async fn log_in(&self, peer: &str, name: &str, password: &str) -> Result<bool, Error> {
        self.access().log_in(peer, name, password).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().log_in_by_token`")]
    pub async fn log_in_by_token(&self, peer: &str, token: &str) -> Result<Option<String>, Error> {
        self.access().log_in_by_token(peer, token).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().login_failed`")]
    pub fn login_failed(&self, peer: &str, reason: &str) {
        self.access().login_failed(peer, reason)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().losing_services`")]
    pub fn losing_services(&self, authority: &[AclId]) -> Vec<ServiceLoss> {
        self.monitoring().losing_services(authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().lost_providers`")]
    pub fn lost_providers(&self) -> BTreeMap<String, LostProviders> {
        self.monitoring().lost_providers()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `instances().may_probe`")]
    pub fn may_probe(&self, networks: &[Network]) -> bool {
        self.instances().may_probe(networks)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().stats`")]
    pub fn measures(&self) -> NodeStats {
        self.monitoring().stats()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().negotiate_timeout_ms`")]
    pub fn negotiate_timeout_ms(&self, requested_ms: u32) -> u32 {
        self.sessions().negotiate_timeout_ms(requested_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().new_password`")]
    pub fn new_password(&self) -> Password {
        self.sessions().new_password()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().new_token`")]
    pub fn new_token(&self) -> NewToken {
        self.access().new_token()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().record_client`")]
    pub fn note_client(&self, session: SessionId, authority: &[AclId]) {
        self.access().record_client(session, authority)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `instances().record_recovery`")]
    pub async fn note_recovery(&self, path: &ZnodePath, czxid: Zxid) -> Result<(), Error> {
        self.instances().record_recovery(path, czxid).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().record_client_tick`")]
    pub fn note_time_for_clients(&self) {
        self.monitoring().record_client_tick()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `instances().overridden`")]
    pub fn overridden(
        &self,
        policy: &Policy,
        is_visible: impl Fn(&Tree, &str) -> bool,
    ) -> Vec<ZnodePath> {
        self.instances().overridden(policy, is_visible)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().pause_superuser`")]
    pub async fn pause_superuser(&self, peer: &str, name: &str) {
        self.access().pause_superuser(peer, name).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().permit_anywhere`")]
    pub fn permit_anywhere(&self, authority: &[AclId], right: Right) -> Result<(), Error> {
        self.access().permit_anywhere(authority, right)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().permit_at`")]
    pub fn permit_at(
        &self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        right: Right,
    ) -> Result<(), Error> {
        self.access().permit_at(session, authority, path, right)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().permit_subscription`")]
    pub fn permit_following(
        &self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        reach: Reach,
    ) -> Result<(), Error> {
        self.access().permit_subscription(session, authority, path, reach)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().reachable_leader`")]
    pub fn present_leader(&self) -> Option<NodeId> {
        self.cluster().reachable_leader()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().pressure`")]
    pub fn pressure(&self) -> u32 {
        self.monitoring().pressure()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().promote`")]
    pub async fn promote(&self, node: NodeId) -> Result<(), Error> {
        self.cluster().promote(node).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().record_login_rejection`")]
    pub fn refuse_login(&self, peer: &str, reason: &str) {
        self.access().record_login_rejection(peer, reason)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().rejects_readers`")]
    pub fn refuses_readers(&self) -> bool {
        self.cluster().rejects_readers()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().remove`")]
    pub async fn remove(&self, node: NodeId) -> Result<(), Error> {
        self.cluster().remove(node).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().renew`")]
    pub async fn renew(&self, session: SessionId) -> Result<bool, Error> {
        self.sessions().renew(session).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().restore`")]
    pub async fn restore(
        &self,
        tree: Tree,
        before: Option<ClusterId>,
        members: Vec<Member>,
    ) -> Result<ClusterId, Error> {
        self.cluster().restore(tree, before, members).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().resume`")]
    pub async fn resume(&self, session: SessionId, timeout_ms: u32) -> Result<(), Error> {
        self.sessions().resume(session, timeout_ms).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().samples`")]
    pub fn samples(&self) -> Vec<Sample> {
        self.monitoring().samples()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().set_addresses`")]
    pub async fn set_addresses(&self, addresses: Addresses) -> Result<(), Error> {
        self.cluster().set_addresses(addresses).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().throttle_login`")]
    pub async fn slow_down(&self, peer: &str, name: &str, is_valid: bool) -> Result<(), Error> {
        self.access().throttle_login(peer, name, is_valid).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().stalled_percent`")]
    pub fn stalled_percent(&self) -> u64 {
        self.monitoring().stalled_percent()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().still_silent`")]
    pub async fn still_silent(&self, sessions: &[SessionId]) -> Result<StillSilent, Error> {
        self.sessions().still_silent(sessions).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().super_digest`")]
    pub fn super_digest(&self) -> Option<&SuperDigest> {
        self.access().super_digest()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().touch`")]
    pub fn touch(&self, session: SessionId) {
        self.sessions().touch(session)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `cluster().transfer`")]
    pub async fn transfer(&self, node: NodeId) -> Result<(), Error> {
        self.cluster().transfer(node).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `sessions().turn`")]
    pub async fn turn(&self) -> Turn {
        self.sessions().turn().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `access().user_of_token`")]
    pub fn user_of_token(&self, token: &str) -> Option<String> {
        self.access().user_of_token(token)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().watch_counts`")]
    pub fn watch_counts(&self) -> (usize, usize, usize) {
        self.watching().watch_counts()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().watched_paths`")]
    pub fn watched_paths(&self) -> Vec<(SessionId, Vec<String>)> {
        self.watching().watched_paths()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().watchers`")]
    pub async fn watchers(&self, path: &ZnodePath) -> SubscriberList {
        self.watching().watchers(path).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `monitoring().writes_waiting`")]
    pub fn writes_waiting(&self) -> usize {
        self.monitoring().writes_waiting()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `watching().zxids`")]
    pub fn zxids(&self) -> ZxidStream {
        self.watching().zxids()
    }
}
