//! The cluster's mode, and what it decides.
//!
//! The mode only supplies defaults. Each feature with which roost acts on its own initiative has a
//! kind of policy, and a policy takes precedence in both modes:
//!
//! | feature | policy | decided by |
//! |---|---|---|
//! | removal protection | `removal` | the built-in policies, which strict mode does not have |
//! | liveness probes, and hiding dead instances | `liveness` | [`Tree::checks_liveness`] |
//! | the Curator view | `curator` | `Tree::has_curator_view` |
//! | the removal of empty folders | `folders` | [`Tree::removes_when_abandoned`] |
//!
//! A new registration can only replace one that is suspect or dead, so that follows from the first
//! two.
//!
//! The mode is not a znode, so that the tree of a new strict cluster is exactly ZooKeeper's.

use serde::{Deserialize, Serialize};

use super::Tree;
use super::apply::{OpClient, check_permitted};
use crate::policy::verdict::ExpiryDecision;
use crate::policy::{self, Kind, Mode};
use crate::registry::{Absence, Retention};
use crate::types::{
    ClusterMode, Code, Feature, FeatureLevel, Perms, Reply, Silence, ZnodePath, Zxid,
};

/// The replicated settings of the whole cluster. The defaults are those of a cluster that was
/// created before [`Feature::Modes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) mode: ClusterMode,
    /// Whether `/service/NAME/provider/HOST:PORT` is a layout. An upgrade does not enable it,
    /// because new services would appear in the lists of existing consumers.
    pub(super) has_textbook_layout: bool,
    /// See [`Feature::StrictCuratorView`]. An upgrade does not enable it, because ZooKeeper clients
    /// may rely on listing those directories. Snapshots store it in a record of its own.
    #[serde(skip)]
    pub(super) has_strict_curator_view: bool,
}

/// What a change of mode would do to the current state. Each field lists the paths that are
/// affected, which excludes those that a policy covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ModeImpact {
    /// The suspect instances that would expire.
    pub expiring: Vec<ZnodePath>,
    /// The dead instances that would be listed again.
    pub revived: Vec<ZnodePath>,
    /// The lists of instances that would gain or lose removal protection.
    pub protection: Vec<ZnodePath>,
    /// The lists of instances whose liveness probes would start or stop.
    pub liveness: Vec<ZnodePath>,
    /// The services that would gain or lose the Curator view.
    pub curator_view: Vec<ZnodePath>,
    /// The empty services and namespaces that the leader would start or stop removing.
    pub folders: Vec<ZnodePath>,
}

impl Tree {
    /// Returns the cluster's mode.
    pub fn mode(&self) -> ClusterMode {
        self.settings.mode
    }

