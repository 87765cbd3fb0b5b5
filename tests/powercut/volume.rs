//! A loop-mounted file system whose power can be cut.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

use crate::device::Device;

/// The size of the sparse image. XFS needs at least 300 MiB.
const IMAGE_BYTES: u64 = 400 << 20;

/// Cuts the power with an ioctl that both ext4 and XFS support (`XFS_IOC_GOINGDOWN`, without
/// flushing the journal).
const PERL_SHUTDOWN: &str = r#"open(my $d, "<", $ARGV[0]) or die "$!"; my $flags = pack("L", 2);
    ioctl($d, 0x8004587d, $flags) or die "$!";"#;

/// A mounted image. It is unmounted and removed on drop.
pub(crate) struct Volume {
    /// The device under the loop device, if writes can fail.
    device: Option<Device>,
    dir: TempDir,
    mounted: bool,
}

impl Volume {
    /// Creates and mounts a file system of type `kind`. Panics if the environment does not allow
    /// it, so tests that call this must be marked `#[ignore]`.
    pub(crate) fn create(kind: &str) -> Volume {
        Volume::create_on(kind, false)
    }

    /// Like `create`, but on a disk whose writes can fail.
    pub(crate) fn create_with_faults(kind: &str) -> Volume {
        Volume::create_on(kind, true)
    }

    fn create_on(kind: &str, can_fail: bool) -> Volume {
        let dir = tempfile::Builder::new().prefix("roost-powercut-").tempdir().unwrap();
        let mut volume = Volume { device: None, dir, mounted: false };
        let image = volume.image();
        std::fs::create_dir(volume.path()).unwrap();
        std::fs::File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).unwrap();

        // Do a trial power cut, to find out whether the environment supports all of this.
        let formatted = unshare_mounts()
            .and_then(|()| run(Command::new(format!("mkfs.{kind}")).arg("-q").arg(&image)));
        let device =
            formatted.and_then(|()| if can_fail { volume.put_on_device() } else { Ok(()) });
        let mounted = device.and_then(|()| volume.mount());
        let cut = mounted.and_then(|()| volume.cut());
        let usable = cut.and_then(|()| volume.unmount()).and_then(|()| volume.mount());

        if let Err(reason) = usable {
            let fuse = if can_fail { "FUSE, " } else { "" };
            let needs = format!("root, loop devices, {fuse}mkfs.{kind}, and xfs_io or perl");
            panic!("cannot cut the power on {kind} ({reason}): this test needs {needs}");
        }
        volume
    }

    /// Returns the mount point.
    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path().join("mnt")
    }

    /// Cuts the power. Data that is not on disk yet is lost.
    pub(crate) fn cut(&self) -> Result<(), String> {
        let with_xfs_io =
            run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(self.path()));
        with_xfs_io
            .or_else(|_| run(Command::new("perl").args(["-e", PERL_SHUTDOWN]).arg(self.path())))
    }

    /// Restores the power. All processes that use the volume must have exited.
    pub(crate) fn restart(&mut self) -> Result<(), String> {
        self.unmount()?;
        self.mount()
    }

    /// Waits until everything written so far is on the disk.
    pub(crate) fn sync(&self) -> Result<(), String> {
        run(Command::new("sync").arg("--file-system").arg(self.path()))
    }

    /// Makes the disk fail the next write.
    pub(crate) fn fail_once(&self) {
        self.device.as_ref().expect("created with fault injection").fail_once();
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    fn put_on_device(&mut self) -> Result<(), String> {
        let dir = self.dir.path().join("device");
        std::fs::create_dir(&dir).map_err(|err| err.to_string())?;
        self.device = Some(Device::mount(&self.image(), &dir)?);
        Ok(())
    }

    fn mount(&mut self) -> Result<(), String> {
        let (image, options) = match &self.device {
            // Make ext4 write its journal only on request, or every five minutes.
            Some(device) => (device.image(), "loop,commit=300"),
            None => (self.image(), "loop"),
        };
        run(Command::new("mount").args(["-o", options]).arg(image).arg(self.path()))?;
        self.mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> Result<(), String> {
        let mut result = Ok(());
        for _ in 0..100 {
            result = run(Command::new("umount").arg(self.path()));
            if result.is_ok() {
                self.mounted = false;
                break;
            }
            // A process that was killed a moment ago may still be closing its files.
            thread::sleep(Duration::from_millis(20));
        }
        result
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if self.mounted && self.unmount().is_err() {
            let _ = run(Command::new("umount").arg("--lazy").arg(self.path()));
        }
    }
}

/// Gives this thread and its child processes a private mount namespace.
///
/// Services and containers start with a copy of the machine's mounts. One that started during a
/// test would keep the volume in use, so it would stay shut down after the power cut.
fn unshare_mounts() -> Result<(), String> {
    unshare(CloneFlags::CLONE_NEWNS).map_err(|err| format!("unshare: {err}"))?;
    run(Command::new("mount").args(["--make-rprivate", "/"]))
}

fn run(command: &mut Command) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    match command.output() {
        Ok(Output { status, .. }) if status.success() => Ok(()),
        Ok(Output { stderr, .. }) => {
            Err(format!("{name}: {}", String::from_utf8_lossy(&stderr).trim()))
        }
        Err(err) => Err(format!("{name}: {err}")),
    }
}
