//! A validated deregistration request: which registrations it selects, and which blocks it creates.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde_json::json;

use roost_core::access::Right;
use roost_core::api::Deregistration;
use roost_core::limits::{BLOCK_MS_MAX, DEREGISTER_ZNODES_MAX};
use roost_core::policy::{Pattern, Target};
use roost_core::registry::native_directory;
use roost_core::system::{BlockExtension, TOMBSTONES, Tombstone};
use roost_core::tree::{Tree, Znode};
use roost_core::types::{
    AclId, CreateMode, Data, Feature, Op, PathError, SessionId, ZnodePath, Zxid,
};

use super::descendants;
use super::listed::{
    has_id, is_list_entry, is_registration, list_patterns, list_registrations, match_children,
};
use crate::services::ServiceError;

/// Returns the path of the tombstone that blocks the registration at `path` from coming back.
pub(super) fn tombstone_path(path: &ZnodePath) -> Result<ZnodePath, PathError> {
    Tombstone::Path(path.clone()).path()
}

/// How long removed instances are blocked from registering again, and why.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) ms: u64,
    reason: String,
    /// The tombstones that also apply to the other layouts of their services.
    extended: BTreeMap<ZnodePath, BlockExtension>,
}

impl Block {
    /// Extracts the block from a request. Returns `None` if the request does not ask for one.
    pub(super) fn new(body: &Deregistration) -> Result<Option<Block>, ServiceError> {
        let Some(ms) = body.block_ms else { return Ok(None) };
        if !(1..=BLOCK_MS_MAX).contains(&ms) {
            let message = format!("block_ms is {ms}: it must be between 1 and {BLOCK_MS_MAX}");
            return Err(ServiceError::bad_arguments(message));
        }
        let reason = body.reason.clone().unwrap_or_default();
        Ok(Some(Block { ms, reason, extended: BTreeMap::new() }))
    }

    /// Returns the ops that create or replace `tombstones`.
    pub(super) fn ops(
        &self,
        tree: &Tree,
        tombstones: &[ZnodePath],
        now_ms: u64,
    ) -> Result<Vec<Op>, PathError> {
        if tombstones.is_empty() {
            return Ok(Vec::new());
        }

        let parent = ZnodePath::parse(TOMBSTONES)?;
        let mut ops = tree.create_missing_ops([&parent]);
        let record = json!({
            "reason": self.reason,
            "set_at_ms": now_ms,
            "expires_at_ms": now_ms.saturating_add(self.ms),
        });

        for path in tombstones {
            let mut record = record.clone();
            if let Some(other_layouts) = self.extended.get(path) {
                other_layouts.add_to(&mut record);
            }
            let data = Data::new(record.to_string().as_bytes());

            // A znode's TTL cannot be changed, so an existing tombstone has to be replaced.
            if tree.get(path.as_str()).is_some() {
                ops.push(Op::Delete { path: path.clone(), version: None });
            }
            ops.push(tree.create_op(path, Some(data), CreateMode::Ttl(self.ms)));
        }
        Ok(ops)
    }
}

/// Which registrations to remove.
#[derive(Debug)]
pub(super) enum RegistrationFilter {
    Path(ZnodePath),
    Id(String),
    Session(SessionId),
    Instances(Target),
}

#[derive(Debug)]
pub(super) struct RemovalRequest {
    pub(super) filter: RegistrationFilter,
    namespace: String,
    services: Vec<String>,
    /// The request's pattern, and the native directories of its services. Every registration that
    /// they match is in scope, even one that cannot be parsed.
    patterns: Vec<Pattern>,
    /// Where the block of an address applies: `patterns`, and the services in all layouts.
    block_scopes: Vec<Pattern>,
    pub(super) block: Option<Block>,
    pub(super) reason: String,
    pub(super) dry_run: bool,
}

impl RemovalRequest {
    pub(super) fn new(
        namespace: &str,
        body: Deregistration,
    ) -> Result<RemovalRequest, ServiceError> {
        let block = Block::new(&body)?;
        let is_narrowed = body.services.is_some() || body.pattern.is_some();
        let services = body.services.unwrap_or_default();
        let patterns = parse_patterns(namespace, &services, body.pattern)?;

        let Deregistration { instance, session, ip, selector, dry_run, .. } = body;
        let wanted = if let Some(session) = session {
            if is_narrowed {
                let message = "services and pattern cannot be combined with session, because a session is closed as a whole";
                return Err(ServiceError::bad_arguments(message));
            }
            RegistrationFilter::Session(
                SessionId::from_str(&session).map_err(ServiceError::bad_arguments)?,
            )
        } else if let Some(ip) = ip {
            // Also accept an IPv6 address in brackets without a port, as in a URL.
            let bare = ip.trim().strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
            let bare = bare.unwrap_or(ip.trim());
            RegistrationFilter::Instances(Target::from_ip(bare).ok_or_else(|| {
                ServiceError::bad_arguments(format!(
                    "ip is {ip:?}: expected an IP address, with or without a port"
                ))
            })?)
        } else if let Some(labels) = selector {
            if labels.is_empty() {
                return Err(ServiceError::bad_arguments(
                    "selector is empty, which would select everything",
                ));
            }
            RegistrationFilter::Instances(Target::Selector(labels))
        } else {
            match instance.unwrap_or_default() {
                path if path.starts_with('/') => RegistrationFilter::Path(ZnodePath::parse(&path)?),
                id if id.is_empty() => {
                    return Err(ServiceError::bad_arguments("instance is empty"));
                }
                id => RegistrationFilter::Id(id),
            }
        };

        let reason = body.reason.unwrap_or_default();
        Ok(RemovalRequest {
            filter: wanted,
            namespace: namespace.to_owned(),
            services,
            block_scopes: patterns.clone(),
            patterns,
            block,
            reason,
            dry_run,
        })
    }

