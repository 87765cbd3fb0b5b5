//! When the leader last heard from each linked site.
//!
//! An idle link writes nothing to the log, so only the leader knows this. Other nodes ask it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::types::Feature;

use crate::node::NodeInstances;
use crate::node::writing::propose::leading_term;
use crate::peer::CallKind;

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the leader knows about its requests to another site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteContact {
    /// The time since the site last confirmed its copies, in ms. `None` if it never has.
    pub age_ms: Option<u64>,
    /// The reason why the last request failed.
    pub error: Option<String>,
}

/// The contact with each site, and the monotonic time in ms at which it was recorded.
#[derive(Default)]
pub(crate) struct SiteContacts(Mutex<BTreeMap<String, (SiteContact, u64)>>);

impl NodeInstances<'_> {
    /// Returns the current term if this node is the leader and has applied all earlier entries.
    /// Only then may it import from other sites.
    pub fn importing_term(self) -> Option<u64> {
        leading_term(self.node)
    }

    /// Replaces what this node knows about its contact with other sites.
    pub fn set_site_contacts(self, contacts: BTreeMap<String, SiteContact>) {
        let now_ms = self.node.now_ms();
        let contacts = contacts.into_iter().map(|(site, contact)| (site, (contact, now_ms)));
        *self.node.inner.instances.site_contacts.0.lock() = contacts.collect();
    }

    /// Returns the leader's contact with each site. The result is empty if the leader does not
    /// respond.
    pub async fn site_contacts(self) -> BTreeMap<String, SiteContact> {
        let node = self.node;
        let leader = node.leadership().leader.filter(|_| node.local().has(Feature::Sites));
        let Some(leader) = leader.filter(|leader| *leader != node.id()) else {
            return self.local_site_contacts();
        };

        let request = Bytes::from(codec::encode(&()));
        let call = node.inner.peers.call(leader, CallKind::SiteContacts, request, QUERY_TIMEOUT);
        let Ok(response) = call.await else { return BTreeMap::new() };
        codec::decode(&response, PEER_PAYLOAD_BYTES_MAX).unwrap_or_default()
    }

    /// Returns this node's contact with each site, which is empty unless it is the leader.
    pub(crate) fn local_site_contacts(self) -> BTreeMap<String, SiteContact> {
        let now_ms = self.node.now_ms();
        let contacts = self.node.inner.instances.site_contacts.0.lock();

        let aged = contacts.iter().map(|(site, (contact, recorded_ms))| {
            let age_ms = contact.age_ms.map(|age_ms| age_ms + now_ms.saturating_sub(*recorded_ms));
            (site.clone(), SiteContact { age_ms, error: contact.error.clone() })
        });
        aged.collect()
    }
}
