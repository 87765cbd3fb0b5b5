//! Handles incoming calls and streams from other nodes.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::types::SessionId;

use super::Node;
use super::capacity::voters;
use super::health::reports;
use super::journal::sharing;
use super::membership::{automatic, catch_up, claim, level, members, newer_members};
use super::monitoring::{checkup, heaviest};
use super::sessions::{expiry, liveness, overdue, protection, rounds, stalls};
use super::writing::forward;
use crate::peer::{
    CallKind, CallRejection, Handler, Hello, PeerError, StreamReceiver, StreamSender,
};
use crate::raft;

/// Routes each call or stream from a peer to the part of the node that handles it.
pub(super) struct PeerDispatcher {
    pub(super) node: Node,
}

impl PeerDispatcher {
    /// Returns the node if it belongs to the caller's cluster. This is checked on every call,
    /// because the connection may predate this node's membership.
    fn require_member(&self, caller: &Hello) -> Result<Node, CallRejection> {
        match self.node.cluster_id() {
            Some(own) if own == caller.cluster => Ok(self.node.clone()),
            Some(own) => Err(CallRejection::OtherCluster(own)),
            None => Err(CallRejection::NoCluster),
        }
    }

    /// Like `require_member`, but also checks that the caller is the process that this node knows
    /// under that id.
    fn require_known_process(&self, caller: &Hello) -> Result<Node, String> {
        let node = self.require_member(caller)?;
        node.inner.cluster.membership.check_start(caller.from, caller.start)?;
        Ok(node)
    }

    /// Like `require_member`, but also checks that both this node and the caller may take part in
    /// consensus.
    fn require_participant(&self, caller: &Hello) -> Result<Node, String> {
        let node = self.require_member(caller)?;
        node.inner.health.vitals.check_data()?;
        node.inner.cluster.membership.check_start(caller.from, caller.start)?;
        node.inner.cluster.participation.check()?;
        Ok(node)
    }
}

/// Returns `node` unless it restarted too recently to know its anonymous clients.
fn require_clients_known(node: Node) -> Result<Node, String> {
    node.access().check_clients_known().map(|()| node)
}

/// Decodes the request, passes it to the synchronous `handler`, and returns the encoded response as
/// a ready future.
fn respond_now<Q: DeserializeOwned, A: Serialize>(
    node: Result<Node, String>,
    payload: &[u8],
    handler: impl FnOnce(&Node, Q) -> A,
) -> BoxFuture<'static, Result<Bytes, String>> {
    let response = node.and_then(|node| {
        let request = codec::decode(payload, PEER_PAYLOAD_BYTES_MAX)?;
        Ok(codec::encode(&handler(&node, request)).into())
    });
    std::future::ready(response).boxed()
}

impl Handler for PeerDispatcher {
    /// Admits nodes of the same cluster. A node that has no cluster yet admits any node that knows
    /// the secret, but only so that it can be invited to join.
    fn admit(&self, hello: &Hello) -> Result<(), String> {
        // A node that is looking for its cluster gives no ids, and fails `require_member`.
        if (hello.cluster, hello.from) == (0, 0) && self.node.cluster().is_automatic() {
            return Ok(());
        }

        match self.node.cluster_id() {
            Some(own) if hello.cluster != own => Err(format!(
                "this node belongs to cluster {own:032x}, but the caller belongs to {:032x}: \
                     correct the address or the configuration",
                hello.cluster
            )),
            _ => Ok(()),
        }
    }

    fn connected(&self, caller: &Hello) {
        if self.require_member(caller).is_ok() && !caller.is_relayed() {
            self.node.inner.peers.record_remote_host(caller.from, &caller.remote);
        }
    }

    fn receiving(&self) {
        self.node.inner.health.transfer_steps.fetch_add(1, Relaxed);
    }

