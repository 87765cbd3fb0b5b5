use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use tempfile::TempDir;

use roost_core::identity::superuser;
use roost_core::session::ExpiryQueue;
use roost_core::tree::Tree;
use roost_core::types::{Acl, AclId, Data, Op, Outcome, Perms, SessionId, Txn, TxnTime};
use roost_core::watch::{Bounds, Filter, Pacer, Start, WatchKind};
use roost_net::clock::Clock;

use super::*;
use crate::node::testing::{create, path};
use crate::raft::ApplySink;

const MINUTE_MS: u64 = 60_000;

/// An applier whose store is loaded and saved by the test rather than by a task.
struct Fixture {
    dir: TempDir,
    tree: Tree,
    applier: Arc<Applier>,
    now_ms: u64,
    random: StdRng,
}

fn new_applier(dir: &TempDir) -> Arc<Applier> {
    let journal = Journal::in_memory().with_store(Some(dir.path().join("history")));
    let expiry = ExpiryQueue::new(100, 1_000);
    Applier::new(1, 1, Clock::system(), journal, Bounds::default(), Pacer::new(None), expiry)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let applier = new_applier(&dir);
        let tree = Tree::new().with_all_features();
        let random = StdRng::seed_from_u64(1);
        let mut fixture = Fixture { dir, tree, applier, now_ms: 100 * MINUTE_MS, random };

        for folder in ["/services", "/services/web", "/services/web/providers"] {
            fixture.apply(create(folder, ""));
        }
        fixture
    }

    fn apply(&mut self, op: Op) {
        let txn = Txn::new(SessionId::NONE, vec![superuser(), AclId::new("ip", "10.0.0.1")], op);
        let time = TxnTime { wall_ms: self.now_ms, cluster_ms: self.now_ms };
        let outcome = self.tree.apply(time, &txn);
        assert!(
            matches!(&outcome, Outcome::Applied(applied) if applied.result.is_ok()),
            "{outcome:?}"
        );
        self.applier.applied(self.tree.zxid().0, 0, &self.tree, vec![(txn, outcome)]);
    }

    /// Creates and deletes a znode with random data, which does not compress. Returns the data.
    fn create_and_delete(&mut self, at: &str, bytes: usize) -> Vec<u8> {
        let mut data = vec![0; bytes];
        self.random.fill_bytes(&mut data);

        self.apply(create(at, ""));
        self.apply(Op::SetData { path: path(at), data: Some(Data::new(&data)), version: None });
        self.apply(Op::Delete { path: path(at), version: None });
        data
    }

    fn persistence(&self) -> &Persistence {
        self.applier.journal.persistence.as_ref().unwrap()
    }

    /// Does what the task does when it is woken.
    fn save(&self) {
        let must_rewrite = self.persistence().rewrite_after.lock().take().is_some();
        self.persistence().save(&self.applier, must_rewrite);
    }

    /// Starts again from a snapshot of the current tree, without loading the store yet.
    fn restart(&mut self) {
        self.applier = new_applier(&self.dir);
        self.applier.restored(Some(self.tree.zxid().0), &self.tree);
    }

    fn load(&self) {
        self.persistence().load(&self.applier);
    }

    /// Describes the contents of each history.
    fn histories(&self) -> Vec<String> {
        let span = TxnSpan { since: TxnPosition::FIRST, until: self.tree.zxid().next().0 };
        let read = |history| match pages::read(&self.applier, history, span, usize::MAX) {
            Some(HistoryPage::Changes(page, _)) => {
                format!("{:?}", page.map(pages::TxnEvents::into_vec))
            }
            page => format!("{page:?}"),
        };
        History::ALL.map(read).to_vec()
    }

    fn files_contain(&self, value: &[u8]) -> bool {
        let contains = |file: &PathBuf| {
            fs::read(file).unwrap().windows(value.len()).any(|window| window == value)
        };
        files(self.dir.path()).iter().any(contains)
    }

    fn disk_bytes(&self) -> u64 {
        files(self.dir.path()).iter().map(|file| file.metadata().unwrap().blocks() * 512).sum()
    }
}

