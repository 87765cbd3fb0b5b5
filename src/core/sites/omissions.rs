//! Explains why instances that a policy selects do not reach the consumers in another site.
//!
//! Each cause is reported by the site that knows about it: the exporter for what never becomes a
//! copy, and the importer for the copies that it cannot use.

use std::collections::BTreeSet;

use super::dubbo::{DubboZnode, described_lists, namespace_root, runs_dubbo};
use super::export::{Exporter, is_shareable};
use super::failover::{is_admitted, remote_instances};
use super::records::{SiteLink, copy_roots, links, original_path, own_name};
use super::selection::{effective_policy, export_policies, selects};
use crate::access::Right;
use crate::api::{LinkState, SiteOmission};
use crate::policy::{Kind, Mode, Pattern, Policy, PolicySpec, policy_path};
use crate::registry::{LayoutKind, List};
use crate::system::split_namespace;
use crate::tree::Tree;
use crate::types::{AclId, ZnodePath};

const AT_IN_NAMESPACE: &str = "its namespace has an @ in its name";
const NAMESPACE_IN_LAYOUT: &str = "the pattern of its layout contains {namespace}";
const PROTECTED: &str = "an access control list protects it. To export it to the same readers, add \
                         \"protected\":true to the export policy";
const NO_READERS: &str = "its access control list lets nobody read it";
const CANNOT_PROTECT: &str =
    "an access control list protects it, which needs roost 0.7.0 on every node of that site";
const NO_NACOS_METADATA: &str =
    "Dubbo's mappings in Nacos need roost 0.7.0 on every node of that site";
const UNREADABLE: &str = "that site cannot read its instances. Set the same layout policy there";
const EXPOSED: &str = "it is protected there, and more clients may read it here. Restrict its \
                       access control list to the same readers";
const NOT_ADMITTED: &str = "an admission policy or a block rejects instances of that site";
const NAME_TAKEN: &str = "a local instance has the same name as a remote one";

/// Returns everything that keeps instances from being shared, as far as the grants of a client with
/// `authority` cover it. Takes O(links · local instances + copies).
pub fn omissions(tree: &Tree, authority: &[AclId]) -> Vec<SiteOmission> {
    let mut found = Vec::new();

    for (kind, (name, policy)) in tree.policies().iter() {
        let path = policy_path(kind, name);
        if tree.readable(&path, authority).is_err() {
            continue;
        }

        for mistake in policy_mistakes(tree, policy, authority) {
            let message = format!("the {} policy {name}: {mistake}", kind.name());
            found.push(SiteOmission { path: path.clone(), site: None, message });
        }
    }

    for link in links(tree).filter(|link| link.state != LinkState::Unlinking) {
        let site = &link.address.name;
        let mut add = |path: String, verb: &str, reason: &str| {
            // Access control lists are often the cause, so they do not hide the name of a service.
            if tree.may(authority, &path, Right::Read) {
                let message = format!("{path} {verb} {site}: {reason}");
                found.push(SiteOmission { path, site: Some(site.clone()), message });
            }
        };

        for (path, reason) in not_exported(tree, &link) {
            add(path, "is not exported to", reason);
        }
        for list in unselected_applications(tree, site) {
            let reason = "a policy selects its Dubbo interfaces, but not the application itself";
            add(list, "is not exported to", reason);
        }
        for (path, reason) in not_usable(tree, site) {
            add(path, "cannot fail over to", reason);
        }
    }

    found
}

/// Returns the likely mistakes in an `export` or `failover` policy. None of them is an error,
/// because a policy can be set before its sites are linked and its services run.
pub fn policy_mistakes(tree: &Tree, policy: &Policy, authority: &[AclId]) -> Vec<String> {
    let named = match &policy.terms {
        PolicySpec::Export(export) => &export.to,
        PolicySpec::Failover(failover) => &failover.sites,
        _ => return Vec::new(),
    };

    let linked: Vec<String> = links(tree).map(|link| link.address.name).collect();
    let mut mistakes = Vec::new();

    // The same policy is often set in every site, so this site's name is harmless next to others.
    let names = named.as_deref().unwrap_or_default();
    let is_harmless = |name: &str| names.len() > 1 && own_name(tree) == Some(name);
    for name in names.iter().filter(|name| !linked.contains(name) && !is_harmless(name)) {
        let known = if linked.is_empty() { "none".to_owned() } else { linked.join(", ") };
        mistakes.push(format!("{name} is not a linked site (linked sites: {known})"));
    }

    if tree.access().covers(authority, &policy.pattern, Right::Read) {
        mistakes.extend(pattern_mistake(tree, policy));
    }
    mistakes
}

