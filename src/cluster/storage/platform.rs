//! The file operations that differ between Linux and other systems, such as macOS. The tests run
//! the portable variants on Linux too.

#[cfg(target_os = "linux")]
pub(super) use linux::{allocate, evict_from_page_cache, free_end};
#[cfg(not(target_os = "linux"))]
pub(super) use portable::{allocate, evict_from_page_cache, free_end};

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::io;

    use nix::fcntl::{
        FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise, posix_fallocate,
    };

    /// Extends the empty `file` to `bytes` zeros, which take up disk space.
    pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
        Ok(posix_fallocate(file, 0, bytes as i64)?)
    }

    /// Frees the disk space of `file` from `offset` on. That part reads as zeros afterwards.
    pub(crate) fn free_end(file: &File, offset: u64) -> io::Result<()> {
        let bytes = file.metadata()?.len().saturating_sub(offset);
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(file, mode, offset as i64, bytes as i64)?)
    }

    /// Makes the next reads of `file`, which must be synced, come from the device.
    pub(crate) fn evict_from_page_cache(file: &File) -> io::Result<()> {
        Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
    }
}

#[cfg(any(test, not(target_os = "linux")))]
mod portable {
    use std::fs::File;
    use std::io;
    use std::os::unix::fs::FileExt;

    pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
        file.write_all_at(&vec![0; bytes as usize], 0)
    }

    /// Truncating and extending the file would not be atomic, and a commit can end with zeros.
    pub(crate) fn free_end(_: &File, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Only a restart on a full disk needs this, and it must not trust the page cache instead.
    pub(crate) fn evict_from_page_cache(_: &File) -> io::Result<()> {
        let message = "the disk is full: free up space, and start the node again";
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{ErrorKind, Write};

    use super::portable;

    #[test]
    fn a_file_is_written_from_its_start_after_a_portable_allocation() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        portable::allocate(file.as_file(), 6).unwrap();
        file.write_all(b"log").unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), b"log\0\0\0");
    }

    #[test]
    fn the_portable_variants_refuse_what_they_cannot_do_safely() {
        let file = tempfile::tempfile().unwrap();
        assert_eq!(portable::free_end(&file, 0).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(
            portable::evict_from_page_cache(&file).unwrap_err().kind(),
            ErrorKind::StorageFull
        );
    }
}
