//! SASL DIGEST-MD5 (RFC 2831), which some ZooKeeper clients are configured to authenticate with. It
//! must be enabled for each user.

use std::collections::BTreeMap;

use subtle::ConstantTimeEq;

use roost_cluster::node::{PasswordUse, SASL_REALM, md5, new_secret};
use roost_core::access::USER_SCHEME;
use roost_core::jute::Response;
use roost_core::types::{AclId, Data};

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

/// Verifies the client's `response` against a user's stored `hash`. If it is correct, returns the
/// server's `rspauth` proof.
fn verify_response(response: &BTreeMap<String, String>, nonce: &str, hash: &str) -> Option<String> {
    let get = |name: &str| response.get(name).map(String::as_str);
    let name = get("username")?;
    let cnonce = get("cnonce")?;
    let uri = get("digest-uri")?;
    let count = get("nc")?;
    let qop = get("qop").unwrap_or("auth");
    if get("nonce") != Some(nonce) || get("realm") != Some(SASL_REALM) || qop != "auth" {
        return None;
    }
    // A client cannot act as another user.
    if get("authzid").is_some_and(|authzid| authzid != name) {
        return None;
    }

    // Compute the digest as in RFC 2831, section 2.1.2.1.
    let mut a1 = decode_hex(hash)?;
    a1.extend_from_slice(format!(":{nonce}:{cnonce}").as_bytes());
    if let Some(authzid) = get("authzid") {
        a1.extend_from_slice(format!(":{authzid}").as_bytes());
    }
    let ha1 = md5(&a1);
    let digest = |method: &str| {
        let ha2 = md5(format!("{method}:{uri}").as_bytes());
        md5(format!("{ha1}:{nonce}:{count}:{cnonce}:{qop}:{ha2}").as_bytes())
    };

    let is_valid = digest("AUTHENTICATE").as_bytes().ct_eq(get("response")?.as_bytes());
    bool::from(is_valid).then(|| format!("rspauth={}", digest("")))
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// Parses directives of the form `name=value, name="value"`. Returns `None` if `text` is malformed
/// or repeats a name.
fn parse_directives(text: &str) -> Option<BTreeMap<String, String>> {
    let mut parsed = BTreeMap::new();
    let mut chars = text.chars().peekable();
    loop {
        while chars.next_if(|c| *c == ',' || c.is_whitespace()).is_some() {}
        if chars.peek().is_none() {
            return Some(parsed);
        }

        let mut name = String::new();
        while let Some(c) = chars.next_if(|c| *c != '=') {
            name.push(c);
        }
        chars.next()?;

        let mut value = String::new();
        if chars.next_if_eq(&'"').is_some() {
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => value.push(chars.next()?),
                    c => value.push(c),
                }
            }
        } else {
            while let Some(c) = chars.next_if(|c| *c != ',') {
                value.push(c);
            }
        }

        if parsed.insert(name.trim().to_owned(), value).is_some() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::sasl_hash;

    use super::{parse_directives, verify_response};

    /// Computes the response of a client with `password`, step by step as in RFC 2831.
    fn client_response(name: &str, password: &str, nonce: &str) -> String {
        let mut first = super::decode_hex(&sasl_hash(name, password)).unwrap();
        first.extend_from_slice(format!(":{nonce}:abc").as_bytes());
        let first = super::md5(&first);
        let second = super::md5(b"AUTHENTICATE:zookeeper/zk-sasl-md5");
        let proof = super::md5(format!("{first}:{nonce}:00000001:abc:auth:{second}").as_bytes());
        format!(
            "charset=utf-8,username=\"{name}\",realm=\"zk-sasl-md5\",nonce=\"{nonce}\",nc=00000001,cnonce=\"abc\",digest-uri=\"zookeeper/zk-sasl-md5\",maxbuf=65536,response={proof},qop=auth"
        )
    }

    #[test]
    fn only_the_right_password_for_this_challenge_is_accepted() {
        let hash = sasl_hash("ann", "secret");
        let check = |text: String, nonce| {
            parse_directives(&text).and_then(|response| verify_response(&response, nonce, &hash))
        };

        let proof = check(client_response("ann", "secret", "n1"), "n1").unwrap();
        assert!(proof.starts_with("rspauth=") && proof.len() == 40, "{proof}");

        assert_eq!(check(client_response("ann", "wrong", "n1"), "n1"), None);
        assert_eq!(check(client_response("bob", "secret", "n1"), "n1"), None);
        assert_eq!(
            check(client_response("ann", "secret", "n1"), "n2"),
            None,
            "a response can be used only once"
        );
        assert_eq!(check(client_response("ann", "secret", "n1").replace("auth,", ""), "n2"), None);

        for bad in ["", "username", "username=\"ann", "\u{0}"] {
            assert_eq!(check(bad.to_owned(), "n1"), None);
        }
    }

    #[test]
    fn directives_may_be_quoted_but_not_repeated() {
        let parsed = parse_directives(r#"a="x, \"y\"", b=z ,c="""#).unwrap();
        let parsed: Vec<_> = parsed.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(parsed, [("a", "x, \"y\""), ("b", "z "), ("c", "")]);
        assert_eq!(parse_directives("a=1,a=2"), None);
    }
}
