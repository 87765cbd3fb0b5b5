use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{FieldError, Fields, Pattern};
use crate::registry::{Claim, STATUSES};
use crate::types::{parse_address, says_ip};

/// The maximum weight: the greatest that clients of Nacos can register.
const WEIGHT_MAX: u64 = 1_000_000;

/// The instances below a pattern that a policy or an operator selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// All of them.
    All,
    /// The instance with this id or this `host:port`.
    Instance(String),
    /// The instances at this address, in its normal form, and at this port if there is one.
    Address(String, Option<u16>),
    /// The instances with these labels.
    Selector(BTreeMap<String, String>),
}

impl Target {
    /// Reads an IP address, with or without a port. `None` if it is something else.
    pub fn at(ip: &str) -> Option<Target> {
        let (host, port) = parse_address(ip).filter(|_| says_ip(ip))?;
        Some(Target::Address(host, port))
    }

    /// Returns whether it selects the instance at this path, which has these addresses and labels.
    pub fn selects(&self, path: &str, claim: &Claim) -> bool {
        let name = path.rsplit('/').next().unwrap_or(path);
        match self {
            Target::All => true,
            Target::Instance(id) => {
                let says = |(host, port): &(String, Option<u16>)| {
                    port.is_some_and(|port| *id == format!("{host}:{port}"))
                };
                name == id || claim.addresses.iter().any(says)
            }
            Target::Address(host, port) => claim.is_at(host, *port),
            Target::Selector(labels) => claim.has(labels),
        }
    }
}

/// The status, weight and labels of instances, instead of their own. The pattern matches their znodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overrides {
    /// The selected instances.
    pub target: Target,
    /// `up`, `starting`, `draining` or `out_of_service`.
    pub status: Option<String>,
    /// The share of traffic; 0 for none.
    pub weight: Option<u32>,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
}

impl Overrides {
    /// Returns whether the instances get no traffic.
    pub fn take_traffic_away(&self) -> bool {
        self.weight == Some(0) || self.status.as_deref().is_some_and(|status| status != "up")
    }

    /// Returns the values that a drain gives to its instance.
    pub fn draining() -> Overrides {
        Overrides {
            target: Target::All,
            status: Some("draining".to_owned()),
            weight: Some(0),
            labels: BTreeMap::new(),
        }
    }

    /// Returns a rank for the override with this name and pattern. If several overrides set the same
    /// value, the one with the highest rank wins: an override for a single instance, then the more
    /// specific pattern, then the later name.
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
        let labels_at = match class {
            Some(class) if class.contains("springframework") => {
                patch.extend(self.status_in_payload());
                Some("/payload/metadata")
            }
            // Dubbo's consumers get labels from configurators. They would not notice when a label
            // is removed from the payload again.
            Some(class) if class.contains("dubbo") => {
                patch.extend(self.status_in_payload());
                None
            }
            _ if json.get("host").is_some_and(Value::is_string) && json.get("port").is_some() => {
                patch.extend(
                    self.status.as_ref().map(|status| ("/status".to_owned(), json!(status))),
                );
                patch.extend(self.weight.map(|weight| ("/weight".to_owned(), json!(weight))));
                Some("/metadata")
            }
            _ => return None,
        };

        if let Some(parent) = labels_at {
            for (key, value) in &self.labels {
                patch.insert(pointer_to(parent, key), json!(value));
            }
        }
        Some(patch).filter(|patch| !patch.is_empty())
    }

    /// Returns the status as Spring Cloud writes it into the payload of a Curator instance.
    fn status_in_payload(&self) -> Option<(String, Value)> {
        let word = if self.status.as_deref()? == "up" { "UP" } else { "OUT_OF_SERVICE" };
        Some(("/payload/metadata/instance_status".to_owned(), json!(word)))
    }

    pub(super) fn parse(fields: &mut Fields) -> Result<Overrides, FieldError> {
        let instance = fields.text("instance")?;
        let ip = fields.text("ip")?;
        let selector = fields.labels("selector")?;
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
                let why = "only one of instance, ip and selector can be set";
                return Err(FieldError::new("instance", why.to_owned()));
            }
        };
        let status = fields.text("status")?;
        if let Some(status) = status.as_deref().filter(|status| !STATUSES.contains(status)) {
            let why = format!("{status:?} is not one of {}", STATUSES.join(", "));
            return Err(FieldError::new("status", why));
        }
        let weight = fields.whole("weight", 0..=WEIGHT_MAX)?.map(|weight| weight as u32);
        let labels = fields.labels("labels")?;
        if status.is_none() && weight.is_none() && labels.is_empty() {
            let why = "at least one of status, weight and labels is required";
            return Err(FieldError::new("status", why.to_owned()));
        }
        Ok(Overrides { target, status, weight, labels })
    }
}

/// Returns the JSON pointer to a field of the object at `parent`.
pub fn pointer_to(parent: &str, key: &str) -> String {
    format!("{parent}/{}", key.replace('~', "~0").replace('/', "~1"))
}

/// Does the part of [`check_sense`](super::check_sense) for this kind.
pub(super) fn check_sense(fields: &mut Fields) -> Result<(), FieldError> {
    if fields.has("selector") && fields.labels("selector")?.is_empty() {
        return Err(FieldError::new("selector", "it is empty, which would select all instances"));
    }
    match fields.text("ip")? {
        Some(ip) if !says_ip(&ip) => Err(FieldError::new(
            "ip",
            format!("{ip:?} is not an IP address: expected ADDRESS or ADDRESS:PORT"),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{Kind, Policy, Terms};
    use super::{Claim, Overrides, Target};

    fn parse(terms: &str) -> Result<Overrides, String> {
        let json = format!(
            r#"{{"set_by":"a","reason":"b","pattern":"/services/web/providers/*"{terms}}}"#
        );
        match Policy::parse(Kind::Overrides, json.as_bytes()) {
            Ok(Policy { terms: Terms::Overrides(overrides), .. }) => Ok(overrides),
            Ok(other) => panic!("{other:?}"),
            Err(wrong) => Err(wrong.field),
        }
    }

    #[test]
    fn an_override_needs_a_valid_target_and_a_change_or_the_error_names_the_field() {
        let whole =
            parse(r#","ip":"10.0.0.5:80","status":"out_of_service","weight":0,"labels":{"a":"b"}"#)
                .unwrap();
        assert_eq!(whole.target, Target::Address("10.0.0.5".to_owned(), Some(80)));
        assert_eq!((whole.weight, whole.status.as_deref()), (Some(0), Some("out_of_service")));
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
    fn a_target_is_all_or_one_or_those_of_an_address_or_with_labels() {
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
