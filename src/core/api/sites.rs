//! Linking sites, and the messages that linked sites exchange.
//!
//! Sites upgrade independently, so the types that travel between them ignore unknown fields.

use serde::{Deserialize, Serialize};

use crate::types::{Readers, ReportedHealth};

/// The state of the link to another site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// The link is new, and the first import has not finished yet.
    #[default]
    Connecting,
    /// The site responds, and the copies of its instances are current.
    Linked,
    /// The site has stopped responding. Its copies are kept as they were.
    Unreachable,
    /// The link was removed, and its copies are being deleted.
    Unlinking,
}

impl LinkState {
    /// Returns the name of the state, as used in the API.
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Connecting => "connecting",
            LinkState::Linked => "linked",
            LinkState::Unreachable => "unreachable",
            LinkState::Unlinking => "unlinking",
        }
    }
}

/// This site and its links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Sites {
    /// The name of this site. Null if it has never invited or linked another site.
    pub site: Option<String>,
    /// The linked sites, sorted by name.
    pub links: Vec<LinkedSite>,
    /// The evacuations that were started in this site.
    pub evacuations: Vec<SiteEvacuation>,
    /// What keeps instances from being shared with other sites, although a policy asks for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<SiteOmission>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// A reason why instances are not shared between sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SiteOmission {
    /// The path of the affected list, Dubbo metadata or policy.
    pub path: String,
    /// The other site. Absent for a mistake in a policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// What is not shared, and why.
    pub message: String,
}

/// Another site, as this site sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LinkedSite {
    /// The name of the site.
    pub name: String,
    /// The state of the link.
    pub state: LinkState,
    /// The time since the site last confirmed the copies of its instances, in ms. Null if it never
    /// has.
    pub age_ms: Option<u64>,
    /// Why the last request to the site failed, or what else is wrong with the link. Absent if the
    /// link works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The URLs at which this site reaches the other one.
    pub addresses: Vec<String>,
    /// Whether the site is evacuated, either by its own operators or by those of this site.
    pub evacuated: bool,
    /// The number of instances that were imported from the site.
    pub instances: u64,
    /// The local services that currently list instances of the site.
    pub failovers: Vec<ActiveFailover>,
}

/// How current the instances from another site are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SiteFreshness {
    /// The state of the link. While it is `linked`, the instances are at most 5 s old.
    pub state: LinkState,
    /// When the site last responded, in ms since the Unix epoch. Absent while it is `linked`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_contact_ms: Option<u64>,
}

/// A service that lists instances of another site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ActiveFailover {
    /// The service's namespace. Empty for the default namespace.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// The number of failover instances from the site.
    pub instances: u64,
}

/// An evacuation and its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SiteEvacuation {
    /// The evacuated site.
    pub site: String,
    /// Who started the evacuation.
    pub set_by: String,
    /// Why the site is evacuated.
    pub reason: String,
    /// The reports of the sites that have applied the evacuation.
    pub reports: Vec<EvacuationReport>,
    /// The sites that have not reported yet.
    pub pending: Vec<String>,
}

/// What one site has done about an evacuation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EvacuationReport {
    /// The reporting site.
    pub site: String,
    /// The number of consumers that have been notified. A consumer counts once for each affected
    /// service that it subscribes to.
    pub notified: u64,
    /// The number of connected consumers that have not been notified yet.
    pub lagging: u64,
    /// The services that still send traffic to the evacuated site. Only the site in which the
    /// evacuation was started lists them.
    #[serde(default)]
    pub staying: Vec<StayingService>,
    /// The number of such services, which can exceed the length of `staying`.
    #[serde(default)]
    pub staying_count: u64,
    /// The services with tags or Nacos clusters that are left without instances. Only the site in
    /// which the evacuation was started reports them.
    #[serde(default)]
    pub emptied: Vec<EmptiedFilters>,
    /// The number of such services, which can exceed the length of `emptied`.
    #[serde(default)]
    pub emptied_count: u64,
}

