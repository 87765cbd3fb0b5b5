//! Replaces the parts of the suite that only compile on Linux. Elsewhere the suite refuses to run,
//! but roost's own tests still use its checkers and clients.

use std::fs::File;

use crate::net::Links;

/// The switch port of this host.
pub const HOST: u8 = 0;

/// The switch needs packet sockets, so none can exist here.
#[derive(Debug)]
pub enum Switch {}

impl Switch {
    /// Always fails.
    pub fn start(_: &[(u8, String)], _: &Links) -> Result<Switch, String> {
        Err("the switch needs Linux".to_owned())
    }
}

pub(crate) fn posix_fallocate(_: &File, _: i64, _: i64) -> nix::Result<()> {
    Err(nix::Error::ENOTSUP)
}
