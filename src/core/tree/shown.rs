//! The tree as clients of ZooKeeper's protocol see it.
//!
//! They see every znode at its path. Only the list of a service differs, because consumers that use Curator (Spring Cloud Zookeeper, Dubbo
//! 3) read all children there and fail if one is not an instance in their format: `/services/<name>` has such a child for each provider in
//! `/services/<name>/providers`, and the directories `providers`, `consumers` and `metadata` are not in the list. They can still be read,
//! written and watched. The access control list of a directory also applies to what is shown of it. Applications may use the names of the
//! directories for something else; such a service is shown as it is.
//!
//! Dead instances are hidden, so that consumers do not call them. To every session but its owner, a dead instance looks deleted: it is
//! not listed, cannot be read, and fires the watches of a deletion. Its path stays taken until its session ends or the same instance
//! registers again. Sequential znodes are never hidden, because locks and elections rely on their order.
//!
//! Policies of the kind `curator` switch this on and off. `by_default` says what applies without one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value};

use super::{Tree, Znode};
use crate::policy::{Kind, Mode};
use crate::registry::{
    CheckedService, Finding, Health, LayoutKind, OUT_OF_SERVICE, OWN_DIRECTORIES, OwnPath,
    Protocol, curator_data, has_sequence_number, health_notes, instance, is_health_note, noted_at,
    own_list_of, own_path_of, payload_class,
};
use crate::types::{
    AclId, Code, Data, Event, EventKind, Feature, Op, Stat, ZnodePath, Zxid, bare_host, normal_host,
};

/// Number of entries of a directory that are read to find out whether it belongs to roost's own layout.
const ENTRIES_SEEN_MAX: usize = 8;

/// A znode as a client sees it.
pub struct ClientView<'a> {
    pub(super) znode: &'a Znode,
    view: View<'a>,
    /// The names of children whose programs are dead, or that are listed under another name.
    hidden: BTreeSet<&'a str>,
    /// The number of dead instances among them.
    dead: usize,
    /// When the latest of them died or came back. From [`Feature::HiddenKeys`] on, the `pzxid` of
    /// the list has this.
    dead_since: Zxid,
}

enum View<'a> {
    /// The znode as it is.
    Plain,
    /// A service with directories, and the one with its providers if the client may read it.
    Service(Option<&'a Znode>),
    /// A provider, with other data than it has: in Curator's format, or with the status that its checks leave it. The zxid is that of their
    /// latest change.
    Provider(Data, Zxid),
}

/// How clients see an event.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientEvent<'a> {
    /// Recursive watches of this path and its ancestors do not see the event.
    pub hidden_from: Option<&'a str>,
    /// The same change where Curator's consumers see it, or what a probe changes there.
    pub also: Vec<Event>,
    /// An instance appears or disappears for all sessions but its owner, although its znode stays.
    pub listed: Option<Event>,
    /// Whether the znode is a hidden instance, which only its owner can see.
    pub is_owner_only: bool,
}

impl Tree {
    /// Returns whether consumers that use Curator see the providers of the service at this path.
    fn shows_to_curator(&self, service: &str, by_default: bool) -> bool {
        let is_service =
            || self.layouts().list_at(service).is_some_and(|it| it.layout == LayoutKind::Curator);
        let is_on = || match self.policies().prevailing(Kind::Curator, service) {
            Some((_, policy)) => policy.mode == Mode::Enforce,
            None => by_default,
        };
        self.has(Feature::CuratorView) && is_service() && is_on()
    }

