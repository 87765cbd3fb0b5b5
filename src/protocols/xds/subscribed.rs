//! A client's subscription to one resource type, and the resources that it still has to be sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_core::types::hash;

/// A stream's subscription to one resource type.
#[derive(Debug, Default)]
pub(super) struct ResourceSubscription {
    /// The subscribed names, each with the version that the client has, or 0 if it has none.
    names: BTreeMap<Arc<str>, u64>,
    /// The total length of `names`.
    name_bytes: usize,
    /// Whether the client has a wildcard subscription.
    pub(super) is_wildcard: bool,
    /// Whether the client has ever named a resource. Until then, an empty list means a wildcard.
    has_named: bool,
    /// The resources that must be sent.
    pub(super) due: BTreeSet<Arc<str>>,
    /// Whether the client expects a response, even if it would contain no resources.
    pub(super) is_due: bool,
    /// For a wildcard subscription, the resources that the client has from an earlier stream, with
    /// their versions.
    pub(super) initial_versions: BTreeMap<String, String>,
    /// The nonce of the latest response.
    last_nonce: u64,

    /// Whether the client has acknowledged the latest response.
    is_acked: bool,
    /// Whether the latest request repeated a nonce that the client had already acknowledged.
    pub(super) is_unsolicited: bool,
    /// A hash of the names in the latest request.
    names_hash: Option<u64>,
    /// Whether an incremental request has been received.
    has_started: bool,
}

