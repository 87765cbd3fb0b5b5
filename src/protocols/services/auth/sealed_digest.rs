//! Lets a token that was issued for a password stand for that password's `digest` identity.
//!
//! A digest is a fast, unsalted hash of the password, so neither the tree nor the token may reveal
//! it. The token's record holds it encrypted, with a key that only the token's holder can derive.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use sha1::{Digest, Sha1};

use roost_cluster::node::Node;
use roost_core::access::TOKENS;
use roost_core::types::AclId;

/// The field of a token's record that holds the encrypted digest.
pub(super) const SEALED_DIGEST: &str = "sealed_digest";
const DIGEST_SCHEME: &str = "digest";

/// Encrypts the `digest` identity in `authority` for the record of `token`.
pub(super) fn seal(authority: &[AclId], token: &str) -> Option<String> {
    let identity = authority.iter().find(|id| id.scheme == DIGEST_SCHEME)?;
    let (_, hash) = identity.id.split_once(':')?;
    apply_key(hash, token)
}

/// Returns the `digest` identity of `user` that comes with `token`, if it has one.
pub(super) fn unseal(node: &Node, user: &str, token: &str) -> Option<AclId> {
    let path = format!("{TOKENS}/{}", node.access().id_of_token(token)?);
    let record: Value = serde_json::from_slice(node.local().get(&path)?.bytes()?).ok()?;
    let hash = apply_key(record.get(SEALED_DIGEST)?.as_str()?, token)?;
    Some(AclId::new(DIGEST_SCHEME, &format!("{user}:{hash}")))
}

/// Encrypts or decrypts a base64-encoded SHA-1 hash. Each token is random and encrypts only one
/// hash, so its key works as a one-time pad.
fn apply_key(hash: &str, token: &str) -> Option<String> {
    let key = Sha1::new_with_prefix(SEALED_DIGEST).chain_update(token).finalize();
    let hash = BASE64_STANDARD.decode(hash).ok()?;
    let bytes: Vec<u8> = hash.iter().zip(key).map(|(byte, key)| byte ^ key).collect();
    Some(BASE64_STANDARD.encode(bytes))
}
