//! Logins as etcd's clients do them: they send a name and a password once, and then a token with each call.

use super::calls::{EtcdClient, Methods, Open};
use super::error::{Refusal, status};
use super::messages::{Anything, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use super::tokens;
use crate::http_server::grpc::Status;
use crate::identity::Credentials;
use crate::services::Caller;
use crate::types::Code;

pub(super) fn add(methods: Methods) -> Methods {
    let (log_in, asked) = ("/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Auth/AuthStatus");
    methods.unary(Open::ToAnyone, log_in, &["/v3/auth/authenticate"], authenticate).unary(
        Open::ToAnyone,
        asked,
        &["/v3/auth/status"],
        auth_status,
    )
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
        // Clients then go on without a login.
        return Err(Refusal::LoginsNotRequired.into());
    }
    let credentials = Credentials::Password(format!("{name}:{password}"));
    let logging_in = async {
        let caller = Caller::log_in(node, client.peer.as_ref(), Some(credentials)).await?;
        // The superuser is no user, and has no tokens.
        tokens::issue(node, &caller, &name, &password).await
    };
    let token = logging_in.await.map_err(|failed| match failed.is(Code::AuthFailed) {
        true => Refusal::LoginFailed.into(),
        false => status(failed),
    })?;
    let token = token.ok_or(Refusal::LoginsNotRequired)?;
    Ok(AuthenticateResponse { header: client.server.header(node.local().zxid()), token })
}
