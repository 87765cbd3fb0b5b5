//! Policies: settings for parts of the tree.
//!
//! A policy is a znode, `/roost/policies/<kind>/<name>`, whose data is a JSON object. So policies are replicated, can be watched
//! and read by any client, and are protected by an access control list. A policy that ends by itself is a TTL znode.
//!
//! All policies have these fields: `set_by` and `reason`, texts that must not be empty; `set_at_ms` and `expires_at_ms`, which are only
//! shown; a `pattern` of the paths that the policy applies to; and a `mode`. The others depend on the kind, which has one variant of
//! [`Kind`] and of [`Terms`].
//!
//! Rules:
//!
//! - [`Policy::parse`] alone reads policies. It refuses unknown fields and says which field is wrong and why. Interfaces check a policy
//!   before it reaches the log ([`check_write`]). The tree ignores policies that do not parse, so it needs no such check.
//! - Ratios are read from their decimal digits into thousandths. There are no floating-point numbers.
//! - [`Policies`] is a persistent value that the tree updates with the znodes. It depends only on them and on the built-in
//!   policies. A policy replaces the built-in one of the same kind and name.
//!
//! To add a kind, write a file with its terms and their `parse`, add variants to [`Kind`] and [`Terms`], and follow the compiler.
//!
//! This module does not act on policies: the tree applies removal policies, nodes check admission.

mod admission;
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
pub mod verdict;

use serde_json::Value;

use crate::limits::{GRACE_MS_MAX, GRACE_MS_MIN, POLICY_BYTES_MAX};
use crate::registry::{CustomLayout, LayoutKind, Template};
use crate::types::table;

pub use admission::{
    Admission, Denial, Proposed, Verdict, denial, denying_following, following_denial, may_follow,
    weighed,
};
pub use fields::{FieldError, Fields};
pub use index::Reach;
pub use notify::{Notify, Urgency};
pub use overrides::{Overrides, Target, pointer_to};
pub use pattern::{Pattern, tops};
pub use probe::{Manner, Probing, Rounds};
pub use removal::Removal;
pub use set::{Named, Policies, built_in_data};

/// The znode below which each child is a kind.
pub const ROOT: &str = "/roost/policies";

table! {
    /// What a policy is about.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Kind {
        /// How many providers a service may lose at once by silence.
        Removal = "removal",
        /// Which clients may register what, and which may subscribe.
        Admission = "admission",
        /// How soon a session ends after its connection has closed.
        Disconnect = "disconnect",
        /// The weight, status and labels of instances.
        Overrides = "overrides",
        /// Health probes: of silent providers, or continuous.
        Probe = "probe",
        /// When clients are notified of changes.
        Notify = "notify",
        /// How to read the registrations of another framework.
        Layout = "layout",
        /// Whether consumers that use Curator see the providers in roost's own layout.
        Curator = "curator",
    }

    /// Returns the name of the kind: the element of the path.
    pub fn name(self) -> &'static str;
}

impl Kind {
    /// Returns whether a policy of this kind and mode must have a TTL, because it would do harm if it were forgotten.
    pub fn must_expire(self, mode: Mode) -> bool {
        self == Kind::Notify || self == Kind::Removal && mode == Mode::Off
    }

    /// Returns whether a policy of this kind can observe: record what it would do, without doing it.
    fn can_observe(self) -> bool {
        matches!(self, Kind::Removal | Kind::Admission | Kind::Disconnect | Kind::Overrides)
    }

    /// Returns the kind of this name, or what is wrong with it.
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
        /// It is enforced.
        Enforce = "enforce",
        /// It is not enforced, but its effects are recorded.
        Observe = "observe",
        /// It has no effect, and neither have the policies over which it takes precedence.
        Off = "off",
    }

    /// Returns its name.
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
            let why = "policies of this kind cannot observe: POST /v1/policies/test shows what one would do";
            return Err(FieldError::new("mode", why));
        }
        Ok(mode)
    }
}

/// The fields that depend on the kind of the policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Terms {
    /// Of [`Kind::Removal`].
    Removal(Removal),
    /// Of [`Kind::Admission`].
    Admission(Box<Admission>),
    /// Of [`Kind::Disconnect`]. The pattern matches ephemeral znodes of the session.
    Disconnect {
        /// How long the session stays open if its client closes the connection and does not return, ms.
        grace_ms: u32,
    },
    /// Of [`Kind::Overrides`].
    Overrides(Overrides),
    /// Of [`Kind::Probe`].
    Probe(Probing),
    /// Of [`Kind::Notify`].
    Notify(Notify),
    /// Of [`Kind::Layout`].
    Layout(CustomLayout),
    /// Of [`Kind::Curator`], which has only the common fields.
    Curator,
}

