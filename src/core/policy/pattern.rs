use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::limits::PARENT_PATH_BYTES_MAX;
use crate::types::{ZnodePath, ensure};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PathElement {
    Name(Arc<str>),
    One,
}

/// A pattern of paths: `*` matches any one element, and `**` at the end any rest, which may be empty. So `/services/*/providers/**`
/// matches `/services/web/providers` and everything below it, and `/**` matches everything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    text: Arc<str>,
    /// The path before the first wildcard. All matching paths are there or below.
    pub prefix: Arc<str>,
    /// The elements without `**`.
    pub(super) parts: Vec<PathElement>,
    /// Whether it ends with `**`.
    pub has_rest: bool,
}

impl Pattern {
    /// Parses a pattern. Error: the reason, as a sentence for people.
    pub fn parse(text: &str) -> Result<Pattern, String> {
        // Patterns have the same valid characters as paths.
        ZnodePath::parse(text).map_err(|why| why.reason)?;
        let length = text.len();
        ensure!(
            length <= PARENT_PATH_BYTES_MAX,
            "it is {length} bytes long, the limit is {PARENT_PATH_BYTES_MAX}"
        );
        let mut elements: Vec<&str> =
            text[1..].split('/').filter(|part| !part.is_empty()).collect();
        let has_rest = elements.pop_if(|last| *last == "**").is_some();
        let part = |element: &&str| match *element {
            "*" => Ok(PathElement::One),
            "**" => Err("** is only allowed at the end".to_owned()),
            name if name.contains('*') => {
                Err(format!("{name:?} contains *, which must be a whole element"))
            }
            name => Ok(PathElement::Name(Arc::from(name))),
        };
        let parts = elements.iter().map(part).collect::<Result<Vec<PathElement>, String>>()?;
        let literal = elements.iter().take_while(|element| **element != "*");
        let prefix: String = literal.flat_map(|name| ["/", name]).collect();
        let prefix = if prefix.is_empty() { "/" } else { &prefix };
        Ok(Pattern { text: Arc::from(text), prefix: Arc::from(prefix), parts, has_rest })
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the elements after the matching ones of a path. `None` if it does not match. Cost: O(length).
    pub(super) fn rest_after(&self, path: &str) -> Option<&[PathElement]> {
        let mut parts = &self.parts[..];
        for name in path.split('/').filter(|name| !name.is_empty()) {
            parts = match parts.split_first() {
                None => return self.has_rest.then_some(parts),
                Some((PathElement::Name(expected), _)) if **expected != *name => return None,
                Some((_, parts)) => parts,
            };
        }
        Some(parts)
    }

    /// Returns whether a path matches the pattern. Cost: O(length).
    pub fn matches(&self, path: &str) -> bool {
        self.rest_after(path).is_some_and(<[PathElement]>::is_empty)
    }

    /// Returns whether it can match paths below this one. Cost: O(length).
    pub fn is_below(&self, path: &str) -> bool {
        self.rest_after(path).is_some_and(|rest| self.has_rest || !rest.is_empty())
    }

    /// Returns whether the pattern starts with the name of a folder instead of a wildcard.
    pub fn names_folder(&self) -> bool {
        &*self.prefix != "/"
    }

    /// Returns a rank by which patterns that match the same path are compared: the more specific one has the greater rank.
    pub fn specificity(&self) -> (usize, usize, bool) {
        let names = self.parts.iter().filter(|part| matches!(part, PathElement::Name(_))).count();
        (names, self.parts.len(), !self.has_rest)
    }
}

/// Returns paths that contain everything that one of these patterns matches. No path is below another.
pub fn tops<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> Vec<&'a str> {
    let prefixes: BTreeSet<&str> = patterns.map(|pattern| &*pattern.prefix).collect();
    let is_within = |path: &str| {
        let mut above = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
        above.any(|above| above != path && prefixes.contains(above))
    };
    prefixes.iter().copied().filter(|path| !is_within(path)).collect()
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::{Pattern, tops};

    #[test]
    fn tops_hold_all_that_patterns_match_and_no_two_hold_the_same() {
        let of = |texts: &[&str]| {
            let patterns: Vec<Pattern> =
                texts.iter().map(|text| Pattern::parse(text).unwrap()).collect();
            tops(patterns.iter()).into_iter().map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(of(&["/a/**", "/a/x", "/a/*", "/a-b", "/c/*/d"]), ["/a", "/a-b", "/c"]);
        assert_eq!(of(&["/a/b/c", "/a", "/ab"]), ["/a", "/ab"]);
        assert_eq!(of(&["/a", "/**"]), ["/"]);
        assert!(of(&[]).is_empty());
    }

    #[test]
    fn a_pattern_is_below_what_leads_to_its_paths() {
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
                Pattern::parse(pattern).unwrap().is_below(path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[test]
    fn a_star_is_one_element_and_two_are_any_rest() {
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
                Pattern::parse(pattern).unwrap().matches(path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[test]
    fn what_is_no_pattern_is_refused() {
        for bad in ["", "a", "/a/", "//", "/**/a", "/a*", "/a/b**", "/../a", "/a\0"] {
            assert!(Pattern::parse(bad).is_err(), "{bad:?}");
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
            assert_eq!(&*Pattern::parse(pattern).unwrap().prefix, prefix, "{pattern}");
        }
    }

    #[test]
    fn more_names_and_then_more_elements_are_more_special() {
        let of = |text| Pattern::parse(text).unwrap().specificity();
        assert!(of("/services/web/providers") > of("/services/*/providers"));
        assert!(of("/services/*/providers") > of("/services/*/providers/**"));
        assert!(of("/services/*/providers") > of("/services/*") && of("/services/*") > of("/**"));
    }
}
