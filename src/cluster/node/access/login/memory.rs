//! A node's cache of password verification results, and its count of failed attempts.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use hmac::{Hmac, Mac};
use parking_lot::Mutex;
use rand::RngCore;
use sha2::Sha256;

use roost_core::limits::{LOGIN_PATIENCE_MS_MAX, LOGINS_GUESSED_MAX, LOGINS_KNOWN_MAX};
use roost_core::types::Zxid;

use super::LoginSource;

/// The base of the exponential backoff, in milliseconds. The delay doubles with each failed
/// attempt.
const BACKOFF_BASE_MS: u64 = 100;

/// A map that evicts its oldest key when it exceeds `max` entries.
struct BoundedMap<K, V> {
    entries: HashMap<K, V>,
    order: VecDeque<K>,
    max: usize,
}

impl<K: Eq + Hash + Clone, V> BoundedMap<K, V> {
    fn new(max: usize) -> BoundedMap<K, V> {
        BoundedMap { entries: HashMap::new(), order: VecDeque::new(), max }
    }

    fn set(&mut self, key: K, value: V) {
        if self.entries.insert(key.clone(), value).is_some() {
            return;
        }
        self.order.push_back(key);
        if self.order.len() > self.max
            && let Some(oldest) = self.order.pop_front()
        {
            self.entries.remove(&oldest);
        }
    }
}

#[derive(Clone, Copy, Default)]
struct FailedAttempts {
    count: u32,
    /// The earliest time at which the next attempt is checked, in milliseconds on the node's
    /// monotonic clock.
    next_ms: u64,
}

/// The kind of a cached fact. Each variant lists the strings that identify it.
#[derive(Clone, Copy)]
pub(super) enum LoginFact {
    /// Whether a password is valid for a user: name, password, and the number of former passwords
    /// that are still valid.
    Password,
    /// Like `Password`, but for one client address, which precedes the other strings.
    PasswordFrom,
    /// That a user has authenticated from an address without this node seeing the password:
    /// address, name.
    UserFrom,
    /// Whether a password matches a slow hash: hash, password.
    MatchesHash,
}

/// An HMAC of the strings that identify a fact, keyed with a secret that only this process knows.
pub(super) type CacheKey = [u8; 32];

pub(super) struct LoginCache {
    /// Already keyed, because that is half the work of computing a cache key.
    hmac: Hmac<Sha256>,
    /// For each fact, the zxid of the user's last change and whether the password was correct.
    known: Mutex<BoundedMap<CacheKey, (Zxid, bool)>>,
    guesses: Mutex<BoundedMap<LoginSource, FailedAttempts>>,
    #[cfg(test)]
    checked: std::sync::atomic::AtomicU64,
}

impl Default for LoginCache {
    fn default() -> LoginCache {
        let mut key = [0; 32];
        rand::rng().fill_bytes(&mut key);
        LoginCache {
            hmac: <Hmac<Sha256> as Mac>::new_from_slice(&key).expect("any length is fine"),
            known: Mutex::new(BoundedMap::new(LOGINS_KNOWN_MAX)),
            guesses: Mutex::new(BoundedMap::new(LOGINS_GUESSED_MAX)),
            #[cfg(test)]
            checked: Default::default(),
        }
    }
}

impl LoginCache {
    /// Returns the cache key for `fact` about `parts`.
    pub(super) fn cache_key(&self, fact: LoginFact, parts: &[&str]) -> CacheKey {
        let mut hash = self.hmac.clone();
        hash.update(&[fact as u8]);
        for part in parts {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part.as_bytes());
        }
        hash.finalize().into_bytes().into()
    }

    /// Returns the cached result for `key`, unless the user has changed since it was cached.
    pub(super) fn get(&self, key: &CacheKey, user_zxid: Zxid) -> Option<bool> {
        let known = self.known.lock();
        known.entries.get(key).filter(|(zxid, _)| *zxid == user_zxid).map(|(_, is_valid)| *is_valid)
    }

    pub(super) fn insert(&self, key: CacheKey, user_zxid: Zxid, is_valid: bool) {
        self.known.lock().set(key, (user_zxid, is_valid));
    }

    /// Returns how long the next attempt from `source` has to wait, in milliseconds.
    pub(super) fn backoff_ms(&self, source: &LoginSource, now_ms: u64) -> u64 {
        let guesses = self.guesses.lock();
        let pause_ms = guesses
            .entries
            .get(source)
            .map_or(0, |attempts| attempts.next_ms.saturating_sub(now_ms));
        pause_ms.min(LOGIN_PATIENCE_MS_MAX)
    }

    /// Records an attempt whose response is sent at `at_ms`. A failure doubles the backoff, and a
    /// success resets it.
    pub(super) fn record_attempt(&self, source: LoginSource, is_valid: bool, at_ms: u64) {
        #[cfg(test)]
        self.checked.fetch_add(1, std::sync::atomic::Ordering::Relaxed);

        let mut guesses = self.guesses.lock();
        if is_valid {
            if let Some(guesses) = guesses.entries.get_mut(&source) {
                *guesses = FailedAttempts::default();
            }
            return;
        }

        let count =
            guesses.entries.get(&source).map_or(0, |guesses| guesses.count).saturating_add(1);
        let pause_ms = (BACKOFF_BASE_MS << count.min(10)).min(LOGIN_PATIENCE_MS_MAX);
        guesses.set(source, FailedAttempts { count, next_ms: at_ms.saturating_add(pause_ms) });
    }

    #[cfg(test)]
    pub(super) fn attempts_checked(&self) -> u64 {
        self.checked.load(std::sync::atomic::Ordering::Relaxed)
    }
}
