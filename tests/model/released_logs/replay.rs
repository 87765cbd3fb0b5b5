//! Replays a log. `scripts/record-log.sh` compiles this file with a released version, so it may
//! only use names that every release has.

use roost::codec;
use roost::tree::Tree;
use roost::types::{Outcome, Txn, TxnTime};

/// The number of transactions between two checkpoints.
const CHECKPOINT_INTERVAL: usize = 50;

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;

/// Applies the encoded `log` to `tree`, and returns one line for each checkpoint.
///
/// A difference in the state can disappear again before the next checkpoint, and most results are
/// not part of the state. Each line therefore also has a hash of the digests, results and events of
/// all transactions since the previous line.
pub(crate) fn checkpoints(tree: &mut Tree, log: &[u8]) -> Vec<String> {
    let log: Vec<(TxnTime, Txn)> = codec::decode(log, log.len()).expect("the log is valid");

    let mut lines = Vec::new();
    for chunk in log.chunks(CHECKPOINT_INTERVAL) {
        let mut hash = FNV_OFFSET_BASIS;
        for (time, txn) in chunk {
            if let Outcome::Applied(applied) = tree.apply(*time, txn) {
                add_to_hash(&mut hash, &codec::encode(&applied.result));
                for event in &applied.events {
                    add_to_hash(&mut hash, &[event.kind as u8]);
                    add_to_hash(&mut hash, event.path.as_str().as_bytes());
                }
            }
            add_to_hash(&mut hash, &tree.digest().0.to_le_bytes());
        }

        lines.push(format!("zxid={} digest={} outcomes={hash:016x}", tree.zxid(), tree.digest()));
    }
    lines
}

/// Uses FNV-1a, because the standard library's hash can change between versions of Rust.
fn add_to_hash(hash: &mut u64, bytes: &[u8]) {
    for byte in bytes {
        *hash = (*hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    }
}
