//! Verifies passwords and tokens.
//!
//! A correct password that roost has generated is accepted immediately (see `password`). Any other
//! needs a slow hash. A node must not compute thousands of those during a reconnect storm, so:
//!
//! - The node caches verified passwords until the user changes, as a fast hash keyed with a secret
//!   that only this process knows. Clients that share a user and password cost one slow hash.
//! - Slow hashes use one CPU, or a quarter of them on a large machine, which leaves the others to
//!   consensus. Addresses take turns (see `queue`).
//! - While correct passwords wait for their turn, the node reports an overload, so that their
//!   clients keep their sessions.
//! - Each failed attempt doubles the delay before the next attempt for the same address and user. A
//!   password that is known to be wrong, or that has already succeeded from this address, gets an
//!   immediate response. One client with an outdated password therefore cannot lock out others
//!   behind the same address.
//! - Tokens are random, so a fast hash is sufficient for them.

mod fingerprint;
mod memory;
pub(crate) mod password;
mod queue;
pub(crate) mod uses;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngCore;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use roost_core::access::{StoredPassword, is_valid_token_id};
use roost_core::identity::SuperDigest;
use roost_core::limits::LOGIN_PATIENCE_MS_MAX;
use roost_core::types::{AclId, Error, Feature, SessionId, Zxid};
use roost_net::secret::new_secret;

use crate::blocking;
use crate::fair_limit::ClientNetwork;
use crate::node::{Consistency, NodeAccess};
use crate::peer::Secret;
use memory::{LoginCache, LoginFact};
use password::{HashCost, find_match, hash_password};
use queue::Queue;
use uses::PasswordUses;

/// The prefix of every token, which lets people and secret scanners recognize one.
const TOKEN_PREFIX: &str = "roost_";
const BUSY: Error =
    Error::Busy { what: "the queue of pending logins", retry_after_ms: LOGIN_PATIENCE_MS_MAX };

/// The client network and user name for which failed attempts are counted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct LoginSource {
    address: String,
    name: String,
}

impl LoginSource {
    fn new(peer: &str, name: &str) -> LoginSource {
        LoginSource { address: ClientNetwork::parse_lossy(peer).to_string(), name: name.to_owned() }
    }
}

/// The node's authentication state.
#[derive(Default)]
pub(crate) struct Logins {
    memory: Arc<LoginCache>,
    queue: Arc<Queue>,
    uses: Arc<Mutex<PasswordUses>>,
    failed: AtomicU64,
}

impl Logins {
    /// Returns the number of failed authentication attempts since the node started.
    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }
}

fn hex(bytes: &[u8]) -> String {
    // Every request with a login gets here, and formatting would allocate for each byte.
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles.map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])).collect()
}

fn token_hash(secret: &str) -> String {
    hex(&Sha256::digest(secret.as_bytes()))
}

/// Splits a token into its id and its secret.
fn split_token(token: &str) -> Option<(&str, &str)> {
    token.strip_prefix(TOKEN_PREFIX)?.split_once('_')
}

/// What a credential from a node's data directory permits. The directory holds a separate
/// credential for each purpose, so a copy of one is useless for anything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Reading everything except secrets.
    Read,
    /// Taking backups, which contain secrets, and initializing a cluster from a backup.
    Backup,
    /// Reading metrics.
    Metrics,
}

impl Purpose {
    /// Every purpose.
    pub const ALL: [Purpose; 3] = [Purpose::Read, Purpose::Backup, Purpose::Metrics];

    /// Returns this purpose's credential in a cluster with the given secret, or `None` if the
    /// secret is guessable.
    pub fn derive_credential(self, cluster_secret: &str) -> Option<String> {
        self.credential_from(&Secret::new(cluster_secret.as_bytes()))
    }

    fn credential_from(self, secret: &Secret) -> Option<String> {
        let (label, prefix) = self.label_and_prefix();
        let code = secret.derive_token(label)?;
        Some(format!("{TOKEN_PREFIX}{prefix}{code}"))
    }

    /// Returns the string from which the credential's code is derived, and the prefix of that code.
    /// The prefix takes the place of a token id, but is never a valid one.
    fn label_and_prefix(self) -> (&'static str, &'static str) {
        match self {
            Purpose::Read => ("owner of the data", "owner_"),
            Purpose::Backup => ("backups", "backup_"),
            Purpose::Metrics => ("metrics", "metrics_"),
        }
    }
}

