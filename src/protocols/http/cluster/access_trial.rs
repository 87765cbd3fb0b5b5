//! Tests a client's access by putting a typical request through the checks of a real one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use roost_cluster::node::{Node, trial_intent};
use roost_core::access::{GrantError, Grantee, Right, USER_SCHEME};
use roost_core::identity::{address_identity, client_address};
use roost_core::policy::{self, Kind, Pattern, Reach};
use roost_core::registry::{ServicePattern, native_directory};
use roost_core::tree::Tree;
use roost_core::types::{
    AclId, Applied, Code, CreateMode, Data, KeyRequest, KeyTxn, Op, Outcome, Reply, SessionId, Txn,
    ZnodePath, display_path, parse_path_or_label,
};

use crate::http::policies::unmatched::client_warning;
use crate::http::{BodyRequest, Caller, HttpResult, ServiceError, answer};
use crate::services::discovery::{Selection, ServiceView, view};

/// The port of the instance that a trial registers.
const PORT: u16 = 80;
/// The timeout of a trial's session, which only exists in a copy of the tree.
const SESSION_TIMEOUT_MS: u32 = 10_000;

/// A request to check whether a client may use a permission on a path or a service.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TestAccess {
    /// The client to check: `user:NAME`, `group:NAME`, `x509:SUBJECT` or `anyone`.
    who: String,
    /// The permission to check.
    may: String,
    /// The path, key or service to check.
    path: String,
    /// The client's IP address. Default: the caller's address.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
    /// The data to register or write. Default: an instance at the client's address.
    data: Option<String>,
}

/// The result of a permission check.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AccessTested {
    /// Whether the operation is allowed when authentication is required.
    allowed: bool,
    /// The name of the grant that allows the operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<String>,
    /// The admission policy that denies the operation, as `policy` or `policy/rule`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<String>,
    /// Why the operation is denied, unless the client simply has no grant for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// Whether authentication is currently required. If false, every client has every permission.
    logins_required: bool,
}

/// Tests whether a client's request would be allowed, and reports what decides that.
#[utoipa::path(post, path = "/v1/access/test", tag = "access", request_body = TestAccess,
    responses((status = 200, description = "The result of the check", body = AccessTested)))]
pub(crate) async fn test_access(
    BodyRequest { server, caller, body }: BodyRequest<TestAccess>,
) -> HttpResult {
    let invalid =
        |field: &str, err: GrantError| ServiceError::bad_arguments(format!("{field}: {err}"));
    let who = body.who.parse::<Grantee>().and_then(|who| who.validate().map(|()| who));
    let who = who.map_err(|reason| invalid("who", reason))?;
    let right = body.may.parse::<Right>().map_err(|reason| invalid("may", reason))?;
    let address = body.address.or_else(|| client_address(&caller.authority).parse().ok());
    let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));

    let view = server.latest().await?;
    let tree: &Tree = &view.tree;
    let authority = authority_of(&who, address);
    let trial =
        Trial { node: server.node(), tree, who, authority, right, address, data: body.data };

    let (grant, checked) = if body.path.starts_with("service") {
        let pattern = body.path.parse::<Pattern>();
        trial.on_services(&pattern.map_err(|err| ServiceError::bad_arguments(err.to_string()))?)
    } else {
        trial.on_path(&parse_path_or_label(&body.path)?)
    };

    // A request that fails for another reason, such as a missing znode, has not been denied.
    let logins_required = tree.access().are_logins_required();
    let lacks_grant = logins_required && grant.is_none();
    let denial = checked.err().filter(|err| !lacks_grant && err.has_code(Code::NoAuth));
    let denial = trial.check_login(&caller).err().or(denial);

    let grant = grant.filter(|_| denial.is_none());
    let tested = AccessTested {
        allowed: grant.is_some(),
        grant: grant.map(str::to_owned),
        rule: denial.as_ref().and_then(|err| err.details().rule.clone()),
        reason: denial.map(|err| trial.explain(err)),
        logins_required,
    };
    answer::ok(tree.zxid(), &tested)
}

fn authority_of(who: &Grantee, address: IpAddr) -> Vec<AclId> {
    let identity = match who {
        Grantee::Anyone => None,
        Grantee::User(name) => Some(AclId::new(USER_SCHEME, name)),
        Grantee::Group(name) => Some(AclId::new("group", name)),
        Grantee::Certificate(subject) => Some(AclId::new("x509", subject)),
    };
    [address_identity(address), trial_intent()].into_iter().chain(identity).collect()
}

