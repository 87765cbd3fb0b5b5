//! Converts a service's instances to a `ClusterLoadAssignment`.
//!
//! If one endpoint is invalid, clients reject the whole assignment and keep the previous one.
//! Instances that they would reject are therefore omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64;

use roost_cluster::blocking::work_on;
use roost_core::registry::{
    Health, STATUS_DEFAULT, WEIGHT_DEFAULT, addr, is_protocol_specific_key, retain_callable,
};
use roost_core::types::{bare_host, map_of};

use super::messages::{
    Address, ClusterLoadAssignment, DropOverload, Endpoint, EndpointMetadata, LbEndpoint, Locality,
    LocalityLbEndpoints, Percentage, Policy, SocketAddress, Struct, Value,
};
use super::resources::{ResourceKind, any};
use crate::services::PackedLabels;

/// The metadata key for an instance's zone.
const ZONE: &str = "zone";
/// `HEALTHY` in `envoy.config.core.v3.HealthStatus`
const HEALTHY: i32 = 1;
/// The metadata namespace that Envoy's subset load balancer reads.
const LOAD_BALANCER: &str = "envoy.lb";

/// The fields of an instance that determine its endpoint.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct EndpointInstance {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) weight: u32,
    pub(super) status: String,
    pub(super) health: Health,
    pub(super) metadata: PackedLabels,
    /// The site of a failover instance. Empty for a local instance.
    pub(super) site: String,
}

/// A service's `ClusterLoadAssignment`, encoded for responses.
#[derive(Clone, Debug)]
pub(super) struct EncodedAssignment {
    /// The resource, as a `google.protobuf.Any`.
    pub(super) resource: Bytes,
    /// A hash of the resource, which is the same on every node and never 0.
    pub(super) version: u64,
    /// Whether this is only a placeholder that says why calls fail, such as a missing permission.
    pub(super) is_denied: bool,
    pub(super) endpoint_count: usize,
}

impl EncodedAssignment {
    pub(super) fn new(assignment: &ClusterLoadAssignment) -> EncodedAssignment {
        let type_url = ResourceKind::Endpoints.type_url();
        let resource = any(type_url, assignment.encode_to_vec()).encode_to_vec();
        let version = xxh3_64(&resource).max(1);
        let is_refusal = assignment.policy.is_some();
        let localities = assignment.endpoints.iter();
        let endpoint_count = localities.map(|locality| locality.lb_endpoints.len()).sum();
        EncodedAssignment {
            resource: resource.into(),
            version,
            is_denied: is_refusal,
            endpoint_count,
        }
    }
}

/// A service's assignment, shared by all clients. Each form is encoded when a client first needs
/// it.
#[derive(Debug)]
pub(super) struct AssignmentCache {
    service: String,
    instances: Vec<Arc<EndpointInstance>>,
    /// The form without metadata, for gRPC applications, and the form with it, for Envoy.
    encoded: [OnceCell<EncodedAssignment>; 2],
}

impl AssignmentCache {
    pub(super) fn new(service: &str, instances: &[Arc<EndpointInstance>]) -> Arc<AssignmentCache> {
        let service = service.to_owned();
        let instances = instances.to_vec();
        Arc::new(AssignmentCache { service, instances, encoded: Default::default() })
    }

