//! Measures how much of the disk the log and the snapshots take.

use std::cmp::Ordering;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use roost_net::process;

use super::files::LOG;
use super::sled_store::list_numbered;

/// The unit of [`MetadataExt::blocks`], in bytes.
const BLOCK_BYTES: u64 = 512;

/// The space on a node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskUsage {
    pub(crate) size_bytes: u64,
    pub(crate) free_bytes: u64,
    pub(crate) log_files: u64,
    /// The size of the current snapshot, including sled's overhead.
    pub(crate) snapshot_bytes: u64,
    /// The size of the snapshots that are about to replace it.
    pub(crate) next_snapshot_bytes: u64,
    /// The size of the snapshots that it has replaced, which stay while they are being sent.
    pub(crate) old_snapshot_bytes: u64,
}

impl DiskUsage {
    /// Measures the given stores. `current` is the generation of the current snapshot. Returns
    /// `None` if the file system does not report its size. Blocks.
    pub(crate) fn measure(
        log_store: &Path,
        snapshot_store: &Path,
        current: Option<u64>,
    ) -> Option<DiskUsage> {
        let log_files = list_numbered(&log_store.join(LOG)).ok()?.len() as u64;
        let mut usage = DiskUsage { log_files, ..DiskUsage::default() };

        for generation in list_numbered(snapshot_store).ok()? {
            let bytes = allocated_bytes(&snapshot_store.join(generation.to_string()));
            match Some(generation).cmp(&current) {
                Ordering::Less => usage.old_snapshot_bytes += bytes,
                Ordering::Equal => usage.snapshot_bytes += bytes,
                Ordering::Greater => usage.next_snapshot_bytes += bytes,
            }
        }

        let (free_bytes, size_bytes) =
            process::disk_bytes(log_store).filter(|(_, size_bytes)| *size_bytes > 0)?;
        Some(DiskUsage { size_bytes, free_bytes, ..usage })
    }
}

/// Returns the disk space of the files in `dir`, skipping those that have just been deleted.
fn allocated_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.blocks() * BLOCK_BYTES).sum()
}
