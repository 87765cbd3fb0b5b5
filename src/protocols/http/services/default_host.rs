//! Chooses the host of a live registration that specifies none.
//!
//! The address from which the node sees the client is right for a direct connection, and for a
//! container with a published port. Behind a proxy, it is the proxy's address. A client can
//! therefore state both ends of its own connection, in headers that older nodes ignore.
//!
//! These headers need not be trusted. They only choose a value that the client could have sent as
//! `host`, and never affect its identity.

use std::net::IpAddr;

use axum::http::HeaderMap;

/// The headers by which a proxy reveals itself.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// Returns the default host for a request that arrived from the address `seen`.
pub(super) fn default_host(headers: &HeaderMap, seen: &str) -> String {
    match address_behind_proxy(headers, seen) {
        Some(address) => address.to_string(),
        None => seen.to_owned(),
    }
}

/// Returns the address that the client states as its own.
pub(super) fn local_address(headers: &HeaderMap) -> Option<IpAddr> {
    parse_address(headers, "roost-local-address")
}

/// Returns the client's own address, if the request evidently came through another host's proxy.
fn address_behind_proxy(headers: &HeaderMap, seen: &str) -> Option<IpAddr> {
    let local = local_address(headers)?;
    let seen: IpAddr = seen.parse().ok()?;

    // A sidecar proxy is reached over loopback, and its address is also that of the client.
    if local.is_loopback() && !seen.is_loopback() {
        return None;
    }

    // A TCP proxy adds no header, but the request comes from where the client has sent it.
    let is_relayed = parse_address(headers, "roost-remote-address") == Some(seen);
    let has_proxy_header = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
    (is_relayed || has_proxy_header).then_some(local)
}

fn parse_address(headers: &HeaderMap, name: &str) -> Option<IpAddr> {
    let address: IpAddr = headers.get(name)?.to_str().ok()?.parse().ok()?;
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_own_address_is_used_only_behind_an_evident_proxy() {
        let seen = "10.0.0.9";
        let cases = [
            ("an HTTP proxy", "10.0.1.5", "10.0.1.9", true, "10.0.1.5"),
            ("a TCP proxy", "::ffff:10.0.1.5", seen, false, "10.0.1.5"),
            ("a container", "172.17.0.2", "10.0.0.1", false, seen),
            ("a sidecar", "127.0.0.1", "127.0.0.1", true, seen),
            ("an unusable address", "fe80::1%eth0", seen, true, seen),
        ];

        for (case, local, remote, is_forwarded, expected) in cases {
            let mut headers = HeaderMap::new();
            headers.insert("roost-local-address", local.parse().unwrap());
            headers.insert("roost-remote-address", remote.parse().unwrap());
            if is_forwarded {
                headers.insert("x-forwarded-for", "192.0.2.1".parse().unwrap());
            }
            assert_eq!(default_host(&headers, seen), expected, "{case}");
        }
    }
}
