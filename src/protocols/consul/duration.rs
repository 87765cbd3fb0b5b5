//! Parses Go duration strings, which Consul clients send.

use serde_json::Value;

/// Unit suffixes and their lengths in nanoseconds. `ms` must come before `m`, because the first
/// matching prefix wins.
const UNITS: [(&str, f64); 8] = [
    ("ns", 1.0),
    ("us", 1e3),
    ("µs", 1e3),
    ("μs", 1e3),
    ("ms", 1e6),
    ("s", 1e9),
    ("m", 60e9),
    ("h", 3_600e9),
];

/// Parses a duration such as `1m30s`, `1.5h`, `250ms` or `0` into milliseconds. Returns `None` if
/// it is invalid or negative.
pub(super) fn parse(text: &str) -> Option<u64> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest.is_empty() {
        return None;
    }
    if rest == "0" {
        return Some(0);
    }

    let mut total_ns = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest[..digits].parse().ok()?;
        let (unit, ns) = UNITS.into_iter().find(|(unit, _)| rest[digits..].starts_with(unit))?;
        total_ns += number * ns;
        rest = &rest[digits + unit.len()..];
    }

    Some((total_ns / 1e6).round() as u64)
}

/// Parses a JSON duration, either a string or a number of nanoseconds, into milliseconds.
pub(super) fn from_json(value: &Value) -> Option<u64> {
    match value {
        Value::String(text) => parse(text),
        Value::Number(ns) => ns.as_f64().filter(|ns| *ns >= 0.0).map(|ns| (ns / 1e6) as u64),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_go_durations() {
        for (text, ms) in [
            ("10s", 10_000),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("250ms", 250),
            ("55000ms", 55_000),
            ("0", 0),
            ("0s", 0),
            ("+5m", 300_000),
            ("2000us", 2),
        ] {
            assert_eq!(parse(text), Some(ms), "{text}");
        }

        for bad in ["", "+", "10", "s", "-1s", "1d", "1 s", "1s1", ".s", "1..2s", "ten"] {
            assert_eq!(parse(bad), None, "{bad}");
        }

        assert_eq!(from_json(&json!("10s")), Some(10_000));
        assert_eq!(from_json(&json!(10_000_000_000_u64)), Some(10_000));
        assert_eq!(from_json(&json!([1])), None);
    }
}
