//! Query parameters: which entries a client wants, and how long it will block for a change.

use std::collections::BTreeMap;

use serde_json::Value;

use roost_core::limits::POLL_ANSWERED_MS_MAX;

use super::duration;
use super::filter::Filter;

/// Consul's consistency mode for a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ConsistencyMode {
    /// Reads the latest state, and fails as soon as this node has lost its quorum.
    #[default]
    Default,
    Consistent,
    Stale,
}

impl ConsistencyMode {
    /// Returns the value of the `X-Consul-Effective-Consistency` header.
    pub(super) fn name(self) -> &'static str {
        match self {
            ConsistencyMode::Default => "leader",
            ConsistencyMode::Consistent => "consistent",
            ConsistencyMode::Stale => "stale",
        }
    }
}

/// The endpoints for which a Consul agent honours `?cached`. It refreshes their results in the
/// background, so `Cache-Control` has no effect on them.
const CACHED_PATHS: [&str; 3] =
    ["/v1/health/service/", "/v1/catalog/service/", "/v1/catalog/services"];

/// The parsed query string of a request.
#[derive(Debug, Default)]
pub(super) struct QueryOptions {
    /// The last index that the client saw, or `None` if this is not a blocking query.
    pub(super) index: Option<u64>,
    pub(super) wait_ms: u64,
    pub(super) consistency: ConsistencyMode,
    /// The age beyond which a stale read needs the leader after all, from `?max_stale`.
    pub(super) age_ms_max: Option<u64>,
    /// Whether this node's state takes the place of an agent's cache, because of `?cached`.
    pub(super) is_cached: bool,
    pub(super) passing_only: bool,
    /// The tags that an entry must all have.
    pub(super) tags: Vec<String>,
    pub(super) filter: Option<Filter>,
    /// The metadata that an entry's node must have.
    node_meta: Vec<(String, String)>,
    pub(super) datacenter: Option<String>,
    pub(super) token: Option<String>,
    /// All remaining parameters.
    pub(super) extra: Vec<(String, String)>,
}

impl QueryOptions {
    /// Parses query parameters. Unknown parameters are accepted. Fails if a known one is malformed.
    pub(super) fn parse(pairs: Vec<(String, String)>) -> Result<QueryOptions, String> {
        let mut options = QueryOptions { wait_ms: POLL_ANSWERED_MS_MAX, ..QueryOptions::default() };

        for (name, value) in pairs {
            match name.as_str() {
                // As in Consul, an empty value counts as absent.
                "index" | "wait" if value.is_empty() => {}
                "index" => {
                    let index = value.parse::<u64>().map_err(|_| "Invalid index".to_owned());
                    options.index = Some(index?).filter(|index| *index > 0);
                }
                "wait" => {
                    let wait_ms = duration::parse(&value).ok_or("Invalid wait time")?;

                    // Zero stands for the default. A client that sends it would otherwise spin.
                    if wait_ms > 0 {
                        options.wait_ms = wait_ms.min(POLL_ANSWERED_MS_MAX);
                    }
                }
                // Consul ignores the values of these two, and Python clients send `None`.
                "stale" | "consistent" if parse_bool(&name, &value) == Ok(false) => {}
                "stale" if options.consistency == ConsistencyMode::Consistent => {}
                "stale" => options.consistency = ConsistencyMode::Stale,
                "consistent" => options.consistency = ConsistencyMode::Consistent,
                "passing" => options.passing_only = parse_bool(&name, &value)?,
                "tag" => options.tags.push(value),
                "filter" if !value.is_empty() => {
                    let filter = Filter::parse(&value);
                    options.filter = Some(filter.map_err(|reason| filter_error(&reason))?);
                }
                "node-meta" => {
                    let (key, value) = value.split_once(':').unwrap_or((&value, ""));
                    options.node_meta.push((key.to_owned(), value.to_owned()));
                }
                "dc" if !value.is_empty() => options.datacenter = Some(value),
                "token" if !value.is_empty() => options.token = Some(value),
                "ns" | "partition" | "peer" if !matches!(value.as_str(), "" | "default") => {
                    return Err(format!("Invalid query parameter: {name:?} is not supported"));
                }
                _ => options.extra.push((name, value)),
            }
        }

        Ok(options)
    }

