//! The Lock and Election services, which run etcd's concurrency recipes on the server.
//!
//! Each candidate puts a key, attached to its lease, under the lock or election name. The key with
//! the lowest create revision holds the lock or leads. Clients that run the recipes themselves use
//! the same keys, so both kinds compete correctly.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{FutureExt, StreamExt};

use roost_cluster::node::Consistency;
use roost_core::types::{
    CompareTarget, Data, KeyCondition, KeyOrder, KeyPage, KeyQuery, KeyRange, KeyReply, KeyRequest,
    KeyTxn, KeyValue, Relation, SessionId, ZnodePath, Zxid,
};
use roost_core::watch::Watched;

use super::calls::{AuthPolicy, EtcdClient, MethodRouter, RequestStream, StreamingCall};
use super::cancellation::CandidateKey;
use super::error::{EtcdError, node_error_status, service_error_status};
use super::events::{DELETE, KeyWatch, WatchUpdate};
use super::kv::{into_bytes, key_value};
use super::lease::grant_lease;
use super::messages::{
    CampaignRequest, CampaignResponse, Done, Event, LeaderKey, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, ProclaimRequest, ResignRequest, ResponseHeader, UnlockRequest,
};
use super::revision;
use crate::http_server::grpc::{Code, Status};

/// The TTL of the lease that is granted to a candidate without one, in seconds.
const DEFAULT_TTL_S: i64 = 60;
/// How often that lease is renewed while the candidate waits.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

pub(super) fn add(methods: MethodRouter) -> MethodRouter {
    let policy = AuthPolicy::Authenticated;
    methods
        .unary(policy, "/v3lockpb.Lock/Lock", &["/v3/lock/lock"], lock)
        .unary(policy, "/v3lockpb.Lock/Unlock", &["/v3/lock/unlock"], unlock)
        .unary(policy, "/v3electionpb.Election/Campaign", &["/v3/election/campaign"], campaign)
        .unary(policy, "/v3electionpb.Election/Proclaim", &["/v3/election/proclaim"], proclaim)
        .unary(policy, "/v3electionpb.Election/Leader", &["/v3/election/leader"], leader)
        .unary(policy, "/v3electionpb.Election/Resign", &["/v3/election/resign"], resign)
        .streaming::<Observer>("/v3electionpb.Election/Observe", "/v3/election/observe")
}

async fn lock(client: EtcdClient, request: LockRequest) -> Result<LockResponse, Status> {
    let (header, owner) = Candidate::acquire(client, &request.name, request.lease, None).await?;
    Ok(LockResponse { header, key: into_bytes(owner.key) })
}

async fn unlock(client: EtcdClient, request: UnlockRequest) -> Result<Done, Status> {
    let (_, zxid) = client.write(KeyTxn::from_request(delete_op(Data::new(&request.key)))).await?;
    Ok(Done { header: client.server.header(zxid) })
}

async fn campaign(
    client: EtcdClient,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let value = Some(Data::new(&request.value));
    let (header, owner) = Candidate::acquire(client, &request.name, request.lease, value).await?;
    let key = into_bytes(owner.key);
    let rev = revision(owner.created);
    let lease = owner.lease.lease_number();
    let leader = Some(LeaderKey { name: request.name, key, rev, lease });
    Ok(CampaignResponse { header, leader })
}

async fn proclaim(client: EtcdClient, request: ProclaimRequest) -> Result<Done, Status> {
    let update = |leader: &LeaderKey| {
        put_op(&Data::new(&leader.key), &request.value, SessionId::from_lease(leader.lease))
    };

    let (is_leader, response) = write_if_leader(&client, request.leader.as_ref(), update).await?;
    if !is_leader {
        return Err(Status::new(Code::FailedPrecondition, "election: not leader"));
    }
    Ok(response)
}

async fn resign(client: EtcdClient, request: ResignRequest) -> Result<Done, Status> {
    let delete_key = |leader: &LeaderKey| delete_op(Data::new(&leader.key));

    // A missing key is not an error, because the leader may have resigned already.
    let (_, response) = write_if_leader(&client, request.leader.as_ref(), delete_key).await?;
    Ok(response)
}

