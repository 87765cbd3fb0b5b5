//! Locks and elections for clients that let the server do the steps.
//!
//! Each candidate has a key with its lease, below the name. The one whose key was created first has the lock, or leads. So clients that do the
//! steps themselves compete with these.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{FutureExt, StreamExt};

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
use crate::node::{Consistency, Request};
use crate::types::{
    Data, KeyCondition, KeyFact, KeyOrder, KeyPage, KeyQuery, KeyRange, KeyReply, KeyRequest,
    KeyTxn, KeyValue, Op, Relation, SessionId, Zxid,
};
use crate::watch::Watched;

/// The TTL of the lease that a candidate gets if it has none, s.
const TTL_S: i64 = 60;
/// How often such a lease is renewed while its candidate waits.
const RENEWAL: Duration = Duration::from_secs(15);

pub(super) fn add(methods: Methods) -> Methods {
    let open = Open::ToClients;
    methods
        .unary(open, "/v3lockpb.Lock/Lock", &["/v3/lock/lock"], lock)
        .unary(open, "/v3lockpb.Lock/Unlock", &["/v3/lock/unlock"], unlock)
        .unary(open, "/v3electionpb.Election/Campaign", &["/v3/election/campaign"], campaign)
        .unary(open, "/v3electionpb.Election/Proclaim", &["/v3/election/proclaim"], proclaim)
        .unary(open, "/v3electionpb.Election/Leader", &["/v3/election/leader"], leader)
        .unary(open, "/v3electionpb.Election/Resign", &["/v3/election/resign"], resign)
        .conversation::<Observer>("/v3electionpb.Election/Observe", "/v3/election/observe")
}

async fn lock(client: EtcdClient, request: LockRequest) -> Result<LockResponse, Status> {
    let (header, own) = Candidate::win(client, &request.name, request.lease, None).await?;
    Ok(LockResponse { header, key: bytes(own.key) })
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
    let (header, own) = Candidate::win(client, &request.name, request.lease, value).await?;
    let (key, rev, lease) = (bytes(own.key), revision(own.created), own.lease.lease_number());
    let leader = Some(LeaderKey { name: request.name, key, rev, lease });
    Ok(CampaignResponse { header, leader })
}

async fn proclaim(client: EtcdClient, request: ProclaimRequest) -> Result<Done, Status> {
    let put = |leader: &LeaderKey| {
        put(&Data::new(&leader.key), &request.value, SessionId::of_lease(leader.lease))
    };
    match if_leading(&client, request.leader.as_ref(), put).await? {
        (true, done) => Ok(done),
        (false, _) => Err(Status::new(Code::FailedPrecondition, "election: not leader")),
    }
}

async fn resign(client: EtcdClient, request: ResignRequest) -> Result<Done, Status> {
    let delete = |leader: &LeaderKey| delete(Data::new(&leader.key));
    // It may have resigned before.
    if_leading(&client, request.leader.as_ref(), delete).await.map(|(_, done)| done)
}

/// Carries out a request if the key of a leader still exists. Returns whether it did.
async fn if_leading(
    client: &EtcdClient,
    leader: Option<&LeaderKey>,
    request: impl Fn(&LeaderKey) -> KeyRequest,
) -> Result<(bool, Done), Status> {
    let missing = || Status::new(Code::InvalidArgument, "\"leader\" field must be provided");
    let leader = leader.ok_or_else(missing)?;
    let conditions = vec![created(Data::new(&leader.key), leader.rev)];
    let txn = KeyTxn { conditions, then: vec![request(leader)], otherwise: Vec::new() };
    let (done, zxid) = client.write(txn).await?;
    Ok((done.succeeded, Done { header: client.server.header(zxid) }))
}

async fn leader(client: EtcdClient, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let (leader, zxid) = find(&client, first(below(&request.name))).await?;
    let nobody = || Status::new(Code::FailedPrecondition, "election: no leader");
    let kv = Some(key_value(leader.ok_or_else(nobody)?));
    Ok(LeaderResponse { header: client.server.header(zxid), kv })
}

