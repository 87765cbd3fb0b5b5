//! Looks up Consul registrations by host and ID. Clients refer to their instances and checks only
//! by IDs, which are unique per host.

use std::collections::BTreeSet;
use std::sync::Arc;

use roost_cluster::node::Consistency;
use roost_core::access::Right;
use roost_core::identity::superuser;
use roost_core::registry::CheckedService;
use roost_core::tree::Tree;
use roost_core::types::{ZnodePath, Zxid};

use super::request::ConsulRequest;
use super::response::ConsulError;
use crate::services::{Projection, Registered};

/// An instance that was registered through the Consul API.
#[derive(Clone, Debug)]
pub(super) struct ConsulRegistration {
    pub(super) path: ZnodePath,
    pub(super) host: String,
    pub(super) record: CheckedService,
}

impl ConsulRegistration {
    /// Reads the registration at `path`. Returns `None` unless a Consul client created it.
    fn read(tree: &Tree, path: &ZnodePath) -> Option<ConsulRegistration> {
        let (data, record, _) = tree.checked(path)?;
        tree.own_session(path.as_str())?;
        let host = data["host"].as_str()?.to_owned();
        Some(ConsulRegistration { path: path.clone(), host, record })
    }
}

/// The kind of ID by which a client refers to a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IdKind {
    /// The service ID.
    Service,
    /// The ID of one of the instance's checks.
    Check,
}

/// A node name, and a service or check ID on that node.
type RegistrationKey = (String, IdKind, String);

/// An index of all Consul registrations, by each of their IDs.
#[derive(Default)]
pub(super) struct Registrations(BTreeSet<(RegistrationKey, ZnodePath)>);

impl Projection for Registrations {
    type Instance = Vec<RegistrationKey>;
    type Answer = ();

    const FINDS_ALL: bool = true;

    fn instance(_: &str, registered: &Registered<'_>) -> Vec<RegistrationKey> {
        let Some(CheckedService { node, id, checks, .. }) = &registered.checked else {
            return Vec::new();
        };
        let checks = checks.iter().map(|check| (node.clone(), IdKind::Check, check.id.clone()));
        [(node.clone(), IdKind::Service, id.clone())].into_iter().chain(checks).collect()
    }

    /// Keeps all instances, because a client may also modify one that is hidden from discovery.
    fn chosen(registered: Vec<Registered<'_>>) -> Vec<Registered<'_>> {
        registered
    }

    fn note_instance(
        &mut self,
        _: Zxid,
        (_, path): &(Arc<str>, ZnodePath),
        keys: Arc<Vec<RegistrationKey>>,
        is_present: bool,
    ) {
        for key in keys.iter() {
            let entry = (key.clone(), path.clone());
            if is_present {
                self.0.insert(entry);
            } else {
                self.0.remove(&entry);
            }
        }
    }
}

/// Finds the registration with `id` that the caller may modify. Other callers may be using the same
/// ID.
///
/// A miss is confirmed with a linearizable read, because clients re-register after a 404.
pub(super) async fn find(
    request: &ConsulRequest,
    kind: IdKind,
    id: &str,
) -> Result<Option<ConsulRegistration>, ConsulError> {
    let node = &request.server.node;
    let first = ((request.node_name.clone(), kind, id.to_owned()), ZnodePath::root());
    let lookup = async || {
        let index = request.server.registrations.all(&[superuser()], "").await;
        let tree = node.local();
        let candidates =
            index.projection.0.range(first.clone()..).take_while(|(key, _)| *key == first.0);
        let may_modify =
            |path: &&ZnodePath| tree.may(&request.caller.authority, path.as_str(), Right::Register);
        let mut paths = candidates.map(|(_, path)| path).filter(may_modify);
        paths.find_map(|path| ConsulRegistration::read(&tree, path))
    };

    if let Some(registration) = lookup().await {
        return Ok(Some(registration));
    }

    node.read(Consistency::Linearizable, Zxid(0)).await?;
    Ok(lookup().await)
}

/// Like [`find`], but fails with 404 if there is no such registration.
pub(super) async fn require(
    request: &ConsulRequest,
    kind: IdKind,
    id: &str,
) -> Result<ConsulRegistration, ConsulError> {
    let label = if kind == IdKind::Check { "check" } else { "service" };
    find(request, kind, id).await?.ok_or_else(|| ConsulError::unknown_id(label, id))
}
