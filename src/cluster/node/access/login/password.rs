//! Generates and hashes passwords.
//!
//! A slow hash protects a password that a person has chosen. A generated one cannot be guessed at
//! any speed, so it gets Argon2id's cheapest parameters. A hash names its own parameters, so every
//! version of roost can verify both kinds.
//!
//! A generated password ends with a checksum. A node therefore recognizes it wherever it was
//! generated, and without looking at the user, whose existence must not affect the timing.

use argon2::password_hash::SaltString;
use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier, Version};
use sha2::{Digest, Sha256};

use roost_core::access::StoredPassword;
use roost_net::secret::{SECRET_CHARS, new_secret, to_letters};

/// A chosen password of the right length has a valid checksum once in 2^40 times.
const CHECKSUM_CHARS: usize = 8;

/// How much work it takes to compute a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashCost {
    /// Tens of microseconds.
    Fast,
    /// Tens of milliseconds.
    Slow,
}

impl HashCost {
    /// Returns the cost that is needed to protect `password`.
    pub(crate) fn for_password(password: &str) -> HashCost {
        match password.split_at_checked(SECRET_CHARS) {
            Some((secret, suffix)) if suffix == checksum(secret) => HashCost::Fast,
            _ => HashCost::Slow,
        }
    }

    /// Returns the cost of verifying a password against `hash`.
    pub(super) fn for_hash(hash: &str) -> HashCost {
        if hash.starts_with("$argon2id$v=19$m=8,t=1,p=1$") {
            HashCost::Fast
        } else {
            HashCost::Slow
        }
    }

    fn hasher(self) -> Argon2<'static> {
        let (memory_kib, rounds) = match self {
            HashCost::Fast => (8, 1),
            // OWASP recommends these parameters.
            HashCost::Slow => (19_456, 2),
        };
        let params = Params::new(memory_kib, rounds, 1, None).expect("the parameters are valid");
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
    }
}

/// Returns a password with 100 random bits, which nodes verify without a slow hash.
pub fn generate_password() -> String {
    let secret = new_secret();
    format!("{secret}{}", checksum(&secret))
}

fn checksum(secret: &str) -> String {
    let hash = Sha256::new().chain_update("roost password\0").chain_update(secret).finalize();
    to_letters(&hash[..CHECKSUM_CHARS])
}

/// Hashes `password` with a random salt.
pub(crate) fn hash_password(password: &str, cost: HashCost) -> String {
    let salt = SaltString::encode_b64(&rand::random::<[u8; 16]>()).expect("16 bytes are a salt");
    let hash = cost.hasher().hash_password(password.as_bytes(), &salt);
    hash.expect("the parameters are valid").to_string()
}

/// Returns whether `password` matches `hash`, at the cost that the hash names.
pub(super) fn verify(password: &str, hash: &str) -> bool {
    PasswordHash::new(hash)
        .is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

/// Returns the stored hash that `password` matches. With [`HashCost::Fast`], it skips slow hashes.
///
/// A failure always computes a hash of that `cost`, so that timing does not reveal which users
/// exist, or what kind of password they have.
pub(super) fn find_match<'a>(
    password: &str,
    stored: &'a [StoredPassword],
    cost: HashCost,
) -> Option<&'a str> {
    let mut needs_decoy = true;
    for hash in stored.iter().filter_map(|stored| stored.password.as_deref()) {
        let has_cost = HashCost::for_hash(hash) == cost;
        if (has_cost || cost == HashCost::Slow) && verify(password, hash) {
            return Some(hash);
        }
        needs_decoy &= !(has_cost && PasswordHash::new(hash).is_ok());
    }

    if needs_decoy {
        std::hint::black_box(hash_password(password, cost));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_passwords_get_the_fast_hash() {
        // Stored hashes depend on this format.
        assert_eq!(HashCost::for_password("yiffxiabz6ab4q57qks83h6zpqtc"), HashCost::Fast);
        assert_eq!(HashCost::for_password(&generate_password()), HashCost::Fast);

        for chosen in [String::new(), "a".repeat(20), "a".repeat(28), "密".repeat(10)] {
            assert_eq!(HashCost::for_password(&chosen), HashCost::Slow, "{chosen}");
        }
    }

    #[test]
    fn a_hash_names_its_cost() {
        for cost in [HashCost::Fast, HashCost::Slow] {
            let hash = hash_password("secret", cost);
            assert_eq!(HashCost::for_hash(&hash), cost);
            assert!(verify("secret", &hash) && !verify("other", &hash));
        }
    }
}