/// The filters for which the consumers of a service get an empty list during an evacuation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EmptiedFilters {
    /// The service's namespace. Empty for the default namespace.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// A description of the filters, such as `tag east, tag primary`.
    pub filters: String,
}

/// A service whose traffic cannot leave an evacuated site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct StayingService {
    /// The service's namespace. Empty for the default namespace.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// Why the traffic stays.
    pub reason: String,
}

/// A request to invite another site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct InviteSite {
    /// The name of the site to invite.
    pub site: String,
    /// The name of this site. Required until the site has a name.
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    pub own_name: Option<String>,
    /// The addresses at which the other site reaches this one. Default: the members' HTTP
    /// addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<String>,
}

/// An invitation for another site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SiteInvited {
    /// The token to pass to the invited site. It is a secret, and can be used once.
    pub token: String,
    /// When the token expires, in ms since the Unix epoch.
    pub expires_at_ms: u64,
    /// The zxid of this write.
    pub zxid: u64,
}

/// A request to link this site with the one that issued an invitation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LinkSite {
    /// The token of the invitation.
    pub token: String,
    /// The addresses at which the other site reaches this one. Default: the members' HTTP
    /// addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<String>,
}

/// The result of changing a link or an evacuation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SiteChanged {
    /// The site that the change refers to.
    pub site: String,
    /// The zxid of this write.
    pub zxid: u64,
}

/// A request to evacuate a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EvacuateSite {
    /// The reason, shown to operators and recorded in the audit log.
    pub reason: String,
}

/// How to reach a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SiteAddress {
    /// The name of the site.
    pub name: String,
    /// The ID of the site's cluster, as 32 hex digits.
    pub cluster_id: String,
    /// The URLs of the site's nodes.
    pub urls: Vec<String>,
    /// The certificate authority of the site's nodes, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
}

/// The request with which an invited site exchanges its invitation for link credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AcceptInvitation {
    /// The secret of the invitation.
    pub secret: String,
    /// The invited site.
    pub site: SiteAddress,
    /// The secret with which the invited site will authenticate its export requests.
    pub guest_secret: String,
    /// The secret with which the inviting site must authenticate its export requests.
    pub host_secret: String,
}

/// The instances that a site exports to another one, or the changes to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ExportPage {
    /// The ID of the exporting cluster, as 32 hex digits.
    pub cluster_id: String,
    /// The exporting site's current members and certificate authority, if they were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SiteAddress>,
    /// The zxid of the state that was read. Pass it as `since` to receive later changes. For a
    /// complete export, use the zxid of its first page.
    pub zxid: u64,
    /// Whether this is a page of a complete export. Whatever none of its pages contains is no
    /// longer exported.
    #[serde(default)]
    pub full: bool,
    /// Whether the export includes failing instances, their health and the results of their checks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_health: bool,
    /// The value of `after` for the next page of a complete export. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// New and changed registrations.
    #[serde(default)]
    pub upsert: Vec<ExportedZnode>,
    /// The paths of the registrations that are no longer exported.
    #[serde(default)]
    pub remove: Vec<String>,
    /// The ID of the exporting site's evacuation. Absent unless the site is evacuated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuation: Option<u64>,
}

/// An exported registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ExportedZnode {
    /// The path of the registration in the exporting site.
    pub path: String,
    /// The data of the registration in base64. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// The health of the instance in the exporting site. Absent if it is healthy.
    #[serde(default, skip_serializing_if = "ReportedHealth::is_healthy")]
    pub health: ReportedHealth,
    /// The identities that may read the registration (`znode`) and its parent (`list`). Absent if
    /// everyone may.
    #[serde(default, skip_serializing_if = "Readers::is_public")]
    #[cfg_attr(feature = "server", schema(value_type = Object))]
    pub readers: Readers,
}
