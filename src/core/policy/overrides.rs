use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{FieldError, Fields, Pattern};
use crate::registry::{Claim, STATUSES, is_etcd_path};
use crate::types::{is_ip_address, parse_address};

/// The maximum weight, which is the highest that Nacos clients can register.
const WEIGHT_MAX: u64 = 1_000_000;

/// The name suffix of the override for the weight and metadata that a Eureka or Nacos client has
/// set for one instance.
pub const VALUES_SUFFIX: &str = "@values";

/// Narrows down which of the instances that match a pattern a policy or an operator selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// All instances.
    All,
    /// The instance with this ID or `host:port`.
    Instance(String),
    /// The instances at this canonical address and, if given, this port.
    Address(String, Option<u16>),
    /// The instances that have all of these labels.
    Selector(BTreeMap<String, String>),
}

impl Target {
    /// Parses an IP address with an optional port. Returns `None` for anything else, including host
    /// names.
    pub fn from_ip(ip: &str) -> Option<Target> {
        let (host, port) = parse_address(ip).filter(|_| is_ip_address(ip))?;
        Some(Target::Address(host, port))
    }

    /// Returns whether the target selects the instance at `path`, whose addresses and labels are in
    /// `claim`.
    pub fn selects(&self, path: &str, claim: &Claim) -> bool {
        let name = path.rsplit('/').next().unwrap_or(path);
        match self {
            Target::All => true,
            Target::Instance(id) => {
                let is_same_address = |(host, port): &(String, Option<u16>)| {
                    port.is_some_and(|port| *id == format!("{host}:{port}"))
                };
                name == id || claim.addresses.iter().any(is_same_address)
            }
            Target::Address(host, port) => claim.has_address(host, *port),
            Target::Selector(labels) => claim.has_labels(labels),
        }
    }
}

/// Replaces the status, weight and labels that instances have registered. The pattern is matched
/// against the instances' znodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overrides {
    /// The selected instances.
    pub target: Target,
    /// `up`, `starting`, `draining` or `out_of_service`.
    pub status: Option<String>,
    /// The instances' share of traffic. A weight of 0 means no traffic.
    pub weight: Option<u32>,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
}

impl Overrides {
    /// Returns whether the override stops traffic to its instances.
    pub fn stops_traffic(&self) -> bool {
        self.weight == Some(0) || self.status.as_deref().is_some_and(|status| status != "up")
    }

    /// Returns the override that a drain applies to its instance.
    pub fn draining() -> Overrides {
        Overrides {
            target: Target::All,
            status: Some("draining".to_owned()),
            weight: Some(0),
            labels: BTreeMap::new(),
        }
    }

    /// Returns the override that an evacuation applies to local instances.
    pub fn evacuating() -> Overrides {
        let status = Some("out_of_service".to_owned());
        Overrides { target: Target::All, status, weight: None, labels: BTreeMap::new() }
    }

    /// Returns whether the override selects the znode at `path`, which matches its `pattern`.
    ///
    /// A znode that is not confirmed to be an instance could be a lock, so it is only selected if
    /// the pattern names its folder instead of starting with a wildcard.
    pub fn selects(
        &self,
        pattern: &Pattern,
        path: &str,
        claim: &Claim,
        is_confirmed: bool,
    ) -> bool {
        // A name spans all layouts, so its ID cannot have the `=` of the znodes of etcd keys.
        let is_named_key = || match (&self.target, path.rsplit_once("/=")) {
            (Target::Instance(id), Some((_, key))) => {
                pattern.services().is_some() && is_etcd_path(path) && key == id
            }
            _ => false,
        };

        (is_confirmed || pattern.has_literal_prefix())
            && (self.target.selects(path, claim) || is_named_key())
    }

