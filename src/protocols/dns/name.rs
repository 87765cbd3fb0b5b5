//! Parses the part of a query name that precedes the domain.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// What a query name refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DnsQuestion {
    /// An empty non-terminal: a name that has no records, but has names under it.
    Parent,
    /// The candidate services, of which the first existing one is used. A name can be ambiguous
    /// because service names and tags may contain dots.
    Service(Vec<ServiceQuery>),
    /// An IP address, encoded as hex digits.
    Address(IpAddr),
    /// A name that cannot exist.
    Invalid,
}

/// A service name, and optionally a tag that its instances must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceQuery {
    pub(super) service: String,
    pub(super) tag: Option<String>,
    /// Whether the name is that of a prepared query, with which Consul clients ask for failover.
    pub(super) is_prepared: bool,
}

impl DnsQuestion {
    /// Parses `labels`, which exclude the domain. A name in a datacenter other than `datacenter` is
    /// invalid.
    pub(super) fn parse(labels: &[&str], datacenter: &str) -> DnsQuestion {
        match strip_datacenter(labels, datacenter) {
            None => DnsQuestion::Invalid,
            Some([]) => DnsQuestion::Parent,
            Some([names @ .., kind]) if label_eq(kind, "addr") => match names {
                [] => DnsQuestion::Parent,
                [digits] => {
                    decode_address(digits).map_or(DnsQuestion::Invalid, DnsQuestion::Address)
                }
                _ => DnsQuestion::Invalid,
            },
            Some([names @ .., kind]) if label_eq(kind, "service") => match names {
                [] => DnsQuestion::Parent,
                [name @ .., last] if last.starts_with('_') => parse_rfc2782(name, last),
                _ => parse_standard(names),
            },
            Some([names @ .., kind]) if label_eq(kind, "query") => parse_prepared(names),
            Some([name @ .., last]) if last.starts_with('_') => parse_rfc2782(name, last),
            Some(_) => DnsQuestion::Invalid,
        }
    }
}