    fn call(
        &self,
        caller: &Hello,
        kind: CallKind,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let member = self.require_member(caller).map_err(String::from);
        let from = caller.from;

        // Only fellow members make the other calls. If this node has no cluster, such a call shows
        // that it has lost its disk.
        if !matches!(kind, CallKind::Join | CallKind::About) {
            self.node.inner.cluster.membership.record_member_call(caller);
        }

        match kind {
            CallKind::Append => match self.require_participant(caller) {
                Ok(node) if !node.inner.capacity.disk.try_append(payload.len()) => {
                    let reason = "this node is compacting its log to free up disk space";
                    std::future::ready(Err(reason.to_owned())).boxed()
                }
                Ok(node) => node.consensus().serve_append(&payload),
                Err(reason) => std::future::ready(Err(reason)).boxed(),
            },
            CallKind::Vote | CallKind::PreVote | CallKind::TransferLeader => {
                let voter = self.require_participant(caller);
                async move { voter?.consensus().serve(kind, payload).await }.boxed()
            }
            CallKind::ReadIndex => async move {
                let index = member?.consensus().read_index().await;
                let index = index.map_err(|err| err.to_string())?;
                Ok(Bytes::copy_from_slice(&index.to_le_bytes()))
            }
            .boxed(),
            CallKind::Touch => {
                async move { liveness::serve_report(&member?, from, &payload).await }.boxed()
            }
            CallKind::Lost => respond_now(member, &payload, liveness::handle_disconnects),
            CallKind::Deaf => respond_now(member, &payload, stalls::handle_overload),
            CallKind::Paused => respond_now(member, &payload, |node, paused_ms| {
                stalls::handle_pause(node, from, paused_ms)
            }),
            CallKind::LateHeartbeats => respond_now(member, &payload, |node, ms| {
                rounds::has_late_heartbeats(node, from, ms)
            }),
            CallKind::Overdue => {
                respond_now(self.require_known_process(caller), &payload, overdue::serve)
            }
            CallKind::Progress => {
                std::future::ready(member.and_then(|node| reports::serve(&node))).boxed()
            }
            CallKind::Gone => respond_now(member, &payload, liveness::handle_closed_connections),
            CallKind::Silent => respond_now(member, &payload, |node, sessions: Vec<SessionId>| {
                protection::local_still_silent(node, &sessions)
            }),
            CallKind::TimeLeft => respond_now(member, &payload, expiry::local_remaining_ms),
            CallKind::DrainProgress => respond_now(member, &payload, |node, draining| {
                node.instances().local_drain_progress(&draining)
            }),
            CallKind::DrainConsumers => respond_now(member, &payload, |node, drains: Vec<_>| {
                node.instances().local_drain_consumers(&drains)
            }),
            CallKind::SiteContacts => {
                respond_now(member, &payload, |node, ()| node.instances().local_site_contacts())
            }
            CallKind::Receipt => respond_now(member, &payload, |node, (id, zxid)| {
                node.watching().record_local_receipt(id, zxid)
            }),
            CallKind::Unconnected => respond_now(member, &payload, |node, list: String| {
                node.watching().local_unconnected(&list)
            }),
            CallKind::ImportProgress => {
                respond_now(member, &payload, |node, ()| node.instances().local_import_progress())
            }
            CallKind::Owned => {
                respond_now(member, &payload, |node, paths| node.instances().locally_owned(paths))
            }
            CallKind::WatchedFolders => respond_now(member, &payload, |node, roots: Vec<_>| {
                node.instances().locally_watched_folders(&roots)
            }),
            CallKind::Followers => respond_now(member, &payload, |node, parent| {
                node.watching().local_child_subscribers(&parent)
            }),
            CallKind::Watchers => respond_now(member, &payload, |node, (path, of_children)| {
                node.watching().watchers_response(&path, of_children)
            }),
            CallKind::Strangers => {
                let checked = member.and_then(require_clients_known);
                respond_now(checked, &payload, |node, ()| node.access().local_anonymous_clients())
            }
            CallKind::Dependents => {
                let checked = member.and_then(require_clients_known);
                respond_now(checked, &payload, |node, change| {
                    node.access().local_dependents(&change)
                })
            }
            CallKind::ClientReport => respond_now(member, &payload, |node, change: Option<_>| {
                node.access().local_client_report(change.as_ref())
            }),
            CallKind::Capacity => respond_now(member, &payload, voters::serve),
            CallKind::History => async move { sharing::serve(member?, &payload).await }.boxed(),
            CallKind::HistoryFetched => {
                async move { sharing::progress::serve(member?).await }.boxed()
            }
            CallKind::Deletions => respond_now(member, &payload, sharing::legacy::serve_deletions),
            CallKind::DetailedDeletions => {
                respond_now(member, &payload, sharing::legacy::serve_detailed_deletions)
            }
            CallKind::Edits => respond_now(member, &payload, sharing::legacy::serve_edits),
            CallKind::Standing => {
                let caller = caller.clone();
                async move { claim::serve(member?, caller, payload).await }.boxed()
            }
            CallKind::MemberList => respond_now(member, &payload, newer_members::serve),
            CallKind::Status => async move { members::serve(&member?, &payload).await }.boxed(),
            CallKind::Replication => {
                std::future::ready(member.and_then(|node| catch_up::serve(&node))).boxed()
            }
            CallKind::About => std::future::ready(level::serve_about(&self.node)).boxed(),
            CallKind::Facts if payload == heaviest::CLIENTS_QUERY => {
                std::future::ready(member.and_then(|node| heaviest::serve(&node))).boxed()
            }
            CallKind::Facts => {
                std::future::ready(member.and_then(|node| checkup::serve(&node))).boxed()
            }
            CallKind::Discovery => {
                automatic::serve(self.node.clone(), caller.clone(), payload).boxed()
            }
            CallKind::Join => {
                let membership = self.node.inner.cluster.membership.clone();
                async move { membership.serve_join(from, &payload).await }.boxed()
            }
            CallKind::Ping => std::future::ready(member.map(|_| Bytes::new())).boxed(),
            CallKind::LinkProbe => {
                let response = member.and_then(|node| {
                    let is_known = node.inner.cluster.membership.check_start(from, caller.start);
                    node.inner.peers.router.serve_probe(caller, is_known.is_ok(), &payload)
                });
                std::future::ready(response).boxed()
            }
            CallKind::Submit | CallKind::Snapshot | CallKind::Relay | CallKind::Callback => {
                std::future::ready(Err(format!("{kind:?} is a stream, not a call"))).boxed()
            }
        }
    }

