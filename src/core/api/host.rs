use core::net::{IpAddr, Ipv4Addr};

use crate::types::ensure;

/// The maximum length of a DNS name.
const NAME_CHARS_MAX: usize = 253;

/// Validates `host` and normalizes it for use in an instance address. An IP address is converted to
/// its canonical form without brackets, and a host name is returned unchanged.
///
/// Fails if consumers could not connect to the host. The error is the rest of a sentence that
/// starts with the host.
pub fn callable_host(host: &str) -> Result<String, String> {
    ensure!(!host.is_empty(), "is empty: specify the host name or IP address of the instance");
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match bare.unwrap_or(host).parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) if bare.is_some() => {
            Err("has brackets, which are only valid around an IPv6 address".to_owned())
        }
        Ok(ip) => validate_ip(ip.to_canonical()),
        Err(_) => validate_host_name(host),
    }
}

fn validate_ip(ip: IpAddr) -> Result<String, String> {
    let is_unroutable = match ip {
        IpAddr::V4(ip) => ip.octets()[0] == 0 || ip == Ipv4Addr::BROADCAST,
        IpAddr::V6(ip) => ip.is_unspecified(),
    };

    ensure!(
        !is_unroutable,
        "is not an address that consumers can connect to: specify the address at which they \
             reach the instance"
    );
    ensure!(!ip.is_multicast(), "is a multicast address: specify the address of a single instance");

    Ok(ip.to_string())
}

fn validate_host_name(host: &str) -> Result<String, String> {
    ensure!(!host.contains("://"), "is a URL: specify only the host name or IP address");

    let ends_in_port = |(_, port): (&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
    let has_port = host.rsplit_once(':').is_some_and(ends_in_port);
    ensure!(!has_port, "contains a port: specify it in the port field instead");

    ensure!(!host.contains(char::is_whitespace), "contains a space");
    if let Some((_, zone)) = host.split_once('%') {
        return Err(format!("has the zone {zone:?}, which is only meaningful on one machine"));
    }

    // Allow letters of any script, because resolvers convert internationalized names.
    let is_allowed = |c: char| c.is_alphanumeric() || "-._".contains(c);
    if let Some(invalid) = host.chars().find(|c| !is_allowed(*c)) {
        return Err(format!("contains {invalid:?}, which is not allowed in a host name"));
    }

    let mut labels = host.strip_suffix('.').unwrap_or(host).split('.');
    let is_valid = host.chars().count() <= NAME_CHARS_MAX && !labels.clone().any(str::is_empty);
    ensure!(is_valid, "is not a valid host name");

    // Resolvers interpret a name that ends in a number as an IP address. A container ID may also be
    // all digits, but it is too long to be one.
    let ends_in_number =
        labels.next_back().is_some_and(|label| label.bytes().all(|byte| byte.is_ascii_digit()));
    let is_address = ends_in_number && (host.contains('.') || host.parse::<u32>().is_ok());
    ensure!(!is_address, "is not a valid IP address");

    Ok(host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::callable_host;

    #[test]
    fn ip_addresses_are_normalized_and_names_are_unchanged() {
        for (host, expected) in [
            ("10.0.0.1", "10.0.0.1"),
            ("::1", "::1"),
            ("[::1]", "::1"),
            ("0:0:0:0:0:0:0:1", "::1"),
            ("[2001:DB8::1]", "2001:db8::1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("localhost", "localhost"),
            ("Web-1.example.com.", "Web-1.example.com."),
            ("my_service", "my_service"),
            ("bücher.example", "bücher.example"),
            ("7f3a", "7f3a"),
            ("123456789012", "123456789012"),
        ] {
            assert_eq!(callable_host(host).as_deref(), Ok(expected), "{host}");
        }
    }

    #[test]
    fn unreachable_hosts_are_rejected_with_a_reason() {
        for (host, word) in [
            ("", "empty"),
            ("127.0.0.1:9002", "port"),
            ("web:80", "port"),
            ("[::1]:80", "port"),
            ("http://web", "URL"),
            ("0.0.0.0", "reach"),
            ("::", "reach"),
            ("[::]", "reach"),
            ("255.255.255.255", "reach"),
            ("224.0.0.1", "multicast"),
            ("ff02::1", "multicast"),
            ("my host", "space"),
            (" 10.0.0.1", "space"),
            ("10.0.0.1\n", "space"),
            ("fe80::1%eth0", "eth0"),
            ("a/b", "'/'"),
            ("x;}", "';'"),
            ("a..b", "name"),
            (".", "name"),
            ("10.0.0.256", "IP address"),
            ("10.0.0", "IP address"),
            ("8080", "IP address"),
            ("[10.0.0.1]", "brackets"),
        ] {
            let err = callable_host(host).unwrap_err();
            assert!(err.contains(word), "{host:?} {err}");
        }

        assert!(callable_host(&"a".repeat(254)).is_err());
    }
}
