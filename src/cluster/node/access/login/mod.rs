//! Verifies passwords and tokens.
//!
//! A password has a slow hash, so that a stolen one is of little use. If thousands of clients return at once, the node must not
//! compute thousands of them:
//!
//! - The node remembers which passwords it has verified, as a fast hash with a key that only this process knows, until the user
//!   changes. Clients with the same user and password cost one slow hash.
//! - One slow hash is computed at a time, so that consensus always has the other processors. Addresses take turns (`queue`).
//! - Each wrong guess doubles the time until the next one for the same address and user. Passwords that are known to be wrong, or
//!   that were right from this address before, are answered at once, so that one client with an old password does not lock out
//!   others behind the same address.
//! - Tokens are random, so a fast hash is enough for them.

mod fingerprint;
mod memory;
mod queue;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use argon2::password_hash::SaltString;
use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier, Version};
use md5::Md5;
use rand::RngCore;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::access::{StoredPassword, check_token_id};
use crate::blocking;
use crate::fair_limit::ClientNetwork;
use crate::identity::SuperDigest;
use crate::limits::LOGIN_PATIENCE_MS_MAX;
use crate::node::{Consistency, NodeAccess};
use crate::types::{AclId, Error, SessionId, Zxid};
use memory::{LoginFact, Memory};
use queue::Queue;

/// The prefix of a token, by which people and scanners for leaked secrets recognise it.
const TOKEN_PREFIX: &str = "roost_";
/// Memory, rounds and threads of the slow hash, as OWASP recommends for Argon2id.
const MEMORY_KIB: u32 = 19_456;
const ROUNDS: u32 = 2;
const THREADS: u32 = 1;
const BUSY: Error =
    Error::Busy { what: "the number of logins that wait", retry_after_ms: LOGIN_PATIENCE_MS_MAX };

/// The client for which wrong guesses are counted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Guesser {
    address: String,
    name: String,
}

impl Guesser {
    fn new(peer: &str, name: &str) -> Guesser {
        Guesser { address: ClientNetwork::named(peer).to_string(), name: name.to_owned() }
    }
}

#[derive(Default)]
pub(crate) struct Logins {
    memory: Arc<Memory>,
    queue: Arc<Queue>,
    failed: AtomicU64,
}

impl Logins {
    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }
}

fn slow_hash() -> Argon2<'static> {
    let params = Params::new(MEMORY_KIB, ROUNDS, THREADS, None).expect("the parameters are valid");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
}

