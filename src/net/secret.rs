//! Generates random secrets, such as nonces and the random part of a password.

/// The length of a secret.
pub const SECRET_CHARS: usize = 20;

/// Returns a random string of 20 letters and digits, which has about 100 bits of entropy.
pub fn new_secret() -> String {
    to_letters(&rand::random::<[u8; SECRET_CHARS]>())
}

/// Encodes five bits of each byte.
pub fn to_letters(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    bytes.iter().map(|byte| char::from(LETTERS[usize::from(*byte % 32)])).collect()
}
