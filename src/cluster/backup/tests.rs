use roost_core::tree::Tree;
use roost_core::types::{CreateMode, Data, Op, SessionId, Txn, TxnTime, ZnodePath};

use super::{BackupError, Head, LogEnd, Part, Reader, Restorer, Writer};

/// Builds a state with a session, and with more znodes than fit into one part.
fn tree() -> Tree {
    let mut tree = Tree::new();
    let mut apply = |op| {
        let txn = Txn::new(SessionId::NONE, Vec::new(), op);
        tree.apply(TxnTime { wall_ms: 1_000, cluster_ms: 1_000 }, &txn);
    };

    apply(Op::OpenSession { timeout_ms: 5_000, password: [7; 16], owner: None });
    for n in 0..600 {
        apply(Op::Create {
            parent: ZnodePath::root(),
            name: format!("n{n}"),
            data: Some(Data::new(format!("{n} ").repeat(40).as_bytes())),
            acl: Vec::new(),
            mode: CreateMode::Persistent,
        });
    }
    tree
}

fn write(tree: &Tree, log: Option<LogEnd>) -> (Head, Vec<u8>) {
    let head = Head::from_tree(tree, Some(0xabc), log);
    let mut writer = Writer::new(tree.clone(), head.clone());
    let mut file = Vec::new();
    while let Some(chunk) = writer.next_chunk() {
        file.extend(chunk);
    }
    (head, file)
}

fn restore(file: &[u8], chunk_size: usize) -> Result<(Head, Tree), BackupError> {
    let mut restorer = Restorer::default();
    file.chunks(chunk_size).try_for_each(|bytes| restorer.feed(bytes))?;
    restorer.into_state()
}

#[test]
fn a_backup_restores_the_same_state_for_any_chunk_size() {
    let tree = tree();
    let log = LogEnd { term: 3, index: 700, uncommitted: 2 };
    let (head, file) = write(&tree, Some(log));
    assert_eq!((head.zxid, head.sessions, head.znodes), (601, 1, 604));
    assert_eq!(head.cluster_id.as_deref(), Some("00000000000000000000000000000abc"));

    for chunk_size in [1, 1_000, file.len()] {
        let (found, restored) = restore(&file, chunk_size).unwrap();
        assert_eq!((found, restored.digest()), (head.clone(), tree.digest()), "{chunk_size}");
    }

    let data_bytes: usize = tree.data_bytes().try_into().unwrap();
    assert!(file.len() < data_bytes / 2, "{} bytes for {data_bytes}", file.len());
}

#[test]
fn parts_report_their_progress() {
    let (head, file) = write(&tree(), None);
    let mut progress = Vec::new();
    for part in Reader::default().feed(&file).unwrap() {
        match part {
            Part::Head(found) => assert_eq!((found, progress.len()), (head.clone(), 0)),
            Part::Data { znodes, .. } => progress.push(znodes),
        }
    }

    assert!(progress.len() > 1 && progress.is_sorted(), "{progress:?}");
    assert_eq!(progress.last(), Some(&head.znodes));
}

#[test]
fn every_truncation_and_bit_flip_is_detected() {
    let (_, file) = write(&Tree::new(), None);
    for offset in 0..file.len() {
        let message = restore(&file[..offset], file.len()).unwrap_err().to_string();
        let expected = match offset {
            0 => "empty",
            1..=7 => "not a roost backup",
            _ => "incomplete",
        };
        assert!(message.contains(expected), "{offset}: {message}");

        for bit in [1, 0x80] {
            let mut damaged = file.clone();
            damaged[offset] ^= bit;
            assert!(restore(&damaged, file.len()).is_err(), "{offset}");
        }
    }

    let longer = [&file[..], b"x"].concat();
    assert!(
        restore(&longer, longer.len()).unwrap_err().to_string().contains("unexpected data follows")
    );
}

#[test]
fn other_file_types_get_specific_errors() {
    for (file, expected) in [
        (&b"PK\x03\x04 some other file"[..], "not a roost backup"),
        (b"roost-b\x09and more", "format 9, but this binary only reads formats up to 1"),
        (b"age-encryption.org/v1\n", "the backup is encrypted"),
    ] {
        let message = restore(file, file.len()).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}
