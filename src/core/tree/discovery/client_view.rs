//! The tree as ZooKeeper clients see it.
//!
//! Clients see every znode at its own path, but the children of a service look different. Curator
//! consumers (Spring Cloud Zookeeper, Dubbo 3) read all children of `/services/<name>` and fail if
//! one of them is not an instance in their format. The view therefore lists one such child for each
//! provider in `/services/<name>/providers`, and leaves out the directories `providers`,
//! `consumers` and `metadata`. The directories can still be read, written and watched, and a
//! directory's access control list also applies to what the view shows of it. If an application
//! uses those directory names for something else, its service is shown unchanged.
//!
//! Dead instances are hidden, so that consumers do not call them. To every session except its
//! owner, a dead instance looks deleted: it is not listed, cannot be read, and triggers watches as
//! a deletion would. Its path remains taken until its session ends or the same instance registers
//! again. Sequential znodes are never hidden, because locks and elections rely on their order.
//! Textbook and Curator providers are also hidden while an operator takes them out of service
//! (see [`textbook`]).
//!
//! Policies of the kind `curator` turn the Curator view on and off. The `by_default` parameters
//! give the setting for services without such a policy in protective mode. In strict mode, a
//! service has the view only if roost has put its directories there. A service that only ZooKeeper
//! clients use therefore looks exactly as it does on ZooKeeper.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value};

use super::textbook;
use crate::policy::{Kind, Mode};
use crate::registry::{
    CheckedService, Health, HealthRecord, LayoutKind, NativePath, OUT_OF_SERVICE, OWN_DIRECTORIES,
    Protocol, curator_data, has_sequence_number, health_folder_path, health_record_target,
    is_health_path, native_list_path, parse_instance, payload_class, to_native_path,
};
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{
    AclId, Code, Data, Event, EventKind, Feature, Op, SessionId, Stat, ZnodePath, Zxid, bare_host,
    normalize_host,
};

/// How many entries of a directory are sampled to decide whether it belongs to roost's native
/// layout.
const ENTRY_SAMPLE_SIZE: usize = 8;

/// This bit of an entry's version is flipped while failing probes disable the entry. `CuratorCache`
/// ignores new data that has the same version, and a probe does not write the provider's znode.
const FAILING_VERSION_BIT: i32 = 1 << 30;

/// A znode as a client sees it.
pub struct ClientView<'a> {
    pub(in crate::tree) znode: &'a Znode,
    view: View<'a>,
    /// The names of the children that are left out, because their providers are dead, out of
    /// service or listed under another name, or because they are records of hidden instances.
    hidden: BTreeSet<&'a str>,
    /// The number of instances in `hidden` that are dead or out of service.
    dead: usize,
    /// The zxid at which an instance last died or returned. With [`Feature::HiddenKeys`], the
    /// list's own `pzxid` covers this.
    dead_since: Zxid,
    /// The version of the data. See [`FAILING_VERSION_BIT`].
    version: i32,
}

enum View<'a> {
    /// The znode as it is stored.
    Plain,
    /// A service in the native layout, with its `providers` directory if the client may read it.
    Service(Option<&'a Znode>),
    /// A provider whose data is rewritten: to Curator's format, to show the status that results
    /// from its checks, or to what its owner wrote. The zxid is that of the data's last change.
    Provider(Data, Zxid),
}

/// How clients see an event.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientEvent<'a> {
    /// Recursive watches of this path and its ancestors do not see the event.
    pub hidden_from: Option<&'a str>,
    /// Additional events for Curator consumers: the same change at the path where they see it, or
    /// the effect of a probe result.
    pub also: Vec<Event>,
    /// An event for all sessions except the owner, when an instance is hidden or shown again while
    /// its znode remains.
    pub listed: Option<Event>,
    /// Whether the znode is a hidden instance, which only its owner can see.
    pub is_owner_only: bool,
}

impl Tree {
    /// Returns whether the Curator view is enabled for the service at the path `service`.
    pub(super) fn has_curator_view(&self, service: &str, by_default: bool) -> bool {
        self.has_curator_view_if(service, by_default, || self.has_generated_directories(service))
    }

    /// Returns whether `service` has no directories yet, and clients would see one that roost adds.
    pub(in crate::tree) fn would_show_first_directory(
        &self,
        service: &str,
        by_default: bool,
    ) -> bool {
        self.directories(service).iter().all(Option::is_none)
            && !self.has_curator_view_if(service, by_default, || true)
    }

