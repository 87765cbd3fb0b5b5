//! A trie of policy patterns. A lookup walks the segments of a path, so its cost does not depend on
//! the number of unrelated policies.

use std::sync::Arc;

use imbl::OrdMap;

use super::pattern::{Pattern, Segment};
use super::{NamedPolicy, Policy};
use crate::registry::{Layouts, ServicePattern};

/// The scope of the changes that a subscriber to a path receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Changes to the znode itself.
    Znode,
    /// Changes to the znode and to its list of children.
    Children,
    /// Changes to the znode, its list of children, and the children's data.
    Entries,
    /// All changes in the znode's subtree.
    Subtree,
}

/// The result of a lookup: the matching policies, and the number of trie nodes visited.
#[derive(Debug, Default)]
pub(super) struct Matches<'a> {
    pub(super) policies: Vec<NamedPolicy<'a>>,
    pub(super) steps: usize,
}

pub(super) type PoliciesByName = OrdMap<Arc<str>, Arc<Policy>>;

/// The maximum depth of the trie. Recursing over the two thousand segments of the longest pattern
/// would overflow the stack of the thread that applies the log.
const DEPTH_MAX: usize = 32;

/// A trie node, which holds the policies whose patterns start with the same segments. Cloning is
/// O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PatternNode {
    /// The policies whose patterns end at this node, apart from a trailing `**`, or are longer than
    /// [`DEPTH_MAX`].
    policies: PoliciesByName,
    /// The children for patterns that continue with a literal segment.
    literals: OrdMap<Arc<str>, Arc<PatternNode>>,
    /// The child for patterns that continue with `*`.
    wildcard: Option<Arc<PatternNode>>,
}

impl PatternNode {
    /// Inserts a policy under its pattern. Runs in O(segments · log n).
    pub(super) fn insert(&mut self, name: &Arc<str>, policy: &Arc<Policy>) {
        self.update(indexed_segments(&policy.pattern), &|policies: &mut PoliciesByName| {
            policies.insert(Arc::clone(name), Arc::clone(policy));
        });
    }

    /// Removes the policy `name`, which was inserted under `pattern`. Runs in O(segments · log n).
    pub(super) fn remove(&mut self, name: &str, pattern: &Pattern) {
        self.update(indexed_segments(pattern), &|policies: &mut PoliciesByName| {
            policies.remove(name);
        });
    }

    /// Applies `change` to the policies of the node reached by following `parts`, and prunes nodes
    /// that become empty.
    fn update(&mut self, parts: &[Segment], change: &dyn Fn(&mut PoliciesByName)) {
        match parts {
            [] => change(&mut self.policies),
            [Segment::Wildcard, rest @ ..] => {
                self.wildcard = PatternNode::update_child(self.wildcard.as_ref(), rest, change);
            }
            [Segment::Literal(name), rest @ ..] => {
                if let Some(node) = PatternNode::update_child(self.literals.get(name), rest, change)
                {
                    self.literals.insert(Arc::clone(name), node);
                } else {
                    self.literals.remove(name);
                }
            }
        }
    }

    /// Returns an updated copy of `child`, or `None` if the copy is empty.
    fn update_child(
        child: Option<&Arc<PatternNode>>,
        parts: &[Segment],
        change: &dyn Fn(&mut PoliciesByName),
    ) -> Option<Arc<PatternNode>> {
        let mut node = child.map(|node| PatternNode::clone(node)).unwrap_or_default();
        node.update(parts, change);
        if node == PatternNode::default() { None } else { Some(Arc::new(node)) }
    }

    /// Collects the policies that apply to a subscriber of `path` with the given `reach`.
    ///
    /// For a child list, a pattern must match *all* children. For the children's data, it only has
    /// to match one of them. Runs in O(trie nodes that match the path), plus the size of the
    /// subtree for `Reach::Subtree`.
    pub(super) fn find<'a>(&'a self, path: &str, reach: Reach, found: &mut Matches<'a>) {
        self.visit(path, Some(path), reach, found);
    }

    /// Collects matches from this node and its descendants. `rest` is the unconsumed part of
    /// `path`, or `None` once the walk has descended below `path`.
    fn visit<'a>(&'a self, path: &str, rest: Option<&str>, reach: Reach, found: &mut Matches<'a>) {
        found.steps += 1;
        let applicable =
            self.policies.iter().filter(|(_, policy)| applies_to(&policy.pattern, path, reach));
        found.policies.extend(applicable.map(|(name, policy)| (name, policy.as_ref())));

        if let Some((name, rest)) = rest.and_then(split_first_segment) {
            let next = [self.literals.get(name), self.wildcard.as_ref()];
            for node in next.into_iter().flatten() {
                node.visit(path, Some(rest), reach, found);
            }
        } else if reach == Reach::Subtree || rest.is_some() && reach != Reach::Znode {
            // The path is used up, but the subscription reaches below it. Only a wildcard can match
            // all children.
            let names = self.literals.values().filter(|_| reach != Reach::Children);
            for node in names.chain(self.wildcard.as_ref()) {
                node.visit(path, None, reach, found);
            }
        }
    }
}

