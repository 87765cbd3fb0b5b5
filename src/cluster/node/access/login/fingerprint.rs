//! Ties a long-lived token to the password with which it was obtained.
//!
//! A fingerprint identifies one stored password hash without revealing it. While a password is
//! being rotated, a user has several valid passwords, and each has its own fingerprint.

use roost_core::types::{Error, Zxid};

use super::memory::LoginFact;
use super::password::{HashCost, verify};
use super::token_hash;
use crate::blocking;
use crate::node::NodeAccess;

impl NodeAccess<'_> {
    /// Returns the fingerprint of `password`, or `None` if it is not a valid password of the user.
    /// Call this only after a successful login, because it does not slow down guessing.
    pub async fn password_fingerprint(
        self,
        name: &str,
        password: &str,
    ) -> Result<Option<String>, Error> {
        for hash in self.passwords_of(name).into_iter().filter_map(|stored| stored.password) {
            if self.matches_hash(password, &hash).await? {
                return Ok(Some(token_hash(&hash)));
            }
        }
        Ok(None)
    }

    /// Returns whether the user can still log in with the password that has this fingerprint.
    pub fn is_password_valid(self, name: &str, fingerprint: &str) -> bool {
        let mut hashes = self.passwords_of(name).into_iter().filter_map(|stored| stored.password);
        hashes.any(|hash| token_hash(&hash) == fingerprint)
    }

    /// Verifies a password against one hash. A slow result is cached, and never goes stale.
    async fn matches_hash(self, password: &str, hash: &str) -> Result<bool, Error> {
        if HashCost::for_hash(hash) == HashCost::Fast {
            return Ok(verify(password, hash));
        }

        let logins = &self.node.inner.access.logins;
        let key = logins.memory.cache_key(LoginFact::MatchesHash, &[hash, password]);
        if let Some(matches) = logins.memory.get(&key, Zxid(0)) {
            return Ok(matches);
        }

        // Another client with the same password may finish while this one waits.
        let turn = logins.queue.turn().await;
        if let Some(matches) = logins.memory.get(&key, Zxid(0)) {
            return Ok(matches);
        }

        let memory = logins.memory.clone();
        let password = password.to_owned();
        let hash = hash.to_owned();
        let verification = blocking::run(move || {
            let matches = verify(&password, &hash);
            memory.insert(key, Zxid(0), matches);
            drop(turn);
            matches
        });
        verification.await.map_err(|_| Error::Stopping)
    }
}
