use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::limits::SESSIONS_NOTED_MAX;

use crate::client::encode_element;

const FORMAT: u32 = 1;

/// Stores a provider's session tokens for each registry. The next run uses them to take over the
/// registrations, so that consumers see no gap. Clones share the tokens.
///
/// The default store is in memory. A store with a directory outlives the process, and each
/// application needs its own directory. The files are only readable by their owner, because a token
/// grants control over its session.
#[derive(Clone, Debug, Default)]
pub struct SessionStore {
    dir: Option<Arc<PathBuf>>,
    tokens_by_registry: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

/// The contents of a session file.
#[derive(Serialize, Deserialize)]
struct SessionFile {
    format: u32,
    registry: String,
    /// The session tokens, oldest first.
    tokens: Vec<String>,
}

impl SessionStore {
    /// Opens the store in `dir`, creating the directory if necessary.
    pub fn open(dir: &Path) -> io::Result<SessionStore> {
        fs::create_dir_all(dir)?;
        Ok(SessionStore { dir: Some(Arc::new(dir.to_owned())), ..SessionStore::default() })
    }

    /// Returns the tokens of the sessions that may still hold registrations, oldest first.
    pub fn tokens(&self, registry: &str) -> Vec<String> {
        self.with_tokens(registry, |tokens| tokens.clone())
    }

    /// Adds a session. Call this before registering anything under it.
    pub fn add(&self, registry: &str, token: &str) {
        self.with_tokens(registry, |tokens| {
            tokens.push(token.to_owned());
            if tokens.len() > SESSIONS_NOTED_MAX {
                tokens.remove(0);
            }
        });
    }

    /// Removes a session that has been closed or has expired.
    pub fn remove(&self, registry: &str, token: &str) {
        self.with_tokens(registry, |tokens| tokens.retain(|stored| stored != token));
    }

    /// Removes all sessions except that of `token`, which now holds all registrations.
    pub fn keep(&self, registry: &str, token: &str) {
        self.with_tokens(registry, |tokens| tokens.retain(|stored| stored == token));
    }

    /// Applies `change` to the tokens of `registry`, and saves them if they changed. The lock is
    /// held for both the update and the write.
    fn with_tokens<T>(&self, registry: &str, change: impl FnOnce(&mut Vec<String>) -> T) -> T {
        let mut all_tokens = self.tokens_by_registry.lock();
        let load = || self.load(registry).unwrap_or_default();
        let tokens = all_tokens.entry(registry.to_owned()).or_insert_with(load);

        let before = tokens.clone();
        let result = change(tokens);
        if *tokens != before {
            // Ignore errors. At worst, the next run has to wait for the session to expire.
            let _ = self.write(registry, tokens.clone());
        }
        result
    }

    /// Replaces the file atomically. There is no need to sync it, because a reboot takes longer
    /// than a session's timeout.
    fn write(&self, registry: &str, tokens: Vec<String>) -> io::Result<()> {
        let Some(path) = self.path(registry) else { return Ok(()) };
        let contents = SessionFile { format: FORMAT, registry: registry.to_owned(), tokens };
        let temp_path = path.with_extension(format!("{}.new", std::process::id()));

        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

        options.open(&temp_path)?.write_all(&serde_json::to_vec(&contents)?)?;
        fs::rename(&temp_path, &path)
    }

    /// Returns the stored tokens, or `None` if the file is missing, is malformed, or has a
    /// different format or registry.
    fn load(&self, registry: &str) -> Option<Vec<String>> {
        let contents: SessionFile =
            serde_json::from_slice(&fs::read(self.path(registry)?).ok()?).ok()?;
        let is_valid = contents.format == FORMAT && contents.registry == registry;
        is_valid.then_some(contents.tokens)
    }

    fn path(&self, registry: &str) -> Option<PathBuf> {
        let name = encode_element(registry);
        Some(self.dir.as_ref()?.join(format!("session~{name}.json")))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{SESSIONS_NOTED_MAX, SessionStore};

    #[test]
    fn tokens_persist_across_runs_until_they_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let open = || SessionStore::open(&dir.path().join("deep/er")).unwrap();
        let first = open();
        assert!(first.tokens("a/b").is_empty());

        first.add("a/b", "1");
        first.add("a/b", "2");
        first.add("other", "3");
        assert_eq!(
            (open().tokens("a/b"), open().tokens("other")),
            (vec!["1".into(), "2".into()], vec!["3".into()])
        );

        first.keep("a/b", "2");
        assert_eq!(open().tokens("a/b"), ["2"]);

        let next = open();
        next.add("a/b", "4");
        next.remove("a/b", "2");
        assert_eq!(open().tokens("a/b"), ["4"]);

        for n in 0..SESSIONS_NOTED_MAX {
            next.add("a/b", &format!("n{n}"));
        }
        assert_eq!(
            open().tokens("a/b").first().map(String::as_str),
            Some("n0"),
            "the oldest token was evicted"
        );

        // Anyone who can read a token controls its session.
        let files: Vec<_> =
            fs::read_dir(dir.path().join("deep/er")).unwrap().map(Result::unwrap).collect();
        assert_eq!(files.len(), 2, "no other files are left: {files:?}");
        for file in &files {
            let mode =
                std::os::unix::fs::PermissionsExt::mode(&file.metadata().unwrap().permissions());
            assert_eq!(mode & 0o777, 0o600);
        }

        for damage in ["", "{}", r#"{"format":2,"registry":"other","tokens":["3"]}"#] {
            fs::write(dir.path().join("deep/er/session~other.json"), damage).unwrap();
            assert!(open().tokens("other").is_empty(), "{damage}");
        }
    }

    #[test]
    fn in_memory_store_is_shared_only_between_clones() {
        let store = SessionStore::default();
        store.add("a", "1");
        assert_eq!(store.clone().tokens("a"), ["1"]);
        assert!(SessionStore::default().tokens("a").is_empty());
    }

    #[test]
    fn changes_are_made_under_the_lock() {
        let store = SessionStore::default();
        let mut was_locked = false;
        store.with_tokens("a", |tokens| {
            tokens.push("1".to_owned());
            was_locked = store.tokens_by_registry.is_locked();
        });
        assert!(was_locked && !store.tokens_by_registry.is_locked());
        assert_eq!(store.tokens("a"), ["1"]);
    }
}
