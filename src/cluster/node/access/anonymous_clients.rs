//! Lists the unauthenticated clients of all nodes.
//!
//! Operators need this list before they make authentication mandatory. Likewise, before they revoke
//! a grant or change a user, they need to know which clients depend on it.
//!
//! Some clients have no persistent connection. Those with a session send a request within the
//! session timeout, and the others poll within [`POLL_MS_MAX`]. A node that has been up for less
//! time than that cannot know all of its clients yet, and reports this.
//!
//! A client can also stay silent for good, like that of a Consul instance with an HTTP check. After
//! a restart, its session is all that is left of it, so it is listed as [`UNKNOWN_USER`] wherever
//! it may be affected.

mod legacy;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::access::{Access, GRANTS, Grantee, LOGINS, Right, USER_SCHEME, USERS};
use roost_core::identity::{client_address, client_display_name};
use roost_core::limits::CLIENTS_NOTED_MAX;
use roost_core::tree::Tree;
use roost_core::types::{AclId, CONSUL_KEYS, Feature, KEYS, NodeId, SessionId, ZnodePath};

use crate::node::{Node, NodeAccess};
use crate::peer::CallKind;

/// How long to wait for each member's response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest expected polling interval of a client without a session, in milliseconds. Most poll
/// every 10 to 60 s.
const POLL_MS_MAX: u64 = 90_000;

/// The minimum interval between sweeps that evict inactive clients from a full table, in
/// milliseconds.
const SWEEP_INTERVAL_MS: u64 = 10_000;

/// Stands for the user of a client that no node has heard from since it started.
const UNKNOWN_USER: &str = "unknown user";

/// The znodes under which clients keep configuration, which they can read without a session.
const KEY_STORES: [&str; 3] = [CONSUL_KEYS, KEYS, "/nacos"];

/// Tracks the clients that have no persistent connection.
#[derive(Default)]
pub(crate) struct AnonymousClients {
    known: Mutex<KnownClients>,
    /// When the node started, in milliseconds. Set only if it already belonged to a cluster, and so
    /// may have had clients.
    restarted_ms: Option<u64>,
}

impl AnonymousClients {
    pub(super) fn new(restarted_ms: Option<u64>) -> AnonymousClients {
        AnonymousClients { known: Mutex::default(), restarted_ms }
    }
}

#[derive(Default)]
struct KnownClients {
    /// The identities used by each session's latest request. Closed sessions are removed once too
    /// many have accumulated.
    sessions: HashMap<SessionId, Arc<[AclId]>>,
    /// Clients that read without a session, keyed by their identities.
    readers: HashMap<Arc<[AclId]>, ReadingClient>,

    /// When inactive readers were last evicted.
    swept_ms: u64,
}

#[derive(Default)]
struct ReadingClient {
    /// The number of streams that the client has open.
    streams: usize,
    /// For a polling client, the time by which it must poll again to count as active.
    poll_deadline_ms: u64,
}

impl ReadingClient {
    fn is_active(&self, now_ms: u64) -> bool {
        self.streams > 0 || self.poll_deadline_ms > now_ms
    }
}

/// A guard that counts a client as active while it reads a stream.
pub struct ClientStream {
    node: Node,
    authority: Arc<[AclId]>,
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let now_ms = self.node.now_ms();
        let mut known = self.node.inner.access.anonymous_clients.known.lock();
        if let Some(reader) = known.readers.get_mut(&self.authority) {
            reader.streams -= 1;
            if !reader.is_active(now_ms) {
                known.readers.remove(&self.authority);
            }
        }
    }
}

/// A client that has not authenticated, or that a proposed access change would affect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnonymousClient {
    /// The client's session, or [`SessionId::NONE`] if it only reads.
    pub session: SessionId,
    /// The client's IP address.
    pub address: String,
    /// The user name, if the client is authenticated and is listed because of a proposed change.
    /// `unknown user` if no node has heard from the client since it started.
    pub user: Option<String>,
    /// The paths of the client's registrations and other ephemeral znodes.
    pub ephemerals: Vec<String>,
    /// Whether the client would lose its ephemeral znodes, or all read access, if authentication
    /// were required under the current grants.
    pub is_at_risk: bool,
}

