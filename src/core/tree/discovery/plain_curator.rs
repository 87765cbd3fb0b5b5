//! Lets drains and overrides reach Curator's service discovery, if no framework is on top of it.
//!
//! Such a registration has no status or weight, so an override sets its field `enabled`. That alone
//! is not enough: only a `ServiceProvider` looks at the field, and versions that predate it fail to
//! parse the instance. A disabled instance is therefore also hidden from its list, like a
//! [textbook provider](super::textbook).
//!
//! Its owner keeps reading the data that it wrote. A provider often reads its instance and writes
//! it back, and the operator's `enabled` would then become its own.

use serde_json::Value;

use crate::policy::Overrides;
use crate::registry::{EntryFormat, LayoutKind};
use crate::system::OverridePatch;
use crate::tree::Tree;
use crate::types::{Data, Feature, ZnodePath};

impl Tree {
    /// Returns whether overrides reach the registration `json` at `path` through `enabled`.
    pub(crate) fn is_plain_curator(&self, path: &str, json: &Value) -> bool {
        if !self.has(Feature::CuratorDrains) || !json["address"].is_string() {
            return false;
        }

        // Applications choose their own base path, which no layout may describe.
        let Some((parent, name)) = path.rsplit_once('/') else { return false };
        let is_curator = match self.layouts().list_at(parent).map(|list| list.layout) {
            Some(LayoutKind::Custom(custom)) => matches!(custom.reading, EntryFormat::Curator),
            Some(layout) => matches!(layout, LayoutKind::Curator),
            None => json["name"].is_string() && json["id"].as_str() == Some(name),
        };

        // Dubbo-go writes no payload class, and is steered by Dubbo's rules.
        let metadata = json["payload"]["metadata"].as_object();
        let is_dubbo = metadata.is_some_and(|it| it.keys().any(|key| key.starts_with("dubbo.")));
        is_curator && !is_dubbo && Overrides::draining().patch_for(json).is_none()
    }

    /// Returns the data that the plain Curator instance at `path` has registered, if an operator
    /// has changed it.
    pub(super) fn own_curator_data(&self, path: &str) -> Option<Data> {
        if !self.has_effects() {
            return None;
        }

        let path = ZnodePath::parse(path).ok()?;
        self.patched(&path).shown.get(OverridePatch::ENABLED)?;
        Some(self.registered_for_editing(&path)?.to_data())
    }

    /// Returns whether a drain or an override has disabled a plain Curator instance at `path`.
    pub(super) fn is_disabled_curator(&self, path: &ZnodePath) -> bool {
        self.has(Feature::CuratorDrains)
            && self.patched(path).shown.get(OverridePatch::ENABLED) == Some(&Value::Bool(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overrides::{plan, preview};
    use crate::policy::{Kind, policy_path};
    use crate::tree::testing::{apply, open_test_session, path, put, via_snapshot};
    use crate::types::{Op, SessionId};

    const OWN: &str = r#"{"name":"web","id":"a","address":"10.0.0.7","port":80,"payload":null}"#;
    const OUT: &str = r#""status":"out_of_service""#;

    fn with_instance(level: u32, at: &str) -> (Tree, SessionId) {
        let mut tree = Tree { level, ..Tree::new() };
        tree.update_for_level();
        let session = open_test_session(&mut tree);
        put(&mut tree, session, at, OWN);
        (tree, session)
    }

    fn set_override(tree: &mut Tree, name: &str, terms: &str) {
        let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"/*/web/*",{terms}}}"#);
        put(tree, SessionId::NONE, &policy_path(Kind::Overrides, name), &json);
        settle(tree);
    }

    fn settle(tree: &mut Tree) {
        for op in plan(tree) {
            apply(tree, SessionId::NONE, op);
        }
        assert_eq!(preview(tree), []);
    }

    /// Returns the stored `enabled`, and the number of instances that a consumer finds.
    fn observe(tree: &Tree, at: &str) -> (Option<bool>, u32) {
        let json: Value = serde_json::from_slice(tree.get(at).unwrap().bytes().unwrap()).unwrap();
        let list = tree.client_view(path(at).parent_str().unwrap(), &[], true).unwrap();
        (json["enabled"].as_bool(), list.stat().num_children)
    }

    #[test]
    fn an_instance_is_disabled_and_hidden_while_an_override_stops_its_traffic() {
        for at in ["/services/web/a", "/discovery/web/a"] {
            let (mut tree, session) = with_instance(Feature::CuratorDrains.level(), at);
            set_override(&mut tree, "o", OUT);
            assert_eq!(observe(&tree, at), (Some(false), 0), "{at}");
            assert!(tree.session_view(at, session, &[], true).is_ok());
            assert_eq!(observe(&via_snapshot(&tree), at), (Some(false), 0), "{at}");

            // The provider restarts before the leader has removed the effect record.
            apply(&mut tree, session, Op::Delete { path: path(at), version: None });
            put(&mut tree, session, at, OWN);
            assert_eq!(observe(&tree, at), (Some(false), 0), "{at}");

            let policy = path(&policy_path(Kind::Overrides, "o"));
            apply(&mut tree, SessionId::NONE, Op::Delete { path: policy, version: None });
            settle(&mut tree);
            assert_eq!(observe(&tree, at), (None, 1), "{at}");
            assert_eq!(tree.get(at).unwrap().bytes(), Some(OWN.as_bytes()));
        }
    }

    #[test]
    fn the_status_and_the_weight_each_follow_their_own_precedence() {
        let at = "/services/web/a";
        for (lower, higher, expected) in [
            (OUT, r#""status":"up""#, (None, 1)),
            (OUT, r#""weight":5"#, (Some(false), 0)),
            (r#""weight":0"#, r#""weight":5"#, (None, 1)),
            (r#""weight":0"#, r#""status":"up""#, (Some(false), 0)),
        ] {
            let (mut tree, _) = with_instance(Feature::CuratorDrains.level(), at);
            set_override(&mut tree, "1", lower);
            set_override(&mut tree, "2", higher);
            assert_eq!(observe(&tree, at), expected, "{lower} {higher}");
        }
    }

    #[test]
    fn earlier_levels_leave_the_instance_alone() {
        let at = "/services/web/a";
        let (mut tree, _) = with_instance(Feature::CuratorDrains.level() - 1, at);
        set_override(&mut tree, "o", OUT);

        apply(&mut tree, SessionId::NONE, Op::ApplyOverrides { path: path(at) });
        assert_eq!(observe(&tree, at), (None, 1));
    }

    #[test]
    fn a_provider_that_writes_back_what_it_has_read_does_not_disable_itself() {
        let at = "/services/web/a";
        let (mut tree, session) = with_instance(Feature::CuratorDrains.level(), at);
        set_override(&mut tree, "o", OUT);

        let (data, stat) = tree.session_view(at, session, &[], true).unwrap().read();
        apply(
            &mut tree,
            session,
            Op::SetData { path: path(at), data, version: Some(stat.version) },
        );
        assert_eq!(observe(&tree, at), (Some(false), 0));

        let policy = path(&policy_path(Kind::Overrides, "o"));
        apply(&mut tree, SessionId::NONE, Op::Delete { path: policy, version: None });
        settle(&mut tree);
        assert_eq!(observe(&tree, at), (None, 1));
    }
}
