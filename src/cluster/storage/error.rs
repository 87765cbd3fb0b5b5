//! Storage errors. Each one names the store and tells the operator what to do.

use std::fmt::Display;
use std::io;

/// Adds the store's name to a raw OS error. Other errors already include it.
pub(super) fn with_store_name(store: impl Display, err: io::Error) -> io::Error {
    match err.get_ref() {
        Some(_) => err,
        None => io::Error::new(err.kind(), format!("{store}: {err}")),
    }
}

/// Another process has the store open.
pub(super) fn locked(store: impl Display) -> io::Error {
    let message = format!("{store} is in use by another process: stop that node first");
    io::Error::new(io::ErrorKind::ResourceBusy, message)
}

/// The store has format `found`, which a newer version of roost wrote.
pub(super) fn newer_format(store: impl Display, found: u32, known: u32) -> io::Error {
    let message = format!(
        "{store} has format {found}, but this version only reads formats up to {known}: run \
             the newer version"
    );
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// The store cannot be opened.
pub(super) fn cannot_open(store: impl Display, reason: impl Display) -> io::Error {
    unrecoverable(&store, format!("{store} does not open ({reason})"))
}

/// A record in the store is damaged.
pub(super) fn damaged(
    store: impl Display,
    record: impl Display,
    reason: impl Display,
) -> io::Error {
    unrecoverable(&store, format!("{store} is damaged at {record} ({reason})"))
}

fn unrecoverable(store: &impl Display, problem: String) -> io::Error {
    let message = format!(
        "{problem}: this node has effectively lost its disk ({store}): empty its whole data directory \
             and let it join under a new node id"
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}
