use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::limits::PARENT_PATH_BYTES_MAX;
use crate::registry::{Layouts, ServicePattern};
use crate::types::{PathError, ZnodePath};

/// One segment of a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    Literal(Arc<str>),

    /// `*`, which matches any single segment.
    Wildcard,
}

/// A path pattern, in which `*` matches any single segment and a trailing `**` matches zero or more
/// segments.
///
/// For example, `/services/*/providers/**` matches `/services/web/providers` and all of its
/// descendants, and `/**` matches everything.
///
/// A pattern can name services instead: `service:NAME` or `service/NAMESPACE:NAME`, where either
/// part can be `*`. Its paths depend on the layouts, so only [`Pattern::matches_in`] finds them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    text: Arc<str>,
    /// The literal path before the first wildcard. Every matching path is this path or a descendant
    /// of it.
    pub prefix: Arc<str>,
    /// The segments, excluding a trailing `**`.
    pub(super) segments: Vec<Segment>,
    /// Whether the pattern ends with `**`.
    pub has_rest: bool,
    /// The services that the pattern names, unless it is a path pattern.
    services: Option<Arc<ServicePattern>>,
}

/// Why a pattern could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is not a valid path.
    #[error("{0}")]
    InvalidPath(PathError),

    /// The pattern has this many bytes, which is too many.
    #[error("it is {0} bytes long, the limit is {PARENT_PATH_BYTES_MAX}")]
    TooLong(usize),

    /// Another segment follows `**`.
    #[error("** is only allowed at the end")]
    MisplacedRest,

    /// This segment mixes `*` with other characters.
    #[error("{0:?} contains *, which must be a whole element")]
    PartialWildcard(String),
}

impl FromStr for Pattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Pattern, PatternError> {
        if let Some((scheme, name)) = text.split_once(':')
            && (scheme == "service" || scheme.starts_with("service/"))
        {
            return parse_services(text, scheme.strip_prefix("service/"), name);
        }

        // Patterns allow the same characters as paths.
        ZnodePath::parse(text).map_err(PatternError::InvalidPath)?;
        if text.len() > PARENT_PATH_BYTES_MAX {
            return Err(PatternError::TooLong(text.len()));
        }

        let mut elements: Vec<&str> =
            text[1..].split('/').filter(|parse_element| !parse_element.is_empty()).collect();
        let has_rest = elements.pop_if(|last| *last == "**").is_some();
        let parse_element = |element: &&str| match *element {
            "*" => Ok(Segment::Wildcard),
            "**" => Err(PatternError::MisplacedRest),
            name if name.contains('*') => Err(PatternError::PartialWildcard(name.to_owned())),
            name => Ok(Segment::Literal(Arc::from(name))),
        };
        let parts = elements.iter().map(parse_element).collect::<Result<Vec<Segment>, _>>()?;

        // The prefix is the literal path before the first wildcard.
        let literal = elements.iter().take_while(|element| **element != "*");
        let prefix: String = literal.flat_map(|name| ["/", name]).collect();
        let prefix = if prefix.is_empty() { "/" } else { &prefix };

        Ok(Pattern {
            text: Arc::from(text),
            prefix: Arc::from(prefix),
            segments: parts,
            has_rest,
            services: None,
        })
    }
}

/// Parses the pattern `text`, which consists of a service's `name` and an optional `namespace`.
fn parse_services(
    text: &str,
    namespace: Option<&str>,
    name: &str,
) -> Result<Pattern, PatternError> {
    if text.len() > PARENT_PATH_BYTES_MAX {
        return Err(PatternError::TooLong(text.len()));
    }

    let is_valid = |part: &str| {
        part == "*" || !(part.is_empty() || part.contains('*') || part.contains(char::is_control))
    };
    if !is_valid(name) || namespace.is_some_and(|it| !is_valid(it) || it.contains('/')) {
        let reason = format!(
            "{text:?} does not name a service: expected service:NAME or service/NAMESPACE:NAME, \
             where * can replace a whole name"
        );
        return Err(PatternError::InvalidPath(PathError { reason }));
    }

    let literal = |part: &str| (part != "*").then(|| Arc::<str>::from(part));
    let services =
        ServicePattern { namespace: literal(namespace.unwrap_or_default()), name: literal(name) };
    Ok(Pattern {
        text: Arc::from(text),
        prefix: Arc::from("/"),
        segments: Vec::new(),
        has_rest: false,
        services: Some(Arc::new(services)),
    })
}