fn created(key: Data, revision: i64) -> KeyCondition {
    let range = KeyRange::one(key);
    KeyCondition { range, relation: Relation::Equal, than: KeyFact::Created(revision) }
}

fn put(key: &Data, value: &[u8], lease: SessionId) -> KeyRequest {
    let (key, value) = (key.clone(), Some(Data::new(value)));
    // Without a lease, a leader that has left would lead for ever. So its key keeps the lease that it has.
    let lease = Some(lease).filter(|lease| !lease.is_none());
    KeyRequest::Put { key, value, lease, wants_former: false }
}

fn delete(key: Data) -> KeyRequest {
    KeyRequest::Delete { range: KeyRange::one(key), wants_former: false }
}

/// Returns the range of the candidates for a name.
fn below(name: &[u8]) -> KeyRange {
    // `0` follows `/`.
    let [key, end] = [b"/", b"0"].map(|last| Data::new(&[name, last].concat()));
    KeyRange { key, end }
}

/// Returns the query for the candidate that has the lock, or leads.
fn first(range: KeyRange) -> KeyQuery {
    KeyQuery { limit: 1, by: KeyOrder::Created, ..KeyQuery::new(range) }
}

/// Returns the first key that a query finds in the latest state, and the zxid of that state.
async fn find(client: &EtcdClient, query: KeyQuery) -> Result<(Option<KeyValue>, Zxid), Status> {
    let txn = KeyTxn::of(KeyRequest::Range(query));
    let (done, zxid) = client.read(&txn, Consistency::Linearizable, Zxid(0)).await?;
    Ok((done.replies.into_iter().find_map(found), zxid))
}

fn found(reply: KeyReply) -> Option<KeyValue> {
    match reply {
        KeyReply::Range(KeyPage { keys, .. }) => keys.into_iter().next(),
        _ => None,
    }
}

/// Waits until a key in a range changes after this zxid, or for some seconds.
async fn change(client: &EtcdClient, range: &KeyRange, after: Zxid) -> Result<(), Status> {
    let turn = client.caller().turn();
    let watched = Watched::keys(range).map_err(|wrong| status(wrong.into()))?;
    let subscription = client.node().subscribe(watched, Some(after), turn);
    let mut subscription = subscription.and_then(|it| it.of(&client.authority)).map_err(failed)?;
    subscription.next(RENEWAL).await.map(drop).ok_or(Refusal::Stopped.into())
}

/// The key of a candidate.
struct Candidate {
    client: EtcdClient,
    own: KeyValue,
    /// Whether no earlier call can have won with this key. Then it is deleted if the client leaves.
    is_unused: bool,
}

