use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::FOLLOWERS_MAX;
use crate::node::NodeWatching;
use crate::node::apply::subscribers::concerned_at;
use crate::peer::CallKind;
use crate::policy::Pattern;
use crate::types::{Event, EventKind, Feature, NodeId, SessionId, Stat, ZnodePath, Zxid};
use crate::watch::{Change, Filter, Hub, ServiceName, WatchMode, Watched};

const ASK_PATIENCE: Duration = Duration::from_secs(1);

/// A client that follows a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    /// The node that it is connected to.
    pub node: NodeId,
    /// The session of a ZooKeeper client with a watch; `None` for a stream.
    pub session: Option<SessionId>,
    /// It has all changes up to this zxid, and maybe later ones.
    pub upto: Zxid,
    /// The IP address of the client of a stream, if it is known. Earlier versions do not expect it in [`CallKind::Followers`].
    #[serde(skip)]
    pub address: Option<String>,
}

/// All known followers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Followers {
    /// By node; streams first.
    pub all: Vec<Follower>,
    /// Whether a node has more than [`FOLLOWERS_MAX`].
    pub more: bool,
    /// Nodes that have not answered.
    pub unknown: Vec<NodeId>,
}

/// What a node answers to [`CallKind::Watchers`]: its followers with their addresses, and whether it has more.
type FollowersAnswer = (Vec<(Follower, Option<String>)>, bool);

