//! What a client means when it names a site, which Consul and its DNS interface call a datacenter.

use super::records::{copy_namespace, link, own_name};
use crate::tree::Tree;

/// Consul's default datacenter, and the name of a cluster that has no other.
pub const DEFAULT_DATACENTER: &str = "dc1";

/// The instances that a request reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SiteScope {
    /// The namespace that holds them.
    pub namespace: String,
    /// Whether failover instances are left out.
    pub omits_failover: bool,
}

impl SiteScope {
    /// Returns where to find the instances that `site` has in `namespace`, or `None` if it is
    /// neither this site nor a linked one.
    ///
    /// This site's own name excludes failover instances in strict mode, or if `is_exact` is set.
    pub fn named(tree: &Tree, namespace: &str, site: &str, is_exact: bool) -> Option<SiteScope> {
        if own_name(tree) == Some(site) {
            return Some(SiteScope::local(tree, namespace, is_exact));
        }

        link(tree, site)?;
        Some(SiteScope { namespace: copy_namespace(namespace, site), omits_failover: false })
    }

    fn local(tree: &Tree, namespace: &str, is_exact: bool) -> SiteScope {
        let omits_failover = is_exact || tree.mode().is_strict();
        SiteScope { namespace: namespace.to_owned(), omits_failover }
    }
}

/// Why a datacenter name selects nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatacenterError {
    /// Neither this site nor a linked one has the name.
    Unknown,
    /// The name is configured for this site, but also belongs to a linked one.
    Ambiguous,
}

/// Translates between datacenter names and sites, according to a node's configuration.
#[derive(Clone, Debug, Default)]
pub struct Datacenters {
    /// The value of `consul.datacenter`. Empty if it is not set.
    pub configured: String,
    /// The value of `consul.exact_datacenter`.
    pub is_exact: bool,
}

impl Datacenters {
    /// Returns the name by which this cluster presents itself. Clients send that name back, so it
    /// is never an ambiguous one.
    pub fn local_name<'a>(&'a self, tree: &'a Tree) -> &'a str {
        if self.configured.is_empty() || self.resolve(tree, &self.configured).is_err() {
            return own_name(tree).unwrap_or(DEFAULT_DATACENTER);
        }
        &self.configured
    }

    /// Returns the instances that the datacenter `name` selects, ignoring case.
    pub fn resolve(&self, tree: &Tree, name: &str) -> Result<SiteScope, DatacenterError> {
        let name = name.to_ascii_lowercase();
        let is_configured = name.eq_ignore_ascii_case(&self.configured);

        // Clients that were set up before the site had a name still use the default.
        let is_default = self.configured.is_empty() && name == DEFAULT_DATACENTER;

        match SiteScope::named(tree, "", &name, self.is_exact) {
            Some(scope) if is_configured && !scope.namespace.is_empty() => {
                Err(DatacenterError::Ambiguous)
            }
            Some(scope) => Ok(scope),
            None if is_configured || is_default => Ok(SiteScope::local(tree, "", self.is_exact)),
            None => Err(DatacenterError::Unknown),
        }
    }
}
