//! Feature levels: which rules apply in a cluster whose nodes run different versions of the program.
//!
//! All nodes must change the replicated state alike. So a new rule of the tree, a new [`Op`](super::Op) and a new format of
//! batches or snapshots belong to a [`Feature`], which has a *feature level*. The level in force is part of the replicated
//! state. The leader raises it with a transaction when every member's program knows the next one. Until then the older rules
//! apply.
//!
//! To add a feature:
//!
//! 1. Add a variant to [`Feature`] with the level of the next version. Add that level to [`KNOWN_SINCE`] unless another
//!    unreleased feature has added it already.
//! 2. In the tree, decide by [`Tree::has`](crate::tree::Tree::has). Without the feature the tree must behave exactly as before.
//! 3. Propose a new op only if `node.local().has(feature)`. Nodes without the feature cannot decode it.
//!
//! A level is never lowered, and its meaning never changes once it is released.

use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::table;

/// The version of a cluster's replicated rules. 0 stands for the first version, 0.1.0.
pub type FeatureLevel = u32;

/// The first version of the program that knows a level, for each from 1 on.
const KNOWN_SINCE: [&str; 5] = ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

/// The highest level that this program knows.
pub const FEATURE_LEVEL_MAX: FeatureLevel = KNOWN_SINCE.len() as FeatureLevel;

table! {
    /// A change of the replicated rules since the first version.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Feature {
        /// `ctime` and `mtime` follow the leader's wall clock also when it is set back.
        TimestampsFollowClock = 1,
        /// A registration replaces the one of a suspect session at the same path if both have the same address.
        RestartsReplaceSuspects = 1,
        /// Sessions of dead clients expire as [`Disconnected`](super::Silence::Disconnected).
        DisconnectsAreDeaths = 1,
        /// Registrations and Dubbo's rules are read as their frameworks read them: [`Edition`](crate::registry::Edition).
        FrameworkReadings = 1,
        /// Consumers that use Curator see the providers of a service: [`Tree::client_view`](crate::tree::Tree::client_view).
        CuratorView = 1,
        /// Paths may be longer than [`PARENT_PATH_BYTES_MAX`](crate::limits::PARENT_PATH_BYTES_MAX), if their parents' are not.
        LongNames = 1,
        /// A multi of nobody's session can begin by opening one, which then does the rest.
        SessionInMulti = 1,
        /// The note of a suspect session names services only up to
        /// [`SUSPECT_SERVICES_BYTES_MAX`](crate::limits::SUSPECT_SERVICES_BYTES_MAX).
        ShortSuspects = 1,
        /// Access control lists can name users, and logins can be required, see [`access`](crate::access).
        Users = 1,
        /// Results are stored for an idempotency key and a hash of the request, so that nobody can use the key for another request.
        KeysWithPrints = 2,
        /// Instances of Consul's clients stay when their programs are silent.
        InstancesOutlivePrograms = 2,
        /// Nodes tell each other the addresses of the clients that follow a znode. Earlier versions do not know that question.
        AddressesOfFollowers = 2,
        /// HTTP checks of Consul's clients can have a method, headers and a body. A leader without it would forget them.
        ChecksWithRequests = 3,
        /// The registry notes which programs are dead, because their ports refuse connections, and hides their instances. It also notes
        /// from which address each session was opened, because only such programs are asked without a policy.
        DeadPrograms = 3,
        /// Grants can have the right to steer the traffic of instances. Earlier versions ignore such grants.
        RightToSteer = 3,
        /// Nodes ask each other whether a client has registered an instance. Earlier versions do not know that question.
        OwnersOfInstances = 4,
        /// The stored status of an instance is only what its program says, without what the checks say.
        StatusOfProgram = 4,
        /// The note about an instance says which transaction has changed the result of its probes.
        DatedProbes = 4,
        /// Clients of etcd can write: the ops [`Keys`](super::Op::Keys) and [`Grant`](super::Op::Grant), and the list of deleted keys.
        Keys = 4,
        /// A user's former password can go on working for a time. Earlier versions refuse it.
        FormerPasswords = 4,
        /// A znode with an address is an instance only if [`Layouts::role`](crate::registry::Layouts::role)
        /// says so, and removal protection never keeps a session that holds anything else.
        LocksAreNotInstances = 5,
        /// The tree records when an instance is hidden from clients or shown again, so that they
        /// see a valid history: [`KeyState`](super::KeyState).
        HiddenKeys = 5,
        /// The tree applies overrides and drains in the transaction that writes an instance, and
        /// knows the op [`ApplyOverrides`](super::Op::ApplyOverrides).
        OverridesInWrites = 5,
        /// The tree summarizes replaced values and removed instances, so that an etcd watch that
        /// resumes from an old revision either catches up or learns that it cannot.
        WatchHistory = 5,
        /// Session and lease ids continue from a number that depends on the time at which this
        /// feature became active, so that a rebuilt cluster does not reuse them.
        UniqueSessionIds = 5,
        /// Undo and restore can raise the sequence counter of a znode with
        /// [`RaiseCounter`](super::Op::RaiseCounter), and nodes share the counters of deleted znodes.
        RestoredCounters = 5,
    }

    /// Returns the level from which on it is in force.
    pub fn level(self) -> FeatureLevel;
}

/// A level that a program has to know to read what follows, with the version to run if it does not. Only a level that
/// this program knows decodes; for another one the error names that version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Requirement {
    level: FeatureLevel,
    version: String,
}

impl Requirement {
    /// Returns the requirement of a level between 1 and [`FEATURE_LEVEL_MAX`]; `None` for any other.
    pub fn of(level: FeatureLevel) -> Option<Requirement> {
        let version = KNOWN_SINCE.get(usize::try_from(level).ok()?.checked_sub(1)?)?;
        Some(Requirement { level, version: (*version).to_owned() })
    }

    /// Returns the level.
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Returns the first version of the program that knows the level.
    pub fn version(&self) -> &str {
        &self.version
    }
}

impl<'de> Deserialize<'de> for Requirement {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Requirement, D::Error> {
        let (level, version) = <(FeatureLevel, String)>::deserialize(deserializer)?;
        let why = match Requirement::of(level) {
            Some(known) if known.version == version => return Ok(known),
            Some(_) => {
                format!("it is damaged: feature level {level} does not belong to {version:?}")
            }
            None => format!(
                "it needs feature level {level}, this program knows levels up to {FEATURE_LEVEL_MAX}: run roost {version} or later"
            ),
        };
        Err(D::Error::custom(why))
    }
}

#[cfg(test)]
mod tests {
    use super::{FEATURE_LEVEL_MAX, Requirement};
    use crate::codec::{decode, encode};

    #[test]
    fn a_level_that_is_not_known_is_refused_with_the_version_to_run() {
        for level in 1..=FEATURE_LEVEL_MAX {
            let known = Requirement::of(level).unwrap();
            assert_eq!(decode::<Requirement>(&encode(&known), 100), Ok(known));
        }
        let damaged = decode::<Requirement>(&encode(&(1u32, "0.2.1")), 100).unwrap_err();
        assert!(damaged.contains("damaged"), "{damaged}");
        for level in [0, FEATURE_LEVEL_MAX + 1] {
            assert_eq!(Requirement::of(level), None);
            let refused = decode::<Requirement>(&encode(&(level, "7.8.9")), 100).unwrap_err();
            let named = format!("feature level {level},");
            assert!(refused.contains(&named) && refused.contains("run roost 7.8.9"), "{refused}");
        }
    }
}
