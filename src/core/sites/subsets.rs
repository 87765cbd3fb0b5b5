//! Divides the instances of a service into the subsets that consumers can ask for.
//!
//! A consumer gets the instances that have all the attributes in its query. One instance can
//! therefore replace another only if it has all of the other's attributes. It follows that if every
//! combination of attributes that occurs is served, so is every possible query.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::dubbo::revision_of;
use super::records::original_path;
use crate::policy::FailoverPolicy;
use crate::registry::{
    CheckStatus, CheckedService, EffectiveInstance, LayoutKind, List, NACOS_CLUSTER,
};
use crate::tree::Tree;
use crate::types::ZnodePath;

/// Something by which consumers select instances. An empty text stands for the default value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attribute {
    /// The local list. Frameworks that read znodes or keys see only the list in their own layout.
    List(ZnodePath),
    Group(String),
    /// The version of an RPC interface.
    Version(String),
    /// An interface of a Dubbo application, with its group and version.
    Interface(String),
    /// A Nacos cluster.
    Cluster(String),
    Tag(String),
    /// No health check has a warning.
    Passing,
}

pub(super) type Attributes = BTreeSet<Attribute>;

impl Attribute {
    /// Returns whether a framework always selects by the attribute, unlike an optional filter.
    pub(super) fn is_mandatory(&self) -> bool {
        matches!(self, Attribute::List(_) | Attribute::Group(_) | Attribute::Version(_))
    }

    /// Returns the kind of the attribute, as a policy's `per` field names it, and its value.
    fn kind_and_value(&self) -> Option<(&'static str, &str)> {
        match self {
            Attribute::Group(group) => Some(("group", group)),
            Attribute::Version(version) => Some(("version", version)),
            Attribute::Interface(interface) => Some(("interface", interface)),
            Attribute::Cluster(cluster) => Some(("cluster", cluster)),
            Attribute::Tag(tag) => Some(("tag", tag)),
            Attribute::List(_) | Attribute::Passing => None,
        }
    }

    /// Describes the attribute to an operator, as in `group PROD`.
    pub(super) fn describe(&self) -> String {
        match (self, self.kind_and_value()) {
            (_, Some((kind, ""))) => format!("the default {kind}"),
            (_, Some((kind, value))) => format!("{kind} {value}"),
            (Attribute::List(path), None) => format!("path {path}"),
            (_, None) => "passing checks".to_owned(),
        }
    }
}

/// Describes what distinguishes the `wanted` attributes from the closest of the `offered` ones.
/// Returns `None` if nothing is offered, or nothing is missing.
pub(super) fn describe_missing<'a>(
    wanted: &Attributes,
    offered: impl Iterator<Item = &'a Attributes>,
) -> Option<String> {
    let closest = offered.min_by_key(|offered| wanted.difference(offered).count())?;
    wanted.difference(closest).next().map(Attribute::describe)
}

/// Reads the attributes of one service's instances.
pub(super) struct AttributeReader<'a> {
    tree: &'a Tree,
    /// The kinds of filter that the service's policy fails over.
    per: &'a [String],
    /// The interfaces of the Dubbo revisions that have been read so far.
    revisions: BTreeMap<ZnodePath, Vec<String>>,
}

