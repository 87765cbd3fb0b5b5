//! What a node remembers about logins: correct and wrong passwords, and the number of wrong guesses.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use hmac::{Hmac, Mac};
use parking_lot::Mutex;
use rand::RngCore;
use sha2::Sha256;

use super::Guesser;
use crate::limits::{LOGIN_PATIENCE_MS_MAX, LOGINS_GUESSED_MAX, LOGINS_KNOWN_MAX};
use crate::types::Zxid;

/// The delay of the second wrong guess, ms. It doubles with each further one.
const GUESS_PAUSE_MS: u64 = 100;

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
struct Guesses {
    count: u32,
    /// When the next guess is checked, ms of the node's monotonic clock.
    next_ms: u64,
}

/// A fact about a login, with the texts that identify it.
#[derive(Clone, Copy)]
pub(super) enum LoginFact {
    /// Whether a user has a password: name, password, and how many passwords work.
    Password,
    /// The same for a login from an address, which comes first.
    PasswordFrom,
    /// A user has logged in from an address with a password that this node has not seen: address, name.
    UserFrom,
    /// Whether a password matches a slow hash: hash, password.
    MatchesHash,
}

/// The hash of some texts, with a key that only this process knows.
pub(super) type Print = [u8; 32];

pub(super) struct Memory {
    key: [u8; 32],
    /// The transaction that last changed the user, and whether the password was correct.
    known: Mutex<BoundedMap<Print, (Zxid, bool)>>,
    guesses: Mutex<BoundedMap<Guesser, Guesses>>,
    #[cfg(test)]
    checked: std::sync::atomic::AtomicU64,
}

impl Default for Memory {
    fn default() -> Memory {
        let mut key = [0; 32];
        rand::rng().fill_bytes(&mut key);
        Memory {
            key,
            known: Mutex::new(BoundedMap::new(LOGINS_KNOWN_MAX)),
            guesses: Mutex::new(BoundedMap::new(LOGINS_GUESSED_MAX)),
            #[cfg(test)]
            checked: Default::default(),
        }
    }
}

impl Memory {
    /// Returns the key of a fact about these texts.
    pub(super) fn print(&self, about: LoginFact, texts: &[&str]) -> Print {
        let mut hash =
            <Hmac<Sha256> as Mac>::new_from_slice(&self.key).expect("any length is fine");
        hash.update(&[about as u8]);
        for text in texts {
            hash.update(&(text.len() as u64).to_le_bytes());
            hash.update(text.as_bytes());
        }
        hash.finalize().into_bytes().into()
    }

    /// Returns whether something was correct, if that is known since this change of the user.
    pub(super) fn known(&self, print: &Print, changed: Zxid) -> Option<bool> {
        let known = self.known.lock();
        known.entries.get(print).filter(|(at, _)| *at == changed).map(|(_, is_right)| *is_right)
    }

    pub(super) fn learn(&self, print: Print, changed: Zxid, is_right: bool) {
        self.known.lock().set(print, (changed, is_right));
    }

    pub(super) fn pause_ms(&self, who: &Guesser, now_ms: u64) -> u64 {
        let guesses = self.guesses.lock();
        let pause_ms = guesses.entries.get(who).map_or(0, |one| one.next_ms.saturating_sub(now_ms));
        pause_ms.min(LOGIN_PATIENCE_MS_MAX)
    }

    /// Notes a guess that is answered at this time. A wrong one doubles the delay of the next.
    pub(super) fn guessed(&self, who: Guesser, is_right: bool, at_ms: u64) {
        #[cfg(test)]
        self.checked.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let mut guesses = self.guesses.lock();
        if is_right {
            if let Some(guesses) = guesses.entries.get_mut(&who) {
                *guesses = Guesses::default();
            }
            return;
        }
        let count = guesses.entries.get(&who).map_or(0, |guesses| guesses.count).saturating_add(1);
        let pause_ms = (GUESS_PAUSE_MS << count.min(10)).min(LOGIN_PATIENCE_MS_MAX);
        guesses.set(who, Guesses { count, next_ms: at_ms.saturating_add(pause_ms) });
    }

    #[cfg(test)]
    pub(super) fn guesses_checked(&self) -> u64 {
        self.checked.load(std::sync::atomic::Ordering::Relaxed)
    }
}