/// The policies whose patterns name services, by the name in lower case, which may be `*`. Cloning
/// is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PoliciesByService(OrdMap<String, PoliciesByName>);

impl PoliciesByService {
    fn key(services: &ServicePattern) -> String {
        services.name.as_deref().unwrap_or("*").to_lowercase()
    }

    fn insert(&mut self, name: &Arc<str>, services: &ServicePattern, policy: &Arc<Policy>) {
        let policies = self.0.entry(Self::key(services)).or_default();
        policies.insert(Arc::clone(name), Arc::clone(policy));
    }

    fn remove(&mut self, name: &str, services: &ServicePattern) {
        let Some(policies) = self.0.get_mut(&Self::key(services)) else { return };
        policies.remove(name);
        if policies.is_empty() {
            self.0.remove(&Self::key(services));
        }
    }

    /// Iterates over all of the policies.
    pub(super) fn iter(&self) -> impl Iterator<Item = NamedPolicy<'_>> {
        self.0.values().flatten().map(|(name, policy)| (name, policy.as_ref()))
    }

    /// Returns the policies that name the service of `path`. If there are no policies, the path is
    /// not even parsed.
    pub(super) fn find(&self, layouts: &Layouts, path: &str) -> Vec<NamedPolicy<'_>> {
        let mut found = self.find_ignoring_case(layouts, path);
        found.retain(|(_, policy)| policy.pattern.matches_in(layouts, path));
        found
    }

    /// Like [`PoliciesByService::find`], but the names may differ in case.
    pub(super) fn find_ignoring_case(&self, layouts: &Layouts, path: &str) -> Vec<NamedPolicy<'_>> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let Some(list) = layouts.service_of(path) else { return Vec::new() };

        self.find_by_name(list.namespace, &list.service)
    }

    /// Returns the policies that name `service`, in any case.
    pub(super) fn find_by_name(&self, namespace: &str, service: &str) -> Vec<NamedPolicy<'_>> {
        let own = self.0.get(&service.to_lowercase()).filter(|_| service != "*");
        let candidates = own.into_iter().chain(self.0.get("*")).flatten();
        let in_namespace = candidates.filter(|(_, policy)| {
            policy.pattern.services().is_some_and(|it| it.matches_namespace(namespace))
        });
        in_namespace.map(|(name, policy)| (name, policy.as_ref())).collect()
    }
}

/// An index of policies with either form of pattern. Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PatternIndex {
    pub(super) paths: PatternNode,
    pub(super) services: PoliciesByService,
}

impl PatternIndex {
    pub(super) fn insert(&mut self, name: &Arc<str>, policy: &Arc<Policy>) {
        match policy.pattern.services() {
            Some(services) => self.services.insert(name, services, policy),
            None => self.paths.insert(name, policy),
        }
    }

    pub(super) fn remove(&mut self, name: &str, pattern: &Pattern) {
        match pattern.services() {
            Some(services) => self.services.remove(name, services),
            None => self.paths.remove(name, pattern),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        let PatternNode { policies, literals, wildcard } = &self.paths;
        policies.is_empty()
            && literals.is_empty()
            && wildcard.is_none()
            && self.services.0.is_empty()
    }
}

/// Returns the leading segments of `pattern` that the trie indexes.
fn indexed_segments(pattern: &Pattern) -> &[Segment] {
    &pattern.segments[..pattern.segments.len().min(DEPTH_MAX)]
}

/// Returns whether `pattern` applies to a subscriber of `path`, as defined by
/// [`PatternNode::find`]. Runs in O(length).
fn applies_to(pattern: &Pattern, path: &str, reach: Reach) -> bool {
    match (pattern.rest_after(path), reach) {
        (None, _) => false,
        (Some([]), _) | (Some(_), Reach::Subtree) => true,
        (Some([_]), Reach::Entries) | (Some([Segment::Wildcard]), Reach::Children) => true,
        _ => false,
    }
}

/// Splits `path` into its first segment and the rest. Returns `None` if there are no segments.
fn split_first_segment(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix('/').unwrap_or(path);
    let end = path.find('/').unwrap_or(path.len());
    (!path.is_empty()).then(|| path.split_at(end))
}

#[cfg(test)]
mod tests {
    use super::super::{Kind, Policy};
    use super::*;

