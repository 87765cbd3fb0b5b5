//! What programs have registered, and what operators say about it.
//!
//! Overrides and drains change the data of a registration, so that consumers of every framework see them. The note about these changes
//! ([`Effect::Patched`]) has the program's own values. A program that registers again, or whose checks have a new result, changes only
//! its own values.
//!
//! The registrations of etcd's clients have no status, and these clients compare what they have written. So their data stay, and only the note
//! has the other values: see [`Tree::hides_key`].

use serde_json::{Value, json};

use super::Tree;
use crate::registry::{self, CheckedService, Effective, Health, Instance, List, effective};
use crate::traffic::{BACKUP, EFFECTS, Effect, LastBackup, Patched, put_at};
use crate::types::{Data, Feature, Op, SessionId, ZnodePath};

impl Tree {
    /// Returns the record of the last backup of the cluster; `None` if none was recorded.
    pub fn last_backup(&self) -> Option<LastBackup> {
        LastBackup::read(self.get(BACKUP)?.data()?)
    }

    /// Returns what overrides and drains have changed in the data of a registration.
    pub fn patched(&self, path: &ZnodePath) -> Patched {
        self.patched_by(path).map(|(_, patched)| patched).unwrap_or_default()
    }

    /// Returns whether overrides or drains have changed anything.
    pub(super) fn has_effects(&self) -> bool {
        self.get(EFFECTS).is_some_and(|notes| notes.num_children() > 0)
    }

    pub(super) fn patched_by(&self, path: &ZnodePath) -> Option<(ZnodePath, Patched)> {
        if !self.has_effects() {
            return None;
        }
        let note = Effect::note_of(path).ok()?;
        match Effect::read(self.get(note.as_str())?.data()?)? {
            Effect::Patched(patched) => Some((note, patched)),
            Effect::Made { .. } => None,
        }
    }

    /// Returns the data of a registration as its program has written them, or for a client of etcd, as roost's own layout has them. `None` if they
    /// are not JSON, or no registration.
    pub fn registered(&self, path: &ZnodePath) -> Option<Value> {
        if path.key().is_some() {
            let (list, _) = self.layouts().entry_at(path)?;
            let own = registry::instance(&list, path.name(), self.get(path.as_str())?.bytes());
            return serde_json::to_value(own.ok()?).ok();
        }
        let mut json: Value = serde_json::from_slice(self.get(path.as_str())?.data()?).ok()?;
        self.patched(path).restore(&mut json);
        Some(json)
    }

    /// Returns the session of the registration at a path if it has no other znode. Otherwise a client that may change the metadata of a
    /// registration could end or prolong everything else in its session.
    pub fn own_session(&self, path: &str) -> Option<SessionId> {
        let owner = self.get(path)?.ephemeral_owner()?;
        self.session(owner).is_some_and(|it| it.num_ephemerals() == 1).then_some(owner)
    }

    /// Returns an instance in a list as clients see it. Error: why its data describe none.
    pub fn instance(
        &self,
        list: &List<'_>,
        path: &ZnodePath,
        data: Option<&[u8]>,
        health: Health,
    ) -> Result<Effective, String> {
        let mut registered = registry::instance(list, path.name(), data)?;
        let Patched { shown, before, .. } = self.patched(path);
        if path.key().is_some() && !shown.is_empty() {
            let mut json = json!(registered);
            shown.into_iter().for_each(|(pointer, value)| put_at(&mut json, &pointer, value));
            let shown = serde_json::from_value(json).map_err(|err| err.to_string())?;
            let Instance { weight, status, metadata, .. } = shown;
            registered = Instance { weight, status, metadata, ..registered };
        }
        Ok(effective(path.name(), registered, &before, health))
    }

    /// Returns the data of a registration with checks as its program has written them, the checks, and the status that the program says.
    /// `None` if it has no checks.
    pub fn checked(&self, path: &ZnodePath) -> Option<(Value, CheckedService, &'static str)> {
        if !CheckedService::may_be_at(path.name()) {
            return None;
        }
        let own = self.registered(path)?;
        let (checked, status) = CheckedService::in_own(path.name(), &own)?;
        Some((own, checked, status))
    }

    /// Changes the checks of a registration. Returns them, and the op for it, unless nothing changes. `None` if it has no checks.
    pub fn change_checks(
        &self,
        path: &ZnodePath,
        change: impl FnOnce(&mut CheckedService),
    ) -> Option<(CheckedService, Option<Op>)> {
        let (own, mut checked, status) = self.checked(path)?;
        change(&mut checked);
        let mut new = own.clone();
        checked.replace_in(&mut new, self.stored_status(&checked, status))?;
        if new == own {
            return Some((checked, None));
        }
        let (data, noting) = self.with_patches(path, &Data::new(new.to_string().as_bytes()));
        let version = Some(self.get(path.as_str())?.stat().version);
        let write = Op::SetData { path: path.clone(), data: Some(data), version };
        Some((checked, Some(Op::Multi(noting.into_iter().chain([write]).collect()))))
    }