impl Terms {
    /// Parses the fields. `pattern` is the text of the pattern.
    fn parse(kind: Kind, pattern: &str, fields: &mut Fields) -> Result<Terms, FieldError> {
        Ok(match kind {
            Kind::Removal => Terms::Removal(Removal::parse(fields)?),
            Kind::Admission => Terms::Admission(Box::new(Admission::parse(fields)?)),
            Kind::Disconnect => {
                let range = u64::from(GRACE_MS_MIN)..=u64::from(GRACE_MS_MAX);
                let grace_ms = fields.whole("grace_ms", range)?;
                let grace_ms = grace_ms.ok_or_else(|| fields.wrong("grace_ms", "it is missing"))?;
                Terms::Disconnect { grace_ms: grace_ms as u32 }
            }
            Kind::Overrides => Terms::Overrides(Overrides::parse(fields)?),
            Kind::Probe => Terms::Probe(Probing::parse(fields)?),
            Kind::Notify => Terms::Notify(Notify::parse(fields)?),
            Kind::Layout => Terms::Layout(layout::parse(pattern, fields)?),
            Kind::Curator => Terms::Curator,
        })
    }
}

/// A policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Who set it.
    pub set_by: String,
    /// The reason.
    pub reason: String,
    /// When it was set, ms since 1970, by the clock of the client's node.
    pub set_at_ms: u64,
    /// When it expires, ms since 1970. The TTL of the znode decides.
    pub expires_at_ms: Option<u64>,
    /// The paths to which it applies. The kind determines which znodes these are.
    pub pattern: Pattern,
    /// Whether it is enforced.
    pub mode: Mode,
    /// The other fields.
    pub terms: Terms,
    /// Whether it is built in, so that it has no znode.
    pub is_built_in: bool,
}

impl Policy {
    /// Parses the data of a policy's znode. The error names the field. Cost: O(length), at most [`POLICY_BYTES_MAX`].
    pub fn parse(kind: Kind, data: &[u8]) -> Result<Policy, FieldError> {
        if data.len() > POLICY_BYTES_MAX {
            let why = format!("it has {} bytes: the limit is {POLICY_BYTES_MAX}", data.len());
            return Err(FieldError::new("the policy", why));
        }
        let mut fields = Fields::parse(data)?;
        let written = fields.need_text("pattern")?;
        let pattern = match kind {
            Kind::Layout => Template::parse(&written).map(|template| template.pattern()),
            _ => Ok(written.clone()),
        };
        let policy = Policy {
            set_by: fields.need_text("set_by")?,
            reason: fields.need_text("reason")?,
            set_at_ms: fields.whole("set_at_ms", 0..=u64::MAX)?.unwrap_or(0),
            expires_at_ms: fields.whole("expires_at_ms", 0..=u64::MAX)?,
            pattern: pattern
                .and_then(|text| Pattern::parse(&text))
                .map_err(|why| FieldError::new("pattern", why))?,
            mode: Mode::parse(kind, fields.text("mode")?)?,
            terms: Terms::parse(kind, &written, &mut fields)?,
            is_built_in: false,
        };
        fields.finish()?;
        Ok(policy)
    }

    /// Returns whether it has rules about following.
    fn is_about_following(&self) -> bool {
        matches!(&self.terms, Terms::Admission(admission) if admission.is_about_following())
    }
}

/// Checks that a policy that expires, or must expire, is in a TTL znode (`is_ttl`). Otherwise an exception would stay for ever.
pub fn check_end(kind: Kind, policy: &Policy, is_ttl: bool) -> Result<(), FieldError> {
    if is_ttl {
        return Ok(());
    }
    if policy.expires_at_ms.is_some() {
        let why =
            "a policy that expires must be a TTL znode: create it as one, or set ttl_s over HTTP";
        return Err(FieldError::new("expires_at_ms", why));
    }
    if kind.must_expire(policy.mode) {
        let why = "such a policy must expire: set ttl_s over HTTP, or create a TTL znode";
        return Err(FieldError::new("ttl_s", why));
    }
    Ok(())
}

