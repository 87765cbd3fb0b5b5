//! Parsers for command-line values. Their errors say what was expected.

use std::net::SocketAddr;
use std::time::Duration;

use roost_client::client::model::{AclRule, Member};
use roost_core::limits::TTL_MS_MAX;
use roost_core::types::{ensure, is_key_label, parse_path_or_label, znode_pattern};

use super::path_style::PathStyle;

/// Parses a duration between 1 ms and one day, such as `500ms`, `10s`, `1m30s`, `1h` or `1d`. A
/// bare number means seconds.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    match milliseconds(text)? {
        ms @ 1..=DAY_MS => Ok(Duration::from_millis(ms)),
        _ => Err("expected between 1ms and 1d".to_owned()),
    }
}

/// Parses how far back `roost history` looks. Nodes keep a week of history.
pub(super) fn history_period(text: &str) -> Result<Duration, String> {
    match milliseconds(text)? {
        ms @ 1..=WEEK_MS => Ok(Duration::from_millis(ms)),
        _ => Err("expected between 1ms and 7d".to_owned()),
    }
}

/// Parses a TTL such as `90s`, `2h` or `7d` into seconds. It must be a whole number of seconds,
/// between 1 and the maximum TTL of a znode.
pub(super) fn ttl(text: &str) -> Result<u64, String> {
    let ms = milliseconds(text)?;
    let is_in_range = (1..=TTL_MS_MAX).contains(&ms);
    ensure!(is_in_range, "expected between 1s and {}d", TTL_MS_MAX / DAY_MS);
    match ms % 1_000 {
        0 => Ok(ms / 1_000),
        _ => Err("expected whole seconds".to_owned()),
    }
}

/// Parses a duration such as `2h` into milliseconds. A bare number means milliseconds, as in zkCli.
pub(super) fn duration_ms(text: &str) -> Result<u64, String> {
    text.parse().or_else(|_| milliseconds(text))
}

pub(super) type AclRules = Vec<AclRule>;

/// Parses a comma-separated access control list. The subject of a certificate may itself contain
/// commas.
pub(super) fn acl(text: &str) -> Result<AclRules, String> {
    let mut rules = Vec::new();
    let mut start = 0;
    for end in text.match_indices(',').map(|(index, _)| index).chain([text.len()]) {
        let rule = &text[start..end];
        match rule.parse::<AclRule>() {
            // An incomplete `x509:` rule continues after the comma.
            Err(_) if rule.starts_with("x509:") && end < text.len() => continue,
            parsed => rules.push(parsed?),
        }
        start = end + 1;
    }
    Ok(rules)
}

const DAY_MS: u64 = 86_400_000;
const WEEK_MS: u64 = 7 * DAY_MS;

/// Parses one or more numbers with time units into milliseconds, saturating at `u64::MAX`.
fn milliseconds(text: &str) -> Result<u64, String> {
    let mut total_ms: u64 = 0;
    let mut rest = text;
    loop {
        let (number, tail) =
            rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        let (unit, tail) =
            tail.split_at(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()));
        let ms_per_unit = match unit {
            "ms" => 1,
            "s" => 1_000,
            // Only a lone number means seconds, because `1h30` would be ambiguous.
            "" if number == text => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => DAY_MS,
            _ => 0,
        };

        let is_known = !number.is_empty() && ms_per_unit > 0;
        ensure!(is_known, "expected whole numbers with ms, s, m, h or d, such as 90s or 1m30s");
        // `number` is all digits, so parsing can only fail on overflow.
        let ms = number.parse().unwrap_or(u64::MAX).saturating_mul(ms_per_unit);
        total_ms = total_ms.saturating_add(ms);

        if tail.is_empty() {
            return Ok(total_ms);
        }
        rest = tail;
    }
}