/// The name of the grant that a request relies on, and the result of its checks.
type TrialOutcome<'a> = (Option<&'a str>, Result<(), ServiceError>);

/// A request of an imagined client.
struct Trial<'a> {
    node: &'a Node,
    tree: &'a Tree,
    who: Grantee,
    authority: Vec<AclId>,
    right: Right,
    address: IpAddr,
    data: Option<String>,
}

impl<'a> Trial<'a> {
    /// Returns the reason for `denial`. A policy finds no labels in malformed JSON, and would
    /// report them as missing.
    fn explain(&self, denial: ServiceError) -> String {
        if matches!(self.right, Right::Register | Right::Write)
            && let Some(rule) = &denial.details().rule
            && let Some(data) = self.data.as_ref().filter(|data| data.trim_start().starts_with('{'))
            && let Err(error) = serde_json::from_str::<Value>(data)
        {
            return format!(
                "the data is not valid JSON ({error}), and the policy {rule} denies this request"
            );
        }
        denial.into_message()
    }

    fn check_login(&self, tester: &Caller) -> Result<(), ServiceError> {
        if matches!(self.who, Grantee::User(_))
            && let Some(warning) =
                client_warning(self.tree, &tester.authority, &self.who.to_string())
        {
            return Err(denied(warning));
        }

        if self.node.access().is_blocked(&self.authority) {
            return Err(denied("the client is blocked: see `roost access blocks`".to_owned()));
        }
        Ok(())
    }

    fn on_services(&self, pattern: &Pattern) -> TrialOutcome<'a> {
        let access = self.tree.access();
        let grant = access.find_covering_grant(&self.who, pattern, self.right);

        // Admission policies and ACLs do not restrict what operators do to a service.
        let Some(services) = pattern.services().filter(|_| Right::Write.includes(self.right))
        else {
            return (grant, Ok(()));
        };
        if services.namespace.is_none() || services.name.is_none() {
            return (grant, self.check_all(services));
        }

