//! The policies that decide what a site shares with other sites, and when it uses their instances.

use super::{FieldError, Fields};

/// The maximum length of a site's name, which must fit into a DNS label.
const SITE_NAME_BYTES_MAX: usize = 63;

/// The maximum value of `back_after_s`.
const BACK_AFTER_S_MAX: u64 = 86_400;

/// The values that `per` can list.
const FILTER_KINDS: [&str; 2] = ["tag", "cluster"];

/// The error for a name that no site can have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} is not a valid site name: use up to {SITE_NAME_BYTES_MAX} lowercase letters, digits \
     and hyphens, starting with a letter"
)]
pub struct InvalidSiteName {
    name: String,
}

/// Checks that `name` can be the name of a site.
pub fn check_site_name(name: &str) -> Result<(), InvalidSiteName> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_valid = name.len() <= SITE_NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.chars().all(is_allowed);
    if is_valid {
        return Ok(());
    }

    Err(InvalidSiteName { name: name.to_owned() })
}

/// Shares instances with linked sites. The pattern is matched against services and their lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPolicy {
    /// The sites that receive the instances, or `None` for all linked sites.
    pub to: Option<Vec<String>>,
    /// Whether instances that an access control list protects are exported too.
    pub protected: bool,
}

impl ExportPolicy {
    pub(super) fn parse(fields: &mut Fields) -> Result<ExportPolicy, FieldError> {
        let protected = fields.take_bool("protected")?.unwrap_or(false);
        Ok(ExportPolicy { to: take_sites(fields, "to")?, protected })
    }

    /// Returns whether the policy exports to `site`.
    pub fn includes(&self, site: &str) -> bool {
        self.to.as_ref().is_none_or(|sites| sites.iter().any(|name| name == site))
    }
}

/// Decides when a service lists the instances of other sites. The pattern is matched against
/// services and their lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverPolicy {
    /// The number of healthy instances below which other sites are added.
    pub min: usize,
    /// The period over which failover instances leave once they are no longer needed, in ms.
    pub back_after_ms: u64,
    /// The sites to add, one at a time in this order, or `None` to add all sites at once.
    pub sites: Option<Vec<String>>,
    /// The kinds of filter whose lists fail over on their own: `tag` and `cluster`.
    pub per: Vec<String>,
}

impl Default for FailoverPolicy {
    fn default() -> FailoverPolicy {
        FailoverPolicy { min: 1, back_after_ms: 30_000, sites: None, per: Vec::new() }
    }
}

impl FailoverPolicy {
    pub(super) fn parse(fields: &mut Fields) -> Result<FailoverPolicy, FieldError> {
        let default = FailoverPolicy::default();
        let min = fields.take_integer("min", 1..=u64::from(u32::MAX))?;
        let back_after_s = fields.take_integer("back_after_s", 0..=BACK_AFTER_S_MAX)?;

        let per = fields.take_strings("per")?.unwrap_or_default();
        if let Some(kind) = per.iter().find(|kind| !FILTER_KINDS.contains(&kind.as_str())) {
            let reason = format!("{kind:?} is not one of {}", FILTER_KINDS.join(", "));
            return Err(fields.error("per", reason));
        }

        Ok(FailoverPolicy {
            per,
            min: min.map_or(default.min, |min| min as usize),
            back_after_ms: back_after_s.map_or(default.back_after_ms, |seconds| seconds * 1_000),
            sites: take_sites(fields, "sites")?,
        })
    }
}

/// Takes an optional list of site names.
fn take_sites(fields: &mut Fields, field: &str) -> Result<Option<Vec<String>>, FieldError> {
    let Some(sites) = fields.take_strings(field)? else { return Ok(None) };
    if sites.is_empty() {
        return Err(fields.error(field, "it is empty: omit it for all sites, or use mode off"));
    }

    for (index, site) in sites.iter().enumerate() {
        check_site_name(site).map_err(|err| fields.error(field, err.to_string()))?;
        if sites[..index].contains(site) {
            return Err(fields.error(field, format!("{site} is listed twice")));
        }
    }

    Ok(Some(sites))
}
