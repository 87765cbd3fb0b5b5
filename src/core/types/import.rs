//! The changes that import znodes from another site, and the mark that such znodes carry.

use serde::{Deserialize, Serialize};

use super::{Acl, AclId, Data, Perms, SessionId, ZnodePath};

/// The scheme of the identity that owns the znodes imported from a site. No client can have such an
/// identity, or put it into an access control list.
const SITE_SCHEME: &str = "site";

/// Stands for the lease that an imported etcd key has in its own site. Some keys count as
/// registrations only if they have a lease.
pub const IMPORTED_LEASE: SessionId = SessionId(u64::MAX);

/// What the site in which an instance runs knows about its health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ReportedHealth {
    /// The instance has no known problem.
    #[default]
    Healthy,
    /// The instance sends no heartbeats, but is held by removal protection.
    Suspect,
    /// The instance is failing its probes.
    Unhealthy,
    /// The instance is dead, because its port refuses connections.
    Refused,
    /// The instance is dead, because it did not report in time.
    Silent,
}

impl ReportedHealth {
    /// Returns whether the instance has no known problem.
    pub fn is_healthy(&self) -> bool {
        *self == ReportedHealth::Healthy
    }
}

/// The permissions of the site's entry in a protected import. They serve only as a mark.
const PROTECTED_MARK: Perms = Perms(Perms::WRITE.0 | Perms::ADMIN.0);

/// Who may read a znode in its own site. An empty list stands for everyone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readers {
    /// The identities that may read the znode's data.
    pub znode: Vec<AclId>,
    /// The identities that may list its parent, and so learn its name.
    pub list: Vec<AclId>,
}

impl Readers {
    /// Returns whether everyone may read the znode and list its parent.
    pub fn is_public(&self) -> bool {
        self.znode.is_empty() && self.list.is_empty()
    }

    /// Returns the total size of the identities.
    pub fn bytes(&self) -> usize {
        self.znode.iter().chain(&self.list).map(|id| id.scheme.len() + id.id.len()).sum()
    }
}

/// One step of an [`Op::Import`](super::Op::Import).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportChange {
    /// Creates or updates an imported znode, unless the path belongs to another znode.
    Put {
        /// The path of the copy or the failover instance.
        path: ZnodePath,
        /// The registration.
        data: Option<Data>,
    },
    /// Removes a znode if it was imported from the site.
    Remove {
        /// The path of the copy or the failover instance.
        path: ZnodePath,
    },
    /// Creates an ordinary znode that failover instances depend on, unless it exists.
    Provide {
        /// The path of the znode.
        path: ZnodePath,
        /// The data of the znode.
        data: Option<Data>,
    },
    /// Takes the local instances of a list out of service, including those that register later.
    Withdraw {
        /// The path of the list.
        list: ZnodePath,
    },
    /// Reverts `Withdraw`.
    Reinstate {
        /// The path of the list.
        list: ZnodePath,
    },
    /// Records the health of an imported instance.
    SetHealth {
        /// The path of the copy or the failover instance.
        path: ZnodePath,
        /// The health.
        health: ReportedHealth,
    },
    /// Records whether a copy may be out of date, which makes it suspect.
    SetStale {
        /// The path of the copy.
        path: ZnodePath,
        /// Whether its site has stopped responding.
        is_stale: bool,
    },
    /// Decides whether a local instance stays in service while its list is withdrawn.
    SetExempt {
        /// The path of the instance.
        path: ZnodePath,
        /// Whether it stays in service.
        is_exempt: bool,
    },
    /// Like `Put`, and also sets who may read the znode.
    PutProtected {
        /// The path of the copy or the failover instance.
        path: ZnodePath,
        /// The registration.
        data: Option<Data>,
        /// Who may read the original.
        readers: Readers,
    },
    /// Like `Provide`, for a znode that not everyone may read.
    ProvideProtected {
        /// The path of the znode.
        path: ZnodePath,
        /// The data of the znode.
        data: Option<Data>,
        /// Who may read the original.
        readers: Readers,
    },
    /// Adds an application to a Dubbo mapping, as its providers would if they ran in this site.
    AddToMapping {
        /// The path of the mapping, which is created if necessary.
        path: ZnodePath,
        /// The name of the application.
        application: String,
        /// Who may read the other site's mapping.
        readers: Readers,
    },
}

impl ImportChange {
    /// Returns the path that the change refers to.
    pub fn path(&self) -> &ZnodePath {
        match self {
            ImportChange::Put { path, .. }
            | ImportChange::PutProtected { path, .. }
            | ImportChange::ProvideProtected { path, .. }
            | ImportChange::AddToMapping { path, .. }
            | ImportChange::Remove { path }
            | ImportChange::SetHealth { path, .. }
            | ImportChange::SetStale { path, .. }
            | ImportChange::SetExempt { path, .. }
            | ImportChange::Provide { path, .. } => path,
            ImportChange::Withdraw { list } | ImportChange::Reinstate { list } => list,
        }
    }

    /// Returns the size of the path and the contents.
    pub fn bytes(&self) -> usize {
        let size = |data: &Option<Data>| data.as_deref().map_or(0, <[u8]>::len);
        let contents = match self {
            ImportChange::Put { data, .. } | ImportChange::Provide { data, .. } => size(data),
            ImportChange::PutProtected { data, readers, .. }
            | ImportChange::ProvideProtected { data, readers, .. } => size(data) + readers.bytes(),
            ImportChange::AddToMapping { application, readers, .. } => {
                application.len() + readers.bytes()
            }
            _ => 0,
        };
        self.path().as_str().len() + contents
    }
}

impl Acl {
    /// Returns the entry that marks a znode as imported from `site`. It must come last.
    pub fn site(site: &str) -> Acl {
        Acl { perms: Perms::WRITE, id: AclId::new(SITE_SCHEME, site) }
    }

    /// Like [`Acl::site`], for a znode whose other entries are the readers of its original.
    pub(crate) fn protecting_site(site: &str) -> Acl {
        Acl { perms: PROTECTED_MARK, ..Acl::site(site) }
    }
}

/// Returns whether a znode with this access control list is imported, and protected in its own
/// site.
pub fn is_protected_import(acl: &[Acl]) -> bool {
    acl.last().is_some_and(|rule| rule.perms == PROTECTED_MARK && rule.id.scheme == SITE_SCHEME)
}

/// Returns the site from which a znode with this access control list was imported.
pub fn imported_from(acl: &[Acl]) -> Option<&str> {
    let last = acl.last().filter(|rule| rule.id.scheme == SITE_SCHEME)?;
    Some(&last.id.id)
}

/// Returns the session or lease that decides whether a znode counts as a registration.
pub fn registering_owner(owner: SessionId, acl: &[Acl]) -> SessionId {
    if imported_from(acl).is_some() { IMPORTED_LEASE } else { owner }
}
