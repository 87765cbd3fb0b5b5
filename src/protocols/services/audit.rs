//! Selects the entries of the audit log that concern a reader.

use roost_cluster::node::AuditLine;
use roost_core::access::{Right, is_access_path};
use roost_core::policy::{self, Kind, Pattern};
use roost_core::system::is_automatic_record;
use roost_core::tree::Tree;
use roost_core::types::{AclId, ZnodePath, Zxid};

/// Returns whether an entry records a person's request, or the expiry of a change after the TTL
/// that they chose.
pub(crate) fn is_by_people(line: &AuditLine) -> bool {
    // A drain also writes an effect record on behalf of the client. Such system znodes do not
    // count.
    !is_automatic_record(&line.path)
        && !line.is_provider_action()
        && !line.is_login_token()
        && !line.is_bulk()
        && (line.op == "expire" || line.who.iter().any(|who| who != "super"))
}

/// Returns whether a client may learn the path of `line`. A line holds no value, so it outlives a
/// purge.
pub(crate) fn may_read(tree: &Tree, authority: &[AclId], line: &AuditLine) -> bool {
    let Ok(path) = ZnodePath::parse(&line.path) else { return false };
    let is_granted = match policy::parse_path(&line.path) {
        // The policy that has this name now may belong to another team.
        Some((kind, _)) => {
            tree.access().may(authority, &line.path, Right::Read)
                || policy_pattern(line).is_some_and(|it| tree.manages_policy(authority, kind, &it))
        }
        None => tree.may(authority, &line.path, Right::Read),
    };
    if !is_granted {
        return false;
    }

    // No client can read the access records, but an operator who may change them may know their
    // names.
    if is_access_path(path.as_str()) {
        return true;
    }

    let is_permitted = |path: &ZnodePath| tree.acls_permit_since(path, Zxid(line.zxid), authority);
    let may_see_override = |subject: ZnodePath| {
        is_permitted(&subject)
            || line.set_by.as_ref().is_some_and(|author| tree.manages_override(author, authority))
    };
    is_permitted(&path) && override_subject(tree, line).is_none_or(may_see_override)
}

/// If `line` sets or removes an override, returns the znode at or under which that selects its
/// instances. The line outlives the override.
fn override_subject(tree: &Tree, line: &AuditLine) -> Option<ZnodePath> {
    policy::parse_path(&line.path).filter(|(kind, _)| *kind == Kind::Overrides)?;
    tree.pattern_subject(&policy_pattern(line)?)
}

fn policy_pattern(line: &AuditLine) -> Option<Pattern> {
    line.policy.as_ref()?.get("pattern")?.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use roost_core::access::TOKENS;

    use serde_json::Map;

    use super::{AuditLine, is_by_people};

    #[test]
    fn only_tokens_that_people_create_are_changes_by_people() {
        let token_set_by = |set_by: Option<&str>| AuditLine {
            op: "create",
            path: format!("{TOKENS}/fc13a3bba3932344"),
            who: vec!["sasl:ann".to_owned()],
            set_by: set_by.map(str::to_owned),
            policy: Some(Map::new()),
            ..AuditLine::default()
        };
        assert!(is_by_people(&token_set_by(Some("admin"))));
        assert!(!is_by_people(&token_set_by(None)));
    }
}