/// Explains why the pattern of `policy` selects no service, if that is so.
fn pattern_mistake(tree: &Tree, policy: &Policy) -> Option<String> {
    let pattern = &policy.pattern;
    let selects_any = |pattern: &Pattern| {
        instance_lists(tree).any(|(path, _)| {
            // A service that only runs in another site is no misspelling.
            let original = original_path(path.as_str()).filter(|_| tree.is_copy(path.as_str()));
            selects(tree, pattern, original.as_ref().unwrap_or(path).as_str())
        })
    };
    if selects_any(pattern) {
        return None;
    }

    // The pattern may match a folder above the services, or the instances below them.
    let text = pattern.as_str().trim_end_matches('/');
    let (parent, _) = text.rsplit_once('/').unwrap_or_default();
    let candidates = [format!("{text}/**"), parent.to_owned()];
    let mut candidates = candidates.iter().filter_map(|text| text.parse::<Pattern>().ok());
    if let Some(better) = candidates.find(selects_any) {
        return Some(format!("{pattern} matches no service or list of instances: write {better}"));
    }

    // A pattern for a whole layout, or one that only excludes, can wait for its first service.
    let (_, prefix) = split_namespace(&pattern.prefix);
    let is_general = ["", "/", "/ns"].contains(&prefix)
        || tree.policies().service_roots().any(|root| root == prefix);
    let has_name = pattern.services().is_some_and(|services| services.name.is_some());
    let is_suspicious = policy.mode == Mode::Enforce && (has_name || !is_general);
    is_suspicious.then(|| format!("{pattern} matches no registered service"))
}

/// Returns the folders that a policy selects for `link`, but that are not exported in full.
fn not_exported(tree: &Tree, link: &SiteLink) -> BTreeSet<(String, &'static str)> {
    let site = link.address.name.as_str();
    let exporter = Exporter::new(tree, site).with_protected(true);
    let mut found = BTreeSet::new();

    let access_problem = |path: &ZnodePath, list: &str| match tree.local_readers(path) {
        None => Some(NO_READERS),
        Some(readers) if readers.is_public() => None,
        Some(_) if !exporter.exports_protected(list) => Some(PROTECTED),
        Some(_) => link.importer.is_outdated.then_some(CANNOT_PROTECT),
    };

    for (path, list) in instance_lists(tree) {
        let path = path.as_str();
        if export_policies(tree, path, site).is_empty() {
            continue;
        }

        let (namespace, _) = split_namespace(path);
        let list_problem = if !is_shareable(namespace) {
            Some(AT_IN_NAMESPACE)
        } else if list.namespace != namespace {
            Some(NAMESPACE_IN_LAYOUT)
        } else {
            link.importer.unreadable.contains(path).then_some(UNREADABLE)
        };

        let problem = children(tree, path).find_map(|child| {
            let znode = tree.get(child.as_str()).filter(|znode| znode.site().is_none())?;
            let problem = list_problem.or_else(|| access_problem(child, path))?;
            tree.is_instance(child, znode).then_some(problem)
        });
        found.extend(problem.map(|problem| (path.to_owned(), problem)));
    }

    for folder in exporter.folders() {
        let problem = children(tree, &folder).find_map(|child| {
            let dubbo = DubboZnode::at(child.as_str())?;
            let lists = described_lists(tree, child.as_str(), tree.get(child.as_str())?.bytes());
            let list = lists.iter().find(|it| exporter.exports_list(it) && runs_dubbo(tree, it))?;
            if dubbo == DubboZnode::NacosMapping && link.importer.is_outdated {
                return Some(NO_NACOS_METADATA);
            }

            // If the application itself has the same problem, one message is enough.
            access_problem(child, list).filter(|it| !found.contains(&(list.clone(), *it)))
        });
        found.extend(problem.map(|problem| (folder, problem)));
    }

    found
}

