use super::network::{self, Network};
use crate::limits::{ACL_ID_BYTES_MAX, ACL_RULES_MAX};
use crate::types::{Acl, AclId, Code, Perms, is_protected_import};

/// Returns the identity of the superuser.
pub fn superuser() -> AclId {
    AclId::new("super", "")
}

/// Returns the identity of a read-only superuser that cannot see secrets, such as password hashes
/// and znodes that nobody else may read.
pub fn read_only_superuser() -> AclId {
    AclId::new("super", "reads")
}

/// Returns the identity of a client whose protocol has no authentication. It is a read-only
/// superuser, except that subscription rules apply to it.
pub fn guest() -> AclId {
    AclId::new("super", "guest")
}

/// Returns whether a client is a read-only superuser, which includes guests.
pub fn is_read_only_superuser(authority: &[AclId]) -> bool {
    let mut supers = authority.iter().filter(|id| id.scheme == "super").peekable();
    supers.peek().is_some() && supers.all(|id| *id == read_only_superuser() || *id == guest())
}

/// Returns whether a client is exempt from subscription rules.
pub fn may_subscribe_to_all(authority: &[AclId]) -> bool {
    authority.iter().any(|id| id.scheme == "super" && *id != guest())
}

/// Returns whether a client has any `super` identity, including the read-only ones.
pub fn is_super(authority: &[AclId]) -> bool {
    authority.iter().any(|id| id.scheme == "super")
}

/// Returns whether `acl` grants a client at least one of the `wanted` permissions.
///
/// An empty ACL permits everything, and `super` may do everything. A read-only superuser may read
/// whatever at least one other client has access to. A guest gets no such exemption for what
/// another site protects, because that site does not control who is a guest here.
///
/// Source: ZooKeeper `ZooKeeperServer.checkACL`.
pub fn permits(acl: &[Acl], authority: &[AclId], wanted: Perms) -> bool {
    let is_secret = || {
        acl.iter().all(|rule| rule.perms == Perms(0))
            || is_protected_import(acl) && !may_subscribe_to_all(authority)
    };
    acl.is_empty()
        || is_super(authority)
            && (!is_read_only_superuser(authority) || wanted.allows(Perms::READ) && !is_secret())
        || acl
            .iter()
            .any(|rule| rule.perms.allows(wanted) && matches_authority(&rule.id, authority))
}

/// Returns whether the identity in an ACL rule matches a client with `authority`.
pub fn matches_authority(rule: &AclId, authority: &[AclId]) -> bool {
    match rule.scheme.as_str() {
        "world" => true,
        "ip" => authority
            .iter()
            .any(|id| id.scheme == "ip" && network::network_contains(&rule.id, &id.id)),
        _ => authority.contains(rule),
    }
}

/// Validates an ACL that a client wants to set, and converts it to its stored form.
///
/// `auth` rules are expanded to the client's authenticated identities, duplicates are removed, and
/// an ACL that grants everyone all permissions becomes empty. If `has_users` is set, the scheme
/// `sasl` refers to a user. Fails with `InvalidAcl`.
///
/// Source: ZooKeeper `PrepRequestProcessor.fixupACL`.
pub fn normalize_acl(
    rules: &[Acl],
    authority: &[AclId],
    has_users: bool,
) -> Result<Vec<Acl>, Code> {
    if rules.len() > ACL_RULES_MAX {
        return Err(Code::InvalidAcl);
    }

    let mut normalized: Vec<Acl> = Vec::new();
    for rule in rules {
        if rule.id.scheme != "auth" {
            push_rule(&mut normalized, rule.perms, &rule.id, has_users)?;
            continue;
        }

        let mut authenticated =
            authority.iter().filter(|id| is_authenticated_scheme(&id.scheme, has_users)).peekable();
        if authenticated.peek().is_none() {
            return Err(Code::InvalidAcl);
        }
        for id in authenticated {
            push_rule(&mut normalized, rule.perms, id, has_users)?;
        }
    }

    let is_open = matches!(normalized.as_slice(), [rule] if rule.perms == Perms::ALL && rule.id.scheme == "world");
    Ok(if is_open { Vec::new() } else { normalized })
}

/// Appends a rule to `acl` unless it is a duplicate. Fails if the rule is malformed or the ACL
/// becomes too long.
fn push_rule(acl: &mut Vec<Acl>, perms: Perms, id: &AclId, has_users: bool) -> Result<(), Code> {
    let is_valid = is_well_formed(id, has_users) && perms.0 & !Perms::ALL.0 == 0;
    if !is_valid {
        return Err(Code::InvalidAcl);
    }

    let rule = Acl { perms, id: id.clone() };
    if !acl.contains(&rule) {
        acl.push(rule);
    }

    if acl.len() > ACL_RULES_MAX {
        return Err(Code::InvalidAcl);
    }
    Ok(())
}