    /// Returns a rank for the override with this name and pattern. If several overrides set the
    /// same value, the one with the highest rank wins: an override for a single instance, then the
    /// more specific pattern, then the later name.
    pub fn precedence<'a>(&self, name: &'a str, pattern: &Pattern) -> impl Ord + use<'a> {
        let is_for_one_instance = pattern.as_str() == &*pattern.prefix
            || matches!(self.target, Target::Instance(_) | Target::Address(_, Some(_)));

        (is_for_one_instance, pattern.specificity(), name)
    }

    /// Returns the values to set in the JSON of a registration, by JSON pointer. Returns `None` if
    /// its format cannot express any of them.
    pub fn patch_for(&self, json: &Value) -> Option<BTreeMap<String, Value>> {
        let mut patch = BTreeMap::new();

        let class = json.pointer("/payload/@class").and_then(Value::as_str);
        let labels_parent = match class {
            Some(class) if class.contains("springframework") => {
                patch.extend(self.status_in_payload());
                Some("/payload/metadata")
            }
            // Dubbo consumers get labels from configurators instead, because they would not notice
            // a label being removed from the payload again.
            Some(class) if class.contains("dubbo") => {
                patch.extend(self.status_in_payload());
                None
            }
            _ if json.get("host").is_some_and(Value::is_string) && json.get("port").is_some() => {
                if let Some(status) = &self.status {
                    patch.insert("/status".to_owned(), json!(status));
                }
                if let Some(weight) = self.weight {
                    patch.insert("/weight".to_owned(), json!(weight));
                }
                Some("/metadata")
            }
            _ => return None,
        };

        if let Some(parent) = labels_parent {
            for (key, value) in &self.labels {
                patch.insert(pointer_to(parent, key), json!(value));
            }
        }
        Some(patch).filter(|patch| !patch.is_empty())
    }

    /// Returns the patch entry for the status, in the form that Spring Cloud uses in the payload of
    /// a Curator instance.
    fn status_in_payload(&self) -> Option<(String, Value)> {
        let status = if self.status.as_deref()? == "up" { "UP" } else { "OUT_OF_SERVICE" };
        Some(("/payload/metadata/instance_status".to_owned(), json!(status)))
    }

    pub(super) fn parse(fields: &mut Fields) -> Result<Overrides, FieldError> {
        let instance = fields.take_string("instance")?;
        let ip = fields.take_string("ip")?;
        let selector = fields.take_string_map("selector")?;
        let target = match (instance, ip, selector.is_empty()) {
            (None, None, true) => Target::All,
            (Some(id), None, true) if !id.is_empty() => Target::Instance(id),
            (None, Some(ip), true) => {
                let (host, port) = parse_address(&ip).ok_or_else(|| {
                    FieldError::new(
                        "ip",
                        format!("{ip:?} is not an address: expected ADDRESS or ADDRESS:PORT"),
                    )
                })?;
                Target::Address(host, port)
            }
            (None, None, false) => Target::Selector(selector),
            (Some(_), None, true) => {
                return Err(FieldError::new("instance", "it is empty".to_owned()));
            }
            _ => {
                let reason = "only one of instance, ip and selector can be set";
                return Err(FieldError::new("instance", reason.to_owned()));
            }
        };

        let status = fields.take_string("status")?;
        if let Some(status) = status.as_deref().filter(|status| !STATUSES.contains(status)) {
            let reason = format!("{status:?} is not one of {}", STATUSES.join(", "));
            return Err(FieldError::new("status", reason));
        }

        let weight = fields.take_integer("weight", 0..=WEIGHT_MAX)?.map(|weight| weight as u32);
        let labels = fields.take_string_map("labels")?;
        if status.is_none() && weight.is_none() && labels.is_empty() {
            let reason = "at least one of status, weight and labels is required";
            return Err(FieldError::new("status", reason.to_owned()));
        }

        Ok(Overrides { target, status, weight, labels })
    }
}

/// Returns the JSON pointer to the field `key` of the object at `parent`, escaping `key` as RFC
/// 6901 requires.
pub fn pointer_to(parent: &str, key: &str) -> String {
    format!("{parent}/{}", key.replace('~', "~0").replace('/', "~1"))
}

/// Rejects an empty selector, and a host name in `ip`, in a new override policy.
pub(super) fn lint(fields: &mut Fields) -> Result<(), FieldError> {
    if fields.has("selector") && fields.take_string_map("selector")?.is_empty() {
        return Err(FieldError::new("selector", "it is empty, which would select all instances"));
    }

    match fields.take_string("ip")? {
        Some(ip) if !is_ip_address(&ip) => Err(FieldError::new(
            "ip",
            format!("{ip:?} is not an IP address: expected ADDRESS or ADDRESS:PORT"),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{Kind, Policy, PolicySpec};
    use super::{Claim, Overrides, Target};

    fn parse(terms: &str) -> Result<Overrides, String> {
        let json = format!(
            r#"{{"set_by":"a","reason":"b","pattern":"/services/web/providers/*"{terms}}}"#
        );
        match Policy::parse(Kind::Overrides, json.as_bytes()) {
            Ok(Policy { terms: PolicySpec::Overrides(overrides), .. }) => Ok(overrides),
            Ok(other) => panic!("{other:?}"),
            Err(err) => Err(err.field),
        }
    }

    #[test]
    fn override_requires_a_valid_target_and_at_least_one_change() {
        let full =
            parse(r#","ip":"10.0.0.5:80","status":"out_of_service","weight":0,"labels":{"a":"b"}"#)
                .unwrap();
        assert_eq!(full.target, Target::Address("10.0.0.5".to_owned(), Some(80)));
        assert_eq!((full.weight, full.status.as_deref()), (Some(0), Some("out_of_service")));
        assert_eq!(parse(r#","weight":5"#).unwrap().target, Target::All);

        for (terms, field) in [
            ("", "status"),
            (r#","status":"gone""#, "status"),
            (r#","weight":-1"#, "weight"),
            (r#","weight":1000001"#, "weight"),
            (r#","weight":0,"ip":":80""#, "ip"),
            (r#","weight":0,"instance":"""#, "instance"),
            (r#","weight":0,"instance":"a","ip":"10.0.0.1""#, "instance"),
            (r#","weight":0,"colour":1"#, "colour"),
        ] {
            assert_eq!(parse(terms).unwrap_err(), field, "{terms}");
        }
    }

    #[test]
    fn target_selects_by_id_address_or_labels() {
        let labels = |key: &str| BTreeMap::from([(key.to_owned(), "v".to_owned())]);
        let claim = Claim {
            addresses: vec![("10.0.0.5".to_owned(), Some(80))],
            labels: labels("k"),
            is_no_instance: false,
        };
        let host = |host: &str, port| Target::Address(host.to_owned(), port);

        for (target, expected) in [
            (Target::All, true),
            (Target::Instance("a".to_owned()), true),
            (Target::Instance("10.0.0.5:80".to_owned()), true),
            (Target::Instance("10.0.0.5".to_owned()), false),
            (host("10.0.0.5", None), true),
            (host("10.0.0.5", Some(81)), false),
            (host("10.0.0.6", None), false),
            (Target::Selector(labels("k")), true),
            (Target::Selector(labels("other")), false),
        ] {
            assert_eq!(target.selects("/services/web/providers/a", &claim), expected, "{target:?}");
        }
    }
}
