//! Builds and encodes DNS responses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::rdata::{A, AAAA, CNAME, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use rand::Rng;

use roost_core::types::Zxid;

use super::limits::{DNS_ANSWERS_MAX, DNS_QUERY_BYTES_MAX, DNS_UDP_BYTES_MAX};
use super::name::{DnsQuestion, ServiceQuery, encode_address, split_datacenter};

/// The maximum UDP response size for a client without EDNS (RFC 1035).
const PLAIN_UDP_BYTES_MAX: u16 = 512;
/// The TC (truncation) bit in the third byte of the header (RFC 1035, section 4.1.1).
const TRUNCATED: u8 = 2;
/// The EDNS option for an extended DNS error, and the codes of "Stale Answer" and "Stale NXDOMAIN
/// Answer" (RFC 8914).
const EXTENDED_ERROR: u16 = 15;
const STALE_ANSWER: u16 = 3;
const STALE_NXDOMAIN_ANSWER: u16 = 19;
/// The SRV priority of every instance. Resolvers therefore choose by weight alone.
const PRIORITY: u16 = 1;
/// The SOA timers for secondary servers, in seconds. There are no secondaries, but the record
/// requires values.
const REFRESH_S: i32 = 3_600;
const RETRY_S: i32 = 600;
const EXPIRE_S: i32 = 86_400;

/// The zone for which this server is authoritative.
#[derive(Clone, Debug)]
pub(super) struct Zone {
    pub(super) domain: Name,
    /// The datacenter label that may follow the service in a name, as in Consul.
    pub(super) datacenter: String,
    pub(super) ttl_s: u32,
    pub(super) negative_ttl_s: u32,
}

/// Parses a domain into a lowercase, fully qualified name. Fails if it is invalid or the root.
pub fn parse_domain(text: &str) -> Result<Name, String> {
    let name = Name::from_ascii(text).ok().filter(|name| !name.is_root());
    let mut name =
        name.ok_or_else(|| format!("{text:?} is not a valid domain name, such as consul"))?;
    name.set_fqdn(true);
    Ok(name.to_lowercase())
}

/// An instance's endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DnsTarget {
    pub(super) host: Host,
    /// The host's address in the other IP version, if it has both.
    pub(super) other_address: Option<IpAddr>,
    /// The address of the instance's Consul node, if `host` is a name.
    pub(super) node_address: Option<IpAddr>,
    pub(super) port: u16,
    /// Always at least 1.
    pub(super) weight: u32,
    pub(super) tags: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Host {
    Address(IpAddr),
    Name(String),
}

/// The result of looking up a service name.
#[derive(Debug)]
pub(super) enum Lookup {
    /// The service exists and has these targets.
    Service(Arc<[DnsTarget]>),
    /// An empty non-terminal: no service has this name, but it is a dot-separated suffix of one.
    Parent,
    NotFound,
}

/// The transport over which a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

impl Zone {
    /// Returns the services that `request` may refer to, or none if it is not a service query.
    pub(super) fn service_candidates(&self, request: &Message) -> Vec<ServiceQuery> {
        let query = request.queries.first().filter(|query| self.domain.zone_of(query.name()));
        match query.map(|query| self.parse_name(query.name())) {
            Some(DnsQuestion::Service(candidates)) => candidates,
            _ => Vec::new(),
        }
    }

    /// Returns the datacenter that `request` names, if any.
    pub(super) fn named_datacenter(&self, request: &Message) -> Option<String> {
        let name = request.queries.first()?.name();
        if !self.domain.zone_of(name) {
            return None;
        }

        let depth = name.iter().count() - self.domain.iter().count();
        let labels: Result<Vec<_>, _> = name.iter().take(depth).map(std::str::from_utf8).collect();
        let labels = labels.ok()?;
        let (_, datacenter) = split_datacenter(&labels);
        datacenter.map(str::to_owned)
    }