#[test]
fn a_restarted_node_has_the_same_histories() {
    let mut fixture = Fixture::new();
    for round in 0..3 {
        fixture.create_and_delete("/config", 10);
        fixture.create_and_delete(&format!("/services/web/providers/{round}"), 10);
        fixture.save();
    }
    let expected = fixture.histories();

    fixture.restart();
    assert_ne!(fixture.histories(), expected);
    fixture.load();
    assert_eq!(fixture.histories(), expected);
}

#[test]
fn a_minute_that_spans_the_snapshot_is_counted_once() {
    let mut fixture = Fixture::new();
    let register = |name| create(&format!("/services/web/providers/{name}"), "");
    fixture.apply(register("a"));
    let snapshot = fixture.tree.clone();

    // The store gets ahead of the snapshot, and the log gets ahead of the store.
    fixture.apply(register("b"));
    fixture.save();
    fixture.apply(register("c"));
    let expected = fixture.histories();

    fixture.tree = snapshot;
    fixture.restart();
    fixture.apply(register("b"));
    fixture.apply(register("c"));
    fixture.load();
    assert_eq!(fixture.histories(), expected);
}

#[test]
fn a_purge_removes_values_from_the_files_even_after_a_crash() {
    for has_crashed in [false, true] {
        let mut fixture = Fixture::new();
        let secret = fixture.create_and_delete("/secret", 64);
        let other = fixture.create_and_delete("/other", 64);
        fixture.save();
        assert!(fixture.files_contain(&secret[16..48]));

        let prefixes = vec!["/secret/".to_owned()];
        fixture.apply(Op::PurgeHistory { root: path("/secret"), prefixes });
        if has_crashed {
            fixture.restart();
            fixture.load();
        }

        fixture.save();
        assert!(!fixture.files_contain(&secret[16..48]), "crashed: {has_crashed}");
        assert!(fixture.files_contain(&other[16..48]), "crashed: {has_crashed}");
    }
}

#[test]
fn a_subscriber_resumes_from_before_a_restart_unless_permissions_have_changed_since() {
    let mut fixture = Fixture::new();
    let before_change = fixture.tree.zxid();
    let acl = vec![Acl::everyone(Perms::CREATE)];
    fixture.apply(Op::SetAcl { path: path("/services/web"), acl, aversion: None });
    let after_change = fixture.tree.zxid();
    fixture.create_and_delete("/config", 10);
    fixture.save();

    fixture.restart();
    fixture.load();
    for (since, expected) in [(before_change, Start::Reset), (after_change, Start::Resumed)] {
        let watched = vec![Filter { kind: WatchKind::Subtree, path: path("/") }.into()];
        let subscribers = &fixture.applier.subscribers;
        let stream = subscribers.subscribe(watched, &[], |_| Some(since), 0, Box::new(|| {}));
        assert_eq!(stream.unwrap().start, expected);
    }
}

#[test]
fn a_deletion_above_the_limits_is_not_stored() {
    let large_data = Some(Data::new(&vec![7; 100_000]));
    let rule = |n| Acl { perms: Perms::ALL, id: AclId::new("digest", &format!("{n:01000}:hash")) };
    let large_acl: Vec<Acl> = (0..100).map(rule).collect();

    for (data, acl) in [(large_data, vec![Acl::everyone(Perms::ALL)]), (None, large_acl)] {
        let mut fixture = Fixture::new();
        fixture.apply(create("/large", ""));
        let mut deletes = Vec::new();
        for n in 0..350 {
            let at = format!("/large/{n}");
            fixture.apply(create(&at, ""));
            fixture.apply(Op::SetData { path: path(&at), data: data.clone(), version: None });
            fixture.apply(Op::SetAcl { path: path(&at), acl: acl.clone(), aversion: None });
            deletes.push(Op::Delete { path: path(&at), version: None });
        }
        fixture.apply(Op::Multi(deletes));

        let since = TxnPosition::from_tree(&fixture.tree);
        let chunks = collect_chunks(&fixture.applier, TxnSpan { since, until: since.next().zxid });
        let stored_bytes = codec::encoded_len(&chunks);
        assert!(stored_bytes < 16 << 20, "{stored_bytes} bytes");
    }
}

