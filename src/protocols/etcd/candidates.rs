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
    Data, KeyCondition, KeyFact, KeyOrder, KeyPage, KeyQuery, KeyRange, KeyReply, KeyRequest,
    KeyTxn, KeyValue, Op, Relation, SessionId, Txn, Zxid,
};
use roost_core::watch::Watched;

use super::calls::{CallRequests, EtcdClient, Methods, Open, StreamingCall};
use super::error::{Refusal, failed, status};
use super::events::{DELETE, KeyWatch, WatchNews};
use super::kv::{bytes, key_value};
use super::lease::open_lease;
use super::messages::{
    CampaignRequest, CampaignResponse, Done, Event, LeaderKey, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, ProclaimRequest, ResignRequest, ResponseHeader, UnlockRequest,
};
use super::revision;
use crate::http_server::grpc::{Code, Status};

/// The TTL of the lease that is granted to a candidate without one, in seconds.
const TTL_S: i64 = 60;
/// How often that lease is renewed while the candidate waits.
const RENEWAL: Duration = Duration::from_secs(15);

pub(super) fn add(methods: Methods) -> Methods {
    let policy = Open::ToClients;
    methods
        .unary(policy, "/v3lockpb.Lock/Lock", &["/v3/lock/lock"], lock)
        .unary(policy, "/v3lockpb.Lock/Unlock", &["/v3/lock/unlock"], unlock)
        .unary(policy, "/v3electionpb.Election/Campaign", &["/v3/election/campaign"], campaign)
        .unary(policy, "/v3electionpb.Election/Proclaim", &["/v3/election/proclaim"], proclaim)
        .unary(policy, "/v3electionpb.Election/Leader", &["/v3/election/leader"], leader)
        .unary(policy, "/v3electionpb.Election/Resign", &["/v3/election/resign"], resign)
        .conversation::<Observer>("/v3electionpb.Election/Observe", "/v3/election/observe")
}

async fn lock(client: EtcdClient, request: LockRequest) -> Result<LockResponse, Status> {
    let (header, owner) = Candidate::win(client, &request.name, request.lease, None).await?;
    Ok(LockResponse { header, key: bytes(owner.key) })
}

async fn unlock(client: EtcdClient, request: UnlockRequest) -> Result<Done, Status> {
    let (_, zxid) = client.write(KeyTxn::of(delete(Data::new(&request.key)))).await?;
    Ok(Done { header: client.server.header(zxid) })
}

async fn campaign(
    client: EtcdClient,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let value = Some(Data::new(&request.value));
    let (header, owner) = Candidate::win(client, &request.name, request.lease, value).await?;
    let key = bytes(owner.key);
    let rev = revision(owner.created);
    let lease = owner.lease.lease_number();
    let leader = Some(LeaderKey { name: request.name, key, rev, lease });
    Ok(CampaignResponse { header, leader })
}

async fn proclaim(client: EtcdClient, request: ProclaimRequest) -> Result<Done, Status> {
    let update = |leader: &LeaderKey| {
        put(&Data::new(&leader.key), &request.value, SessionId::of_lease(leader.lease))
    };

    let (is_leader, response) = if_leading(&client, request.leader.as_ref(), update).await?;
    if !is_leader {
        return Err(Status::new(Code::FailedPrecondition, "election: not leader"));
    }
    Ok(response)
}

async fn resign(client: EtcdClient, request: ResignRequest) -> Result<Done, Status> {
    let delete_key = |leader: &LeaderKey| delete(Data::new(&leader.key));

    // A missing key is not an error, because the leader may have resigned already.
    let (_, response) = if_leading(&client, request.leader.as_ref(), delete_key).await?;
    Ok(response)
}

/// Executes `request` only if the key of `leader` still exists. Returns whether it was executed,
/// and the response.
async fn if_leading(
    client: &EtcdClient,
    leader: Option<&LeaderKey>,
    request: impl Fn(&LeaderKey) -> KeyRequest,
) -> Result<(bool, Done), Status> {
    let missing = || Status::new(Code::InvalidArgument, "\"leader\" field must be provided");
    let leader = leader.ok_or_else(missing)?;

    let conditions = vec![created(Data::new(&leader.key), leader.rev)];
    let txn = KeyTxn { conditions, then: vec![request(leader)], otherwise: Vec::new() };
    let (result, zxid) = client.write(txn).await?;
    Ok((result.succeeded, Done { header: client.server.header(zxid) }))
}

async fn leader(client: EtcdClient, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let (leader, zxid) = find(&client, first(below(&request.name))).await?;
    let no_leader = || Status::new(Code::FailedPrecondition, "election: no leader");
    let kv = Some(key_value(leader.ok_or_else(no_leader)?));
    Ok(LeaderResponse { header: client.server.header(zxid), kv })
}