    /// Returns the name that a CNAME or SRV `record` points to, if it is in this zone.
    pub(super) fn local_target<'a>(&self, record: &'a Record) -> Option<&'a Name> {
        let target = match &record.data {
            RData::CNAME(CNAME(target)) => target,
            RData::SRV(srv) => &srv.target,
            _ => return None,
        };
        self.domain.zone_of(target).then_some(target)
    }

    /// Parses a query name, which must be within the zone.
    fn parse_name(&self, name: &Name) -> DnsQuestion {
        let depth = name.iter().count() - self.domain.iter().count();
        let labels: Result<Vec<_>, _> = name.iter().take(depth).map(std::str::from_utf8).collect();
        labels.map_or(DnsQuestion::Invalid, |labels| DnsQuestion::parse(&labels, &self.datacenter))
    }

    /// Builds the response to `request`. `lookup` is the result of looking up its service
    /// candidates in the state at `zxid`.
    pub(super) fn respond(&self, request: &Message, zxid: Zxid, lookup: Lookup) -> Message {
        if request.metadata.op_code != OpCode::Query {
            return empty_response(request, ResponseCode::NotImp);
        }
        let [query] = &request.queries[..] else {
            return empty_response(request, ResponseCode::FormErr);
        };
        if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return empty_response(request, ResponseCode::BADVERS);
        }
        let is_internet = matches!(query.query_class(), DNSClass::IN | DNSClass::ANY);
        if !is_internet || !self.domain.zone_of(query.name()) {
            return empty_response(request, ResponseCode::Refused);
        }

        let mut response = empty_response(request, ResponseCode::NoError);
        response.metadata.authoritative = true;
        if !self.add_records(&mut response, query, zxid, lookup) {
            response.metadata.response_code = ResponseCode::NXDomain;
        }

        if response.answers.is_empty() {
            // The SOA record tells resolvers how long to cache the negative answer.
            let soa = Record::from_rdata(self.domain.clone(), self.negative_ttl_s, self.soa(zxid));
            response.add_authority(soa);
        }
        response
    }

    /// Adds the records that `query` asks for. Returns whether the name exists.
    fn add_records(
        &self,
        response: &mut Message,
        query: &Query,
        zxid: Zxid,
        lookup: Lookup,
    ) -> bool {
        let name = query.name();
        let kind = query.query_type();
        match self.parse_name(name) {
            DnsQuestion::Invalid => return false,
            DnsQuestion::Parent => {
                if *name == self.domain && matches!(kind, RecordType::SOA | RecordType::ANY) {
                    response.add_answer(Record::from_rdata(
                        name.clone(),
                        self.ttl_s,
                        self.soa(zxid),
                    ));
                }
            }
            DnsQuestion::Address(address) => {
                let record = self.address_record(name, address);
                if matches_type(kind, &record) {
                    response.add_answer(record);
                }
            }
            DnsQuestion::Service(_) => {
                let targets = match lookup {
                    Lookup::Service(targets) => targets,
                    // The name has no records, but it exists because there are services under it.
                    Lookup::Parent => return true,
                    Lookup::NotFound => return false,
                };

                let targets = without_self_references(targets, name);
                let shuffled = weighted_shuffle(&targets, &mut rand::rng());
                if kind == RecordType::SRV {
                    self.add_srv_records(response, name, &shuffled);
                } else {
                    self.add_address_records(response, name, kind, &shuffled);
                }
            }
        }
        true
    }

    /// Adds the instances' address records. If no instance has an IP address, adds a CNAME to one
    /// instance's host name for the resolver to follow.
    fn add_address_records(
        &self,
        response: &mut Message,
        name: &Name,
        kind: RecordType,
        targets: &[&DnsTarget],
    ) {
        let addresses = targets.iter().flat_map(|target| match target.host {
            Host::Address(address) => [Some(address), target.other_address],
            Host::Name(_) => [None, None],
        });

        // Deduplicate, because instances on the same host differ only in their port.
        let mut seen = BTreeSet::new();
        let records = addresses.flatten().filter(|address| seen.insert(*address));
        let records = records.map(|address| self.address_record(name, address));
        response
            .add_answers(records.filter(|record| matches_type(kind, record)).take(DNS_ANSWERS_MAX));

        if seen.is_empty()
            && let Some(host) = targets.iter().find_map(|target| self.target_name(target))
        {
            let alias = Record::from_rdata(name.clone(), self.ttl_s, RData::CNAME(CNAME(host)));

            // An address query gets the CNAME too, although it asked for a different type.
            if matches!(kind, RecordType::A | RecordType::AAAA) || matches_type(kind, &alias) {
                response.add_answer(alias);
            }
        }
    }

    /// Adds an SRV record per instance, and its target's address to the additional section.
    fn add_srv_records(&self, response: &mut Message, name: &Name, targets: &[&DnsTarget]) {
        let max_weight = targets.iter().map(|target| target.weight).max().unwrap_or_default();

        // Consul instances with different IDs can share their address and port.
        let mut seen = BTreeSet::new();
        let targets = targets.iter().filter(|target| seen.insert((&target.host, target.port)));
        let hosts = targets.filter_map(|target| Some((*target, self.target_name(target)?)));
        for (target, host) in hosts.take(DNS_ANSWERS_MAX) {
            let weight = scale_weight(target.weight, max_weight);
            let srv = SRV::new(PRIORITY, weight, target.port, host.clone());
            response.add_answer(Record::from_rdata(name.clone(), self.ttl_s, RData::SRV(srv)));

            // Repeat the address for instances that share a host, because HAProxy uses each address
            // record for only one instance.
            if let Host::Address(address) = target.host {
                response.add_additional(self.address_record(&host, address));
            }
        }
    }

    /// Returns the DNS name of an instance's host, or `None` if it is not a valid name.
    fn target_name(&self, target: &DnsTarget) -> Option<Name> {
        match &target.host {
            Host::Address(address) => self.encoded_address_name(*address),
            Host::Name(host) => {
                let mut name = Name::from_utf8(host).ok()?;
                name.set_fqdn(true);
                Some(name)
            }
        }
    }

    /// Returns the `HEX.addr` name that encodes `address`.
    fn encoded_address_name(&self, address: IpAddr) -> Option<Name> {
        let name = Name::from_ascii(format!("{}.addr", encode_address(address))).ok()?;
        name.append_domain(&self.domain).ok()
    }

    fn address_record(&self, name: &Name, address: IpAddr) -> Record {
        let data = match address {
            IpAddr::V4(address) => RData::A(A(address)),
            IpAddr::V6(address) => RData::AAAA(AAAA(address)),
        };
        Record::from_rdata(name.clone(), self.ttl_s, data)
    }

    fn soa(&self, zxid: Zxid) -> RData {
        let name = |label: &str| self.domain.prepend_label(label).unwrap_or_else(|_| Name::root());
        // The serial number is the zxid, truncated to 32 bits.
        let serial = zxid.0 as u32;
        let minimum = self.negative_ttl_s;
        let server = name("ns");
        let contact = name("hostmaster");
        RData::SOA(SOA::new(server, contact, serial, REFRESH_S, RETRY_S, EXPIRE_S, minimum))
    }
}

