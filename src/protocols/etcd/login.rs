//! The Auth service. A client sends its name and password once, and then a token with every call.

use roost_core::identity::Credentials;
use roost_core::types::Code;

use super::calls::{AuthPolicy, EtcdClient, MethodRouter};
use super::error::{EtcdError, service_error_status};
use super::messages::{Anything, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use super::tokens;
use crate::http_server::grpc::Status;
use crate::services::{Caller, ServiceError};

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

    // The empty state of a joining node never requires logins.
    Caller::wait_for_access_rules(node, None).await.map_err(login_error_status)?;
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
    let token = issue_token.await.map_err(login_error_status)?;

    let token = token.ok_or(EtcdError::AuthNotEnabled)?;
    Ok(AuthenticateResponse { header: client.server.header(node.local().zxid()), token })
}

fn login_error_status(err: ServiceError) -> Status {
    if err.has_code(Code::AuthFailed) {
        return EtcdError::AuthFailed.into();
    }

    // The Go client logs in before it reopens a stream, and ends its watches for good if that
    // times out. A login is safe to repeat, because a token that nobody has received just expires.
    let status = service_error_status(err);
    if status == Status::from(EtcdError::TimedOut) { EtcdError::NotApplied.into() } else { status }
}

#[cfg(test)]
mod tests {
    use roost_core::types::Error;

    use super::*;

    #[test]
    fn a_login_that_times_out_can_be_retried() {
        for error in [Error::OutcomeUnknown, Error::Timeout("read")] {
            assert_eq!(login_error_status(error.into()), Status::from(EtcdError::NotApplied));
        }
    }
}