/// A proposed change to a user or a grant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AccessChange {
    /// The path of the user's or grant's znode.
    pub path: String,
    /// The new contents of the znode, or `None` to delete it.
    pub data: Option<Vec<u8>>,
}

/// Returns the access rules that would apply after `change`, assuming that authentication is
/// required.
fn access_after(change: Option<&AccessChange>, root: &Tree) -> Access {
    let access = root.access().with_change(LOGINS, Some(br#"{"required":true}"#), root.zxid());
    match change {
        Some(AccessChange { path, data }) => access.with_change(path, data.as_deref(), root.zxid()),
        None => access,
    }
}

/// Returns the least right that the owner of the ephemeral znode at `path` must have.
fn registration_right(root: &Tree, path: &str) -> Right {
    if root.ephemeral_right(path) == Right::Follow { Right::Follow } else { Right::Register }
}

/// Returns whether a client would lose something that it uses: its credentials, a registration or,
/// if it registers nothing, read access. `before` is `None` if everything was permitted until now.
fn would_lose_access<'a>(
    root: &Tree,
    before: Option<&Access>,
    after: &Access,
    authority: &[AclId],
    ephemerals: impl Iterator<Item = &'a ZnodePath>,
) -> bool {
    let may_register = |access: &Access, path: &str| {
        access.find_grant(authority, path, registration_right(root, path)).is_some()
            || (access.may_by_name(authority, path, Right::Register)
                && root.is_key_registration(path))
    };
    let loses = |path: &ZnodePath| {
        before.is_none_or(|before| may_register(before, path.as_str()))
            && !may_register(after, path.as_str())
    };

    let mut ephemerals = ephemerals.peekable();
    match before {
        Some(before)
            if before.is_authenticated(authority) && !after.is_authenticated(authority) =>
        {
            true
        }

        // A client with registrations is judged by those alone.
        _ if ephemerals.peek().is_some() => ephemerals.any(loses),
        Some(before) => before.grants_for(authority).any(|(_, grant)| {
            // A grant for a path that does not exist cannot be in use.
            let is_used = root.pattern_candidates(&grant.pattern).next().is_some();
            is_used && !after.covers(authority, &grant.pattern, Right::Read)
        }),
        None => after.grants_for(authority).next().is_none(),
    }
}

/// Returns the identities that `change` can take something from, each as a client's authority.
fn affected_authorities(change: &AccessChange, access: &Access) -> Vec<Vec<AclId>> {
    let name_under = |folder: &str| change.path.strip_prefix(folder)?.strip_prefix('/');
    let as_user = |name: &str| vec![AclId::new(USER_SCHEME, name)];
    if let Some(name) = name_under(USERS) {
        return vec![as_user(name)];
    }

    let grants = access.grants().filter(|(name, _)| name_under(GRANTS) == Some(*name));
    let mut authorities = Vec::new();
    for grantee in grants.flat_map(|(_, grant)| &grant.to) {
        match grantee {
            Grantee::Anyone => authorities.push(Vec::new()),
            Grantee::User(name) => authorities.push(as_user(name)),
            Grantee::Certificate(subject) => authorities.push(vec![AclId::new("x509", subject)]),
            Grantee::Group(group) => {
                let members = access.users().filter(|(_, user)| user.groups.contains(group));
                authorities.extend(members.map(|(name, _)| as_user(name)));
            }
        }
    }
    authorities
}

/// Lists the sessions that no node knows the client of, and whose client may be anonymous or may be
/// affected by `change`. Sessions that a connection owns are left out, because their clients
/// reconnect.
fn unidentified_clients<'a>(
    root: &'a Tree,
    identified: &'a BTreeSet<SessionId>,
    change: Option<&AccessChange>,
) -> impl Iterator<Item = AnonymousClient> + use<'a> {
    let before = access_after(None, root);
    let after = access_after(change, root);
    let affected = change.map(|change| affected_authorities(change, &before));

    root.sessions().filter_map(move |(session, record)| {
        if record.owner().is_some() || identified.contains(&session) {
            return None;
        }

        let may_own = |authority: &[AclId]| {
            let mut paths = record.ephemerals().map(ZnodePath::as_str);
            paths.any(|path| root.may(authority, path, registration_right(root, path)))
        };
        let is_at_risk = match &affected {
            None => would_lose_access(root, None, &after, &[], record.ephemerals()),
            Some(affected) => affected.iter().any(|authority| {
                may_own(authority)
                    && would_lose_access(
                        root,
                        Some(&before),
                        &after,
                        authority,
                        record.ephemerals(),
                    )
            }),
        };

        let is_listed = may_own(&[]) || (is_at_risk && affected.is_some());
        is_listed.then(|| AnonymousClient {
            session,
            address: record.source().map(|address| address.to_string()).unwrap_or_default(),
            user: Some(UNKNOWN_USER.to_owned()),
            ephemerals: record.ephemerals().map(ToString::to_string).collect(),
            is_at_risk,
        })
    })
}

