//! Makes the membership changes that clients request, and records them in the audit log.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Map, Value};
use tokio::sync::oneshot;

use roost_core::identity::{client_address, reason_entry};
use roost_core::types::{AclId, Error, Member, NodeId};

use super::addresses::Addresses;
use crate::node::NodeCluster;
use crate::node::journal::member_lines::{MemberAction, MemberRecord};

/// How long a response waits for its audit line. After that, the line is still written as soon as
/// the cluster accepts writes again.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// A change to the cluster's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// See [`NodeCluster::add_learner_for`].
    AddLearner(Member),
    /// See [`NodeCluster::promote`].
    Promote(NodeId),
    /// See [`NodeCluster::set_addresses`].
    SetAddresses(Addresses),
    /// See [`NodeCluster::remove`].
    Remove(NodeId),
    /// See [`NodeCluster::transfer`].
    Transfer(NodeId),
}

impl MemberChange {
    fn to_record(&self) -> MemberRecord {
        let (action, node, addresses) = match self {
            MemberChange::AddLearner(member) => {
                (MemberAction::Join, member.node, address_fields(member))
            }
            MemberChange::SetAddresses(addresses) => {
                (MemberAction::SetAddresses, addresses.node, address_fields(addresses))
            }
            MemberChange::Promote(node) => (MemberAction::Promote, *node, None),
            MemberChange::Remove(node) => (MemberAction::Remove, *node, None),
            MemberChange::Transfer(node) => (MemberAction::Transfer, *node, None),
        };
        MemberRecord { action, node: Some(node), addresses, is_pending: false }
    }
}

/// Returns the addresses that are set in `request`.
fn address_fields(request: &impl Serialize) -> Option<Map<String, Value>> {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(request) else { return None };
    fields.retain(|_, value| value.is_string());
    Some(fields)
}

impl NodeCluster<'_> {
    /// Makes a change for the client with `authority`, and records it in the audit log. Both happen
    /// even if the caller is cancelled. Does not check permissions.
    pub async fn change_members(
        self,
        authority: &[AclId],
        change: MemberChange,
    ) -> Result<(), Error> {
        let node = self.node.clone();
        let authority = authority.to_vec();
        let (sender, receiver) = oneshot::channel();

        self.node.spawn(async move {
            drop(sender.send(node.cluster().change_and_record(&authority, change).await));
        });
        receiver.await.map_err(|_| Error::Stopping)?
    }

    async fn change_and_record(
        self,
        authority: &[AclId],
        change: MemberChange,
    ) -> Result<(), Error> {
        // A node that has been removed can no longer write, so it records its removal beforehand.
        let is_pending = change == MemberChange::Remove(self.node.id());
        let record = MemberRecord { is_pending, ..change.to_record() };
        if is_pending {
            self.record_everywhere(authority, &record).await;
        }

        let result = match change {
            MemberChange::AddLearner(member) => {
                self.add_learner_for(client_address(authority), member).await
            }
            MemberChange::Promote(node) => self.promote(node).await,
            MemberChange::SetAddresses(addresses) => self.set_addresses(addresses).await,
            MemberChange::Remove(node) => self.remove(node).await,
            MemberChange::Transfer(node) => self.transfer(node).await,
        };

        match &result {
            Ok(()) if is_pending => {}
            Ok(()) => self.record_everywhere(authority, &record).await,
            Err(error) => self.record_locally(authority, &record, Some(error.name())),
        }
        result
    }

    /// Logs a change that this leader has made on its own, and records it in the audit log.
    pub(super) fn record_automatic_change(
        self,
        action: MemberAction,
        member: &Member,
        reason: &str,
    ) {
        tracing::info!(node = member.node, addr = %member.peer_addr, ?action, reason, "changed the membership");

        let authority = [AclId::new("roost", ""), reason_entry(reason)];
        let addresses = address_fields(member);
        let record = MemberRecord { action, node: Some(member.node), addresses, is_pending: false };
        let node = self.node.clone();
        self.node.spawn(async move { node.cluster().record_everywhere(&authority, &record).await });
    }

    /// Records a change on every node, or only on this one if the cluster accepts no writes.
    async fn record_everywhere(self, authority: &[AclId], record: &MemberRecord) {
        let submitted = self.node.submit(record.to_txn(authority));
        if let Ok(Err(_)) = tokio::time::timeout(RECORD_TIMEOUT, submitted).await {
            self.record_locally(authority, record, None);
        }
    }

    fn record_locally(
        self,
        authority: &[AclId],
        record: &MemberRecord,
        failure: Option<&'static str>,
    ) {
        let at = (self.node.local().zxid(), self.node.wall_ms());
        self.node.inner.applier.journal.record_member_change(at, authority, record, failure);
    }

    /// Records that the client with `authority` has created the cluster through this node.
    ///
    /// Only this node logs it, because a new cluster must have exactly the state that it was
    /// created with, including its zxid.
    pub fn record_init(self, authority: &[AclId], is_from_backup: bool) {
        let action = if is_from_backup { MemberAction::InitFromBackup } else { MemberAction::Init };
        let record = MemberRecord { action, node: None, addresses: None, is_pending: false };
        self.record_locally(authority, &record, None);
    }
}
