//! Decompresses the start of an LZ4 block that is too large for the memory. lz4_flex can only
//! decompress a whole block.
//!
//! A block is a series of *sequences*. Each has some literal bytes, followed by a *match*, which
//! repeats earlier output.

/// The length of the shortest match, which is encoded as 0.
const MATCH_BYTES_MIN: usize = 4;

/// Returns at most the first `bytes_max` bytes of what `block` encodes. `block` may end anywhere.
pub(super) fn decompress_start(mut block: &[u8], bytes_max: usize) -> Vec<u8> {
    let mut output = Vec::new();
    while output.len() < bytes_max && copy_sequence(&mut block, &mut output, bytes_max).is_some() {}
    output
}

/// Appends the next sequence to `output`. Returns `None` if no other sequence can follow.
fn copy_sequence(block: &mut &[u8], output: &mut Vec<u8>, bytes_max: usize) -> Option<()> {
    let token = *block.split_off_first()?;

    let literal_bytes = read_length(block, token >> 4)?;
    output.extend(block.iter().take(literal_bytes.min(bytes_max - output.len())));

    let (distance, rest) = block.get(literal_bytes..)?.split_first_chunk()?;
    *block = rest;
    let start = output.len().checked_sub(u16::from_le_bytes(*distance).into())?;
    let match_bytes = MATCH_BYTES_MIN + read_length(block, token & 0xf)?;

    // A match can overlap the bytes that it produces.
    for index in start..start + match_bytes.min(bytes_max - output.len()) {
        output.push(*output.get(index)?);
    }
    Some(())
}

/// Completes a length that starts with `nibble`. Each part that has its greatest value is followed
/// by another byte to add.
fn read_length(block: &mut &[u8], nibble: u8) -> Option<usize> {
    let mut length = usize::from(nibble);
    let mut has_more = nibble == 0xf;
    while has_more {
        let byte = *block.split_off_first()?;
        length += usize::from(byte);
        has_more = byte == u8::MAX;
    }
    Some(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_is_a_prefix_wherever_it_or_the_block_ends() {
        let mut data: Vec<u8> = (0..300u16).flat_map(|n| (n * 199).to_le_bytes()).collect();
        data.extend([7; 600]);
        data.extend_from_within(100..200);
        let block = lz4_flex::block::compress(&data);

        for length in 0..=data.len() {
            assert_eq!(decompress_start(&block, length), data[..length]);
        }
        for length in 0..block.len() {
            assert!(data.starts_with(&decompress_start(&block[..length], usize::MAX)));
        }
    }
}