/// Strips a trailing datacenter, such as `dc1` or `dc1.dc`, from `labels`. Returns `None` if it is
/// not the `local` datacenter.
fn strip_datacenter<'a>(labels: &'a [&'a str], local: &str) -> Option<&'a [&'a str]> {
    let (rest, datacenter) = split_datacenter(labels);
    datacenter.is_none_or(|datacenter| label_eq(datacenter, local)).then_some(rest)
}

/// Splits `labels` into the leading ones and the datacenter, if they end with one.
pub(super) fn split_datacenter<'a>(labels: &'a [&'a str]) -> (&'a [&'a str], Option<&'a str>) {
    match labels {
        [suffix] if label_eq(suffix, "dc") => (&labels[..0], None),
        [rest @ .., datacenter, suffix] if label_eq(suffix, "dc") => (rest, Some(*datacenter)),
        [.., kind]
            if label_eq(kind, "service") || label_eq(kind, "addr") || kind.starts_with('_') =>
        {
            (labels, None)
        }
        // A datacenter can also be called `query`.
        [.., kind, last]
            if label_eq(last, "query") && !label_eq(kind, "service") && !label_eq(kind, "addr") =>
        {
            (labels, None)
        }
        [kind] if label_eq(kind, "query") => (labels, None),
        [rest @ .., datacenter] => (rest, Some(*datacenter)),
        [] => (labels, None),
    }
}

fn label_eq(label: &str, word: &str) -> bool {
    label.eq_ignore_ascii_case(word)
}

/// Parses the RFC 2782 form: `_name`, followed by `_tcp` or `_tag`. A suffix of such a name is an
/// empty non-terminal.
fn parse_rfc2782(name: &[&str], protocol: &str) -> DnsQuestion {
    let name = name.join(".");
    let Some(service) = name.strip_prefix('_') else { return DnsQuestion::Parent };
    let tag = Some(protocol[1..].to_owned()).filter(|tag| !label_eq(tag, "tcp"));
    DnsQuestion::Service(vec![ServiceQuery {
        service: service.to_owned(),
        tag,
        is_prepared: false,
    }])
}

/// Parses `name` or `tag.name`. A service name may contain dots, so the whole name is the first
/// candidate.
fn parse_standard(names: &[&str]) -> DnsQuestion {
    let mut candidates =
        vec![ServiceQuery { service: names.join("."), tag: None, is_prepared: false }];
    if let Some((tag, name)) = names.split_first()
        && !name.is_empty()
    {
        candidates.push(ServiceQuery {
            service: name.join("."),
            tag: Some((*tag).to_owned()),
            is_prepared: false,
        });
    }
    DnsQuestion::Service(candidates)
}

/// Parses the name of a prepared query, `name` or `_name._tcp`, which stands for that service.
fn parse_prepared(names: &[&str]) -> DnsQuestion {
    let service = match names {
        [] => None,
        [name @ .., last] if last.starts_with('_') => {
            name.join(".").strip_prefix('_').map(str::to_owned)
        }
        _ => Some(names.join(".")),
    };
    service.map_or(DnsQuestion::Parent, |service| {
        DnsQuestion::Service(vec![ServiceQuery { service, tag: None, is_prepared: true }])
    })
}

/// Encodes `address` as a label of hex digits.
pub(super) fn encode_address(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn decode_address(digits: &str) -> Option<IpAddr> {
    let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    match digits.len() {
        8 if is_hex => Some(Ipv4Addr::from_bits(u32::from_str_radix(digits, 16).ok()?).into()),
        32 if is_hex => Some(Ipv6Addr::from_bits(u128::from_str_radix(digits, 16).ok()?).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str) -> DnsQuestion {
        DnsQuestion::parse(
            &name.split('.').filter(|label| !label.is_empty()).collect::<Vec<_>>(),
            "dc1",
        )
    }

    fn service(candidates: &[(&str, Option<&str>)]) -> DnsQuestion {
        let to_query = |(service, tag): &(&str, Option<&str>)| ServiceQuery {
            service: (*service).to_owned(),
            tag: tag.map(str::to_owned),
            is_prepared: false,
        };
        DnsQuestion::Service(candidates.iter().map(to_query).collect())
    }

    #[test]
    fn parses_every_form_of_consul_service_name() {
        let web = service(&[("web", None)]);
        for name in ["web.service", "web.SERVICE.dc1", "web.service.DC1.dc", "_web._tcp"] {
            assert_eq!(parse(name), web, "{name}");
        }
        assert_eq!(parse("_web._TCP.service.dc1"), web);

        assert_eq!(parse("_web._v2"), service(&[("web", Some("v2"))]));
        assert_eq!(parse("v2.web.service"), service(&[("v2.web", None), ("web", Some("v2"))]));

        let dotted = [("com.shop.Pay", None), ("shop.Pay", Some("com"))];
        assert_eq!(parse("com.shop.Pay.service"), service(&dotted));
        assert_eq!(parse("_com.shop.Pay._tcp"), service(&[("com.shop.Pay", None)]));
    }

    #[test]
    fn prepared_query_stands_for_the_service_with_its_name() {
        let web = ServiceQuery { service: "web".to_owned(), tag: None, is_prepared: true };
        for name in ["web.query", "web.QUERY.dc1", "web.query.dc1.dc", "_web._tcp.query"] {
            assert_eq!(parse(name), DnsQuestion::Service(vec![web.clone()]), "{name}");
        }
        assert_eq!(split_datacenter(&["web", "service", "query"]).1, Some("query"));
    }

    #[test]
    fn address_labels_round_trip() {
        for address in ["10.0.0.7", "::1", "2001:db8::a"] {
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(
                parse(&format!("{}.addr.dc1", encode_address(address))),
                DnsQuestion::Address(address)
            );
        }

        for bad in ["0a00.addr", "+a000007.addr", "0a00000g.addr"] {
            assert_eq!(parse(bad), DnsQuestion::Invalid, "{bad}");
        }
    }

    #[test]
    fn parents_exist_and_other_names_do_not() {
        for parent in [
            "",
            "service",
            "addr",
            "query",
            "_tcp.query",
            "dc1",
            "service.dc1",
            "dc1.dc",
            "dc",
            "_tcp",
            "pay._tcp.service",
        ] {
            assert_eq!(parse(parent), DnsQuestion::Parent, "{parent:?}");
        }

        for invalid in ["web", "web.service.dc2", "web.query.dc2", "h1.node", "web.service.dc2.dc"]
        {
            assert_eq!(parse(invalid), DnsQuestion::Invalid, "{invalid:?}");
        }
    }
}
