//! Parses entries that are URLs, as written by Motan and by Dubbo's interface-level discovery.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::{Endpoint, Instance};
use crate::registry::edition::Edition;
use crate::registry::error::EntryError;
use crate::types::{map_of, parse_address};

/// A parsed URL.
pub(in crate::registry) struct Url {
    pub(in crate::registry) scheme: String,
    pub(in crate::registry) host: String,
    pub(in crate::registry) port: Option<u16>,
    pub(in crate::registry) parameters: BTreeMap<String, String>,
}

impl Url {
    /// Parses a URL whose parameters are percent-encoded.
    pub(in crate::registry) fn parse(text: &str) -> Result<Url, EntryError> {
        Url::parse_with(text, true)
    }

    /// Parses a URL taken from a znode name. Dubbo encodes the URL as a whole, and `text` has
    /// already been decoded, so only the first edition decodes the parameters again.
    pub(in crate::registry) fn from_name(edition: Edition, text: &str) -> Result<Url, EntryError> {
        Url::parse_with(text, edition == Edition::First)
    }

    fn parse_with(text: &str, is_encoded: bool) -> Result<Url, EntryError> {
        let invalid = || EntryError::InvalidUrl(text.chars().take(80).collect());
        let is_scheme =
            |scheme: &str| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        if scheme.is_empty() || !is_scheme(scheme) {
            return Err(invalid());
        }

        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (host, port) = parse_authority(rest).ok_or_else(invalid)?;

        let decode = |text: &str| {
            if is_encoded {
                percent_decode_str(text).decode_utf8_lossy().into_owned()
            } else {
                text.to_owned()
            }
        };
        let pair =
            |pair: &str| pair.split_once('=').map(|(key, value)| (decode(key), decode(value)));
        let parameters = map_of(query.split('&').filter_map(pair));
        Ok(Url { scheme: scheme.to_owned(), host, port, parameters })
    }

    fn into_instance(self, layout: &'static str) -> Result<Instance, EntryError> {
        let port = self.port.ok_or(EntryError::UrlWithoutPort)?;
        let mut instance = Instance::new(layout, &self.host, port)?;
        instance.endpoints = vec![Endpoint { protocol: self.scheme, host: self.host, port }];

        let param = |name: &str| self.parameters.get(name).cloned();
        if let Some(weight) = param("weight").and_then(|weight| weight.parse().ok()) {
            instance.weight = weight;
        }

        let has_value =
            |name: &str, expected: &str| param(name).is_some_and(|value| value == expected);
        if has_value("disabled", "true") || has_value("enabled", "false") {
            instance.status = "out_of_service".to_owned();
        }

        instance.group = param("group").filter(|group| !group.is_empty());
        instance.release = param("version");
        instance.metadata_revision = param("revision");
        instance.metadata = self.parameters;
        Ok(instance)
    }
}

/// Extracts the host and port from the part of a URL after its scheme.
pub(super) fn parse_authority(rest: &str) -> Option<(String, Option<u16>)> {
    let authority = rest.split(['/', '?']).next().unwrap_or(rest);
    parse_address(authority.rsplit('@').next().unwrap_or(authority))
}

/// Percent-decodes the znode `name` and parses it as a URL.
pub(super) fn parse_znode_name(edition: Edition, name: &str) -> Result<Url, EntryError> {
    let decoded = percent_decode_str(name).decode_utf8();
    Url::from_name(edition, &decoded.map_err(|_| EntryError::NameNotUtf8)?)
}

/// Parses the znode name of a Dubbo provider.
pub(super) fn parse_dubbo(edition: Edition, name: &str) -> Result<Instance, EntryError> {
    let url = parse_znode_name(edition, name)?;
    let is_other = matches!(url.scheme.as_str(), "consumer" | "override" | "route" | "empty");
    if is_other {
        return Err(EntryError::NotAProvider(url.scheme));
    }
    url.into_instance("dubbo")
}

/// Returns the parameters of the URL in the znode `name`, plus its host under the key `host`.
pub(super) fn parse_parameters(name: &str) -> Result<BTreeMap<String, String>, EntryError> {
    let Url { host, mut parameters, .. } = parse_znode_name(Edition::Present, name)?;
    parameters.insert("host".to_owned(), host);
    Ok(parameters)
}

/// Parses the data of a Motan entry.
pub(super) fn parse_motan(data: Option<&[u8]>) -> Result<Instance, EntryError> {
    let data = data.filter(|data| !data.is_empty()).ok_or(EntryError::NoData)?;
    let text = std::str::from_utf8(data).map_err(|_| EntryError::DataNotUtf8)?;
    Url::parse(text.trim())?.into_instance("motan")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_requires_a_valid_scheme() {
        assert!(Url::parse("service-discovery-registry://h:1").is_ok());
        for text in ["a_b://h:1", "://h:1", "see http://h:1", "h:1"] {
            assert!(Url::parse(text).is_err(), "{text}");
        }
    }
}
