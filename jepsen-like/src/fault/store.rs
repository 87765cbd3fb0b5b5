//! Corrupts the store file of a stopped node.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const BLOCK: usize = 64 * 1_024;

fn open(file: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(file)
}

/// Returns the length of `file` without trailing zeros. Stores preallocate their files, so the file
/// size overstates what was written.
fn written_len(file: &File) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    let mut block = [0; BLOCK];

    while end > 0 {
        let start = end.saturating_sub(BLOCK as u64);
        let bytes = &mut block[..(end - start) as usize];
        file.read_exact_at(bytes, start)?;
        if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }

    Ok(0)
}

/// Truncates the last `bytes` bytes of the written data. Fails if the file cannot be modified or is
/// empty.
pub(super) fn tear(path: &Path, bytes: u32) -> io::Result<()> {
    let file = open(path)?;
    let end = written_len(&file)?;
    if end == 0 {
        return Err(io::Error::other("nothing was written to it"));
    }

    file.set_len(end.saturating_sub(u64::from(bytes)))?;
    file.sync_all()
}

/// Flips `bits` bits of the written data, at positions derived from `seed`, and returns their byte
/// offsets. Fails if the file cannot be modified or is empty.
pub(super) fn flip(path: &Path, bits: u8, seed: u64) -> io::Result<Vec<u64>> {
    let file = open(path)?;
    let end = written_len(&file)?;
    if end == 0 {
        return Err(io::Error::other("nothing was written to it"));
    }

    let mut random = StdRng::seed_from_u64(seed);
    let mut offsets = Vec::new();
    for _ in 0..bits {
        let mut offset = random.random_range(0..end);
        let mut byte = [0];
        // Skip gaps of zeros, which carry no data. The last byte is non-zero, so this terminates.
        loop {
            file.read_exact_at(&mut byte, offset)?;
            if byte[0] != 0 {
                break;
            }
            offset += 1;
        }

        byte[0] ^= 1 << random.random_range(0..8);
        file.write_all_at(&byte, offset)?;
        offsets.push(offset);
    }

    file.sync_all()?;
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{BLOCK, flip, tear};

    /// Creates a file with 100 bytes of data followed by many zeros.
    fn create_store(dir: &tempfile::TempDir) -> std::path::PathBuf {
        let path = dir.path().join("store");
        let mut bytes = vec![0; 3 * BLOCK];
        bytes[..100].fill(7);
        fs::write(&path, bytes).unwrap();
        path
    }

    #[test]
    fn tearing_truncates_the_written_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = create_store(&dir);

        tear(&path, 30).unwrap();
        assert_eq!(fs::read(&path).unwrap(), [7; 70]);

        tear(&path, 1_000).unwrap();
        assert!(fs::read(&path).unwrap().is_empty());
        assert!(tear(&path, 1).is_err());
    }

    #[test]
    fn flipped_bits_are_in_the_written_data_and_depend_only_on_the_seed() {
        let dir = tempfile::tempdir().unwrap();
        let path = create_store(&dir);

        let offsets = flip(&path, 3, 5).unwrap();
        assert!(offsets.iter().all(|offset| *offset < 100), "{offsets:?}");

        let bytes = fs::read(&path).unwrap();
        let changed = bytes[..100].iter().filter(|byte| **byte != 7).count();
        assert!(changed > 0 && changed <= 3 && bytes[100..].iter().all(|byte| *byte == 0));

        assert_eq!(flip(&create_store(&dir), 3, 5).unwrap(), offsets);
    }
}
