//! Reads the tree from the data files of a stopped ZooKeeper server, versions 3.3 to 3.9.
//!
//! `snapshot.<zxid>` is a fuzzy snapshot, written while transactions were being applied, so it is
//! only consistent together with the log from that zxid onwards. `log.<zxid>` holds the
//! transactions starting at that zxid. The format relies on transactions being idempotent.

mod contents;
mod log;
mod snapshot;
mod stream;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

pub(super) use contents::Contents;
use stream::Stream;

use roost_core::types::ensure;

/// A snapshot or log file, whose name ends with a zxid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DataFile {
    zxid: u64,
    path: PathBuf,
}

impl DataFile {
    fn from_path(path: &Path, prefix: &str) -> Option<DataFile> {
        let digits = path.file_name()?.to_str()?.strip_prefix(prefix)?;
        let digits = digits.trim_end_matches(".gz").trim_end_matches(".snappy");
        let zxid = u64::from_str_radix(digits, 16).ok()?;
        Some(DataFile { zxid, path: path.to_owned() })
    }
}

/// Returns whether the file at `path` is a ZooKeeper snapshot, judging by its contents.
pub fn is_snapshot(path: &Path) -> bool {
    let magic = Stream::open(path).and_then(|mut stream| stream.read_i32());
    magic.is_ok_and(|magic| magic.to_be_bytes() == *snapshot::MAGIC)
}

/// Reads the newest tree from the directories in `paths`, or from a single snapshot file. Also
/// returns a one-line description of what was read. An error names the file that is corrupt or
/// missing.
pub(super) fn read(paths: &[PathBuf]) -> Result<(Contents, String), String> {
    let is_renamed = |place: &&PathBuf| {
        place.is_file() && DataFile::from_path(place, "snapshot.").is_none() && is_snapshot(place)
    };
    if let Some(renamed) = paths.iter().find(is_renamed) {
        let path = renamed.display();
        if paths.len() > 1 {
            // Only the name says which transactions the snapshot is missing.
            return Err(format!(
                "cannot tell which transactions follow the snapshot {path}, because its name \
                     has no zxid: restore its original name, `snapshot.<zxid>`, or specify only \
                     this file"
            ));
        }
        let contents = snapshot::read(renamed)?;
        let description = format!("read {} znodes from {path}", contents.len());
        return Ok((contents, description));
    }

    let mut files = Vec::new();
    for place in paths {
        files.extend(files_in(place)?);
    }
    let sorted_files = |prefix: &str| {
        let mut found: Vec<DataFile> =
            files.iter().filter_map(|path| DataFile::from_path(path, prefix)).collect();
        found.sort();
        found
    };
    let mut snapshots = sorted_files("snapshot.");
    let logs = sorted_files("log.");

    let names: Vec<String> = paths.iter().map(|place| place.display().to_string()).collect();
    let names = names.join(", ");
    ensure!(
        !snapshots.is_empty() || !logs.is_empty(),
        "{names} contains no ZooKeeper snapshot.* or log.* files: specify ZooKeeper's \
             `dataDir` and `dataLogDir` directories"
    );
    ensure!(
        !logs.is_empty() || paths.iter().all(|place| place.is_file()),
        "{names} contains no log.* files, so the latest changes would be missing: add \
             ZooKeeper's `dataLogDir` directory, or specify a single snapshot file to copy only \
             that"
    );

    // The newest snapshot may be incomplete if the server stopped while writing it. The log then
    // still reaches back to the previous one.
    let mut contents = Contents::new();
    let mut used_snapshot = None;
    let mut skipped = String::new();
    while let Some(snapshot) = snapshots.pop() {
        match snapshot::read(&snapshot.path) {
            Ok(found) => {
                (contents, used_snapshot) = (found, Some(snapshot));
                break;
            }
            Err(err) if snapshots.is_empty() => return Err(err),
            Err(err) => skipped += &format!("; ignored a snapshot: {err}"),
        }
    }

    // A server's first transaction is number 1 of epoch 0 or 1.
    let is_log_complete = logs.first().is_some_and(|log| [1, 0x1_0000_0001].contains(&log.zxid));
    ensure!(
        used_snapshot.is_some() || is_log_complete,
        "{names} contains no snapshot.* files, and its oldest log does not start at the \
             first transaction: add ZooKeeper's `dataDir` directory"
    );

    // Find the log that contains the snapshot's zxid, and check that there is no gap within the
    // epoch.
    let snapshot_zxid = used_snapshot.as_ref().map_or(0, |snapshot| snapshot.zxid);
    contents.zxid = snapshot_zxid;
    let first_log = logs.iter().rposition(|log| log.zxid <= snapshot_zxid).unwrap_or(0);
    if let Some(log) = logs.get(first_log)
        && log.zxid > snapshot_zxid + 1
        && log.zxid >> 32 == snapshot_zxid >> 32
    {
        return Err(format!(
            "transactions {:#x} to {:#x} are missing, because {} is the oldest log: add the \
                 directory that contains them",
            snapshot_zxid + 1,
            log.zxid - 1,
            log.path.display()
        ));
    }

    let used = &logs[first_log..];
    for (index, log) in used.iter().enumerate() {
        let next = used.get(index + 1).map(|log| log.zxid);
        log::replay(&log.path, &mut contents, next)?;
    }

    let description = format!(
        "read {} znodes from {}, with all transactions up to {:#x}{skipped}",
        contents.len(),
        used_snapshot.map_or(names, |snapshot| snapshot.path.display().to_string()),
        contents.zxid
    );
    Ok((contents, description))
}

/// Returns `path` itself if it is a file. Otherwise, lists its `version-2` subdirectory if there is
/// one, or else the directory itself.
fn files_in(place: &Path) -> Result<Vec<PathBuf>, String> {
    let unreadable = |path: &Path, err| format!("cannot read {}: {err}", path.display());
    if fs::metadata(place).map_err(|err| unreadable(place, err))?.is_file() {
        return Ok(vec![place.to_owned()]);
    }

    let nested = place.join("version-2");
    let dir = if nested.is_dir() { nested } else { place.to_owned() };
    let entries = fs::read_dir(&dir).map_err(|err| unreadable(&dir, err))?;
    entries
        .map(|entry| entry.map(|dir_entry| dir_entry.path()).map_err(|err| unreadable(&dir, err)))
        .collect()
}