        // Grants on paths are enough if they cover the lists that the request needs.
        let selection = selection_of(services);
        let by_path = || {
            let native = native_directory(&selection.namespace, &selection.service, "providers");
            let mut lists = self.tree.instance_lists_of(services).into_iter().chain(native.iter());
            lists
                .find_map(|list| access.find_grant_for(&self.who, &format!("{list}/*"), self.right))
        };
        (grant.or_else(by_path), self.check_service(selection_of(services)))
    }

    /// Checks a new service among `services`, and those that an admission policy names.
    fn check_all(&self, services: &ServicePattern) -> Result<(), ServiceError> {
        let policies = self.tree.policies().iter().filter(|(kind, _)| *kind == Kind::Admission);
        let named = policies.filter_map(|(_, (_, policy))| policy.pattern.services());

        let selected = named.filter(|named| services.includes(named)).chain([services]);
        let mut errors = selected.filter_map(|it| self.check_service(selection_of(it)).err());
        errors.find(|err| err.has_code(Code::NoAuth)).map_or(Ok(()), Err)
    }

    fn check_service(&self, selection: Selection) -> Result<(), ServiceError> {
        if self.right.includes(Right::Register) {
            let list = native_directory(&selection.namespace, &selection.service, "providers")?;
            return self.check_write(&list.child(&self.endpoint())?);
        }

        let client = Caller::new(self.authority.clone());
        view::authorize_subscriber(self.node, &client, self.tree, &selection, self.right)?;
        ServiceView::new(self.tree, &self.authority, selection).map(drop)
    }

    fn on_path(&self, path: &ZnodePath) -> TrialOutcome<'a> {
        let checked = match self.right {
            Right::Read | Right::Follow => self.check_read(path.as_str()),
            Right::Register | Right::Write => self.check_write(path),
            Right::Steer | Right::Operate | Right::Administer => {
                return (self.find_grant(path.as_str()), Ok(()));
            }
        };

        // A request can pass without that very permission on its path, as a consumer's entry does.
        let has_passed = checked.is_ok() && self.tree.access().are_logins_required();
        let indirect = || has_passed.then(|| self.find_indirect_grant(path.as_str())).flatten();
        (self.find_grant(path.as_str()).or_else(indirect), checked)
    }

    fn find_grant(&self, path: &str) -> Option<&'a str> {
        let access = self.tree.access();
        if self.tree.is_key_registration(path) {
            access.find_service_grant(&self.who, path, self.right)
        } else {
            access.find_grant_for(&self.who, path, self.right)
        }
    }

    /// Returns the client's strongest grant on `path`, or on what the policy at `path` applies to.
    fn find_indirect_grant(&self, path: &str) -> Option<&'a str> {
        let access = self.tree.access();
        let policy =
            policy::parse_path(path).and_then(|(kind, name)| self.tree.policies().get(kind, name));

        Right::ALL.into_iter().rev().find_map(|right| match policy {
            Some(policy) => access.find_covering_grant(&self.who, &policy.pattern, right),
            None => access.find_service_grant(&self.who, path, right),
        })
    }

    fn check_read(&self, path: &str) -> Result<(), ServiceError> {
        let access = self.node.access();
        let is_list = self.tree.layouts().list_at(path).is_some();
        let reach = if is_list { Reach::Children } else { Reach::Znode };

        if self.right == Right::Follow {
            access.permit_subscription(SessionId::NONE, &self.authority, path, reach)?;
        }
        if let Err(code @ Code::NoAuth) = self.tree.readable(path, &self.authority) {
            return Err(ServiceError::unreadable(self.tree, &self.authority, path, code));
        }
        Ok(access.admit_subscription(SessionId::NONE, &self.authority, path, reach)?)
    }

    /// Makes the node's checks, and then the tree's by applying the write to a copy.
    fn check_write(&self, path: &ZnodePath) -> Result<(), ServiceError> {
        let mut copy = self.tree.clone();
        let open =
            Op::OpenSession { timeout_ms: SESSION_TIMEOUT_MS, password: [0; 16], owner: None };
        let session = match self.apply(&mut copy, SessionId::NONE, open) {
            Some(Ok(Reply::Session { session, .. })) => session,
            _ => SessionId::NONE,
        };

        let data = self.data_for(path);
        let op = self.write_op(path, data.clone(), session);
        self.node.access().check_in_advance(&self.authority, &op)?;
        if !matches!(self.apply(&mut copy, session, op), Some(Err(Code::NoAuth))) {
            return Ok(());
        }

        // The tree reports a block with the same code as an ACL.
        let is_ephemeral = self.right == Right::Register;
        if let Some(block) =
            self.tree.tombstone_of(path, Some(&data), is_ephemeral, &self.authority)
        {
            return Err(denied(format!("the block {block} denies this request")));
        }
        let mut paths = path.self_and_ancestors().skip(usize::from(is_ephemeral));
        let guard = display_path(paths.find(|path| self.tree.get(path).is_some()).unwrap_or("/"));
        Err(denied(format!("the access control list of {guard} denies this request")))
    }

    fn write_op(&self, path: &ZnodePath, data: Data, session: SessionId) -> Op {
        let is_ephemeral = self.right == Right::Register;
        match path.key() {
            Some(key) => {
                let lease = Some(if is_ephemeral { session } else { SessionId::NONE });
                let put = KeyRequest::Put { key, value: Some(data), lease, wants_former: false };
                Op::Keys(KeyTxn { then: vec![put], ..KeyTxn::default() })
            }
            None if is_ephemeral => {
                Op::Multi(self.tree.create_ops(path, Some(data), CreateMode::Ephemeral))
            }
            None => Op::Multi(self.tree.put_ops(path, data)),
        }
    }

    fn data_for(&self, path: &ZnodePath) -> Data {
        let text = self.data.clone().unwrap_or_else(|| match path.key() {
            Some(_) => self.endpoint(),
            None => json!({ "host": self.address, "port": PORT }).to_string(),
        });
        Data::new(text.as_bytes())
    }

    fn endpoint(&self) -> String {
        SocketAddr::new(self.address, PORT).to_string()
    }

    fn apply(&self, copy: &mut Tree, session: SessionId, op: Op) -> Option<Result<Reply, Code>> {
        let outcome = copy.apply(copy.time(), &Txn::new(session, self.authority.clone(), op));
        let Outcome::Applied(Applied { result, .. }) = outcome else { return None };
        Some(result.map_err(|failure| failure.code))
    }
}

/// Selects one of `services`. No pattern can name the service `*`, so it stands for any other.
fn selection_of(services: &ServicePattern) -> Selection {
    let namespace = services.namespace.as_deref().unwrap_or_default();
    Selection::new(namespace, services.name.as_deref().unwrap_or("*"))
}

fn denied(message: String) -> ServiceError {
    ServiceError::with_message(Code::NoAuth, message)
}
