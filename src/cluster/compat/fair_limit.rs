//! Deprecated methods of the types in [`crate::fair_limit`].

use roost_core::identity::ClientNetwork;

use crate::fair_limit::{FairLimit, Permit};

impl FairLimit {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `empty_permit`")]
    pub fn none(&self, network: ClientNetwork) -> Permit {
        self.empty_permit(network)
    }
}

impl Permit {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `units`")]
    pub fn places(&self) -> usize {
        self.units()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_capacity`")]
    pub fn has_room(&self) -> bool {
        self.has_capacity()
    }
}