    /// Returns what a client with this authority sees at a path. Errors: like [`Tree::readable`].
    pub fn client_view(
        &self,
        path: &str,
        authority: &[AclId],
        by_default: bool,
    ) -> Result<ClientView<'_>, Code> {
        let shown = |znode, view| ClientView {
            znode,
            view,
            hidden: BTreeSet::new(),
            dead: 0,
            dead_since: Zxid(0),
        };
        match self.readable(path, authority) {
            Err(Code::NoNode) => {
                let (service, own) = own_path_of(path).ok_or(Code::NoNode)?;
                let is_shown = self.shows_to_curator(service, by_default);
                Code::NoNode.unless(is_shown && self.is_own_service(service))?;
                let znode = self.readable(&own, authority)?;
                let data = self.provider_for_curator(&own, znode).ok_or(Code::NoNode)?;
                Ok(shown(znode, View::Provider(data, znode.mzxid.max(self.probed(&own)))))
            }
            Ok(znode) if self.shows_to_curator(path, by_default) && self.is_own_service(path) => {
                let list = own_list_of(path);
                let providers = self.readable(&list, authority).ok();
                let view = View::Service(providers.map(|it| &**it));
                let mut shown = self.without_dead(shown(znode, view), [path, &list]);
                shown.hidden.extend(providers.into_iter().flat_map(|it| self.repeated(it)));
                Ok(shown)
            }
            Ok(znode) => match self.with_status(path, znode) {
                Some(data) => Ok(shown(znode, View::Provider(data, znode.mzxid))),
                None => Ok(self.without_dead(shown(znode, View::Plain), [path])),
            },
            Err(code) => Err(code),
        }
    }

    /// Returns the data of a provider with checks that leave it another status than its program says. `None` if it has none.
    fn with_status(&self, path: &str, znode: &Znode) -> Option<Data> {
        OwnPath::parse(path)?.provider.filter(|name| CheckedService::may_be_at(name))?;
        let (path, data) = (ZnodePath::parse(path).ok()?, znode.bytes()?);
        let list = self.layouts().list_at(path.parent_str()?)?;
        let (health, _) = self.health(&path, znode.czxid);
        let shown = self.instance(&list, &path, Some(data), health).ok()?.instance;
        let mut json: Value = serde_json::from_slice(data).ok()?;
        let status = json.get_mut("status").filter(|status| **status != *shown.status)?;
        *status = shown.status.into();
        Some(Data::new(json.to_string().as_bytes()))
    }

    /// Returns the names of the providers that the same program has registered again with another protocol.
    fn repeated<'a>(&'a self, providers: &'a Znode) -> Vec<&'a str> {
        let shape =
            |path: &ZnodePath| ["#", "@", ":"].map(|mark| path.name().matches(mark).count().min(3));
        let mut shapes = providers.children().map(shape);
        let first = shapes.next();
        if shapes.all(|shape| Some(shape) == first) {
            return Vec::new();
        }
        let mut by_address = BTreeMap::<_, Vec<_>>::new();
        for path in providers.children() {
            let Some(znode) = self.get(path.as_str()) else { continue };
            let list = path.parent_str().and_then(|list| self.layouts().list_at(list));
            let Some(Ok(one)) = list.map(|list| instance(&list, path.name(), znode.bytes())) else {
                continue;
            };
            let protocol = Protocol::of(path.name(), &one.metadata);
            let all = by_address.entry((normal_host(bare_host(&one.host)), one.port)).or_default();
            all.push((znode.czxid, protocol, path.name()));
        }
        let repeated = by_address.into_values().flat_map(|all| {
            let newest = all.iter().max().map(|(_, protocol, _)| *protocol);
            all.into_iter().filter(move |(_, protocol, _)| Some(*protocol) != newest)
        });
        repeated.map(|(_, _, name)| name).collect()
    }

    /// Leaves the instances of dead programs in these lists out of a view.
    fn without_dead<'a, const N: usize>(
        &'a self,
        mut view: ClientView<'a>,
        lists: [&str; N],
    ) -> ClientView<'a> {
        if !self.has(Feature::DeadPrograms) {
            return view;
        }
        for list in lists {
            let Some(state) = self.services().list(list) else { continue };
            let notes = health_notes(list).ok().and_then(|notes| self.get(notes.as_str()));
            let Some(notes) = notes else { continue };
            // Also the return of the last one changes the list.
            if !self.has(Feature::HiddenKeys) {
                view.dead_since = view.dead_since.max(state.revision);
            }
            if self.get(list).is_none_or(|znode| znode.num_children() == state.entries) {
                continue;
            }
            let is_dead = |note: &&ZnodePath| {
                let finding = self.get(note.as_str()).and_then(|it| Finding::read(it.data()?));
                let instance = || self.get(&format!("{list}/{}", note.name()));
                !has_sequence_number(note.name())
                    && finding.is_some_and(|finding| {
                        finding.health() == Health::Gone
                            && instance().is_some_and(|it| it.czxid.0 == finding.czxid)
                    })
            };
            for note in notes.children().filter(is_dead) {
                view.hidden.insert(note.name());
                view.dead += 1;
            }
        }
        view
    }

    /// Returns whether the directories of a service are those of roost's own layout: one has a readable provider, or all have nothing else.
    fn is_own_service(&self, service: &str) -> bool {
        let [providers, consumers, metadata] =
            OWN_DIRECTORIES.map(|name| self.get(&format!("{service}/{name}")));
        let is_provider = |(path, it): (&ZnodePath, &Znode)| {
            self.provider_for_curator(path.as_str(), it).is_some()
        };
        if self.first_entries(providers).any(is_provider) {
            return true;
        }
        // Copies of consumers in another cluster are not ephemeral.
        let is_consumer = |znode: &Znode| {
            let object = || serde_json::from_slice::<Map<String, Value>>(znode.data()?).ok();
            znode.ephemeral_owner().is_some() || object().is_some()
        };
        let has_others = self.first_entries(providers).next().is_some()
            || self.first_entries(consumers).any(|(_, znode)| !is_consumer(znode));
        !has_others && [providers, consumers, metadata].iter().any(Option::is_some)
    }

    /// Yields some entries of a directory.
    fn first_entries<'a>(
        &'a self,
        directory: Option<&'a Arc<Znode>>,
    ) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> {
        let entries = directory.into_iter().flat_map(|it| it.children()).take(ENTRIES_SEEN_MAX);
        entries.filter_map(|path| Some((path, &**self.get(path.as_str())?)))
    }

    /// Returns where in roost's own layout Curator's consumers see what is shown at a path. `None` if they see the znode itself.
    pub fn own_path(&self, path: &str, by_default: bool) -> Option<String> {
        match own_path_of(path) {
            Some((service, own)) => self.shows_to_curator(service, by_default).then_some(own),
            None => self.shows_to_curator(path, by_default).then(|| own_list_of(path)),
        }
    }

    /// Returns how clients see an event that led to this state.
    pub fn client_event<'e>(&self, event: &'e Event, by_default: bool) -> ClientEvent<'e> {
        if is_health_note(event.path.as_str()) {
            let changed = self.probe_changes(event).into_iter();
            let also = changed.flat_map(|event| self.client_event(&event, by_default).also);
            let (also, listed) = (also.collect(), self.listing(event));
            return ClientEvent { also, listed, ..ClientEvent::default() };
        }
        let at = |path: &str| {
            let path = ZnodePath::parse(path).ok()?;
            Some(Event { path, ..event.clone() })
        };
        if let Some(own) = OwnPath::parse(event.path.as_str()) {
            if !self.shows_to_curator(own.service, by_default) || !self.is_own_service(own.service)
            {
                return ClientEvent::default();
            }
            // An instance that a client of Curator has registered under the same id takes precedence.
            let shown_at = own.shown_at().filter(|path| self.get(path).is_none());
            return ClientEvent {
                hidden_from: Some(own.service),
                also: shown_at.and_then(|path| at(&path)).into_iter().collect(),
                ..ClientEvent::default()
            };
        }
        let uncovers = |(service, own): (&str, String)| {
            self.get(&own).is_some() && self.shows_to_curator(service, by_default)
        };
        let is_uncovered = event.kind == EventKind::Deleted
            && own_path_of(event.path.as_str()).is_some_and(uncovers);
        let also = is_uncovered.then(|| Event { kind: EventKind::Created, ..event.clone() });
        ClientEvent { also: also.into_iter().collect(), ..ClientEvent::default() }
    }

    /// Returns the changes of the providers that are enabled or disabled because the probes of one have another result. Other changes of its
    /// note do not matter here: if many programs fall silent, they would all be suspect at once.
    fn probe_changes(&self, event: &Event) -> Vec<Event> {
        let finding = event.data.as_deref().and_then(Finding::read);
        let finding = finding.filter(|finding| finding.probed == Some(event.stat.mzxid.0));
        let (Some(_), Some(path)) = (finding, noted_at(event.path.as_str())) else {
            return Vec::new();
        };
        let list = path.parent_str().and_then(|list| self.get(list));
        let others = list.into_iter().flat_map(|list| list.children());
        let others: Vec<&ZnodePath> = others.filter(|other| **other != path).collect();
        let is_alone = !others.iter().any(|other| !self.is_failing(other));
        // If the probes of all fail, all are enabled.
        let changed = if is_alone { others } else { vec![&path] };
        let changed = changed.into_iter().cloned();
        changed.map(|path| Event { kind: EventKind::DataChanged, path, ..event.clone() }).collect()
    }

    /// Returns the op for a client that deletes what it sees at a path, unless that deletes the znode itself: a service is deleted with its
    /// empty directories. Error: `NoAuth` for a provider, because Curator repeats deletions, which must not affect another registration,
    /// and for a service that is not as empty as it looks.
    pub fn deletion(
        &self,
        path: &ZnodePath,
        version: Option<i32>,
        by_default: bool,
    ) -> Result<Option<Op>, Code> {
        let Some(znode) = self.get(path.as_str()) else {
            let is_provider = own_path_of(path.as_str()).is_some_and(|(service, own)| {
                let provider = self.get(&own).and_then(|it| self.provider_for_curator(&own, it));
                provider.is_some()
                    && self.shows_to_curator(service, by_default)
                    && self.is_own_service(service)
            });
            return if is_provider { Err(Code::NoAuth) } else { Ok(None) };
        };

        // A list with only dead instances looks empty. If it could not be deleted, a client that
        // deletes recursively would retry forever.
        if znode.num_children() > 0 && znode.children().all(|child| self.is_hidden_instance(child))
        {
            let dead = znode
                .children()
                .filter_map(|child| Some((child.clone(), self.get(child.as_str())?.czxid)));
            let dead = Op::Deregister { candidates: dead.collect() };
            return Ok(Some(Op::Multi(vec![dead, Op::Delete { path: path.clone(), version }])));
        }

        let seems_empty = znode.num_children() > 0
            && znode.children().all(|child| OWN_DIRECTORIES.contains(&child.name()))
            && self.shows_to_curator(path.as_str(), by_default)
            && self.is_own_service(path.as_str())
            && self.names_max(path.as_str()) == znode.num_children();
        if !seems_empty {
            return Ok(None);
        }
        let is_empty = |path: &ZnodePath| {
            self.get(path.as_str()).is_none_or(|directory| directory.num_children() == 0)
        };
        Code::NoAuth.unless(znode.children().all(is_empty))?;
        let directories = znode.children().map(|path| (path.clone(), None));
        let all = directories.chain([(path.clone(), version)]);
        Ok(Some(Op::Multi(all.map(|(path, version)| Op::Delete { path, version }).collect())))
    }

    /// Returns the maximum number of children that a client sees at a path.
    pub fn names_max(&self, path: &str) -> usize {
        let children = |path: &str| self.get(path).map_or(0, |znode| znode.num_children());
        children(path) + children(&own_list_of(path))
    }

    fn is_failing(&self, path: &ZnodePath) -> bool {
        let znode = self.get(path.as_str());
        znode.is_some_and(|znode| self.health(path, znode.czxid).0 == Health::Unhealthy)
    }

    /// Returns when the results of probes last changed how a provider is shown. If its own fail, those of all in its list count.
    fn probed(&self, own: &str) -> Zxid {
        let Ok(path) = ZnodePath::parse(own) else { return Zxid(0) };
        let probed = |path: &ZnodePath| {
            let (finding, _) = self.finding(path, self.get(path.as_str())?.czxid)?;
            finding.probed.map(Zxid)
        };
        let list = path.parent_str().and_then(|list| self.get(list));
        let all = list.filter(|_| self.is_failing(&path)).into_iter().flat_map(|it| it.children());
        all.chain([&path]).filter_map(probed).max().unwrap_or_default()
    }

    /// Returns the data of a provider in Curator's format. `None` if it cannot be read.
    fn provider_for_curator(&self, own: &str, znode: &Znode) -> Option<Data> {
        let (list_path, id) = own.rsplit_once('/')?;
        let (list, path) = (self.layouts().list_at(list_path)?, ZnodePath::parse(own).ok()?);
        let (health, _) = self.health(&path, znode.czxid);
        let mut provider = self.instance(&list, &path, znode.bytes(), health).ok()?.instance;
        let mut all = self.get(list_path)?.children();
        // If the probes of all fail, the registry probably cannot reach them.
        if health == Health::Unhealthy && all.any(|other| !self.is_failing(other)) {
            OUT_OF_SERVICE.clone_into(&mut provider.status);
        }
        let (service, _) = list_path.rsplit_once('/')?;
        // Consumers that can read the payload of one instance can read the same class again.
        let mut others =
            self.get(service)?.children().filter(|it| !OWN_DIRECTORIES.contains(&it.name()));
        let other = others.next().and_then(|path| self.get(path.as_str())?.data());
        let payload = other.and_then(|data| payload_class(data));
        let (_, name) = service.rsplit_once('/')?;
        Some(Data::new(&curator_data((name, id), &provider, znode.ctime_ms, payload)))
    }
}

