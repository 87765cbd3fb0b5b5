//! Asks the members for their clients before
//! [`Feature::ClientReports`](roost_core::types::Feature::ClientReports).

use std::collections::BTreeMap;

use roost_core::types::NodeId;

use super::{AccessChange, ClientReport, QUERY_TIMEOUT};
use crate::node::NodeAccess;
use crate::peer::CallKind;

/// Collects a report from each member. The reports list no sessions, and a node that has just
/// started sends none.
pub(super) async fn client_reports(
    access: NodeAccess<'_>,
    change: Option<&AccessChange>,
) -> Vec<(NodeId, Option<ClientReport>)> {
    let knows_all = access.check_clients_known().is_ok();
    let local = knows_all.then(|| access.local_anonymous_clients());
    let anonymous = access.node.query_members(CallKind::Strangers, &(), QUERY_TIMEOUT, local);
    let anonymous = anonymous.await;

    let mut dependents = BTreeMap::new();
    if let Some(change) = change {
        let local = knows_all.then(|| access.local_dependents(change));
        let query = access.node.query_members(CallKind::Dependents, change, QUERY_TIMEOUT, local);
        dependents.extend(query.await);
    }

    let mut reports = Vec::new();
    for (id, anonymous) in anonymous {
        let dependents = dependents.remove(&id).flatten();
        let report = ClientReport {
            is_complete: anonymous.is_some() && (change.is_none() || dependents.is_some()),
            anonymous: anonymous.unwrap_or_default(),
            dependents: dependents.unwrap_or_default(),
            sessions: Vec::new(),
        };
        reports.push((id, Some(report)));
    }
    reports
}
