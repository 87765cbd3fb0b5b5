//! A JSON array whose elements are built while it is encoded, so that only one of them is in memory
//! at a time.

use std::cell::RefCell;
use std::{fmt, iter};

use serde::{Serialize, Serializer};

/// Encoding consumes the elements, so the array can only be encoded once.
pub(super) struct LazyArray<'a, T> {
    elements: RefCell<Box<dyn Iterator<Item = T> + 'a>>,
    len: usize,
}

impl<'a, T> LazyArray<'a, T> {
    pub(super) fn new(elements: impl ExactSizeIterator<Item = T> + 'a) -> LazyArray<'a, T> {
        LazyArray { len: elements.len(), elements: RefCell::new(Box::new(elements)) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl<'a, T: 'a> Default for LazyArray<'a, T> {
    fn default() -> LazyArray<'a, T> {
        LazyArray::new(iter::empty())
    }
}

impl<T> fmt::Debug for LazyArray<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} elements]", self.len)
    }
}

impl<T: Serialize> Serialize for LazyArray<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut elements = self.elements.borrow_mut();
        debug_assert_eq!(elements.size_hint().0, self.len, "the array was already encoded");
        serializer.collect_seq(&mut *elements)
    }
}
