//! Calls for the named records that operators manage: users, tokens, grants, blocks and policies.

use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::call::{Call, RetryPolicy, encode_element};
use super::error::Error;
use super::model::{
    Access, AccessClients, AccessTested, BlockClient, ClientBlocked, CreateToken, Done, PolicySet,
    SetGrant, SetLogins, SetUser, TestAccess, TokenCreated, UserSet,
};
use super::request::Client;

impl Client {
    /// Returns the users, tokens and permissions.
    pub async fn access(&self) -> Result<Access, Error> {
        self.send(&self.read("/v1/access")).await
    }

    /// Returns the unauthenticated clients that hold a session. If `without` names a grant,
    /// `at_risk` reports the clients that would lose access if it were revoked.
    pub async fn access_clients(&self, without: Option<&str>) -> Result<AccessClients, Error> {
        self.ask("/v1/access/clients", &[("without", without)]).await
    }

    /// Creates or updates a user. Fails with `bad_arguments`, naming the invalid field.
    pub async fn set_user(&self, name: &str, user: &SetUser) -> Result<UserSet, Error> {
        let path = format!("/v1/access/users/{}", encode_element(name));
        // A generated password is returned only once, so that request must not be retried.
        let call = match &user.password {
            Some(_) => Call::write(Method::PUT, path),
            None => Call::new(Method::PUT, path, RetryPolicy::Never),
        };
        self.send(&call.json(user)).await
    }

    /// Removes a user. Fails with `no_node` if the user does not exist.
    pub async fn remove_user(&self, name: &str, reason: Option<&str>) -> Result<Done, Error> {
        self.remove(format!("/v1/access/users/{}", encode_element(name)), reason).await
    }

    /// Creates a token. Fails with `no_node` if the user does not exist.
    pub async fn create_token(&self, token: &CreateToken) -> Result<TokenCreated, Error> {
        // A retry would create a second token.
        let call = Call::new(Method::POST, "/v1/access/tokens", RetryPolicy::Never);
        self.send(&call.json(token)).await
    }

    /// Revokes a token. Fails with `no_node` if the token does not exist.
    pub async fn revoke_token(&self, id: &str, reason: Option<&str>) -> Result<Done, Error> {
        self.remove(format!("/v1/access/tokens/{}", encode_element(id)), reason).await
    }

    /// Grants a permission. Fails with `bad_arguments`, naming the invalid field.
    pub async fn set_grant(&self, name: &str, grant: &SetGrant) -> Result<Done, Error> {
        self.put_record(format!("/v1/access/grants/{}", encode_element(name)), grant).await
    }

    /// Like [`Client::set_grant`], but returns raw JSON, which includes any `warnings`.
    pub async fn set_grant_with_warnings(
        &self,
        name: &str,
        grant: &SetGrant,
    ) -> Result<Value, Error> {
        self.put_record(format!("/v1/access/grants/{}", encode_element(name)), grant).await
    }

    /// Revokes a grant. Fails with `no_node` if the grant does not exist.
    pub async fn remove_grant(&self, name: &str, reason: Option<&str>) -> Result<Done, Error> {
        self.remove(format!("/v1/access/grants/{}", encode_element(name)), reason).await
    }

    /// Blocks an address or a user for a limited time. Fails with `refused` if the caller would
    /// lock itself out.
    pub async fn block_client(&self, block: &BlockClient) -> Result<ClientBlocked, Error> {
        self.send(&Call::write(Method::POST, "/v1/access/blocks").json(block)).await
    }

    /// Lifts the block of an address or a user. Fails with `no_node` if there is none.
    pub async fn unblock_client(&self, client: &str, reason: Option<&str>) -> Result<Done, Error> {
        let call = Call::write(Method::DELETE, "/v1/access/blocks").param("client", Some(client));
        self.send(&call.param("reason", reason)).await
    }

    /// Turns mandatory authentication on or off. Fails with `refused` if the caller would lock
    /// itself out.
    pub async fn set_logins(&self, logins: &SetLogins) -> Result<Done, Error> {
        self.put_record("/v1/access/logins", logins).await
    }

    /// Checks whether an identity is allowed to perform an action.
    pub async fn test_access(&self, request: &TestAccess) -> Result<AccessTested, Error> {
        self.send(&Call::new(Method::POST, "/v1/access/test", RetryPolicy::Read).json(request))
            .await
    }

    /// Like [`Client::test_access`], but with raw JSON, which includes the `reason` for a denial.
    pub async fn explain_access(&self, request: &Value) -> Result<Value, Error> {
        self.send(&Call::new(Method::POST, "/v1/access/test", RetryPolicy::Read).json(request))
            .await
    }

    /// Returns all policies, or only those of `kind`, as raw JSON.
    pub async fn policies(&self, kind: Option<&str>) -> Result<Value, Error> {
        self.send(&self.read("/v1/policies").param("kind", kind)).await
    }

    /// Returns one policy as raw JSON. Fails with `no_node` if it does not exist.
    pub async fn policy(&self, kind: &str, name: &str) -> Result<Value, Error> {
        self.send(&self.read(policy_path(kind, name))).await
    }

    /// Creates or replaces a policy. Fails with `bad_arguments`, naming the invalid field and the
    /// problem.
    pub async fn set_policy(
        &self,
        kind: &str,
        name: &str,
        policy: &Value,
    ) -> Result<PolicySet, Error> {
        self.put_record(policy_path(kind, name), policy).await
    }

    /// Removes a policy and records `reason` in the audit log. Fails with `no_node` if the policy
    /// does not exist, or with `refused` if it is built in.
    pub async fn remove_policy(
        &self,
        kind: &str,
        name: &str,
        reason: Option<&str>,
    ) -> Result<Done, Error> {
        self.remove(policy_path(kind, name), reason).await
    }

    /// Validates a policy, or evaluates the policies against a write, without changing anything.
    /// See `docs/guides/HTTP.md`.
    pub async fn test_policy(&self, request: &Value) -> Result<Value, Error> {
        let call = Call::new(Method::POST, "/v1/policies/test", RetryPolicy::Read);
        self.send(&call.json(request)).await
    }

    async fn put_record<T: DeserializeOwned>(
        &self,
        path: impl Into<String>,
        record: &impl Serialize,
    ) -> Result<T, Error> {
        self.send(&Call::write(Method::PUT, path).json(record)).await
    }

    /// Deletes the record at `path`. `reason` goes into the audit log.
    async fn remove(&self, path: String, reason: Option<&str>) -> Result<Done, Error> {
        self.send(&Call::write(Method::DELETE, path).param("reason", reason)).await
    }
}

fn policy_path(kind: &str, name: &str) -> String {
    format!("/v1/policies/{}/{}", encode_element(kind), encode_element(name))
}
