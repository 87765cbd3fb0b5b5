//! Decides how the address of a link follows what the other site announces about itself.

use crate::api::SiteAddress;

/// A change to a link's address that has yet to be tested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressUpdate {
    /// The certificate authority and all URLs to test.
    pub candidate: SiteAddress,
    /// The URLs that stay even if they do not respond at the moment.
    kept: Vec<String>,
}

impl AddressUpdate {
    /// Compares the `stored` address with the members and the authority that were `announced`.
    pub fn new(stored: &SiteAddress, announced: &SiteAddress) -> AddressUpdate {
        let mut candidate = stored.clone();
        let mut kept = stored.urls.clone();

        // Only an operator changes the scheme, so that no announcement can turn TLS off.
        let has_tls = stored.urls.iter().any(|url| url.starts_with("https://"));
        let scheme = if has_tls { "https" } else { "http" };
        if has_tls && announced.ca.is_some() {
            candidate.ca.clone_from(&announced.ca);
        }

        // A link that uses no member's address goes through a proxy, and must not bypass it.
        let members = announced.urls.iter().filter_map(|url| url.split_once("://"));
        let members: Vec<String> = members.map(|(_, host)| format!("{scheme}://{host}")).collect();
        if stored.urls.iter().any(|url| members.contains(url)) {
            kept.retain(|url| members.contains(url));
            candidate.urls.extend(members.into_iter().filter(|url| !stored.urls.contains(url)));
        }

        AddressUpdate { candidate, kept }
    }

    /// Returns the address to store, given the candidate's URLs that are `responding`.
    pub fn confirmed(&self, responding: &[String]) -> SiteAddress {
        let mut address = self.candidate.clone();
        address.urls.retain(|url| responding.contains(url) || self.kept.contains(url));
        address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(scheme: &str, hosts: &str, ca: Option<&str>) -> SiteAddress {
        let urls = hosts.split(' ').map(|host| format!("{scheme}://{host}:1")).collect();
        SiteAddress { urls, ca: ca.map(str::to_owned), ..SiteAddress::default() }
    }

    #[test]
    fn a_link_follows_the_members_that_it_can_reach() {
        let site = |hosts| address("http", hosts, None);
        for (stored, members, responding, expected) in [
            ("a b", "b c", "b c", "b c"),
            ("a b", "a b c", "a", "a b"),
            ("proxy", "a b", "proxy a b", "proxy"),
            ("proxy a", "a b", "proxy a b", "proxy a b"),
        ] {
            let update = AddressUpdate::new(&site(stored), &site(members));
            assert_eq!(update.confirmed(&site(responding).urls), site(expected));
        }
    }

    #[test]
    fn an_announcement_replaces_the_authority_but_never_turns_tls_off() {
        let stored = address("https", "a", Some("old"));
        let rotated = address("https", "a", Some("new"));
        assert_eq!(AddressUpdate::new(&stored, &rotated).candidate, rotated);

        let update = AddressUpdate::new(&stored, &address("http", "a b", None));
        assert_eq!(update.candidate, address("https", "a b", Some("old")));
    }
}
