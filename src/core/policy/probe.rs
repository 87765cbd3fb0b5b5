use core::net::IpAddr;

use super::{FieldError, Fields};
use crate::identity::Network;
use crate::limits::{
    PROBE_INTERVAL_MS_MAX, PROBE_INTERVAL_MS_MIN, PROBE_NETWORKS_MAX, PROBE_ROW_MAX,
    PROBE_TIMEOUT_MS_MAX, PROBE_TIMEOUT_MS_MIN,
};

/// The default probe timeout, in ms.
const TIMEOUT_MS_DEFAULT: u64 = 500;
/// The default interval between probes, in ms.
const INTERVAL_MS_DEFAULT: u64 = 5_000;
/// The default number of consecutive successful probes after which an instance becomes healthy.
const RISE_DEFAULT: u64 = 2;
/// The default number of consecutive failed probes after which an instance becomes unhealthy.
const FALL_DEFAULT: u64 = 3;

/// The check that a probe performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    /// Succeeds if the port accepts a connection.
    Tcp,
    /// Succeeds if a GET request for this path returns a 2xx status.
    Http(String),
    /// Succeeds if the gRPC health service reports `SERVING` for this service. An empty name refers
    /// to the whole server.
    Grpc(String),
}

/// The schedule and thresholds of continuous probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContinuousProbe {
    /// The interval between probes, in ms.
    pub interval_ms: u64,
    /// The number of consecutive successful probes after which an instance becomes healthy.
    pub rise: u64,
    /// The number of consecutive failed probes after which an instance becomes unhealthy.
    pub fall: u64,
}

impl ContinuousProbe {
    fn parse(fields: &mut Fields) -> Result<ContinuousProbe, FieldError> {
        let interval_ms =
            fields.take_integer("interval_ms", PROBE_INTERVAL_MS_MIN..=PROBE_INTERVAL_MS_MAX)?;
        let rise = fields.take_integer("rise", 1..=PROBE_ROW_MAX)?;
        let fall = fields.take_integer("fall", 1..=PROBE_ROW_MAX)?;

        Ok(ContinuousProbe {
            interval_ms: interval_ms.unwrap_or(INTERVAL_MS_DEFAULT),
            rise: rise.unwrap_or(RISE_DEFAULT),
            fall: fall.unwrap_or(FALL_DEFAULT),
        })
    }
}

/// Configures the registry to probe providers: either unresponsive ones before they expire, or all
/// of them continuously. The pattern is matched against the providers' parent znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbePolicy {
    /// The check that each probe performs.
    pub manner: ProbeKind,
    /// The probe timeout, in ms.
    pub timeout_ms: u64,
    /// The schedule of continuous probes, or `None` if only unresponsive providers are probed.
    pub rounds: Option<ContinuousProbe>,
    /// The networks whose addresses may be probed.
    pub networks: Vec<Network>,
}

impl ProbePolicy {
    pub(super) fn parse(fields: &mut Fields) -> Result<ProbePolicy, FieldError> {
        let rounds = match fields.take_string("on")?.as_deref() {
            None | Some("expiry") => {
                let schedule_fields = ["interval_ms", "rise", "fall"];
                if let Some(name) = schedule_fields.into_iter().find(|name| fields.has(name)) {
                    return Err(fields
                        .error(name, "it is only allowed in a probe with \"on\": \"continuous\""));
                }
                None
            }
            Some("continuous") => Some(ContinuousProbe::parse(fields)?),
            Some(other) => {
                let reason = format!("{other:?} is neither expiry nor continuous");
                return Err(fields.error("on", reason));
            }
        };

        let path = fields.take_string("path")?;
        let service = fields.take_string("service")?;
        let manner = match (fields.require_string("probe")?.as_str(), path, service) {
            ("tcp", None, None) => ProbeKind::Tcp,
            ("http", path, None) => {
                let path = path.unwrap_or_else(|| "/".to_owned());
                let is_path = path.starts_with('/') && path.chars().all(|c| c.is_ascii_graphic());
                if !is_path || path.contains('#') {
                    return Err(fields.error("path", "it must be a URL path, such as /health"));
                }
                ProbeKind::Http(path)
            }
            ("grpc", None, service) => {
                let service = service.unwrap_or_default();
                if !service.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
                    return Err(fields.error("service", "it must be the name of a gRPC service"));
                }
                ProbeKind::Grpc(service)
            }
            ("tcp" | "grpc", Some(_), _) => {
                return Err(fields.error("path", "it is only allowed in http probes"));
            }
            ("tcp" | "http", _, Some(_)) => {
                return Err(fields.error("service", "it is only allowed in grpc probes"));
            }
            (other, ..) => {
                return Err(
                    fields.error("probe", format!("{other:?} is not one of tcp, http, grpc"))
                );
            }
        };

