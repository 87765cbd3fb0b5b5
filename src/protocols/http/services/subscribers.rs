//! Reports which clients subscribe to a service, and which changes they have received.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use serde::Serialize;
use utoipa::ToSchema;

use roost_cluster::node::{Happened, HistoryEntry};
use roost_core::access::Right;
use roost_core::limits::SUBSCRIBED_LISTS_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Code, ZnodePath};

use super::NamespaceParams;
use crate::http::incidents::history::may_see_history;
use crate::http::request::read;
use crate::http::{HttpResult, PathParam, ReadParams, ReadRequest, ServiceError};
use crate::services::discovery::{Selection, ServiceView, view};
use crate::services::incidents::Callers;

/// The maximum number of IDs in `still_has`.
const GONE_MAX: usize = 5;

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Subscribers<'a> {
    /// The zxid of the last change to the service's instances.
    revision: u64,
    /// The subscribers, sorted by list and node.
    subscribers: Vec<Subscriber<'a>>,
    /// Whether the list of subscribers was truncated.
    more: bool,
    /// The nodes that did not respond. Their subscribers are missing from the list.
    unknown: Vec<u64>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Subscriber<'a> {
    /// The instance list that the client subscribes to. A client that subscribes to several lists
    /// appears once for each.
    list: &'a str,
    /// The node that the client is connected to.
    node: u64,
    /// The session of a ZooKeeper client, or null for a stream.
    session: Option<String>,
    /// For a stream, the client's IP address. Null if the caller may not read `/`.
    address: Option<String>,
    /// The services that the client itself provides. They are identified by its session, or by its
    /// address if no other client at that address subscribes to the list.
    runs: BTreeSet<String>,
    /// The zxid up to which the client has been notified of all changes.
    upto: u64,
    /// Whether the client has been notified of the last change to the list.
    has_seen: bool,
    /// If the client's list is out of date: when that version of the list was created, in ms since
    /// the Unix epoch. Null if that is before the start of the node's history.
    list_at_ms: Option<u64>,
    /// The IDs of the first few instances that are gone, but are still in the client's list.
    still_has: Vec<String>,
}

/// Lists the clients that subscribe to a service, across all layouts and nodes.
///
/// A ZooKeeper client whose watch has fired is not listed until it sets the watch again.
#[utoipa::path(get, path = "/v1/services/{name}/subscribers", tag = "services",
    params(NamespaceParams, ReadParams),
    responses((status = 200, description = "The subscribers", body = Subscribers)))]
