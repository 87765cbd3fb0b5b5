//! The JSON request and response types of the HTTP API, shared by the server and the client.
//!
//! The server adds validation and the client adds methods, but neither redefines a field.
//! Applications refer to these types as `roost::client::model::…`. The doc comments double as
//! descriptions in the OpenAPI document, so they are written for users of the HTTP API.
//!
//! **Compatibility.** Applications build requests with struct literals. A field may therefore only
//! be added to a request type that implements `Default`, because those are built with
//! `..Default::default()`. Applications only read responses, so a response type may always gain
//! fields. Each new field needs a default for nodes that do not send it. Where the server's
//! response has more fields than the client reads, the server's type embeds the shared one with
//! `#[serde(flatten)]`.

mod access;
mod blocks;
mod checks;
mod clients;
mod cluster;
mod edits;
mod fleet;
mod host;
mod instances;
mod keys;
mod located;
mod locks;
mod mirrors;
mod mode;
mod prune;
mod services;
mod sessions;
mod sites;
mod traffic;
mod undo;
mod watch;
mod znodes;

pub use crate::registry::Endpoint;
pub(crate) use crate::registry::describes_instance;

pub use access::{
    Access, AccessClient, AccessClients, AccessGrant, AccessTested, AccessToken, AccessUser,
    CreateToken, PermittedPattern, SetGrant, SetLogins, SetUser, TestAccess, TokenCreated, UserSet,
    WhoAmI,
};
pub use blocks::{AccessBlock, AccessBlocks, BlockClient, ClientBlocked};
pub use checks::InstanceCheck;
pub use clients::{ClientLoad, HeaviestClients};
pub use cluster::{
    Checkup, Cluster, DigestAnswer, DiscoveredNode, DiscoveredNodes, Finding, Member, MemberStatus,
    NewAddresses, NodeStatus, RecordBackup, Urgency,
};
pub use edits::{Edit, EditValue, Edits, Purged};
pub use fleet::{
    ActionRequest, Cause, Condition, EffectReason, IncidentAction, LabelShare, ServiceInstances,
    VersionShare,
};
pub use host::{HostError, callable_host, validate_host};
pub use instances::{Instance, Opaque, ServiceDelta, ServiceEvent, ServiceRefusal, WatchedService};
pub use keys::{
    ETCD_SERVICES_PREFIX, KeyDetail, KeyFolder, KeyInfo, KeyList, KeyLock, KeyName, KeySaved,
    KeyStore, KeysDeleted, NACOS_DEFAULT_NAMESPACE, NACOS_DETAILS, NACOS_ROOT,
};
pub use located::{
    LocatedCandidate, LocatedQueue, LocatedSession, LocatedSessions, LocatedSummary,
};
pub use locks::{LockAcquired, LockCandidate, LockHolder, LockQueue};
pub use mirrors::{KubernetesCluster, MirroredCluster, MirroredClusters};
pub use mode::{ClusterMode, CurrentMode, ModeEffect, ModeSet, SetMode};
pub use prune::{Prune, Pruned};
pub use services::{
    Consumer, Drain, Drained, Gone, Origin, Provider, Registered, Registration, Service,
    ServiceSummary, ServiceVersion, Services, Unparsable, Versions, full_name,
};
pub use sessions::{
    ClosedSession, OpenedSession, RenewedSession, SessionDetail, SessionSummary, Sessions,
};
pub use sites::{
    AcceptInvitation, ActiveFailover, EmptiedFilters, EvacuateSite, EvacuationReport, ExportPage,
    ExportedZnode, InviteSite, LinkSite, LinkState, LinkedSite, SiteAddress, SiteChanged,
    SiteEvacuation, SiteFreshness, SiteInvited, SiteOmission, Sites, StayingService,
};
pub use traffic::{
    Deregistered, Deregistration, DrainDelay, DrainMany, DrainReport, DrainedMany, NotDrained,
    ProviderName, UnreachableConsumer,
};
pub use undo::{
    Deletion, Deletions, Emptied, EmptiedService, FormerZnode, HarmedService, NotRestored, Undo,
    Undone,
};
pub use watch::{
    Change, ChangeKind, Reset, Snapshot, WatchEvent, WatchState, WatchedZnode, ZnodeChange,
};
pub use znodes::{
    AclOf, AclRule, Changed, Child, Children, Create, Created, Done, Encoding, Mode, MultiDone,
    MultiOp, MultiResult, Payload, PolicySet, Stat, Znode,
};
