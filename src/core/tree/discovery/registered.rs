//! Reads registrations both as their providers wrote them and as operators have overridden them.
//!
//! Overrides and drains modify the data of a registration, so that consumers of every framework see
//! them. The effect record ([`Effect::Patched`]) keeps the provider's own values. When a provider
//! registers again or one of its checks has a new result, only its own values change.
//!
//! etcd registrations have no status, and etcd clients compare the stored value with what they
//! wrote. Their data is therefore left as it is, and only the effect record holds the operator's
//! values. See [`Tree::hides_key`].

use serde_json::{Value, json};

use crate::registry::{
    self, CheckedService, EffectiveInstance, Health, Instance, LayoutKind, List, Protocol,
    effective,
};
use crate::system::{
    BACKUP, EFFECTS, Effect, EffectRecord, InstanceJson, LINKS, LastBackup, Patched, set_at_pointer,
};
use crate::tree::{Tree, legacy};
use crate::types::{Data, Feature, Op, SessionId, ZnodePath, Zxid};

impl Tree {
    /// Returns the record of the cluster's last backup, if there is one.
    pub fn last_backup(&self) -> Option<LastBackup> {
        LastBackup::read(self.get(BACKUP)?.data()?)
    }

    /// Returns the changes that overrides and drains have made to the registration at `path`.
    pub fn patched(&self, path: &ZnodePath) -> Patched {
        self.effect_record(path).map(|record| record.patched).unwrap_or_default()
    }

    /// Returns the zxid of the last change that can alter how a service looks without advancing the
    /// revision of its lists: a change to permissions, to an effect record or to a site's link.
    /// Loading a snapshot counts as such a change, so the result is only meaningful on this node.
    pub fn last_indirect_change(&self) -> Zxid {
        self.registry.last_indirect_change.max(self.last_permission_change())
    }

    /// Keeps [`Tree::last_indirect_change`] up to date after the znode at `path` has changed.
    pub(in crate::tree) fn record_indirect_change(&mut self, path: &ZnodePath) {
        if path.as_str().starts_with(EFFECTS) || path.as_str().starts_with(LINKS) {
            self.registry.last_indirect_change = self.zxid();
        }
    }

    /// Returns whether any effect records exist.
    pub(in crate::tree) fn has_effects(&self) -> bool {
        self.registry.record_counts.effects > 0
    }

    /// Returns the effect record for the registration at `path`, if an override or a drain has
    /// changed it.
    pub(crate) fn effect_record(&self, path: &ZnodePath) -> Option<EffectRecord> {
        if !self.has_effects() {
            return None;
        }

        let record = Effect::record_path(path).ok()?;
        let data = self.get(record.as_str())?.data()?;
        match Effect::read(data)? {
            Effect::Patched(patched) => Some(EffectRecord { patched, data: data.clone() }),
            Effect::Made { .. } => None,
        }
    }

    /// Parses a registration so that it can be edited under the rules of the active feature level.
    pub(crate) fn parse_for_editing(&self, data: &[u8]) -> Option<InstanceJson> {
        if !self.has(Feature::VerbatimJson) {
            return legacy::parse_for_editing(data);
        }
        InstanceJson::verbatim(data)
    }

    /// Like [`Tree::registered`], for a registration that is going to be stored again.
    pub(crate) fn registered_for_editing(&self, path: &ZnodePath) -> Option<InstanceJson> {
        if self.keeps_own_data(path) {
            return self.translated(path).map(InstanceJson::from_value);
        }

        let mut json = self.parse_for_editing(self.get(path.as_str())?.data()?)?;
        if let Some(record) = self.effect_record(path) {
            json.restore(&record);
        }
        Some(json)
    }

    /// Returns the registration at `path` as its provider wrote it. An etcd registration is
    /// translated to roost's native layout. Returns `None` if the znode is not a registration or
    /// its data is not JSON.
    pub fn registered(&self, path: &ZnodePath) -> Option<Value> {
        if path.key().is_some() {
            return self.translated(path);
        }

        let mut json: Value = serde_json::from_slice(self.get(path.as_str())?.data()?).ok()?;
        self.patched(path).restore(&mut json);
        Some(json)
    }

    /// Returns the instance at `path` as JSON in roost's native layout, whatever its own format.
    pub(crate) fn translated(&self, path: &ZnodePath) -> Option<Value> {
        let (list, _) = self.layouts().entry_at(path)?;
        let data = self.get(path.as_str())?.bytes();
        let own = self.layouts().parse_instance(&list, path.name(), data);
        serde_json::to_value(own.ok()?).ok()
    }

