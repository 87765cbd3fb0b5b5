use std::borrow::Cow;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha1::{Digest, Sha1};
use subtle::ConstantTimeEq;

use super::rules::superuser;
use crate::limits::ACL_ID_BYTES_MAX;
use crate::types::{AclId, Code};

/// Example passwords that appear in the roost and ZooKeeper documentation.
const EXAMPLE_PASSWORDS: [&str; 4] = ["password", "test", "admin", "secret"];

/// The superuser's credentials, in the form `name:base64(sha1(name:password))`.
#[derive(Clone, PartialEq, Eq)]
pub struct SuperDigest(String);

impl std::fmt::Debug for SuperDigest {
    /// Prints only the name, to keep the hash out of logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SuperDigest({:?})", self.0.split(':').next().unwrap_or_default())
    }
}

/// A configured superuser digest that does not have the expected form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the super_digest of {name:?} is not of the form name:base64(sha1(name:password)): \
         `printf %s name:password | openssl dgst -binary -sha1 | base64` prints the part after \
         the colon"
)]
pub struct InvalidSuperDigest {
    /// The part before the colon. The rest is left out because it may be a password.
    pub name: String,
}

impl FromStr for SuperDigest {
    type Err = InvalidSuperDigest;

    fn from_str(text: &str) -> Result<SuperDigest, InvalidSuperDigest> {
        let (name, hash) = text.split_once(':').unwrap_or((text, ""));
        match BASE64_STANDARD.decode(hash) {
            Ok(hash) if hash.len() == Sha1::output_size() => Ok(SuperDigest(text.to_owned())),
            _ => Err(InvalidSuperDigest { name: name.to_owned() }),
        }
    }
}

impl SuperDigest {
    /// Returns whether the password is a published example or the same as the name, in which case
    /// anyone can authenticate as `super`.
    pub fn has_example_password(&self) -> bool {
        let name = self.0.split(':').next().unwrap_or_default();
        let passwords = EXAMPLE_PASSWORDS.into_iter().chain([name]);
        passwords
            .map(|password| generate_digest(&format!("{name}:{password}")))
            .any(|id| self.matches(&id))
    }

    /// Returns a short salted hash, with which nodes that share `salt` can compare their digests
    /// without revealing them.
    pub fn fingerprint(&self, salt: &str) -> String {
        let hash =
            Sha1::new().chain_update(salt).chain_update("\0").chain_update(&self.0).finalize();
        hash[..4].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns whether `name` is the superuser's name.
    pub fn has_name(&self, name: &str) -> bool {
        self.0.split(':').next() == Some(name)
    }

    /// Compares the digest with `id` in constant time.
    fn matches(&self, id: &str) -> bool {
        self.0.as_bytes().ct_eq(id.as_bytes()).into()
    }
}

/// Computes the ID of the `digest` identity for `name:password`, which is
/// `name:base64(sha1(name:password))`.
///
/// Source: ZooKeeper `DigestAuthenticationProvider.generateDigest`.
pub fn generate_digest(name_and_password: &str) -> String {
    let name = name_and_password.split(':').next().unwrap_or_default();
    let hash = Sha1::digest(name_and_password.as_bytes());
    format!("{name}:{}", BASE64_STANDARD.encode(hash))
}

/// Returns the identities that `name:password` establishes: its `digest`, preceded by `super` if it
/// matches `super_digest`. Fails with `AuthFailed` if the name is too long.
pub fn password_identities(
    name_and_password: &str,
    super_digest: Option<&SuperDigest>,
) -> Result<Vec<AclId>, Code> {
    let id = generate_digest(name_and_password);
    if id.len() > ACL_ID_BYTES_MAX {
        return Err(Code::AuthFailed);
    }

    let is_super = super_digest.is_some_and(|digest| digest.matches(&id));
    let mut identities = Vec::with_capacity(2);
    if is_super {
        identities.push(superuser());
    }
    identities.push(AclId { scheme: "digest".to_owned(), id });
    Ok(identities)
}

/// Decodes credentials as UTF-8, falling back to ISO 8859-1 for clients that do not support UTF-8.
pub fn decode_credentials(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}

/// Returns the identities that a ZooKeeper auth packet establishes. The `ip` scheme adds none,
/// because the connection already has that identity.
pub fn auth_packet_identities(
    scheme: &str,
    auth: &[u8],
    super_digest: Option<&SuperDigest>,
) -> Result<Vec<AclId>, Code> {
    match scheme {
        "digest" => password_identities(&decode_credentials(auth), super_digest),
        "ip" => Ok(Vec::new()),
        _ => Err(Code::AuthFailed),
    }
}

#[cfg(test)]
mod tests {
    use super::{SuperDigest, auth_packet_identities, generate_digest, password_identities};
    use crate::limits::ACL_ID_BYTES_MAX;
    use crate::types::Code;

    /// The digest of `super:test`, as given in ZooKeeper's documentation and printed by its
    /// `DigestAuthenticationProvider`.
    const SUPER: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

    #[test]
    fn digest_matches_zookeeper() {
        assert_eq!(generate_digest("super:test"), SUPER);
        assert_eq!(
            generate_digest("user:pass:word").split(':').count(),
            2,
            "everything after the first colon"
        );
        assert!(generate_digest("nameless").starts_with("nameless:"));
    }

    #[test]
    fn example_passwords_are_detected() {
        for (text, is_known) in [
            ("super:test", true),
            ("name:password", true),
            ("root:root", true),
            ("super:gT6-vX", false),
        ] {
            let digest = generate_digest(text).parse::<SuperDigest>().unwrap();
            assert_eq!(digest.has_example_password(), is_known, "{text}");
        }
    }

    #[test]
    fn only_the_configured_credentials_are_super() {
        let digest = SUPER.parse::<SuperDigest>().unwrap();
        let schemes = |text: &str| -> Vec<String> {
            let identities = password_identities(text, Some(&digest)).unwrap();
            identities.into_iter().map(|id| id.scheme).collect()
        };

        assert_eq!(schemes("super:test"), ["super", "digest"]);
        assert_eq!(schemes("super:tesT"), ["digest"]);
        assert_eq!(password_identities("super:test", None).unwrap().len(), 1);
        assert_eq!(format!("{digest:?}"), r#"SuperDigest("super")"#);
    }

    #[test]
    fn malformed_super_digest_is_rejected() {
        for bad in ["", "super", "super:test", "super:D/In", "super:!!!!"] {
            let err = bad.parse::<SuperDigest>().unwrap_err().to_string();
            assert!(err.contains("openssl") && !err.contains("test\""), "{err}");
        }
    }

    #[test]
    fn auth_packet_accepts_only_digest_and_ip_schemes() {
        assert_eq!(
            auth_packet_identities("digest", b"u:p", None).unwrap()[0].id,
            generate_digest("u:p")
        );
        assert_eq!(auth_packet_identities("ip", b"", None), Ok(Vec::new()));
        let latin = auth_packet_identities("digest", b"m\xfcller:x", None).unwrap();
        assert_eq!(latin, auth_packet_identities("digest", "müller:x".as_bytes(), None).unwrap());

        for (scheme, auth) in [("world", &b"anyone"[..]), ("super", b"")] {
            assert_eq!(
                auth_packet_identities(scheme, auth, None),
                Err(Code::AuthFailed),
                "{scheme}"
            );
        }

        let long = "u".repeat(ACL_ID_BYTES_MAX);
        assert_eq!(password_identities(&long, None), Err(Code::AuthFailed));
    }
}
