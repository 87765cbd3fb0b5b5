//! The hashes of znodes and sessions, which are part of the tree's digest.
//!
//! A znode has two records, one for its data and one for its metadata. That way, adding a child to
//! a znode with a megabyte of data does not rehash the megabyte.

use core::net::IpAddr;
use std::num::Wrapping;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::session::Session;
use super::znode::{Lifetime, Znode};
use crate::types::{Acl, KeyState, SessionId, ZnodePath};

/// The hash of a record, or a sum of such hashes.
pub(in crate::tree) type RecordHash = Wrapping<u64>;

/// Hashes fixed-size fields without allocating. The first field is a tag for the kind of record.
pub(in crate::tree) fn hash_fields<const N: usize>(fields: [u64; N]) -> u64 {
    xxh3_64(fields.map(u64::to_le_bytes).as_flattened())
}

fn hash_path(path: &ZnodePath) -> u64 {
    xxh3_64(path.as_str().as_bytes())
}

/// Returns the sum of the hashes of a znode's two records.
pub(in crate::tree) fn hash_znode(path: &ZnodePath, znode: &Znode) -> RecordHash {
    hash_znode_at(hash_path(path), znode)
}

/// Returns the amount to add to the sum when a znode changes from `before` to `after`.
pub(super) fn hash_delta(path: &ZnodePath, before: &Znode, after: &Znode) -> RecordHash {
    let path_hash = hash_path(path);
    hash_znode_at(path_hash, after) - hash_znode_at(path_hash, before)
}

fn hash_znode_at(path_hash: u64, znode: &Znode) -> RecordHash {
    let content = xxh3_64_with_seed(znode.bytes().unwrap_or_default(), path_hash);
    Wrapping(content) + hash_metadata_at(path_hash, znode)
}

/// Hashes a znode's path and metadata, but not its data.
pub(super) fn hash_metadata(path: &ZnodePath, znode: &Znode) -> RecordHash {
    hash_metadata_at(hash_path(path), znode)
}

fn hash_metadata_at(path_hash: u64, znode: &Znode) -> RecordHash {
    let (lifetime, detail, renewed_ms) = match znode.lifetime {
        Lifetime::Persistent => (0, 0, 0),
        Lifetime::Ephemeral(session) => (1, session.0, 0),
        Lifetime::Container => (2, 0, 0),
        Lifetime::Ttl { ttl_ms, renewed_ms } => (3, ttl_ms, renewed_ms),
        Lifetime::Folder { used_ms } => (4, 0, used_ms),
    };
    let acl = if znode.acl.is_empty() { 0 } else { hash_acl(&znode.acl) };

    // The leading 1 is the tag for this kind of record.
    let hash = hash_fields([
        1,
        path_hash,
        znode.czxid.0,
        znode.mzxid.0,
        znode.pzxid().0,
        znode.ctime_ms,
        znode.mtime_ms,
        znode.version as u64,
        znode.aversion as u64,
        znode.created() as u64,
        lifetime,
        detail,
        renewed_ms,
        znode.num_children() as u64,
        u64::from(znode.data.is_some()),
        acl,
    ]);

    // Earlier versions have no key states, so a znode without one must keep the hash they compute.
    Wrapping(znode.key_state.as_deref().map_or(hash, |state| hash_key_state(hash, state)))
}

fn hash_key_state(hash: u64, state: &KeyState) -> u64 {
    let reappearance = state.reappearance;

    hash_fields([
        0x4b,
        hash,
        u64::from(state.is_conditional),
        state.hidden_at.map_or(0, |zxid| zxid.0),
        reappearance.map_or(0, |reappearance| reappearance.zxid.0),
        reappearance.map_or(0, |reappearance| reappearance.version as u64),
    ])
}

fn hash_acl(rules: &[Acl]) -> u64 {
    rules.iter().fold(rules.len() as u64, |hash, rule| {
        let hash = xxh3_64_with_seed(rule.id.scheme.as_bytes(), hash);
        let hash = xxh3_64_with_seed(rule.id.id.as_bytes(), hash);
        xxh3_64_with_seed(&rule.perms.0.to_le_bytes(), hash)
    })
}

/// Hashes a session without its ephemeral znodes, which have their own records.
pub(in crate::tree) fn hash_session(id: SessionId, session: &Session) -> RecordHash {
    let password = u128::from_le_bytes(session.password);
    let (has_owner, node, generation) =
        session.owner.map_or((0, 0, 0), |owner| (1, owner.node, owner.generation));

    let hash = hash_fields([
        2,
        id.0,
        u64::from(session.timeout_ms),
        password as u64,
        (password >> 64) as u64,
        has_owner,
        node,
        generation,
    ]);

    // Earlier versions do not store the source address, so a session without one must keep the hash
    // they compute.
    let Some(source) = session.source else { return Wrapping(hash) };
    let bits = match source {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    Wrapping(hash_fields([6, hash, u64::from(source.is_ipv6()), bits as u64, (bits >> 64) as u64]))
}