    fn stream(
        &self,
        caller: &Hello,
        kind: CallKind,
        sender: StreamSender,
        receiver: StreamReceiver,
    ) -> BoxFuture<'static, ()> {
        let member = match kind {
            CallKind::Snapshot => self.require_participant(caller),
            CallKind::Relay | CallKind::Callback if caller.is_relayed() => {
                Err("a tunnel cannot carry another tunnel".to_owned())
            }
            CallKind::Callback => self.require_known_process(caller),
            _ => self.require_member(caller).map_err(String::from),
        };
        let from = caller.from;

        async move {
            let outcome = match (member, kind) {
                (Ok(node), CallKind::Submit) => {
                    // Keep the sender alive. Dropping it would signal to the other node that the
                    // lane is broken.
                    let _open = sender;
                    forward::receive(&node, from, receiver).await;
                    Ok(())
                }
                (Ok(node), CallKind::Snapshot) => {
                    let snapshots = &node.inner.snapshots;
                    let consensus = node.consensus();
                    raft::receive_snapshot(snapshots, consensus, sender, receiver).await
                }
                (Ok(node), CallKind::History) => {
                    sharing::serve_stream(node, sender, receiver).await
                }
                (Ok(node), CallKind::Relay) => {
                    let serving = node.inner.peers.router.serve_tunnel(from, (sender, receiver));
                    match serving.await {
                        // The two ends of the tunnel deal with a lost connection.
                        Ok(()) | Err(PeerError::Unreachable(_) | PeerError::Stopping) => Ok(()),
                        Err(err) => Err(err.to_string()),
                    }
                }
                (Ok(node), CallKind::Callback) => {
                    node.inner.peers.router.store_callback(from, (sender, receiver));
                    Ok(())
                }
                (Ok(_), other) => Err(format!("{other:?} is a call, not a stream")),
                // A node that has restarted offers spare connections before it has registered.
                (Err(why), CallKind::Callback) => {
                    tracing::debug!(from, %why, "declined a spare connection from another node");
                    Ok(())
                }
                (Err(why), _) => Err(why),
            };

            if let Err(why) = outcome {
                tracing::warn!(from, ?kind, %why, "a stream from another node failed");
            }
        }
        .boxed()
    }
}
