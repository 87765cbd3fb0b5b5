//! The part of the `validit` crate that openraft uses, without its repeated checks.
//!
//! openraft wraps its state in [`Valid`], which checks the state's invariants in debug builds. The
//! original crate runs these checks on every access. Because the wrappers are nested, reading one
//! field checks the same unchanged values dozens of times, which takes about a tenth of the CPU
//! time of roost's tests.
//!
//! This version runs the checks only on the first access after the value was created or mutably
//! borrowed. It detects the same violations at the same access, because the fields that openraft
//! checks cannot change through a shared reference. Confirm that this still holds when you upgrade
//! openraft.
//!
//! Like the original, it checks nothing in release builds.

use std::error::Error;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};

/// A type that can check its own invariants.
pub trait Validate {
    /// Returns an error that describes the first violated invariant.
    fn validate(&self) -> Result<(), Box<dyn Error>>;
}

/// Returns an error from the calling function unless the first value is at most the second.
#[macro_export]
macro_rules! less_equal {
    ($low:expr, $high:expr) => {{
        let (low, high) = ($low, $high);

        if !PartialOrd::le(&low, &high) {
            let (low_name, high_name) = (stringify!($low), stringify!($high));
            let (file, line) = (file!(), line!());
            let message =
                format!("{file}:{line}: {low_name} is {low:?}, but {high_name} is only {high:?}");
            return Err(message.into());
        }
    }};
}

/// A value that panics on access if it violates its invariants, in debug builds only.
#[derive(Default)]
pub struct Valid<T: Validate> {
    value: T,

    /// Whether `value` has passed its checks since it was last mutably borrowed.
    checked: AtomicBool,
}

impl<T: Validate> Valid<T> {
    /// Wraps `value`, which is checked when it is first accessed.
    pub fn new(value: T) -> Self {
        Self { value, checked: AtomicBool::new(false) }
    }

    /// Returns the value without checking it.
    pub fn into_inner(self) -> T {
        self.value
    }

    fn check(&self) {
        // The flag guards no other memory. At worst, two threads both run the checks.
        if !cfg!(debug_assertions) || self.checked.load(Ordering::Relaxed) {
            return;
        }

        if let Err(violation) = self.value.validate() {
            panic!("invalid state: {violation}");
        }
        self.checked.store(true, Ordering::Relaxed);
    }
}

impl<T: Validate> Deref for Valid<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.check();
        &self.value
    }
}

impl<T: Validate> DerefMut for Valid<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.check();
        *self.checked.get_mut() = false;
        &mut self.value
    }
}

impl<T: Validate + Clone> Clone for Valid<T> {
    fn clone(&self) -> Self {
        Self::new(T::clone(self))
    }
}

impl<T: Validate + PartialEq> PartialEq for Valid<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: Validate + Eq> Eq for Valid<T> {}

// Formatting skips the checks, so that an invalid value can be printed.
impl<T: Validate + fmt::Debug> fmt::Debug for Valid<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(formatter)
    }
}

impl<T: Validate + fmt::Display> fmt::Display for Valid<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(formatter)
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[derive(Default)]
    struct Progress {
        applied: u64,
        committed: u64,
        checks: Cell<u32>,
    }

    impl Validate for Progress {
        fn validate(&self) -> Result<(), Box<dyn Error>> {
            self.checks.set(self.checks.get() + 1);
            less_equal!(self.applied, self.committed);
            Ok(())
        }
    }

    #[test]
    fn a_value_is_checked_once_after_each_change() {
        let mut progress = Valid::new(Progress::default());
        assert_eq!((progress.applied, progress.committed, progress.checks.get()), (0, 0, 1));

        progress.committed = 5;
        assert_eq!((progress.applied, progress.committed, progress.checks.get()), (0, 5, 2));
    }

    #[test]
    #[should_panic(expected = "self.applied is 1, but self.committed is only 0")]
    fn a_value_that_starts_invalid_panics_on_the_first_read() {
        let progress = Valid::new(Progress { applied: 1, ..Progress::default() });

        assert_eq!(progress.applied, 1);
    }

    #[test]
    #[should_panic(expected = "self.applied is 2, but self.committed is only 0")]
    fn an_invalid_change_panics_on_the_next_read() {
        let mut progress = Valid::new(Progress::default());
        progress.applied = 2;

        assert_eq!(progress.applied, 2);
    }

    #[test]
    #[should_panic(expected = "self.applied is 3, but self.committed is only 0")]
    fn an_invalid_change_panics_before_the_next_change_can_hide_it() {
        let mut progress = Valid::new(Progress::default());
        progress.applied = 3;

        progress.committed = 3;
    }
}