impl<'a> ClientView<'a> {
    fn data(&self) -> Option<&Data> {
        match &self.view {
            View::Provider(data, _) => Some(data),
            _ => self.znode.data(),
        }
    }

    /// Returns data and stat.
    pub fn read(&self) -> (Option<Data>, Stat) {
        (self.data().cloned(), self.stat())
    }

    /// Returns the stat.
    pub fn stat(&self) -> Stat {
        let stat = self.znode.stat();
        let more = match &self.view {
            View::Service(Some(providers)) => providers.stat().cversion,
            _ => 0,
        };
        Stat {
            mzxid: self.mzxid(),
            // A hidden instance counts as a deleted child.
            cversion: stat.cversion.wrapping_add(more).wrapping_add(self.dead as i32),
            data_length: self.data().map_or(0, |data| data.len()) as u32,
            num_children: self.num_children() as u32,
            pzxid: self.pzxid(),
            ..stat
        }
    }

    /// Returns the zxid of the latest change of the data.
    pub fn mzxid(&self) -> Zxid {
        match &self.view {
            View::Provider(_, changed) => *changed,
            _ => self.znode.mzxid,
        }
    }

    /// Returns the zxid of the latest change of the list of children.
    pub fn pzxid(&self) -> Zxid {
        let pzxid = match &self.view {
            View::Service(Some(providers)) => self.znode.pzxid().max(providers.pzxid()),
            _ => self.znode.pzxid(),
        };
        pzxid.max(self.dead_since)
    }

