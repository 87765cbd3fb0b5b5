//! Policies, which are settings that apply to parts of the tree.
//!
//! A policy is a znode at `/roost/policies/<kind>/<name>` whose data is a JSON object. Policies are
//! therefore replicated, can be read and watched by any client, and are protected by an ACL. A
//! policy that expires is a TTL znode.
//!
//! All policies have the following fields: `set_by` and `reason`, which are non-empty strings;
//! `set_at_ms` and `expires_at_ms`, which are for display only; a `pattern` that selects the paths
//! to which the policy applies; and a `mode`. The remaining fields depend on the kind. Each kind
//! has one variant in [`Kind`] and one in `PolicySpec`.
//!
//! Rules:
//!
//! - [`Policy::parse`] is the only parser for policies. It rejects unknown fields, and its errors
//!   name the invalid field and the reason. The protocols validate a policy before it reaches the
//!   log ([`check_write`]). The tree ignores policies that fail to parse, so it does not need to
//!   validate them.
//! - Ratios are parsed from their decimal digits into thousandths. Floating-point numbers are never
//!   used.
//! - [`Policies`] is a persistent data structure that the tree keeps in sync with the znodes. It
//!   depends only on those znodes and on the built-in policies. A stored policy replaces the
//!   built-in policy of the same kind and name.
//!
//! To add a kind, create a file with its fields and their `parse` function, add variants to
//! [`Kind`] and `PolicySpec`, and fix the resulting compiler errors.
//!
//! This module does not enforce policies. The tree applies removal policies, and the nodes check
//! admission.

mod admission;
mod copies;
mod fields;
mod index;
mod layout;
mod notify;
mod overrides;
mod pattern;
mod probe;
mod removal;
mod rule;
mod set;
mod sites;
pub mod verdict;

use serde_json::Value;

use crate::limits::{GRACE_MS_MAX, GRACE_MS_MIN, POLICY_BYTES_MAX};
use crate::registry::{CustomLayout, LayoutKind, Template};
use crate::types::{Feature, table};

pub use admission::{
    Admission, Denial, Verdict, WriteRequest, evaluate_write, may_subscribe,
    policies_denying_subscribe, subscribe_denial, write_denial,
};
pub(crate) use admission::{may_subscribe_by_path, services_denied_to, subscribe_denial_by_name};
pub use fields::{FieldError, Fields};
pub use index::Reach;
pub use notify::{Notify, Urgency};
pub use overrides::{Overrides, Target, VALUES_SUFFIX, pointer_to};
pub(crate) use pattern::outermost;
pub use pattern::{Pattern, PatternError, covering_roots};
pub use probe::{ContinuousProbe, ProbeKind, ProbePolicy};
pub use removal::Removal;
pub(crate) use set::by_precedence;
pub use set::{NamedPolicy, Policies, built_in_data};
pub use sites::{ExportPolicy, FailoverPolicy, InvalidSiteName, check_site_name};

/// The root znode of all policies. It has one child per kind.
pub const ROOT: &str = "/roost/policies";

table! {
    /// The aspect of the registry that a policy controls.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Kind {
        /// How many unresponsive providers a service may lose at the same time.
        Removal = "removal",
        /// Which clients may register what, and which may subscribe.
        Admission = "admission",
        /// How soon a session expires after its connection closes.
        Disconnect = "disconnect",
        /// The weight, status and labels of instances.
        Overrides = "overrides",
        /// Health probes, either of unresponsive providers or continuous.
        Probe = "probe",
        /// When clients are notified of changes.
        Notify = "notify",
        /// How to parse the registrations of another framework.
        Layout = "layout",
        /// Whether Curator consumers see the providers that are registered in roost's own layout.
        Curator = "curator",
        /// Which instances are shared with linked sites.
        Export = "export",
        /// When a service lists the instances of linked sites.
        Failover = "failover",
        /// Whether instances get liveness probes, and are hidden when their ports refuse
        /// connections.
        Liveness = "liveness",
        /// Whether the leader removes the folders of abandoned services and namespaces.
        Folders = "folders",
        /// Whether past values are kept.
        History = "history",
    }

    /// Returns the name of the kind, as used in policy paths.
    pub fn name(self) -> &'static str;
}

