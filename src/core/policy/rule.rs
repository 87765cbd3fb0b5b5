use core::net::IpAddr;
use std::collections::{BTreeMap, HashMap};

use super::{FieldError, Fields, check_site_name};
use crate::identity::{Network, normalize_acl};
use crate::registry::Claim;
use crate::types::{Acl, AclId, Perms};

/// The scheme of the identities that stand for a user's groups. No client can authenticate with it.
pub(super) const GROUP_SCHEME: &str = "group";

/// An ordered list of admission rules, indexed by the clients that they apply to. The indexes store
/// positions in `rules`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    rules: Vec<Rule>,
    anyone: Vec<usize>,
    ids: HashMap<AclId, Vec<usize>>,
    networks: HashMap<Network, Vec<usize>>,
    /// The distinct prefix lengths in `networks`. A lookup tries each of them.
    prefix_lengths: Vec<u32>,
}

/// An admission rule. It applies to the clients in `who`, and matches registrations that have the
/// given hosts and labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) id: String,
    who: Vec<Principal>,
    /// If not empty, an allow rule requires all registered hosts to match, and a deny rule requires
    /// only one. Registering an extra host therefore cannot evade a rule.
    hosts: Vec<HostMatcher>,
    labels: BTreeMap<String, String>,
}

/// Whether a rule is in the allow list or the deny list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Allow,
    Deny,
}

/// The kind of request that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RuleAction {
    Register,
    Subscribe,
}

/// The clients that a rule applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Principal {
    Anyone,
    Network(Network),
    Identity(AclId),
}

/// A condition on the hosts that a client registers.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HostMatcher {
    /// The host must be the client's own address.
    Peer,
    Network(Network),
}

impl Rules {
    pub(super) fn push(&mut self, rule: Rule) {
        let index = self.rules.len();
        for who in &rule.who {
            match who {
                Principal::Anyone => self.anyone.push(index),
                Principal::Identity(id) => self.ids.entry(id.clone()).or_default().push(index),
                Principal::Network(network) => {
                    if !self.prefix_lengths.contains(&network.bits) {
                        self.prefix_lengths.push(network.bits);
                    }
                    self.networks.entry(*network).or_default().push(index);
                }
            }
        }

        self.rules.push(rule);
    }

    /// Returns whether any rule refers to a group.
    pub(super) fn has_groups(&self) -> bool {
        let mut principals = self.rules.iter().flat_map(|rule| &rule.who);
        principals.any(|who| matches!(who, Principal::Identity(id) if id.scheme == GROUP_SCHEME))
    }

    /// Returns the rules that apply to a client, in order. Adds the number of comparisons to
    /// `compared`.
    pub(super) fn for_client<'a>(
        &'a self,
        authority: &[AclId],
        compared: &mut usize,
    ) -> Vec<&'a Rule> {
        let mut indexes: Vec<usize> = self.anyone.clone();
        if !self.ids.is_empty() {
            for id in authority {
                *compared += 1;
                indexes.extend(self.ids.get(id).into_iter().flatten());
            }
        }

        for address in addresses(authority) {
            for network in
                self.prefix_lengths.iter().filter_map(|bits| Network::containing(address, *bits))
            {
                *compared += 1;
                indexes.extend(self.networks.get(&network).into_iter().flatten());
            }
        }

        indexes.sort_unstable();
        indexes.dedup();
        indexes.into_iter().filter_map(|index| self.rules.get(index)).collect()
    }
}

impl Rule {
    pub(super) fn parse(
        default_id: String,
        mut fields: Fields,
    ) -> Result<(RuleAction, Rule), FieldError> {
        let id = fields.take_string("id")?.unwrap_or(default_id);
        let action = match fields.take_string("what")?.as_deref() {
            None | Some("register") => RuleAction::Register,
            Some("subscribe") => RuleAction::Subscribe,
            Some(other) => {
                let reason = format!("{other:?} is neither register nor subscribe");
                return Err(fields.error("what", reason));
            }
        };

        let texts = fields.take_strings("who")?.unwrap_or_default();
        let who = texts.iter().map(|text| Principal::parse(text));
        let who = who
            .collect::<Result<Vec<Principal>, String>>()
            .map_err(|reason| fields.error("who", reason))?;
        if who.is_empty() {
            return Err(
                fields.error("who", "it is missing: list networks, identities or \"anyone\"")
            );
        }

        if action == RuleAction::Subscribe
            && let Some(name) = ["host", "labels"].into_iter().find(|name| fields.has(name))
        {
            let reason = "it is only allowed in register rules, because subscribers do not register \
                     anything";
            return Err(fields.error(name, reason));
        }

        let texts = fields.take_strings("host")?.unwrap_or_default();
        let hosts = texts.iter().map(|text| HostMatcher::parse(text));
        let hosts = hosts
            .collect::<Result<Vec<HostMatcher>, String>>()
            .map_err(|reason| fields.error("host", reason))?;

        let labels = fields.take_string_map("labels")?;
        fields.finish()?;
        Ok((action, Rule { id, who, hosts, labels }))
    }

