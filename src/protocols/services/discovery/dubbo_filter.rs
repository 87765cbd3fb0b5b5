//! Keeps an application's Dubbo ports out of the lists in which clients look for its other ports.
//!
//! Dubbo 3 registers under the application's name. An application that serves HTTP as well often
//! registers that port in another registry, under the same name. In roost, the two form one
//! service, but Eureka, Consul and Nacos clients expect to be able to call every listed instance.

use std::collections::BTreeSet;

use serde_json::Value;

use roost_core::registry::{Health, Instance, Protocol};

use super::instances::{Address, Registered};
use super::selection::is_dubbo_application;
use crate::services::admin::is_dubbo_provider;

/// What a Dubbo provider serves on its registered port. If several apply, the greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DubboPort {
    /// The provider is listed under an interface's name, or declares no protocol for the port. It
    /// is never hidden, and hides no others.
    Exempt,
    /// The `dubbo` protocol, which only Dubbo's consumers speak.
    Binary,
    /// A protocol that other clients may speak too, such as Triple or REST.
    Interoperable,
}

impl DubboPort {
    /// Returns what `instance` declares, or `None` if it is not a Dubbo provider.
    pub(super) fn declared_by(instance: &Instance) -> Option<DubboPort> {
        // `Instance::endpoints` would be empty for a provider that has registered through Nacos.
        let Some(endpoints) = instance.metadata.get("dubbo.endpoints") else {
            let is_dubbo = instance.layout == "dubbo"
                || is_dubbo_application(instance)
                || is_dubbo_provider(&instance.metadata);
            return is_dubbo.then_some(DubboPort::Exempt);
        };

        let endpoints: Vec<Value> = serde_json::from_str(endpoints).unwrap_or_default();
        let at_port = endpoints.iter().filter(|endpoint| endpoint["port"] == instance.port);
        let declared = at_port.filter_map(|endpoint| match endpoint["protocol"].as_str()? {
            "dubbo" => Some(DubboPort::Binary),
            _ => Some(DubboPort::Interoperable),
        });
        Some(declared.max().unwrap_or(DubboPort::Exempt))
    }
}

/// What a registration is to the clients of one registry. If several apply to an address, the
/// greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// It was made through another registry.
    Foreign,
    /// It was made through the clients' registry, but they would not call it.
    Idle,
    /// It was made through the clients' registry, and gets their traffic.
    Serving,
}

impl Standing {
    /// Returns what `entry` is to the clients of `protocol`.
    pub(crate) fn of(entry: &Registered<'_>, protocol: Protocol) -> Standing {
        if entry.protocol() != protocol {
            return Standing::Foreign;
        }

        // Nacos clients find the providers of other registries in the default group.
        let is_in_same_list = protocol != Protocol::Nacos || entry.instance.group.is_none();
        let is_serving = is_in_same_list
            && entry.instance.wants_traffic()
            && entry.reported_health() < Health::Unhealthy;
        if is_serving { Standing::Serving } else { Standing::Idle }
    }
}

/// Decides which addresses of one service are hidden from the clients of one registry.
///
/// An address that was registered through the clients' own registry is never hidden. A binary port
/// is no substitute for an instance that is out of service, so any instance hides it. Clients may
/// be calling an interoperable port, so only an instance that can take their calls hides that.
#[derive(Default)]
pub(crate) struct DubboFilter {
    binary: BTreeSet<Address>,
    interoperable: BTreeSet<Address>,
    /// The addresses that are not Dubbo's, and were registered through the clients' registry.
    own: BTreeSet<Address>,
    /// The addresses in `own` that get traffic.
    serving: BTreeSet<Address>,
    /// The remaining addresses that are not Dubbo's, by port.
    foreign: BTreeSet<(u16, String)>,
    /// The addresses in `binary`, by port.
    binary_by_port: BTreeSet<(u16, String)>,
    /// The ports that are in `foreign`, but not in `binary`. An address with the same port as the
    /// Dubbo providers is probably one more of them, which `roost run` or a mirror has listed
    /// before Dubbo has registered it.
    foreign_ports: BTreeSet<u16>,
    /// The hosts that are in both `interoperable` and `serving`. One such host shows that the
    /// application has separate ports, even while another host has only registered one of them.
    shared_hosts: BTreeSet<String>,
}

/// Which kinds of Dubbo ports a [`DubboFilter`] currently hides.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HiddenPorts {
    binary: bool,
    interoperable: bool,
}

impl DubboFilter {
    /// Replaces the registrations at `address`. Each is given as what it declares, and what it is
    /// to the clients.
    pub(crate) fn set(
        &mut self,
        address: &Address,
        registrations: impl Iterator<Item = (Option<DubboPort>, Standing)>,
    ) {
        let (host, port) = address;
        let by_port = (*port, host.clone());
        for set in [&mut self.binary, &mut self.interoperable, &mut self.own, &mut self.serving] {
            set.remove(address);
        }
        self.foreign.remove(&by_port);
        self.binary_by_port.remove(&by_port);

        let combined = registrations.reduce(|(declared, standing), (other, other_standing)| {
            (declared.max(other), standing.max(other_standing))
        });
        match combined.filter(|_| *port != 0) {
            Some((None, Standing::Serving)) => {
                self.serving.insert(address.clone());
                self.own.insert(address.clone())
            }
            Some((None, Standing::Idle)) => self.own.insert(address.clone()),
            Some((None, Standing::Foreign)) => self.foreign.insert(by_port),
            Some((Some(DubboPort::Binary), Standing::Foreign)) => {
                self.binary_by_port.insert(by_port);
                self.binary.insert(address.clone())
            }
            Some((Some(DubboPort::Interoperable), Standing::Foreign)) => {
                self.interoperable.insert(address.clone())
            }
            _ => false,
        };

        if has_port(&self.foreign, *port) && !has_port(&self.binary_by_port, *port) {
            self.foreign_ports.insert(*port);
        } else {
            self.foreign_ports.remove(port);
        }

        if has_host(&self.interoperable, host) && has_host(&self.serving, host) {
            self.shared_hosts.insert(host.clone());
        } else {
            self.shared_hosts.remove(host);
        }
    }

    pub(crate) fn hidden_ports(&self) -> HiddenPorts {
        HiddenPorts {
            binary: !self.own.is_empty() || !self.foreign_ports.is_empty(),
            interoperable: !self.shared_hosts.is_empty(),
        }
    }

    pub(crate) fn hides(&self, address: &Address) -> bool {
        let hidden = self.hidden_ports();
        (hidden.binary && self.binary.contains(address))
            || (hidden.interoperable && self.interoperable.contains(address))
    }

    /// Iterates over the addresses that may have been hidden or revealed since
    /// [`hidden_ports`](Self::hidden_ports) returned `before`.
    pub(crate) fn affected_since(&self, before: HiddenPorts) -> impl Iterator<Item = &Address> {
        let has_changed = self.hidden_ports() != before;
        has_changed.then(|| self.binary.iter().chain(&self.interoperable)).into_iter().flatten()
    }
}

fn has_port(addresses: &BTreeSet<(u16, String)>, port: u16) -> bool {
    addresses.range((port, String::new())..).next().is_some_and(|(found, _)| *found == port)
}

fn has_host(addresses: &BTreeSet<Address>, host: &str) -> bool {
    addresses.range((host.to_owned(), 0)..).next().is_some_and(|(found, _)| found == host)
}