/// Returns whether identities of `scheme` result from authentication and can appear in an ACL.
fn is_authenticated_scheme(scheme: &str, has_users: bool) -> bool {
    matches!(scheme, "digest" | "x509") || (has_users && scheme == "sasl")
}

fn is_well_formed(identity: &AclId, has_users: bool) -> bool {
    let AclId { scheme, id } = identity;
    if id.len() > ACL_ID_BYTES_MAX {
        return false;
    }

    match scheme.as_str() {
        "world" => id == "anyone",
        "ip" => Network::parse(id).is_some(),
        // Match Java's `split(":")`, which drops trailing empty parts. The user name may be empty.
        "digest" => id.trim_end_matches(':').split(':').count() == 2,
        "x509" => !id.is_empty(),
        "sasl" => has_users && !id.is_empty(),
        _ => false,
    }
}

/// Converts an ACL received from a ZooKeeper client into the rules for an op.
///
/// An empty ACL is open to everyone in roost, but invalid in the ZooKeeper protocol. It is replaced
/// with a malformed rule, so that the tree rejects it with `InvalidAcl` at the usual point in its
/// checks.
pub fn acl_from_zk_client(rules: Vec<Acl>) -> Vec<Acl> {
    if !rules.is_empty() {
        return rules;
    }
    let nobody = AclId::new("", "");
    vec![Acl { perms: Perms(0), id: nobody }]
}

/// Returns `acl` as a client may see it. Password hashes are replaced with `x` unless the client
/// has the ADMIN permission.
///
/// Source: ZooKeeper `FinalRequestProcessor`.
pub fn mask_acl(acl: &[Acl], authority: &[AclId]) -> Vec<Acl> {
    let mut acl_copy = acl.to_vec();
    if permits(acl, authority, Perms::ADMIN) {
        return acl_copy;
    }

    for rule in &mut acl_copy {
        if rule.id.scheme == "digest" {
            let name = rule.id.id.split(':').next().unwrap_or_default();
            rule.id.id = format!("{name}:x");
        }
    }
    acl_copy
}

/// The pseudo-scheme that carries the reason for a request. ACLs cannot contain it.
const REASON_SCHEME: &str = "reason";

/// Creates the authority entry that carries the reason for a request.
pub fn reason_entry(reason: &str) -> AclId {
    AclId::new(REASON_SCHEME, reason)
}

/// Returns the reason that `authority` carries, if any.
pub fn request_reason(authority: &[AclId]) -> Option<&str> {
    authority.iter().find(|id| id.scheme == REASON_SCHEME).map(|id| id.id.as_str())
}

/// Returns a client's display name: its user name if it has one, otherwise its `identity_label`.
pub fn client_display_name(authority: &[AclId]) -> String {
    let user = authority.iter().find(|id| id.scheme == "sasl");
    user.map_or_else(|| identity_label(authority), |user| user.id.clone())
}