/// Executes `request` only if the key of `leader` still exists. Returns whether it was executed,
/// and the response.
async fn write_if_leader(
    client: &EtcdClient,
    leader: Option<&LeaderKey>,
    request: impl Fn(&LeaderKey) -> KeyRequest,
) -> Result<(bool, Done), Status> {
    let missing = || Status::new(Code::InvalidArgument, "\"leader\" field must be provided");
    let leader = leader.ok_or_else(missing)?;

    let conditions = vec![compare_create_revision(Data::new(&leader.key), leader.rev)];
    let txn = KeyTxn { conditions, then: vec![request(leader)], otherwise: Vec::new() };
    let (result, zxid) = client.write(txn).await?;
    Ok((result.succeeded, Done { header: client.server.header(zxid) }))
}

async fn leader(client: EtcdClient, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let (leader, zxid) =
        read_first_key(&client, first_created(candidate_range(&request.name))).await?;
    let no_leader = || Status::new(Code::FailedPrecondition, "election: no leader");
    let kv = Some(key_value(leader.ok_or_else(no_leader)?));
    Ok(LeaderResponse { header: client.server.header(zxid), kv })
}

/// Returns the comparison that `key` has the create revision `revision`.
pub(super) fn compare_create_revision(key: Data, revision: i64) -> KeyCondition {
    let range = KeyRange::single(key);
    KeyCondition { range, relation: Relation::Equal, than: CompareTarget::Created(revision) }
}

fn put_op(key: &Data, value: &[u8], lease: SessionId) -> KeyRequest {
    let key = key.clone();
    let value = Some(Data::new(value));
    // If the request has no lease, keep the key's current one. Otherwise a leader that crashed
    // would lead forever.
    let lease = Some(lease).filter(|lease| !lease.is_none());
    KeyRequest::Put { key, value, lease, wants_former: false }
}

pub(super) fn delete_op(key: Data) -> KeyRequest {
    KeyRequest::Delete { range: KeyRange::single(key), wants_former: false }
}

/// Returns the range of all keys with the prefix `name/`.
fn candidate_range(name: &[u8]) -> KeyRange {
    // `0` is the byte after `/`.
    let [key, end] = [b"/", b"0"].map(|last| Data::new(&[name, last].concat()));
    KeyRange { key, end }
}

/// Returns the query for the oldest key in `range`: the lock holder or leader.
fn first_created(range: KeyRange) -> KeyQuery {
    KeyQuery { limit: 1, by: KeyOrder::Created, ..KeyQuery::new(range) }
}

/// Runs `query` as a linearizable read. Returns the first key, and the zxid of the state that was
/// read.
async fn read_first_key(
    client: &EtcdClient,
    query: KeyQuery,
) -> Result<(Option<KeyValue>, Zxid), Status> {
    let txn = KeyTxn::from_request(KeyRequest::Range(query));
    let (result, zxid) = client.read(&txn, Consistency::Linearizable, Zxid(0)).await?;
    Ok((result.replies.into_iter().find_map(first_key), zxid))
}

fn first_key(reply: KeyReply) -> Option<KeyValue> {
    match reply {
        KeyReply::Range(KeyPage { keys, .. }) => keys.into_iter().next(),
        _ => None,
    }
}

/// Waits until a key in `range` changes after the zxid `after`, but at most for
/// `KEEP_ALIVE_INTERVAL`.
async fn wait_for_change(client: &EtcdClient, range: &KeyRange, after: Zxid) -> Result<(), Status> {
    let turn = client.caller().turn();
    let watched = Watched::keys(range).map_err(|err| service_error_status(err.into()))?;
    let subscription = client.node().subscribe(watched, Some(after), turn);
    let mut subscription = subscription
        .and_then(|sub| sub.with_client(&client.authority))
        .map_err(node_error_status)?;
    subscription.next(KEEP_ALIVE_INTERVAL).await.map(drop).ok_or(EtcdError::Stopped.into())
}