    /// Returns the number of children.
    pub fn num_children(&self) -> usize {
        match &self.view {
            View::Service(_) => self.merged().len(),
            _ if self.hidden.is_empty() => self.znode.num_children(),
            _ => self.living().count(),
        }
    }

    /// Calls `take` with the name of each child, in their order.
    pub fn each_name(&self, take: impl FnMut(&'a str)) {
        match &self.view {
            View::Service(_) => self.merged().into_iter().for_each(take),
            _ => self.living().for_each(take),
        }
    }

    /// Yields the names of the children whose programs are not dead.
    fn living(&self) -> impl Iterator<Item = &'a str> {
        self.znode.children().map(ZnodePath::name).filter(|name| !self.hidden.contains(name))
    }

    /// Returns the names of the instances that clients of Curator registered and of the providers, each once.
    fn merged(&self) -> Vec<&'a str> {
        let View::Service(providers) = &self.view else { return Vec::new() };
        let others = self.living().filter(|name| !OWN_DIRECTORIES.contains(name));
        let providers = providers.iter().copied().flat_map(|it| it.children().map(ZnodePath::name));
        let providers = providers.filter(|name| !self.hidden.contains(name));
        let mut names: Vec<&str> = others.chain(providers).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::SUSPECTS;
    use crate::types::{Acl, CreateMode, Outcome, Perms, Reply, SessionId, Txn, TxnTime};

