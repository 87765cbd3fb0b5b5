//! Feature levels, which decide the rules that apply when the nodes of a cluster run different
//! versions of roost.
//!
//! Every node must apply a transaction in exactly the same way. Each new tree rule, new
//! [`Op`](super::Op) and new batch or snapshot format is therefore gated by a [`Feature`], which
//! belongs to a *feature level*. The active level is part of the replicated state. The leader
//! raises it with a transaction once every member supports the next level. Until then, the older
//! rules apply.
//!
//! To add a feature:
//!
//! 1. Add a variant to [`Feature`] with the level of the next version. Add that level to
//!    [`KNOWN_SINCE`] unless another unreleased feature has added it already.
//! 2. Gate the new rule on [`Tree::has`](crate::tree::Tree::has). Without the feature, the tree
//!    must behave exactly as before. If the rule replaces another one, move the old one to a
//!    `legacy` module.
//! 3. Propose a new op only if `node.local().has(feature)`. Nodes without the feature cannot decode
//!    it.
//!
//! A level is never lowered, and its meaning never changes once it is released.

use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::table;

/// The version of a cluster's replicated rules. Level 0 corresponds to the first release, 0.1.0.
pub type FeatureLevel = u32;

/// The first roost version that supports each level, starting with level 1.
const KNOWN_SINCE: [&str; 13] = [
    "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0",
    "0.12.0", "0.13.0", "0.14.0",
];

/// The highest feature level that this binary supports.
pub const FEATURE_LEVEL_MAX: FeatureLevel = KNOWN_SINCE.len() as FeatureLevel;

