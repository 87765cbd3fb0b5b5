use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::instance::{Instance, sign};
use crate::client::encode_element;

const FORMAT: u32 = 3;
/// The maximum length of a file name built from the registry and service names. Longer names are
/// truncated and get a hash suffix.
const NAME_BYTES_MAX: usize = 200;

/// An instance list as stored in the disk cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cached {
    /// The version of the file format.
    format: u32,
    /// The name of the registry.
    pub registry: String,
    /// The name of the service.
    pub service: String,
    /// The zxid that the list reflects.
    pub zxid: u64,
    /// The [`sign`] (checksum) of the instances, as 16 hex digits.
    pub sign: String,
    /// A hash of the serialized instances, as 16 hex digits. It detects corruption.
    check: String,
    /// The cached instances.
    pub instances: Vec<Instance>,
}

/// A local cache of instance lists, which lets an application start while the registry is down.
///
/// Each list has its own file, which is replaced atomically by writing, syncing and renaming a new
/// file. Several subscriptions and processes can share one directory.
#[derive(Clone, Debug)]
pub struct DiskCache {
    dir: PathBuf,
}

impl DiskCache {
    /// Opens the cache in `dir`, creating the directory if necessary.
    pub fn open(dir: &Path) -> io::Result<DiskCache> {
        fs::create_dir_all(dir)?;
        Ok(DiskCache { dir: dir.to_owned() })
    }

    /// Writes an instance list, blocking until it is synced to disk.
    pub fn store(
        &self,
        registry: &str,
        service: &str,
        zxid: u64,
        instances: Vec<Instance>,
    ) -> io::Result<()> {
        let cached = Cached {
            format: FORMAT,
            registry: registry.to_owned(),
            service: service.to_owned(),
            zxid,
            sign: format!("{:016x}", sign(&instances)),
            check: content_hash(&instances),
            instances,
        };
        let text = serde_json::to_vec(&cached)?;

        let path = self.path(registry, service);
        let mut temp = TempFile::create(&path)?;
        temp.file.write_all(&text)?;
        temp.replace(&path)
    }

    /// Loads the instance list of `service`. Returns `None` if the file is missing or corrupt, or
    /// has a different format, registry or service.
    pub fn load(&self, registry: &str, service: &str) -> Option<Cached> {
        let text = fs::read(self.path(registry, service)).ok()?;
        let cached: Cached = serde_json::from_slice(&text).ok()?;
        let is_valid = cached.format == FORMAT
            && cached.registry == registry
            && cached.service == service
            && cached.check == content_hash(&cached.instances);
        is_valid.then_some(cached)
    }

    fn path(&self, registry: &str, service: &str) -> PathBuf {
        let name = encode_element(&format!("{registry}~{service}"));
        let name = if name.len() > NAME_BYTES_MAX {
            let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
            format!("{}~{hash:016x}", &name[..NAME_BYTES_MAX])
        } else {
            name
        };
        self.dir.join(name + ".json")
    }
}

/// A temporary file with a unique name that will replace another file. It is deleted if it is
/// dropped before then.
struct TempFile {
    path: PathBuf,
    file: File,
}

impl TempFile {
    fn create(path: &Path) -> io::Result<TempFile> {
        // Use a random name. Processes that share the directory may share neither memory nor a PID
        // namespace.
        let path = path.with_extension(format!("{:016x}.new", rand::random::<u64>()));
        Ok(TempFile { file: File::create_new(&path)?, path })
    }

    fn replace(self, path: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, path)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // After a successful rename, the file no longer exists and this fails harmlessly.
        let _ = fs::remove_file(&self.path);
    }
}

fn content_hash(instances: &[Instance]) -> String {
    let text = serde_json::to_vec(instances).expect("texts and numbers always encode");
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&text))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::super::instance::tests::instance;
    use super::{DiskCache, TempFile, fs};

    #[test]
    fn stored_list_is_loaded_and_corrupt_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let cache = DiskCache::open(&dir.path().join("deep/er")).unwrap();
        assert!(cache.load("r", "a/b").is_none());

        let list = vec![instance("x", 3), instance("y", 4)];
        cache.store("r", "a/b", 9, list.clone()).unwrap();
        let cached = cache.load("r", "a/b").unwrap();
        assert_eq!((cached.zxid, &cached.instances), (9, &list));
        assert!(cache.load("other", "a/b").is_none() && cache.load("r", "a").is_none());

        let long = "s".repeat(5_000);
        cache.store("r", &long, 1, list).unwrap();
        assert_eq!(cache.load("r", &long).unwrap().service, long);
        assert!(cache.load("r", &"s".repeat(4_999)).is_none());

        let path = cache.path("r", "a/b");
        let good = fs::read_to_string(&path).unwrap();
        for (from, to) in [
            ("host-x", "host-z"),
            ("\"modified\":3", "\"modified\":5"),
            ("\"format\":3", "\"format\":2"),
        ] {
            assert!(good.contains(from));
            fs::write(&path, good.replace(from, to)).unwrap();
            assert!(cache.load("r", "a/b").is_none(), "{from}");
        }

        fs::write(&path, &good[..good.len() / 2]).unwrap();
        assert!(cache.load("r", "a/b").is_none());

        let names = fs::read_dir(dir.path().join("deep/er")).unwrap();
        assert_eq!(names.count(), 2, "only the list files remain");
    }

    #[test]
    fn concurrent_writers_do_not_corrupt_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let cache = DiskCache::open(dir.path()).unwrap();
        let path = cache.path("r", "web");
        let mut slow = TempFile::create(&path).unwrap();
        slow.file.write_all(b"half of").unwrap();

        cache.store("r", "web", 7, vec![instance("x", 7)]).unwrap();
        assert_eq!(cache.load("r", "web").unwrap().zxid, 7);

        slow.file.write_all(b" a list").unwrap();
        assert_eq!(fs::read_to_string(&slow.path).unwrap(), "half of a list");
        assert_eq!(cache.load("r", "web").unwrap().zxid, 7, "the other list is intact");

        slow.replace(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "half of a list");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_failed_write_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let cache = DiskCache::open(dir.path()).unwrap();
        // A file cannot replace a directory.
        fs::create_dir(cache.path("r", "web")).unwrap();
        assert!(cache.store("r", "web", 7, vec![instance("x", 7)]).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