/// A newly generated token.
pub struct NewToken {
    /// The token's id, which is not secret.
    pub id: String,
    /// The full token, which the client sends.
    pub token: String,
    /// The hash of the token's secret, which the cluster stores.
    pub hash: String,
}

impl<'a> NodeAccess<'a> {
    /// Lets `count` more passwords be hashed concurrently.
    pub(crate) fn allow_more_hashes(self, count: usize) {
        self.node.inner.access.logins.queue.add_turns(count);
    }

    /// Returns whether the user `name` exists and has the given `password`. The response is delayed
    /// after failed attempts from `peer`. Fails with `Busy` if too many attempts are waiting.
    pub async fn log_in(self, peer: &str, name: &str, password: &str) -> Result<bool, Error> {
        let is_valid = self.verify_password(LoginSource::new(peer, name), password).await?;
        if !is_valid {
            let reason = format!("wrong password for {name:?}, or no such user");
            self.login_failed(peer, &reason);
        }
        Ok(is_valid)
    }

    /// Delays a `digest` identity that belongs to no user exactly like a wrong password, because it
    /// may be a guess at an entry of an ACL. It is not reported as a failed login. Fails with
    /// `Busy` if too many attempts are waiting.
    pub async fn throttle_acl_identity(
        self,
        peer: &str,
        name: &str,
        password: &str,
    ) -> Result<(), Error> {
        self.verify_password(LoginSource::new(peer, name), password).await.map(drop)
    }

    /// Verifies a password, using the cache where possible and the rate-limited slow hash
    /// otherwise.
    async fn verify_password(self, source: LoginSource, password: &str) -> Result<bool, Error> {
        let Logins { memory, queue, .. } = &self.node.inner.access.logins;
        let user_zxid =
            || self.node.local().access().user(&source.name).map_or(Zxid(0), |user| user.changed);

        // The cache keys include the number of former passwords that are still valid, so a cached
        // result is dropped when one of them expires.
        let now_ms = self.node.cluster_ms();
        let former_count =
            self.node.local().access().user(&source.name).map_or(0, |user| {
                user.former.iter().filter(|former| former.until_ms > now_ms).count()
            });
        let former_count = former_count.to_string();

        let parts: [&str; 4] = [&source.address, &source.name, password, &former_count];
        let address_key = memory.cache_key(LoginFact::PasswordFrom, &parts);
        if memory.get(&address_key, user_zxid()) == Some(true) {
            return Ok(true);
        }

        // A generated password cannot be guessed, so it needs no backoff either.
        if HashCost::for_password(password) == HashCost::Fast {
            let user_zxid = user_zxid();
            if find_match(password, &self.passwords_of(&source.name), HashCost::Fast).is_some() {
                memory.insert(address_key, user_zxid, true);
                return Ok(true);
            }
        }

        let password_key = memory.cache_key(LoginFact::Password, &parts[1..]);
        // A correct password that was only seen from another address is delayed like a guess.
        // Otherwise the fast response would distinguish it from wrong ones.
        let cached_result = || match memory.get(&address_key, user_zxid()) {
            Some(true) => Some(true),
            _ => memory.get(&password_key, user_zxid()).filter(|is_valid| !is_valid),
        };
        if let Some(is_valid) = cached_result() {
            return Ok(is_valid);
        }

        // Wait behind other clients with the same credentials, whose result may settle this attempt
        // too.
        let slot = queue.enter(&source, password_key).ok_or(BUSY)?;
        let slot_guard = slot.wait_until_first().await;
        if let Some(is_valid) = cached_result() {
            return Ok(is_valid);
        }

        // Wait out the backoff, and then for the turn to compute a hash.
        let (turn, queued_ms) = loop {
            self.wait_for_backoff(&source).await;
            let queued_at_ms = self.node.now_ms();
            let known = || memory.get(&password_key, user_zxid());
            let turn = if known().is_none() { Some(slot.turn().await) } else { None };

            // Another client may have had the same password verified in the meantime.
            if let Some(is_valid) = known() {
                if is_valid {
                    memory.insert(address_key, user_zxid(), true);
                }
                return Ok(is_valid);
            }

            // Further failed attempts may have extended the backoff in the meantime.
            if memory.backoff_ms(&source, self.node.now_ms()) == 0 {
                break (turn, self.node.now_ms().saturating_sub(queued_at_ms));
            }
        };

        // Read the user's zxid before its passwords, so that a cached result never outlives a
        // change to the user.
        let user_zxid = user_zxid();
        let stored = self.passwords_of(&source.name);
        let password = password.to_owned();
        let memory = memory.clone();
        let clock = self.node.inner.applier.clock.clone();
        let inner = Arc::downgrade(&self.node.inner);

        // The closure owns the guards and runs to completion even if the client disconnects.
        // Otherwise a client could start many concurrent hashes.
        let verified = blocking::run(move || {
            let matched = find_match(&password, &stored, HashCost::Slow);
            if let Some(hash) = matched {
                // This saves an etcd client a second turn, for the fingerprint.
                let hash_key = memory.cache_key(LoginFact::MatchesHash, &[hash, password.as_str()]);
                memory.insert(hash_key, Zxid(0), true);
                memory.insert(address_key, user_zxid, true);

                // Wrong passwords must not count, or anyone could keep dead sessions alive.
                if let Some(inner) = inner.upgrade() {
                    inner.sessions.stalls.record_queued(clock.now_ms(), queued_ms);
                }
            }

            let is_valid = matched.is_some();
            memory.insert(password_key, user_zxid, is_valid);
            memory.record_attempt(source, is_valid, clock.now_ms());
            drop((turn, slot_guard, slot));
            is_valid
        });
        verified.await.map_err(|_| Error::Stopping)
    }

