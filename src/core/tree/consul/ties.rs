//! Ends a Consul session in the transaction in which one of its health checks fails.
//!
//! A session's record lists its [ties](SessionTie). A tie breaks when its check becomes critical,
//! or when the check, its instance or its node is removed.

use serde::Deserialize;

use super::index::IndexedTie;
use crate::registry::{
    CONSUL_NODES, CatalogNode, CheckStatus, Health, HealthCheck, health_record_target,
};
use crate::tree::{Tree, Znode};
use crate::types::{Feature, SessionId, SessionTie, ZnodePath};

/// Returns the ties that are stored in the `record` of a session.
pub(in crate::tree) fn read_ties(record: &Znode) -> Vec<SessionTie> {
    #[derive(Deserialize)]
    struct StoredTies {
        ties: Vec<SessionTie>,
    }

    let stored = record.bytes().and_then(|data| serde_json::from_slice::<StoredTies>(data).ok());
    stored.map_or_else(Vec::new, |stored| stored.ties)
}

impl Tree {
    /// Returns the named node whose record is at `path`.
    pub fn catalog_node(&self, path: &ZnodePath) -> Option<CatalogNode> {
        serde_json::from_slice(self.get(path.as_str())?.bytes()?).ok()
    }

    /// Returns the ties of the Consul session whose record is at `path`.
    pub fn session_ties(&self, path: &ZnodePath) -> Vec<SessionTie> {
        self.get(path.as_str()).map_or_else(Vec::new, |record| read_ties(record))
    }

    /// Returns whether the target of `tie` exists, and its check exists and is not critical.
    pub fn is_tie_intact(&self, tie: &SessionTie) -> bool {
        let Some(id) = &tie.check else { return self.get(tie.target.as_str()).is_some() };
        let is_working =
            |check: &HealthCheck| check.id == *id && check.status != CheckStatus::Critical;

        if tie.target.parent_str() == Some(CONSUL_NODES) {
            let node = self.catalog_node(&tie.target);
            return node.is_some_and(|node| node.checks.iter().any(is_working));
        }

        let Some(znode) = self.get(tie.target.as_str()) else { return false };
        let Some((_, service, _)) = self.checked(&tie.target) else { return false };
        let (health, _) = self.health(&tie.target, znode.czxid);

        // An instance without checks of its own has one that reflects the registry's probes.
        if service.checks.is_empty() {
            return id.strip_prefix("service:") == Some(&service.id) && health < Health::Unhealthy;
        }

        match service.checks.iter().find(|check| is_working(check)) {
            // The TTL of a suspect instance has already run out. A TTL that is shared or belongs to
            // a failing instance is not tracked, so the session could outlive its application.
            Some(check) if check.ttl_ms.is_some() => {
                let ttl_checks = service.checks.iter().filter(|check| check.ttl_ms.is_some());
                health.is_healthy() && !service.is_failing() && ttl_checks.count() == 1
            }
            Some(_) => health != Health::Gone,
            None => false,
        }
    }

    /// Returns whether a Consul session is tied to the instance that `session` keeps registered.
    pub(in crate::tree) fn has_tied_instance(&self, session: SessionId) -> bool {
        let instance = self.ephemerals(session).next();
        self.has(Feature::ConsulCatalog)
            && instance.is_some_and(|path| self.sessions_tied_to(path).next().is_some())
    }

    /// Closes the sessions whose ties the current transaction has broken.
    pub(in crate::tree) fn reconcile_session_ties(&mut self) {
        if self.consul.ties.is_empty() || !self.has(Feature::ConsulCatalog) {
            return;
        }

        // Iterate by index, because closing a session appends more events.
        for index in 0..self.store.events().len() {
            let path = &self.store.events()[index].path;
            let target = health_record_target(path.as_str()).unwrap_or_else(|| path.clone());

            let is_broken = |tie: &SessionTie| tie.target == target && !self.is_tie_intact(tie);
            let leases: Vec<SessionId> = self
                .sessions_tied_to(&target)
                .filter(|record| self.session_ties(record).iter().any(is_broken))
                .filter_map(|record| self.consul_lease(record.name()))
                .collect();

            for lease in leases {
                // This fails only if the lease has already been closed.
                let _ = self.close_session(lease, None);
            }
        }
    }