    /// Looks up the directories of the services. This must happen before the removal, because an
    /// etcd service disappears with its last instance.
    pub(super) fn resolve_services(
        &mut self,
        tree: &Tree,
        authority: &[AclId],
    ) -> Result<(), ServiceError> {
        let may_block = |scope: &Pattern| tree.access().covers(authority, scope, Right::Operate);

        for service in &self.services {
            let lists = list_patterns(tree, &self.namespace, service)?;
            let may_block_lists = lists.iter().all(may_block);
            let first_list = lists.first().cloned();
            self.block_scopes.extend(lists);

            let name = Pattern::for_service(&self.namespace, service);
            let Some(name) = name.filter(|name| tree.has(Feature::ServiceNames) && may_block(name))
            else {
                continue;
            };

            // A grant on the name does not cover a folder that can hold more than this service,
            // such as a directory of etcd keys. Its holder blocks the address by name instead.
            if !may_block_lists {
                self.block_scopes.retain(|scope| {
                    let is_one_list = scope.as_str().strip_prefix(&*scope.prefix) == Some("/*");
                    !(is_one_list && name.matches_in(tree.layouts(), &scope.prefix))
                });
                self.block_scopes.push(name);
            } else if let Some(block) = &mut self.block
                && let RegistrationFilter::Instances(Target::Address(host, port)) = &self.filter
                && let Some(scope) = first_list
            {
                // The host could come back in a layout that the service does not use yet.
                let can_overlap = |other: &&Pattern| {
                    tree.layouts().service_of(&other.prefix).is_none()
                        || name.matches_in(tree.layouts(), &other.prefix)
                };
                let except = self.block_scopes.iter().filter(can_overlap).cloned().collect();
                let tombstone = Tombstone::Address { host: host.clone(), port: *port, scope };
                block.extended.insert(tombstone.path()?, BlockExtension { service: name, except });
            }
        }
        Ok(())
    }

    /// Fails if the request names an existing service that its patterns would read as a wildcard.
    pub(super) fn check_wildcards(&self, tree: &Tree) -> Result<(), ServiceError> {
        for service in &self.services {
            if service.contains('*') || self.namespace.contains('*') {
                list_patterns(tree, &self.namespace, service)?;
            }
        }
        Ok(())
    }

    /// Returns the selected registrations, sorted by path. Runs in O(ephemerals + instances),
    /// unless the request selects a path or a session.
    pub(super) fn candidates(&self, tree: &Tree) -> Result<Vec<(ZnodePath, Zxid)>, ServiceError> {
        let listed: BTreeSet<ZnodePath> = self
            .services
            .iter()
            .flat_map(|service| list_registrations(tree, &self.namespace, service))
            .collect();
        let select = |path: &ZnodePath| {
            let znode = tree.get(path.as_str())?;
            let is_selected = self.selects(tree, path, znode, listed.contains(path));
            is_selected.then(|| (path.clone(), znode.stat().czxid))
        };

        let mut found: Vec<_> = match &self.filter {
            RegistrationFilter::Path(path) => select(path).into_iter().collect(),
            RegistrationFilter::Session(session) => {
                tree.ephemerals(*session).filter_map(select).collect()
            }
            _ => {
                // Search the named services, all ephemerals and all persistent instances. One match
                // beyond the limit is enough to tell that the limit is exceeded.
                let ephemerals = tree.sessions().flat_map(|(_, session)| session.ephemerals());
                let everywhere = ephemerals.chain(persistent_instances(tree));
                let unlisted = everywhere.filter(|path| !listed.contains(*path));
                let all = listed.iter().chain(unlisted);
                all.filter_map(select).take(DEREGISTER_ZNODES_MAX + 1).collect()
            }
        };

        // A session is closed as a whole, so the limit applies to it only if each registration
        // needs a tombstone.
        let is_session = matches!(self.filter, RegistrationFilter::Session(_));
        if is_session && self.block.is_some() && found.len() > DEREGISTER_ZNODES_MAX {
            let message = format!(
                "the session has {} registrations, but block_ms can block at most \
                     {DEREGISTER_ZNODES_MAX}: omit block_ms",
                found.len()
            );
            return Err(ServiceError::bad_arguments(message));
        }
        if !is_session && found.len() > DEREGISTER_ZNODES_MAX {
            let message = format!(
                "the request selects more than {DEREGISTER_ZNODES_MAX} registrations: narrow \
                     it down with services or pattern"
            );
            return Err(ServiceError::bad_arguments(message));
        }

        found.sort();
        Ok(found)
    }

