//! Reads `log.<zxid>` files. For the format, see `FileTxnLog` and `zookeeper.jute` in ZooKeeper.

use std::io;
use std::path::Path;

use adler2::adler32_slice;

use roost_core::jute::{DecodeError, Reader};

use super::contents::Contents;
use super::stream::{Stream, corrupt};

const MAGIC: &[u8; 4] = b"ZKLG";
/// The byte that terminates each transaction.
const END_OF_RECORD: u8 = b'B';

/// Applies all transactions in the log at `path`. `next` is the first zxid of the following log, if
/// there is one.
///
/// The log may end in the middle of a transaction, if the server was killed while writing it. That
/// transaction was never acknowledged, so it is ignored.
pub(super) fn replay(
    path: &Path,
    contents: &mut Contents,
    next: Option<u64>,
) -> Result<(), String> {
    let mut position = 0;
    match replay_stream(path, contents, &mut position) {
        Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => {
            let expected = contents.zxid + 1;

            // A later log must continue with this transaction, or start a new epoch. The epoch is
            // the upper 32 bits of a zxid.
            if let Some(next) = next
                && next > expected
                && next >> 32 == expected >> 32
            {
                return Err(format!(
                    "{}: the log is truncated in transaction {expected:#x}, and the next log \
                         does not start until {next:#x}",
                    path.display()
                ));
            }
            Ok(())
        }
        Err(err) => Err(format!("{}: at byte {position}: {err}", path.display())),
        Ok(()) => Ok(()),
    }
}

/// Replays the log, keeping `position` at the offset of the current transaction for error messages.
fn replay_stream(path: &Path, contents: &mut Contents, position: &mut u64) -> io::Result<()> {
    let mut stream = Stream::open_as(path, MAGIC, "transaction log")?;
    loop {
        *position = stream.position;
        let expected_checksum = stream.read_u64()?;
        let Some(entry) = stream.read_buffer()?.filter(|entry| !entry.is_empty()) else {
            // The rest of the file is preallocated space.
            return Ok(());
        };

        let end = stream.read_u8()?;
        if end == 0 && stream.has_only_zeros()? {
            // The server was killed while writing into the preallocated space.
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if end != END_OF_RECORD || u64::from(adler32_slice(&entry)) != expected_checksum {
            return Err(corrupt("a transaction has a checksum mismatch, so the file is corrupt"));
        }

        apply(&entry, contents).map_err(|error| match error {
            DecodeError::UnknownOp(kind) => corrupt(&format!(
                "unknown transaction type {kind}, written by a newer version of ZooKeeper"
            )),
            other => corrupt(&format!("cannot decode a transaction: {other}")),
        })?;
    }
}

fn apply(entry: &[u8], contents: &mut Contents) -> Result<(), DecodeError> {
    let mut reader = Reader::new(entry);
    let (session, _cxid): (u64, i32) = (reader.read()?, reader.read()?);
    let (zxid, _time): (u64, u64) = (reader.read()?, reader.read()?);
    let kind = reader.read()?;

    // Skip transactions that the snapshot already contains.
    if zxid > contents.zxid {
        contents.apply(session, kind, &mut reader)?;
        contents.zxid = zxid;
    }
    Ok(())
}