/// A candidate that is waiting for a lock or for leadership.
struct Candidate {
    client: EtcdClient,
    kv: KeyValue,
    /// The znode that stores the key.
    path: ZnodePath,
    /// The transaction in which this call created the key, or returned to it.
    claimed: Zxid,
    /// Whether to delete the key if the call is cancelled. This is false if an earlier call may
    /// already have won with the same key.
    delete_on_drop: bool,
}

impl Candidate {
    /// Enters as a candidate for `name`, and waits until no older candidate is left. Returns the
    /// response header and the candidate's key.
    ///
    /// A `lease_id` of 0 grants a new lease. A new key without a `value` gets an empty one.
    async fn acquire(
        client: EtcdClient,
        name: &[u8],
        lease_id: i64,
        value: Option<Data>,
    ) -> Result<(Option<ResponseHeader>, KeyValue), Status> {
        let mut lease = SessionId::from_lease(lease_id);
        let range = candidate_range(name);
        let has_new_lease = lease.is_none();
        if has_new_lease {
            lease = grant_lease(&client, lease, DEFAULT_TTL_S).await?.session;
        }

        // Create the key unless it exists, and read it back.
        let key = [&range.key[..], format!("{:x}", lease.lease_number()).as_bytes()].concat();
        let key = Data::new(&key);
        let read = KeyRequest::Range(KeyQuery::new(KeyRange::single(key.clone())));
        let put_key = put_op(&key, value.as_deref().unwrap_or_default(), lease);
        // A returning candidate keeps its position. Its key is rewritten only if the value differs,
        // so watchers see no spurious event.
        let update = value.map(|value| {
            let range = KeyRange::single(key.clone());
            let than = CompareTarget::Value(value);
            let conditions = vec![KeyCondition { range, relation: Relation::NotEqual, than }];
            let then = vec![put_key.clone()];
            KeyRequest::Txn(KeyTxn { conditions, then, otherwise: Vec::new() })
        });
        let txn = KeyTxn {
            conditions: vec![compare_create_revision(key.clone(), 0)],
            then: vec![put_key, read.clone()],
            otherwise: update.into_iter().chain([read]).collect(),
        };

        let (result, claimed) = CandidateKey::new(&client, key.clone()).create(txn).await?;
        let kv = result.replies.into_iter().find_map(first_key).ok_or(EtcdError::LeaseNotFound)?;
        let path = ZnodePath::from_key(&key).map_err(|err| service_error_status(err.into()))?;
        let mut candidate =
            Candidate { client, kv, path, claimed, delete_on_drop: result.succeeded };

        // Wait for the next older candidate to leave, until there is none.
        loop {
            let Candidate { client, kv, .. } = &candidate;
            let older = (0, revision(kv.created) - 1);
            let query =
                KeyQuery { created: older, descending: true, ..first_created(range.clone()) };
            let (predecessor, zxid) = read_first_key(client, query).await?;

            let Some(predecessor) = predecessor else {
                candidate.claim_again_if_shared().await?;
                let Candidate { client, kv, .. } = &candidate;

                // Confirm that the key still exists, because its lease may have expired meanwhile.
                let (current, zxid) =
                    read_first_key(client, KeyQuery::new(KeyRange::single(key))).await?;
                let owned = current.filter(|current| current.created == kv.created);
                let header = client.server.header(zxid);
                candidate.delete_on_drop &= owned.is_none();
                return Ok((header, owned.ok_or(EtcdError::LeaseNotFound)?));
            };

            // With a predecessor, no earlier call can have won with this key.
            candidate.delete_on_drop = true;
            wait_for_change(&candidate.client, &KeyRange::single(predecessor.key), zxid).await?;
            if has_new_lease {
                candidate.client.node().sessions().touch(lease);
            }
        }
    }

