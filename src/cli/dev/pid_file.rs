//! The file in which scripts find the process ID of a node, for example to kill the leader.

use std::fs;
use std::path::{Path, PathBuf};

use roost_cluster::file_access;

/// The file `pid` in a node's directory. It is removed when the node exits, because the ID may then
/// be given to another process.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    /// Writes `pid` to the file in `dir`. The node works without it, so a failure is only reported.
    pub(super) fn create(dir: &Path, pid: u32) -> PidFile {
        let path = dir.join("pid");
        if let Err(err) = file_access::write(&path, &pid.to_string()) {
            eprintln!("roost: cannot write {}: {err}", path.display());
        }
        PidFile(path)
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The file is missing if it could not be written.
        let _ = fs::remove_file(&self.0);
    }
}