impl<'a> AttributeReader<'a> {
    pub(super) fn new(tree: &'a Tree, policy: Option<&'a FailoverPolicy>) -> AttributeReader<'a> {
        let per = policy.map(|policy| policy.per.as_slice()).unwrap_or_default();
        AttributeReader { tree, per, revisions: BTreeMap::new() }
    }

    /// Returns the attributes of an instance that is stored in `list`, and that local consumers
    /// find at `path`: first those that failover considers, and then those that it ignores.
    pub(super) fn read(
        &mut self,
        list: &List<'_>,
        path: &ZnodePath,
        EffectiveInstance { instance, checked, .. }: &EffectiveInstance,
    ) -> (Attributes, Attributes) {
        let mut attributes = Attributes::from([
            Attribute::Group(instance.group.clone().unwrap_or_default()),
            Attribute::Cluster(instance.metadata.get(NACOS_CLUSTER).cloned().unwrap_or_default()),
        ]);
        attributes.extend(path.parent().map(Attribute::List));
        attributes.extend(CheckedService::instance_tags(instance).into_iter().map(Attribute::Tag));

        // In other frameworks, the version is that of the build, and consumers do not select by it.
        if matches!(list.layout, LayoutKind::Dubbo | LayoutKind::Motan)
            || instance.metadata.contains_key("interface")
        {
            attributes.insert(Attribute::Version(instance.release.clone().unwrap_or_default()));
        }

        if let Some(path) = revision_of(list, instance) {
            let known = self.revisions.entry(path);
            let interfaces = known.or_insert_with_key(|path| read_interfaces(self.tree, path));
            attributes.extend(interfaces.iter().cloned().map(Attribute::Interface));
        }

        if checked.as_ref().is_none_or(|checked| checked.worst_status() == CheckStatus::Passing) {
            attributes.insert(Attribute::Passing);
        }

        // Consumers without a filter get every listed instance. Tags and clusters are often named
        // after the site, so considering them by default would send those consumers to other sites.
        attributes.into_iter().partition(|attribute| match attribute.kind_and_value() {
            Some((kind @ ("tag" | "cluster"), _)) => self.per.iter().any(|name| name == kind),
            _ => true,
        })
    }
}

/// Returns the interfaces that the Dubbo revision at `path` lists.
fn read_interfaces(tree: &Tree, path: &ZnodePath) -> Vec<String> {
    #[derive(Deserialize)]
    struct RevisionMetadata {
        services: BTreeMap<String, IgnoredAny>,
    }

    // Version 0.6.0 exports no revisions from Nacos. A revision is named after its checksum, so a
    // local one with the same name has the same interfaces.
    let local = || tree.get(original_path(path.as_str())?.as_str());
    let znode = tree.get(path.as_str()).or_else(local);

    let data = znode.and_then(|znode| znode.bytes()).unwrap_or_default();
    let metadata = serde_json::from_slice::<RevisionMetadata>(data);
    metadata.map(|metadata| metadata.services.into_keys().collect()).unwrap_or_default()
}

/// The instances that match one query.
pub(super) struct Subset {
    pub(super) attributes: Attributes,
    /// The positions of the instances in the input of [`subsets`].
    pub(super) members: Vec<usize>,
}

impl Subset {
    /// Returns whether the query has an optional filter. Other consumers then get the same
    /// instances as part of a longer list.
    pub(super) fn is_filtered(&self) -> bool {
        !self.attributes.iter().all(Attribute::is_mandatory)
    }
}

/// Returns the subsets of the instances with the given attributes. Each combination that occurs
/// yields one with all of its attributes, and one with only the mandatory ones.
pub(super) fn subsets(instances: &[&Attributes]) -> Vec<Subset> {
    let mut holders: BTreeMap<&Attribute, Vec<usize>> = BTreeMap::new();
    let mut queries: BTreeSet<Attributes> = BTreeSet::new();
    for (index, attributes) in instances.iter().copied().enumerate() {
        for attribute in attributes {
            holders.entry(attribute).or_default().push(index);
        }
        if !queries.contains(attributes) {
            queries.insert(attributes.clone());
            queries.insert(attributes.iter().filter(|it| it.is_mandatory()).cloned().collect());
        }
    }

    // Starting from the rarest attribute keeps this linear if every instance has a tag of its own.
    let to_subset = |attributes: Attributes| {
        let rarest = attributes.iter().map(|it| &holders[it]).min_by_key(|holders| holders.len());
        let mut members = rarest.cloned().unwrap_or_default();
        members.retain(|index| attributes.is_subset(instances[*index]));
        Subset { attributes, members }
    };
    queries.into_iter().map(to_subset).collect()
}
