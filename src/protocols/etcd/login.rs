//! The Auth service. A client sends its name and password once, and then a token with every call.

use roost_core::identity::Credentials;
use roost_core::types::Code;

use super::calls::{AuthPolicy, EtcdClient, MethodRouter};
use super::error::{EtcdError, service_error_status};
use super::messages::{Anything, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use super::tokens;
use crate::http_server::grpc::Status;
use crate::services::Caller;

pub(super) fn add(methods: MethodRouter) -> MethodRouter {
    let policy = AuthPolicy::Public;
    methods
        .unary(policy, "/etcdserverpb.Auth/Authenticate", &["/v3/auth/authenticate"], authenticate)
        .unary(policy, "/etcdserverpb.Auth/AuthStatus", &["/v3/auth/status"], auth_status)
}

async fn auth_status(client: EtcdClient, _: Anything) -> Result<AuthStatusResponse, Status> {
    let tree = client.node().local();
    let enabled = tree.access().are_logins_required();
    Ok(AuthStatusResponse { header: client.server.header(tree.zxid()), enabled })
}

async fn authenticate(
    client: EtcdClient,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let AuthenticateRequest { name, password } = request;
    let node = client.node();
    if !node.local().access().are_logins_required() {
        // On this error, clients continue without a token.
        return Err(EtcdError::AuthNotEnabled.into());
    }

    let credentials = Credentials::Password(format!("{name}:{password}"));
    let issue_token = async {
        let caller = Caller::authenticate(node, client.peer.as_ref(), Some(credentials)).await?;
        // The superuser has no user record, so it gets no token.
        tokens::issue(node, &caller, &name, &password).await
    };
    let token = issue_token.await.map_err(|err| {
        if err.has_code(Code::AuthFailed) {
            EtcdError::AuthFailed.into()
        } else {
            service_error_status(err)
        }
    })?;

    let token = token.ok_or(EtcdError::AuthNotEnabled)?;
    Ok(AuthenticateResponse { header: client.server.header(node.local().zxid()), token })
}
