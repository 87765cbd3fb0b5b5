use std::collections::BTreeSet;

use serde::Serialize;

use super::Record;
use crate::limits::{GROUPS_PER_USER_MAX, NAME_CHARS_MAX};
use crate::policy::{FieldError, Fields};
use crate::types::Zxid;

/// The stored hashes of a password.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct StoredPassword {
    /// The Argon2id hash of the password.
    pub password: Option<String>,
    /// See [`User::md5`].
    pub md5: Option<String>,
    /// When the password expires, in ms on the cluster clock.
    pub until_ms: u64,
}

/// A user of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The groups that the user belongs to.
    pub groups: BTreeSet<String>,
    /// The Argon2id hash of the user's password. A user without a password can only
    /// authenticate with tokens.
    pub password: Option<String>,
    /// The hex-encoded MD5 hash of name, realm and password, which SASL DIGEST-MD5 requires.
    pub md5: Option<String>,
    /// Previous passwords that remain valid for a grace period. Versions before 0.5.0 ignore them.
    pub former: Vec<StoredPassword>,
    /// The transaction that created the user.
    pub created: Zxid,
    /// The transaction that last modified the user.
    pub changed: Zxid,
}

impl User {
    /// Parses a user znode.
    pub fn parse(record: Record<'_>) -> Result<User, FieldError> {
        let Record { data, created, changed } = record;
        let mut fields = Fields::parse(data)?;

        let groups = fields.take_strings("groups")?.unwrap_or_default();
        if groups.len() > GROUPS_PER_USER_MAX {
            let reason =
                format!("it lists {} groups: the limit is {GROUPS_PER_USER_MAX}", groups.len());
            return Err(fields.error("groups", reason));
        }
        for name in &groups {
            check_name(name).map_err(|err| fields.error("groups", err.to_string()))?;
        }

        let password = fields.take_string("password")?;
        let md5 = fields.take_string("md5")?;

        // Skip invalid entries instead of failing. Nodes running earlier versions ignore this
        // field, and all nodes must agree that the user exists.
        let former =
            fields.take_objects("former").into_iter().flatten().filter_map(|mut fields| {
                let until_ms = fields.take_integer("until_ms", 0..=u64::MAX).ok()??;
                let password = fields.take_string("password").ok()?;
                let md5 = fields.take_string("md5").ok()?;
                Some(StoredPassword { password, md5, until_ms })
            });
        let former = former.collect();

        Ok(User { groups: groups.into_iter().collect(), password, md5, former, created, changed })
    }

    /// Iterates over the passwords that are valid at `cluster_ms`, starting with the current one.
    pub fn passwords(&self, cluster_ms: u64) -> impl Iterator<Item = StoredPassword> {
        let password = self.password.clone();
        let md5 = self.md5.clone();
        let former = self.former.iter().filter(move |former| former.until_ms > cluster_ms);
        [StoredPassword { password, md5, until_ms: u64::MAX }].into_iter().chain(former.cloned())
    }
}

/// A secret with which an application authenticates as a user. The token is valid for as long as
/// its znode exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The name of the user that the token belongs to.
    pub user: String,
    /// The hex-encoded SHA-256 hash of the secret.
    pub hash: String,
    /// When the token expires, in ms since the Unix epoch. For display only.
    pub expires_at_ms: u64,
    /// The transaction that created the token.
    pub created: Zxid,
}

impl Token {
    /// Parses a token znode.
    pub fn parse(record: Record<'_>) -> Result<Token, FieldError> {
        let mut fields = Fields::parse(record.data)?;
        let user = fields.require_string("user")?;
        let hash = fields.require_string("hash")?;
        let expires_at_ms = fields.take_integer("expires_at_ms", 0..=u64::MAX)?.unwrap_or(0);
        Ok(Token { user, hash, expires_at_ms, created: record.created })
    }
}

/// A string that cannot be the name of a user, group or grant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid name: expected 1 to {NAME_CHARS_MAX} letters, digits and -_.@, \
         not beginning with a dot"
)]
pub struct InvalidName(pub String);

/// Validates the name of a user, group or grant.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_allowed = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    let count = name.chars().count();
    let is_valid = name.chars().all(is_allowed)
        && (1..=NAME_CHARS_MAX).contains(&count)
        && !name.starts_with('.');

    if !is_valid {
        return Err(InvalidName(name.to_owned()));
    }
    Ok(())
}

/// Returns whether `id` is a well-formed token ID: 16 lowercase hex digits.
pub fn is_valid_token_id(id: &str) -> bool {
    id.len() == 16 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
