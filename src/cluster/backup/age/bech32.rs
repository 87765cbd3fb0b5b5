//! Bech32 (BIP 173), which encodes bytes as letters and digits between a human-readable prefix and
//! a checksum.

/// The alphabet: the character for each 5-bit value.
const DIGITS: &[u8; 32] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
const CHECKSUM_DIGITS: usize = 6;
/// The generator coefficients, one for each of the five bits that are shifted out of the checksum
/// register.
const GENERATOR: [u32; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];

/// Encodes `bytes` as a lowercase string that starts with `prefix`.
pub(super) fn encode(prefix: &str, bytes: &[u8]) -> String {
    let mut digits = regroup(bytes, 8, 5);
    let padded = digits.iter().copied().chain([0; CHECKSUM_DIGITS]);
    let checksum = remainder(prefix, padded) ^ 1;
    digits.extend((0..CHECKSUM_DIGITS).rev().map(|index| (checksum >> (5 * index) & 31) as u8));

    let digits = digits.iter().map(|digit| char::from(DIGITS[usize::from(*digit)]));
    format!("{prefix}1{}", digits.collect::<String>())
}

/// Decodes a lowercase string into 32 bytes. Returns `None` if the prefix, length or checksum is
/// wrong.
pub(super) fn decode(prefix: &str, text: &str) -> Option<[u8; 32]> {
    let digits = text.strip_prefix(prefix)?.strip_prefix('1')?.bytes();
    let value = |digit: u8| Some(DIGITS.iter().position(|known| *known == digit)? as u8);
    let digits: Vec<u8> = digits.map(value).collect::<Option<_>>()?;
    if remainder(prefix, digits.iter().copied()) != 1 {
        return None;
    }

    let content = &digits[..digits.len().checked_sub(CHECKSUM_DIGITS)?];
    let bytes = regroup(content, 5, 8);

    // The last digit ends in padding bits, which must be zero.
    let (bytes, rest) = bytes.split_first_chunk()?;
    (content.len() == 52 && rest.iter().all(|byte| *byte == 0)).then_some(*bytes)
}

/// Converts `from`-bit values to `to`-bit values. The last value is padded with zeros.
fn regroup(values: &[u8], from: u32, to: u32) -> Vec<u8> {
    let mut bits = 0_u32;
    let mut count = 0;
    let mut out = Vec::new();

    for value in values {
        bits = bits << from | u32::from(*value);
        count += from;
        while count >= to {
            count -= to;
            out.push((bits >> count) as u8 & (u8::MAX >> (8 - to)));
        }
        bits &= (1 << count) - 1;
    }

    if count > 0 {
        out.push((bits << (to - count)) as u8);
    }
    out
}

/// Computes the checksum polynomial (`polymod` in BIP 173) over `prefix` and `digits`. The result
/// is 1 if `digits` ends with a valid checksum.
fn remainder(prefix: &str, digits: impl Iterator<Item = u8>) -> u32 {
    let high = prefix.bytes().map(|byte| byte >> 5);
    let low = prefix.bytes().map(|byte| byte & 31);

    high.chain([0]).chain(low).chain(digits).fold(1, |register, value| {
        let top = register >> 25;
        let shifted = (register & 0x1ff_ffff) << 5 ^ u32::from(value);
        let bits = GENERATOR.iter().enumerate().filter(|(bit, _)| top >> bit & 1 == 1);
        bits.fold(shifted, |register, (_, coefficients)| register ^ coefficients)
    })
}
