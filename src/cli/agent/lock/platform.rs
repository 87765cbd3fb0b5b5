//! The system calls of the guard that only Linux has. Elsewhere, a process cannot keep track of all
//! its descendants, so `roost lock` refuses to run a command.

#[cfg(target_os = "linux")]
pub(super) use linux::{UPTIME_CLOCK, adopt_orphans};
#[cfg(not(target_os = "linux"))]
pub(super) use portable::{UPTIME_CLOCK, adopt_orphans};

#[cfg(target_os = "linux")]
mod linux {
    use std::io;

    use nix::time::ClockId;

    /// A clock that all processes share, and that keeps running while the machine is suspended.
    pub(crate) const UPTIME_CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;

    /// Makes this process the parent of every descendant whose own parent exits.
    pub(crate) fn adopt_orphans() -> io::Result<()> {
        Ok(nix::sys::prctl::set_child_subreaper(true)?)
    }
}

#[cfg(not(target_os = "linux"))]
mod portable {
    use std::io;

    use nix::time::ClockId;

    pub(crate) const UPTIME_CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

    pub(crate) fn adopt_orphans() -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