table! {
    /// A change to the replicated rules since the first release.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Feature {
        /// `ctime` and `mtime` track the leader's wall clock even if it jumps backwards.
        TimestampsFollowClock = 1,
        /// A registration replaces a suspect session's registration at the same path if both have
        /// the same address.
        RestartsReplaceSuspects = 1,
        /// Sessions of dead clients expire as [`Disconnected`](super::Silence::Disconnected).
        DisconnectsAreDeaths = 1,
        /// Registrations and Dubbo rules are parsed exactly as their frameworks parse them. See
        /// [`Edition`](crate::registry::Edition).
        FrameworkReadings = 1,
        /// Curator consumers see the providers of a service. See
        /// [`Tree::client_view`](crate::tree::Tree::client_view).
        CuratorView = 1,
        /// A path may be longer than
        /// [`PARENT_PATH_BYTES_MAX`](crate::limits::PARENT_PATH_BYTES_MAX) as long as its parent's
        /// path is not.
        LongNames = 1,
        /// A multi that is sent without a session can open one with its first op. The remaining ops
        /// run in that session.
        SessionInMulti = 1,
        /// The record of a suspect session lists its services only up to
        /// [`SUSPECT_SERVICES_BYTES_MAX`](crate::limits::SUSPECT_SERVICES_BYTES_MAX).
        ShortSuspects = 1,
        /// Access control lists can refer to users, and authentication can be required. See
        /// [`access`](crate::access).
        Users = 1,
        /// Results are stored under the idempotency key together with a hash of the request, so the
        /// key cannot be reused for a different request.
        KeysWithPrints = 2,
        /// Instances registered through the Consul API remain when their providers stop sending
        /// heartbeats.
        InstancesOutlivePrograms = 2,
        /// Nodes can ask each other for the addresses of the clients that subscribe to a znode.
        /// Earlier versions do not understand that request.
        AddressesOfFollowers = 2,
        /// Consul HTTP checks can have a method, headers and a body. A leader without this feature
        /// would drop them.
        ChecksWithRequests = 3,
        /// The registry records which providers are dead, meaning that their ports refuse
        /// connections, and hides their instances. It also records the address from which each
        /// session was opened, because without a policy only providers at that address are probed.
        DeadPrograms = 3,
        /// Grants can include the permission to steer traffic between instances. Earlier versions
        /// ignore such grants.
        RightToSteer = 3,
        /// Nodes can ask each other whether a given client registered an instance. Earlier versions
        /// do not understand that request.
        OwnersOfInstances = 4,
        /// The stored status of an instance is the one that its provider reports. Health check
        /// results are not merged into it.
        StatusOfProgram = 4,
        /// The record for an instance includes the transaction that last changed its probe result.
        DatedProbes = 4,
        /// etcd clients can write. Adds the ops [`Keys`](super::Op::Keys) and
        /// [`Grant`](super::Op::Grant), and the list of deleted keys.
        Keys = 4,
        /// A user's previous password can remain valid for a grace period. Earlier versions reject
        /// it.
        FormerPasswords = 4,
        /// A znode with an address is an instance only if
        /// [`Layouts::role`](crate::registry::Layouts::role) says so, and removal protection never
        /// keeps a session that holds anything else.
        LocksAreNotInstances = 5,
        /// The tree records when an instance is hidden from clients or shown again, so that they
        /// see a valid history: [`KeyState`](super::KeyState).
        HiddenKeys = 5,
        /// The tree applies overrides and drains in the transaction that writes an instance. Also
        /// adds the op [`ApplyOverrides`](super::Op::ApplyOverrides).
        OverridesInWrites = 5,
        /// The tree summarizes replaced values and removed instances, so that an etcd watch that
        /// resumes from an old revision either catches up or learns that it cannot.
        WatchHistory = 5,
        /// Session and lease ids continue from a number that depends on the time at which this
        /// feature became active, so that a rebuilt cluster does not reuse them.
        UniqueSessionIds = 5,
        /// Undo and restore can raise the sequence counter of a znode with
        /// [`RaiseCounter`](super::Op::RaiseCounter), and nodes share the counters of deleted
        /// znodes.
        RestoredCounters = 5,
        /// Consul clients can use keys, sessions and locks. Adds the ops
        /// [`ConsulKeys`](super::Op::ConsulKeys) and
        /// [`OpenConsulSession`](super::Op::OpenConsulSession).
        ConsulKeys = 5,
        /// Nodes can ask each other for the recent changes to values. Earlier versions do not
        /// understand that request.
        SharedEdits = 5,
        /// The folders that roost creates for a registration are marked with
        /// [`CreateMode::Folder`](super::CreateMode::Folder), and
        /// [`RemoveFolders`](super::Op::RemoveFolders) deletes abandoned ones. Nodes can ask each
        /// other which of them have subscribers.
        RemovableFolders = 5,
        /// Clusters can be linked as sites. Adds the op [`Import`](super::Op::Import), and nodes can
        /// ask the leader about its contact with other sites.
        Sites = 5,
        /// The cluster has a [mode](super::ClusterMode), and policies of the kinds `liveness` and
        /// `folders` take effect. Adds the ops [`Initialize`](super::Op::Initialize) and
        /// [`SetMode`](super::Op::SetMode).
        Modes = 6,
        /// Imported instances have health records, and an evacuation can leave single instances in
        /// service. Adds variants to [`ImportChange`](super::ImportChange).
        SiteHealth = 6,
        /// An entry is an instance only if it was written and named as its framework would have
        /// done it. See [`Edition`](crate::registry::Edition).
        RolesByOrigin = 6,
        /// An etcd or Consul transaction can delete up to
        /// [`KEY_DELETIONS_PER_TXN_MAX`](crate::limits::KEY_DELETIONS_PER_TXN_MAX) keys, which no
        /// longer count against the keys that it can read.
        LargeDeletions = 6,
        /// A Consul session from a backup cannot release a key or pass `check-session`.
        RestoresEndConsulSessions = 6,
        /// Consul clients can register named nodes and external checks, and a session ends when one
        /// of its checks fails. Adds the op
        /// [`OpenTiedConsulSession`](super::Op::OpenTiedConsulSession).
        ConsulCatalog = 6,
        /// History can be purged with [`PurgeHistory`](super::Op::PurgeHistory), and policies of
        /// the kind `history` take effect. The tree remembers the access control lists of deleted
        /// znodes and the names of deleted Consul locks, and keeps an empty folder of keys that has
        /// a list of its own.
        GuardedHistory = 6,
        /// Nodes can ask each other for the clients that they have seen so far, and for the
        /// sessions of those clients. Earlier versions do not understand that request.
        ClientReports = 6,
        /// Every node answers the probes of linked sites, and records a site's first export
        /// request.
        LinkUpkeep = 6,
        /// Nodes can pass on the receipts of subscribers, and ask each other how far linked sites
        /// have got. Earlier versions do not understand those requests.
        Receipts = 6,
        /// A drain follows the [run ID](crate::system::RUN_ID_FIELD) of its instance from one
        /// session to the next, and nodes can ask each other about consumers that are not
        /// connected.
        RunIds = 6,
        /// An import can restrict a znode to the [`Readers`](super::Readers) of its original, and
        /// add an application to a Dubbo mapping.
        ProtectedImports = 6,
        /// Nodes can ask each other how large a state they can hold. Earlier versions do not
        /// understand that request.
        CapacityReports = 6,
        /// The pattern of an `export` or `failover` policy can match the folder of a service.
        ServicePatterns = 6,
        /// An override changes only its own fields in the text of a registration, and the effect
        /// record keeps the text of the replaced values. Imports compare registrations as text.
        VerbatimJson = 6,
        /// The leader can admit and replace nodes on its own, and the ids that it assigns go up to
        /// [`ASSIGNED_NODE_ID_MAX`](crate::limits::ASSIGNED_NODE_ID_MAX).
        AutomaticMembership = 6,
        /// Quotas do not count the znodes that are imported from other sites.
        LocalQuotas = 6,
        /// The textbook layout reads the data of its providers and lists its consumers. A provider
        /// that a drain or an override takes out of service is hidden from its list.
        TextbookDetails = 7,
        /// The probe of a Consul check can have a host name, which the leader resolves. A leader
        /// without this feature would never run such a check.
        ResolvedChecks = 7,
        /// All Dubbo rules for overrides apply only to consumers. Leaders of different versions
        /// would keep replacing each other's rules.
        ConsumerRules = 7,
        /// The list of a copy outlives its last instance, and an etcd put updates a failover
        /// instance in place instead of deleting it first.
        StableImports = 7,
        /// A write to the copy of a Kubernetes endpoint sets the instance's own values, even if
        /// they equal those of an override.
        EndpointCopies = 7,
        /// Every node enforces the [blocks](crate::access::Block) of clients.
        ClientBlocks = 7,
        /// A write can depend on one state of one znode, which a version does not identify if the
        /// znode is recreated. Adds the op [`CheckUnmodified`](super::Op::CheckUnmodified).
        ExactConditions = 8,
        /// The block of an address also rejects persistent instances, and updates that move an
        /// instance to that address.
        CompleteBlocks = 8,
        /// A textbook provider stays hidden if it replaces its data with something that has no
        /// address.
        HiddenWithoutAddress = 8,
        /// A migration can continue the fencing tokens of another registry. Adds the ops
        /// [`RaiseZxid`](super::Op::RaiseZxid) and [`RaiseVersion`](super::Op::RaiseVersion).
        MigratedTokens = 8,
        /// A znode that roost does not parse can hold up to
        /// [`LARGE_DATA_BYTES_MAX`](crate::limits::LARGE_DATA_BYTES_MAX) bytes.
        LargeZnodes = 8,
        /// Only its size limits a multi, which can have more than
        /// [`MULTI_OPS_MAX`](crate::limits::MULTI_OPS_MAX) ops.
        LongMultis = 9,
        /// In a cluster that is created with this feature, strict mode has the Curator view for the
        /// services whose directories roost has created.
        StrictCuratorView = 9,
        /// The pattern of a policy, a grant or a block can name services, as in `service:web`, and
        /// an admission rule can name a group. Earlier versions ignore such records.
        ServiceNames = 9,
        /// A container becomes persistent when a kazoo client uses it as a lock.
        KazooLockFolders = 9,
        /// A transaction can have [guards](crate::tree::Guard), and the tree records how far it has
        /// forgotten the results of idempotency keys.
        Guards = 10,
        /// The leader tells the voters the [limits](crate::session) of overdue sessions instead of
        /// their deadlines, and its successor adds no time to them.
        SessionLimits = 10,
        /// A drain or an override disables an instance of plain Curator, and hides it from its
        /// list.
        CuratorDrains = 10,
        /// A generated password is stored as a fast hash. Earlier versions can verify it, but would
        /// reject a wrong password so quickly as to reveal that the user exists.
        FastPasswords = 10,
        /// A drain also applies to a znode that its ZooKeeper session has deleted and created
        /// again, as Curator does after a reconnect.
        DrainsAcrossReconnects = 11,
        /// The tree records when an etcd candidate returns to its key, so that the cleanup after a
        /// cancelled call is safe however late it is.
        ClaimedKeys = 11,
        /// A drain ends if its ZooKeeper session deletes the znode and creates it again, unless it
        /// has reconnected and registers the same instance.
        RestartsInSessions = 12,
        /// A service keeps its Curator view whatever its providers contain, if roost has created
        /// their directory. A provider that becomes valid counts as a new child of its service.
        StableCuratorView = 12,
        /// An application's own tree under `/services`, such as Kafka's, has no Curator view.
        ApplicationRoots = 12,
        /// A node asks the members about all of its waiting drains in one call.
        SharedDrainQueries = 12,
        /// A browser gets event IDs that name their cluster after a decimal point. Earlier versions
        /// reject them, and the browser would stop reconnecting.
        DecimalBookmarks = 13,
        /// A drain continues if its ZooKeeper session registers a Curator instance with the same
        /// start time again, even without a reconnect.
        RepeatedRegistrations = 13,
        /// The record of an overdue drain says whether its Nacos provider starts as healthy.
        WarmUpsInDrains = 13,
        /// The leader announces the size of a snapshot that it sends.
        SnapshotSizes = 13,
    }

    /// Returns the feature level that activates the feature.
    pub fn level(self) -> FeatureLevel;
}

