//! Deprecated methods of the types in [`crate::threads`].

use crate::threads::Threads;

impl Threads {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `new`, which has a typed error")]
    pub fn start(name: &'static str, count: usize) -> Result<Threads, String> {
        Threads::new(name, count).map_err(|err| err.to_string())
    }
}
