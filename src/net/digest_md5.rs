//! The messages of SASL DIGEST-MD5 (RFC 2831), as ZooKeeper uses it. A node verifies responses, and
//! the mirror computes them.

use std::collections::BTreeMap;

use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

use crate::secret::new_secret;

/// The SASL DIGEST-MD5 realm that ZooKeeper servers use.
pub const SASL_REALM: &str = "zk-sasl-md5";

/// Returns the value that SASL DIGEST-MD5 needs to verify a password: the hex-encoded MD5 of the
/// name, realm and password (RFC 2831).
pub fn sasl_hash(name: &str, password: &str) -> String {
    // A string that fits ISO 8859-1 is hashed in that encoding, and any other in UTF-8.
    let encode = |text: &str| {
        let latin1: Result<Vec<u8>, _> = text.chars().map(|c| u8::try_from(u32::from(c))).collect();
        latin1.unwrap_or_else(|_| text.as_bytes().to_vec())
    };
    let parts = [encode(name), SASL_REALM.as_bytes().to_vec(), encode(password)];
    md5(&parts.join(&b':'))
}

/// Returns the hex-encoded MD5 digest of `bytes`.
pub fn md5(bytes: &[u8]) -> String {
    format!("{:x}", Md5::digest(bytes))
}

/// A client's response to a challenge.
pub struct ChallengeResponse {
    /// The message for the server.
    pub message: String,
    /// The reply of a server that accepts the message, and knows the password too.
    pub expected_proof: String,
}

/// Computes a user's response to `challenge`. Returns `None` if the challenge is malformed.
pub fn respond(challenge: &str, name: &str, password: &str) -> Option<ChallengeResponse> {
    let escape = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    let nonce = escape(parse_directives(challenge)?.get("nonce")?);
    let username = escape(name);
    let cnonce = new_secret();
    let directives = format!(
        "charset=utf-8,username=\"{username}\",realm=\"{SASL_REALM}\",nonce=\"{nonce}\",\
         nc=00000001,cnonce=\"{cnonce}\",digest-uri=\"zookeeper/{SASL_REALM}\",qop=auth"
    );

    let (digest, expected_proof) =
        compute_proofs(&parse_directives(&directives)?, &sasl_hash(name, password))?;
    Some(ChallengeResponse { message: format!("{directives},response={digest}"), expected_proof })
}

/// Verifies the client's `response` against a user's stored `hash`. If it is correct, returns the
/// server's `rspauth` proof.
pub fn verify_response(
    response: &BTreeMap<String, String>,
    nonce: &str,
    hash: &str,
) -> Option<String> {
    let get = |name: &str| response.get(name).map(String::as_str);
    let name = get("username")?;
    let qop = get("qop").unwrap_or("auth");
    if get("nonce") != Some(nonce) || get("realm") != Some(SASL_REALM) || qop != "auth" {
        return None;
    }
    // A client cannot act as another user.
    if get("authzid").is_some_and(|authzid| authzid != name) {
        return None;
    }

    let (digest, proof) = compute_proofs(response, hash)?;
    let is_valid = digest.as_bytes().ct_eq(get("response")?.as_bytes());
    bool::from(is_valid).then_some(proof)
}

/// Returns the client's digest and the server's `rspauth` proof for the directives of a `response`,
/// as in RFC 2831, section 2.1.2.1.
fn compute_proofs(response: &BTreeMap<String, String>, hash: &str) -> Option<(String, String)> {
    let get = |name: &str| response.get(name).map(String::as_str);
    let nonce = get("nonce")?;
    let cnonce = get("cnonce")?;
    let uri = get("digest-uri")?;
    let count = get("nc")?;

    let mut a1 = decode_hex(hash)?;
    a1.extend_from_slice(format!(":{nonce}:{cnonce}").as_bytes());
    if let Some(authzid) = get("authzid") {
        a1.extend_from_slice(format!(":{authzid}").as_bytes());
    }
    let ha1 = md5(&a1);
    let digest = |method: &str| {
        let ha2 = md5(format!("{method}:{uri}").as_bytes());
        md5(format!("{ha1}:{nonce}:{count}:{cnonce}:auth:{ha2}").as_bytes())
    };

    Some((digest("AUTHENTICATE"), format!("rspauth={}", digest(""))))
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// Parses directives of the form `name=value, name="value"`. Returns `None` if `text` is malformed
/// or repeats a name.
pub fn parse_directives(text: &str) -> Option<BTreeMap<String, String>> {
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
    use super::{parse_directives, respond, sasl_hash, verify_response};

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
    fn a_response_escapes_the_name_and_needs_a_nonce() {
        let name = r#"a"b\c"#;
        let response = respond("nonce=\"n1\"", name, "secret").unwrap();
        let directives = parse_directives(&response.message).unwrap();
        assert_eq!(directives["username"], name);

        let proof = verify_response(&directives, "n1", &sasl_hash(name, "secret"));
        assert_eq!(proof, Some(response.expected_proof));
        assert!(respond("", name, "secret").is_none());
    }

    #[test]
    fn directives_may_be_quoted_but_not_repeated() {
        let parsed = parse_directives(r#"a="x, \"y\"", b=z ,c="""#).unwrap();
        let parsed: Vec<_> = parsed.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(parsed, [("a", "x, \"y\""), ("b", "z "), ("c", "")]);
        assert_eq!(parse_directives("a=1,a=2"), None);
    }
}
