//! Reads Jute values from a file, decompressing it if necessary and computing a running checksum.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use adler2::Adler32;
use flate2::read::MultiGzDecoder;

/// The format version of snapshots and logs.
const VERSION: i32 = 2;
/// The magic bytes of files compressed with gzip and with snappy-java.
const GZIP: &[u8] = b"\x1f\x8b";
const SNAPPY: &[u8] = b"\x82SNAPPY\0";
/// The size of the snappy-java header that precedes the first block.
const SNAPPY_HEADER_BYTES: usize = 16;
/// The maximum size of a string or buffer. A larger one means that the file is corrupt.
const VALUE_BYTES_MAX: usize = 256 << 20;
/// The maximum size of a compressed block. A larger one means that the file is corrupt.
const BLOCK_BYTES_MAX: usize = 16 << 20;
/// Snappy's best compression ratio, rounded up: three bytes can stand for 64.
const SNAPPY_RATIO_MAX: usize = 22;

pub(super) struct Stream {
    reader: Box<dyn Read>,
    checksum: Adler32,
    pub(super) position: u64,
}

impl Stream {
    /// Opens a file, detecting its compression from the first bytes.
    pub(super) fn open(path: &Path) -> io::Result<Stream> {
        let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
        let prefix = file.fill_buf()?;
        let is_gzip = prefix.starts_with(GZIP);
        let is_snappy = prefix.starts_with(SNAPPY);

        let from: Box<dyn Read> = if is_gzip {
            Box::new(BufReader::new(MultiGzDecoder::new(file)))
        } else if is_snappy {
            Box::new(SnappyDecoder::new(file)?)
        } else {
            Box::new(file)
        };
        Ok(Stream { reader: from, checksum: Adler32::default(), position: 0 })
    }

    /// Opens a file and validates its header against `magic`. `kind` names the expected file type
    /// in error messages.
    pub(super) fn open_as(path: &Path, magic: &[u8; 4], kind: &str) -> io::Result<Stream> {
        let mut stream = Stream::open(path)?;
        if stream.read_i32()?.to_be_bytes() != *magic {
            return Err(corrupt(&format!("the file is not a ZooKeeper {kind}")));
        }

        let version = stream.read_i32()?;
        if version != VERSION {
            let hint = "which this version of roost does not support";
            return Err(corrupt(&format!("the file has format version {version}, {hint}")));
        }

        // Skip the database id.
        stream.read_u64()?;
        Ok(stream)
    }

    pub(super) fn checksum(&self) -> u64 {
        self.checksum.checksum().into()
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.reader.read_exact(bytes)?;
        self.checksum.write_slice(bytes);
        self.position += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn read_u8(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        self.read_exact(&mut byte)?;
        Ok(byte[0])
    }

    pub(super) fn read_i32(&mut self) -> io::Result<i32> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        Ok(i32::from_be_bytes(bytes))
    }

    pub(super) fn read_u64(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.read_exact(&mut bytes)?;
        Ok(u64::from_be_bytes(bytes))
    }

    /// Reads a length-prefixed buffer or string. Returns `None` for null.
    pub(super) fn read_buffer(&mut self) -> io::Result<Option<Vec<u8>>> {
        let length = self.read_i32()?;
        if length == -1 {
            return Ok(None);
        }
        let length = usize::try_from(length).ok().filter(|length| *length <= VALUE_BYTES_MAX);
        let length = length.ok_or_else(|| corrupt("a length field is invalid"))?;

        let mut bytes = Vec::new();
        // Grow the buffer as data arrives, instead of trusting the length.
        let read = (&mut self.reader).take(length as u64).read_to_end(&mut bytes)?;
        if read < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        self.checksum.write_slice(&bytes);
        self.position += length as u64;
        Ok(Some(bytes))
    }

    /// Consumes the rest of the file, and returns whether it is all zeros.
    pub(super) fn has_only_zeros(&mut self) -> io::Result<bool> {
        let mut bytes = vec![0; 1 << 16];
        loop {
            match self.reader.read(&mut bytes)? {
                0 => return Ok(true),
                count if bytes[..count].iter().any(|byte| *byte != 0) => return Ok(false),
                _ => {}
            }
        }
    }

    pub(super) fn read_string(&mut self) -> io::Result<String> {
        let bytes = self.read_buffer()?.unwrap_or_default();
        String::from_utf8(bytes).map_err(|_| corrupt("a string is not valid UTF-8"))
    }
}

pub(super) fn corrupt(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// A decoder for the snappy-java stream format: a header followed by length-prefixed blocks.
struct SnappyDecoder<R> {
    reader: R,
    block: Vec<u8>,
    used: usize,
}

impl<R: Read> SnappyDecoder<R> {
    fn new(mut from: R) -> io::Result<SnappyDecoder<R>> {
        from.read_exact(&mut [0; SNAPPY_HEADER_BYTES])?;
        Ok(SnappyDecoder { reader: from, block: Vec::new(), used: 0 })
    }

    /// Reads and decompresses the next block. Returns `false` at the end of the file.
    fn read_block(&mut self) -> io::Result<bool> {
        let mut length = [0; 4];
        match self.reader.read(&mut length[..1])? {
            0 => return Ok(false),
            _ => self.reader.read_exact(&mut length[1..])?,
        }

        let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > BLOCK_BYTES_MAX {
            return Err(corrupt("a compressed block has an invalid length"));
        }

        let mut compressed = vec![0; length];
        self.reader.read_exact(&mut compressed)?;
        self.block =
            decompress(&compressed).ok_or_else(|| corrupt("a compressed block is corrupt"))?;
        self.used = 0;
        Ok(true)
    }
}

impl<R: Read> Read for SnappyDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.used == self.block.len() {
            if !self.read_block()? {
                return Ok(0);
            }
        }

        let count = buffer.len().min(self.block.len() - self.used);
        buffer[..count].copy_from_slice(&self.block[self.used..][..count]);
        self.used += count;
        Ok(count)
    }
}

/// Decompresses one Snappy block. Returns `None` if the block is corrupt.
fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    // The decoder allocates as much memory as the block claims to need.
    let length = snap::raw::decompress_len(compressed).ok()?;
    if length > compressed.len() * SNAPPY_RATIO_MAX {
        return None;
    }

    snap::raw::Decoder::new().decompress_vec(compressed).ok()
}

#[cfg(test)]
mod tests {
    use super::decompress;

    #[test]
    fn snappy_block_is_decompressed() {
        // "abc", then nine bytes from three bytes back, then "xy".
        let packed = [14, 2 << 2, b'a', b'b', b'c', (5 << 2) | 1, 3, 1 << 2, b'x', b'y'];
        assert_eq!(decompress(&packed).as_deref(), Some(&b"abcabcabcabcxy"[..]));
        for damaged in [&packed[..7], &[3, 0, b'a'], &[4, (5 << 2) | 1, 3], &[0x80; 9]] {
            assert_eq!(decompress(damaged), None, "{damaged:?}");
        }
    }

    #[test]
    fn a_block_with_the_best_compression_ratio_is_accepted() {
        let zeros = vec![0; 1 << 16];
        let packed = snap::raw::Encoder::new().compress_vec(&zeros).unwrap();
        assert_eq!(decompress(&packed), Some(zeros));
    }
}