    const OWN: &str = r#"{"host":"10.0.0.5","port":80}"#;
    const CURATOR: &str =
        r#"{"name":"web","id":"c","address":"10.0.0.6","port":80,"payload":null}"#;

    fn apply(tree: &mut Tree, session: SessionId, op: Op) -> (Reply, Vec<Event>) {
        let (origin, authority) = Default::default();
        let txn = Txn { origin, ..Txn::new(session, authority, op) };
        match tree.apply(TxnTime::default(), &txn) {
            Outcome::Applied(applied) => (applied.result.expect("it is done"), applied.events),
            other => panic!("{other:?}"),
        }
    }

    fn create(tree: &mut Tree, session: SessionId, path: &str, data: &str) -> Vec<Event> {
        let path = ZnodePath::parse(path).unwrap();
        let mode = if data.is_empty() { CreateMode::Persistent } else { CreateMode::Ephemeral };
        let (parent, name) = (path.parent().unwrap(), path.name().to_owned());
        let data = Some(Data::new(data.as_bytes()));
        let op = Op::Create { parent, name, data, acl: Vec::new(), mode };
        apply(tree, session, op).1
    }

    fn delete(tree: &mut Tree, path: &str) -> Vec<Event> {
        let path = ZnodePath::parse(path).unwrap();
        apply(tree, SessionId::NONE, Op::Delete { path, version: None }).1
    }

