//! Client identities and access control lists (ACLs).
//!
//! A client's *authority* is the list of its identities, as [`AclId`](crate::types::AclId)s: one
//! for its address (`address_identity`), and one for each accepted credential
//! (`auth_packet_identities`, `password_identities`). An ACL is validated and normalized when it is
//! set (`normalize_acl`), evaluated on each request ([`permits`]), and stripped of password hashes
//! for clients that may not modify it (`mask_acl`).
//!
//! Rules:
//!
//! - The same credentials yield the same identity in every protocol. A name and password sent over
//!   HTTP produce the same `digest` identity as ZooKeeper's `addauth`.
//! - An empty ACL grants everyone all permissions, and `world:anyone:cdrwa` is stored as an empty
//!   ACL. The superuser, `super`, bypasses all ACLs and never appears in them.
//! - The schemes are `world`, `auth`, `digest`, `ip` and `x509`, plus `sasl` once the cluster
//!   supports users. Setting an ACL with any other scheme fails.
//! - The authority also carries the reason that an operator gave for a request (`reason_entry`),
//!   for the audit log. No ACL can contain that scheme, so it grants nothing.
//! - Digests use SHA-1, because clients send ACLs that contain such digests. Use strong passwords.

mod client;
mod network;
mod peer;
mod proof;
mod rules;
mod subject;

pub use client::{ClientId, client_user};
pub use network::{ClientNetwork, Network, address_identity, client_address};
pub use peer::{Credentials, Peer};
pub use proof::{
    InvalidSuperDigest, SuperDigest, auth_packet_identities, decode_credentials, generate_digest,
    password_identities,
};
pub use rules::{
    acl_from_zk_client, client_display_name, guest, identity_label, is_read_only_superuser,
    is_super, mask_acl, matches_authority, may_subscribe_to_all, normalize_acl, permits,
    read_only_superuser, reason_entry, request_reason, superuser,
};
pub use subject::{InvalidSubject, check_subject};
