//! The users that clients act as, and the grants that they start with.

use std::net::IpAddr;

use roost::node::{Node, Request};
use roost::types::{AclId, Data, Op, SessionId, ZnodePath};
use roost_core::access::{GRANTS, LOGINS, USER_SCHEME, USERS};
use roost_core::identity::superuser;
use serde_json::json;

/// The password of every user, and its hash. A node would choose a random salt, which would make
/// the digests differ between two runs of a seed.
const PASSWORD: &str = "yiffxiabz6ab4q57qks83h6zpqtc";
const PASSWORD_HASH: &str =
    "$argon2id$v=19$m=8,t=1,p=1$c2ltdWxhdGlvbi1zYWx0IQ$32brewJu6eKT1BAUyI6iWz1NzvfgztcPjtmgf84f2N0";

/// The network of the clients that every access control list admits.
pub(super) const TRUSTED_NETWORK: &str = "10.0.0.0/24";

/// These patterns cover the lists of all services, but only some of their instances.
const LIST_PATTERNS: [&str; 5] =
    ["/services/*", "/services/*/*", "/service/*/*", "/dubbo/*/*", "/microservices/*"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum User {
    /// May do everything, always.
    Admin,
    /// Keeps her grants on the lists of services, while those on their instances come and go.
    Ann,
    /// Can lose all his grants.
    Bob,
}

impl User {
    pub(super) const ALL: [User; 3] = [User::Admin, User::Ann, User::Bob];

    pub(super) fn name(self) -> &'static str {
        match self {
            User::Admin => "admin",
            User::Ann => "ann",
            User::Bob => "bob",
        }
    }

    pub(super) fn credentials(self) -> String {
        format!("{}:{PASSWORD}", self.name())
    }

    /// Returns the address of the user's client with `number`. Each user has a network of its own.
    pub(super) fn address(self, number: u8) -> IpAddr {
        IpAddr::from([10, 0, self as u8, number])
    }

    pub(super) fn identity(self) -> AclId {
        AclId::new(USER_SCHEME, self.name())
    }
}

/// Creates the users and their first grants, and requires authentication.
pub(super) async fn require_logins(node: Node) {
    let grant = |name: String, may: &str, pattern: &str, user: User| {
        let to = [format!("user:{}", user.name())];
        (format!("{GRANTS}/{name}"), json!({ "may": may, "pattern": pattern, "to": to }))
    };

    let mut records = vec![grant("admin".into(), "administer", "/**", User::Admin)];
    for user in User::ALL {
        records.push((format!("{USERS}/{}", user.name()), json!({ "password": PASSWORD_HASH })));
    }
    for user in [User::Ann, User::Bob] {
        records.push(grant(format!("{}-0", user.name()), "follow", "/**", user));
    }
    for (index, pattern) in LIST_PATTERNS.into_iter().enumerate() {
        records.push(grant(format!("lists-{index}"), "follow", pattern, User::Ann));
    }
    records.push((LOGINS.to_owned(), json!({ "required": true })));

    for (path, record) in records {
        let path = ZnodePath::parse(&path).expect("the path is valid");
        let ops = node.local().put_ops(&path, Data::new(record.to_string().as_bytes()));
        let request = Request::new(SessionId::NONE, vec![superuser()], Op::Multi(ops));
        let response = node.submit(request).await.expect("the cluster is healthy");
        response.result.expect("the record is valid");
    }
}
