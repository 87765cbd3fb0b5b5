use core::net::{IpAddr, Ipv4Addr};

/// The maximum length of a DNS name.
const NAME_CHARS_MAX: usize = 253;

/// Why consumers could not connect to a host. The message is the rest of a sentence that starts
/// with the host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// The host is the empty string.
    #[error("is empty: specify the host name or IP address of the instance")]
    Empty,

    /// An IPv4 address is written in brackets.
    #[error("has brackets, which are only valid around an IPv6 address")]
    BracketedIpv4,

    /// The address is unspecified or the broadcast address.
    #[error(
        "is not an address that consumers can connect to: specify the address at which they \
         reach the instance"
    )]
    Unroutable,

    /// The address is a multicast address.
    #[error("is a multicast address: specify the address of a single instance")]
    Multicast,

    /// The host has a scheme.
    #[error("is a URL: specify only the host name or IP address")]
    Url,

    /// The host ends in a port.
    #[error("contains a port: specify it in the port field instead")]
    HasPort,

    /// The host contains whitespace.
    #[error("contains a space")]
    HasSpace,

    /// The address has this IPv6 zone.
    #[error("has the zone {0:?}, which is only meaningful on one machine")]
    HasZone(String),

    /// The name contains this character.
    #[error("contains {0:?}, which is not allowed in a host name")]
    InvalidCharacter(char),

    /// The name is too long or has an empty label.
    #[error("is not a valid host name")]
    InvalidName,

    /// The host looks like an IP address, but is not one.
    #[error("is not a valid IP address")]
    InvalidAddress,
}

/// Validates `host` and normalizes it for use in an instance address. An IP address is converted to
/// its canonical form without brackets, and a host name is returned unchanged.
///
/// Fails if consumers could not connect to the host.
pub fn validate_host(host: &str) -> Result<String, HostError> {
    if host.is_empty() {
        return Err(HostError::Empty);
    }
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match bare.unwrap_or(host).parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) if bare.is_some() => Err(HostError::BracketedIpv4),
        Ok(ip) => validate_ip(ip.to_canonical()),
        Err(_) => validate_host_name(host),
    }
}

fn validate_ip(ip: IpAddr) -> Result<String, HostError> {
    let is_unroutable = match ip {
        IpAddr::V4(ip) => ip.octets()[0] == 0 || ip == Ipv4Addr::BROADCAST,
        IpAddr::V6(ip) => ip.is_unspecified(),
    };

    if is_unroutable {
        return Err(HostError::Unroutable);
    }
    if ip.is_multicast() {
        return Err(HostError::Multicast);
    }

    Ok(ip.to_string())
}

fn validate_host_name(host: &str) -> Result<String, HostError> {
    if host.contains("://") {
        return Err(HostError::Url);
    }

    let ends_in_port = |(_, port): (&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
    let has_port = host.rsplit_once(':').is_some_and(ends_in_port);
    if has_port {
        return Err(HostError::HasPort);
    }

    if host.contains(char::is_whitespace) {
        return Err(HostError::HasSpace);
    }
    if let Some((_, zone)) = host.split_once('%') {
        return Err(HostError::HasZone(zone.to_owned()));
    }

    // Allow letters of any script, because resolvers convert internationalized names.
    let is_allowed = |c: char| c.is_alphanumeric() || "-._".contains(c);
    if let Some(invalid) = host.chars().find(|c| !is_allowed(*c)) {
        return Err(HostError::InvalidCharacter(invalid));
    }

    let mut labels = host.strip_suffix('.').unwrap_or(host).split('.');
    let is_valid = host.chars().count() <= NAME_CHARS_MAX && !labels.clone().any(str::is_empty);
    if !is_valid {
        return Err(HostError::InvalidName);
    }

    // Resolvers interpret a name that ends in a number as an IP address. A container ID may also be
    // all digits, but it is too long to be one.
    let ends_in_number =
        labels.next_back().is_some_and(|label| label.bytes().all(|byte| byte.is_ascii_digit()));
    let is_address = ends_in_number && (host.contains('.') || host.parse::<u32>().is_ok());
    if is_address {
        return Err(HostError::InvalidAddress);
    }

    Ok(host.to_owned())
}

/// Like [`validate_host`], with the error as a string. This is the form that the SDK has always
/// offered.
pub fn callable_host(host: &str) -> Result<String, String> {
    validate_host(host).map_err(|err| err.to_string())
}

#[cfg(test)]
mod tests {
    use super::validate_host;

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
            assert_eq!(validate_host(host).as_deref(), Ok(expected), "{host}");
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
            let err = validate_host(host).unwrap_err().to_string();
            assert!(err.contains(word), "{host:?} {err}");
        }

        assert!(validate_host(&"a".repeat(254)).is_err());
    }
}