    fn has_curator_view_if(
        &self,
        service: &str,
        by_default: bool,
        has_generated_directories: impl FnOnce() -> bool,
    ) -> bool {
        if !self.has(Feature::CuratorView) {
            return false;
        }
        if self.layouts().list_at(service).is_none_or(|list| list.layout != LayoutKind::Curator) {
            return false;
        }

        match self.policies().effective(Kind::Curator, service) {
            Some((_, policy)) => policy.mode == Mode::Enforce,
            None if self.mode().is_strict() => {
                self.settings.has_strict_curator_view && has_generated_directories()
            }
            None => by_default,
        }
    }

    /// Returns whether roost, rather than a client, has created the directories of `service`. The
    /// oldest one decides, so that a further directory does not change what clients see.
    fn has_generated_directories(&self, service: &str) -> bool {
        let oldest = self.directories(service).into_iter().flatten().min_by_key(|it| it.czxid);
        oldest.is_some_and(|directory| matches!(directory.lifetime, Lifetime::Folder { .. }))
    }

    /// Returns the directories `providers`, `consumers` and `metadata` of `service`.
    fn directories(&self, service: &str) -> [Option<&Arc<Znode>>; 3] {
        OWN_DIRECTORIES.map(|name| self.get(&format!("{service}/{name}")))
    }

    /// Returns whether Curator's consumers fail on the list at `path`, because they find native
    /// directories among its instances, and no policy has asked for that.
    pub(crate) fn needs_curator_view(&self, path: &str, by_default: bool) -> bool {
        let is_curator_instance = |(child, znode): (&ZnodePath, &Znode)| {
            self.layouts().entry_at(child).is_some_and(|(list, _)| {
                list.layout == LayoutKind::Curator
                    && parse_instance(&list, child.name(), znode.bytes()).is_ok()
            })
        };

        self.sample_entries(self.get(path)).any(is_curator_instance)
            && self.policies().effective(Kind::Curator, path).is_none()
            && !self.has_curator_view(path, by_default)
            && self.is_native_service(path)
    }

    /// Returns the services in the native layout that have the Curator view in only one of this
    /// state and `before`. Takes O(services).
    pub(in crate::tree) fn curator_view_changes(
        &self,
        before: &Tree,
        by_default: bool,
    ) -> Vec<ZnodePath> {
        let lists = self.services().all_after(None).flat_map(|(_, _, lists)| lists.iter());
        let changed = lists.filter(|list| {
            let service = list.as_str();
            self.has_curator_view(service, by_default)
                != before.has_curator_view(service, by_default)
                && self.is_native_service(service)
        });
        changed.cloned().collect()
    }

    /// Returns the events that ZooKeeper clients see because the Curator view has been turned on or
    /// off since `before`: each of its entries is created or deleted. Takes O(services + affected
    /// instances).
    pub fn curator_view_events(&self, before: &Tree, by_default: bool) -> Vec<Event> {
        let mut events = Vec::new();

        for service in self.curator_view_changes(before, by_default) {
            let (kind, shown_in) = if self.has_curator_view(service.as_str(), by_default) {
                (EventKind::Created, self)
            } else {
                (EventKind::Deleted, before)
            };
            events.extend(self.entry_events(service.as_str(), kind, shown_in, |_| true));
        }
        events
    }

    /// Returns an event of `kind` at the Curator path of each provider that `service` has in the
    /// state `shown_in`, and that satisfies `is_affected`.
    pub(super) fn entry_events(
        &self,
        service: &str,
        kind: EventKind,
        shown_in: &Tree,
        is_affected: impl Fn(&ZnodePath) -> bool,
    ) -> Vec<Event> {
        let list = shown_in.get(&native_list_path(service));
        let providers = list.into_iter().flat_map(|list| list.children());
        let events = providers.filter(|provider| is_affected(provider)).filter_map(|provider| {
            let path = ZnodePath::parse(&format!("{service}/{}", provider.name())).ok()?;
            let znode = shown_in.get(provider.as_str())?;

            // An instance that a Curator client has registered under the same id stays.
            let is_shown = self.get(path.as_str()).is_none();
            is_shown.then(|| Event { path, ..shown_in.store.build_event(kind, provider, znode) })
        });
        events.collect()
    }