/// The session, address and user name of a client that a change would affect.
pub(crate) type Dependent = (SessionId, String, String);

/// The anonymous clients of the whole cluster, and the authenticated clients that a change would
/// affect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllAnonymousClients {
    /// The clients, ordered by session.
    pub all: Vec<AnonymousClient>,
    /// Whether the list is truncated because a node has more than [`CLIENTS_NOTED_MAX`] clients.
    pub more: bool,
    /// Nodes that did not respond, or that do not know all of their clients yet.
    pub unknown: Vec<NodeId>,
}

/// One node's anonymous clients: those with a session, and the addresses of those without.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct LocalAnonymousClients {
    all: Vec<(SessionId, String)>,
    readers: Vec<String>,
    more: bool,
}

/// What one node knows about its clients.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClientReport {
    /// Whether the node has been up long enough to have heard from all clients that send requests.
    is_complete: bool,
    anonymous: LocalAnonymousClients,
    dependents: Vec<Dependent>,
    /// The sessions that no connection owns, and whose clients the node has heard from.
    sessions: Vec<SessionId>,
}

impl NodeAccess<'_> {
    /// Records the identities behind a session heartbeat, for clients without a persistent
    /// connection.
    pub fn record_client(self, session: SessionId, authority: &[AclId]) {
        let mut known = self.node.inner.access.anonymous_clients.known.lock();
        if known.sessions.get(&session).is_some_and(|known| **known == *authority) {
            return;
        }

        let root = self.node.local();
        if known.sessions.len() > root.session_count() + CLIENTS_NOTED_MAX {
            known.sessions.retain(|session, _| root.session(*session).is_some());
        }
        known.sessions.insert(session, Arc::from(authority));
    }

    /// Returns the identities with which `session` was last [used](Self::record_client) here.
    pub(super) fn last_authority(self, session: SessionId) -> Option<Arc<[AclId]>> {
        self.node.inner.access.anonymous_clients.known.lock().sessions.get(&session).cloned()
    }

    /// Records that a client is reading a stream, until the returned guard is dropped.
    pub fn track_stream(self, authority: &[AclId]) -> ClientStream {
        let authority: Arc<[AclId]> = Arc::from(authority);
        let mut known = self.node.inner.access.anonymous_clients.known.lock();
        known.readers.entry(authority.clone()).or_default().streams += 1;
        ClientStream { node: self.node.clone(), authority }
    }

    /// Records a request from a polling client.
    pub fn record_poll(self, authority: &[AclId]) {
        let now_ms = self.node.now_ms();
        let poll_deadline_ms = now_ms + POLL_MS_MAX;

        let mut known = self.node.inner.access.anonymous_clients.known.lock();
        if let Some(reader) = known.readers.get_mut(authority) {
            reader.poll_deadline_ms = poll_deadline_ms;
            return;
        }

        let is_full = known.readers.len() > CLIENTS_NOTED_MAX;
        if is_full && now_ms >= known.swept_ms + SWEEP_INTERVAL_MS {
            known.swept_ms = now_ms;
            known.readers.retain(|_, reader| reader.is_active(now_ms));
        }
        if known.readers.len() <= CLIENTS_NOTED_MAX {
            known
                .readers
                .insert(Arc::from(authority), ReadingClient { streams: 0, poll_deadline_ms });
        }
    }

    /// Returns how long a node must run before it has heard from all of its clients, in
    /// milliseconds.
    pub fn silence_ms_max(self) -> u64 {
        let root = self.node.local();
        let timeouts_ms = root.sessions().map(|(_, session)| u64::from(session.timeout_ms()));
        timeouts_ms.max().unwrap_or(0).max(POLL_MS_MAX)
    }

    /// Fails if this node has not been up long enough to have heard from all of its clients.
    pub(crate) fn check_clients_known(self) -> Result<(), String> {
        // A cluster without sessions, keys or authentication is new, and need not wait.
        let root = self.node.local();
        let is_used = root.session_count() > 0
            || root.access().are_logins_required()
            || KEY_STORES.iter().any(|store| root.get(store).is_some());
        let restarted_ms = self.node.inner.access.anonymous_clients.restarted_ms;
        let restarted_ms = restarted_ms.filter(|_| is_used);

        let is_early = |ms: u64| self.node.now_ms() < ms + self.silence_ms_max();
        if restarted_ms.is_some_and(is_early) {
            Err("this node has just started and has not seen all of its clients yet".into())
        } else {
            Ok(())
        }
    }

    /// Collects the anonymous clients from all members, along with the authenticated clients that
    /// `change` would affect.
    ///
    /// If there is a `change`, the grants after it determine whether an anonymous client is at
    /// risk. Costs one call per member.
    pub async fn anonymous_clients(self, change: Option<&AccessChange>) -> AllAnonymousClients {
        let has_reports = self.node.local().has(Feature::ClientReports);
        let reports = if has_reports {
            let local = Some(self.local_client_report(change));
            self.node.query_members(CallKind::ClientReport, &change, QUERY_TIMEOUT, local).await
        } else {
            legacy::client_reports(self, change).await
        };

        let mut found = Vec::new();
        let mut identified = BTreeSet::new();
        let mut has_more = false;
        let mut unknown = BTreeSet::new();
        for (id, report) in reports {
            if !report.as_ref().is_some_and(|report| report.is_complete) {
                unknown.insert(id);
            }
            let Some(ClientReport { anonymous, dependents, sessions, .. }) = report else {
                continue;
            };

            // The dependents have no `more` flag, so assume that a full list was cut off.
            let LocalAnonymousClients { all, readers, more } = anonymous;
            has_more |= more || dependents.len() >= CLIENTS_NOTED_MAX;
            identified.extend(sessions);

            found.extend(all.into_iter().map(|(session, address)| (session, address, None)));
            found.extend(readers.into_iter().map(|address| (SessionId::NONE, address, None)));
            let dependents = dependents.into_iter();
            found.extend(dependents.map(|(session, address, user)| (session, address, Some(user))));
        }

        let root = self.node.local();
        let before = access_after(None, &root);
        let after = access_after(change, &root);

        // Without a change, compare the current grants with a state in which everything is
        // permitted.
        let before = change.map(|_| &before);
        let mut all = merge_clients(&root, found, |session| {
            would_lose_access(&root, before, &after, &[], root.ephemerals(session))
        });

        if has_reports {
            let mut unidentified = unidentified_clients(&root, &identified, change);
            all.extend(unidentified.by_ref().take(CLIENTS_NOTED_MAX));
            has_more |= unidentified.next().is_some();
            all.sort_by_key(|client| (client.session.is_none(), client.session));
        }
        AllAnonymousClients { all, more: has_more, unknown: unknown.into_iter().collect() }
    }

    /// Returns what this node knows about its clients, and about those that `change` would affect.
    pub(crate) fn local_client_report(self, change: Option<&AccessChange>) -> ClientReport {
        let root = self.node.local();
        let sessions = self.local_clients(&root).into_iter().map(|(session, _)| session);
        let is_unowned = |id: &SessionId| root.session(*id).is_some_and(|it| it.owner().is_none());

        ClientReport {
            is_complete: self.check_clients_known().is_ok(),
            sessions: sessions.filter(is_unowned).collect(),
            anonymous: self.local_anonymous_clients(),
            dependents: change.map(|change| self.local_dependents(change)).unwrap_or_default(),
        }
    }

    /// Returns this node's clients, sorted by session. Read-only clients have `SessionId::NONE`.
    fn local_clients(self, root: &Tree) -> Vec<(SessionId, Arc<[AclId]>)> {
        let now_ms = self.node.now_ms();
        let mut clients: Vec<(SessionId, Arc<[AclId]>)> = {
            let known = self.node.inner.access.anonymous_clients.known.lock();
            let readers = known.readers.iter().filter(|(_, reader)| reader.is_active(now_ms));
            let readers = readers.map(|(authority, _)| (SessionId::NONE, authority.clone()));
            let sessions =
                known.sessions.iter().map(|(session, authority)| (*session, authority.clone()));
            readers.chain(sessions).collect()
        };

        clients.extend(self.node.inner.applier.subscribers.channel_clients());
        clients.retain(|(session, _)| session.is_none() || root.session(*session).is_some());

        // Sort, so that a truncated list contains the same clients every time.
        clients.sort_unstable();
        clients
    }

    /// Returns this node's authenticated clients that `change` would affect.
    pub(crate) fn local_dependents(self, change: &AccessChange) -> Vec<Dependent> {
        let root = self.node.local();
        let before = access_after(None, &root);
        let after = access_after(Some(change), &root);

        let clients = self.local_clients(&root).into_iter().filter(|(session, authority)| {
            let ephemerals = root.ephemerals(*session);
            before.is_authenticated(authority)
                && would_lose_access(&root, Some(&before), &after, authority, ephemerals)
        });

        let dependent = |(session, authority): (SessionId, Arc<[AclId]>)| {
            (session, client_address(&authority).to_owned(), client_display_name(&authority))
        };
        clients.map(dependent).take(CLIENTS_NOTED_MAX).collect()
    }

    /// Returns this node's unauthenticated clients.
    pub(crate) fn local_anonymous_clients(self) -> LocalAnonymousClients {
        let root = self.node.local();
        let mut all = Vec::new();
        let mut readers = BTreeSet::new();
        for (session, authority) in self.local_clients(&root) {
            if root.access().is_authenticated(&authority) {
                continue;
            }
            let address = client_address(&authority).to_owned();
            if session.is_none() {
                readers.insert(address);
            } else {
                all.push((session, address));
            }
        }

        // Once the table of readers is full, further readers are not tracked at all.
        let tracked = self.node.inner.access.anonymous_clients.known.lock().readers.len();
        let more = all.len().max(tracked) > CLIENTS_NOTED_MAX;
        all.truncate(CLIENTS_NOTED_MAX);
        let readers = readers.into_iter().take(CLIENTS_NOTED_MAX).collect();
        LocalAnonymousClients { all, readers, more }
    }
}

