//! Connects roost, which passes a file in pieces, to the `age` crate, which reads and writes.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;

use parking_lot::Mutex;

/// A buffer that its clones share. Its users empty it after every piece of the file.
#[derive(Clone, Default)]
pub(super) struct BytePipe(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    bytes: VecDeque<u8>,
    is_closed: bool,
}

impl BytePipe {
    pub(super) fn push(&self, bytes: &[u8]) {
        self.0.lock().bytes.extend(bytes);
    }

    pub(super) fn drain(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.lock().bytes).into()
    }

    /// Marks the end of the file. Until then, reading an empty pipe fails with `WouldBlock`.
    pub(super) fn close(&self) {
        self.0.lock().is_closed = true;
    }
}

impl Read for BytePipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut inner = self.0.lock();
        if inner.bytes.is_empty() && !inner.is_closed {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        inner.bytes.read(buffer)
    }
}

impl Write for BytePipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