    /// Iterates over the records of the sessions that are tied to `target`.
    fn sessions_tied_to<'a>(
        &'a self,
        target: &'a ZnodePath,
    ) -> impl Iterator<Item = &'a ZnodePath> {
        let first = IndexedTie { target: target.clone(), record: ZnodePath::root() };
        let ties = self.consul.ties.range(first..);
        ties.take_while(move |tie| tie.target == *target).map(|tie| &tie.record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Kind, kind_path};
    use crate::registry::{CheckedService, Instance};
    use crate::tree::ExpiryDecision;
    use crate::tree::testing::{
        PASSWORD, apply, apply_op, open_test_session, path, put, via_snapshot,
    };
    use crate::types::{Code, Op, Silence};

    const INSTANCE: &str = "/services/web/providers/web@h";

    /// Returns a tree with an instance that has the checks `ttl` and `tcp`, and its session.
    fn with_instance() -> (Tree, SessionId) {
        let passing = HealthCheck { status: CheckStatus::Passing, ..HealthCheck::default() };
        let checks = vec![
            HealthCheck { id: "ttl".into(), ttl_ms: Some(1_000), ..passing.clone() },
            HealthCheck { id: "tcp".into(), probe: Some("tcp://10.0.0.7:80".into()), ..passing },
        ];
        let mut instance = Instance::new("roost", "10.0.0.7", 80).unwrap();
        CheckedService { checks, ..CheckedService::default() }.store(&mut instance.metadata);

        let mut tree = Tree::new().with_all_features();
        let session = open_test_session(&mut tree);
        put(&mut tree, session, INSTANCE, &serde_json::to_string(&instance).unwrap());
        (tree, session)
    }

    /// Opens a session that is tied to `check`, and named after it.
    fn open(tree: &mut Tree, check: &str) -> Result<(), Code> {
        let op = Op::OpenTiedConsulSession {
            id: check.to_owned(),
            settings: Box::default(),
            ties: Box::new([SessionTie { target: path(INSTANCE), check: Some(check.to_owned()) }]),
            timeout_ms: 1_000,
            password: PASSWORD,
        };
        apply_op(tree, SessionId::NONE, op).map(drop).map_err(|failure| failure.code)
    }

    #[test]
    fn session_ends_in_the_transaction_that_fails_its_check() {
        let (mut tree, session) = with_instance();
        open(&mut tree, "ttl").unwrap();
        open(&mut tree, "tcp").unwrap();

        let report = |id, status| {
            let change = |service: &mut CheckedService| service.report(id, (status, ""), 0);
            tree.change_checks(&path(INSTANCE), change).unwrap().1.unwrap()
        };
        let add_ttl = |service: &mut CheckedService| {
            service.add(HealthCheck { id: "more".into(), ..service.checks[0].clone() }, 0)
        };
        let second_ttl = tree.change_checks(&path(INSTANCE), add_ttl).unwrap().1.unwrap();
        let why = Silence::Silent;

        for (op, expected) in [
            (report("ttl", CheckStatus::Warning), [true, true]),
            (report("ttl", CheckStatus::Critical), [false, true]),
            (report("tcp", CheckStatus::Critical), [false, false]),
            (second_ttl, [false, true]),
            (Op::Expire { session, unless_moved_from: None, why, term: None }, [false, false]),
            (Op::CloseSession { session, unless_moved_from: None }, [false, false]),
        ] {
            for mut tree in [tree.clone(), via_snapshot(&tree)] {
                apply(&mut tree, SessionId::NONE, op.clone());

                let alive = ["ttl", "tcp"].map(|id| tree.consul_session(id).is_some());
                assert_eq!(alive, expected, "{op:?}");
                assert_eq!(tree.consul.ties, via_snapshot(&tree).consul.ties);
            }
        }
    }

    #[test]
    fn session_needs_the_feature_and_a_working_check() {
        let (mut tree, _) = with_instance();
        assert_eq!(open(&mut tree, "other"), Err(Code::BadVersion));

        tree.level = Feature::ConsulCatalog.level() - 1;
        assert_eq!(open(&mut tree, "ttl"), Err(Code::Unimplemented));
    }

    #[test]
    fn removal_protection_does_not_delay_a_tied_check() {
        let (mut tree, session) = with_instance();
        let policy = format!("{}/web", kind_path(Kind::Removal));
        put(&mut tree, SessionId::NONE, &policy, r#"{"pattern":"/services/**"}"#);
        assert!(matches!(tree.fate(session, Silence::Answers, 0), ExpiryDecision::Held { .. }));

        open(&mut tree, "ttl").unwrap();
        assert_eq!(tree.fate(session, Silence::Answers, 0), ExpiryDecision::Fails);
    }
}