/// Returns the lists of the Dubbo applications that no policy mentions, although they are the only
/// providers of an interface that is exported to `site`.
fn unselected_applications(tree: &Tree, site: &str) -> BTreeSet<String> {
    let roots: BTreeSet<&str> =
        instance_lists(tree).map(|(path, _)| namespace_root(path.as_str())).collect();
    let mut found = BTreeSet::new();

    for root in roots {
        let folders = ["dubbo", "nacos"].map(|registry| format!("{root}/{registry}/mapping"));
        for mapping in folders.iter().flat_map(|folder| children(tree, folder)) {
            let interface = format!("{root}/dubbo/{}/providers", mapping.name());
            if children(tree, &interface).next().is_some()
                || export_policies(tree, &interface, site).is_empty()
            {
                continue;
            }

            let data = tree.get(mapping.as_str()).and_then(|znode| znode.bytes());
            let lists = described_lists(tree, mapping.as_str(), data).into_iter();
            found.extend(lists.filter(|list| {
                effective_policy(tree, Kind::Export, list).is_none() && runs_dubbo(tree, list)
            }));
        }
    }

    found
}

/// Returns the local znodes that cannot take the copies from `site`.
fn not_usable(tree: &Tree, site: &str) -> BTreeSet<(String, &'static str)> {
    let mut found = BTreeSet::new();
    let folder_of = |path: &ZnodePath| path.parent_str().unwrap_or_default().to_owned();

    for root in copy_roots(tree, site) {
        let copies = tree.descendants(root.as_str()).filter(|(_, it)| it.num_children() == 0);
        for (copy, _) in copies {
            let readers = tree.imported_readers(copy);
            if readers.is_public() {
                continue;
            }

            let Some(path) = original_path(copy.as_str()) else { continue };
            let is_mapping = DubboZnode::at(path.as_str()).is_some_and(DubboZnode::is_mapping);
            if tree.would_expose(&path, &readers) {
                found.insert((folder_of(&path), EXPOSED));
            } else if is_mapping && tree.would_expose_data(&path, &readers) {
                found.insert((path.to_string(), EXPOSED));
            }
        }

        let (namespace, _) = root.name().rsplit_once('@').unwrap_or_default();
        for (name, lists) in tree.services().named(root.name(), "", "") {
            // Parsing all copies is slow, and names can only collide in these layouts.
            let mut lists = lists.iter().filter_map(|list| tree.layouts().list_at(list.as_str()));
            let may_collide =
                lists.any(|list| matches!(list.layout, LayoutKind::Etcd | LayoutKind::Custom(_)));
            if !may_collide && tree.policies().has_none(Kind::Admission) {
                continue;
            }

            for remote in remote_instances(tree, &(namespace.to_owned(), name.to_owned()), site) {
                if tree.get(remote.path.as_str()).is_some_and(|own| own.site().is_none()) {
                    found.insert((folder_of(&remote.path), NAME_TAKEN));
                } else if !is_admitted(tree, site, &remote) {
                    found.insert((folder_of(&remote.path), NOT_ADMITTED));
                }
            }
        }
    }

    found
}

/// Iterates over all lists of instances, including those of copies.
fn instance_lists(tree: &Tree) -> impl Iterator<Item = (&ZnodePath, List<'_>)> {
    let paths = tree.services().all_after(None).flat_map(|(_, _, lists)| lists.iter());
    let lists = paths.filter_map(|path| Some((path, tree.layouts().list_at(path.as_str())?)));
    lists.filter(|(_, list)| list.category.is_instances())
}

fn children<'a>(tree: &'a Tree, folder: &str) -> impl Iterator<Item = &'a ZnodePath> + use<'a> {
    tree.get(folder).into_iter().flat_map(|folder| folder.children())
}