/// Formats a client's primary identity as `scheme:id`, preferring an authenticated identity to its
/// address.
pub fn identity_label(authority: &[AclId]) -> String {
    let digest = authority.iter().find(|id| id.scheme == "digest").map(|id| {
        let name = id.id.split(':').next().unwrap_or_default();
        ["digest:", name].concat()
    });
    let label_for = |scheme: &str| {
        authority
            .iter()
            .find(|id| id.scheme == scheme)
            .map(|id| [scheme, ":", id.id.as_str()].concat())
    };

    let label = digest
        .or_else(|| label_for("x509"))
        .or_else(|| label_for("sasl"))
        .or_else(|| label_for("ip"));
    label.unwrap_or_else(|| "nobody".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(scheme: &str, id: &str) -> AclId {
        AclId::new(scheme, id)
    }

    fn rule(perms: Perms, scheme: &str, id: &str) -> Acl {
        Acl { perms, id: identity(scheme, id) }
    }

    #[test]
    fn ids_that_are_invalid_for_their_scheme_are_rejected() {
        let long = format!("u:{}", "h".repeat(ACL_ID_BYTES_MAX));
        for (scheme, id, is_valid) in [
            ("world", "anyone", true),
            ("world", "", false),
            ("digest", "u:h", true),
            ("digest", ":h", true),
            ("digest", "u:h:", true),
            ("digest", "u:", false),
            ("digest", "u", false),
            ("digest", ":", false),
            ("digest", "a:b:c", false),
            ("digest", long.as_str(), false),
            ("ip", "10.0.0.0/8", true),
            ("ip", "10.0.0.0/33", false),
            ("ip", "::1", true),
            ("ip", "localhost", false),
            ("x509", "CN=a", true),
            ("x509", "", false),
            ("super", "", false),
            ("sasl", "a", false),
            ("reason", "a", false),
            ("", "", false),
        ] {
            let rules = [rule(Perms::READ, scheme, id)];
            let expected = if is_valid { Ok(rules.to_vec()) } else { Err(Code::InvalidAcl) };
            assert_eq!(normalize_acl(&rules, &[], false), expected, "{scheme}:{id}");
        }

        assert_eq!(
            normalize_acl(&[rule(Perms(32), "world", "anyone")], &[], false),
            Err(Code::InvalidAcl)
        );
        let many = vec![rule(Perms::READ, "world", "anyone"); ACL_RULES_MAX + 1];
        assert_eq!(normalize_acl(&many, &[], false), Err(Code::InvalidAcl));
    }

    #[test]
    fn auth_expands_to_authenticated_identities_without_duplicates() {
        let authority = [
            identity("ip", "10.0.0.1"),
            identity("digest", "u:h"),
            identity("super", ""),
            identity("x509", "CN=u"),
        ];
        let rules = [rule(Perms::ALL, "auth", "whatever"), rule(Perms::ALL, "digest", "u:h")];
        let expected = vec![rule(Perms::ALL, "digest", "u:h"), rule(Perms::ALL, "x509", "CN=u")];
        assert_eq!(normalize_acl(&rules, &authority, false), Ok(expected));
        assert_eq!(normalize_acl(&rules, &authority[..1], false), Err(Code::InvalidAcl));
    }

    #[test]
    fn sasl_rules_require_user_support() {
        let rules = [rule(Perms::READ, "sasl", "ann")];
        assert_eq!(normalize_acl(&rules, &[], true), Ok(rules.to_vec()));

        let auth = [rule(Perms::READ, "auth", "")];
        assert_eq!(normalize_acl(&auth, &[identity("sasl", "ann")], true), Ok(rules.to_vec()));
        assert_eq!(normalize_acl(&auth, &[identity("sasl", "ann")], false), Err(Code::InvalidAcl));
    }

    #[test]
    fn empty_acl_is_open_internally_but_rejected_from_zookeeper_clients() {
        assert_eq!(normalize_acl(&[], &[], false), Ok(Vec::new()));
        assert_eq!(
            normalize_acl(&acl_from_zk_client(Vec::new()), &[], false),
            Err(Code::InvalidAcl)
        );

        let open = vec![rule(Perms::ALL, "world", "anyone")];
        assert_eq!(acl_from_zk_client(open.clone()), open);
        assert_eq!(normalize_acl(&open, &[], false), Ok(Vec::new()));
    }

    #[test]
    fn only_acl_admins_see_password_hashes() {
        let acl = [rule(Perms::ALL, "digest", "u:hash"), rule(Perms::READ, "ip", "::1")];
        assert_eq!(mask_acl(&acl, &[identity("digest", "u:hash")]), acl);
        assert_eq!(mask_acl(&acl, &[identity("super", "")]), acl);
        let shown = mask_acl(&acl, &[identity("ip", "::1")]);
        assert_eq!(shown, [rule(Perms::ALL, "digest", "u:x"), acl[1].clone()]);
    }

    #[test]
    fn read_only_superuser_reads_everything_except_secrets() {
        let acl = [rule(Perms::READ, "digest", "u:hash")];
        let secret = [rule(Perms(0), "world", "anyone")];
        let overseer = [identity("ip", "::1"), read_only_superuser()];

        assert!(permits(&acl, &overseer, Perms::READ) && !permits(&acl, &overseer, Perms::WRITE));
        assert!(!permits(&secret, &overseer, Perms::READ));
        assert_eq!(mask_acl(&acl, &overseer), [rule(Perms::READ, "digest", "u:x")]);

        // Operations that the registry performs on behalf of such a client have full superuser
        // rights.
        let lent = [overseer[1].clone(), identity("super", "lent")];
        assert!(permits(&secret, &lent, Perms::ALL));
    }

    #[test]
    fn a_rule_gives_only_its_permissions_and_only_to_its_client() {
        let acl = [rule(Perms(5), "digest", "u:h"), rule(Perms::WRITE, "ip", "10.0.0.0/8")];
        let user = [identity("digest", "u:h")];
        let near = [identity("ip", "10.9.9.9")];

        assert!(permits(&acl, &user, Perms::READ) && permits(&acl, &user, Perms::CREATE));
        assert!(!permits(&acl, &user, Perms::WRITE) && permits(&acl, &near, Perms::WRITE));
        assert!(
            !permits(&acl, &[], Perms::ALL) && permits(&acl, &[identity("super", "")], Perms::ALL)
        );
        assert!(!permits(&acl, &[identity("digest", "u:x")], Perms::ALL));
    }

    #[test]
    fn identity_label_prefers_authenticated_identities_to_the_address() {
        let ids = [("ip", "10.0.0.1"), ("x509", "CN=ann"), ("digest", "bob:HASH")];
        let ids = ids.map(|(scheme, id)| AclId::new(scheme, id));
        let names: Vec<String> = (0..=3).map(|count| identity_label(&ids[..count])).collect();
        assert_eq!(names, ["nobody", "ip:10.0.0.1", "x509:CN=ann", "digest:bob"]);
    }
}
