use core::net::{IpAddr, Ipv6Addr};

/// Splits `host`, `host:port`, `[v6]:port` or a bare IPv6 address into a normalized host and a
/// port. Returns `None` if the host is missing or the address is malformed.
pub fn parse_address(text: &str) -> Option<(String, Option<u16>)> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Some((ip.to_canonical().to_string(), None));
    }

    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (text, None),
    };

    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if bare.is_empty() || bare.contains('/') {
        return None;
    }
    Some((normalize_host(bare), port))
}

/// Returns whether `text` is an IP address, with or without a port, as opposed to a host name.
pub fn is_ip_address(text: &str) -> bool {
    parse_address(text).is_some_and(|(host, _)| host.parse::<IpAddr>().is_ok())
}

/// Strips the brackets around an IPv6 address, if there are any.
pub fn bare_host(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Normalizes `host` for comparison: IP addresses take their canonical form, and names are
/// lowercased.
pub fn normalize_host(host: &str) -> String {
    // An IPv4 address has only one valid spelling.
    match host.parse::<Ipv6Addr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => host.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_address;

    #[test]
    fn parse_address_normalizes_the_host() {
        for (text, expected) in [
            ("10.0.0.1", Some(("10.0.0.1", None))),
            ("10.0.0.1:80", Some(("10.0.0.1", Some(80)))),
            ("::ffff:10.0.0.1", Some(("10.0.0.1", None))),
            ("2001:DB8::1", Some(("2001:db8::1", None))),
            ("[2001:DB8::1]:80", Some(("2001:db8::1", Some(80)))),
            ("Web:80", Some(("web", Some(80)))),
            ("web:99999", None),
            (":80", None),
            ("", None),
        ] {
            let expected =
                expected.map(|(host, port): (&str, Option<u16>)| (host.to_owned(), port));
            assert_eq!(parse_address(text), expected, "{text}");
        }
    }
}