/// Parses a znode path. Ignores trailing slashes, which people tend to add to directory names.
/// A label such as `consul:app/port` stands for the znode of that key.
pub(super) fn path(text: &str) -> Result<String, String> {
    if is_key_label(text) {
        return parse_path_or_label(text).map(|path| path.to_string()).map_err(|err| err.reason);
    }

    match text.trim_end_matches('/') {
        "" if !text.is_empty() => Ok("/".to_owned()),
        path => Ok(path.to_owned()),
    }
}

/// Like [`path`], but also returns whether the user named a key or a znode.
pub(super) fn styled_path(text: &str) -> Result<(String, PathStyle), String> {
    Ok((path(text)?, PathStyle::from_argument(text)))
}

/// Like [`path`], for a command that deletes or overwrites a subtree. A script that passes
/// `/config/$NAME/` with an empty variable does not mean all of `/config`.
pub(super) fn subtree_path(text: &str) -> Result<String, String> {
    if text.ends_with("//") {
        return Err("the path has an empty segment: is a variable empty?".to_owned());
    }
    if is_key_label(text) && text.split_once(':').is_some_and(|(_, key)| key.is_empty()) {
        return Err("the key is empty: is a variable empty?".to_owned());
    }
    path(text)
}

/// Like [`subtree_path`], and also returns the style in which the user wrote the path.
pub(super) fn styled_subtree_path(text: &str) -> Result<(String, PathStyle), String> {
    Ok((subtree_path(text)?, PathStyle::from_argument(text)))
}

/// Parses a pattern of znodes, or one of keys such as `consul:app/**`.
pub(super) fn pattern(text: &str) -> Result<String, String> {
    znode_pattern(text).map_err(|err| err.reason)
}

/// Parses a secret, which is given either literally or as `@FILE`.
pub(super) fn secret(text: &str) -> Result<String, String> {
    let Some(file) = text.strip_prefix('@') else { return Ok(text.to_owned()) };
    let read = roost_net::text::read(file.as_ref());
    read.map(|text| text.trim().to_owned()).map_err(|err| format!("cannot read {file}: {err}"))
}

/// Parses a zxid, in decimal or in hex with a `0x` prefix.
pub(super) fn zxid(text: &str) -> Result<u64, String> {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| "expected a decimal number, or a hex number with 0x".to_owned())
}

/// Parses `ID=PEER,HTTP` or `ID=PEER,HTTP,ZK`, where each address is `HOST:PORT`.
pub(super) fn member(text: &str) -> Result<Member, String> {
    let parse = || {
        let (node, addresses) = text.split_once('=')?;
        let node = node.parse().ok()?;
        let mut addresses = addresses.split(',').map(str::to_owned);
        let peer_addr = addresses.next()?;
        let http_addr = addresses.next()?;
        let zk_addr = addresses.next();

        let all = [Some(&peer_addr), Some(&http_addr), zk_addr.as_ref()];
        let is_valid = all.into_iter().flatten().all(|addr| host_port(addr).is_ok());
        if !is_valid || addresses.next().is_some() {
            return None;
        }
        Some(Member { node, peer_addr, http_addr, zk_addr })
    };
    parse().ok_or_else(|| "expected ID=HOST:PORT,HOST:PORT[,HOST:PORT]".to_owned())
}

