use std::fmt;
use std::str::FromStr;

use super::user::{InvalidName, check_name};
use crate::identity::{InvalidSubject, check_subject};
use crate::limits::{ACL_ID_BYTES_MAX, GRANT_WHO_MAX};
use crate::policy::{FieldError, Fields, Kind, Pattern};
use crate::types::{is_consul_path, table};

/// Why a part of a grant is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The grantee has none of the known forms.
    #[error("{0:?} is not a valid grantee: expected user:NAME, group:NAME, x509:SUBJECT or anyone")]
    UnknownGrantee(String),

    /// The name of the user or group is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),

    /// No certificate can have the subject.
    #[error(transparent)]
    Subject(#[from] InvalidSubject),

    /// No right has this name.
    #[error(
        "{0:?} is not a permission: expected {names}",
        names = Right::ALL.map(Right::name).join(", ")
    )]
    UnknownRight(String),
}

/// The client or set of clients that a grant applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grantee {
    /// Every client, including anonymous ones.
    Anyone,
    /// The user with this name.
    User(String),
    /// All members of this group.
    Group(String),
    /// The clients whose certificate has this subject.
    Certificate(String),
}

impl Grantee {
    /// Checks that some client could match this grantee.
    ///
    /// This is separate from parsing because earlier versions stored grants without the check.
    pub fn validate(&self) -> Result<(), GrantError> {
        if let Grantee::Certificate(subject) = self {
            check_subject(subject)?;
        }
        Ok(())
    }
}

impl FromStr for Grantee {
    type Err = GrantError;

    /// Parses `anyone`, `user:NAME`, `group:NAME` or `x509:SUBJECT`.
    fn from_str(text: &str) -> Result<Grantee, GrantError> {
        let text = text.trim();
        match text.split_once(':') {
            None if text == "anyone" => Ok(Grantee::Anyone),
            Some(("user", name)) => {
                check_name(name)?;
                Ok(Grantee::User(name.to_owned()))
            }
            Some(("group", name)) => {
                check_name(name)?;
                Ok(Grantee::Group(name.to_owned()))
            }
            Some(("x509", subject)) if (1..=ACL_ID_BYTES_MAX).contains(&subject.len()) => {
                Ok(Grantee::Certificate(subject.to_owned()))
            }
            _ => Err(GrantError::UnknownGrantee(text.to_owned())),
        }
    }
}

impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Grantee::Anyone => f.write_str("anyone"),
            Grantee::User(name) => write!(f, "user:{name}"),
            Grantee::Group(name) => write!(f, "group:{name}"),
            Grantee::Certificate(subject) => write!(f, "x509:{subject}"),
        }
    }
}

/// Gives clients a right on all paths that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The right, which includes all lesser ones.
    pub right: Right,
    /// The paths on which the right is granted.
    pub pattern: Pattern,
    /// The clients that receive the right.
    pub to: Vec<Grantee>,
}

impl Grant {
    /// Parses the data of a grant znode.
    pub fn parse(data: &[u8]) -> Result<Grant, FieldError> {
        let mut fields = Fields::parse(data)?;
        let right = fields.require_string("may")?;
        let right = right.parse::<Right>().map_err(|err| fields.error("may", err.to_string()))?;
        let pattern = fields.require_string("pattern")?;
        let pattern =
            pattern.parse::<Pattern>().map_err(|err| fields.error("pattern", err.to_string()))?;

        let to = fields.take_strings("to")?.unwrap_or_default();
        if !(1..=GRANT_WHO_MAX).contains(&to.len()) {
            let reason = format!("it must list 1 to {GRANT_WHO_MAX} users, groups or certificates");
            return Err(fields.error("to", reason));
        }
        let to = to.iter().map(|text| text.parse::<Grantee>()).collect::<Result<Vec<_>, _>>();
        let to = to.map_err(|err| fields.error("to", err.to_string()))?;

        Ok(Grant { right, pattern, to })
    }
}

table! {
    /// A permission that can be granted to a client. Each right includes the preceding ones, except
    /// that [`Steer`](Right::Steer) includes neither [`Register`](Right::Register) nor
    /// [`Write`](Right::Write).
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Right {
        /// Read znodes and list services.
        Read = "read",
        /// Watch znodes, subscribe to services, and register as their consumer.
        Follow = "follow",
        /// Create, change and delete registrations and other ephemeral znodes.
        Register = "register",
        /// Create, change and delete any znode.
        Write = "write",
        /// Drain instances, and override their status, weight and metadata.
        Steer = "steer",
        /// Block instances, and set all policies.
        Operate = "operate",
        /// Manage members, users, grants and backups.
        Administer = "administer",
    }

    /// Returns the name that identifies the right in grants and in the API.
    pub fn name(self) -> &'static str;
}

impl Right {
    /// Returns the right that is needed to create, change or delete an ephemeral znode at `path`.
    ///
    /// The znodes of Consul's locks and sessions need `Write`, because changing them takes a key
    /// away from its holder.
    pub fn for_ephemeral(path: &str) -> Right {
        if is_consul_path(path) { Right::Write } else { Right::Register }
    }

    /// Returns the right that is needed on the pattern of a policy to set or remove it.
    pub fn for_policy(kind: Kind) -> Right {
        if kind == Kind::Overrides { Right::Steer } else { Right::Operate }
    }

    /// Returns whether this right allows everything that `other` allows.
    pub fn includes(self, other: Right) -> bool {
        match (self, other) {
            (Right::Steer, Right::Register | Right::Write) => false,
            _ => self as u8 >= other as u8,
        }
    }
}

impl FromStr for Right {
    type Err = GrantError;

    /// Parses the name of a right, ignoring case.
    fn from_str(text: &str) -> Result<Right, GrantError> {
        let found =
            Right::ALL.into_iter().find(|right| right.name().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| GrantError::UnknownRight(text.to_owned()))
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
