//! SASL DIGEST-MD5 (RFC 2831), which some ZooKeeper clients are configured to authenticate with. It
//! must be enabled for each user.

use roost_cluster::node::PasswordUse;
use roost_core::access::USER_SCHEME;
use roost_core::jute::Response;
use roost_core::types::{AclId, Data};
use roost_net::digest_md5::{SASL_REALM, parse_directives, verify_response};
use roost_net::secret::new_secret;

use super::ZkServer;
use super::intake::ready_reply;
use super::pending::{ClaimedIdentity, PendingWork};

/// The state of a connection's SASL exchange.
#[derive(Default)]
pub(super) struct SaslExchange {
    /// The nonce of the challenge that awaits the client's response.
    nonce: Option<String>,
    /// The password that the client has proved to know.
    password_use: Option<PasswordUse>,
}

impl SaslExchange {
    /// Handles the client's next SASL message. The first gets a challenge, and the second is
    /// verified as the response to it. The final reply proves to the client that the server knows
    /// the password too.
    pub(super) fn step(&mut self, server: &ZkServer, peer: &str, token: &[u8]) -> PendingWork {
        let Some(nonce) = self.nonce.take() else {
            let nonce = new_secret();
            let challenge = format!(
                "realm=\"{SASL_REALM}\",nonce=\"{nonce}\",charset=utf-8,algorithm=md5-sess,qop=\"auth\""
            );
            self.nonce = Some(nonce);
            return ready_reply(server, Ok(Response::Token(Some(Data::new(challenge.as_bytes())))));
        };

        let response =
            std::str::from_utf8(token).ok().and_then(parse_directives).unwrap_or_default();
        let name = response.get("username").cloned().unwrap_or_default();
        let mut passwords = server.node.access().passwords_of(&name).into_iter();
        let verified = passwords.find_map(|stored| {
            Some((verify_response(&response, &nonce, stored.md5.as_ref()?)?, stored))
        });
        if let Some((_, stored)) = &verified {
            self.password_use = server.node.access().track_stored_password(peer, &name, stored);
        }

        let proved = verified.map(|(proof, _)| {
            let token = Some(Data::new(proof.as_bytes()));
            (vec![AclId::new(USER_SCHEME, &name)], Response::Token(token))
        });
        PendingWork::Authenticate(Box::new(ClaimedIdentity::Checked { name, proved }))
    }
}
