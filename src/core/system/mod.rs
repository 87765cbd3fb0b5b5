//! The records that roost keeps for itself, such as blocks, drains and the effects of overrides.
//!
//! The records are znodes under `/roost/`, so they are replicated. The tree calls the functions in
//! this module while it applies transactions, so they must be pure and must not use floating-point
//! numbers.

mod backup;
mod drains;
mod effects;
mod incidents;
mod json_text;
mod mirrors;
mod overlay;
mod sites;
mod suspects;
mod tombstones;

use crate::registry::HealthRecord;
use crate::types::{PathError, ZnodePath, escape_name};

pub use crate::policy::pointer_to;
pub use backup::{BACKUP, LastBackup};
pub use drains::{
    BY_HEARTBEAT_FIELD, DRAINS, Drain, DrainedClient, DrainedRun, RUN_ID_FIELD,
    STARTS_HEALTHY_FIELD, WARMS_UP_AGAIN_FIELD, read_run_id,
};
pub use effects::{EFFECTS, Effect, Patched, set_at_pointer};
pub use incidents::{INCIDENTS, IncidentRecord, RETIRED, Remark};
pub use mirrors::{MIRROR_REMOVAL_REASON, MIRRORS, is_mirror_record, mirror_record_path};
pub(crate) use overlay::{EffectRecord, InstanceJson, Overlay, OverridePatch};
pub use sites::{
    EVACUATION_OVERRIDE, LINK_SECRETS, LINKS, SITES, WITHDRAWN, copy_site, exemptions_path,
    split_namespace, withdrawal_path, withdrawn_list,
};
pub use suspects::{LOSSES, Loss, SUSPECTS, Suspect};
pub use tombstones::{
    BlockExtension, TOMBSTONES, Tombstone, address_prefix, parse_scope, tombstone_scope,
};

/// Implements JSON encoding and decoding for each of the given record types.
macro_rules! notes {
    ($($note:ty),+) => {
        $(impl $note {
            /// Decodes a record from the data of its znode. Returns `None` if the data is invalid.
            pub fn read(data: &[u8]) -> Option<$note> {
                serde_json::from_slice(data).ok()
            }

            /// Encodes the record as the data of its znode.
            pub fn to_data(&self) -> Vec<u8> {
                serde_json::to_vec(self).expect("JSON, texts and numbers always encode")
            }
        })+
    };
}

notes!(Drain, HealthRecord, IncidentRecord, LastBackup, Loss, Remark, Suspect);

/// Returns the path of the record in the folder `parent` that is named after `target`.
fn record_path(parent: &str, target: &ZnodePath) -> Result<ZnodePath, PathError> {
    let mut path = String::with_capacity(parent.len() + 2 * target.as_str().len());
    path.extend([parent, "/"].into_iter().chain(escape_name(target.as_str())));
    ZnodePath::parse(&path)
}

/// Returns whether `path` belongs to a record that the registry creates automatically. Losing a
/// rack can produce thousands of them.
pub fn is_automatic_record(path: &str) -> bool {
    [EFFECTS, INCIDENTS, LOSSES, SUSPECTS].iter().any(|folder| path.starts_with(folder))
}