impl Pattern {
    /// Returns the pattern that names exactly one service, or `None` if no pattern can, because a
    /// name contains `*` for example. The default namespace is the empty string.
    pub fn for_service(namespace: &str, name: &str) -> Option<Pattern> {
        let separator = if namespace.is_empty() { "" } else { "/" };
        let text = format!("service{separator}{namespace}:{name}");
        if text.contains('*') || namespace.contains(':') {
            return None;
        }
        text.parse().ok()
    }

    /// Returns the services that the pattern names, or `None` for a path pattern.
    pub fn services(&self) -> Option<&ServicePattern> {
        self.services.as_deref()
    }

    /// Returns whether this pattern covers the services that `other` names, in all layouts. A path
    /// pattern does so only if it matches their whole namespace.
    pub fn includes_services(&self, other: &Pattern) -> bool {
        let Some(wanted) = other.services() else { return false };
        if let Some(own) = self.services() {
            return own.includes(wanted);
        }

        let root = match wanted.namespace.as_deref() {
            None | Some("") => "/".to_owned(),
            Some(namespace) => format!("/ns/{namespace}"),
        };
        self.has_rest && self.matches(&root)
    }

    /// Like [`Pattern::matches`], but a name matches the paths of its service in `layouts`. The
    /// caller must check that an etcd key is a registration.
    pub fn matches_in(&self, layouts: &Layouts, path: &str) -> bool {
        let Some(services) = self.services() else { return self.matches(path) };
        layouts.service_of(path).is_some_and(|list| services.matches(list.namespace, &list.service))
    }

    /// Returns the pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Matches `path` against the start of the pattern and returns the remaining segments. Returns
    /// `None` on a mismatch. Runs in O(length).
    pub(super) fn rest_after(&self, path: &str) -> Option<&[Segment]> {
        if self.services.is_some() {
            return None;
        }

        let mut parts = &self.segments[..];
        for name in path.split('/').filter(|name| !name.is_empty()) {
            parts = match parts.split_first() {
                None => return self.has_rest.then_some(parts),
                Some((Segment::Literal(expected), _)) if **expected != *name => return None,
                Some((_, parts)) => parts,
            };
        }
        Some(parts)
    }

    /// Returns whether `path` matches the pattern. Runs in O(length).
    pub fn matches(&self, path: &str) -> bool {
        self.rest_after(path).is_some_and(<[Segment]>::is_empty)
    }

    /// Returns whether the pattern can match descendants of `path`. Runs in O(length).
    pub fn can_match_below(&self, path: &str) -> bool {
        self.rest_after(path).is_some_and(|rest| self.has_rest || !rest.is_empty())
    }

    /// Returns whether the pattern starts with a literal segment rather than a wildcard.
    pub fn has_literal_prefix(&self) -> bool {
        &*self.prefix != "/"
    }

    /// Returns a sort key for patterns that match the same path. A more specific pattern has a
    /// greater key.
    ///
    /// `service:web` ranks like `/services/web/providers/*`, and `service:*` just below
    /// `/services/**`.
    pub fn specificity(&self) -> (usize, usize, bool) {
        if let Some(ServicePattern { namespace, name }) = self.services() {
            return match (namespace.as_deref(), name.is_some()) {
                (None, false) => (0, 1, false),
                (Some(""), false) => (1, 0, false),
                (Some(_), false) => (3, 2, false),
                (None, true) => (3, 4, false),
                (Some(""), true) => (3, 4, true),
                (Some(_), true) => (5, 6, true),
            };
        }

        let names = self.segments.iter().filter(|part| matches!(part, Segment::Literal(_))).count();
        (names, self.segments.len(), !self.has_rest)
    }
}