/// The feature level needed to read the data that follows, along with the first roost version that
/// supports it.
///
/// Decoding fails for a level that this binary does not support, and the error tells the operator
/// which version to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Requirement {
    level: FeatureLevel,
    version: String,
}

impl Requirement {
    /// Returns the requirement for `level`, or `None` unless `level` is between 1 and
    /// [`FEATURE_LEVEL_MAX`].
    pub fn for_level(level: FeatureLevel) -> Option<Requirement> {
        let version = KNOWN_SINCE.get(usize::try_from(level).ok()?.checked_sub(1)?)?;
        Some(Requirement { level, version: (*version).to_owned() })
    }

    /// Returns the required feature level.
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Returns the first roost version that supports the level.
    pub fn version(&self) -> &str {
        &self.version
    }
}

impl<'de> Deserialize<'de> for Requirement {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Requirement, D::Error> {
        let (level, version) = <(FeatureLevel, String)>::deserialize(deserializer)?;

        let reason = match Requirement::for_level(level) {
            Some(known) if known.version == version => return Ok(known),
            Some(_) => {
                format!("it is damaged: feature level {level} does not belong to {version:?}")
            }
            None => format!(
                "it requires feature level {level}, but this binary only supports levels up \
                     to {FEATURE_LEVEL_MAX}: run roost {version} or later"
            ),
        };

        Err(D::Error::custom(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::{FEATURE_LEVEL_MAX, Requirement};
    use crate::codec::{decode, encode};

    #[test]
    fn an_unknown_level_is_rejected_with_the_version_to_run() {
        for level in 1..=FEATURE_LEVEL_MAX {
            let known = Requirement::for_level(level).unwrap();
            assert_eq!(decode::<Requirement>(&encode(&known), 100), Ok(known));
        }

        let damaged =
            decode::<Requirement>(&encode(&(1u32, "0.2.1")), 100).unwrap_err().to_string();
        assert!(damaged.contains("damaged"), "{damaged}");

        for level in [0, FEATURE_LEVEL_MAX + 1] {
            assert_eq!(Requirement::for_level(level), None);
            let err =
                decode::<Requirement>(&encode(&(level, "7.8.9")), 100).unwrap_err().to_string();
            let expected = format!("feature level {level},");
            assert!(err.contains(&expected) && err.contains("run roost 7.8.9"), "{err}");
        }
    }
}
