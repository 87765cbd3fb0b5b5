//! Blocking queries: a client sends the index that it has, and gets an answer when what it asks for has changed.
//!
//! The index is the zxid of a change, so it is the same on every node. A service also changes in ways that a client does not ask for,
//! such as instances without the wanted tag. So a node remembers a hash of what it has answered with an index, and answers only when
//! that differs. If it does not know an index, because another node has answered, it answers at once, which clients accept.
//!
//! A query with `?consistent` confirms the leader before it reads and after every wait, so a node
//! without a quorum responds with an error instead of stale data.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::ConsulServer;
use super::answer::{Age, ConsulError, IndexedBody};
use super::limits::CONSUL_ANSWERS_KNOWN_MAX;
use super::model::CatalogEntry;
use super::query_options::Freshness;
use super::read::{Shape, page};
use super::request::ConsulRequest;
use super::visible_instances::{Signs, VisibleInstances};
use crate::access::Right;
use crate::http_server;
use crate::node::{ClientStream, Consistency, Node, View};
use crate::services::{Follower, ServiceError, ServiceIndex};
use crate::tree::Tree;
use crate::types::{Code, Zxid, hash};

/// How long a usual read waits for the latest state before it takes that of this node.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);
/// The time between two looks for changes of all services.
const PAUSE: Duration = Duration::from_millis(200);

/// The hashes of answers, by query and index.
#[derive(Debug, Default)]
pub(super) struct Answered(Mutex<HashMap<(u64, u64), u64>>);

impl Answered {
    fn note(&self, key: u64, found: &IndexedBody) {
        let mut known = self.0.lock();
        if known.len() >= CONSUL_ANSWERS_KNOWN_MAX {
            // Each client that waits gets one answer earlier than necessary.
            known.clear();
        }
        known.insert((key, found.index), found.content);
    }

    fn content(&self, key: u64, index: u64) -> Option<u64> {
        self.0.lock().get(&(key, index)).copied()
    }
}

/// What a client has that waits for something else.
struct KnownAnswer {
    index: u64,
    /// The hash of the answer with this index, if this node knows it.
    content: Option<u64>,
}

impl KnownAnswer {
    /// Returns whether this is another answer. If this node does not know which one the client has, the same index means the same answer.
    fn differs(&mut self, found: &IndexedBody) -> bool {
        let has_same_index = found.index.max(1) == self.index;
        let content = self.content.or(has_same_index.then_some(found.content));
        self.content = content;
        content != Some(found.content)
    }
}

pub(super) struct Query<'a> {
    ask: &'a ConsulRequest,
    /// The state for a client that does not wait.
    present: Option<(Arc<Tree>, Age)>,
    known: KnownAnswer,
    /// Services by their names, or `None` for all.
    follower: Follower<Option<Arc<str>>>,
    /// When it is answered even without a change.
    deadline: Instant,
    _waiting: Option<(Arc<()>, ClientStream)>,
}

