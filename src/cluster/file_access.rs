//! Restricts roost's files to the user that runs it.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::sys::stat::{Mode, umask};

/// The permission bits for users other than the owner and the group.
const OTHERS: u32 = 0o007;
const OWNER: u32 = 0o700;

/// The file in a node's data directory that holds the credential for reading everything except
/// secrets.
pub const CREDENTIAL: &str = "credential";
/// The file in the data directory that holds the credential for taking backups.
pub const BACKUP_CREDENTIAL: &str = "backup-credential";
/// The file in the data directory that holds the credential for reading metrics.
pub const METRICS_CREDENTIAL: &str = "metrics-credential";

/// Atomically replaces the file at `path` with one that contains `line` and that only its owner can
/// read.
pub fn write(path: &Path, line: &str) -> io::Result<()> {
    let new = path.with_extension("new");

    // A killed process may have left this file behind, with different permissions.
    match fs::remove_file(&new) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err),
        _ => {}
    }

    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    writeln!(file, "{line}")?;
    fs::rename(&new, path)
}

/// Reads a single-line file, without its trailing whitespace.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(fs::read_to_string(path)?.trim_end().to_owned())
}

/// Sets the umask so that every file and directory that this process creates from now on is
/// private, including those created by libraries.
///
/// Do not call this in commands that write files for other programs or that spawn them.
pub fn create_privately() {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
}

/// Recursively makes `path` private wherever it is world-accessible, because earlier versions
/// created files with the default permissions. A file that only its owner and group can access is
/// assumed to be shared on purpose, and is left alone.
///
/// Symbolic links under `path` are not followed, and a missing `path` is not an error. If some
/// permissions cannot be changed, the remaining files are still processed and the first error is
/// returned.
pub fn restrict(path: &Path) -> io::Result<()> {
    let kind = match fs::metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(err) => return Err(err),
    };

    let mut result = restrict_one(path);
    if !kind.is_dir() {
        return result;
    }

    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !entry.file_type()?.is_symlink() {
            result = result.and(restrict(&entry.path()));
        }
    }
    result
}

/// Makes `dir` itself private, but not its contents, provided that `ours` accepts every entry. A
/// directory with foreign entries may predate roost and be shared with other software.
pub fn restrict_own(dir: &Path, ours: impl Fn(&str) -> bool) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(err) => return Err(err),
    };

    for entry in entries {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with('.') && name != "lost+found" && !ours(&name) {
            return Ok(());
        }
    }

    restrict_one(dir)
}

/// Removes group and world access from `path` if it is world-accessible. Does not recurse.
fn restrict_one(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & OWNER))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::path::Path;

    use super::{restrict, restrict_own};

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn removes_world_access_but_keeps_deliberate_group_access() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        let elsewhere = dir.path().join("elsewhere");
        fs::create_dir_all(store.join("deep")).unwrap();
        let [open, group] = ["deep/open", "deep/group"].map(|name| store.join(name));
        for (file, before) in [(&open, 0o644), (&group, 0o640), (&elsewhere, 0o644)] {
            fs::write(file, "x").unwrap();
            set_mode(file, before);
        }
        symlink(&elsewhere, store.join("link")).unwrap();
        set_mode(&store, 0o755);

        restrict(&store).unwrap();
        assert_eq!(
            [&store, &open, &group, &elsewhere].map(|path| mode(path)),
            [0o700, 0o600, 0o640, 0o644]
        );

        restrict(&dir.path().join("nothing")).unwrap();
    }

    #[test]
    fn a_written_file_is_private_despite_a_leftover_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("line");
        let left = dir.path().join("line.new");

        for (round, line) in ["one", "two"].into_iter().enumerate() {
            fs::write(&left, "of a process that was killed").unwrap();
            set_mode(&left, 0o644);
            super::write(&path, line).unwrap();
            assert_eq!(
                (super::read(&path).unwrap().as_str(), mode(&path)),
                (line, 0o600),
                "{round}"
            );
        }

        assert!(!left.exists());
    }

    #[test]
    fn a_shared_directory_keeps_its_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let ours = |name: &str| name == "raft";
        fs::create_dir(dir.path().join("raft")).unwrap();
        fs::create_dir(dir.path().join("theirs")).unwrap();
        set_mode(dir.path(), 0o755);

        restrict_own(dir.path(), ours).unwrap();
        assert_eq!(mode(dir.path()), 0o755);

        fs::remove_dir(dir.path().join("theirs")).unwrap();
        restrict_own(dir.path(), ours).unwrap();
        assert_eq!(mode(dir.path()), 0o700);
    }
}
