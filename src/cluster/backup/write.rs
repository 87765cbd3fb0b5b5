use roost_core::tree::{SnapshotWriter, Tree};

use super::{DATA, END, FORMAT, HEAD, Head, MAGIC};

/// Produces a backup incrementally.
pub struct Writer {
    /// `None` once the end marker has been written.
    chunks: Option<SnapshotWriter>,

    /// `None` once the metadata has been written.
    head: Option<Head>,
    /// The checksum of everything written so far.
    checksum: crc32fast::Hasher,
}

impl Writer {
    /// Starts a backup of `tree`, which is normally a clone of the live tree.
    pub fn new(tree: Tree, head: Head) -> Writer {
        Writer {
            chunks: Some(SnapshotWriter::new(tree)),
            head: Some(head),
            checksum: crc32fast::Hasher::new(),
        }
    }

    /// Returns the next chunk of the file (at most about 64 KiB), or `None` at the end. Each call
    /// encodes a few hundred znodes.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        if let Some(head) = self.head.take() {
            let mut out = MAGIC.to_vec();
            out.push(FORMAT);
            let head = serde_json::to_vec(&head).expect("text and numbers are JSON");
            return Some(self.encode_part(out, HEAD, &head));
        }

        let chunks = self.chunks.as_mut()?;
        let Some(chunk) = chunks.next_chunk() else {
            self.chunks = None;
            return Some(self.encode_part(Vec::new(), END, &[]));
        };

        let mut content = chunks.znodes_written.to_le_bytes().to_vec();
        content.extend(lz4_flex::block::compress_prepend_size(&chunk));
        Some(self.encode_part(Vec::with_capacity(content.len() + 9), DATA, &content))
    }

    /// Appends a part to `out`, and returns `out`. The checksum also covers the bytes that `out`
    /// already holds.
    fn encode_part(&mut self, mut out: Vec<u8>, kind: u8, content: &[u8]) -> Vec<u8> {
        out.push(kind);
        out.extend((content.len() as u32).to_le_bytes());
        out.extend(content);

        self.checksum.update(&out);
        let checksum = self.checksum.clone().finalize().to_le_bytes();
        self.checksum.update(&checksum);
        out.extend(checksum);
        out
    }
}