/// Returns the comparison that `key` has the create revision `revision`.
fn created(key: Data, revision: i64) -> KeyCondition {
    let range = KeyRange::one(key);
    KeyCondition { range, relation: Relation::Equal, than: KeyFact::Created(revision) }
}

fn put(key: &Data, value: &[u8], lease: SessionId) -> KeyRequest {
    let key = key.clone();
    let value = Some(Data::new(value));
    // If the request has no lease, keep the key's current one. Otherwise a leader that crashed
    // would lead forever.
    let lease = Some(lease).filter(|lease| !lease.is_none());
    KeyRequest::Put { key, value, lease, wants_former: false }
}

fn delete(key: Data) -> KeyRequest {
    KeyRequest::Delete { range: KeyRange::one(key), wants_former: false }
}

/// Returns the range of all keys with the prefix `name/`.
fn below(name: &[u8]) -> KeyRange {
    // `0` is the byte after `/`.
    let [key, end] = [b"/", b"0"].map(|last| Data::new(&[name, last].concat()));
    KeyRange { key, end }
}

/// Returns the query for the oldest key in `range`: the lock holder or leader.
fn first(range: KeyRange) -> KeyQuery {
    KeyQuery { limit: 1, by: KeyOrder::Created, ..KeyQuery::new(range) }
}

/// Runs `query` as a linearizable read. Returns the first key, and the zxid of the state that was
/// read.
async fn find(client: &EtcdClient, query: KeyQuery) -> Result<(Option<KeyValue>, Zxid), Status> {
    let txn = KeyTxn::of(KeyRequest::Range(query));
    let (result, zxid) = client.read(&txn, Consistency::Linearizable, Zxid(0)).await?;
    Ok((result.replies.into_iter().find_map(found), zxid))
}

fn found(reply: KeyReply) -> Option<KeyValue> {
    match reply {
        KeyReply::Range(KeyPage { keys, .. }) => keys.into_iter().next(),
        _ => None,
    }
}

/// Waits until a key in `range` changes after the zxid `after`, but at most for
/// `KEEP_ALIVE_INTERVAL`.
async fn change(client: &EtcdClient, range: &KeyRange, after: Zxid) -> Result<(), Status> {
    let turn = client.caller().turn();
    let watched = Watched::keys(range).map_err(|err| status(err.into()))?;
    let subscription = client.node().subscribe(watched, Some(after), turn);
    let mut subscription =
        subscription.and_then(|sub| sub.of(&client.authority)).map_err(failed)?;
    subscription.next(RENEWAL).await.map(drop).ok_or(Refusal::Stopped.into())
}

/// A candidate that is waiting for a lock or for leadership.
struct Candidate {
    client: EtcdClient,
    own: KeyValue,
    /// Whether to delete the key if the call is cancelled. This is false if an earlier call may
    /// already have won with the same key.
    is_unused: bool,
}