/// Returns the roots of disjoint subtrees that together contain every path that `patterns` can
/// match.
pub fn covering_roots<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> Vec<&'a str> {
    outermost(&patterns.map(|pattern| &*pattern.prefix).collect())
}

/// Returns those of `prefixes` that are not under another one.
pub(crate) fn outermost<'a>(prefixes: &BTreeSet<&'a str>) -> Vec<&'a str> {
    let is_nested = |path: &str| {
        let mut ancestors = path.match_indices('/').map(|(index, _)| &path[..index.max(1)]);
        ancestors.any(|ancestor| ancestor != path && prefixes.contains(ancestor))
    };
    prefixes.iter().copied().filter(|path| !is_nested(path)).collect()
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::{Pattern, covering_roots};

    #[test]
    fn covering_roots_are_complete_and_disjoint() {
        let roots = |texts: &[&str]| {
            let patterns: Vec<Pattern> =
                texts.iter().map(|text| text.parse::<Pattern>().unwrap()).collect();
            covering_roots(patterns.iter()).into_iter().map(str::to_owned).collect::<Vec<_>>()
        };

        assert_eq!(roots(&["/a/**", "/a/x", "/a/*", "/a-b", "/c/*/d"]), ["/a", "/a-b", "/c"]);
        assert_eq!(roots(&["/a/b/c", "/a", "/ab"]), ["/a", "/ab"]);
        assert_eq!(roots(&["/a", "/**"]), ["/"]);
        assert!(roots(&[]).is_empty());
    }

    #[test]
    fn pattern_can_match_below_the_ancestors_of_its_paths() {
        for (pattern, path, expected) in [
            ("/services/*/providers/*", "/", true),
            ("/services/*/providers/*", "/services/web", true),
            ("/services/*/providers/*", "/services/web/providers", true),
            ("/services/*/providers/*", "/services/web/providers/a", false),
            ("/services/*/providers/*", "/services/web/consumers", false),
            ("/services/**", "/services/web", true),
            ("/a", "/a", false),
            ("/a", "/b", false),
        ] {
            assert_eq!(
                pattern.parse::<Pattern>().unwrap().can_match_below(path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[test]
    fn star_matches_one_segment_and_double_star_any_suffix() {
        for (pattern, path, expected) in [
            ("/services/*/providers/**", "/services/web/providers", true),
            ("/services/*/providers/**", "/services/web/providers/a", true),
            ("/services/*/providers/**", "/services/web/providers/a/b", true),
            ("/services/*/providers/**", "/services/web/consumers/a", false),
            ("/services/*/providers/**", "/services/web", false),
            ("/services/*", "/services/web", true),
            ("/services/*", "/services", false),
            ("/services/*", "/services/web/a", false),
            ("/dubbo/**", "/dubbo", true),
            ("/dubbo/**", "/dubbox", false),
            ("/**", "/", true),
            ("/**", "/a/b", true),
            ("/", "/", true),
            ("/", "/a", false),
            ("/a", "/a", true),
        ] {
            assert_eq!(
                pattern.parse::<Pattern>().unwrap().matches(path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for bad in ["", "a", "/a/", "//", "/**/a", "/a*", "/a/b**", "/../a", "/a\0"] {
            assert!(bad.parse::<Pattern>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn the_prefix_ends_before_the_first_wildcard() {
        for (pattern, prefix) in [
            ("/services/*/providers", "/services"),
            ("/a/b/**", "/a/b"),
            ("/**", "/"),
            ("/a", "/a"),
        ] {
            assert_eq!(&*pattern.parse::<Pattern>().unwrap().prefix, prefix, "{pattern}");
        }
    }

    #[test]
    fn specificity_ranks_by_literals_and_then_by_length() {
        let rank = |text: &str| text.parse::<Pattern>().unwrap().specificity();
        assert!(rank("/services/web/providers") > rank("/services/*/providers"));
        assert!(rank("/services/*/providers") > rank("/services/*/providers/**"));
        assert!(
            rank("/services/*/providers") > rank("/services/*")
                && rank("/services/*") > rank("/**")
        );
    }
}