impl ResourceSubscription {
    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.names.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.names.len()
    }

    /// Estimates the subscription's memory, if each name has an overhead of `bytes` and is stored
    /// `copies` times.
    pub(super) fn memory(&self, bytes: usize, copies: usize) -> usize {
        self.names.len() * bytes + self.name_bytes * copies
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Records that a response with `nonce` has been sent.
    pub(super) fn record_sent(&mut self, nonce: u64) {
        self.last_nonce = nonce;
        self.is_acked = false;
    }

    /// Records that the client is being sent `version` of a resource. Returns `false` if it already
    /// has that version or is not subscribed.
    pub(super) fn update_version(&mut self, name: &str, version: u64) -> bool {
        let known = self.names.get_mut(name);
        known.is_some_and(|known| std::mem::replace(known, version) != version)
    }

    /// Marks those of `names` that the client has subscribed to as due.
    pub(super) fn mark_changed(&mut self, names: impl IntoIterator<Item = Arc<str>>) {
        let subscribed = &self.names;
        self.due.extend(names.into_iter().filter(|name| subscribed.contains_key(name)));
    }

    /// Marks all subscribed resources as due. Only those with a new version will be sent.
    pub(super) fn mark_all_changed(&mut self) {
        self.due.extend(self.names.keys().cloned());
    }

    /// Forces a subscribed resource to be sent again, even if it has not changed.
    pub(super) fn resend(&mut self, name: &Arc<str>) {
        if let Some(version) = self.names.get_mut(name) {
            *version = 0;
            self.due.insert(name.clone());
        }
    }

    /// Forces all subscribed resources to be sent again.
    pub(super) fn resend_all(&mut self) {
        for version in self.names.values_mut() {
            *version = 0;
        }
        self.mark_all_changed();
        self.is_due = true;
    }

    /// Applies a state-of-the-world request, whose `names` replace the subscription even if its
    /// `nonce` is stale. Returns the names that were dropped.
    pub(super) fn apply_full_request(&mut self, names: &[&str], nonce: &str) -> Vec<Arc<str>> {
        let is_ack = nonce.parse() == Ok(self.last_nonce);
        // A client acknowledges each response once. A repeated acknowledgement means that it has
        // lost its resources, as Envoy does when a cluster changes.
        self.is_unsolicited = is_ack && self.is_acked;
        self.is_acked |= is_ack;

        let names_hash = Some(hash(&names));
        if self.names_hash == names_hash {
            if self.is_unsolicited {
                self.resend_all();
            }
            return Vec::new();
        }
        self.names_hash = names_hash;

        self.has_named |= !names.is_empty();
        let had_wildcard =
            std::mem::replace(&mut self.is_wildcard, !self.has_named || names.contains(&"*"));

        let requested: BTreeSet<&str> = names.iter().copied().filter(|name| *name != "*").collect();
        let removed = self.names.keys().filter(|name| !requested.contains(&***name)).cloned();
        let removed: Vec<Arc<str>> = removed.collect();
        let added: Vec<&str> = requested.into_iter().filter(|name| !self.contains(name)).collect();
        let is_unchanged =
            removed.is_empty() && added.is_empty() && had_wildcard == self.is_wildcard;
        for name in &added {
            self.add(name, 0);
        }
        for name in &removed {
            self.remove(name);
        }

        if self.is_unsolicited && is_unchanged || self.is_wildcard && !had_wildcard {
            self.resend_all();
        }
        removed
    }

    /// Applies an incremental request. `initial_versions` are the resources that the client has
    /// from an earlier stream. Returns the names that were dropped.
    pub(super) fn apply_delta_request(
        &mut self,
        subscribe: &[&str],
        unsubscribe: &[&str],
        initial_versions: BTreeMap<String, String>,
    ) -> Vec<Arc<str>> {
        let is_first = !std::mem::replace(&mut self.has_started, true);
        if subscribe.contains(&"*") || is_first && subscribe.is_empty() {
            self.is_due |= !self.is_wildcard;
            self.is_wildcard = true;
        }

        for name in subscribe.iter().filter(|name| **name != "*") {
            let version =
                initial_versions.get(*name).and_then(|hex| u64::from_str_radix(hex, 16).ok());
            self.add(name, version.unwrap_or(0));
        }
        if self.is_wildcard && is_first {
            self.initial_versions = initial_versions;
        }

        // A client may repeat a name, which must be removed and reported only once.
        let unsubscribe: BTreeSet<&str> = unsubscribe.iter().copied().collect();
        let mut removed = Vec::new();
        for name in unsubscribe {
            if name == "*" {
                self.is_wildcard = false;
            } else if let Some((name, _)) = self.names.get_key_value(name) {
                removed.push(name.clone());
            }
        }

        for name in &removed {
            self.remove(name);
            // With a wildcard, the client cannot know whether it is still subscribed to the
            // resource, so send it or its removal.
            if self.is_wildcard {
                self.due.insert(name.clone());
                self.is_due = true;
            }
        }
        removed
    }

    fn add(&mut self, name: &str, version: u64) {
        let name: Arc<str> = Arc::from(name);
        if self.names.insert(name.clone(), version).is_none() {
            self.name_bytes += name.len();
        }
        self.due.insert(name);
        self.is_due = true;
    }

    fn remove(&mut self, name: &str) {
        self.names.remove(name);
        self.due.remove(name);
        self.name_bytes -= name.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a state-of-the-world request, and returns the resources that became due.
    fn request(
        subscription: &mut ResourceSubscription,
        names: &[&str],
        nonce: &str,
    ) -> Vec<String> {
        subscription.apply_full_request(names, nonce);
        take_due(subscription)
    }

    fn take_due(subscription: &mut ResourceSubscription) -> Vec<String> {
        std::mem::take(&mut subscription.due).iter().map(|name| name.to_string()).collect()
    }

    #[test]
    fn only_missing_resources_are_sent() {
        let mut sub = ResourceSubscription::default();
        let nothing: [&str; 0] = [];

        assert_eq!(request(&mut sub, &["a", "b"], ""), ["a", "b"]);
        sub.record_sent(1);
        assert_eq!(
            request(&mut sub, &["a", "b"], "1"),
            nothing,
            "the client already has the response"
        );

        sub.record_sent(2);
        assert_eq!(
            request(&mut sub, &["a", "b", "c"], "1"),
            ["c"],
            "the request acknowledges an older response"
        );

        sub.record_sent(3);
        assert_eq!(request(&mut sub, &["a", "c"], "3"), nothing);
        assert_eq!(
            request(&mut sub, &["c", "b", "a"], "3"),
            ["b"],
            "the client had unsubscribed from it"
        );

        sub.record_sent(4);
        assert_eq!(request(&mut sub, &["a", "b", "c"], "4"), nothing);
        assert_eq!(
            request(&mut sub, &["a", "b", "c"], "4"),
            ["a", "b", "c"],
            "the client has lost them"
        );
        assert_eq!(request(&mut sub, &["b", "a", "c"], "4"), ["a", "b", "c"], "in any order");

        assert_eq!(
            sub.apply_full_request(&[], "4").len(),
            3,
            "the client has unsubscribed from everything"
        );
        assert!(sub.memory(1, 1) == 0 && !sub.is_wildcard && sub.due.is_empty());
    }

    #[test]
    fn empty_request_is_a_wildcard_until_a_name_is_given() {
        let mut sub = ResourceSubscription::default();
        sub.apply_full_request(&[], "");
        assert!(sub.is_wildcard && std::mem::take(&mut sub.is_due));

        sub.record_sent(1);
        sub.apply_full_request(&[], "1");
        assert!(sub.is_wildcard && !sub.is_due);

        assert_eq!(request(&mut sub, &["a"], "1"), ["a"]);
        assert!(!sub.is_wildcard);
        assert_eq!(request(&mut sub, &["a", "*"], "1"), ["a"]);
        assert!(sub.is_wildcard);
    }

    #[test]
    fn incremental_requests_name_only_the_differences() {
        let mut sub = ResourceSubscription::default();
        let none = BTreeMap::new;
        let known = BTreeMap::from([("a".to_owned(), "1f".to_owned())]);
        sub.apply_delta_request(&["a", "b"], &[], known);
        assert_eq!(take_due(&mut sub), ["a", "b"]);
        assert!(
            !sub.update_version("a", 0x1f)
                && sub.update_version("a", 2)
                && sub.update_version("b", 0x1f)
        );

        sub.apply_delta_request(&[], &[], none());
        assert!(take_due(&mut sub).is_empty() && !sub.is_wildcard, "the client has responded");

        sub.apply_delta_request(&["a"], &["b"], none());
        assert_eq!(take_due(&mut sub), ["a"], "the client may have dropped its copy");
        assert!(sub.update_version("a", 2) && !sub.contains("b"));

        sub.apply_delta_request(&["*"], &[], none());
        sub.is_due = false;
        sub.apply_delta_request(&[], &["a"], none());
        let is_due = sub.is_due && take_due(&mut sub) == ["a"];
        assert!(sub.is_wildcard && is_due, "the client may still receive it through the wildcard");

        sub.apply_delta_request(&[], &["*"], none());
        assert!(!sub.is_wildcard && sub.memory(1, 1) == 0);
    }

    #[test]
    fn repeated_name_is_unsubscribed_once() {
        let mut sub = ResourceSubscription::default();
        sub.apply_delta_request(&["a", "web"], &[], BTreeMap::new());

        let removed = sub.apply_delta_request(&[], &["web", "web"], BTreeMap::new());
        assert_eq!(removed, [Arc::<str>::from("web")]);
        assert_eq!(sub.memory(0, 1), "a".len());
    }
}