    /// Returns the passwords that are currently valid for the user `name`. For an unknown user,
    /// returns one entry that matches nothing, or the configured administrator's hash during
    /// bootstrap.
    pub fn passwords_of(self, name: &str) -> Vec<StoredPassword> {
        let root = self.node.local();
        let Some(user) = root.access().user(name) else {
            let password = self.node.inner.access.founding.password_hash(&root, name);
            return vec![StoredPassword { password, ..StoredPassword::default() }];
        };
        user.passwords(self.node.cluster_ms()).collect()
    }

    /// Waits out the backoff caused by failed attempts for this user and address.
    async fn wait_for_backoff(self, source: &LoginSource) {
        let pause_ms = self.node.inner.access.logins.memory.backoff_ms(source, self.node.now_ms());
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Applies the backoff of [`Self::log_in`] to an attempt whose result is already known.
    ///
    /// Waits if there have been failed attempts from `peer`, and counts this attempt if it failed.
    /// A successful attempt is not delayed if the user has authenticated from that address before.
    /// Fails with `Busy` if too many attempts are waiting.
    pub async fn throttle_login(self, peer: &str, name: &str, is_valid: bool) -> Result<(), Error> {
        let Logins { memory, queue, .. } = &self.node.inner.access.logins;
        let source = LoginSource::new(peer, name);
        let created = self.node.local().access().user(name).map_or(Zxid(0), |user| user.created);
        let address_key = memory.cache_key(LoginFact::UserFrom, &[&source.address, name]);
        if is_valid && memory.get(&address_key, created) == Some(true) {
            return Ok(());
        }

        let now_ms = self.node.now_ms();
        let pause_ms = memory.backoff_ms(&source, now_ms);
        let _slot = match pause_ms {
            0 => None,
            _ => Some(queue.enter(&source, rand::random()).ok_or(BUSY)?),
        };
        if !is_valid {
            // Count the failure before sleeping, so that concurrent attempts are delayed by it too.
            memory.record_attempt(source, false, now_ms + pause_ms);
        }

        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        if is_valid {
            memory.insert(address_key, created, true);
        }
        Ok(())
    }

    /// Applies the backoff before a correct superuser password is accepted. A fast response would
    /// distinguish it from wrong ones.
    pub async fn pause_superuser(self, peer: &str, name: &str) {
        if self.throttle_login(peer, name, true).await.is_err() {
            self.wait_for_backoff(&LoginSource::new(peer, name)).await;
        }
    }

    /// Returns the user that `token` belongs to, or `None` if the token is invalid. The token may
    /// be newer than this node's state, so the node catches up before rejecting it, and fails if it
    /// cannot.
    pub async fn log_in_by_token(self, peer: &str, token: &str) -> Result<Option<String>, Error> {
        if let Some(user) = self.user_of_token(token) {
            return Ok(Some(user));
        }

        // Some clients send tokens that are meant for other services. Those are not worth a round
        // trip to the leader.
        if token.starts_with(TOKEN_PREFIX) {
            self.node.read(Consistency::Linearizable, Zxid(0)).await?;
        }
        let user = self.user_of_token(token);
        if user.is_none() {
            self.login_failed(peer, "the token is invalid, has expired or was revoked");
        }
        Ok(user)
    }

    /// Returns the user that `token` belongs to, if the token is valid in the local state.
    pub fn user_of_token(self, token: &str) -> Option<String> {
        let root = self.node.local();
        let (id, secret) = split_token(token)?;
        let token = root.access().token(id).filter(|_| is_valid_token_id(id))?;

        let is_valid = bool::from(token_hash(secret).as_bytes().ct_eq(token.hash.as_bytes()));
        if !is_valid {
            return None;
        }
        Some(token.user.clone())
    }

    /// Returns the id of `token`, if the token is valid in the local state.
    pub fn id_of_token(self, token: &str) -> Option<&str> {
        self.user_of_token(token)?;
        split_token(token).map(|(id, _)| id)
    }

    /// Returns the credential for `purpose`. It has the form of a token, and every node of the
    /// cluster accepts it. Returns `None` if the cluster secret is guessable, because the
    /// credential would be too.
    pub fn credential_for(self, purpose: Purpose) -> Option<String> {
        purpose.credential_from(self.node.inner.cluster.membership.secret())
    }

    /// Returns the purpose of `credential`, if it comes from a node's data directory.
    pub fn purpose_of(self, credential: &str) -> Option<Purpose> {
        let rest = credential.strip_prefix(TOKEN_PREFIX)?;
        Purpose::ALL.into_iter().find(|purpose| {
            let (label, prefix) = purpose.label_and_prefix();
            let code = rest.strip_prefix(prefix);
            code.is_some_and(|code| {
                self.node.inner.cluster.membership.secret().verify_token(label, code)
            })
        })
    }

    /// Counts a failed authentication attempt and records it in the audit log.
    pub fn login_failed(self, peer: &str, reason: &str) {
        self.node.inner.access.logins.failed.fetch_add(1, Relaxed);
        self.record_login_rejection(peer, reason);
    }

    /// Returns a callback that records clients rejected before they could send a request. The
    /// callback does not keep the node alive.
    pub fn handshake_rejection_recorder(
        self,
    ) -> impl Fn(IpAddr, &'static str) + Send + Sync + use<> {
        let inner = Arc::downgrade(&self.node.inner);
        move |peer, reason| {
            if let Some(inner) = inner.upgrade() {
                let at_ms = inner.applier.clock.wall_ms();
                inner.access.refusals.record(&peer.to_string(), reason, at_ms);
            }
        }
    }

    /// Records that a client was rejected because its credentials are invalid or missing.
    pub fn record_login_rejection(self, peer: &str, reason: &str) {
        self.record_rejection((SessionId::NONE, &[AclId::new("ip", peer)]), ("login", "/"), reason);
    }

    /// Computes the hash of a new password. Fails if the node is stopping.
    pub async fn hash_password(self, password: String) -> Result<String, Error> {
        if HashCost::for_password(&password) == HashCost::Fast
            && self.node.local().has(Feature::FastPasswords)
        {
            return Ok(hash_password(&password, HashCost::Fast));
        }

        let turn = self.node.inner.access.logins.queue.turn().await;
        let hashing = blocking::run(move || {
            let hash = hash_password(&password, HashCost::Slow);
            drop(turn);
            hash
        });
        hashing.await.map_err(|_| Error::Stopping)
    }

    /// Generates a random token.
    pub fn new_token(self) -> NewToken {
        let mut id = [0; 8];
        rand::rng().fill_bytes(&mut id);
        let id = hex(&id);
        let secret = new_secret() + &new_secret();
        let token = format!("{TOKEN_PREFIX}{id}_{secret}");
        NewToken { token, hash: token_hash(&secret), id }
    }

    /// Returns the digest of the credentials that authenticate a client as `super`, if configured.
    pub fn super_digest(self) -> Option<&'a SuperDigest> {
        self.node.inner.access.super_digest.as_ref()
    }
}

#[cfg(test)]
mod tests;