    /// Returns whether the request selects a znode. `is_listed` is true if one of the requested
    /// services lists the znode.
    fn selects(&self, tree: &Tree, path: &ZnodePath, znode: &Znode, is_listed: bool) -> bool {
        let is_narrowed = !self.services.is_empty() || !self.patterns.is_empty();
        let pattern =
            self.patterns.iter().find(|pattern| pattern.matches_in(tree.layouts(), path.as_str()));
        if is_narrowed && !is_listed && pattern.is_none() {
            return false;
        }

        // Only its own site can remove or drain an imported instance. Selecting one would make a
        // request for a whole service fail.
        if znode.site().is_some() && !matches!(self.filter, RegistrationFilter::Path(_)) {
            return false;
        }

        let claim = || match pattern {
            Some(pattern) => tree.selected_claim(path, znode, pattern),
            None => tree.instance_claim(path, znode),
        };
        match &self.filter {
            RegistrationFilter::Session(_) => true,
            RegistrationFilter::Path(_) => is_registration(tree, path, znode),
            RegistrationFilter::Id(id) if !has_id(path, id) => false,
            RegistrationFilter::Id(_) => {
                claim().is_some() || (is_narrowed && is_list_entry(tree, path, znode))
            }
            RegistrationFilter::Instances(target) => {
                claim().is_some_and(|claim| target.selects(path.as_str(), &claim))
            }
        }
    }

    /// Returns the paths of the tombstones that block `candidates` from registering again.
    pub(super) fn tombstones(
        &self,
        candidates: &[(ZnodePath, Zxid)],
    ) -> Result<Vec<ZnodePath>, ServiceError> {
        if self.block.is_none() {
            return Ok(Vec::new());
        }

        let paths = match &self.filter {
            // Block the address itself, with one tombstone for each distinct pattern, or everywhere
            // if there are no patterns.
            RegistrationFilter::Instances(Target::Address(host, port)) => {
                let mut scopes: Vec<Pattern> = Vec::new();
                for pattern in &self.block_scopes {
                    if !scopes.contains(pattern) {
                        scopes.push(pattern.clone());
                    }
                }
                if scopes.is_empty() {
                    scopes.push(
                        "/**"
                            .parse::<Pattern>()
                            .map_err(|err| ServiceError::bad_arguments(err.to_string()))?,
                    );
                }

                let with_scope =
                    |scope| Tombstone::Address { host: host.clone(), port: *port, scope };
                scopes
                    .into_iter()
                    .map(|scope| with_scope(scope).path())
                    .collect::<Result<Vec<_>, _>>()?
            }
            // Block the path even if nothing is currently registered there.
            RegistrationFilter::Path(path) => vec![tombstone_path(path)?],
            _ => {
                candidates.iter().map(|(path, _)| tombstone_path(path)).collect::<Result<_, _>>()?
            }
        };
        Ok(paths)
    }

    /// Returns the op that creates the tombstones and removes `candidates` with the znodes under
    /// them, given the state in `tree`.
    pub(super) fn op(
        &self,
        tree: &Tree,
        authority: &[AclId],
        candidates: Vec<(ZnodePath, Zxid)>,
        tombstones: &[ZnodePath],
        now_ms: u64,
    ) -> Result<Op, ServiceError> {
        let mut ops = match &self.block {
            Some(block) => block.ops(tree, tombstones, now_ms)?,
            None => Vec::new(),
        };
        ops.extend(descendants::deletion_ops(tree, authority, &candidates));
        ops.push(Op::Deregister { candidates });
        Ok(Op::Multi(ops))
    }
}

/// Iterates over the listed instances that belong to no session.
fn persistent_instances(tree: &Tree) -> impl Iterator<Item = &ZnodePath> {
    let lists = tree.services().occupied().flat_map(|(_, _, lists)| lists.iter());
    let entries = lists.filter_map(|list| tree.get(list.as_str())).flat_map(|list| list.children());
    entries.filter(|path| {
        let znode = tree.get(path.as_str());
        znode
            .is_some_and(|znode| znode.ephemeral_owner().is_none() && tree.is_instance(path, znode))
    })
}

/// Builds the value of [`RemovalRequest::patterns`].
fn parse_patterns(
    namespace: &str,
    services: &[String],
    pattern: Option<String>,
) -> Result<Vec<Pattern>, ServiceError> {
    let mut patterns = Vec::new();

    // Only other layouts, such as etcd's, allow a slash in the name of a service.
    for service in services.iter().filter(|service| !service.contains('/')) {
        patterns.push(match_children(&native_directory(namespace, service, "providers")?)?);
    }
    if let Some(pattern) = pattern {
        patterns.push(
            pattern
                .parse::<Pattern>()
                .map_err(|err| ServiceError::bad_arguments(err.to_string()))?,
        );
    }
    Ok(patterns)
}