    /// Returns the status to store for an instance with these checks, whose program says this one.
    pub fn stored_status<'a>(&self, checked: &CheckedService, own: &'a str) -> &'a str {
        if self.has(Feature::StatusOfProgram) { own } else { checked.status(own) }
    }

    /// Returns the data that show a registration with these new data of its program, and what operators have changed. The second value is
    /// the op that notes the new values of the program, if they are not shown.
    ///
    /// From [`Feature::OverridesInWrites`] on, the tree does this itself, and the data stay as they
    /// are.
    pub fn with_patches(&self, path: &ZnodePath, own: &Data) -> (Data, Option<Op>) {
        let patched = self.patched_by(path).filter(|_| !self.has(Feature::OverridesInWrites));
        let (Some((note, mut patched)), Ok(mut json)) =
            (patched, serde_json::from_slice::<Value>(own))
        else {
            return (own.clone(), None);
        };
        let mut is_known = true;
        for (pointer, value) in &patched.shown {
            let own = json.pointer(pointer).cloned().unwrap_or_default();
            is_known &= patched.before.insert(pointer.clone(), own.clone()) == Some(own);
            put_at(&mut json, pointer, value.clone());
        }
        let noting = (!is_known).then(|| {
            let version = self.get(note.as_str()).map(|note| note.stat().version);
            let data = Some(Data::new(&Effect::Patched(patched).to_data()));
            Op::SetData { path: note, data, version }
        });
        (Data::new(json.to_string().as_bytes()), noting)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Znode;
    use super::super::testing::{create, done, opened};
    use super::*;
    use crate::registry::{CheckStatus, HealthCheck, LayoutKind};
    use crate::types::{CreateMode, SessionId};

    const INSTANCE: &str = "/services/web/providers/a@h";

    /// Returns the stored status of an instance after its check has failed, and the status that clients see.
    fn failed(level: u32) -> [String; 2] {
        let mut tree = Tree { level, ..Tree::new().with_all_features() };
        let session = opened(&mut tree);
        let check = HealthCheck { id: "c".to_owned(), ttl_ms: Some(9), ..HealthCheck::default() };
        let mut checked = CheckedService { checks: vec![check], ..CheckedService::default() };
        checked.report("c", (CheckStatus::Passing, ""), 1);
        let mut data = json!({"host": "10.0.0.7", "port": 80, "metadata": {}});
        checked.replace_in(&mut data, "up").unwrap();
        for path in ["/services", "/services/web", "/services/web/providers"] {
            done(&mut tree, SessionId::NONE, create(path, "", CreateMode::Persistent)).unwrap();
        }
        let op = create(INSTANCE, &data.to_string(), CreateMode::Ephemeral);
        done(&mut tree, session, op).unwrap();
        let path = ZnodePath::parse(INSTANCE).unwrap();
        let fail = |checked: &mut CheckedService| {
            checked.report("c", (CheckStatus::Critical, "disk"), 2);
        };
        let (_, op) = tree.change_checks(&path, fail).unwrap();
        done(&mut tree, session, op.expect("it changes")).unwrap();
        assert!(tree.change_checks(&path, fail).unwrap().1.is_none(), "nothing changes");
        let (list, _) = tree.layouts().entry_at(&path).unwrap();
        assert_eq!(list.layout, LayoutKind::Roost);
        let bytes = tree.get(INSTANCE).unwrap().bytes();
        let shown = tree.instance(&list, &path, bytes, Health::Healthy).unwrap().instance.status;
        [tree.registered(&path).unwrap()["status"].as_str().unwrap().to_owned(), shown]
    }

    #[test]
    fn what_checks_say_is_stored_only_for_nodes_that_read_it_there() {
        let level = Feature::StatusOfProgram.level();
        assert_eq!(failed(level - 1), ["out_of_service"; 2]);
        assert_eq!(failed(level), ["up", "out_of_service"]);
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
            let znode = Znode { data, ..Znode::default() };
            tree.link(&ZnodePath::parse(path).unwrap(), znode, true);
        }
        assert_eq!(tree.last_backup(), Some(record));
        let tree = tree.restored(0, || [0; 16]);
        assert_eq!(tree.last_backup(), None);
        assert!(tree.get(BACKUP).is_none() && tree.get("/roost/other").is_some());
        assert_eq!(tree.digest(), tree.recomputed_digest());
    }
}