impl Kind {
    /// Returns whether a policy of this kind and `mode` must have a TTL, because it would be
    /// harmful if forgotten.
    pub fn must_expire(self, mode: Mode) -> bool {
        self == Kind::Notify || self == Kind::Removal && mode == Mode::Off
    }

    /// Returns the feature without which the tree ignores policies of this kind, if there is one.
    pub fn required_feature(self) -> Option<Feature> {
        match self {
            Kind::Liveness | Kind::Folders => Some(Feature::Modes),
            Kind::History => Some(Feature::GuardedHistory),
            _ => None,
        }
    }

    /// Returns whether this kind supports observe mode, in which a policy records its effects
    /// without applying them.
    fn can_observe(self) -> bool {
        matches!(self, Kind::Removal | Kind::Admission | Kind::Disconnect | Kind::Overrides)
    }

    /// Parses the name of a kind. Fails with an error that lists the valid kinds.
    pub fn parse(name: &str) -> Result<Kind, FieldError> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name).ok_or_else(|| {
            let known = Kind::ALL.map(Kind::name).join(", ");
            FieldError::new(
                "kind",
                format!("{name:?} is not a kind of policy: the kinds are {known}"),
            )
        })
    }
}

table! {
    /// Whether a policy is enforced.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Mode {
        /// The policy is enforced.
        Enforce = "enforce",
        /// The policy is not enforced, but the effects that it would have are recorded.
        Observe = "observe",
        /// The policy has no effect, and also disables the policies over which it takes precedence.
        Off = "off",
    }

    /// Returns the name of the mode, as used in policies.
    pub fn name(self) -> &'static str;
}

impl Mode {
    fn parse(kind: Kind, name: Option<String>) -> Result<Mode, FieldError> {
        let Some(name) = name else { return Ok(Mode::Enforce) };
        let mode = Mode::ALL.into_iter().find(|mode| mode.name() == name).ok_or_else(|| {
            let names = Mode::ALL.map(Mode::name).join(", ");
            FieldError::new("mode", format!("{name:?} is not one of {names}"))
        })?;

        if mode == Mode::Observe && !kind.can_observe() {
            let reason = "policies of this kind have no observe mode: use POST \
                          /v1/policies/test to preview their effect";
            return Err(FieldError::new("mode", reason));
        }
        Ok(mode)
    }
}

/// The kind-specific fields of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicySpec {
    /// The fields of a [`Kind::Removal`] policy.
    Removal(Removal),
    /// The fields of a [`Kind::Admission`] policy.
    Admission(Box<Admission>),
    /// The fields of a [`Kind::Disconnect`] policy, whose pattern is matched against a session's
    /// ephemeral znodes.
    Disconnect {
        /// How long the session stays open if its client disconnects and does not reconnect, in ms.
        grace_ms: u32,
    },
    /// The fields of a [`Kind::Overrides`] policy.
    Overrides(Overrides),
    /// The fields of a [`Kind::Probe`] policy.
    Probe(ProbePolicy),
    /// The fields of a [`Kind::Notify`] policy.
    Notify(Notify),
    /// The fields of a [`Kind::Layout`] policy.
    Layout(CustomLayout),
    /// A [`Kind::Curator`] policy, which has only the common fields.
    Curator,
    /// The fields of a [`Kind::Export`] policy.
    Export(ExportPolicy),
    /// The fields of a [`Kind::Failover`] policy.
    Failover(FailoverPolicy),
    /// A [`Kind::Liveness`] policy, which has only the common fields. Its pattern is matched
    /// against the instances' parent znode.
    Liveness,
    /// A [`Kind::Folders`] policy, which has only the common fields. Its pattern is matched against
    /// the folder of a service or a namespace.
    Folders,
    /// The fields of a [`Kind::History`] policy, whose pattern is matched against the znode that
    /// holds a value.
    History {
        /// Whether the znode's past values are kept.
        keep: bool,
    },
}