impl NodeWatching<'_> {
    /// Asks every member for the clients that follow the children of a znode. Cost: a call to each.
    pub async fn followers(self, parent: &ZnodePath) -> Followers {
        if self.node.local().has(Feature::AddressesOfFollowers) {
            return self.ask_watchers(parent, true).await;
        }
        let own = Some(self.followers_here(parent));
        sum(self.node.ask_members(CallKind::Followers, parent, ASK_PATIENCE, own).await)
    }

    /// Asks every member for the clients that watch the data of a znode. Cost: a call to each.
    pub async fn watchers(self, path: &ZnodePath) -> Followers {
        self.ask_watchers(path, false).await
    }

    async fn ask_watchers(self, path: &ZnodePath, of_children: bool) -> Followers {
        let (question, own) = ((path, of_children), Some(self.answer(path, of_children)));
        let answers = self.node.ask_members(CallKind::Watchers, &question, ASK_PATIENCE, own).await;
        let followers = |(all, more): FollowersAnswer| {
            let all = all.into_iter().map(|(one, address)| Follower { address, ..one });
            Followers { all: all.collect(), more, unknown: Vec::new() }
        };
        sum(answers.into_iter().map(|(id, answer)| (id, answer.map(followers))))
    }

    pub(crate) fn answer(self, path: &ZnodePath, of_children: bool) -> FollowersAnswer {
        let Followers { all, more, .. } = match of_children {
            true => self.followers_here(path),
            false => self.watchers_here(path),
        };
        let all = all.into_iter().map(|mut one| {
            let address = one.address.take();
            (one, address)
        });
        (all.collect(), more)
    }

    pub(crate) fn followers_here(self, parent: &ZnodePath) -> Followers {
        // A client that would be notified of another child follows the list.
        let Ok(path) = parent.child("child") else { return Followers::default() };
        let event = change(EventKind::Created, path);
        let subscribers = self.node.inner.applier.subscribers.lock();
        let root = self.node.local();
        let seen = root.client_event(&event, subscribers.curator_by_default).also;
        let mut channels = subscribers.channels.following(parent.as_str(), WatchMode::Child);
        if let Some(service) = seen.first().and_then(|event| event.path.parent_str()) {
            // Consumers that use Curator follow the same providers there.
            channels.extend(subscribers.channels.following(service, WatchMode::Child));
            channels.sort_unstable();
            channels.dedup();
        }
        self.found_here(&subscribers.hub, event, channels, root.zxid())
    }

    fn watchers_here(self, path: &ZnodePath) -> Followers {
        let event = change(EventKind::DataChanged, path.clone());
        let subscribers = self.node.inner.applier.subscribers.lock();
        let channels = subscribers.channels.following(path.as_str(), WatchMode::Data);
        self.found_here(&subscribers.hub, event, channels, self.node.local().zxid())
    }

    /// Returns the followers on this node: the streams that would get a change, and the channels of these sessions.
    fn found_here(
        self,
        hub: &Hub,
        event: Event,
        channels: Vec<(SessionId, Option<Zxid>)>,
        at: Zxid,
    ) -> Followers {
        let node = self.node.id();
        let service = concerned_at(self.node.local().layouts(), &event.path);
        let change = Change::new(at, vec![event]).concerning(vec![service]);
        let streams = hub.subscribers_of(&change, &|_| true).into_iter().filter_map(|id| {
            let subscriber = hub.subscriber(id)?;
            let address = Some(subscriber.address.to_string()).filter(|text| !text.is_empty());
            Some(Follower { node, session: None, upto: subscriber.upto, address })
        });
        let channels = channels.into_iter().map(|(session, waits)| {
            let upto = waits.map_or(at, |zxid| Zxid(zxid.0.saturating_sub(1)));
            Follower { node, session: Some(session), upto, address: None }
        });
        let mut all: Vec<Follower> = streams.chain(channels).take(FOLLOWERS_MAX + 1).collect();
        let more = all.len() > FOLLOWERS_MAX;
        all.truncate(FOLLOWERS_MAX);
        Followers { all, more, unknown: Vec::new() }
    }

    /// Returns the session and the watched paths of each channel with a session. Cost: O(all watches).
    pub fn watched_paths(self) -> Vec<(SessionId, Vec<String>)> {
        let subscribers = self.node.inner.applier.subscribers.lock();
        let channels = &subscribers.channels;
        let paths = |id| channels.watches.paths_of(id).iter().map(ToString::to_string).collect();
        channels.sessions().map(|(id, session)| (session, paths(id))).collect()
    }

    /// Returns the numbers of connections with watches, of watched paths, and of watches.
    pub fn watch_counts(self) -> (usize, usize, usize) {
        let subscribers = self.node.inner.applier.subscribers.lock();
        let watches = &subscribers.channels.watches;
        (watches.watching(), watches.paths(), watches.len())
    }

    /// Returns how many connections and subscriptions of this node watch a matching path. Cost: O(services), and O(watched paths + their
    /// subscribers) under the lock that is needed to apply entries.
    pub fn listeners(self, pattern: &Pattern) -> (usize, usize) {
        let (tree, is_wanted) = (self.node.local(), |path: &str| pattern.matches(path));
        let services = tree.services().all_after(None);
        let services =
            services.filter(|(_, _, lists)| lists.iter().any(|it| is_wanted(it.as_str())));
        let services: BTreeSet<Watched> = services
            .flat_map(|(namespace, name, _)| {
                let service = Watched::Service(ServiceName::new(namespace, name));
                [service, Watched::Services(namespace.into())]
            })
            .collect();
        let is_watched = |watched: &Watched| match watched {
            Watched::Znodes(Filter { path, .. }) => is_wanted(path.as_str()),
            of_services => services.contains(of_services),
        };
        let subscribers = self.node.inner.applier.subscribers.lock();
        (subscribers.channels.watches.watching_any(is_wanted), subscribers.hub.watching(is_watched))
    }
}

fn sum(answers: impl IntoIterator<Item = (NodeId, Option<Followers>)>) -> Followers {
    let mut sum = Followers::default();
    for (id, found) in answers {
        match found {
            Some(found) => {
                sum.all.extend(found.all);
                sum.more |= found.more;
            }
            None => sum.unknown.push(id),
        }
    }
    sum
}

fn change(kind: EventKind, path: ZnodePath) -> Event {
    let (acl, parent_acl, stat) = ([].into(), [].into(), Stat::default());
    Event {
        kind,
        path,
        data: None,
        stat,
        acl,
        parent_acl,
        is_silent: false,
        former: None,
        key_states: None,
    }
}