/// Returns whether a password has this slow hash. It takes the same time without one, so that nobody learns which users exist.
fn verify(password: &str, hash: Option<&str>) -> bool {
    match hash.and_then(|hash| PasswordHash::new(hash).ok()) {
        Some(hash) => slow_hash().verify_password(password.as_bytes(), &hash).is_ok(),
        None => {
            let _ = slow_hash().hash_password_into(password.as_bytes(), &[0; 16], &mut [0; 32]);
            false
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn token_hash(secret: &str) -> String {
    hex(&Sha256::digest(secret.as_bytes()))
}

/// Splits a token into its id and its secret.
fn split_token(token: &str) -> Option<(&str, &str)> {
    token.strip_prefix(TOKEN_PREFIX)?.split_once('_')
}

pub(super) fn hash_password(password: &str) -> String {
    let mut salt = [0; 16];
    rand::rng().fill_bytes(&mut salt);
    let salt = SaltString::encode_b64(&salt).expect("16 bytes are a salt");
    let hash = slow_hash().hash_password(password.as_bytes(), &salt);
    hash.expect("the parameters are valid").to_string()
}

/// Returns a random text of 20 letters and digits, which is about 100 bits.
pub fn new_secret() -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let mut bytes = [0; 20];
    rand::rng().fill_bytes(&mut bytes);
    bytes.iter().map(|byte| char::from(LETTERS[usize::from(*byte % 32)])).collect()
}

/// The realm of SASL DIGEST-MD5 in ZooKeeper's servers.
pub const SASL_REALM: &str = "zk-sasl-md5";

/// Returns what SASL DIGEST-MD5 needs to verify a password: the MD5 of name, realm and password, in hex (RFC 2831).
pub fn sasl_hash(name: &str, password: &str) -> String {
    // Texts in ISO 8859-1 are hashed in that encoding.
    let bytes = |text: &str| {
        let short: Result<Vec<u8>, _> = text.chars().map(|c| u8::try_from(u32::from(c))).collect();
        short.unwrap_or_else(|_| text.as_bytes().to_vec())
    };
    let parts = [bytes(name), SASL_REALM.as_bytes().to_vec(), bytes(password)];
    md5(&parts.join(&b':'))
}

/// Returns the MD5 of some bytes, in hex.
pub fn md5(bytes: &[u8]) -> String {
    hex(&Md5::digest(bytes))
}

/// What a credential from the data directory of a node permits. The directory has one for each purpose, so that a copy of one serves
/// nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Reading everything except secrets.
    Read,
    /// Making backups, which contain secrets, and beginning a cluster with one.
    Backup,
    /// Reading metrics.
    Metrics,
}

impl Purpose {
    /// All of them.
    pub const ALL: [Purpose; 3] = [Purpose::Read, Purpose::Backup, Purpose::Metrics];

    /// Returns the text from which its code is computed, and the prefix of the code. That looks like the id of a token, but no token has
    /// such an id.
    fn marks(self) -> (&'static str, &'static str) {
        match self {
            Purpose::Read => ("owner of the data", "owner_"),
            Purpose::Backup => ("backups", "backup_"),
            Purpose::Metrics => ("metrics", "metrics_"),
        }
    }
}

/// A new token.
pub struct NewToken {
    /// Its id, which is not secret.
    pub id: String,
    /// What the client sends.
    pub token: String,
    /// What is stored.
    pub hash: String,
}

impl<'a> NodeAccess<'a> {
    /// Returns whether a user exists and has this password. Waits if there were wrong guesses from this address. Error: `Busy`.
    pub async fn log_in(self, peer: &str, name: &str, password: &str) -> Result<bool, Error> {
        let is_right = self.has_password(Guesser::new(peer, name), password).await?;
        if !is_right {
            let why = format!("the password of {name:?} is wrong, or there is no such user");
            self.login_failed(peer, &why);
        }
        Ok(is_right)
    }

    async fn has_password(self, who: Guesser, password: &str) -> Result<bool, Error> {
        let Logins { memory, queue, .. } = &self.node.inner.access.logins;
        let changed =
            || self.node.local().access().user(&who.name).map_or(Zxid(0), |user| user.changed);
        // A former password is forgotten when its time is over.
        let now_ms = self.node.cluster_ms();
        let valid =
            self.node.local().access().user(&who.name).map_or(0, |user| {
                user.former.iter().filter(|former| former.until_ms > now_ms).count()
            });
        let valid = valid.to_string();
        let texts: [&str; 4] = [&who.address, &who.name, password, &valid];
        let here = memory.print(LoginFact::PasswordFrom, &texts);
        if memory.known(&here, changed()) == Some(true) {
            return Ok(true);
        }
        let anywhere = memory.print(LoginFact::Password, &texts[1..]);
        // A correct password from another address waits like a guess. Otherwise a quick answer would distinguish it from wrong
        // ones.
        let quick_answer = || match memory.known(&here, changed()) {
            Some(true) => Some(true),
            _ => memory.known(&anywhere, changed()).filter(|is_right| !is_right),
        };
        if let Some(is_right) = quick_answer() {
            return Ok(is_right);
        }
        let place = queue.enter(&who, anywhere).ok_or(BUSY)?;
        let first = place.first().await;
        if let Some(is_right) = quick_answer() {
            return Ok(is_right);
        }
        let turn = loop {
            self.pause_after_guesses(&who).await;
            let known = || memory.known(&anywhere, changed());
            let turn = if known().is_none() { Some(place.turn().await) } else { None };
            // Another client may have sent the same password before.
            if let Some(is_right) = known() {
                if is_right {
                    memory.learn(here, changed(), true);
                }
                return Ok(is_right);
            }
            // There may have been wrong guesses meanwhile.
            if memory.pause_ms(&who, self.node.now_ms()) == 0 {
                break turn;
            }
        };
        // In this order, so that what is learned never outlives a change.
        let (changed, stored) = (changed(), self.passwords_of(&who.name));
        let (password, memory) = (password.to_owned(), memory.clone());
        let clock = self.node.inner.applier.clock.clone();
        // Completed even if the client leaves. Otherwise it could cause many concurrent hashes.
        let verified = blocking::run(move || {
            let is_right = stored.iter().any(|one| verify(&password, one.password.as_deref()));
            memory.learn(anywhere, changed, is_right);
            if is_right {
                memory.learn(here, changed, true);
            }
            memory.guessed(who, is_right, clock.now_ms());
            drop((turn, first, place));
            is_right
        });
        verified.await.map_err(|_| Error::Stopping)
    }

    /// Returns the passwords with which a user can log in now. For an unknown user, it is one that nobody has.
    pub fn passwords_of(self, name: &str) -> Vec<StoredPassword> {
        let root = self.node.local();
        let Some(user) = root.access().user(name) else {
            let password = self.node.inner.access.founding.hash_of(&root, name);
            return vec![StoredPassword { password, ..StoredPassword::default() }];
        };
        user.passwords(self.node.cluster_ms()).collect()
    }

    /// Waits as the latest wrong guess for this user and address requires.
    async fn pause_after_guesses(self, who: &Guesser) {
        let pause_ms = self.node.inner.access.logins.memory.pause_ms(who, self.node.now_ms());
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Like [`Self::log_in`], for a login whose result is already known: waits if there were wrong guesses from this address, and
    /// counts a wrong one. A correct one is not delayed if the user has logged in from there before. Error: `Busy`.
    pub async fn slow_down(self, peer: &str, name: &str, is_right: bool) -> Result<(), Error> {
        let Logins { memory, queue, .. } = &self.node.inner.access.logins;
        let who = Guesser::new(peer, name);
        let created = self.node.local().access().user(name).map_or(Zxid(0), |user| user.created);
        let here = memory.print(LoginFact::UserFrom, &[&who.address, name]);
        if is_right && memory.known(&here, created) == Some(true) {
            return Ok(());
        }
        let now_ms = self.node.now_ms();
        let pause_ms = memory.pause_ms(&who, now_ms);
        let _place = match pause_ms {
            0 => None,
            _ => Some(queue.enter(&who, rand::random()).ok_or(BUSY)?),
        };
        if !is_right {
            // Now, so that concurrent guesses count as well.
            memory.guessed(who, false, now_ms + pause_ms);
        }
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        if is_right {
            memory.learn(here, created, true);
        }
        Ok(())
    }

    /// Waits before a correct password of the superuser is accepted. A quick answer would distinguish it from wrong ones.
    pub async fn pause_superuser(self, peer: &str, name: &str) {
        if self.slow_down(peer, name, true).await.is_err() {
            self.pause_after_guesses(&Guesser::new(peer, name)).await;
        }
    }

    /// Returns the user of a valid token. Before it refuses one, it brings this node up to date. Error: that is impossible.
    pub async fn log_in_by_token(self, peer: &str, token: &str) -> Result<Option<String>, Error> {
        if let Some(user) = self.user_of_token(token) {
            return Ok(Some(user));
        }
        // Some programs send tokens of other services. They need no request to the leader.
        if token.starts_with(TOKEN_PREFIX) {
            self.node.read(Consistency::Linearizable, Zxid(0)).await?;
        }
        let user = self.user_of_token(token);
        if user.is_none() {
            self.login_failed(peer, "the token is wrong, has expired or was revoked");
        }
        Ok(user)
    }

    /// Returns the user of a token that is valid in this node's state.
    pub fn user_of_token(self, token: &str) -> Option<String> {
        let root = self.node.local();
        let (id, secret) = split_token(token)?;
        let token = root.access().token(id).filter(|_| check_token_id(id))?;
        let is_right = bool::from(token_hash(secret).as_bytes().ct_eq(token.hash.as_bytes()));
        is_right.then(|| token.user.clone())
    }

    /// Returns the id of a token that is valid in this node's state.
    pub fn id_of_token(self, token: &str) -> Option<&str> {
        self.user_of_token(token)?;
        split_token(token).map(|(id, _)| id)
    }

    /// Returns the credential for a purpose, which looks like a token. All nodes of the cluster accept it. `None` if the cluster's secret
    /// can be guessed, and so the credential.
    pub fn credential_for(self, purpose: Purpose) -> Option<String> {
        let (text, id) = purpose.marks();
        let code = self.node.inner.cluster.membership.secret().code(text)?;
        Some(format!("{TOKEN_PREFIX}{id}{code}"))
    }

    /// Returns what a credential permits, if it comes from the data directory of one of the nodes.
    pub fn purpose_of(self, credential: &str) -> Option<Purpose> {
        let rest = credential.strip_prefix(TOKEN_PREFIX)?;
        Purpose::ALL.into_iter().find(|purpose| {
            let (text, id) = purpose.marks();
            let code = rest.strip_prefix(id);
            code.is_some_and(|code| {
                self.node.inner.cluster.membership.secret().has_code(text, code)
            })
        })
    }

    /// Counts a failed login and records it in the audit.
    pub fn login_failed(self, peer: &str, why: &str) {
        self.node.inner.access.logins.failed.fetch_add(1, Relaxed);
        self.refuse_login(peer, why);
    }

    /// Returns the function that records a client that was refused before it could send a request. It does not keep the node alive.
    pub fn handshake_refusals(self) -> impl Fn(IpAddr, &'static str) + Send + Sync + use<> {
        let inner = Arc::downgrade(&self.node.inner);
        move |peer, why| {
            if let Some(inner) = inner.upgrade() {
                let at_ms = inner.applier.clock.wall_ms();
                inner.access.refusals.note(&peer.to_string(), why, at_ms);
            }
        }
    }

    /// Records that a client is refused because of its login, or because it has none.
    pub fn refuse_login(self, peer: &str, why: &str) {
        self.note_refusal((SessionId::NONE, &[AclId::new("ip", peer)]), ("login", "/"), why);
    }

    /// Returns the slow hash of a new password. Error: the node is stopping.
    pub async fn hash_password(self, password: String) -> Result<String, Error> {
        let turn = self.node.inner.access.logins.queue.turn().await;
        let hashing = blocking::run(move || {
            let hash = hash_password(&password);
            drop(turn);
            hash
        });
        hashing.await.map_err(|_| Error::Stopping)
    }

    /// Returns a new token.
    pub fn new_token(self) -> NewToken {
        let mut id = [0; 8];
        rand::rng().fill_bytes(&mut id);
        let (id, secret) = (hex(&id), new_secret() + &new_secret());
        let token = format!("{TOKEN_PREFIX}{id}_{secret}");
        NewToken { token, hash: token_hash(&secret), id }
    }

    /// Returns the digest of the name and password that make a client `super`, if configured.
    pub fn super_digest(self) -> Option<&'a SuperDigest> {
        self.node.inner.access.super_digest.as_ref()
    }
}

#[cfg(test)]
mod tests;
