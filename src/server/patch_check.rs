//! Detects whether this binary was built with the replacement crate from the `[patch]` section of
//! `Cargo.toml`. Cargo ignores that section when roost is built as a dependency or from a registry.
//! The node still works, but uses more memory.

/// Provides a fallback for a constant that only the replacement defines. An inherent constant takes
/// precedence over a trait's.
#[allow(dead_code, reason = "used only with the original crate")]
trait Original {
    const IS_SMALL: bool = false;
}

impl<T> Original for base2histogram::Histogram<T> {}

const HISTOGRAMS_ARE_SMALL: bool = base2histogram::Histogram::<()>::IS_SMALL;

/// Warns about the extra memory if the original crate is in use.
pub(super) fn warn_if_unpatched() {
    if !HISTOGRAMS_ARE_SMALL {
        tracing::warn!(
            "this binary was built without roost's replacement for the base2histogram crate, \
                 so the node uses 26 MB more memory: see docs/INSTALL.md for build instructions"
        );
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_checkout_has_the_replacement() {
        const { assert!(super::HISTOGRAMS_ARE_SMALL) };
    }
}