    /// A service with a provider `a`, a consumer, and an instance `c` of Curator.
    fn web() -> (Tree, SessionId) {
        let mut tree = Tree::new().with_all_features();
        let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
        let (Reply::Session { session, .. }, _) = apply(&mut tree, SessionId::NONE, open) else {
            panic!()
        };
        for (path, data) in [
            ("/services", ""),
            ("/services/web", ""),
            ("/services/web/providers", ""),
            ("/services/web/consumers", ""),
            ("/services/web/providers/a", OWN),
            ("/services/web/consumers/x", "{}"),
            ("/services/web/c", CURATOR),
        ] {
            create(&mut tree, session, path, data);
        }
        (tree, session)
    }

    fn names(tree: &Tree, path: &str, by_default: bool) -> Vec<String> {
        let shown =
            tree.client_view(path, &[], by_default).unwrap_or_else(|code| panic!("{code:?}"));
        let mut names = Vec::new();
        shown.each_name(|name| names.push(name.to_owned()));
        assert_eq!(
            (shown.num_children(), shown.stat().num_children as usize),
            (names.len(), names.len())
        );
        names
    }

    #[test]
    fn a_service_lists_instances_alone_and_its_directories_stay_where_they_are() {
        let (tree, _) = web();
        assert_eq!(names(&tree, "/services/web", true), ["a", "c"]);
        assert_eq!(names(&tree, "/services/web", false), ["c", "consumers", "providers"]);
        for by_default in [true, false] {
            assert_eq!(names(&tree, "/services", by_default), ["web"]);
            assert_eq!(names(&tree, "/services/web/providers", by_default), ["a"]);
            assert_eq!(names(&tree, "/services/web/consumers", by_default), ["x"]);
        }
        let (data, stat) = tree.client_view("/services/web/a", &[], true).unwrap().read();
        let data = data.unwrap();
        assert_eq!(stat.data_length as usize, data.len());
        let list = tree.layouts().list_at("/services/web").unwrap();
        assert_eq!(instance(&list, "a", Some(&data)).unwrap().addr(), "10.0.0.5:80");
        let own = tree.get("/services/web/providers/a").unwrap().stat();
        assert_eq!((stat.czxid, stat.ephemeral_owner), (own.czxid, own.ephemeral_owner));
        assert_eq!(tree.client_view("/services/web/a", &[], false).err(), Some(Code::NoNode));
    }

