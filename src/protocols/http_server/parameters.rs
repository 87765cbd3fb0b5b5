use axum::http::Uri;
use percent_encoding::percent_decode_str;

/// Parses a URL's query string into name-value pairs. Invalid UTF-8 is replaced, so such a name
/// never matches a known parameter.
pub(crate) fn parameters(uri: &Uri) -> Vec<(String, String)> {
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        percent_decode_str(&text).decode_utf8_lossy().into_owned()
    };
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read_as_browsers_and_libraries_write_them() {
        for (query, expected) in [
            ("?a=1&b=x+y%2B%26&a=%C3%A9", &[("a", "1"), ("b", "x y+&"), ("a", "é")][..]),
            ("?flag&&empty=&c=d=e", &[("flag", ""), ("empty", ""), ("c", "d=e")]),
            ("?a=%FF%4", &[("a", "\u{fffd}%4")]),
            ("?", &[]),
            ("", &[]),
        ] {
            let parsed = parameters(&format!("/x{query}").parse().unwrap());
            let parsed: Vec<_> = parsed.iter().map(|(name, value)| (&**name, &**value)).collect();
            assert_eq!(parsed, expected, "{query}");
        }
    }
}