/// Gives the instances whose host is the queried `name` the address of their node, as Consul does.
/// A CNAME would point to itself.
fn without_self_references(targets: Arc<[DnsTarget]>, name: &Name) -> Arc<[DnsTarget]> {
    if targets.iter().all(|target| target.node_address.is_none()) {
        return targets;
    }

    let name = name.to_ascii();
    let is_queried =
        |host: &str| host.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
    let resolve = |target: &DnsTarget| match (&target.host, target.node_address) {
        (Host::Name(host), Some(address)) if is_queried(host) => {
            DnsTarget { host: Host::Address(address), ..target.clone() }
        }
        _ => target.clone(),
    };
    targets.iter().map(resolve).collect()
}

/// Scales a weight for an SRV record, so that `max_weight` maps to 65535. HAProxy divides weights
/// by 256, so small weights would otherwise all be equal.
fn scale_weight(weight: u32, max_weight: u32) -> u16 {
    let scaled = (u64::from(weight) * u64::from(u16::MAX)).div_ceil(u64::from(max_weight.max(1)));
    u16::try_from(scaled).unwrap_or(u16::MAX)
}

/// Returns whether `record` answers a query of type `kind`.
fn matches_type(kind: RecordType, record: &Record) -> bool {
    kind == RecordType::ANY || record.record_type() == kind
}

