//! Authenticates a mirror's connections, and explains how to get past a server's denial.

use std::io;

use roost_client::zk_client;
use roost_core::jute::{Auth, Request, Response};
use roost_core::types::{Code, Data};
use roost_net::digest_md5;

use super::side::{Connection, Role, Side};
use super::{MirrorError, Result, describe_code};

/// ZooKeeper's error for a client that has not authenticated with a scheme that the server
/// enforces. Its name is `SessionClosedRequireAuth`.
pub(super) const AUTHENTICATION_REQUIRED: i32 = -124;

impl Role {
    fn auth_variable(self) -> &'static str {
        match self {
            Role::Source => "ROOST_FROM_AUTH",
            Role::Target => "ROOST_TO_AUTH",
        }
    }

    fn sasl_option(self) -> &'static str {
        match self {
            Role::Source => "--from-sasl",
            Role::Target => "--to-sasl",
        }
    }

    /// Returns the permission that the mirror needs in a roost cluster.
    fn permission(self) -> &'static str {
        match self {
            Role::Source => "follow",
            Role::Target => "operate",
        }
    }
}

impl Side {
    /// Presents all of this side's credentials to the server at `address`.
    pub(super) async fn log_in(
        &self,
        connection: &mut zk_client::Connection,
        address: &str,
    ) -> Result<()> {
        for (index, credentials) in self.credentials.iter().enumerate() {
            // ZooKeeper allows only one SASL exchange per connection.
            let result = if self.uses_sasl && index == 0 {
                log_in_with_sasl(connection, credentials).await
            } else {
                log_in_with_digest(connection, credentials).await
            };

            result.map_err(|error| match error {
                MirrorError::Fatal(reason) => {
                    MirrorError::Fatal(format!("{} {address}: {reason}", self.role))
                }
                error => error,
            })?;
        }
        Ok(())
    }

    /// Returns the error for a server that has responded with [`AUTHENTICATION_REQUIRED`].
    pub(super) fn authentication_required(&self, address: &str) -> MirrorError {
        let role = self.role;
        let (variable, option) = (role.auth_variable(), role.sasl_option());
        let advice = if self.credentials.is_empty() {
            format!("authentication: set {variable}, and add {option} if that is a SASL user")
        } else if self.uses_sasl {
            format!("an authentication scheme other than SASL: remove {option} to use digest")
        } else {
            format!("an authentication scheme other than digest: add {option} to use SASL")
        };
        MirrorError::Fatal(format!("{role} {address}: the server requires {advice}"))
    }
}

impl Connection {
    /// Describes the error `code` of a request for a mirrored znode, with advice if it is a denial.
    pub(super) fn explain(&self, code: i32) -> String {
        let description = describe_code(code);
        if code != Code::NoAuth.number() {
            return description;
        }

        // roost uses the same code for an ACL and for a missing permission.
        let detail = if self.is_roost {
            let permission = self.role.permission();
            format!("ACLs also apply to administrators, and other users need `{permission}` too")
        } else {
            format!("add {} if that is a SASL user", self.role.sasl_option())
        };
        let variable = self.role.auth_variable();
        format!("{description}: set {variable} to the owner or the superuser; {detail}")
    }
}

async fn log_in_with_digest(
    connection: &mut zk_client::Connection,
    credentials: &str,
) -> Result<()> {
    let auth = Some(Data::new(credentials.as_bytes()));
    let request = Request::Auth(Auth { kind: 0, scheme: "digest".to_owned(), auth });
    let (_, response) = connection.ask(&request).await.map_err(connection_error)?;

    let rejected = |_| MirrorError::Fatal("the server rejected the credentials".to_owned());
    response.map(drop).map_err(rejected)
}

async fn log_in_with_sasl(connection: &mut zk_client::Connection, credentials: &str) -> Result<()> {
    let (name, password) = credentials.split_once(':').unwrap_or((credentials, ""));

    let challenge = exchange_token(connection, "").await?;
    let response = challenge.and_then(|challenge| digest_md5::respond(&challenge, name, password));
    let Some(response) = response else {
        let message = "the server does not offer SASL DIGEST-MD5, and the mirror does not support \
             Kerberos";
        return Err(MirrorError::Fatal(message.to_owned()));
    };

    // With `allowSaslFailedClients`, the missing proof is the only sign of a wrong password.
    let proof = exchange_token(connection, &response.message).await?;
    if proof != Some(response.expected_proof) {
        let message = "the server rejected the credentials: the password is wrong, or the user may \
             not use SASL";
        return Err(MirrorError::Fatal(message.to_owned()));
    }
    Ok(())
}

/// Sends one SASL token, and returns the server's token if the reply has one.
async fn exchange_token(
    connection: &mut zk_client::Connection,
    token: &str,
) -> Result<Option<String>> {
    let request = Request::Sasl(Some(Data::new(token.as_bytes())));
    let (_, response) = connection.ask(&request).await.map_err(connection_error)?;

    let Ok(Response::Token(Some(token))) = response else { return Ok(None) };
    Ok(Some(String::from_utf8_lossy(&token).into_owned()))
}

fn connection_error(error: io::Error) -> MirrorError {
    MirrorError::Lost(format!("the connection was lost during authentication: {error}"))
}
