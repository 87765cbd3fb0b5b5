//! A batch is the payload of one Raft entry: the leader's clock readings and the transactions of
//! many clients.
//!
//! Each transaction keeps the encoding that its origin gave it. The leader only concatenates them,
//! and every node decodes them when it applies the entry.
//!
//! Layout: `format u8 · wall_ms u64 · cluster_ms u64 · count u32 · (length u32 · bytes)*`,
//! little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::codec::{self, DecodeError};
use crate::limits::TXN_BYTES_MAX;
use crate::types::{Origin, Txn, TxnTime};

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 1 + 8 + 8 + 4;
/// The offset of `Txn::origin.seq` in an encoded transaction, where [`set_seq`] writes. It is
/// constant because `origin` is the first field and all of its fields have a fixed width.
const SEQ_OFFSET: usize = 16;

/// Why a batch could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch was written in this format, by a newer version of roost.
    #[error("the batch has format {0}, but this binary only reads format {FORMAT}")]
    UnknownFormat(u8),

    /// The batch ends after this many bytes, in the middle of a header or a transaction.
    #[error("the batch is truncated at byte {0}")]
    Truncated(usize),

    /// This many bytes follow the last transaction.
    #[error("the batch has {0} bytes after its last transaction")]
    TrailingBytes(usize),

    /// One of the transactions could not be decoded.
    #[error(transparent)]
    Txn(#[from] DecodeError),
}

/// Encodes a transaction in the form in which it is sent to the leader and stored in the log.
pub fn encode_txn(txn: &Txn) -> Vec<u8> {
    codec::encode(txn)
}

/// Decodes a transaction that was encoded with [`encode_txn`].
pub fn decode_txn(bytes: &[u8]) -> Result<Txn, DecodeError> {
    codec::decode(bytes, TXN_BYTES_MAX)
}

/// Overwrites the sequence number in an encoded transaction.
///
/// This lets the origin do the expensive encoding before it locks its queue, and assign the number
/// under the lock.
///
/// # Panics
///
/// Panics if `encoded` is too short to be a transaction.
pub fn set_seq(encoded: &mut [u8], seq: u64) {
    encoded[SEQ_OFFSET..SEQ_OFFSET + 8].copy_from_slice(&seq.to_le_bytes());
}

/// Returns the origin of an encoded transaction, without decoding the rest.
///
/// # Panics
///
/// Panics if `encoded` is too short to be a transaction.
pub fn origin(mut encoded: &[u8]) -> Origin {
    Origin {
        node: encoded.get_u64_le(),
        incarnation: encoded.get_u64_le(),
        seq: encoded.get_u64_le(),
    }
}

/// Joins encoded transactions into a batch.
pub fn encode(time: TxnTime, txns: &[Bytes]) -> Bytes {
    let size = HEADER_BYTES + txns.iter().map(|txn| 4 + txn.len()).sum::<usize>();
    let mut out = BytesMut::with_capacity(size);

    out.put_u8(FORMAT);
    out.put_u64_le(time.wall_ms);
    out.put_u64_le(time.cluster_ms);
    out.put_u32_le(txns.len() as u32);

    for txn in txns {
        out.put_u32_le(txn.len() as u32);
        out.put_slice(txn);
    }

    out.freeze()
}

/// Splits a batch into its time and its still encoded transactions.
pub fn decode(batch: &Bytes) -> Result<(TxnTime, Vec<Bytes>), BatchError> {
    let mut rest = batch.clone();
    let truncated = |_| BatchError::Truncated(batch.len());

    let format = rest.try_get_u8().map_err(truncated)?;
    if format != FORMAT {
        return Err(BatchError::UnknownFormat(format));
    }

    let wall_ms = rest.try_get_u64_le().map_err(truncated)?;
    let cluster_ms = rest.try_get_u64_le().map_err(truncated)?;
    let count = rest.try_get_u32_le().map_err(truncated)?;

    // `count` is untrusted, so bound the allocation by the size of the input. Each transaction
    // takes at least 4 bytes, for its length.
    let mut txns = Vec::with_capacity((count as usize).min(batch.len() / 4));
    for _ in 0..count {
        let length = rest.try_get_u32_le().map_err(truncated)? as usize;
        if length > rest.len() {
            return Err(BatchError::Truncated(batch.len()));
        }
        txns.push(rest.split_to(length));
    }

    if !rest.is_empty() {
        return Err(BatchError::TrailingBytes(rest.len()));
    }

    Ok((TxnTime { wall_ms, cluster_ms }, txns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{AclId, Op, Origin, SessionId, ZnodePath};

    fn txn(seq: u64) -> Txn {
        Txn {
            origin: Origin { node: 3, incarnation: 7, seq },
            session: SessionId(9),
            owner: None,
            authority: vec![AclId::new("ip", "127.0.0.1")],
            idempotency_key: Some("k".into()),
            op: Op::Delete { path: ZnodePath::parse("/a").unwrap(), version: Some(-1) },
        }
    }

    #[test]
    fn a_batch_round_trips() {
        let txns: Vec<Bytes> = (1..=3).map(|seq| encode_txn(&txn(seq)).into()).collect();
        let time = TxnTime { wall_ms: 5, cluster_ms: u64::MAX };
        let (decoded_time, decoded) = decode(&encode(time, &txns)).unwrap();
        assert_eq!((decoded_time, &decoded), (time, &txns));
        assert_eq!(decode_txn(&decoded[1]).unwrap(), txn(2));
    }

    #[test]
    fn the_sequence_number_is_where_set_seq_writes() {
        let mut encoded = encode_txn(&txn(1));
        set_seq(&mut encoded, 0x0102_0304_0506_0708);
        assert_eq!(decode_txn(&encoded).unwrap(), txn(0x0102_0304_0506_0708));
    }

    #[test]
    fn truncated_batches_and_unknown_formats_are_rejected() {
        let batch = encode(TxnTime::default(), &[encode_txn(&txn(1)).into()]);
        for end in 0..batch.len() {
            assert_eq!(decode(&batch.slice(..end)), Err(BatchError::Truncated(end)));
        }

        let mut other = batch.to_vec();
        other[0] = FORMAT + 1;
        assert_eq!(decode(&other.into()), Err(BatchError::UnknownFormat(FORMAT + 1)));
    }
}