    /// Returns what a client with `authority` sees at `path`. Fails like [`Tree::readable`].
    pub fn client_view(
        &self,
        path: &str,
        authority: &[AclId],
        by_default: bool,
    ) -> Result<ClientView<'_>, Code> {
        self.view_for(path, SessionId::NONE, authority, by_default)
    }

    /// Like [`Tree::client_view`], with the children that the client of `session` sees.
    pub(super) fn view_for<'a>(
        &'a self,
        path: &str,
        session: SessionId,
        authority: &[AclId],
        by_default: bool,
    ) -> Result<ClientView<'a>, Code> {
        let new_view = |znode: &'a Znode, view| ClientView {
            znode,
            view,
            hidden: BTreeSet::new(),
            dead: 0,
            dead_since: Zxid(0),
            version: znode.version,
        };

        let found = self.readable(path, authority);
        if let Ok(znode) = found
            && znode.ephemeral_owner() == Some(session)
            && let Some(data) = self.own_curator_data(path)
        {
            return Ok(new_view(znode, View::Provider(data, znode.mzxid)));
        }

        match found {
            // Nothing is stored here, but the Curator view may show a provider at this path.
            Err(Code::NoNode) => {
                let (service, native_path) = to_native_path(path).ok_or(Code::NoNode)?;
                if !self.has_curator_view(service, by_default) || !self.is_native_service(service) {
                    return Err(Code::NoNode);
                }

                let znode = self.readable(&native_path, authority)?;
                let data = self.provider_for_curator(&native_path, znode).ok_or(Code::NoNode)?;
                let mzxid = znode.mzxid.max(self.last_probe_change(&native_path));

                let mut view = new_view(znode, View::Provider(data, mzxid));
                if ZnodePath::parse(&native_path)
                    .is_ok_and(|path| self.is_disabled_by_probes(&path))
                {
                    view.version ^= FAILING_VERSION_BIT;
                }
                Ok(view)
            }

            // A service whose providers are merged into its list of children.
            Ok(znode)
                if self.has_curator_view(path, by_default) && self.is_native_service(path) =>
            {
                let list = native_list_path(path);
                let providers = self.readable(&list, authority).ok();
                let service = View::Service(providers.map(|providers| &**providers));

                let mut view = self.hide_dead_instances(new_view(znode, service), [path, &list]);
                if let Some(providers) = providers {
                    view.hidden.extend(self.superseded_providers(providers));
                }
                Ok(self.hide_unlisted_providers(view, path, session))
            }

            Ok(znode) => match self.data_with_check_status(path, znode) {
                Some(data) => Ok(new_view(znode, View::Provider(data, znode.mzxid))),
                None => {
                    let mut view = self.hide_dead_instances(new_view(znode, View::Plain), [path]);
                    if path.starts_with("/roost/") {
                        let records = znode.children();
                        let hidden = records.filter(|it| self.hides_record(it.as_str(), authority));
                        view.hidden.extend(hidden.map(ZnodePath::name));
                    }
                    Ok(self.hide_unlisted_providers(view, path, session))
                }
            },
            Err(code) => Err(code),
        }
    }

    /// If a provider's checks result in a different status than the one it reports, returns its
    /// data with that status. Otherwise returns `None`.
    fn data_with_check_status(&self, path: &str, znode: &Znode) -> Option<Data> {
        NativePath::parse(path)?.provider.filter(|name| CheckedService::is_candidate_name(name))?;
        let path = ZnodePath::parse(path).ok()?;
        let data = znode.bytes()?;

        let list = self.layouts().list_at(path.parent_str()?)?;
        let (health, _) = self.health(&path, znode.czxid);
        let effective = self.effective_instance(&list, &path, Some(data), health).ok()?.instance;

        let mut json: Value = serde_json::from_slice(data).ok()?;
        let status = json.get_mut("status").filter(|status| **status != *effective.status)?;
        *status = effective.status.into();
        Some(Data::new(json.to_string().as_bytes()))
    }

    /// Returns the names of the registrations that are superseded, because the same address has
    /// registered again through another protocol.
    fn superseded_providers<'a>(&'a self, providers: &'a Znode) -> Vec<&'a str> {
        // Protocols differ in the separators that their names contain. If all names have the same
        // shape, there is no need to parse the registrations.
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
            let Some(list) = path.parent_str().and_then(|list| self.layouts().list_at(list)) else {
                continue;
            };
            let Ok(provider) = parse_instance(&list, path.name(), znode.bytes()) else { continue };

            let protocol = Protocol::detect(path.name(), &provider.metadata);
            let address = (normalize_host(bare_host(&provider.host)), provider.port);
            by_address.entry(address).or_default().push((znode.czxid, protocol, path.name()));
        }

        // At each address, the protocol of the newest registration wins.
        let mut superseded = Vec::new();
        for registrations in by_address.into_values() {
            let newest = registrations.iter().max().map(|(_, protocol, _)| *protocol);
            for (_, protocol, name) in registrations {
                if Some(protocol) != newest {
                    superseded.push(name);
                }
            }
        }
        superseded
    }

    /// Hides the textbook and plain Curator providers of `list` that an operator has taken out of
    /// service.
    fn hide_unlisted_providers<'a>(
        &'a self,
        mut view: ClientView<'a>,
        list: &str,
        session: SessionId,
    ) -> ClientView<'a> {
        if view.znode.num_children() == 0 || !self.has_unlisted_children(list) {
            return view;
        }

        for path in view.znode.children().filter(|path| self.is_unlisted_for(path, session)) {
            view.dead += usize::from(view.hidden.insert(path.name()));
        }
        view
    }

    /// Hides the dead instances of `lists` in `view`.
    fn hide_dead_instances<'a, const N: usize>(
        &'a self,
        mut view: ClientView<'a>,
        lists: [&str; N],
    ) -> ClientView<'a> {
        if !self.has(Feature::DeadPrograms) {
            return view;
        }

        for list in lists {
            let Some(state) = self.services().list(list) else { continue };
            let records =
                health_folder_path(list).ok().and_then(|folder| self.get(folder.as_str()));
            let Some(records) = records else { continue };

            // Do this even if no instance is dead now, because the return of the last one also
            // changed the list.
            if !self.has(Feature::HiddenKeys) {
                view.dead_since = view.dead_since.max(state.revision);
            }

            // Lists do not count dead instances, so equal counts mean that there are none.
            if self.get(list).is_none_or(|znode| znode.num_children() == state.entries) {
                continue;
            }

            for record in records.children() {
                let finding =
                    self.get(record.as_str()).and_then(|znode| HealthRecord::read(znode.data()?));
                let Some(finding) = finding else { continue };
                if has_sequence_number(record.name()) || finding.health() != Health::Gone {
                    continue;
                }

                let instance = self.get(&format!("{list}/{}", record.name()));
                if instance.is_some_and(|znode| znode.czxid.0 == finding.czxid) {
                    view.hidden.insert(record.name());
                    view.dead += 1;
                }
            }
        }

        view
    }

    /// Returns whether the directories of `service` belong to roost's native layout. That is the
    /// case if roost has created `providers`, if a valid provider is found, or if the directories
    /// exist, contain nothing foreign, and are not part of an application's own tree.
    pub(super) fn is_native_service(&self, service: &str) -> bool {
        let [providers, consumers, metadata] = self.directories(service);

        // One invalid entry must not take the view away from the consumers of a real service.
        let is_generated = |list: &Arc<Znode>| matches!(list.lifetime, Lifetime::Folder { .. });
        if self.has(Feature::StableCuratorView) && providers.is_some_and(is_generated) {
            return true;
        }

        let is_provider = |(path, znode): (&ZnodePath, &Znode)| {
            self.provider_for_curator(path.as_str(), znode).is_some()
        };
        if self.sample_entries(providers).any(is_provider) {
            return true;
        }

        // Consumers that were mirrored from another cluster are not ephemeral, so also accept JSON
        // objects.
        let is_consumer = |znode: &Znode| {
            let object = || serde_json::from_slice::<Map<String, Value>>(znode.data()?).ok();
            znode.ephemeral_owner().is_some() || object().is_some()
        };
        let has_foreign_entries = self.sample_entries(providers).next().is_some()
            || self.sample_entries(consumers).any(|(_, znode)| !is_consumer(znode));
        if has_foreign_entries || [providers, consumers, metadata].iter().all(Option::is_none) {
            return false;
        }

        providers.is_some() || !self.is_application_root(service)
    }

    /// Returns whether a client has created the directories of `service` among other folders, as
    /// Kafka does with `consumers` in its chroot. Curator cannot parse those other folders, so
    /// hiding the directories would help no consumer.
    fn is_application_root(&self, service: &str) -> bool {
        let is_foreign_folder = |(path, znode): (&ZnodePath, &Znode)| {
            !OWN_DIRECTORIES.contains(&path.name())
                && znode.ephemeral_owner().is_none()
                && znode.data_len() == 0
                && !self.is_instance(path, znode)
        };

        self.has(Feature::ApplicationRoots)
            && !self.has_generated_directories(service)
            && self.sample_entries(self.get(service)).any(is_foreign_folder)
    }

    /// Iterates over the first few entries of `directory`.
    fn sample_entries<'a>(
        &'a self,
        directory: Option<&'a Arc<Znode>>,
    ) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> {
        let entries =
            directory.into_iter().flat_map(|znode| znode.children()).take(ENTRY_SAMPLE_SIZE);
        entries.filter_map(|path| Some((path, &**self.get(path.as_str())?)))
    }

    /// Returns the path in the native layout that backs what Curator consumers see at `path`, or
    /// `None` if they see the stored znode itself.
    pub fn own_path(&self, path: &str, by_default: bool) -> Option<String> {
        match to_native_path(path) {
            Some((service, native_path)) => {
                self.has_curator_view(service, by_default).then_some(native_path)
            }
            None => self.has_curator_view(path, by_default).then(|| native_list_path(path)),
        }
    }

    /// Returns how clients see `event`, which must be one of the events that led to this state.
    pub fn client_event<'e>(&self, event: &'e Event, by_default: bool) -> ClientEvent<'e> {
        if is_health_path(event.path.as_str()) {
            let changed = self.probe_changes(event).into_iter();
            let also =
                changed.flat_map(|event| self.client_event(&event, by_default).also).collect();
            let listed = self.visibility_event(event);
            return ClientEvent { also, listed, ..ClientEvent::default() };
        }
        if let Some(mut seen) = textbook::client_event(event) {
            // The owner of a Curator instance reads it as enabled, so its own cache of the service
            // must not fetch it again.
            if seen.is_owner_only && !self.is_textbook_provider(&event.path) {
                seen.hidden_from = event.path.parent_str();
            }
            return seen;
        }

        let event_at = |path: &str| {
            let path = ZnodePath::parse(path).ok()?;
            Some(Event { path, ..event.clone() })
        };
        if let Some(own) = NativePath::parse(event.path.as_str()) {
            if !self.has_curator_view(own.service, by_default)
                || !self.is_native_service(own.service)
            {
                return ClientEvent::default();
            }

            // An instance that a Curator client has registered under the same id takes precedence.
            let shown_at = own.curator_path().filter(|path| self.get(path).is_none());
            return ClientEvent {
                hidden_from: Some(own.service),
                also: shown_at.and_then(|path| event_at(&path)).into_iter().collect(),
                ..ClientEvent::default()
            };
        }

        // Deleting a Curator instance uncovers the native provider with the same id.
        let mut also = Vec::new();
        if event.kind == EventKind::Deleted
            && let Some((service, native_path)) = to_native_path(event.path.as_str())
            && self.get(&native_path).is_some()
            && self.has_curator_view(service, by_default)
        {
            also.push(Event { kind: EventKind::Created, ..event.clone() });
        }
        ClientEvent { also, ..ClientEvent::default() }
    }

    /// If `event` records a new probe result, returns a change event for each provider that this
    /// enables or disables.
    ///
    /// Other changes to a health record are ignored. Otherwise, many providers that become suspect
    /// simultaneously would cause a flood of events.
    fn probe_changes(&self, event: &Event) -> Vec<Event> {
        let finding = event.data.as_deref().and_then(HealthRecord::read);
        let finding = finding.filter(|finding| finding.probed == Some(event.stat.mzxid.0));
        let (Some(_), Some(path)) = (finding, health_record_target(event.path.as_str())) else {
            return Vec::new();
        };

        let list = path.parent_str().and_then(|list| self.get(list));
        let others = list.into_iter().flat_map(|list| list.children());
        let is_other = |other: &&ZnodePath| **other != path && !self.is_gone(other);
        let others: Vec<&ZnodePath> = others.filter(is_other).collect();

        // When the probes of all providers fail, all of them are enabled. So if all the others are
        // failing, this result flips them instead of this provider.
        let are_others_failing = others.iter().all(|other| self.is_failing(other));
        let changed = if are_others_failing { others } else { vec![&path] };
        changed
            .into_iter()
            .map(|path| Event {
                kind: EventKind::DataChanged,
                ..self.event_for_instance(event, path.clone())
            })
            .collect()
    }

    /// Translates a client's deletion of what it sees at `path`. Returns `None` if a plain delete
    /// is right, or else the op to run instead, such as one that deletes a service along with its
    /// empty directories.
    ///
    /// Fails with `NoAuth` for a provider in the Curator view, because Curator retries deletions
    /// and a retry must not remove a different registration. Also fails with `NoAuth` for a service
    /// or a list that only looks empty.
    pub fn translate_delete(
        &self,
        path: &ZnodePath,
        version: Option<i32>,
        by_default: bool,
    ) -> Result<Option<Op>, Code> {
        let Some(znode) = self.get(path.as_str()) else {
            let is_provider =
                to_native_path(path.as_str()).is_some_and(|(service, native_path)| {
                    let provider = self
                        .get(&native_path)
                        .and_then(|stored| self.provider_for_curator(&native_path, stored));
                    provider.is_some()
                        && self.has_curator_view(service, by_default)
                        && self.is_native_service(service)
                });
            return if is_provider { Err(Code::NoAuth) } else { Ok(None) };
        };

        // A list with only dead instances looks empty. If it could not be deleted, a client that
        // deletes recursively would retry forever. The providers that are merely out of service
        // keep their list, because a client that removes empty folders must not remove them.
        if znode.num_children() > 0 && znode.children().all(|child| self.is_hidden_instance(child))
        {
            let dead = znode
                .children()
                .filter_map(|child| Some((child.clone(), self.get(child.as_str())?.czxid)));
            let dead = Op::Deregister { candidates: dead.collect() };
            return Ok(Some(Op::Multi(vec![dead, Op::Delete { path: path.clone(), version }])));
        }

        if znode.num_children() > 0 && znode.children().all(|child| self.is_unlisted(child)) {
            return Err(Code::NoAuth);
        }

        let seems_empty = znode.num_children() > 0
            && znode.children().all(|child| OWN_DIRECTORIES.contains(&child.name()))
            && self.has_curator_view(path.as_str(), by_default)
            && self.is_native_service(path.as_str())
            && self.names_max(path.as_str()) == znode.num_children();
        if !seems_empty {
            return Ok(None);
        }

        // The service has nothing but its hidden directories, so delete them too.
        let is_empty = |path: &ZnodePath| {
            self.get(path.as_str()).is_none_or(|directory| directory.num_children() == 0)
        };
        if !znode.children().all(is_empty) {
            return Err(Code::NoAuth);
        }

        let directories = znode.children().map(|path| (path.clone(), None));
        let targets = directories.chain([(path.clone(), version)]);
        Ok(Some(Op::Multi(targets.map(|(path, version)| Op::Delete { path, version }).collect())))
    }

    /// Returns an upper bound on the number of children that a client sees at `path`.
    pub fn names_max(&self, path: &str) -> usize {
        let children = |path: &str| self.get(path).map_or(0, |znode| znode.num_children());
        children(path) + children(&native_list_path(path))
    }

    /// Returns whether the probes of the instance at `path` are failing.
    fn is_failing(&self, path: &ZnodePath) -> bool {
        let znode = self.get(path.as_str());
        znode.is_some_and(|znode| self.health(path, znode.czxid).0 == Health::Unhealthy)
    }

    /// Returns whether the provider at `path` is shown as disabled because its probes fail. If
    /// those of all providers fail, the registry probably cannot reach them, so they stay enabled.
    fn is_disabled_by_probes(&self, path: &ZnodePath) -> bool {
        if !self.is_failing(path) {
            return false;
        }

        let list = path.parent_str().and_then(|list| self.get(list));
        let mut siblings = list.into_iter().flat_map(|list| list.children());
        siblings.any(|sibling| !self.is_gone(sibling) && !self.is_failing(sibling))
    }

    /// Returns whether the instance at `path` is dead, and thus no alternative to a failing one.
    fn is_gone(&self, path: &ZnodePath) -> bool {
        let znode = self.get(path.as_str());
        znode.is_some_and(|znode| self.health(path, znode.czxid).0 == Health::Gone)
    }

    /// Returns the zxid of the last probe result that affects how the provider at `native_path` is
    /// shown. If its own probes are failing, the results of all providers in its list matter, and
    /// so does every provider that comes or goes.
    fn last_probe_change(&self, native_path: &str) -> Zxid {
        let Ok(path) = ZnodePath::parse(native_path) else { return Zxid(0) };
        let probe_zxid = |path: &ZnodePath| {
            let (finding, _) = self.finding(path, self.get(path.as_str())?.czxid)?;
            finding.probed.map(Zxid)
        };

        let list = path.parent_str().and_then(|list| self.get(list));
        let list = list.filter(|_| self.is_failing(&path));
        let siblings = list.into_iter().flat_map(|list| list.children());
        let probes = siblings.chain([&path]).filter_map(probe_zxid);
        probes.chain(list.map(|list| list.pzxid())).max().unwrap_or_default()
    }

    /// Converts the provider at `native_path` to Curator's format. Returns `None` if its data
    /// cannot be parsed.
    fn provider_for_curator(&self, native_path: &str, znode: &Znode) -> Option<Data> {
        let (list_path, id) = native_path.rsplit_once('/')?;
        let list = self.layouts().list_at(list_path)?;
        let path = ZnodePath::parse(native_path).ok()?;
        let (health, _) = self.health(&path, znode.czxid);
        let mut provider =
            self.effective_instance(&list, &path, znode.bytes(), health).ok()?.instance;

        if self.is_disabled_by_probes(&path) {
            OUT_OF_SERVICE.clone_into(&mut provider.status);
        }

        let (service, _) = list_path.rsplit_once('/')?;
        // Reuse the payload class of an existing Curator instance, since consumers can already read
        // that.
        let mut curator_instances =
            self.get(service)?.children().filter(|child| !OWN_DIRECTORIES.contains(&child.name()));
        let sample = curator_instances.next().and_then(|path| self.get(path.as_str())?.data());
        let payload = sample.and_then(|data| payload_class(data));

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

    /// Returns the data and the stat.
    pub fn read(&self) -> (Option<Data>, Stat) {
        (self.data().cloned(), self.stat())
    }

    /// Returns the stat, adjusted to match the view.
    pub fn stat(&self) -> Stat {
        let stat = self.znode.stat();
        let providers_cversion = match &self.view {
            View::Service(Some(providers)) => providers.stat().cversion,
            _ => 0,
        };

        Stat {
            mzxid: self.mzxid(),
            version: self.version,
            // A hidden instance counts as a deleted child.
            cversion: stat.cversion.wrapping_add(providers_cversion).wrapping_add(self.dead as i32),
            data_length: self.data().map_or(0, |data| data.len()) as u32,
            num_children: self.num_children() as u32,
            pzxid: self.pzxid(),
            ..stat
        }
    }

    /// Returns the zxid of the latest change to the data.
    pub fn mzxid(&self) -> Zxid {
        match &self.view {
            View::Provider(_, changed) => *changed,
            _ => self.znode.mzxid,
        }
    }

    /// Returns the zxid of the latest change to the list of children.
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
            View::Service(_) => self.merged_children().len(),
            _ if self.hidden.is_empty() => self.znode.num_children(),
            _ => self.visible_children().count(),
        }
    }

    /// Calls `visit` with the name of each child, in order.
    pub fn each_name(&self, visit: impl FnMut(&'a str)) {
        match &self.view {
            View::Service(_) => self.merged_children().into_iter().for_each(visit),
            _ => self.visible_children().for_each(visit),
        }
    }

    /// Iterates over the names of the stored children that are not hidden.
    fn visible_children(&self) -> impl Iterator<Item = &'a str> {
        self.znode.children().map(ZnodePath::name).filter(|name| !self.hidden.contains(name))
    }

    /// Returns the sorted union of the names of the Curator instances and the native providers.
    fn merged_children(&self) -> Vec<&'a str> {
        let View::Service(providers) = &self.view else { return Vec::new() };
        let curator_instances =
            self.visible_children().filter(|name| !OWN_DIRECTORIES.contains(name));
        let providers =
            providers.iter().copied().flat_map(|list| list.children().map(ZnodePath::name));
        let providers = providers.filter(|name| !self.hidden.contains(name));

        let mut names: Vec<&str> = curator_instances.chain(providers).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::SUSPECTS;
    use crate::types::{Acl, CreateMode, Outcome, Perms, Reply, SessionId, Txn, TxnTime};

    const OWN: &str = r#"{"host":"10.0.0.5","port":80}"#;
    const CURATOR: &str =
        r#"{"name":"web","id":"c","address":"10.0.0.6","port":80,"payload":null}"#;

    fn apply(tree: &mut Tree, session: SessionId, op: Op) -> (Reply, Vec<Event>) {
        let (origin, authority) = Default::default();
        let txn = Txn { origin, ..Txn::new(session, authority, op) };
        match tree.apply(TxnTime::default(), &txn) {
            Outcome::Applied(applied) => {
                (applied.result.expect("the transaction succeeds"), applied.events)
            }
            other => panic!("{other:?}"),
        }
    }

    fn create(tree: &mut Tree, session: SessionId, path: &str, data: &str) -> Vec<Event> {
        let path = ZnodePath::parse(path).unwrap();
        let mode = if data.is_empty() { CreateMode::Persistent } else { CreateMode::Ephemeral };
        let parent = path.parent().unwrap();
        let name = path.name().to_owned();
        let data = Some(Data::new(data.as_bytes()));
        let op = Op::Create { parent, name, data, acl: Vec::new(), mode };
        apply(tree, session, op).1
    }

    fn delete(tree: &mut Tree, path: &str) -> Vec<Event> {
        let path = ZnodePath::parse(path).unwrap();
        apply(tree, SessionId::NONE, Op::Delete { path, version: None }).1
    }

    /// Returns a tree with a service that has a native provider `a`, a consumer, and a Curator
    /// instance `c`.
    fn web_service() -> (Tree, SessionId) {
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
    fn a_service_lists_only_instances_but_its_directories_stay_readable() {
        let (tree, _) = web_service();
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
        assert_eq!(parse_instance(&list, "a", Some(&data)).unwrap().addr(), "10.0.0.5:80");

        let own = tree.get("/services/web/providers/a").unwrap().stat();
        assert_eq!((stat.czxid, stat.ephemeral_owner), (own.czxid, own.ephemeral_owner));
        assert_eq!(tree.client_view("/services/web/a", &[], false).err(), Some(Code::NoNode));
    }

    #[test]
    fn an_instance_whose_check_fails_is_disabled_unless_all_fail() {
        let (mut tree, session) = web_service();
        create(&mut tree, session, "/services/web/providers/b", OWN);

        // For each provider: whether it is enabled, and what caches compare.
        let seen = |tree: &Tree| {
            ["a", "b"].map(|name| {
                let path = format!("/services/web/{name}");
                let (data, stat) = tree.client_view(&path, &[], true).unwrap().read();
                let json: Value = serde_json::from_slice(&data.unwrap()).unwrap();
                (json.get("enabled") != Some(&Value::Bool(false)), stat.mzxid, stat.version)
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
            assert_eq!(after.map(|(is_enabled, ..)| is_enabled), enabled);

            let notified = events.iter().flat_map(|event| tree.client_event(event, true).also);
            let notified: Vec<String> = notified.map(|event| event.path.to_string()).collect();
            for (index, name) in ["a", "b"].into_iter().enumerate() {
                let has_changed = before[index].0 != after[index].0;
                assert_eq!(
                    notified.contains(&format!("/services/web/{name}")),
                    has_changed,
                    "{name}"
                );
                assert!(!has_changed || before[index].1 < after[index].1, "caches would ignore it");
                assert_eq!(before[index].2 != after[index].2, has_changed);
            }
            before = after;
        }

        // A session that becomes suspect changes nothing that clients see.
        let record = format!("{SUSPECTS}/{session}");
        create(&mut tree, SessionId::NONE, SUSPECTS, "");
        let suspect =
            r#"{"since_cluster_ms":0,"hold_until_cluster_ms":9,"services":[],"policy":"p"}"#;
        let events = create(&mut tree, session, &record, suspect);
        assert!(events.len() > 1, "events for its instance records");
        assert!(events.iter().all(|event| tree.client_event(event, true).also.is_empty()));
        assert_eq!(seen(&tree), before);
    }

    #[test]
    fn foreign_directories_with_the_same_names_are_shown_unchanged() {
        let (mut tree, session) = web_service();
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
        assert_eq!(names(&tree, "/services/old", true), [""; 0], "an empty roost list");
    }

    #[test]
    fn the_view_needs_the_feature_and_obeys_policies() {
        let (mut tree, session) = web_service();
        let level = std::mem::take(&mut tree.level);
        assert_eq!(names(&tree, "/services/web", true).len(), 3);
        tree.level = level;

        for path in ["/roost", "/roost/policies", "/roost/policies/curator"] {
            create(&mut tree, SessionId::NONE, path, "");
        }

        let policy = r#"{"set_by":"a","reason":"b","pattern":"/services/*""#;
        let policy_path = "/roost/policies/curator/p";
        for (mode, count) in [("", 2), (r#","mode":"off""#, 3)] {
            // `create` makes znodes with data ephemeral, so this needs a session.
            create(&mut tree, session, policy_path, &format!("{policy}{mode}}}"));
            for by_default in [true, false] {
                assert_eq!(names(&tree, "/services/web", by_default).len(), count, "{mode}");
            }
            delete(&mut tree, policy_path);
        }
    }

    #[test]
    fn the_view_respects_the_acls_of_providers() {
        let (mut tree, _) = web_service();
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
    fn provider_events_are_reported_at_their_curator_paths() {
        let (mut tree, session) = web_service();
        let translate = |tree: &Tree, events: &[Event]| {
            let [event] = events else { panic!("{events:?}") };
            let ClientEvent { hidden_from, also, .. } = tree.client_event(event, true);
            let also = also.first().map(|extra| (extra.kind, extra.path.to_string()));
            (hidden_from.map(str::to_owned), also)
        };
        let web = Some("/services/web".to_owned());
        let event_at = |kind, path: &str| Some((kind, path.to_owned()));

        let created = create(&mut tree, session, "/services/web/providers/b", OWN);
        assert_eq!(
            translate(&tree, &created),
            (web.clone(), event_at(EventKind::Created, "/services/web/b"))
        );
        assert_eq!(tree.client_event(&created[0], false), ClientEvent::default());

        let consumer = create(&mut tree, session, "/services/web/consumers/y", "{}");
        assert_eq!(translate(&tree, &consumer), (web.clone(), None));

        // A Curator instance with the same id hides the provider until it is deleted.
        let same = create(&mut tree, session, "/services/web/b", CURATOR);
        assert_eq!(translate(&tree, &same), (None, None));
        let left = delete(&mut tree, "/services/web/b");
        assert_eq!(
            translate(&tree, &left),
            (None, event_at(EventKind::Created, "/services/web/b"))
        );

        let gone = delete(&mut tree, "/services/web/providers/b");
        assert_eq!(translate(&tree, &gone), (web, event_at(EventKind::Deleted, "/services/web/b")));
    }

    #[test]
    fn a_client_can_delete_an_empty_service_but_not_a_provider() {
        let (mut tree, _) = web_service();
        let deletion = |tree: &Tree, path: &str| {
            tree.translate_delete(&ZnodePath::parse(path).unwrap(), None, true)
        };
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
        let op = deletion(&tree, "/services/web").unwrap().unwrap();
        apply(&mut tree, SessionId::NONE, op);
        assert!(tree.get("/services/web").is_none());
    }
}