impl Candidate {
    /// Waits until the candidate is the first one for a name. Returns its key, and the head of the answer. Without a value, the key has an empty
    /// one.
    async fn win(
        client: EtcdClient,
        name: &[u8],
        lease_of: i64,
        value: Option<Data>,
    ) -> Result<(Option<ResponseHeader>, KeyValue), Status> {
        let (mut own_lease, range) = (SessionId::of_lease(lease_of), below(name));
        let has_new_lease = own_lease.is_none();
        if has_new_lease {
            own_lease = open_lease(&client, own_lease, TTL_S).await?.0;
        }
        let key = [&range.key[..], format!("{:x}", own_lease.lease_number()).as_bytes()].concat();
        let key = Data::new(&key);
        let read = KeyRequest::Range(KeyQuery::new(KeyRange::one(key.clone())));
        let enter = put(&key, value.as_deref().unwrap_or_default(), own_lease);
        // A candidate that returns keeps its place. Nobody hears of it, unless it has a new value.
        let again = value.map(|value| {
            let (range, than) = (KeyRange::one(key.clone()), KeyFact::Value(value));
            let conditions = vec![KeyCondition { range, relation: Relation::NotEqual, than }];
            let then = vec![enter.clone()];
            KeyRequest::Txn(KeyTxn { conditions, then, otherwise: Vec::new() })
        });
        let txn = KeyTxn {
            conditions: vec![created(key.clone(), 0)],
            then: vec![enter, read.clone()],
            otherwise: again.into_iter().chain([read]).collect(),
        };
        let (done, _) = client.write(txn).await?;
        let own = done.replies.into_iter().find_map(found).ok_or(Refusal::LeaseNotFound)?;
        let mut candidate = Candidate { client, own, is_unused: done.succeeded };
        loop {
            let Candidate { client, own, .. } = &candidate;
            let created = (0, revision(own.created) - 1);
            let before = KeyQuery { created, descending: true, ..first(range.clone()) };
            let (before, zxid) = find(client, before).await?;
            let Some(before) = before else {
                let (present, zxid) = find(client, KeyQuery::new(KeyRange::one(key))).await?;
                let own = present.filter(|present| present.created == own.created);
                let header = client.server.header(zxid);
                candidate.is_unused &= own.is_none();
                // Its lease may have ended meanwhile.
                return Ok((header, own.ok_or(Refusal::LeaseNotFound)?));
            };
            candidate.is_unused = true;
            change(&candidate.client, &KeyRange::one(before.key), zxid).await?;
            if has_new_lease {
                candidate.client.node().sessions().touch(own_lease);
            }
        }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        if !self.is_unused {
            return;
        }
        let (node, key) = (self.client.node().clone(), self.own.key.clone());
        let txn = KeyTxn {
            conditions: vec![created(key.clone(), revision(self.own.created))],
            then: vec![delete(key)],
            otherwise: Vec::new(),
        };
        let authority = self.client.authority.clone();
        let deleting = async move {
            let deletion = Request::new(SessionId::NONE, authority, Op::Keys(txn));
            if let Err(error) = node.submit(deletion).await {
                tracing::debug!(%error, "the key of a candidate stays until its lease ends");
            }
        };
        tokio::spawn(deleting.boxed());
    }
}

/// A client that follows who leads, and each value that a leader proclaims.
pub(super) struct Observer {
    client: EtcdClient,
    requests: CallRequests<LeaderRequest>,
    /// The candidates, once the client has said which it wants.
    candidates: Option<KeyRange>,
    /// Follows the key of the leader.
    leader: Option<KeyWatch>,
    /// The changes of this key that the client does not know yet.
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
                // Another candidate leads, even if this one has come back.
                (self.leader, self.changes) = Default::default();
            } else if let Some(leader) = &mut self.leader {
                match leader.next(RENEWAL).await.ok_or(Refusal::Stopped)? {
                    WatchNews::Events(changes, _) => self.changes.extend(changes),
                    WatchNews::Idle(_) => {}
                    // The next step reads who leads.
                    WatchNews::Compacted(_) | WatchNews::Denied => self.leader = None,
                }
            } else if let Some(range) = &self.candidates {
                let found = find(&self.client, first(range.clone())).await;
                if found.as_ref().is_err_and(|status| status.code == Code::PermissionDenied) {
                    self.client.check_reauthentication()?;
                }
                let (leader, zxid) = found?;
                let Some(leader) = leader else {
                    change(&self.client, range, zxid).await?;
                    continue;
                };
                let (key, request) = (KeyRange::one(leader.key.clone()), Default::default());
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
    fn the_candidates_for_a_name_are_below_it() {
        let range = below(b"job");
        let is_in =
            ["job", "job/", "job/7f", "job0", "job2/1"].map(|key| range.contains(key.as_bytes()));
        assert_eq!(is_in, [false, true, true, false, false]);
        assert_eq!(Bytes::from_static(b"job/"), bytes(range.key));
    }
}