/// Builds a response to `request` with `code` and no records.
pub(super) fn empty_response(request: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.response_code = code;
    response.add_queries(request.queries.iter().take(1).cloned());

    if let Some(request_edns) = &request.edns {
        let mut edns = Edns::new();
        // Advertise the largest query that this server can receive.
        edns.set_max_payload(DNS_QUERY_BYTES_MAX);
        // Responses must echo the DO bit (RFC 3225), even though the zone is not signed.
        edns.set_dnssec_ok(request_edns.flags().dnssec_ok);
        response.set_edns(edns);
    }
    response
}

/// Marks `response` as coming from a stale state. Only a response with EDNS has room for that.
pub(super) fn mark_as_stale(response: &mut Message) {
    let code = match response.metadata.response_code {
        ResponseCode::NoError => STALE_ANSWER,
        ResponseCode::NXDomain => STALE_NXDOMAIN_ANSWER,
        _ => return,
    };

    if let Some(edns) = &mut response.edns {
        edns.options_mut().insert(EdnsOption::Unknown(EXTENDED_ERROR, code.to_be_bytes().to_vec()));
    }
}

/// Builds a FORMERR response that echoes the ID of an unparsable query. Returns `None` if the
/// message is shorter than a header, or is itself a response.
pub(super) fn format_error_response(query: &[u8]) -> Option<Vec<u8>> {
    const HEADER_BYTES: usize = 12;
    const IS_RESPONSE: u8 = 0x80;
    const FORMAT_ERROR: u8 = 1;

    let header = query.get(..HEADER_BYTES).filter(|header| header[2] & IS_RESPONSE == 0)?;

    // Copy the ID, the opcode and the RD bit.
    let mut response = vec![0; HEADER_BYTES];
    response[..2].copy_from_slice(&header[..2]);
    response[2] = IS_RESPONSE | header[2] & 0x79;
    response[3] = FORMAT_ERROR;
    Some(response)
}

/// Returns whether `message` is a query. Responses are ignored, so that two servers cannot be
/// tricked into an endless exchange.
pub(super) fn is_query(message: &Message) -> bool {
    message.metadata.message_type == MessageType::Query
}

/// Encodes `response` within the transport's size limit. Returns the bytes and whether the TC bit
/// is set, which tells the client to retry over TCP.
pub(super) fn encode(
    request: &Message,
    response: &Message,
    transport: Transport,
) -> Option<(Vec<u8>, bool)> {
    let accepted = request.edns.as_ref().map_or(PLAIN_UDP_BYTES_MAX, Edns::max_payload);
    let bytes_max = match transport {
        Transport::Udp => accepted.clamp(PLAIN_UDP_BYTES_MAX, DNS_UDP_BYTES_MAX),
        Transport::Tcp => u16::MAX,
    };

    let mut bytes = Vec::with_capacity(usize::from(PLAIN_UDP_BYTES_MAX));
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    response.emit(&mut encoder).ok()?;

    // Set TC only if answer records were dropped: clients can look up missing additional records
    // themselves (RFC 2181, section 9). Never set it over TCP, where there is no other transport to
    // try.
    let encoded_answers = usize::from(u16::from_be_bytes([*bytes.get(6)?, *bytes.get(7)?]));
    let is_truncated = transport == Transport::Udp && encoded_answers < response.answers.len();
    bytes[2] = bytes[2] & !TRUNCATED | if is_truncated { TRUNCATED } else { 0 };
    Some((bytes, is_truncated))
}