impl<'a> Query<'a> {
    /// Returns a query that is answered after a change. `pause` is the time between two looks.
    fn waiting(ask: &'a ConsulRequest, pause: Duration) -> Query<'a> {
        let node = &ask.server.node;
        let wait_ms = patience_ms(ask.question.wait_ms, node.random());
        Query {
            ask,
            present: None,
            known: KnownAnswer { index: ask.question.index.unwrap_or_default(), content: None },
            follower: Follower::new(node, ask.caller.again(), pause),
            deadline: Instant::now() + Duration::from_millis(wait_ms),
            _waiting: None,
        }
    }

    /// Returns a query that is answered after a change if its client has an index, and otherwise at once.
    async fn new(ask: &'a ConsulRequest, pause: Duration) -> Result<Query<'a>, ConsulError> {
        let (server, mut query) = (&ask.server, Query::waiting(ask, pause));
        match ask.question.index {
            None => query.present = Some(latest(&server.node, ask.question.freshness).await?),
            Some(index) => {
                query.confirm_quorum().await?;
                query.known.content = server.answered.content(ask.key(&server.node.local()), index);
                let reading = server.node.access().note_stream(&ask.caller.authority);
                query._waiting = Some((server.waiting.clone(), reading));
            }
        }
        Ok(query)
    }

    /// Returns a query that waits for changes of all services.
    pub(super) fn of_all(ask: &'a ConsulRequest) -> Result<Query<'a>, ConsulError> {
        let query = Query::waiting(ask, PAUSE);
        query.follow(None)?;
        Ok(query)
    }

    /// Waits also for changes of this service, or of all, if the client waits. Error: the client may not read or follow it.
    fn follow(&self, name: Option<Arc<str>>) -> Result<(), ConsulError> {
        let is_waiting = self.present.is_none();
        if let Some(name) = &name {
            let right = if is_waiting { Right::Follow } else { Right::Read };
            self.ask.caller.admit(&self.ask.server.node, ("", name), right)?;
        }
        if is_waiting {
            self.follower.follow(name.clone(), "", name.as_deref())?;
        }
        Ok(())
    }

    /// Waits for a later change. Returns false if the query must be answered without one.
    pub(super) async fn next_change(&self) -> Result<bool, ConsulError> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let ConsulServer { node, stop, .. } = &*self.ask.server;
        let has_changed = tokio::select! {
            biased;
            () = http_server::ends(node, stop) => false,
            news = self.follower.next(left) => {
                let news = news.transpose()?;
                news.is_some_and(|news| !news.topics.is_empty())
            }
        };

        // A node that has lost its quorum sees no changes, so silence alone proves nothing.
        self.confirm_quorum().await?;
        Ok(has_changed)
    }

    /// If the client asked for `?consistent`, waits until this node has applied every committed
    /// write. Fails without a quorum.
    async fn confirm_quorum(&self) -> Result<(), ConsulError> {
        if self.ask.question.freshness == Freshness::Consistent {
            self.ask.server.node.read(Consistency::Linearizable, Zxid(0)).await?;
        }
        Ok(())
    }

    /// Returns the answer with what was found. If the client waits and has the same, returns `None` after a change: then it may differ. Error:
    /// the login of the client has ended meanwhile.
    async fn answer(&mut self, mut found: IndexedBody) -> Result<Option<Response>, ConsulError> {
        let ConsulRequest { server, caller, .. } = self.ask;
        let (tree, age) = match self.present.take() {
            Some(present) => present,
            None => {
                if !self.known.differs(&found) {
                    if self.next_change().await? {
                        return Ok(None);
                    }
                    found.index = self.known.index;
                }
                if caller.login.has_ended(&server.node) {
                    let why = "the login has ended while the query was waiting";
                    return Err(ServiceError::because(Code::AuthFailed, why).into());
                }
                if self.ask.question.freshness == Freshness::Consistent {
                    (server.node.local(), confirmed_age(Freshness::Consistent))
                } else {
                    latest(&server.node, Freshness::Stale).await?
                }
            }
        };
        server.answered.note(self.ask.key(&tree), &found);
        Ok(Some(found.answer(age)))
    }
}

/// Answers a query about one service. If it waits, only changes of this service wake it.
pub(super) async fn service(ask: &ConsulRequest, shape: Shape) -> Result<Response, ConsulError> {
    let mut query = Query::new(ask, Duration::ZERO).await?;
    loop {
        // Consul ignores the case of names.
        let mut names = ask.server.catalogue.spelled_like(&ask.caller.authority, &ask.named);
        if names.is_empty() {
            names.push(Arc::from(&*ask.named));
        }
        for name in &names {
            query.follow(Some(name.clone()))?;
        }
        let found = of_services(ask, &names, shape).await?;
        if let Some(answer) = query.answer(found).await? {
            return Ok(answer);
        }
    }
}

/// Returns what a client asks for of the services with these names.
async fn of_services(
    ask: &ConsulRequest,
    names: &[Arc<str>],
    shape: Shape,
) -> Result<IndexedBody, ConsulError> {
    let mut services = Vec::new();
    for name in names {
        services.extend(ask.server.catalogue.service(&ask.caller.authority, "", name).await?);
    }
    let index = services.iter().map(|service| service.revision.0).max().unwrap_or_default();
    let (visibilities, zxids): (Vec<u64>, Vec<u64>) =
        services.iter().map(|service| (service.visibility, service.zxid.0)).unzip();
    let key = (ask.key_for(&visibilities), hash(&(index, zxids)));
    if let Some(found) = ask.server.answers.get(key) {
        return Ok(found);
    }
    let instances = services.iter().flat_map(|service| service.instances.iter().cloned());
    let instances: Vec<Arc<CatalogEntry>> = instances.collect();
    let make = || {
        let (content, body) = page(&ask.question, &instances, shape, &ask.server.datacenter);
        IndexedBody::new(index, Some(content), &body, ask.takes_gzip)
    };
    Ok(ask.server.answers.make(key, instances.len(), make).await)
}

/// Answers a query about all services. `sign` changes with the answer. `take` takes what the answer needs from the catalogue. It returns
/// a function that makes the answer, with a hash of what the client asked for if that is not the answer itself.
pub(super) async fn all<Make: FnOnce() -> (Option<u64>, Value)>(
    ask: &ConsulRequest,
    sign: fn(&Signs) -> u64,
    take: impl Fn(&ServiceIndex<VisibleInstances>) -> Make,
) -> Result<Response, ConsulError> {
    let mut query = Query::new(ask, PAUSE).await?;
    loop {
        query.follow(None)?;
        let seen = ask.server.catalogue.all(&ask.caller.authority, "").await;
        let index = seen.latest().0;
        let key = (ask.key_for(&seen.visibility), sign(&seen.projection.signs));
        let known = ask.server.answers.get(key);
        let known = known.ok_or_else(|| (take(&seen), seen.projection.len()));
        // Other clients need it.
        drop(seen);
        let found = match known {
            Ok(found) => found,
            Err((make, count)) => {
                let make = || {
                    let (content, body) = make();
                    IndexedBody::new(index, content, &body, ask.takes_gzip)
                };
                ask.server.answers.make(key, count, make).await
            }
        };
        if let Some(answer) = query.answer(IndexedBody { index, ..found }).await? {
            return Ok(answer);
        }
    }
}

/// Returns for how long a query waits that may wait so long: it is answered before proxies end it, which they do after a minute. A random part
/// of the time keeps clients from returning all at once.
fn patience_ms(wait_ms: u64, random: u64) -> u64 {
    wait_ms + random % (wait_ms / 16 + 1)
}

/// Returns the state for a query that does not wait.
pub(super) async fn latest(
    node: &Node,
    freshness: Freshness,
) -> Result<(Arc<Tree>, Age), ConsulError> {
    let reading = node.read(Consistency::Linearizable, Zxid(0));
    let read = match freshness {
        Freshness::Stale => None,
        Freshness::Consistent => Some(reading.await?),
        // While there is no leader, the state of this node is better than none.
        Freshness::Usual => timeout(LEADER_PATIENCE, reading).await.ok().and_then(Result::ok),
    };
    if let Some(view) = read {
        return Ok((view.tree, confirmed_age(freshness)));
    }
    let View { tree, age_ms } = node.read(Consistency::Stale, Zxid(0)).await?;
    let has_leader = node.cluster().present_leader().is_some();
    let consistency = Freshness::Stale.name();
    Ok((tree, Age { has_leader, age_ms: age_ms.unwrap_or(0), consistency }))
}

/// Returns the age of a state that the leader has confirmed during the request.
fn confirmed_age(freshness: Freshness) -> Age {
    Age { has_leader: true, age_ms: 0, consistency: freshness.name() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::POLL_ANSWERED_MS_MAX;

    fn found(index: u64, content: u64) -> IndexedBody {
        IndexedBody::new(index, Some(content), &Value::Null, false)
    }

    #[test]
    fn a_query_ends_before_proxies_give_up() {
        for random in 0..10_000 {
            assert!((50_000..58_000).contains(&patience_ms(POLL_ANSWERED_MS_MAX, random)));
            assert!((1_000..1_100).contains(&patience_ms(1_000, random)));
        }
    }

    #[test]
    fn a_client_is_answered_when_what_it_asked_for_has_changed() {
        let answered = Answered::default();
        answered.note(1, &found(7, 70));
        let waiting = |index| KnownAnswer { index, content: answered.content(1, index) };
        // The service has changed, but nothing that the client asked for.
        assert!(!waiting(7).differs(&found(9, 70)));
        assert!(waiting(7).differs(&found(9, 71)));
        // Another node has answered.
        assert!(!waiting(8).differs(&found(8, 70)));
        assert!(waiting(8).differs(&found(9, 70)));
        let mut here = waiting(8);
        assert!(!here.differs(&found(8, 70)) && !here.differs(&found(9, 70)));
        assert!(here.differs(&found(10, 72)));
        // Nothing exists, which clients know as the index 1.
        assert!(!waiting(1).differs(&found(0, 5)));
    }
}
