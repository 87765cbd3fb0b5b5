//! The form in which versions up to 0.8.0 exchange deletions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use roost_core::types::{AclId, SessionId, ZnodePath};

use super::{DeletedZnode, DeletionDetails, TxnDeletions};
use crate::node::journal::TxnPosition;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LegacyDeletions {
    at: TxnPosition,
    authority: Vec<AclId>,
    session: SessionId,
    znodes: Vec<DeletedZnode>,
    bytes: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LegacyDetails {
    counters: BTreeMap<ZnodePath, u32>,
    conditional_keys: BTreeSet<ZnodePath>,
}

impl TxnDeletions {
    pub(crate) fn to_legacy(&self) -> (LegacyDeletions, LegacyDetails) {
        let TxnDeletions { at, authority, session, znodes, bytes, details, .. } = self.clone();
        let DeletionDetails { counters, conditional_keys, .. } = details;
        (
            LegacyDeletions { at, authority, session, znodes, bytes },
            LegacyDetails { counters, conditional_keys },
        )
    }

    /// Converts a record, which does not say which providers were dead or how keys were deleted.
    pub(crate) fn from_legacy((record, details): (LegacyDeletions, LegacyDetails)) -> TxnDeletions {
        let LegacyDeletions { at, authority, session, znodes, bytes } = record;
        let LegacyDetails { counters, conditional_keys } = details;
        let details = DeletionDetails { counters, conditional_keys, ..DeletionDetails::default() };
        TxnDeletions { at, authority, session, znodes, bytes, details, is_key_request: false }
    }
}
