use std::hash::{DefaultHasher, Hash, Hasher};

/// Hashes `value`. The result is only guaranteed to be stable for the lifetime of the process.
pub fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