impl PolicySpec {
    /// Parses the fields that are specific to `kind`. `pattern` is the pattern as written in the
    /// policy.
    fn parse(kind: Kind, pattern: &str, fields: &mut Fields) -> Result<PolicySpec, FieldError> {
        Ok(match kind {
            Kind::Removal => PolicySpec::Removal(Removal::parse(fields)?),
            Kind::Admission => PolicySpec::Admission(Box::new(Admission::parse(fields)?)),
            Kind::Disconnect => {
                let range = u64::from(GRACE_MS_MIN)..=u64::from(GRACE_MS_MAX);
                let grace_ms = fields.take_integer("grace_ms", range)?;
                let grace_ms = grace_ms.ok_or_else(|| fields.error("grace_ms", "it is missing"))?;
                PolicySpec::Disconnect { grace_ms: grace_ms as u32 }
            }
            Kind::Overrides => PolicySpec::Overrides(Overrides::parse(fields)?),
            Kind::Probe => PolicySpec::Probe(ProbePolicy::parse(fields)?),
            Kind::Notify => PolicySpec::Notify(Notify::parse(fields)?),
            Kind::Layout => PolicySpec::Layout(layout::parse(pattern, fields)?),
            Kind::Curator => PolicySpec::Curator,
            Kind::Export => PolicySpec::Export(ExportPolicy::parse(fields)?),
            Kind::Failover => PolicySpec::Failover(FailoverPolicy::parse(fields)?),
            Kind::Liveness => PolicySpec::Liveness,
            Kind::Folders => PolicySpec::Folders,
            Kind::History => {
                let keep = fields.take_bool("keep")?;
                let keep = keep.ok_or_else(|| fields.error("keep", "it is missing"))?;
                PolicySpec::History { keep }
            }
        })
    }
}

/// A parsed policy of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Who set the policy.
    pub set_by: String,
    /// Why the policy was set.
    pub reason: String,
    /// When the policy was set, in ms since the Unix epoch, according to the node that received the
    /// request.
    pub set_at_ms: u64,
    /// When the policy expires, in ms since the Unix epoch. For display only: the znode's TTL
    /// determines the actual expiry.
    pub expires_at_ms: Option<u64>,
    /// The paths to which the policy applies. Which znodes it is matched against depends on the
    /// kind.
    pub pattern: Pattern,
    /// Whether the policy is enforced.
    pub mode: Mode,
    /// The kind-specific fields.
    pub terms: PolicySpec,
    /// Whether the policy is built in, and therefore has no znode.
    pub is_built_in: bool,
}

impl Policy {
    /// Parses the data of a policy znode. Fails with an error that names the invalid field.
    ///
    /// Runs in time linear in the length of `data`, which is limited to [`POLICY_BYTES_MAX`].
    pub fn parse(kind: Kind, data: &[u8]) -> Result<Policy, FieldError> {
        if data.len() > POLICY_BYTES_MAX {
            let reason = format!("it has {} bytes: the limit is {POLICY_BYTES_MAX}", data.len());
            return Err(FieldError::new("the policy", reason));
        }

        let mut fields = Fields::parse(data)?;
        let raw_pattern = fields.require_string("pattern")?;

        // The pattern of a layout is a template, which must be converted to a plain pattern first.
        let pattern = match kind {
            Kind::Layout => Template::parse(&raw_pattern).map(|template| template.pattern()),
            _ => Ok(raw_pattern.clone()),
        };

        let policy = Policy {
            set_by: fields.require_string("set_by")?,
            reason: fields.require_string("reason")?,
            set_at_ms: fields.take_integer("set_at_ms", 0..=u64::MAX)?.unwrap_or(0),
            expires_at_ms: fields.take_integer("expires_at_ms", 0..=u64::MAX)?,
            pattern: pattern
                .and_then(|text| text.parse::<Pattern>().map_err(|err| err.to_string()))
                .map_err(|reason| FieldError::new("pattern", reason))?,
            mode: Mode::parse(kind, fields.take_string("mode")?)?,
            terms: PolicySpec::parse(kind, &raw_pattern, &mut fields)?,
            is_built_in: false,
        };

        if kind == Kind::History && policy.pattern.services().is_some() {
            let reason = "a history policy applies to znodes and keys, so it cannot name a service";
            return Err(FieldError::new("pattern", reason));
        }

        fields.finish()?;
        Ok(policy)
    }