    /// Takes the key back if a later call with the same lease has claimed it. If that call was
    /// cancelled, its cleanup could otherwise release the lock after this one has won.
    async fn claim_again_if_shared(&mut self) -> Result<(), Status> {
        let stat = self.client.node().local().get(self.path.as_str()).map(|znode| znode.stat());
        if stat.is_none_or(|stat| stat.pzxid <= self.claimed) {
            return Ok(());
        }

        // Without a value, the put cannot bring back a key that has been deleted in the meantime.
        let KeyValue { key, lease, .. } = self.kv.clone();
        let conditions = vec![compare_create_revision(key.clone(), 0)];
        let put = KeyRequest::Put { key, value: None, lease: Some(lease), wants_former: false };
        let txn = KeyTxn { conditions, then: vec![put], otherwise: Vec::new() };

        // The other call may have won too, so its client may rely on the key.
        self.delete_on_drop = false;
        self.client.write(txn).await.map(drop)
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        if self.delete_on_drop {
            let key = CandidateKey::new(&self.client, self.kv.key.clone());
            tokio::spawn(key.delete(self.kv.created, self.claimed).boxed());
        }
    }
}

/// The `Observe` stream, which reports each new leader and each value that a leader proclaims.
pub(super) struct Observer {
    client: EtcdClient,
    requests: RequestStream<LeaderRequest>,
    /// The range of the candidates' keys, known once the client has named the election.
    candidates: Option<KeyRange>,
    /// The watch on the current leader's key.
    leader: Option<KeyWatch>,
    /// Events on the leader's key that have not been sent yet.
    pending_events: VecDeque<Event>,
}

impl StreamingCall for Observer {
    type Request = LeaderRequest;
    type Answer = LeaderResponse;

    fn new(client: EtcdClient, requests: RequestStream<LeaderRequest>) -> Observer {
        let (candidates, leader, changes) = Default::default();
        Observer { client, requests, candidates, leader, pending_events: changes }
    }

    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            if let Some(Event { r#type, kv, .. }) = self.pending_events.pop_front() {
                if r#type != DELETE {
                    let zxid = Zxid(kv.as_ref().map_or(0, |kv| kv.mod_revision.unsigned_abs()));
                    return Ok(LeaderResponse { header: self.client.server.header(zxid), kv });
                }

                // After the deletion another candidate leads, even if this key was created again.
                (self.leader, self.pending_events) = Default::default();
            } else if let Some(leader) = &mut self.leader {
                match leader.next(KEEP_ALIVE_INTERVAL).await.ok_or(EtcdError::Stopped)? {
                    WatchUpdate::Events(changes, _) => self.pending_events.extend(changes),
                    WatchUpdate::Idle(_) => {}
                    // The next iteration looks the leader up again.
                    WatchUpdate::Compacted(_) | WatchUpdate::Denied => self.leader = None,
                }
            } else if let Some(range) = &self.candidates {
                let result = read_first_key(&self.client, first_created(range.clone())).await;
                if result.as_ref().is_err_and(|status| status.code == Code::PermissionDenied) {
                    self.client.check_reauthentication()?;
                }

                let (leader, zxid) = result?;
                let Some(leader) = leader else {
                    wait_for_change(&self.client, range, zxid).await?;
                    continue;
                };

                let key = KeyRange::single(leader.key.clone());
                let request = Default::default();
                self.leader = Some(KeyWatch::new(&self.client, request, key, zxid)?);
                let header = self.client.server.header(zxid);
                return Ok(LeaderResponse { header, kv: Some(key_value(leader)) });
            } else {
                let request = self.requests.next().await;
                let LeaderRequest { name } = request.ok_or(Status::new(Code::Ok, ""))??;
                self.candidates = Some(candidate_range(&name));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ::bytes::Bytes;

    use super::*;

    #[test]
    fn candidate_range_contains_only_keys_under_the_name() {
        let range = candidate_range(b"job");
        let is_in =
            ["job", "job/", "job/7f", "job0", "job2/1"].map(|key| range.contains(key.as_bytes()));
        assert_eq!(is_in, [false, true, true, false, false]);
        assert_eq!(Bytes::from_static(b"job/"), into_bytes(range.key));
    }
}
