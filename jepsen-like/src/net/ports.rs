//! Reserves ports that stay available while a node restarts.

use std::net::TcpListener;

/// A block of ports that no other run uses, in this process or any other. They are below the
/// ephemeral port range, so no outgoing connection can take a port while its node is down.
#[derive(Debug)]
pub struct Ports {
    base: u16,
    _lock: TcpListener,
}

const FIRST: u16 = 29_100;
const BLOCK: u16 = 40;
const BLOCKS: u16 = 75;

impl Ports {
    /// Reserves a free block. Fails if none is found.
    pub fn reserve() -> Result<Ports, String> {
        for _ in 0..1_000 {
            let base = FIRST + BLOCK * rand::random_range(0..BLOCKS);
            let bind = |port| TcpListener::bind(("127.0.0.1", port)).ok();
            // The first port of a block stays bound and serves as its lock.
            let Some(lock) = bind(base) else { continue };
            if (1..BLOCK).all(|offset| bind(base + offset).is_some()) {
                return Ok(Ports { base, _lock: lock });
            }
        }
        Err(format!("cannot find {BLOCK} free ports starting at {FIRST}"))
    }

    /// Returns the port at `index`, from 0 to 38.
    ///
    /// # Panics
    ///
    /// Panics if `index` is out of range.
    pub fn get(&self, index: u8) -> u16 {
        assert!(u16::from(index) + 1 < BLOCK, "a block has 39 ports");
        self.base + 1 + u16::from(index)
    }
}
