//! Sets a node's state aside after its removal, or for a recovery.
//!
//! The data directory may be a mount point, so the state moves into a subdirectory. That takes
//! several renames. Marker files record what is in progress, and the next start completes it before
//! the store is opened.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use roost_cluster::file_access;

use super::MEMBER_FILE;

/// The entries of the data directory that belong to one node id.
const STATE: [&str; 4] = ["raft", "snap", "acknowledged", MEMBER_FILE];
/// The node's histories. They are not set aside, because no later purge would reach them there.
const HISTORY: &str = "history";
/// The directory with the state that was last set aside.
const PREVIOUS: &str = "previous";
/// Exists while the state is being set aside, and then becomes [`PREVIOUS`].
const NEXT_PREVIOUS: &str = "previous.new";
/// Written by `roost recover`. It holds the value of `--bump-zxid`, or nothing.
const RECOVERY_REQUESTED: &str = "recovery-requested";
/// Exists until a new cluster has been created from [`PREVIOUS`].
const RECOVERY_STARTED: &str = "recovery-started";
/// Holds the reason why the node has refused the last request.
const RECOVERY_REFUSED: &str = "recovery-refused";

/// How far a node has got with a request for a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryProgress {
    /// The node has not acted on the request yet.
    Requested,
    /// The node is creating the new cluster.
    Started,
    /// The node has refused the request, for this reason.
    Refused(String),
    /// No request is pending.
    Idle,
}

/// The data directory of a node with automatic membership.
#[derive(Clone, Copy, Debug)]
pub struct DataDir<'a>(pub &'a Path);

impl DataDir<'_> {
    /// Asks the node to create a new cluster from its state. A stopped node does so when it starts.
    pub fn request_recovery(self) -> io::Result<()> {
        self.request_recovery_with_bump(None)
    }

    /// Like [`DataDir::request_recovery`], but makes the zxid jump by `bump_zxid` if it is given.
    pub fn request_recovery_with_bump(self, bump_zxid: Option<u64>) -> io::Result<()> {
        self.remove(RECOVERY_REFUSED)?;

        // The node must see the request only once it is complete, and must be able to read it even
        // if root has written it.
        let request = self.0.join(RECOVERY_REQUESTED);
        let unfinished = request.with_extension("new");
        let mut file = File::create(&unfinished)?;
        if let Some(bump) = bump_zxid {
            write!(file, "{bump}")?;
            file.set_permissions(fs::Permissions::from_mode(0o644))?;
            file.sync_all()?;
        }

        fs::rename(unfinished, request)?;
        sync(self.0)
    }

    /// Returns the jump of the zxid that was requested for the recovery that has started.
    pub(super) fn requested_bump(self) -> io::Result<Option<u64>> {
        let request = self.0.join(RECOVERY_STARTED);
        if fs::metadata(&request)?.len() == 0 {
            return Ok(None);
        }
        Ok(file_access::read(&request)?.parse().ok())
    }

    /// Withdraws a request that the node has not acted on.
    pub fn withdraw_recovery(self) -> io::Result<()> {
        self.remove(RECOVERY_REQUESTED)?;
        sync(self.0)
    }

    /// Returns what has become of the last request.
    pub fn recovery_progress(self) -> RecoveryProgress {
        if self.0.join(RECOVERY_REQUESTED).exists() {
            return RecoveryProgress::Requested;
        }
        if self.0.join(RECOVERY_STARTED).exists() {
            return RecoveryProgress::Started;
        }
        let refusal = file_access::read(&self.0.join(RECOVERY_REFUSED));
        refusal.map_or(RecoveryProgress::Idle, RecoveryProgress::Refused)
    }

    /// Ends a recovery, which was either successful or refused for a reason.
    pub(super) fn end_recovery(self, refusal: Option<&str>) -> io::Result<()> {
        if let Some(reason) = refusal {
            file_access::write(&self.0.join(RECOVERY_REFUSED), reason)?;
        }
        self.remove(RECOVERY_STARTED)?;
        self.withdraw_recovery()
    }

    /// Makes the next start set the state aside.
    pub(super) fn set_aside_at_next_start(self) -> io::Result<()> {
        fs::create_dir_all(self.0.join(NEXT_PREVIOUS))?;
        sync(self.0)
    }

    /// Completes what an earlier process has asked for. If that is a recovery, returns the
    /// directory with the state to recover.
    pub(super) fn prepare(self) -> io::Result<Option<PathBuf>> {
        let started = self.0.join(RECOVERY_STARTED);
        if self.recovery_progress() == RecoveryProgress::Requested {
            // A repeated request must not replace the state that is being recovered.
            if !started.exists() {
                self.set_aside_at_next_start()?;
            }
            fs::rename(self.0.join(RECOVERY_REQUESTED), &started)?;
            sync(self.0)?;
        }

        if self.0.join(NEXT_PREVIOUS).exists() {
            self.set_aside()?;
        }
        if !started.exists() {
            return Ok(None);
        }

        // Whatever an interrupted recovery has written, no client has seen it.
        for name in STATE {
            self.remove(name)?;
        }
        Ok(Some(self.0.join(PREVIOUS)))
    }

    fn set_aside(self) -> io::Result<()> {
        self.remove(HISTORY)?;

        let target = self.0.join(NEXT_PREVIOUS);
        for name in STATE {
            ignore_missing(fs::rename(self.0.join(name), target.join(name)))?;
        }
        sync(&target)?;

        self.remove(PREVIOUS)?;
        fs::rename(target, self.0.join(PREVIOUS))?;
        sync(self.0)
    }

    fn remove(self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        ignore_missing(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
    }
}

fn ignore_missing(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_state(dir: &Path, text: &str) {
        for name in ["raft", "snap"] {
            fs::create_dir(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("data"), text).unwrap();
        }
    }

    fn previous_state(dir: &Path) -> [String; 2] {
        ["previous/raft/data", "previous/snap/data"]
            .map(|file| fs::read_to_string(dir.join(file)).unwrap())
    }

    #[test]
    fn an_interrupted_move_is_completed_at_the_next_start() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        for text in ["first", "second"] {
            write_state(dir, text);
            DataDir(dir).set_aside_at_next_start().unwrap();
            fs::rename(dir.join("raft"), dir.join("previous.new/raft")).unwrap();

            assert_eq!(DataDir(dir).prepare().unwrap(), None);
            assert_eq!(previous_state(dir), [text; 2]);
        }
    }

    #[test]
    fn a_recovery_uses_the_bump_of_the_latest_request() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir(temp.path());
        for bump in [Some(1_000), None] {
            dir.request_recovery_with_bump(bump).unwrap();
            dir.prepare().unwrap();
            assert_eq!(dir.requested_bump().unwrap(), bump);
        }
    }

    #[test]
    fn an_interrupted_recovery_starts_again_from_the_same_state() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        write_state(dir, "survived");
        for _ in 0..2 {
            DataDir(dir).request_recovery().unwrap();
            assert_eq!(DataDir(dir).prepare().unwrap(), Some(dir.join(PREVIOUS)));
            assert_eq!(previous_state(dir), ["survived"; 2]);
            write_state(dir, "new");
        }

        DataDir(dir).end_recovery(None).unwrap();
        assert_eq!(DataDir(dir).prepare().unwrap(), None);
        assert!(dir.join("raft/data").exists());
    }
}