    /// Applies `?cached` and `?max_stale`, whose meaning depends on the endpoint at `path`. Both
    /// make the read stale, unless the client also asks for `?consistent`.
    pub(super) fn resolve_staleness(&mut self, path: &str) {
        if self.consistency == ConsistencyMode::Consistent {
            return;
        }

        let cached = self.param("cached").filter(|value| parse_bool("cached", value) != Ok(false));
        self.is_cached =
            cached.is_some() && CACHED_PATHS.iter().any(|start| path.starts_with(start));

        let age_ms_max = self.param("max_stale").and_then(duration::parse).filter(|ms| *ms > 0);
        if self.is_cached || age_ms_max.is_some() {
            self.consistency = ConsistencyMode::Stale;
        }

        // Consul does not check the age of keys and sessions.
        self.age_ms_max = age_ms_max.filter(|_| is_discovery_path(path));
    }

    /// Validates the filter's selectors against `example`, an entry with all fields present. Fails
    /// with the message for the client.
    pub(super) fn validate_filter(&self, example: &Value) -> Result<(), String> {
        let result =
            self.filter.as_ref().map_or(Ok(()), |filter| filter.validate_selectors(example));
        result.map_err(|reason| filter_error(&reason))
    }

    /// Returns whether neither `?filter` nor `?node-meta` was given.
    pub(super) fn is_unfiltered(&self) -> bool {
        self.filter.is_none() && self.node_meta.is_empty()
    }

    /// Returns whether a node with the metadata `meta` passes `?node-meta`.
    pub(super) fn matches_node(&self, meta: &BTreeMap<String, String>) -> bool {
        self.node_meta.iter().all(|(key, value)| meta.get(key) == Some(value))
    }

    /// Returns whether a response element passes `?filter`.
    pub(super) fn matches(&self, entry: &Value) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(entry))
    }

    /// Returns the value of a parameter that has no field of its own.
    pub(super) fn param(&self, name: &str) -> Option<&str> {
        self.extra.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }
}

/// Returns whether `path` is an endpoint of the catalog or of the health API.
pub(super) fn is_discovery_path(path: &str) -> bool {
    path.starts_with("/v1/catalog/") || path.starts_with("/v1/health/")
}

fn filter_error(reason: &str) -> String {
    format!("Failed to create boolean expression evaluator: {reason}")
}

/// Parses a boolean parameter. A parameter without a value is true.
pub(super) fn parse_bool(name: &str, value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "" | "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(format!("Invalid value for ?{name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<QueryOptions, String> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        QueryOptions::parse(pairs.iter().map(owned).collect())
    }

    #[test]
    fn parses_selection_and_blocking_parameters() {
        let options = parse(&[
            ("index", "7"),
            ("wait", "1500ms"),
            ("passing", "1"),
            ("tag", "a"),
            ("tag", "b"),
            ("near", "_agent"),
            ("stale", ""),
        ])
        .unwrap();
        assert_eq!((options.index, options.wait_ms), (Some(7), 1_500));
        assert!(options.passing_only && options.consistency == ConsistencyMode::Stale);
        assert_eq!(options.tags, ["a", "b"]);

        assert_eq!(parse(&[("index", "0")]).unwrap().index, None);
        assert_eq!(parse(&[("index", "")]).unwrap().index, None);
        assert_eq!(parse(&[("wait", "")]).unwrap().wait_ms, POLL_ANSWERED_MS_MAX);
        assert_eq!(parse(&[("wait", "0s")]).unwrap().wait_ms, POLL_ANSWERED_MS_MAX);
        assert_eq!(parse(&[("wait", "1h")]).unwrap().wait_ms, POLL_ANSWERED_MS_MAX);
        assert_eq!(parse(&[]).unwrap().wait_ms, POLL_ANSWERED_MS_MAX);
        assert!(!parse(&[("passing", "false")]).unwrap().passing_only);
        assert!(!parse(&[("node-meta", "rack:1")]).unwrap().matches_node(&BTreeMap::new()));
    }

    #[test]
    fn consistency_flags_count_unless_they_are_false() {
        let mode = |pairs: &[(&str, &str)]| parse(pairs).unwrap().consistency;
        assert_eq!(mode(&[("stale", "None")]), ConsistencyMode::Stale);
        assert_eq!(mode(&[("stale", "False")]), ConsistencyMode::Default);
        assert_eq!(mode(&[("consistent", "None"), ("stale", "None")]), ConsistencyMode::Consistent);
    }

    #[test]
    fn error_names_the_malformed_parameter() {
        for (pair, expected) in [
            (("index", "x"), "Invalid index"),
            (("index", "-1"), "Invalid index"),
            (("wait", "10"), "Invalid wait time"),
            (("passing", "maybe"), "Invalid value for ?passing"),
            (("filter", "a ="), "Failed to create boolean expression evaluator: unexpected '='"),
            (("ns", "team"), "Invalid query parameter: \"ns\" is not supported"),
        ] {
            assert_eq!(parse(&[pair]).unwrap_err(), expected);
        }
    }
}