    /// Returns the same state in `mode`.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_mode(mut self, mode: ClusterMode) -> Tree {
        self.settings.mode = mode;
        self.rebuild_policies();
        self
    }

    /// Returns whether the instances in the list at `list` get liveness probes, and are hidden when
    /// their ports refuse connections.
    pub fn checks_liveness(&self, list: &str) -> bool {
        self.is_enabled(Kind::Liveness, list, || !self.layouts().is_textbook_list(list))
    }

    /// Returns whether the leader removes the service or the namespace at `root` once it has been
    /// abandoned.
    pub fn removes_when_abandoned(&self, root: &ZnodePath) -> bool {
        self.is_enabled(Kind::Folders, root.as_str(), || true)
    }

    /// Returns whether the feature that policies of `kind` control is on at `path`. Without a
    /// policy, it is off in strict mode, and `by_default` decides in protective mode.
    fn is_enabled(&self, kind: Kind, path: &str, by_default: impl FnOnce() -> bool) -> bool {
        match self.policies().effective(kind, path) {
            Some((_, policy)) => policy.mode == Mode::Enforce,
            None => !self.mode().is_strict() && by_default(),
        }
    }

    /// Returns what would change if the cluster switched to `mode` now. `curator_by_default` is as
    /// in [`Tree::client_view`]. Takes O(services + dead and suspect instances).
    pub fn mode_impact(&self, mode: ClusterMode, curator_by_default: bool) -> ModeImpact {
        let mut after = self.clone();
        after.settings.mode = mode;
        after.rebuild_policies();

        let mut impact = ModeImpact::default();
        if mode == self.mode() {
            return impact;
        }

        for (_, session) in self.suspects_after("") {
            let has_responded = self.suspect(session).is_some_and(|suspect| suspect.answers);
            let silence = if has_responded { Silence::Answers } else { Silence::Silent };
            if !matches!(
                after.fate(session, silence, self.cluster_ms()),
                ExpiryDecision::Held { .. }
            ) {
                let instances = self.ephemerals(session).filter(|path| {
                    self.get(path.as_str()).is_some_and(|znode| self.is_provider(path, znode))
                });
                impact.expiring.extend(instances.cloned());
            }
        }

        for list in self.services().all_after(None).flat_map(|(_, _, lists)| lists.iter()) {
            let path = list.as_str();
            if !self.registry.has_providers(path) {
                continue;
            }
            if self.policies().removal(path).is_some() != after.policies().removal(path).is_some() {
                impact.protection.push(list.clone());
            }
            if self.checks_liveness(path) != after.checks_liveness(path) {
                impact.liveness.push(list.clone());
            }
        }

        impact.revived = after.unprobed_dead().into_iter().map(|(path, _)| path).collect();
        impact.curator_view = after.curator_view_changes(self, curator_by_default);

        let folders = self.empty_folders().into_iter().filter(|folder| {
            let root = &folder.root;
            folder.since_ms.is_some()
                && self.removes_when_abandoned(root) != after.removes_when_abandoned(root)
        });
        impact.folders = folders.map(|folder| folder.root).collect();
        impact
    }

    /// Fails with `NoAuth` if an access control list keeps the client from setting policies.
    pub(super) fn check_may_set_policies(&self, client: OpClient<'_>) -> Result<(), Code> {
        let guard = [policy::ROOT, "/roost", "/"].into_iter().find_map(|path| self.get(path));
        check_permitted(guard.ok_or(Code::NoNode)?, client, Perms::CREATE)
    }

    /// See [`Op::Initialize`](crate::types::Op::Initialize).
    pub(super) fn initialize(&mut self, level: FeatureLevel, mode: ClusterMode) {
        if !self.has(Feature::Modes) && level >= Feature::Modes.level() {
            self.settings = Settings {
                mode,
                has_textbook_layout: true,
                has_strict_curator_view: level >= Feature::StrictCuratorView.level(),
            };
            self.raise_level(level);
        }
    }

    /// See [`Op::SetMode`](crate::types::Op::SetMode).
    pub(super) fn set_mode(
        &mut self,
        client: OpClient<'_>,
        mode: ClusterMode,
    ) -> Result<Reply, Code> {
        // A mode has the effect of policies for all paths, so it needs the same permission.
        self.check_may_set_policies(client)?;
        if mode == self.mode() {
            return Ok(Reply::Checked);
        }

        let before = self.clone();
        self.settings.mode = mode;
        self.rebuild_policies();
        self.revive_unprobed();
        self.record_rule_change();

        // A client that is disconnected now compares `pzxid` to find out whether it has missed a
        // change to the children.
        for service in self.curator_view_changes(&before, true) {
            self.store.touch_children(service.as_str(), false);
            self.advance_list_revision(service.as_str());
        }
        Ok(Reply::Checked)
    }

    /// Lists dead instances again if the current transaction has changed a `liveness` policy so
    /// that they are no longer probed.
    pub(super) fn reconcile_liveness(&mut self) {
        let is_liveness_policy = |path: &ZnodePath| {
            policy::parse_path(path.as_str()).is_some_and(|(kind, _)| kind == Kind::Liveness)
        };

        if self.store.events().iter().any(|event| is_liveness_policy(&event.path))
            && self.has(Feature::Modes)
        {
            self.revive_unprobed();
        }
    }

    fn revive_unprobed(&mut self) {
        for (path, czxid) in self.unprobed_dead() {
            self.record_absence(&path, czxid, Absence::Back);
        }
    }

    /// Returns the instances that are hidden because of a liveness probe, although they are no
    /// longer probed.
    fn unprobed_dead(&self) -> Vec<(ZnodePath, Zxid)> {
        let is_unprobed = |(path, czxid): &(ZnodePath, Zxid)| {
            let finding = self.finding(path, *czxid);
            let is_refused =
                finding.is_some_and(|(finding, _)| finding.absence == Some(Absence::Refused));

            // An instance that outlives its session timeout may have missed that timeout by now, so
            // it has to prove with a heartbeat that it is alive.
            let data = self.get(path.as_str()).and_then(|znode| znode.bytes());
            let retention = data.and_then(|data| Retention::from_data(data, None));
            let needs_heartbeat = retention.is_some_and(|retention| retention.reports);

            is_refused
                && !needs_heartbeat
                && !self.checks_liveness(path.parent_str().unwrap_or_default())
        };
        self.gone().filter(is_unprobed).collect()
    }
}

#[cfg(test)]
mod tests;
