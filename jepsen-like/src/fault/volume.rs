//! A file system in an image file, for simulating power cuts and full disks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

#[cfg(target_os = "linux")]
use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

#[cfg(not(target_os = "linux"))]
use crate::platform::posix_fallocate;

/// The size of an image, which is a sparse file.
const IMAGE_BYTES: u64 = 1 << 30;
/// Unmounting is retried, because a process that was just killed may still have open files.
const UNMOUNT_ATTEMPTS: u32 = 100;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(20);
/// The file that takes up all free space.
const FILLER: &str = "filler";
/// A marker file that is written without a sync, so that a power cut loses it.
const UNSYNCED: &str = "unsynced";

/// A mounted image. Dropping it unmounts it.
#[derive(Debug)]
pub(super) struct Volume {
    image: PathBuf,
    mount_point: PathBuf,
    is_mounted: bool,
    /// Whether the unsynced marker was written before the last power cut.
    is_marked: bool,
    /// Whether the disk is supposed to be full.
    is_filled: bool,
}

impl Volume {
    /// Creates a file system in the new file `image` and mounts it at `mount_point`, which must
    /// exist.
    pub(super) fn create(image: PathBuf, mount_point: PathBuf) -> Result<Volume, String> {
        let created = File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES));
        created.map_err(|err| format!("{}: {err}", image.display()))?;

        // Reserve no blocks for root, so that the disk is full for every user.
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;

        let mut volume =
            Volume { image, mount_point, is_mounted: false, is_marked: false, is_filled: false };
        volume.mount()?;
        Ok(volume)
    }

    /// Cuts the power, discarding everything that has not reached the disk.
    pub(super) fn cut_power(&mut self) -> Result<(), String> {
        // Writing the marker fails if the disk is full.
        self.is_marked = fs::write(self.mount_point.join(UNSYNCED), "not on the disk yet").is_ok();
        run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.mount_point))
    }

    /// Restores the power, and returns whether the cut demonstrably lost data. All users of the
    /// volume must have exited.
    pub(super) fn restore_power(&mut self) -> Result<bool, String> {
        self.unmount()?;
        self.mount()?;

        let unsynced = self.mount_point.join(UNSYNCED);
        let is_lost = fs::read(&unsynced).map_or(true, |bytes| bytes.is_empty());
        // The marker may not exist at all.
        let _ = fs::remove_file(unsynced);

        if !self.is_filled {
            // If the filler was removed while the power was off, that removal was lost.
            self.free();
        }
        Ok(is_lost && self.is_marked)
    }

    /// Takes up all free space. Returns `true` once a write fails because the disk is full.
    pub(super) fn fill(&mut self) -> Result<bool, String> {
        self.is_filled = true;
        let with_path = |err: io::Error| format!("{}: {err}", self.mount_point.display());
        let mut filler = File::create(self.mount_point.join(FILLER)).map_err(with_path)?;
        let stats = statvfs(&self.mount_point).map_err(|err| with_path(err.into()))?;
        let bytes = u128::from(stats.blocks_available()) * u128::from(stats.fragment_size());

        // The file's extent map also needs blocks, so allocate most of the space at once and then
        // write the rest block by block.
        let bulk_bytes = bytes.saturating_sub(bytes / 64);
        let allocated = posix_fallocate(&filler, 0, i64::try_from(bulk_bytes).unwrap_or(i64::MAX));
        allocated.map_err(|err| with_path(err.into()))?;

        io::Seek::seek(&mut filler, io::SeekFrom::End(0)).map_err(with_path)?;
        let block = [1; 4096];
        loop {
            match filler.write_all(&block) {
                Ok(()) => {}
                Err(err) if err.kind() == io::ErrorKind::StorageFull => return Ok(true),
                Err(err) => return Err(with_path(err)),
            }
        }
    }

    /// Releases the space that `fill` took.
    pub(super) fn free(&mut self) {
        self.is_filled = false;

        // Removing the filler is not enough to make its blocks available at once. ext4 reuses them
        // only after its next journal commit, and a child process that is just starting may still
        // have the file open.
        let path = self.mount_point.join(FILLER);
        let filler = File::options().write(true).truncate(true).open(&path);

        // These fail if the node's directory was wiped, or while the power is off.
        let _ = filler.and_then(|filler| filler.sync_all());
        let _ = fs::remove_file(path);
    }

    fn mount(&mut self) -> Result<(), String> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount_point))?;
        self.is_mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> Result<(), String> {
        let mut result = Ok(());
        for _ in 0..UNMOUNT_ATTEMPTS {
            result = run(Command::new("umount").arg(&self.mount_point));
            if result.is_ok() {
                self.is_mounted = false;
                break;
            }
            sleep(UNMOUNT_PAUSE);
        }
        result
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if self.is_mounted && self.unmount().is_err() {
            let _ = run(Command::new("umount").arg("--lazy").arg(&self.mount_point));
        }
    }
}

/// Creates a test volume and cuts its power. Returns the reason if that does not work on this
/// machine.
pub(super) fn unsupported_reason() -> Option<String> {
    let reason = test_power_cut().err()?;
    Some(format!("{reason} (it needs root, loop devices, e2fsprogs and xfsprogs)"))
}

fn test_power_cut() -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|err| err.to_string())?;
    let mount_point = dir.path().join("at");
    fs::create_dir(&mount_point).map_err(|err| err.to_string())?;
    let mut volume = Volume::create(dir.path().join("image"), mount_point)?;

    volume.cut_power()?;
    if !volume.restore_power()? {
        return Err("a simulated power cut did not discard unsynced data".into());
    }
    Ok(())
}

/// Runs `command` to completion. If it fails, the error contains its stderr.
fn run(command: &mut Command) -> Result<(), String> {
    let name = Path::new(command.get_program()).display().to_string();
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(err) => Err(format!("{name}: {err}")),
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::{FILLER, Volume, unsupported_reason};

    #[test]
    #[ignore = "needs root, loop devices and scripts/install-test-tools.sh"]
    fn a_power_cut_loses_unsynced_data_and_a_full_disk_rejects_writes() {
        assert_eq!(unsupported_reason(), None);

        let dir = tempfile::tempdir().unwrap();
        let mount_point = dir.path().join("at");
        fs::create_dir(&mount_point).unwrap();
        let mut volume = Volume::create(dir.path().join("image"), mount_point.clone()).unwrap();

        let mut synced = fs::File::create(mount_point.join("synced")).unwrap();
        synced.write_all(b"here").unwrap();
        synced.sync_all().unwrap();
        drop(synced);

        volume.cut_power().unwrap();
        assert!(fs::write(mount_point.join("late"), "x").is_err());
        assert!(volume.restore_power().unwrap());
        assert_eq!(fs::read(mount_point.join("synced")).unwrap(), b"here");

        assert!(volume.fill().unwrap());
        assert!(fs::write(mount_point.join("more"), [1; 8192]).is_err());

        // The space is free again even if another process still has the filler open.
        let _inherited = fs::File::open(mount_point.join(FILLER)).unwrap();
        volume.free();
        fs::write(mount_point.join("more"), [1; 8192]).unwrap();
    }
}
