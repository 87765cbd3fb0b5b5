//! A file that holds disk space for the log, in case another program fills the disk.

use std::fs::{self, File};
use std::path::Path;

use roost_core::limits::DISK_RESERVE_BYTES;

use super::platform;

/// The reserve is only set aside if the free space is this multiple of it, so that it never causes
/// a shortage itself.
const FREE_SPACE_FACTOR: u64 = 4;

/// Releases the reserve at `path` if the disk is nearly full, and sets it aside if there is plenty
/// of space. This is best effort, because the log works without it.
pub(super) fn adjust(path: &Path, free_bytes: u64) {
    if free_bytes < DISK_RESERVE_BYTES {
        // Some file systems free the blocks of a deleted file in the background, so truncate it.
        let Ok(file) = File::options().write(true).truncate(true).open(path) else { return };
        let _ = file.sync_all();
        let _ = fs::remove_file(path);
        tracing::warn!(path = %path.display(), "the disk is nearly full, so the log now uses its reserve: free up space");
        return;
    }

    let is_complete = fs::metadata(path).is_ok_and(|file| file.len() == DISK_RESERVE_BYTES);
    if !is_complete
        && free_bytes >= FREE_SPACE_FACTOR * DISK_RESERVE_BYTES
        && let Ok(file) = File::create(path)
    {
        let _ = platform::allocate(&file, DISK_RESERVE_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_released_on_a_full_disk_and_returns_with_plenty_of_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");

        for (free_mib, is_held) in [(100, true), (30, true), (1, false), (30, false), (100, true)] {
            adjust(&path, free_mib << 20);
            let held = fs::metadata(&path).ok().map(|file| file.len());
            assert_eq!(held, is_held.then_some(DISK_RESERVE_BYTES), "{free_mib} MiB are free");
        }
    }
}
