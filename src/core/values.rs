//! Deserializers for human-friendly configuration values. Each error message explains what to write
//! instead.

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use crate::identity::Network;

/// Loopback, link-local and private addresses.
const PRIVATE_NETWORKS: [&str; 9] = [
    "127.0.0.0/8",
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "169.254.0.0/16",
    "100.64.0.0/10",
    "::1/128",
    "fc00::/7",
    "fe80::/10",
];

/// Returns the networks that are not routable on the internet.
pub fn private_networks() -> Vec<Network> {
    PRIVATE_NETWORKS.iter().filter_map(|text| Network::parse(text)).collect()
}

/// Deserializes a string and converts it with `parse`.
pub fn from_string<'de, D: Deserializer<'de>, T, E: Display>(
    deserializer: D,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Deserializes a string and converts it with `parse`. An empty string yields `None`.
pub fn optional<'de, D: Deserializer<'de>, T, E: Display>(
    text: D,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, D::Error> {
    from_string(text, |text| if text.is_empty() { Ok(None) } else { parse(text).map(Some) })
}

/// Deserializes a list of strings and converts each with `parse`.
pub fn from_strings<'de, D: Deserializer<'de>, T, E: Display>(
    texts: D,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, D::Error> {
    let texts = Vec::<String>::deserialize(texts)?;
    texts.iter().map(|text| parse(text).map_err(D::Error::custom)).collect()
}

/// Deserializes a listen address.
pub fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    from_string(deserializer, parse_address)
}

/// Deserializes a listen address. An empty string yields `None`.
pub fn optional_address<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    optional(deserializer, parse_address)
}

/// Parses `IP:PORT` or `localhost:PORT`. Other host names are rejected, with a suggestion that
/// reuses the given port.
fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Ok(address);
    }

    let port = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    match port {
        Some(("localhost", port)) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        port => {
            let port = port.map_or(8081, |(_, port)| port);
            Err(format!(
                "{text:?} is not a valid listen address: specify an IP address of this \
                     machine and a port, such as \"10.0.0.1:{port}\", or \"0.0.0.0:{port}\" for \
                     all addresses"
            ))
        }
    }
}

/// Deserializes a list of networks in CIDR notation.
pub fn networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Network>, D::Error> {
    from_strings(deserializer, |text| {
        Network::parse(text).ok_or_else(|| {
            format!("{text:?} is not a network: expected ADDRESS/BITS, e.g. 10.0.0.0/8")
        })
    })
}

/// Formats `networks` in sorted order, so that the same set always produces the same string.
pub fn format_networks(networks: &[Network]) -> String {
    let mut texts: Vec<String> = networks.iter().map(Network::to_string).collect();
    texts.sort();
    if texts.is_empty() { "none".to_owned() } else { texts.join(" ") }
}

/// Deserializes a file system path.
pub fn path<'de, D: Deserializer<'de>>(text: D) -> Result<PathBuf, D::Error> {
    from_string(text, |text| parse_path(text, Path::exists))
}

/// Parses a path, rejecting a leading `~` because no shell expands it in the configuration.
///
/// Earlier versions treated `~` as a literal directory name. Such a directory may contain data, so
/// the path is accepted if it already exists.
fn parse_path(text: &str, exists: impl Fn(&Path) -> bool) -> Result<PathBuf, String> {
    let path = Path::new(text);
    match text.strip_prefix('~') {
        Some(rest) if !exists(path) => {
            let home = std::env::var("HOME").unwrap_or_else(|_| "/home/NAME".to_owned());
            Err(format!(
                "{text:?} begins with ~, which only a shell expands: specify the full path, \
                     such as \"{home}{rest}\""
            ))
        }
        _ => Ok(path.to_owned()),
    }
}

/// Deserializes a number of bytes, given as an integer or as a string with a unit.
pub fn bytes<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: TryFrom<u64>,
{
    deserializer.deserialize_any(ByteSizeVisitor(PhantomData))
}

struct ByteSizeVisitor<T>(PhantomData<T>);

impl<T: TryFrom<u64>> Visitor<'_> for ByteSizeVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number of bytes, such as 67108864 or \"64MiB\"")
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<T, E> {
        let bytes = u64::try_from(value).ok().and_then(|bytes| T::try_from(bytes).ok());
        bytes.ok_or_else(|| E::invalid_value(Unexpected::Signed(value), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        let bytes = parse_size(text).and_then(|bytes| T::try_from(bytes).ok());
        bytes.ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

/// Parses a size such as `64MiB`. All units are powers of two, including `kb`, `mb` and `gb`.
fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);

    let unit: u64 = match unit.trim() {
        "" => 1,
        "k" | "kb" | "kib" => 1 << 10,
        "m" | "mb" | "mib" => 1 << 20,
        "g" | "gb" | "gib" => 1 << 30,
        _ => return None,
    };

    number.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::{parse_address, parse_path, parse_size};

    #[test]
    fn sizes_can_have_a_unit() {
        for (text, bytes) in [
            ("64MiB", Some(64 << 20)),
            ("1 GiB", Some(1 << 30)),
            ("512k", Some(512 << 10)),
            ("67108864", Some(64 << 20)),
            ("64 apples", None),
            ("MiB", None),
            ("", None),
            ("99999999999GiB", None),
        ] {
            assert_eq!(parse_size(text), bytes, "{text}");
        }
    }

    #[test]
    fn existing_directory_named_tilde_is_accepted() {
        assert_eq!(parse_path("~/data", |_| true), Ok(PathBuf::from("~/data")));
        assert!(parse_path("~/data", |_| false).unwrap_err().contains("specify the full path"));
        assert_eq!(parse_path("data", |_| false), Ok(PathBuf::from("data")));
    }

    #[test]
    fn listen_address_requires_an_ip_and_a_port() {
        assert_eq!(parse_address("localhost:8081"), Ok("127.0.0.1:8081".parse().unwrap()));
        assert_eq!(parse_address(" [::]:1 "), Ok("[::]:1".parse().unwrap()));

        for text in ["roost-1:9000", ":9000", "*:9000"] {
            let err = parse_address(text).unwrap_err();
            assert!(err.contains("\"0.0.0.0:9000\""), "{err}");
        }
        assert!(parse_address("10.0.0.1").unwrap_err().contains("10.0.0.1:8081"));
    }
}
