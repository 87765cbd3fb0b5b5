//! Applies subscription rules to the copies of other sites' instances.
//!
//! A rule for `/services/pay/**` is about the service, so it also covers `/ns/@east/services/pay`.

use super::{Policies, Reach};
use crate::registry::ROOTS;
use crate::types::KEYS;

impl Policies {
    /// Returns the original paths of the copies that a subscription to `path` would reveal.
    pub(super) fn original_paths(&self, path: &str, reach: Reach) -> Vec<String> {
        if self.linked_sites.is_empty() {
            return Vec::new();
        }

        let (namespace, within) = match path.strip_prefix("/ns/") {
            Some(rest) => {
                let (name, within) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                match name.rsplit_once('@') {
                    Some((namespace, site)) if self.linked_sites.contains(site) => {
                        (namespace, within)
                    }
                    _ => return Vec::new(),
                }
            }
            // The originals of the other namespaces are under `/ns` themselves.
            None if path == "/ns" => ("", ""),
            None => return Vec::new(),
        };

        match (namespace, within) {
            // Only services have copies, so the rules for other znodes do not apply.
            ("", "") if reach == Reach::Subtree => self.service_roots().collect(),
            ("", "") => Vec::new(),
            ("", _) => vec![within.to_owned()],
            _ => vec![format!("/ns/{namespace}{within}")],
        }
    }

    /// Iterates over the top-level znodes under which the default namespace has services.
    pub(crate) fn service_roots(&self) -> impl Iterator<Item = String> {
        let built_in = ROOTS.into_iter().chain([KEYS]).filter(|root| *root != "/ns");
        built_in.map(str::to_owned).chain(self.layouts().custom_roots())
    }

    /// Records whether the namespaces that end with `@site` hold copies.
    pub(crate) fn set_linked(&mut self, site: &str, is_linked: bool) {
        if is_linked {
            self.linked_sites.insert(site.to_owned());
        } else {
            self.linked_sites.remove(site);
        }
    }
}
