//! Several sites: what a cluster exports, what it imports, and when it fails over.
//!
//! Each site is a cluster of its own. The leader of the importing site pulls the exported instances
//! and stores them as *copies* in a read-only namespace, such as `/ns/@east`. When a service has
//! too few local instances, the leader also writes *failover instances* into the service's own
//! lists, where the clients of every protocol find them.
//!
//! | file | task |
//! |---|---|
//! | `records` | links, credentials, invitations and evacuations, as stored in the tree |
//! | `addresses` | how a link follows the other site's members and certificate authority |
//! | `holdover` | keeps the copies from a rebuilt site until its instances are back |
//! | `names` | what a client selects by naming a site or a datacenter |
//! | `serving` | reads instances as local consumers see them |
//! | `selection` | the `export` and `failover` policies that apply to a list |
//! | `export` | builds the response to an export request |
//! | `import` | turns that response into changes to the copies |
//! | `health` | carries an instance's health to its copies and failover instances |
//! | `mirrored` | keeps the mirrors of different sites from claiming each other's instances |
//! | `topology` | which sites are reachable or evacuated |
//! | `subsets` | the parts of a service that consumers can ask for, such as a group or a tag |
//! | `choice` | chooses the instances for one subset |
//! | `outlook` | what the lists of a service should contain |
//! | `failover` | plans the failover instances of one service from its outlook |
//! | `withdrawal` | plans which local instances an evacuation takes out of service |
//! | `forecast` | the outlook after a change, for drains and previews |
//! | `dubbo` | the metadata that Dubbo consumers need for failover instances |
//! | `planner` | plans again for the services that have changed |
//! | `transactions` | orders changes and divides them into transactions |
//! | `omissions` | explains why selected instances are not shared |
//! | `sufficiency` | skips most changes to a service that needs no other site |
//! | `status` | summarizes the links for operators |
//! | `legacy` | evacuations while older members remain |
//!
//! Rules:
//!
//! - A site exports only its own instances, so there are no loops and no transitive exports.
//! - Only instances and the Dubbo metadata that describes them leave a site. The importer checks
//!   that again, so a faulty site cannot write anything else.
//! - A protected znode travels only together with its readers, to a site that enforces them.
//! - Silence never deletes a copy. It makes the copy suspect.
//!
//! Everything here is a function of the tree. `src/server/sites/` does the I/O.

mod addresses;
mod choice;
mod dubbo;
mod export;
mod failover;
mod forecast;
mod health;
mod holdover;
mod import;
mod legacy;
mod mirrored;
mod names;
mod omissions;
mod outlook;
mod planner;
mod records;
mod selection;
mod serving;
mod status;
mod subsets;
mod sufficiency;
#[cfg(test)]
mod tests;
mod topology;
mod transactions;
mod withdrawal;

pub use addresses::AddressUpdate;
pub use export::Exporter;
pub use forecast::{FailoverForecast, LostExport, RemainingInstances};
pub use holdover::{Holdover, SiteRebuild};
pub use import::{Importer, ImporterReport, abandoned_copy_lists, remove_all_copies};
pub use names::{DEFAULT_DATACENTER, DatacenterError, Datacenters, SiteScope};
pub use omissions::{omissions, policy_mistakes};
pub use planner::{FailoverPlanner, SiteChange};
pub use records::{
    CREDENTIAL_PREFIX, Evacuation, INVITATION_PREFIX, Invitation, LinkSecrets, SiteLink,
    copy_namespace, create_record_ops, evacuation, evacuation_path, invitation_path,
    is_same_secret, link, link_path, link_secrets, links, original_path, own_name, own_name_ops,
    parse_credential, put_record_ops, report_ops, secrets_path, update_link_ops,
};
pub use status::{imported_message, overlaps, summarize};
pub use transactions::import_transactions;