/// Deduplicates the `found` clients (session, address and user) and builds the final list.
/// Duplicates occur because a session can move between nodes, and because most clients with a
/// session also read without it.
fn merge_clients(
    root: &Tree,
    found: Vec<(SessionId, String, Option<String>)>,
    is_harmed: impl Fn(SessionId) -> bool,
) -> Vec<AnonymousClient> {
    let mut sessions = BTreeMap::new();
    let mut readers = BTreeSet::new();
    for (session, address, user) in found {
        if session.is_none() {
            readers.insert((address, user));
        } else if root.session(session).is_some() {
            sessions.insert(session, (address, user));
        }
    }

    let known: BTreeSet<_> = sessions.values().cloned().collect();
    let readers = readers.difference(&known).map(|client| (SessionId::NONE, client.clone()));
    let all = sessions.into_iter().chain(readers);
    let clients = all.map(|(session, (address, user))| {
        let ephemerals = root.ephemerals(session).map(ToString::to_string).collect();
        let is_at_risk = user.is_some() || is_harmed(session);
        AnonymousClient { session, address, user, ephemerals, is_at_risk }
    });
    clients.collect()
}

#[cfg(test)]
mod tests {
    use roost_core::identity::superuser;
    use roost_core::types::{CreateMode, Data, Op, Reply, Txn};

