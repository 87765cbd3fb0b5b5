//! The nodes' logs and data, which are deleted after a run unless they are needed to explain it.

use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tokio::process::Command;

use super::Placement;

/// The temporary directory of a cluster's nodes.
pub(crate) struct NodeFiles {
    dir: TempDir,
    nodes: u8,
    kept_dir: PathBuf,
}

impl NodeFiles {
    /// Creates the directory. Deletes `kept_dir`, where an earlier run's files would pass for those
    /// of this one.
    pub(crate) fn create(nodes: u8, kept_dir: PathBuf) -> Result<NodeFiles, String> {
        if kept_dir.exists() {
            let removed = std::fs::remove_dir_all(&kept_dir);
            removed.map_err(|err| format!("{}: {err}", kept_dir.display()))?;
        }

        let dir = tempfile::tempdir()
            .map_err(|err| format!("cannot create a directory for the nodes: {err}"))?;
        Ok(NodeFiles { dir, nodes, kept_dir })
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Copies the files of the stopped nodes to the output directory, and says where they are. A
    /// failure is only printed, so that it cannot hide the outcome of the run.
    pub(crate) async fn keep(&self) {
        let path = self.kept_dir.display();
        match self.copy().await {
            Ok(()) => println!("  logs and data of the nodes: {path}"),
            Err(err) => println!("  cannot copy all files of the nodes to {path}: {err}"),
        }
    }

    async fn copy(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.kept_dir)?;

        // The data may be on a file system of its own, so it cannot be moved. Servers preallocate
        // large files, which take little space as sparse copies.
        let mut command = Command::new("cp");
        command.args(["-a", "--sparse=always", "--"]);
        command.args((1..=self.nodes).map(|node| Placement::new(self.path(), node).dir));
        let output = command.arg(&self.kept_dir).output().await?;

        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(())
    }
}