    /// Returns the session that owns the registration at `path`, provided that it owns no other
    /// znode. Without that condition, a client that may change the registration's metadata could
    /// end or prolong everything else in the session.
    pub fn own_session(&self, path: &str) -> Option<SessionId> {
        let owner = self.get(path)?.ephemeral_owner()?;
        self.session(owner).is_some_and(|session| session.num_ephemerals() == 1).then_some(owner)
    }

    /// Returns whether roost keeps `session` on behalf of a Consul, Eureka or Nacos instance, whose
    /// client knows nothing about it.
    pub fn is_managed_session(&self, session: SessionId) -> bool {
        let is_managed = |path: &ZnodePath| {
            self.own_session(path.as_str())?;
            let instance: Instance =
                serde_json::from_slice(self.get(path.as_str())?.bytes()?).ok()?;
            Some(Protocol::detect(path.name(), &instance.metadata) != Protocol::Roost)
        };
        self.ephemerals(session).next().and_then(is_managed).unwrap_or(false)
    }

    /// Returns an instance of `list` as clients see it. Fails if `data` does not describe an
    /// instance.
    pub fn effective_instance(
        &self,
        list: &List<'_>,
        path: &ZnodePath,
        data: Option<&[u8]>,
        health: Health,
    ) -> Result<EffectiveInstance, registry::EntryError> {
        let registered = self.layouts().parse_instance(list, path.name(), data)?;
        self.with_overrides(path, registered, health)
    }

    /// Like [`Tree::effective_instance`], for a Consul instance that has no port. Nobody can call
    /// such an instance, so it is not a valid entry for other protocols.
    pub fn effective_instance_without_port(
        &self,
        list: &List<'_>,
        path: &ZnodePath,
        data: Option<&[u8]>,
        health: Health,
    ) -> Option<EffectiveInstance> {
        if list.layout != LayoutKind::Roost {
            return None;
        }
        self.with_overrides(path, Instance::parse_without_port(data)?, health).ok()
    }

    fn with_overrides(
        &self,
        path: &ZnodePath,
        mut registered: Instance,
        health: Health,
    ) -> Result<EffectiveInstance, registry::EntryError> {
        let Patched { shown, before, .. } = self.patched(path);

        // If the stored data does not contain the operator's values, apply them here.
        if !shown.is_empty() && self.keeps_own_data(path) {
            let mut json = json!(registered);
            for (pointer, value) in shown {
                set_at_pointer(&mut json, &pointer, value);
            }
            let shown = serde_json::from_value(json)
                .map_err(|err| registry::EntryError::InvalidOverride(err.to_string()))?;
            let Instance { weight, status, metadata, .. } = shown;
            registered = Instance { weight, status, metadata, ..registered };
        }

        Ok(effective(path.name(), registered, &before, health))
    }

    /// For a registration with health checks, returns the registration as its provider wrote it,
    /// the checks, and the status that the provider reports. Returns `None` if it has no checks.
    pub fn checked(&self, path: &ZnodePath) -> Option<(Value, CheckedService, &'static str)> {
        if !CheckedService::is_candidate_name(path.name()) {
            return None;
        }

        let own = self.registered(path)?;
        let (checked, status) = CheckedService::from_registered_json(path.name(), &own)?;
        Some((own, checked, status))
    }

    /// Applies `change` to the health checks of a registration. Returns the new checks and the op
    /// that stores them, which is `None` if nothing changed. Returns `None` if the registration has
    /// no checks.
    pub fn change_checks(
        &self,
        path: &ZnodePath,
        change: impl FnOnce(&mut CheckedService),
    ) -> Option<(CheckedService, Option<Op>)> {
        let (own, mut checked, status) = self.checked(path)?;
        change(&mut checked);

        let mut updated = own.clone();
        checked.replace_in(&mut updated, self.stored_status(&checked, status))?;
        if updated == own {
            return Some((checked, None));
        }

        Some((checked, Some(self.update_registered_op(path, &updated)?)))
    }

    /// Returns the op that replaces the values that the provider at `path` has registered, and
    /// keeps those of operators. The op fails if the registration is modified in the meantime.
    pub fn update_registered_op(&self, path: &ZnodePath, updated: &Value) -> Option<Op> {
        let (data, record_op) = self.with_patches(path, &Data::new(updated.to_string().as_bytes()));
        let version = Some(self.get(path.as_str())?.stat().version);
        let write = Op::SetData { path: path.clone(), data: Some(data), version };
        Some(Op::Multi(record_op.into_iter().chain([write]).collect()))
    }