/// Parses `KEY=VALUE`. The value may contain further `=` characters.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Parses `HOST:PORT`. An IPv6 host must be in brackets, which are stripped.
pub(super) fn host_port(text: &str) -> Result<(String, u16), String> {
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok((addr.ip().to_string(), addr.port()));
    }
    match text.rsplit_once(':').map(|(host, port)| (host, port.parse())) {
        Some((host, Ok(port))) if !host.is_empty() && !host.contains([':', '/']) => {
            Ok((host.to_owned(), port))
        }
        _ => Err("expected HOST:PORT".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{acl, duration, history_period, host_port, member, path, secret, ttl};

    #[test]
    fn an_access_control_list_can_name_certificates_whose_subjects_have_commas() {
        let text = "world:anyone:r,x509:CN=ann,O=Example:cdrwa,digest:ann:HASH:r";
        let ids: Vec<String> = acl(text).unwrap().into_iter().map(|rule| rule.id).collect();
        assert_eq!(ids, ["anyone", "CN=ann,O=Example", "ann:HASH"]);
        for invalid in ["", "world", "world:anyone,ip:10.0.0.1:r", "x509:CN=ann,O=Example"] {
            assert!(acl(invalid).unwrap_err().contains("scheme:id:perms"), "{invalid:?}");
        }
    }

    #[test]
    fn a_time_is_a_whole_number_and_a_unit() {
        for (text, ms) in [
            ("1ms", 1),
            ("250ms", 250),
            ("10", 10_000),
            ("90s", 90_000),
            ("1m30s", 90_000),
            ("1h2m3s4ms", 3_723_004),
            ("30m", 1_800_000),
            ("2h", 7_200_000),
            ("24h", 86_400_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text:?}");
        }

        for text in ["", "s", "h", "-1s", "+1s", "1.5h", "1 h", "1H", "1w", "1h30", "1hs", "²s"] {
            for result in [duration(text).map(drop), ttl(text).map(drop)] {
                assert_eq!(
                    result.unwrap_err(),
                    "expected whole numbers with ms, s, m, h or d, such as 90s or 1m30s",
                    "{text:?}"
                );
            }
        }

        // The last two overflow 64 bits: one in the multiplication, the other in the number itself.
        let long = ["0s", "25h", "2d", "999999999999999999d", "99999999999999999999999ms"];
        for text in long {
            assert_eq!(duration(text).unwrap_err(), "expected between 1ms and 1d", "{text:?}");
        }
    }

    #[test]
    fn a_history_period_is_at_most_a_week() {
        for (text, seconds) in [("10m", 600), ("3d", 259_200), ("7d", 604_800)] {
            assert_eq!(history_period(text), Ok(Duration::from_secs(seconds)), "{text:?}");
        }
        for text in ["0s", "169h", "8d"] {
            assert_eq!(
                history_period(text).unwrap_err(),
                "expected between 1ms and 7d",
                "{text:?}"
            );
        }
    }

    #[test]
    fn a_ttl_is_whole_seconds_within_the_znode_limit() {
        for (text, seconds) in
            [("1", 1), ("5000ms", 5), ("2h", 7_200), ("7d", 604_800), ("12725d", 1_099_440_000)]
        {
            assert_eq!(ttl(text), Ok(seconds), "{text:?}");
        }

        for text in ["0s", "12726d", "999999999999999999d", "99999999999999999999999s"] {
            assert_eq!(ttl(text).unwrap_err(), "expected between 1s and 12725d", "{text:?}");
        }
        for text in ["500ms", "1500ms"] {
            assert_eq!(ttl(text).unwrap_err(), "expected whole seconds", "{text:?}");
        }
    }

    #[test]
    fn a_trailing_slash_is_ignored() {
        for (text, expected) in [("/a/", "/a"), ("/a", "/a"), ("/", "/"), ("", "")] {
            assert_eq!(path(text).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn a_secret_can_be_in_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "0x1.ab\n").unwrap();
        let named = format!("@{}", file.path().display());
        assert_eq!((secret(&named), secret("0x1.ab")), (Ok("0x1.ab".into()), Ok("0x1.ab".into())));
        assert!(secret("@/none").unwrap_err().contains("/none"));
    }

    #[test]
    fn malformed_values_are_rejected() {
        for text in ["", "host", "host:", ":80", "host:70000", "http://host:80", "::1:80"] {
            assert!(host_port(text).is_err(), "{text:?}");
        }
        for text in ["1", "1=a:1", "x=a:1,b:2", "1=a,b:2"] {
            assert!(member(text).is_err(), "{text:?}");
        }
        assert_eq!(member("1=a:1,b:2").unwrap().http_addr, "b:2");
        assert_eq!(member("1=a:1,b:2,c:3").unwrap().zk_addr.as_deref(), Some("c:3"));
    }
}
