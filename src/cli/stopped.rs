//! Reads a stopped node's data directory, for `dump` and `backup --offline`.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use roost_cluster::raft::{Content, inspect_committed, inspect_entry, inspect_snapshot};
use roost_cluster::storage::{Log, LogRecord, SnapshotStore, inspect_log};
use roost_core::tree::Tree;
use roost_core::types::Member;

use super::output::{CliError, local};

/// How many bytes of entries to read from the log at a time.
const READ_BATCH_BYTES: usize = 4 << 20;

/// The position and status of a log entry.
pub(super) struct EntryPosition {
    pub(super) index: u64,
    pub(super) term: u64,
    /// Whether the node knew the entry to be committed.
    pub(super) committed: bool,

    /// Whether the newest snapshot already includes the entry.
    pub(super) in_snapshot: bool,
}

/// The data on a stopped node's disk. Reading it changes nothing.
pub(super) struct StoppedNode {
    log: Log,
    /// The node's encoded [`Identity`](roost_cluster::node::Identity), if it has ever started.
    pub(super) identity: Option<Vec<u8>>,
    /// The last index that the node knew to be committed.
    committed: Option<u64>,
    /// The state in the newest snapshot, or the empty state if there is none.
    pub(super) tree: Tree,
    /// The term and index of the last entry that `tree` includes.
    pub(super) in_snapshot: Option<(u64, u64)>,
    pub(super) voters: Vec<Member>,
    /// Must be the last field, so that it is dropped after the store, which writes files when it
    /// closes.
    _owner: OwnershipGuard,
}

/// On drop, hands any store files that root created over to the owner of the data directory.
/// Root-owned files would prevent the node from starting.
struct OwnershipGuard(PathBuf);

impl Drop for OwnershipGuard {
    fn drop(&mut self) {
        for part in ["raft", "snap"] {
            // Ignore errors: only root can change ownership, and nobody else needs to.
            let _ = fs::metadata(&self.0)
                .and_then(|dir| chown_root_files(&self.0.join(part), (dir.uid(), dir.gid())));
        }
    }
}

/// Changes the owner of the root-owned files in `dir`.
fn chown_root_files(dir: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
    let dir = fs::OpenOptions::new().read(true).custom_flags(flags.bits()).open(dir)?;

    // Go through the open descriptor, so that the directory's owner cannot swap it for a symlink in
    // the meantime.
    for entry in fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))? {
        let entry = entry?;
        if entry.metadata()?.uid() == 0 {
            lchown(entry.path(), Some(user), Some(group))?;
        }
    }
    Ok(())
}

impl StoppedNode {
    /// Opens the data directory `dir`. Fails if it is not a node's data directory, the node is
    /// running, or the store is damaged.
    pub(super) fn open(dir: &Path) -> Result<StoppedNode, CliError> {
        if !dir.join("raft").is_dir() {
            let dir = dir.display();
            return Err(local(format!(
                "{dir} is not a node's data directory because it has no raft/ subdirectory: \
                     use `node.data_dir` from the configuration"
            )));
        }

        let owner = OwnershipGuard(dir.to_owned());
        let disk = inspect_log(&dir.join("raft")).map_err(local)?;
        let (log, recovered) = Log::open(disk).map_err(local)?;
        let committed = inspect_committed(&recovered).map_err(local)?;

        let store = SnapshotStore::inspect(&dir.join("snap"));
        let (tree, in_snapshot, voters) = inspect_snapshot(&recovered, &store).map_err(local)?;
        let committed = committed.max(in_snapshot.map(|(_, index)| index));
        let identity = recovered.records.get(&LogRecord::Identity).map(|bytes| bytes.to_vec());
        Ok(StoppedNode { log, identity, committed, tree, in_snapshot, voters, _owner: owner })
    }

    /// Calls `visit` for each entry of the log, in order.
    pub(super) fn for_each_entry(
        &self,
        mut visit: impl FnMut(EntryPosition, Content) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let reader = self.log.reader();
        let mut next = reader.bounds().map_or(0, |(first, _)| first);
        loop {
            let entries = reader.read(next..u64::MAX, READ_BATCH_BYTES).map_err(local)?;
            let Some(last) = entries.last() else { return Ok(()) };
            next = last.index + 1;

            for entry in &entries {
                let (term, content) = inspect_entry(entry).map_err(local)?;
                let index = entry.index;
                let committed = Some(index) <= self.committed;
                let in_snapshot = self.in_snapshot.is_some_and(|(_, last)| index <= last);
                visit(EntryPosition { index, term, committed, in_snapshot }, content)?;
            }
        }
    }
}