/// Shuffles `targets` so that each comes first with a probability proportional to its weight. See
/// Efraimidis and Spirakis, "Weighted random sampling with a reservoir".
fn weighted_shuffle<'a>(targets: &'a [DnsTarget], rng: &mut impl Rng) -> Vec<&'a DnsTarget> {
    let mut keyed: Vec<(f64, &DnsTarget)> = targets
        .iter()
        .map(|target| (-(1.0 - rng.random::<f64>()).ln() / f64::from(target.weight), target))
        .collect();
    keyed.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    keyed.into_iter().map(|(_, target)| target).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn target(host: &str, port: u16, weight: u32) -> DnsTarget {
        let host = host.parse().map_or_else(|_| Host::Name(host.to_owned()), Host::Address);
        DnsTarget {
            host,
            other_address: None,
            node_address: None,
            port,
            weight,
            tags: Default::default(),
        }
    }

    fn zone() -> Zone {
        let domain = parse_domain("Consul").unwrap();
        let datacenter = "dc1".to_owned();
        Zone { domain, datacenter, ttl_s: 5, negative_ttl_s: 7 }
    }

    fn query(name: &str, kind: RecordType) -> Message {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message
    }

    /// Responds to `request` as if every service had `targets`, except `none`, which does not
    /// exist.
    fn resolve(targets: &[DnsTarget], request: &Message) -> Message {
        let exists =
            zone().service_candidates(request).iter().any(|candidate| candidate.service != "none");
        let lookup = if exists { Lookup::Service(targets.into()) } else { Lookup::NotFound };
        zone().respond(request, Zxid(3), lookup)
    }

    fn sorted_rdata(records: &[Record]) -> Vec<String> {
        let mut lines: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
        lines.sort();
        lines
    }

    #[test]
    fn response_has_records_of_the_queried_type() {
        let targets = [
            target("10.0.0.5", 80, 100),
            target("10.0.0.5", 81, 100),
            target("2001:db8::7", 82, 1),
            target("h.example", 83, 70_000),
        ];
        let resolve_type = |kind| resolve(&targets, &query("web.service.consul.", kind));

        assert_eq!(sorted_rdata(&resolve_type(RecordType::A).answers), ["10.0.0.5"]);
        assert_eq!(sorted_rdata(&resolve_type(RecordType::AAAA).answers), ["2001:db8::7"]);

        let srv = resolve_type(RecordType::SRV);
        let expected = [
            "1 1 82 20010db8000000000000000000000007.addr.consul.",
            "1 65535 83 h.example.",
            "1 94 80 0a000005.addr.consul.",
            "1 94 81 0a000005.addr.consul.",
        ];
        assert_eq!(sorted_rdata(&srv.answers), expected);
        assert_eq!(sorted_rdata(&srv.additionals), ["10.0.0.5", "10.0.0.5", "2001:db8::7"]);
        assert!(srv.answers.iter().all(|record| record.ttl == 5));
    }

    #[test]
    fn dual_stack_instances_at_one_address_have_one_record_of_each_type() {
        let other_address = "fd00::5".parse().ok();
        let dual_stack = DnsTarget { other_address, ..target("10.0.0.5", 80, 100) };
        let targets = [dual_stack.clone(), dual_stack];

        for (kind, expected) in [
            (RecordType::A, "10.0.0.5"),
            (RecordType::AAAA, "fd00::5"),
            (RecordType::SRV, "1 65535 80 0a000005.addr.consul."),
        ] {
            let response = resolve(&targets, &query("web.service.consul.", kind));
            assert_eq!(sorted_rdata(&response.answers), [expected]);
        }
    }

    #[test]
    fn canary_keeps_its_share_when_haproxy_divides_weights_by_256() {
        let shares = |weights: &[u32]| -> Vec<u16> {
            let max_weight = *weights.iter().max().unwrap();
            weights.iter().map(|weight| scale_weight(*weight, max_weight).div_ceil(256)).collect()
        };
        assert_eq!(shares(&[5, 100]), [13, 256]);
        assert_eq!(shares(&[100, 100]), [256, 256]);
        assert_eq!(shares(&[1, u32::MAX]), [1, 256]);
    }

    #[test]
    fn cname_is_returned_only_if_no_instance_has_an_address() {
        let named = target("h.example", 80, 1);
        let answers_for = |targets: &[DnsTarget], kind| {
            sorted_rdata(&resolve(targets, &query("web.service.consul.", kind)).answers)
        };

        for kind in [RecordType::A, RecordType::AAAA, RecordType::CNAME, RecordType::ANY] {
            assert_eq!(answers_for(std::slice::from_ref(&named), kind), ["h.example."], "{kind}");
        }
        assert!(answers_for(std::slice::from_ref(&named), RecordType::TXT).is_empty());

        let both = [named, target("10.0.0.5", 80, 1)];
        assert_eq!(answers_for(&both, RecordType::A), ["10.0.0.5"]);
        assert!(answers_for(&both, RecordType::AAAA).is_empty());
    }

    #[test]
    fn negative_answers_have_the_right_code_and_a_soa_record() {
        let web = [target("10.0.0.5", 80, 100)];
        for (name, kind, code) in [
            ("web.service.consul.", RecordType::AAAA, ResponseCode::NoError),
            ("service.consul.", RecordType::A, ResponseCode::NoError),
            ("none.service.consul.", RecordType::A, ResponseCode::NXDomain),
            ("web.consul.", RecordType::A, ResponseCode::NXDomain),
        ] {
            let response = resolve(&web, &query(name, kind));
            assert_eq!(
                (response.metadata.response_code, response.answers.len()),
                (code, 0),
                "{name}"
            );
            let [soa] = &response.authorities[..] else { panic!("{name} needs a SOA record") };
            assert_eq!((soa.record_type(), soa.ttl), (RecordType::SOA, 7), "{name}");
        }

        let elsewhere = resolve(&web, &query("web.example.", RecordType::A));
        assert_eq!(elsewhere.metadata.response_code, ResponseCode::Refused);
        assert!(!elsewhere.metadata.authoritative && elsewhere.authorities.is_empty());
    }

    #[test]
    fn oversized_udp_response_is_truncated() {
        let many: Vec<DnsTarget> =
            (0..2_000).map(|n| target(&format!("10.1.{}.{}", n / 200, n % 200), 80, 1)).collect();
        let mut request = query("web.service.consul.", RecordType::SRV);
        let response = resolve(&many, &request);
        assert_eq!(response.answers.len(), DNS_ANSWERS_MAX);

        let round_trip = |request: &Message, transport| {
            let (bytes, is_truncated) = encode(request, &response, transport).unwrap();
            let decoded = Message::from_vec(&bytes).unwrap();
            assert_eq!(decoded.metadata.truncation, is_truncated);
            (bytes.len(), is_truncated, decoded.answers.len())
        };

        let (bytes, is_truncated, count) = round_trip(&request, Transport::Udp);
        assert!(bytes <= 512 && is_truncated && count > 8, "{bytes} {count}");

        let mut edns = Edns::new();
        edns.set_max_payload(u16::MAX);
        request.set_edns(edns);
        let (bytes, is_truncated, edns_count) = round_trip(&request, Transport::Udp);
        assert!(bytes <= usize::from(DNS_UDP_BYTES_MAX) && is_truncated && edns_count > count);
        assert!(!round_trip(&request, Transport::Tcp).1);
    }

    #[test]
    fn large_edns_payload_fits_all_addresses() {
        let many: Vec<DnsTarget> =
            (0..250).map(|n| target(&format!("10.1.{}.{}", n / 200, n % 200), 80, 1)).collect();
        let mut request = query("web.service.consul.", RecordType::A);
        let mut edns = Edns::new();
        edns.set_max_payload(8_192);
        request.set_edns(edns);

        let (bytes, is_truncated) =
            encode(&request, &resolve(&many, &request), Transport::Udp).unwrap();
        let decoded = Message::from_vec(&bytes).unwrap();
        assert_eq!((decoded.answers.len(), is_truncated), (250, false));
    }

    #[test]
    fn dropping_additional_records_does_not_set_the_tc_bit() {
        let targets: Vec<DnsTarget> =
            (1..=25).map(|n| target(&format!("10.1.0.{n}"), 80, 1)).collect();
        let mut request = query("web.service.consul.", RecordType::SRV);
        let mut edns = Edns::new();
        edns.set_max_payload(1_232).set_dnssec_ok(true);
        request.set_edns(edns);

        let response = resolve(&targets, &request);
        let (bytes, _) = encode(&request, &response, Transport::Udp).unwrap();
        let decoded = Message::from_vec(&bytes).unwrap();
        assert_eq!((decoded.answers.len(), decoded.metadata.truncation), (25, false));
        assert!(decoded.additionals.len() < 25, "{}", decoded.additionals.len());
        assert!(decoded.edns.unwrap().flags().dnssec_ok);
    }

    #[test]
    fn instances_come_first_in_proportion_to_their_weight() {
        let targets = [target("10.0.0.1", 1, 300), target("10.0.0.2", 2, 100)];
        let mut rng = StdRng::seed_from_u64(7);
        let first = |_| weighted_shuffle(&targets, &mut rng)[0].port == 1;
        let count = (0..4_000).map(first).filter(|is_first| *is_first).count();
        assert!((2_850..3_150).contains(&count), "{count} of 4000");
    }
}