        let timeout_ms =
            fields.take_integer("timeout_ms", PROBE_TIMEOUT_MS_MIN..=PROBE_TIMEOUT_MS_MAX)?;
        let timeout_ms = timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT);
        if rounds.is_some_and(|rounds| rounds.interval_ms < timeout_ms) {
            return Err(fields.error("timeout_ms", "it must not be longer than interval_ms"));
        }

        let texts = fields.take_strings("networks")?.unwrap_or_default();
        if texts.is_empty() || texts.len() > PROBE_NETWORKS_MAX {
            let reason = format!("list 1 to {PROBE_NETWORKS_MAX} networks that may be probed");
            return Err(fields.error("networks", reason));
        }

        let parse_network = |text: &String| {
            Network::parse(text).ok_or_else(|| {
                fields.error(
                    "networks",
                    format!("{text:?} is not a network: expected ADDRESS or ADDRESS/BITS"),
                )
            })
        };

        Ok(ProbePolicy {
            manner,
            timeout_ms,
            rounds,
            networks: texts.iter().map(parse_network).collect::<Result<_, _>>()?,
        })
    }

    /// Returns whether `ip` is in one of the networks that may be probed.
    pub fn allows(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(ip))
    }
}

#[cfg(test)]
mod tests {
    use super::{ContinuousProbe, Fields, ProbeKind, ProbePolicy};

    fn parse(json: &str) -> Result<ProbePolicy, String> {
        let mut fields = Fields::parse(json.as_bytes()).unwrap();
        ProbePolicy::parse(&mut fields).map_err(|err| err.field)
    }

    #[test]
    fn a_probe_needs_a_kind_and_networks() {
        let http = parse(r#"{"probe":"http","path":"/health?x=1","networks":["10.0.0.0/8"]}"#);
        let http = http.unwrap();
        assert_eq!(
            (&http.manner, http.timeout_ms),
            (&ProbeKind::Http("/health?x=1".to_owned()), 500)
        );
        assert!(http.allows("10.9.9.9".parse().unwrap()));
        assert!(!http.allows("11.0.0.1".parse().unwrap()));

        let grpc = parse(r#"{"probe":"grpc","service":"a.B","timeout_ms":50,"networks":["::1"]}"#);
        let grpc = grpc.unwrap();
        assert_eq!((&grpc.manner, grpc.rounds), (&ProbeKind::Grpc("a.B".to_owned()), None));

        let always = parse(r#"{"probe":"tcp","on":"continuous","networks":["::1"]}"#).unwrap();
        let rounds = ContinuousProbe { interval_ms: 5_000, rise: 2, fall: 3 };
        assert_eq!((always.timeout_ms, always.rounds), (500, Some(rounds)));

        for (json, field) in [
            (r#"{"networks":["10.0.0.0/8"]}"#, "probe"),
            (r#"{"probe":"udp","networks":["10.0.0.0/8"]}"#, "probe"),
            (r#"{"probe":"tcp"}"#, "networks"),
            (r#"{"probe":"tcp","networks":[]}"#, "networks"),
            (r#"{"probe":"tcp","networks":["hall-7"]}"#, "networks"),
            (r#"{"probe":"tcp","path":"/","networks":["10.0.0.1"]}"#, "path"),
            (r#"{"probe":"http","path":"health","networks":["10.0.0.1"]}"#, "path"),
            (r#"{"probe":"http","path":"/a b","networks":["10.0.0.1"]}"#, "path"),
            (r#"{"probe":"http","service":"x","networks":["10.0.0.1"]}"#, "service"),
            (r#"{"probe":"grpc","service":"a/b","networks":["10.0.0.1"]}"#, "service"),
            (r#"{"probe":"tcp","timeout_ms":1,"networks":["10.0.0.1"]}"#, "timeout_ms"),
            (r#"{"probe":"tcp","on":"always","networks":["10.0.0.1"]}"#, "on"),
            (r#"{"probe":"tcp","interval_ms":900,"networks":["10.0.0.1"]}"#, "interval_ms"),
            (r#"{"probe":"tcp","on":"expiry","rise":2,"networks":["10.0.0.1"]}"#, "rise"),
            (r#"{"probe":"tcp","on":"continuous","fall":0,"networks":["10.0.0.1"]}"#, "fall"),
            (r#"{"probe":"tcp","on":"continuous","rise":11,"networks":["10.0.0.1"]}"#, "rise"),
            (
                r#"{"probe":"tcp","on":"continuous","interval_ms":199,"networks":["::1"]}"#,
                "interval_ms",
            ),
            (
                r#"{"probe":"tcp","on":"continuous","interval_ms":900,"timeout_ms":901,"networks":["::1"]}"#,
                "timeout_ms",
            ),
        ] {
            assert_eq!(parse(json).unwrap_err(), field, "{json}");
        }
    }
}
