//! The files of the manual and the console, which every binary contains.
//!
//! A development build is not recompiled when one of them changes (see `build.rs`), so it reads
//! them from its checkout. It falls back on its own, possibly older, copies if it runs on another
//! machine, or as a user who may not read the checkout.

use std::borrow::Cow;
use std::path::Path;

/// The repository that a development build was compiled from.
const CHECKOUT: Option<&str> = option_env!("ROOST_ASSETS_CHECKOUT");

/// A file that is embedded in the binary.
pub(crate) struct Asset {
    /// The path of the file in the repository.
    pub(crate) path: &'static str,
    pub(crate) embedded: &'static [u8],
}

/// Embeds the file whose path in the repository is the concatenation of the arguments. `SOURCES` in
/// `build.rs` must cover it.
macro_rules! asset {
    ($($part:literal)+) => {
        $crate::assets::Asset {
            path: concat!($($part),+),
            embedded: include_bytes!(concat!(env!("ROOST_ASSETS_EMBEDDED"), "/", $($part),+)),
        }
    };
}
pub(crate) use asset;

impl Asset {
    pub(crate) fn bytes(&self) -> Cow<'static, [u8]> {
        let current = CHECKOUT.and_then(|root| std::fs::read(Path::new(root).join(self.path)).ok());
        current.map_or(Cow::Borrowed(self.embedded), Cow::Owned)
    }

    pub(crate) fn text(&self) -> Cow<'static, str> {
        match self.bytes() {
            Cow::Borrowed(bytes) => String::from_utf8_lossy(bytes),
            Cow::Owned(bytes) => Cow::Owned(String::from_utf8_lossy(&bytes).into_owned()),
        }
    }
}
