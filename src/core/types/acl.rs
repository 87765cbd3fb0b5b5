use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A bit set of permissions. The bits have the same values as in ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Perms(pub u32);

impl Perms {
    /// Read data and children.
    pub const READ: Perms = Perms(1);
    /// Change data.
    pub const WRITE: Perms = Perms(2);
    /// Create children.
    pub const CREATE: Perms = Perms(4);
    /// Delete children.
    pub const DELETE: Perms = Perms(8);
    /// Change the access control list.
    pub const ADMIN: Perms = Perms(16);
    /// All permissions.
    pub const ALL: Perms = Perms(31);

    const LETTERS: [(char, Perms); 5] = [
        ('c', Perms::CREATE),
        ('d', Perms::DELETE),
        ('r', Perms::READ),
        ('w', Perms::WRITE),
        ('a', Perms::ADMIN),
    ];

    /// Formats the permissions as letters from `cdrwa`, in the order that zkCli uses.
    pub fn letters(self) -> String {
        let allowed = Perms::LETTERS.iter().filter(|(_, bit)| self.allows(*bit));
        allowed.map(|(letter, _)| *letter).collect()
    }

    /// Parses permission letters (`cdrwa`). Fails with the first invalid character.
    pub fn parse(letters: &str) -> Result<Perms, char> {
        let mut perms = Perms(0);
        for letter in letters.chars() {
            let Some((_, bit)) = Perms::LETTERS.iter().find(|(known, _)| *known == letter) else {
                return Err(letter);
            };
            perms.0 |= bit.0;
        }
        Ok(perms)
    }

    /// Returns whether at least one of the permissions in `wanted` is granted.
    pub fn allows(self, wanted: Perms) -> bool {
        self.0 & wanted.0 != 0
    }
}

/// An identity: a scheme (`world`, `digest`, `ip`, `auth`, `x509`, `sasl`, `super`) and a name
/// within it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AclId {
    /// The authentication scheme.
    pub scheme: String,
    /// The name, in a format that depends on the scheme.
    pub id: String,
}

impl AclId {
    /// Creates the identity `scheme:id`.
    pub fn new(scheme: &str, id: &str) -> AclId {
        AclId { scheme: scheme.to_owned(), id: id.to_owned() }
    }
}

/// An entry of an access control list, which grants permissions to an identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Acl {
    /// The permissions that are granted.
    pub perms: Perms,
    /// The identity that they are granted to.
    pub id: AclId,
}

impl Acl {
    /// Returns an entry that grants `perms` to `world:anyone`.
    pub fn everyone(perms: Perms) -> Acl {
        Acl { perms, id: AclId::new("world", "anyone") }
    }
}

/// Why an access control list could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    /// This entry does not have three parts.
    #[error("the rule {0:?} does not have the form scheme:id:perms")]
    MalformedEntry(String),

    /// This letter does not stand for a permission.
    #[error("{0:?} is not a permission: use letters from cdrwa")]
    UnknownPermission(char),
}

/// Parses a comma-separated list of `scheme:id:perms` entries. The id may contain colons.
pub fn parse_acl(text: &str) -> Result<Vec<Acl>, AclError> {
    text.split(',').map(parse_acl_entry).collect()
}

fn parse_acl_entry(text: &str) -> Result<Acl, AclError> {
    let malformed = || AclError::MalformedEntry(text.to_owned());
    let (scheme, rest) = text.split_once(':').ok_or_else(malformed)?;
    let (id, letters) = rest.rsplit_once(':').ok_or_else(malformed)?;
    let perms = Perms::parse(letters).map_err(AclError::UnknownPermission)?;
    Ok(Acl { perms, id: AclId::new(scheme, id) })
}

/// The access control list of a znode. Znodes with equal lists share one allocation. An empty list
/// allows everything.
pub type AclList = Arc<[Acl]>;