    #[test]
    fn an_instance_whose_check_fails_is_disabled_unless_all_fail() {
        let (mut tree, session) = web();
        create(&mut tree, session, "/services/web/providers/b", OWN);
        // Each with the zxid that a client compares.
        let seen = |tree: &Tree| {
            ["a", "b"].map(|name| {
                let path = format!("/services/web/{name}");
                let (data, stat) = tree.client_view(&path, &[], true).unwrap().read();
                let json: Value = serde_json::from_slice(&data.unwrap()).unwrap();
                (json.get("enabled") != Some(&Value::Bool(false)), stat.mzxid)
            })
        };
        let mut before = seen(&tree);
        for (name, works, enabled) in [
            ("a", false, [false, true]),
            ("b", false, [true, true]),
            ("a", true, [true, false]),
            ("b", true, [true, true]),
        ] {
            let path = ZnodePath::parse(&format!("/services/web/providers/{name}")).unwrap();
            let czxid = tree.get(path.as_str()).unwrap().czxid;
            let op = Op::SetHealth { path, czxid, works, term: 1 };
            let (_, events) = apply(&mut tree, SessionId::NONE, op);
            let after = seen(&tree);
            assert_eq!(after.map(|(is_enabled, _)| is_enabled), enabled);
            let told = events.iter().flat_map(|event| tree.client_event(event, true).also);
            let told: Vec<String> = told.map(|event| event.path.to_string()).collect();
            for (at, name) in ["a", "b"].into_iter().enumerate() {
                let has_changed = before[at].0 != after[at].0;
                assert_eq!(told.contains(&format!("/services/web/{name}")), has_changed, "{name}");
                assert!(!has_changed || before[at].1 < after[at].1, "caches would ignore it");
            }
            before = after;
        }
        // If many programs fall silent at once, nothing that clients see changes.
        let note = format!("{SUSPECTS}/{session}");
        create(&mut tree, SessionId::NONE, SUSPECTS, "");
        let suspect =
            r#"{"since_cluster_ms":0,"hold_until_cluster_ms":9,"services":[],"policy":"p"}"#;
        let events = create(&mut tree, session, &note, suspect);
        assert!(events.len() > 1, "the notes about its instances");
        assert!(events.iter().all(|event| tree.client_event(event, true).also.is_empty()));
        assert_eq!(seen(&tree), before);
    }

    #[test]
    fn what_others_keep_under_the_same_names_is_shown_as_it_is() {
        let (mut tree, session) = web();
        for (path, data) in [
            ("/services/shop", ""),
            ("/services/shop/metadata", ""),
            ("/services/shop/consumers", ""),
            ("/services/shop/consumers/billing", ""),
            ("/services/old", ""),
            ("/services/old/providers", ""),
            ("/services/old/providers/10.0.0.9:80", "weight=5"),
        ] {
            create(&mut tree, session, path, data);
        }
        assert_eq!(names(&tree, "/services/shop", true), ["consumers", "metadata"]);
        assert_eq!(names(&tree, "/services/old", true), ["providers"]);
        assert_eq!(
            tree.client_view("/services/old/10.0.0.9:80", &[], true).err(),
            Some(Code::NoNode)
        );
        delete(&mut tree, "/services/old/providers/10.0.0.9:80");
        assert_eq!(names(&tree, "/services/old", true), [""; 0], "an empty list of roost");
    }