impl Candidate {
    /// Enters as a candidate for `name`, and waits until no older candidate is left. Returns the
    /// response header and the candidate's key.
    ///
    /// A `lease_id` of 0 grants a new lease. A new key without a `value` gets an empty one.
    async fn win(
        client: EtcdClient,
        name: &[u8],
        lease_id: i64,
        value: Option<Data>,
    ) -> Result<(Option<ResponseHeader>, KeyValue), Status> {
        let mut lease = SessionId::of_lease(lease_id);
        let range = below(name);
        let has_new_lease = lease.is_none();
        if has_new_lease {
            lease = open_lease(&client, lease, TTL_S).await?.0;
        }

        // Create the key unless it exists, and read it back.
        let key = [&range.key[..], format!("{:x}", lease.lease_number()).as_bytes()].concat();
        let key = Data::new(&key);
        let read = KeyRequest::Range(KeyQuery::new(KeyRange::one(key.clone())));
        let put_key = put(&key, value.as_deref().unwrap_or_default(), lease);
        // A returning candidate keeps its position. Its key is rewritten only if the value differs,
        // so watchers see no spurious event.
        let update = value.map(|value| {
            let range = KeyRange::one(key.clone());
            let than = KeyFact::Value(value);
            let conditions = vec![KeyCondition { range, relation: Relation::NotEqual, than }];
            let then = vec![put_key.clone()];
            KeyRequest::Txn(KeyTxn { conditions, then, otherwise: Vec::new() })
        });
        let txn = KeyTxn {
            conditions: vec![created(key.clone(), 0)],
            then: vec![put_key, read.clone()],
            otherwise: update.into_iter().chain([read]).collect(),
        };

        let (result, _) = client.write(txn).await?;
        let kv = result.replies.into_iter().find_map(found).ok_or(Refusal::LeaseNotFound)?;
        let mut candidate = Candidate { client, own: kv, is_unused: result.succeeded };

        // Wait for the next older candidate to leave, until there is none.
        loop {
            let Candidate { client, own: kv, .. } = &candidate;
            let older = (0, revision(kv.created) - 1);
            let query = KeyQuery { created: older, descending: true, ..first(range.clone()) };
            let (predecessor, zxid) = find(client, query).await?;

            let Some(predecessor) = predecessor else {
                // Confirm that the key still exists, because its lease may have expired meanwhile.
                let (current, zxid) = find(client, KeyQuery::new(KeyRange::one(key))).await?;
                let owned = current.filter(|current| current.created == kv.created);
                let header = client.server.header(zxid);
                candidate.is_unused &= owned.is_none();
                return Ok((header, owned.ok_or(Refusal::LeaseNotFound)?));
            };

            // With a predecessor, no earlier call can have won with this key.
            candidate.is_unused = true;
            change(&candidate.client, &KeyRange::one(predecessor.key), zxid).await?;
            if has_new_lease {
                candidate.client.node().sessions().touch(lease);
            }
        }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        if !self.is_unused {
            return;
        }

        let node = self.client.node().clone();
        let key = self.own.key.clone();
        let txn = KeyTxn {
            conditions: vec![created(key.clone(), revision(self.own.created))],
            then: vec![delete(key)],
            otherwise: Vec::new(),
        };

        let authority = self.client.authority.clone();
        let task = async move {
            let deletion = Txn::new(SessionId::NONE, authority, Op::Keys(txn));
            if let Err(error) = node.submit(deletion).await {
                tracing::debug!(%error, "the key of a candidate stays until its lease ends");
            }
        };
        tokio::spawn(task.boxed());
    }
}

/// The `Observe` stream, which reports each new leader and each value that a leader proclaims.
pub(super) struct Observer {
    client: EtcdClient,
    requests: CallRequests<LeaderRequest>,
    /// The range of the candidates' keys, known once the client has named the election.
    candidates: Option<KeyRange>,
    /// The watch on the current leader's key.
    leader: Option<KeyWatch>,
    /// Events on the leader's key that have not been sent yet.
    changes: VecDeque<Event>,
}

impl StreamingCall for Observer {
    type Request = LeaderRequest;
    type Answer = LeaderResponse;

    fn new(client: EtcdClient, requests: CallRequests<LeaderRequest>) -> Observer {
        let (candidates, leader, changes) = Default::default();
        Observer { client, requests, candidates, leader, changes }
    }

    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            if let Some(Event { r#type, kv, .. }) = self.changes.pop_front() {
                if r#type != DELETE {
                    let zxid = Zxid(kv.as_ref().map_or(0, |kv| kv.mod_revision.unsigned_abs()));
                    return Ok(LeaderResponse { header: self.client.server.header(zxid), kv });
                }

                // After the deletion another candidate leads, even if this key was created again.
                (self.leader, self.changes) = Default::default();
            } else if let Some(leader) = &mut self.leader {
                match leader.next(RENEWAL).await.ok_or(Refusal::Stopped)? {
                    WatchNews::Events(changes, _) => self.changes.extend(changes),
                    WatchNews::Idle(_) => {}
                    // The next iteration looks the leader up again.
                    WatchNews::Compacted(_) | WatchNews::Denied => self.leader = None,
                }
            } else if let Some(range) = &self.candidates {
                let result = find(&self.client, first(range.clone())).await;
                if result.as_ref().is_err_and(|status| status.code == Code::PermissionDenied) {
                    self.client.check_reauthentication()?;
                }

                let (leader, zxid) = result?;
                let Some(leader) = leader else {
                    change(&self.client, range, zxid).await?;
                    continue;
                };

                let key = KeyRange::one(leader.key.clone());
                let request = Default::default();
                self.leader = Some(KeyWatch::new(&self.client, request, key, zxid)?);
                let header = self.client.server.header(zxid);
                return Ok(LeaderResponse { header, kv: Some(key_value(leader)) });
            } else {
                let request = self.requests.next().await;
                let LeaderRequest { name } = request.ok_or(Status::new(Code::Ok, ""))??;
                self.candidates = Some(below(&name));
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
        let range = below(b"job");
        let is_in =
            ["job", "job/", "job/7f", "job0", "job2/1"].map(|key| range.contains(key.as_bytes()));
        assert_eq!(is_in, [false, true, true, false, false]);
        assert_eq!(Bytes::from_static(b"job/"), bytes(range.key));
    }
}