    /// Returns the assignment, with or without endpoint metadata. When it is first encoded,
    /// `report` is called with the omitted instances.
    pub(super) async fn get(
        &self,
        with_metadata: bool,
        report: impl FnOnce(&[(String, &'static str)]),
    ) -> EncodedAssignment {
        let encode = async || {
            work_on(self.instances.len(), || {
                let (assignment, omitted) =
                    build_assignment(&self.service, &self.instances, with_metadata);
                report(&omitted);
                EncodedAssignment::new(&assignment)
            })
        };
        self.encoded[usize::from(with_metadata)].get_or_init(encode).await.clone()
    }
}

/// Builds a service's assignment. Also returns the `host:port` of each instance that was omitted
/// because clients would reject it, with the reason.
///
/// Only Envoy honours endpoint weights. gRPC honours locality weights, so instances with different
/// weights are put into different localities.
fn build_assignment(
    service: &str,
    instances: &[Arc<EndpointInstance>],
    with_metadata: bool,
) -> (ClusterLoadAssignment, Vec<(String, &'static str)>) {
    let mut omitted = Vec::new();
    let mut addresses = BTreeSet::new();

    // Omit draining instances, which Envoy would use if there were no others. Calls in progress
    // finish anyway.
    let is_up = |instance: &&Arc<EndpointInstance>| {
        instance.status == STATUS_DEFAULT && instance.weight > 0
    };
    let mut routable: Vec<&Arc<EndpointInstance>> = instances.iter().filter(is_up).collect();
    retain_callable(&mut routable, |instance| instance.health);

    // Scale the weights down if necessary, because clients reject a sum above `u32::MAX`.
    let sum: u64 = routable.iter().map(|instance| u64::from(instance.weight)).sum();
    let divisor = sum / u64::from(u32::MAX / 2) + 1;

    let mut localities: BTreeMap<(&str, &str, u32), LocalityLbEndpoints> = BTreeMap::new();
    for instance in routable {
        let Ok(ip) = bare_host(&instance.host).parse::<IpAddr>() else {
            omitted.push((addr(&instance.host, instance.port), "clients need an IP address"));
            continue;
        };

        let ip = ip.to_canonical();
        if !addresses.insert((ip, instance.port)) {
            let reason = "several instances have this address";
            omitted.push((addr(&instance.host, instance.port), reason));
            continue;
        }

        let weight = u32::try_from(u64::from(instance.weight) / divisor).unwrap_or(u32::MAX).max(1);
        let zone = instance.metadata.get(ZONE).unwrap_or_default();
        let locality =
            localities.entry((instance.site.as_str(), zone, instance.weight)).or_default();
        *locality.load_balancing_weight.get_or_insert_default() += weight;
        let address = SocketAddress { address: ip.to_string(), port_value: instance.port.into() };
        let address = Address { socket_address: Some(address) };
        locality.lb_endpoints.push(LbEndpoint {
            endpoint: Some(Endpoint { address: Some(address) }),
            health_status: HEALTHY,
            metadata: with_metadata.then(|| endpoint_metadata(instance)).flatten(),
            load_balancing_weight: Some(weight),
        });
    }

    let localities = localities.into_iter().map(|((site, zone, weight), mut locality)| {
        // Leave the sub-zone empty for the default weight, because Envoy compares these localities
        // with its own.
        let sub_zone = match weight {
            WEIGHT_DEFAULT => String::new(),
            _ => format!("weight {weight}"),
        };
        locality.locality =
            Some(Locality { region: site.to_owned(), zone: zone.to_owned(), sub_zone });
        locality
    });

    let assignment = empty_assignment(service, None);
    (ClusterLoadAssignment { endpoints: localities.collect(), ..assignment }, omitted)
}

/// Encodes an instance's metadata for Envoy. Returns `None` if it has none.
fn endpoint_metadata(instance: &EndpointInstance) -> Option<Bytes> {
    let labels = instance.metadata.iter().filter(|(key, _)| !is_protocol_specific_key(key));
    let fields =
        labels.map(|(key, value)| (key.to_owned(), Value { string_value: Some(value.to_owned()) }));
    let fields: BTreeMap<String, Value> = map_of(fields);
    if fields.is_empty() {
        return None;
    }

    let filter_metadata = map_of([(LOAD_BALANCER.to_owned(), Struct { fields })]);
    Some(EndpointMetadata { filter_metadata }.encode_to_vec().into())
}

/// Returns an assignment without endpoints. With a `denial`, it also drops all calls, so that they
/// fail immediately with that reason.
pub(super) fn empty_assignment(service: &str, denial: Option<String>) -> ClusterLoadAssignment {
    let policy = denial.map(|category| {
        // The denominator defaults to 100.
        let all = Some(Percentage { numerator: 100 });
        Policy { drop_overloads: vec![DropOverload { category, drop_percentage: all }] }
    });
    ClusterLoadAssignment { cluster_name: service.to_owned(), endpoints: Vec::new(), policy }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(
        host: &str,
        weight: u32,
        zone: &str,
        status: &str,
        health: Health,
    ) -> Arc<EndpointInstance> {
        let host = host.to_owned();
        let status = status.to_owned();
        let metadata = PackedLabels::new(&BTreeMap::from([(ZONE.to_owned(), zone.to_owned())]));
        Arc::new(EndpointInstance {
            host,
            port: 80,
            weight,
            status,
            health,
            metadata,
            site: String::new(),
        })
    }

    /// Formats each locality as `ZONE/SUB_ZONE WEIGHT: ADDRESS HEALTH WEIGHT, …`.
    fn describe(instances: &[Arc<EndpointInstance>]) -> Vec<String> {
        let endpoint = |entry: &LbEndpoint| {
            let address = entry.endpoint.as_ref().unwrap().address.as_ref().unwrap();
            let address = &address.socket_address.as_ref().unwrap().address;
            let weight = entry.load_balancing_weight.unwrap();
            format!("{address} {} {weight}", entry.health_status)
        };
        let locality = |entry: &LocalityLbEndpoints| {
            let Locality { zone, sub_zone, .. } = entry.locality.as_ref().unwrap();
            let weight = entry.load_balancing_weight.unwrap_or(0);
            let endpoints: Vec<String> = entry.lb_endpoints.iter().map(endpoint).collect();
            format!("{zone}/{sub_zone} {weight}: {}", endpoints.join(", "))
        };
        build_assignment("web", instances, false).0.endpoints.iter().map(locality).collect()
    }

    #[test]
    fn weights_become_localities_and_invalid_endpoints_are_omitted() {
        let healthy = |host, weight, status| instance(host, weight, "", status, Health::Healthy);
        let all = [
            healthy("10.0.0.1", 100, "up"),
            healthy("10.0.0.2", 100, "up"),
            healthy("10.0.0.3", 10, "up"),
            healthy("10.0.0.4", 0, "up"),
            healthy("[::ffff:10.0.0.1]", 10, "up"),
            healthy("shop.internal", 100, "up"),
            healthy("10.0.0.5", 100, "draining"),
            healthy("10.0.0.6", 100, "starting"),
            instance("10.0.0.7", 100, "a", "up", Health::Suspect),
            instance("10.0.0.8", 100, "a", "up", Health::Unhealthy),
            instance("10.0.0.9", 100, "a", "up", Health::Gone),
        ];

        assert_eq!(
            describe(&all),
            [
                "/weight 10 10: 10.0.0.3 1 10",
                "/ 200: 10.0.0.1 1 100, 10.0.0.2 1 100",
                "a/ 100: 10.0.0.7 1 100",
            ]
        );

        let (_, omitted) = build_assignment("web", &all, false);
        let omitted: Vec<&str> = omitted.iter().map(|(address, _)| address.as_str()).collect();
        assert_eq!(omitted, ["[::ffff:10.0.0.1]:80", "shop.internal:80"]);
    }

    #[test]
    fn unhealthy_instances_are_listed_if_none_is_healthy() {
        let all = [
            instance("10.0.0.1", 100, "", "up", Health::Unhealthy),
            instance("10.0.0.2", 100, "", "up", Health::Unhealthy),
            instance("10.0.0.3", 100, "", "draining", Health::Healthy),
        ];
        assert_eq!(describe(&all), ["/ 200: 10.0.0.1 1 100, 10.0.0.2 1 100"]);
    }

    #[test]
    fn sums_of_weights_stay_below_the_maximum() {
        let hosts: Vec<String> = (1..200).map(|host| format!("10.0.0.{host}")).collect();
        let all = hosts.iter().map(|host| instance(host, u32::MAX, "", "up", Health::Healthy));
        let all: Vec<_> = all.chain([instance("10.0.1.1", 1, "", "up", Health::Healthy)]).collect();

        let localities = build_assignment("web", &all, false).0.endpoints;
        let weights = localities.iter().map(|locality| locality.load_balancing_weight.unwrap());
        let weights: Vec<u64> = weights.map(u64::from).collect();
        assert!(weights[0] == 1 && weights.iter().sum::<u64>() <= u32::MAX.into(), "{weights:?}");
    }
}