    const PATTERNS: [&str; 10] =
        ["/", "/**", "/a", "/a/*", "/a/**", "/a/b", "/*/b", "/a/*/c", "/a/secret/**", "/a/b/c/d"];

    fn policy(pattern: &str) -> Arc<Policy> {
        let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}","grace_ms":500}}"#);
        Arc::new(Policy::parse(Kind::Disconnect, json.as_bytes()).unwrap())
    }

    fn index(patterns: &[&str]) -> PatternNode {
        let mut index = PatternNode::default();
        for pattern in patterns {
            index.insert(&Arc::from(*pattern), &policy(pattern));
        }
        index
    }

    fn find(index: &PatternNode, path: &str, reach: Reach) -> Vec<String> {
        let mut found = Matches::default();
        index.find(path, reach, &mut found);
        let mut names: Vec<String> =
            found.policies.iter().map(|(name, _)| name.to_string()).collect();
        names.sort();
        names
    }

    #[test]
    fn lookup_finds_exactly_the_matches_and_removal_prunes_the_trie() {
        let index = index(&PATTERNS);
        for path in ["/", "/a", "/b", "/a/b", "/x/b", "/a/b/c", "/a/secret", "/a/secret/x/y"] {
            let mut matching: Vec<String> = PATTERNS.map(str::to_owned).to_vec();
            matching.retain(|pattern| pattern.parse::<Pattern>().unwrap().matches(path));
            matching.sort();
            assert_eq!(find(&index, path, Reach::Znode), matching, "{path}");
        }

        let mut emptied = index;
        for pattern in PATTERNS {
            emptied.remove(pattern, &pattern.parse::<Pattern>().unwrap());
        }
        assert_eq!(emptied, PatternNode::default());
    }

    /// The result must be the same whether a segment is indexed or lies beyond `DEPTH_MAX` and is
    /// compared.
    #[test]
    fn long_patterns_match_like_short_ones() {
        let above = "/x".repeat(DEPTH_MAX - 1);
        for prefix in ["", &above, &"/x".repeat(1_000)] {
            let patterns =
                PATTERNS.map(|pattern| format!("{prefix}{}", pattern.trim_end_matches('/')));
            let patterns: Vec<&str> = patterns
                .iter()
                .map(String::as_str)
                .filter(|candidate| !candidate.is_empty())
                .collect();
            let index = index(&patterns);

            for path in ["", "/a", "/b", "/a/b", "/x/b", "/a/b/c", "/a/secret", "/a/secret/x/y"] {
                for reach in [Reach::Znode, Reach::Children, Reach::Entries, Reach::Subtree] {
                    let path = format!("{prefix}{path}");
                    let mut expected = patterns.clone();
                    expected.retain(|candidate| {
                        applies_to(&candidate.parse::<Pattern>().unwrap(), &path, reach)
                    });
                    expected.sort();
                    assert_eq!(find(&index, &path, reach), expected, "{path} {reach:?}");
                }
            }
        }
    }

    #[test]
    fn the_longest_patterns_need_little_stack() {
        let work = || {
            let longest = "/a".repeat(2_048);
            let mut index = index(&[&longest]);
            assert_eq!(find(&index, &longest, Reach::Znode), [&*longest]);
            assert_eq!(find(&index, "/a", Reach::Subtree), [&*longest]);
            index.remove(&longest, &longest.parse::<Pattern>().unwrap());
            assert_eq!(index, PatternNode::default());
        };

        let small = std::thread::Builder::new().stack_size(256 << 10);
        small.spawn(work).unwrap().join().unwrap();
    }

    #[test]
    fn child_list_needs_a_pattern_for_all_children_and_data_for_any() {
        let index = index(&PATTERNS);
        let additional = |path: &str, reach: Reach| {
            let base = find(&index, path, Reach::Znode);
            let mut additional = find(&index, path, reach);
            additional.retain(|name| !base.contains(name));
            additional
        };

        assert_eq!(additional("/a", Reach::Children), ["/a/*"]);
        assert_eq!(additional("/a", Reach::Entries), ["/*/b", "/a/*", "/a/b", "/a/secret/**"]);
        let below = ["/*/b", "/a/*", "/a/*/c", "/a/b", "/a/b/c/d", "/a/secret/**"];
        assert_eq!(additional("/a", Reach::Subtree), below);
        assert_eq!(additional("/a/b", Reach::Children), [""; 0]);
        assert_eq!(additional("/a/b", Reach::Subtree), ["/a/*/c", "/a/b/c/d"]);
        assert_eq!(additional("/a/x", Reach::Entries), ["/a/*/c"]);
    }
}