    /// Returns whether the policy names a service or a group, which requires
    /// [`Feature::ServiceNames`].
    pub fn uses_names(&self) -> bool {
        self.pattern.services().is_some()
            || matches!(&self.terms, PolicySpec::Admission(admission) if admission.has_groups())
    }

    /// Returns whether the policy has subscription rules.
    fn has_subscribe_rules(&self) -> bool {
        matches!(&self.terms, PolicySpec::Admission(admission) if admission.has_subscribe_rules())
    }
}

/// Checks that a policy that expires, or is required to, is stored in a TTL znode (`is_ttl`).
/// Otherwise a temporary exception would stay in effect forever.
pub fn check_expiry(kind: Kind, policy: &Policy, is_ttl: bool) -> Result<(), FieldError> {
    if is_ttl {
        return Ok(());
    }

    if policy.expires_at_ms.is_some() {
        let reason = "a policy that expires must be a TTL znode: use `roost policy set --ttl`, set \
                      ttl_s over HTTP, or create it as a TTL znode";
        return Err(FieldError::new("expires_at_ms", reason));
    }

    if kind.must_expire(policy.mode) {
        let reason = "this policy must have an expiry: use `roost policy set --ttl`, set ttl_s \
                      over HTTP, or create it as a TTL znode";
        return Err(FieldError::new("ttl_s", reason));
    }
    Ok(())
}

/// Checks a new policy for values that parse but are probably mistakes. Policies that are already
/// stored may contain such values.
pub fn lint(kind: Kind, name: &str, data: &[u8]) -> Result<(), FieldError> {
    let mut fields = Fields::parse(data)?;
    match kind {
        Kind::Removal => match fields.take("max_ratio") {
            Some(Value::String(_)) => {
                Err(FieldError::new("max_ratio", "it must be a number, not a string"))
            }
            _ => Ok(()),
        },
        Kind::Overrides => overrides::lint(&mut fields),
        Kind::Admission => admission::lint(&mut fields),
        Kind::Layout if LayoutKind::BUILT_IN.iter().any(|layout| layout.name() == name) => {
            let reason = format!("{name} is the name of a built-in layout: choose another");
            Err(FieldError::new("name", reason))
        }
        _ => Ok(()),
    }
}

/// Returns the path of a policy's znode.
pub fn policy_path(kind: Kind, name: &str) -> String {
    format!("{}/{name}", kind_path(kind))
}

/// Returns the path of the parent znode of all policies of `kind`.
pub fn kind_path(kind: Kind) -> String {
    format!("{ROOT}/{}", kind.name())
}

/// Returns the kind and name of the policy stored at `path`, or `None` if `path` is not a policy
/// znode.
pub fn parse_path(path: &str) -> Option<(Kind, &str)> {
    let (kind, name) = strip_root(path)?.split_once('/')?;
    let kind = Kind::parse(kind).ok()?;
    (!name.is_empty() && !name.contains('/')).then_some((kind, name))
}

/// Returns `path` relative to the policy root, or `None` if it is not under the root.
fn strip_root(path: &str) -> Option<&str> {
    path.strip_prefix(ROOT)?.strip_prefix('/')
}

/// Checks whether `data` may be written to `path`. Under [`ROOT`], only valid policies may be
/// written, and one that expires must be a TTL znode (`is_ttl`).
pub fn check_write(path: &str, data: Option<&[u8]>, is_ttl: bool) -> Result<(), FieldError> {
    let Some(rest) = strip_root(path) else { return Ok(()) };
    let (kind, name) = match rest.split_once('/') {
        None => return Kind::parse(rest).map(drop),
        Some((kind, name)) => (Kind::parse(kind)?, name),
    };
    if name.contains('/') {
        return Err(FieldError::new("path", "a policy cannot have children"));
    }

    let data = data.unwrap_or_default();
    let policy = Policy::parse(kind, data)?;
    lint(kind, name, data)?;
    check_expiry(kind, &policy, is_ttl)
}