    use super::*;
    use crate::node::testing::path;

    #[tokio::test]
    async fn silent_client_is_listed_wherever_it_may_be_affected() {
        let node = Node::in_memory().await;
        let open = Op::OpenSession { timeout_ms: 600_000, password: [1; 16], owner: None };
        let opened = node.submit(Txn::new(SessionId::NONE, vec![superuser()], open)).await;
        let Ok(Reply::Session { session, .. }) = opened.unwrap().result else { panic!() };

        let write = async |session, at: &str, data: &str, mode| {
            let data = Some(Data::new(data.as_bytes()));
            let ops = node.local().create_ops(&path(at), data, mode);
            let txn = Txn::new(session, vec![superuser()], Op::Multi(ops));
            node.submit(txn).await.unwrap().result.unwrap();
        };
        let listed = async |without: Option<String>| {
            let change = without.map(|path| AccessChange { path, data: None });
            let clients = node.access().anonymous_clients(change.as_ref()).await.all;
            Vec::from_iter(clients.into_iter().map(|client| (client.user, client.is_at_risk)))
        };
        let unknown = [(Some(UNKNOWN_USER.to_owned()), true)];

        write(session, "/services/web/providers/a", "", CreateMode::Ephemeral).await;
        assert_eq!(listed(None).await, unknown, "it may be anonymous");

        let persistent = CreateMode::Persistent;
        for name in ["web", "db"] {
            let grant = format!(
                r#"{{"may":"register","pattern":"/services/{name}/**","to":["user:{name}"]}}"#
            );
            write(SessionId::NONE, &format!("{USERS}/{name}"), "{}", persistent).await;
            write(SessionId::NONE, &format!("{GRANTS}/{name}"), &grant, persistent).await;
        }
        write(SessionId::NONE, LOGINS, r#"{"required":true}"#, persistent).await;

        assert_eq!(listed(None).await, []);
        for folder in [USERS, GRANTS] {
            assert_eq!(listed(Some(format!("{folder}/web"))).await, unknown, "{folder}");
            assert_eq!(listed(Some(format!("{folder}/db"))).await, [], "{folder}");
        }

        node.access().record_client(session, &[superuser()]);
        assert_eq!(listed(Some(format!("{USERS}/web"))).await, []);
        node.stop().await;
    }

    #[tokio::test]
    async fn truncated_list_is_flagged() {
        let node = Node::in_memory().await;
        let reader =
            |index: usize| node.access().track_stream(&[AclId::new("ip", &index.to_string())]);
        let mut readers: Vec<_> = (0..=CLIENTS_NOTED_MAX).map(reader).collect();
        assert!(node.access().local_anonymous_clients().more);
        assert!(
            node.access().local_clients(&node.local()).is_sorted(),
            "the same clients are omitted each time"
        );

        readers.pop();
        assert!(!node.access().local_anonymous_clients().more);
        node.stop().await;
    }
}