/// Checks a new policy for valid values that are probably mistakes. Stored policies may have them.
pub fn check_sense(kind: Kind, name: &str, data: &[u8]) -> Result<(), FieldError> {
    let mut fields = Fields::parse(data)?;
    match kind {
        Kind::Removal => match fields.take("max_ratio") {
            Some(Value::String(_)) => {
                Err(FieldError::new("max_ratio", "it must be a number, not a string"))
            }
            _ => Ok(()),
        },
        Kind::Overrides => overrides::check_sense(&mut fields),
        Kind::Admission => admission::check_sense(&mut fields),
        Kind::Layout if LayoutKind::BUILT_IN.iter().any(|layout| layout.name() == name) => {
            let why = format!("{name} is the name of a built-in layout: choose another");
            Err(FieldError::new("name", why))
        }
        _ => Ok(()),
    }
}

/// Returns the path of a policy's znode.
pub fn path_of(kind: Kind, name: &str) -> String {
    format!("{}/{name}", folder_of(kind))
}

/// Returns the path of the znode whose children are the policies of a kind.
pub fn folder_of(kind: Kind) -> String {
    format!("{ROOT}/{}", kind.name())
}

/// Returns the kind and the name of the policy whose znode this is; `None` for any other path.
pub fn at(path: &str) -> Option<(Kind, &str)> {
    let (kind, name) = below_root(path)?.split_once('/')?;
    let kind = Kind::parse(kind).ok()?;
    (!name.is_empty() && !name.contains('/')).then_some((kind, name))
}

/// Returns what follows the root's slash.
fn below_root(path: &str) -> Option<&str> {
    path.strip_prefix(ROOT)?.strip_prefix('/')
}

/// Checks that a znode at a path may get these data: below [`ROOT`], only a valid policy, in a TTL znode (`is_ttl`) if it expires.
pub fn check_write(path: &str, data: Option<&[u8]>, is_ttl: bool) -> Result<(), FieldError> {
    let Some(rest) = below_root(path) else { return Ok(()) };
    let (kind, name) = match rest.split_once('/') {
        None => return Kind::parse(rest).map(drop),
        Some((kind, name)) => (Kind::parse(kind)?, name),
    };
    if name.contains('/') {
        return Err(FieldError::new("path", "a policy has no children"));
    }
    let data = data.unwrap_or_default();
    let policy = Policy::parse(kind, data)?;
    check_sense(kind, name, data)?;
    check_end(kind, &policy, is_ttl)
}

#[cfg(test)]
mod tests {
    use super::{Kind, Mode, Policy, at, check_write};

    const GOOD: &str =
        r#"{"set_by":"a","reason":"b","set_at_ms":1,"pattern":"/services/**","max_ratio":0.25}"#;

    #[test]
    fn an_envelope_has_a_setter_a_reason_and_a_pattern_and_nothing_that_is_not_known() {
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
            let wrong =
                Policy::parse(Kind::Removal, GOOD.replace(from, to).as_bytes()).unwrap_err();
            assert_eq!(wrong.field, field, "{wrong}");
        }
        let observing = r#"{"set_by":"a","reason":"b","pattern":"/**","mode":"observe","networks":["::1"],"probe":"tcp"}"#;
        assert_eq!(Policy::parse(Kind::Probe, observing.as_bytes()).unwrap_err().field, "mode");
        for bytes in [&b""[..], b"[]", b"{", b"\xff", &[b' '; 70_000]] {
            assert_eq!(Policy::parse(Kind::Removal, bytes).unwrap_err().field, "the policy");
        }
    }

    #[test]
    fn below_the_root_only_policies_may_be_written() {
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
    fn a_policy_that_ends_by_itself_or_has_to_is_a_ttl_znode() {
        let off = GOOD.replace("\"max_ratio\":0.25", "\"mode\":\"off\"");
        let path = "/roost/policies/removal/a";
        assert_eq!(check_write(path, Some(off.as_bytes()), false).unwrap_err().field, "ttl_s");
        for brief in [off, GOOD.to_owned()] {
            let brief = brief.replace("\"set_at_ms\":1", "\"expires_at_ms\":9");
            assert!(check_write(path, Some(brief.as_bytes()), true).is_ok());
            let wrong = check_write(path, Some(brief.as_bytes()), false).unwrap_err();
            assert_eq!(wrong.field, "expires_at_ms");
        }
        assert!(check_write(path, Some(GOOD.as_bytes()), true).is_ok());
    }

    #[test]
    fn a_path_names_a_policy_by_its_kind_and_name() {
        assert_eq!(at("/roost/policies/removal/a"), Some((Kind::Removal, "a")));
        for path in ["/roost/policies/removal", "/roost/policies/colour/a", "/a/removal/b", "/"] {
            assert_eq!(at(path), None, "{path}");
        }
        assert_eq!(at("/roost/policies/removal/a/b"), None);
    }
}