#[cfg(test)]
mod tests {
    use super::{Kind, Mode, Policy, check_write, parse_path};

    const GOOD: &str =
        r#"{"set_by":"a","reason":"b","set_at_ms":1,"pattern":"/services/**","max_ratio":0.25}"#;

    #[test]
    fn common_fields_are_validated_and_unknown_fields_are_rejected() {
        let policy = Policy::parse(Kind::Removal, GOOD.as_bytes()).unwrap();
        assert_eq!((policy.mode, policy.expires_at_ms), (Mode::Enforce, None));

        for (from, to, field) in [
            ("\"set_by\":\"a\",", "", "set_by"),
            ("\"a\"", "\"\"", "set_by"),
            ("\"b\"", "7", "reason"),
            ("/services/**", "services", "pattern"),
            ("/services/**", "/a/**/b", "pattern"),
            ("\"set_at_ms\":1", "\"set_at_ms\":-1", "set_at_ms"),
            ("\"set_at_ms\":1", "\"mode\":\"on\"", "mode"),
            ("\"set_at_ms\":1", "\"ratio\":1", "ratio"),
            ("0.25", "1.5", "max_ratio"),
        ] {
            let err = Policy::parse(Kind::Removal, GOOD.replace(from, to).as_bytes()).unwrap_err();
            assert_eq!(err.field, field, "{err}");
        }

        let observing = r#"{"set_by":"a","reason":"b","pattern":"/**","mode":"observe","networks":["::1"],"probe":"tcp"}"#;
        assert_eq!(Policy::parse(Kind::Probe, observing.as_bytes()).unwrap_err().field, "mode");

        for bytes in [&b""[..], b"[]", b"{", b"\xff", &[b' '; 70_000]] {
            assert_eq!(Policy::parse(Kind::Removal, bytes).unwrap_err().field, "the policy");
        }
    }

    #[test]
    fn only_policies_may_be_written_under_the_root() {
        let data = Some(GOOD.as_bytes());
        for path in ["/roost", "/roost/policies", "/roost/policies/removal", "/roost/policiesx/y"] {
            assert!(check_write(path, None, false).is_ok(), "{path}");
        }

        assert!(check_write("/roost/policies/removal/a", data, false).is_ok());
        assert_eq!(
            check_write("/roost/policies/removal/a", None, false).unwrap_err().field,
            "the policy"
        );
        assert_eq!(
            check_write("/roost/policies/removal/a/b", data, false).unwrap_err().field,
            "path"
        );

        for path in ["/roost/policies/colour", "/roost/policies/colour/a"] {
            assert_eq!(check_write(path, data, false).unwrap_err().field, "kind");
        }
    }

    #[test]
    fn expiring_policy_must_be_a_ttl_znode() {
        let off = GOOD.replace("\"max_ratio\":0.25", "\"mode\":\"off\"");
        let path = "/roost/policies/removal/a";
        assert_eq!(check_write(path, Some(off.as_bytes()), false).unwrap_err().field, "ttl_s");

        for expiring in [off, GOOD.to_owned()] {
            let expiring = expiring.replace("\"set_at_ms\":1", "\"expires_at_ms\":9");
            assert!(check_write(path, Some(expiring.as_bytes()), true).is_ok());
            let err = check_write(path, Some(expiring.as_bytes()), false).unwrap_err();
            assert_eq!(err.field, "expires_at_ms");
        }

        assert!(check_write(path, Some(GOOD.as_bytes()), true).is_ok());
    }

    #[test]
    fn policy_path_is_parsed_into_kind_and_name() {
        assert_eq!(parse_path("/roost/policies/removal/a"), Some((Kind::Removal, "a")));
        for path in ["/roost/policies/removal", "/roost/policies/colour/a", "/a/removal/b", "/"] {
            assert_eq!(parse_path(path), None, "{path}");
        }
        assert_eq!(parse_path("/roost/policies/removal/a/b"), None);
    }
}