#[test]
fn the_pages_before_an_oversized_one_are_loaded_and_the_store_is_rewritten() {
    let mut fixture = Fixture::new();
    fixture.create_and_delete("/config", 10);
    let expected = fixture.histories();

    // The store passes on only the start of such a chunk, which ends within its last page.
    let span = TxnSpan { since: TxnPosition::FIRST, until: fixture.tree.zxid().next().0 };
    let mut chunk = collect_chunks(&fixture.applier, span).remove(0);
    chunk.cluster = fixture.applier.journal.identity.cluster();
    chunk.pages.extend(pages::read(&fixture.applier, History::Deletions, span, usize::MAX));
    let mut start = chunk.encode();
    start.truncate(start.len() - 50);
    fixture.persistence().saved.lock().store.replace([Ok(start)].into_iter()).unwrap();

    fixture.restart();
    fixture.load();
    assert_eq!(fixture.histories(), expected);
    assert!(fixture.persistence().rewrite_after.lock().is_some());
}

#[test]
fn a_damaged_store_is_replaced() {
    for name in ["history/1/db", "history/1/conf", "history"] {
        let mut fixture = Fixture::new();
        fixture.create_and_delete("/lost", 10);
        fixture.save();

        let damaged = fixture.dir.path().join(name);
        if damaged.is_dir() {
            fs::remove_dir_all(&damaged).unwrap();
        }
        fs::write(damaged, [0x5a; 4_096]).unwrap();

        fixture.restart();
        fixture.load();
        fixture.create_and_delete("/kept", 10);
        fixture.save();
        let expected = fixture.histories();

        fixture.restart();
        fixture.load();
        assert_eq!(fixture.histories(), expected, "{name}");
    }
}

#[test]
fn a_store_that_cannot_be_written_is_reported_until_it_works_again() {
    let fixture = Fixture::new();
    let data_dir = fixture.dir.path();

    // Unlike missing permissions, a file in place of the parent also stops root.
    fs::remove_dir(data_dir).unwrap();
    fs::write(data_dir, "").unwrap();
    fixture.save();
    assert!(fixture.applier.journal.store_failure().is_some());

    fs::remove_file(data_dir).unwrap();
    fixture.save();
    assert_eq!(fixture.applier.journal.store_failure(), None);
}

#[test]
#[cfg(target_os = "linux")]
fn small_appends_write_little() {
    let mut fixture = Fixture::new();
    let written_bytes = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok()).unwrap()
    };
    fixture.save();
    fixture.save();

    // Opening the database for each append would write megabytes on this thread.
    let before = written_bytes();
    for _ in 0..10 {
        fixture.create_and_delete("/config", 10);
        fixture.save();
    }
    assert!(written_bytes() - before < 1 << 20);
}

#[test]
#[ignore = "slow: writes a year of history to sled"]
fn neither_the_files_nor_the_memory_grow_over_a_year() {
    let mut fixture = Fixture::new();
    let mut peaks = [(0, 0); 4];
    for day in 0..364 {
        for _ in 0..2 {
            fixture.now_ms += 12 * 60 * MINUTE_MS;
            fixture.create_and_delete("/config", 50_000);
            fixture.create_and_delete("/services/web/providers/a", 1_000);
            fixture.save();
        }

        let records = fixture.applier.journal.records.lock();
        let memory_bytes = records.edits.bytes
            + records.deletions.bytes
            + fixture
                .applier
                .subscribers
                .metrics(fixture.applier.clock.now_ms())
                .streams
                .ring_bytes;
        let (disk_peak, memory_peak) = &mut peaks[day / 91];
        *disk_peak = fixture.disk_bytes().max(*disk_peak);
        *memory_peak = memory_bytes.max(*memory_peak);

        if day % 91 == 90 {
            let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
            let resident = status.lines().find(|line| line.starts_with("VmRSS"));
            println!("day {day}: at most {disk_peak} bytes on disk, {resident:?}");
        }
    }

    let [_, (disk_bytes, memory_bytes), .., (last_disk_bytes, last_memory_bytes)] = peaks;
    assert!(last_disk_bytes <= disk_bytes * 5 / 4, "{peaks:?}");
    assert!(last_memory_bytes <= memory_bytes * 5 / 4, "{peaks:?}");
}