pub(crate) async fn get_subscribers(
    PathParam(name): PathParam<String>,
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<NamespaceParams>,
) -> HttpResult {
    let view = fresh.view(&server).await?;
    let tree = &view.tree;
    let zxid = view.tree.zxid();
    let selection = Selection::new(&params.namespace, &name);
    view::authorize_subscriber(server.node(), &caller, tree, &selection, Right::Read)?;
    let lists = ServiceView::new(tree, &caller.authority, selection)?.subscribed_lists();
    if lists.is_empty() {
        return Err(ServiceError::from_code(Code::NoNode).with_zxid(zxid));
    }

    let queried = lists.iter().take(SUBSCRIBED_LISTS_MAX);
    let found =
        join_all(queried.map(|list| server.node().watching().child_subscribers(list))).await;
    let mut body = Subscribers {
        revision: 0,
        subscribers: Vec::new(),
        more: lists.len() > SUBSCRIBED_LISTS_MAX,
        unknown: Vec::new(),
        zxid: zxid.0,
    };

    // Only a caller that may read the root gets to see client addresses.
    let sees_addresses = tree.may(&caller.authority, "/", Right::Read);
    let hosts =
        found.iter().flat_map(|found| &found.all).filter_map(|client| client.address.as_deref());
    let hosts: BTreeSet<&str> = hosts.filter(|_| sees_addresses).collect();
    let callers = Callers::new(tree, &caller.authority, &server.0.overviews, &hosts);
    let (history, _) = server.node().monitoring().history();

    for (list, found) in lists.into_iter().zip(&found) {
        let changed_zxid = last_change_zxid(tree, list);
        let is_shown = may_see_history(tree, &caller.authority, list);
        let history = history.iter().map(Arc::as_ref);
        let history =
            history.filter(|happening| is_shown && happening.list == *list).collect::<Vec<_>>();

        let mut clients_at = BTreeMap::new();
        for address in found.all.iter().filter_map(|subscriber| subscriber.address.as_deref()) {
            *clients_at.entry(address).or_insert(0) += 1;
        }
        // If several clients share a host, the address does not identify the process.
        let is_alone = |address: &&str| clients_at.get(address) == Some(&1);

        body.revision = body.revision.max(changed_zxid);
        body.more |= found.more;
        body.unknown.extend(&found.unknown);
        body.subscribers.extend(
            found.all.iter().map(|subscriber| Subscriber {
                list_at_ms: list_at_ms(&history, subscriber.upto.0)
                    .filter(|_| subscriber.upto.0 < changed_zxid),
                still_has: gone_since(&history, subscriber.upto.0),
                list: list.as_str(),
                node: subscriber.node,
                session: subscriber.session.map(|session| session.to_string()),
                address: subscriber.address.clone().filter(|_| sees_addresses),
                runs: callers.service_names(
                    subscriber.session,
                    subscriber.address.as_deref().filter(is_alone),
                ),
                upto: subscriber.upto.0,
                has_seen: subscriber.upto.0 >= changed_zxid,
            }),
        );
    }

    body.unknown.sort_unstable();
    body.unknown.dedup();
    read::respond(&view, &body)
}

/// Returns the time of the last change up to the zxid `upto`. `history` is sorted newest first.
fn list_at_ms(history: &[&HistoryEntry], upto: u64) -> Option<u64> {
    history.iter().find(|happening| happening.zxid <= upto).map(|happening| happening.at_ms)
}

/// Returns the IDs of the instances that were removed or died after the zxid `upto`, and have not
/// returned.
fn gone_since(history: &[&HistoryEntry], upto: u64) -> Vec<String> {
    let later = history.iter().take_while(|happening| happening.zxid > upto);
    let changes = later.flat_map(|happening| happening.ids.iter().map(|id| (id, happening.what)));

    // Only an instance's last change counts, because it may have returned.
    let mut seen = BTreeSet::new();
    let latest = changes.filter(|(id, _)| seen.insert(*id));
    let gone = latest.filter(|(_, what)| what.is_departure() || *what == Happened::Died);
    gone.map(|(id, _)| id.clone()).take(GONE_MAX).collect()
}

/// Returns the zxid of the last change to a list or any of its entries.
fn last_change_zxid(tree: &Tree, list: &ZnodePath) -> u64 {
    let Some(znode) = tree.get(list.as_str()) else { return 0 };
    let entries = znode.children().filter_map(|path| tree.get(path.as_str()));
    entries.map(|znode| znode.stat().mzxid.0).fold(znode.stat().pzxid.0, u64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_list_still_has_instances_that_are_gone() {
        let happening = |zxid: u64, what: Happened, ids: &[&str]| HistoryEntry {
            zxid,
            at_ms: zxid * 1_000,
            list: ZnodePath::parse("/services/web/providers").unwrap(),
            what,
            count: ids.len() as u64,
            ids: ids.iter().map(|id| (*id).to_owned()).collect(),
            left: 1,
            by: None,
            reason: None,
        };

        let all = [
            happening(9, Happened::Registered, &["back"]),
            happening(8, Happened::Died, &["dead"]),
            happening(7, Happened::Left, &["back", "gone"]),
            happening(5, Happened::Expired, &["before"]),
        ];
        let history: Vec<&HistoryEntry> = all.iter().collect();

        assert_eq!(gone_since(&history, 6), ["dead", "gone"]);
        assert_eq!((list_at_ms(&history, 6), list_at_ms(&history, 4)), (Some(5_000), None));
    }
}