    #[test]
    fn the_view_begins_when_every_member_knows_it_and_a_policy_switches_it() {
        let (mut tree, session) = web();
        let level = std::mem::take(&mut tree.level);
        assert_eq!(names(&tree, "/services/web", true).len(), 3);
        tree.level = level;
        for path in ["/roost", "/roost/policies", "/roost/policies/curator"] {
            create(&mut tree, SessionId::NONE, path, "");
        }
        let policy = r#"{"set_by":"a","reason":"b","pattern":"/services/*""#;
        let at = "/roost/policies/curator/p";
        for (mode, count) in [("", 2), (r#","mode":"off""#, 3)] {
            // With a session, because this creates an ephemeral znode.
            create(&mut tree, session, at, &format!("{policy}{mode}}}"));
            for by_default in [true, false] {
                assert_eq!(names(&tree, "/services/web", by_default).len(), count, "{mode}");
            }
            delete(&mut tree, at);
        }
    }

    #[test]
    fn who_may_not_read_the_providers_does_not_see_them_in_the_view_either() {
        let (mut tree, _) = web();
        let id = AclId::new("ip", "10.9.9.9");
        let acl = vec![Acl { perms: Perms::ALL, id }];
        let path = ZnodePath::parse("/services/web/providers").unwrap();
        apply(&mut tree, SessionId::NONE, Op::SetAcl { path, acl: acl.clone(), aversion: None });
        assert_eq!(names(&tree, "/services/web", true), ["c"]);
        let path = ZnodePath::parse("/services/web/providers/a").unwrap();
        apply(&mut tree, SessionId::NONE, Op::SetAcl { path, acl, aversion: None });
        assert_eq!(tree.client_view("/services/web/a", &[], true).err(), Some(Code::NoAuth));
    }

    #[test]
    fn events_of_providers_are_told_where_they_are_seen() {
        let (mut tree, session) = web();
        let told = |tree: &Tree, events: &[Event]| {
            let [event] = events else { panic!("{events:?}") };
            let ClientEvent { hidden_from, also, .. } = tree.client_event(event, true);
            let also = also.first().map(|it| (it.kind, it.path.to_string()));
            (hidden_from.map(str::to_owned), also)
        };
        let web = Some("/services/web".to_owned());
        let at = |kind, path: &str| Some((kind, path.to_owned()));
        let created = create(&mut tree, session, "/services/web/providers/b", OWN);
        assert_eq!(told(&tree, &created), (web.clone(), at(EventKind::Created, "/services/web/b")));
        assert_eq!(tree.client_event(&created[0], false), ClientEvent::default());
        let consumer = create(&mut tree, session, "/services/web/consumers/y", "{}");
        assert_eq!(told(&tree, &consumer), (web.clone(), None));
        // An instance of Curator with the same id hides the provider until it leaves.
        let same = create(&mut tree, session, "/services/web/b", CURATOR);
        assert_eq!(told(&tree, &same), (None, None));
        let left = delete(&mut tree, "/services/web/b");
        assert_eq!(told(&tree, &left), (None, at(EventKind::Created, "/services/web/b")));
        let gone = delete(&mut tree, "/services/web/providers/b");
        assert_eq!(told(&tree, &gone), (web, at(EventKind::Deleted, "/services/web/b")));
    }

    #[test]
    fn a_client_deletes_a_service_that_is_empty_and_no_provider_by_mistake() {
        let (mut tree, _) = web();
        let deletion =
            |tree: &Tree, path: &str| tree.deletion(&ZnodePath::parse(path).unwrap(), None, true);
        assert_eq!(deletion(&tree, "/services/web/a"), Err(Code::NoAuth));
        for path in
            ["/services/web/c", "/services/web/none", "/services/web/providers/a", "/services/web"]
        {
            assert_eq!(deletion(&tree, path), Ok(None), "{path}");
        }
        delete(&mut tree, "/services/web/c");
        delete(&mut tree, "/services/web/providers/a");
        assert_eq!(deletion(&tree, "/services/web"), Err(Code::NoAuth), "it has a consumer");
        delete(&mut tree, "/services/web/consumers/x");
        let all = deletion(&tree, "/services/web").unwrap().unwrap();
        apply(&mut tree, SessionId::NONE, all);
        assert!(tree.get("/services/web").is_none());
    }
}