    /// Returns the status to store for an instance that has the checks `checked` and whose provider
    /// reports the status `own`.
    pub fn stored_status<'a>(&self, checked: &CheckedService, own: &'a str) -> &'a str {
        if self.has(Feature::StatusOfProgram) { own } else { checked.status(own) }
    }

    /// Applies the operator's values to `own`, the new data that a provider has written. Returns
    /// the data to store, and an op that saves the provider's overridden values in the effect
    /// record if they have changed.
    ///
    /// With [`Feature::OverridesInWrites`], the tree does this itself, so `own` is returned
    /// unchanged.
    pub fn with_patches(&self, path: &ZnodePath, own: &Data) -> (Data, Option<Op>) {
        legacy::apply_recorded_patch(self, path, own).unwrap_or_else(|| (own.clone(), None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{CheckStatus, HealthCheck, LayoutKind};
    use crate::tree::Lifetime;
    use crate::tree::testing::{apply_op, create, open_test_session};
    use crate::types::{CreateMode, SessionId};

    const INSTANCE: &str = "/services/web/providers/a@h";

    /// Fails the check of an instance at feature `level`. Returns the stored status and the status
    /// that clients see.
    fn statuses_after_failed_check(level: u32) -> [String; 2] {
        let mut tree = Tree { level, ..Tree::new().with_all_features() };
        let session = open_test_session(&mut tree);

        let check = HealthCheck { id: "c".to_owned(), ttl_ms: Some(9), ..HealthCheck::default() };
        let mut checked = CheckedService { checks: vec![check], ..CheckedService::default() };
        checked.report("c", (CheckStatus::Passing, ""), 1);
        let mut data = json!({"host": "10.0.0.7", "port": 80, "metadata": {}});
        checked.replace_in(&mut data, "up").unwrap();

        for path in ["/services", "/services/web", "/services/web/providers"] {
            apply_op(&mut tree, SessionId::NONE, create(path, "", CreateMode::Persistent)).unwrap();
        }
        let op = create(INSTANCE, &data.to_string(), CreateMode::Ephemeral);
        apply_op(&mut tree, session, op).unwrap();

        let path = ZnodePath::parse(INSTANCE).unwrap();
        let fail = |checked: &mut CheckedService| {
            checked.report("c", (CheckStatus::Critical, "disk"), 2);
        };
        let (_, op) = tree.change_checks(&path, fail).unwrap();
        apply_op(&mut tree, session, op.expect("the change produces an op")).unwrap();
        assert!(tree.change_checks(&path, fail).unwrap().1.is_none(), "nothing changes");

        let (list, _) = tree.layouts().entry_at(&path).unwrap();
        assert_eq!(list.layout, LayoutKind::Roost);
        let bytes = tree.get(INSTANCE).unwrap().bytes();
        let shown =
            tree.effective_instance(&list, &path, bytes, Health::Healthy).unwrap().instance.status;
        [tree.registered(&path).unwrap()["status"].as_str().unwrap().to_owned(), shown]
    }

    #[test]
    fn check_results_are_stored_in_the_status_only_at_older_levels() {
        let level = Feature::StatusOfProgram.level();
        assert_eq!(statuses_after_failed_check(level - 1), ["out_of_service"; 2]);
        assert_eq!(statuses_after_failed_check(level), ["up", "out_of_service"]);
    }

    #[test]
    fn a_restored_cluster_has_no_backup_yet() {
        let mut tree = Tree::new();
        let record = LastBackup { at_ms: 1, zxid: 7, plain: true };
        for (path, data) in [
            ("/roost", Vec::new()),
            (BACKUP, record.to_data()),
            ("/roost/backup/child", Vec::new()),
            ("/roost/other", Vec::new()),
        ] {
            let data = Some(Data::new(&data));
            tree.create_znode(
                &ZnodePath::parse(path).unwrap(),
                data,
                Vec::new(),
                Lifetime::Persistent,
            );
        }
        assert_eq!(tree.last_backup(), Some(record));

        let tree = tree.restored(0, || [0; 16]);
        assert_eq!(tree.last_backup(), None);
        assert!(tree.get(BACKUP).is_none() && tree.get("/roost/other").is_some());
        assert_eq!(tree.digest(), tree.recomputed_digest());
    }
}