    /// Returns whether the rule has conditions on the registration, in addition to the client.
    pub(super) fn has_registration_conditions(&self) -> bool {
        !self.hosts.is_empty() || !self.labels.is_empty()
    }

    /// Returns the reason that the registration in `claim` does not match the rule, or `None` if it
    /// matches.
    pub(super) fn mismatch(
        &self,
        side: Side,
        authority: &[AclId],
        claim: &Claim,
    ) -> Option<String> {
        if !self.hosts.is_empty() {
            if claim.addresses.is_empty() {
                return Some("the registration has no recognizable host".to_owned());
            }

            let is_match = |(host, _): &&(String, Option<u16>)| {
                self.hosts.iter().any(|rule| rule.matches(host, authority))
            };
            let mut hosts = claim.addresses.iter();

            // An allow rule must match every host of the registration, whereas a deny rule only
            // needs to match one.
            let mismatched = match side {
                Side::Allow => hosts.find(|host| !is_match(host)),
                Side::Deny if hosts.any(|host| is_match(&host)) => None,
                Side::Deny => claim.addresses.first(),
            };
            if let Some((host, _)) = mismatched {
                return Some(format!("it registers the host {host}"));
            }
        }

        let differs =
            |(key, expected): &(&String, &String)| claim.labels.get(*key) != Some(*expected);
        self.labels.iter().find(differs).map(|(key, expected)| {
            let actual =
                claim.labels.get(key).map_or("missing".to_owned(), |actual| format!("{actual:?}"));
            format!("its label {key} is {actual}, not {expected:?}")
        })
    }
}

impl Principal {
    /// Parses `anyone`, a network, a site, a group, or `scheme:id` as in an ACL.
    fn parse(text: &str) -> Result<Principal, String> {
        if text == "anyone" {
            return Ok(Principal::Anyone);
        }
        if let Some(network) = Network::parse(text) {
            return Ok(Principal::Network(network));
        }

        if let Some(site) = text.strip_prefix("site:").filter(|it| check_site_name(it).is_ok()) {
            return Ok(Principal::Identity(Acl::site(site).id));
        }

        if let Some(group) = text.strip_prefix("group:").filter(|group| !group.is_empty()) {
            return Ok(Principal::Identity(AclId::new(GROUP_SCHEME, group)));
        }

        // Reuse the ACL validation to check that the identity is well formed.
        let (scheme, id) = text.split_once(':').unwrap_or(("", text));
        let scheme = if scheme == "user" { "sasl" } else { scheme };
        let id = AclId::new(scheme, id);
        let rule = Acl { perms: Perms::ALL, id: id.clone() };
        match normalize_acl(&[rule], &[], true) {
            Ok(_) if matches!(scheme, "digest" | "x509" | "sasl") => Ok(Principal::Identity(id)),
            _ => Err(format!(
                "{text:?} is not one of anyone, ADDRESS, ADDRESS/BITS, digest:NAME:HASH, x509:NAME, user:NAME, group:NAME"
            )),
        }
    }
}

impl HostMatcher {
    /// Parses `peer` or a network.
    fn parse(text: &str) -> Result<HostMatcher, String> {
        match text {
            "peer" => Ok(HostMatcher::Peer),
            text => Network::parse(text)
                .map(HostMatcher::Network)
                .ok_or_else(|| format!("{text:?} is not one of peer, ADDRESS, ADDRESS/BITS")),
        }
    }

    fn matches(&self, host: &str, authority: &[AclId]) -> bool {
        // A host name never matches, because it could resolve to a different address after
        // registration.
        let Ok(host) = host.parse::<IpAddr>() else { return false };
        match self {
            HostMatcher::Peer => addresses(authority).any(|address| address == host.to_canonical()),
            HostMatcher::Network(network) => network.contains(host),
        }
    }
}

/// Iterates over the IP addresses among a client's identities.
fn addresses(authority: &[AclId]) -> impl Iterator<Item = IpAddr> {
    let ids = authority.iter().filter(|id| id.scheme == "ip");
    ids.filter_map(|id| id.id.parse::<IpAddr>().ok()).map(|address| address.to_canonical())
}
