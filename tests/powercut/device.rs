//! A disk whose writes can fail. This process serves a disk image through FUSE, and a loop device
//! is set up on top of it.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

/// The largest write that the kernel sends, which is its maximum without further negotiation.
const WRITE_BYTES_MAX: u32 = 128 << 10;
/// The buffer size for a request: a 40-byte header, another 40 bytes for a write, and the data. The
/// kernel requires some extra space.
const REQUEST_BYTES_MAX: usize = WRITE_BYTES_MAX as usize + 4096;

/// The inode numbers of the only directory and the only file.
const ROOT: u64 = 1;
const IMAGE: u64 = 2;

/// The error numbers for a missing file, an I/O error and an unknown request.
const ENOENT: i32 = 2;
const EIO: i32 = 5;
const ENOSYS: i32 = 38;

/// A FUSE file system with a single file, whose writes fail on demand. It is unmounted on drop, by
/// which time all users of the file must have exited.
pub(crate) struct Device {
    dir: PathBuf,
    fails: Arc<AtomicBool>,
    serving: Option<JoinHandle<()>>,
}

impl Device {
    /// Mounts a file system at `dir` that exposes `image` under the name `image`. Fails with the
    /// reason if the environment does not allow it.
    pub(crate) fn mount(image: &Path, dir: &Path) -> Result<Device, String> {
        let fuse_error = |err: io::Error| format!("/dev/fuse: {err}");
        let fuse = File::options().read(true).write(true).open("/dev/fuse").map_err(fuse_error)?;

        let mut mount = Command::new("mount");
        mount.args(["-i", "-t", "fuse", "-o", "fd=0,rootmode=40000,user_id=0,group_id=0"]);
        mount.arg("roost-test").arg(dir).stdin(Stdio::from(fuse.try_clone().map_err(fuse_error)?));
        let mounted = mount.output().map_err(|err| format!("mount: {err}"))?;
        if !mounted.status.success() {
            return Err(String::from_utf8_lossy(&mounted.stderr).trim().to_owned());
        }

        let fails = Arc::new(AtomicBool::new(false));
        let image = File::options().read(true).write(true).open(image).map_err(fuse_error)?;
        let server = Server { fuse, image, fails: fails.clone() };
        let serving = thread::spawn(move || server.run());
        Ok(Device { dir: dir.to_owned(), fails, serving: Some(serving) })
    }

    /// Returns the backing file for the loop device.
    pub(crate) fn image(&self) -> PathBuf {
        self.dir.join("image")
    }

    /// Makes the next write fail.
    pub(crate) fn fail_once(&self) {
        self.fails.store(true, Ordering::SeqCst);
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg(&self.dir).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            let _ = Command::new("umount").args(["--lazy", "--force"]).arg(&self.dir).status();
        }
        // Unmounting closes the request stream, which makes the server exit.
        if let Some(serving) = self.serving.take() {
            let _ = serving.join();
        }
    }
}

struct Server {
    fuse: File,
    image: File,
    fails: Arc<AtomicBool>,
}

impl Server {
    /// Serves requests until the file system is unmounted.
    fn run(mut self) {
        let mut request = vec![0; REQUEST_BYTES_MAX];
        loop {
            match self.fuse.read(&mut request) {
                Ok(count) => self.handle(&request[..count]),
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                // The kernel cancelled the request.
                Err(err) if err.raw_os_error() == Some(ENOENT) => {}
                Err(_) => return,
            }
        }
    }

    /// Handles one request. See `include/uapi/linux/fuse.h` in Linux for the opcodes and layouts.
    fn handle(&mut self, request: &[u8]) {
        let u32_at =
            |offset: usize| u32::from_le_bytes(request[offset..offset + 4].try_into().unwrap());
        let u64_at =
            |offset: usize| u64::from_le_bytes(request[offset..offset + 8].try_into().unwrap());
        let opcode = u32_at(4);
        let id = &request[8..16];
        let node = u64_at(16);

        let result = match opcode {
            // LOOKUP
            1 if &request[40..] == b"image\0" => {
                Ok([words(&[IMAGE, 0, 0, 0, 0]), self.attributes(IMAGE)].concat())
            }
            1 => Err(ENOENT),
            // FORGET, INTERRUPT, BATCH_FORGET: the kernel expects no reply.
            2 | 36 | 42 => return,
            // GETATTR, SETATTR
            3 | 4 => Ok([words(&[0, 0]), self.attributes(node)].concat()),
            // OPEN, with direct I/O. Otherwise the page cache could serve the data of a failed
            // write as if it were on disk.
            14 => Ok(words(&[0, 1])),
            // READ
            15 => self.read(u64_at(48), u32_at(56) as usize),
            // WRITE
            16 => self.write(u64_at(48), &request[80..]),
            // RELEASE, FSYNC, FLUSH, DESTROY
            18 | 20 | 25 | 38 => Ok(Vec::new()),
            // INIT: version 7.31, no options.
            26 => Ok([7, 31, 0, 0, 0, WRITE_BYTES_MAX, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]
                .map(u32::to_le_bytes)
                .concat()),
            _ => Err(ENOSYS),
        };

        let (error, body) = match result {
            Ok(body) => (0, body),
            Err(error) => (-error, Vec::new()),
        };
        let length = u32::try_from(16 + body.len()).unwrap().to_le_bytes();
        // This fails if the requesting process has exited.
        let _ = self.fuse.write(&[&length, &error.to_le_bytes(), id, &body].concat());
    }

    fn attributes(&self, node: u64) -> Vec<u8> {
        let bytes = self.image.metadata().unwrap().len();
        let mode: u64 = if node == ROOT { 0o040_700 } else { 0o100_600 };
        // `fuse_attr`: inode, size, blocks, three timestamps, their nanoseconds, mode, link count,
        // owner, group, device, block size and flags.
        words(&[node, bytes, bytes / 512, 0, 0, 0, 0, mode << 32, 1, 0, 4096 << 32])
    }

    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, i32> {
        let mut data = vec![0; bytes];
        let count = self.image.read_at(&mut data, offset).map_err(|_| EIO)?;
        data.truncate(count);
        Ok(data)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<Vec<u8>, i32> {
        if self.fails.swap(false, Ordering::SeqCst) {
            return Err(EIO);
        }
        self.image.write_all_at(data, offset).map_err(|_| EIO)?;
        Ok(words(&[data.len() as u64]))
    }
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}
