//! The records about this site and its links. They are JSON znodes under `/roost`.
//!
//! | path | contents |
//! |---|---|
//! | `/roost/sites/name` | the name of this site, as text |
//! | `/roost/sites/links/SITE` | [`SiteLink`] |
//! | `/roost/sites/evacuations/SITE` | [`Evacuation`], with one child per reporting site |
//! | `/roost/access/sites/SITE` | [`LinkSecrets`] |
//! | `/roost/access/invitations/SITE` | the secret of an open invitation, in a TTL znode |

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::holdover::SiteRebuild;
use super::import::ImporterReport;
use crate::api::{AcceptInvitation, EvacuationReport, LinkState, SiteAddress};
use crate::system::{LINK_SECRETS, LINKS, SITES, split_namespace};
use crate::tree::Tree;
use crate::types::{Acl, CreateMode, Data, Feature, Op, PathError, Perms, ZnodePath};

const OWN_NAME: &str = "/roost/sites/name";
pub(super) const EVACUATIONS: &str = "/roost/sites/evacuations";
const INVITATIONS: &str = "/roost/access/invitations";

/// The start of an invitation token.
pub const INVITATION_PREFIX: &str = "roost-invitation.";

/// The start of a link credential, which continues with the importing site and a secret.
pub const CREDENTIAL_PREFIX: &str = "roost-link.";

/// The link to another site. It is rewritten only when something changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteLink {
    /// How to reach the site.
    pub address: SiteAddress,
    /// The state of the link.
    pub state: LinkState,
    /// When the link entered this state, in ms on the cluster clock.
    pub since_cluster_ms: u64,
    /// When the site last responded, in ms since the Unix epoch. Only set while it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_contact_ms: Option<u64>,
    /// The ID of the evacuation that the site has announced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuation: Option<u64>,
    /// What the site cannot import from this one.
    #[serde(default)]
    pub importer: ImporterReport,
    /// Whether the site has yet to send its first export request over this link.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_way: bool,
    /// Why new connections to the site fail, although the open one works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect_error: Option<String>,
    /// When the link last moved to another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<SiteRebuild>,
}

impl SiteLink {
    /// Describes what is wrong with a link whose copies are current.
    pub fn defect(&self) -> Option<String> {
        let site = &self.address.name;
        match &self.connect_error {
            _ if self.state != LinkState::Linked => None,
            Some(reason) => Some(format!(
                "new connections fail, so the link may not survive a restart: {reason}"
            )),
            None if self.is_one_way => Some(format!(
                "the link works in one direction only, because {site} has not reached this site: \
                 run `roost sites` there to see why. To change the addresses, invite again and \
                 link with --via"
            )),
            None => None,
        }
    }
}

/// The credentials of a link.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSecrets {
    /// The ID of this cluster when the link was made. A cluster that was restored from a backup has
    /// another ID, and must not pose as the original.
    pub cluster_id: String,
    /// The secret that the other site presents.
    pub inbound: String,
    /// The secret that this site presents.
    pub outbound: String,
    /// The request that completes the link, if this site is the invited one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acceptance: Option<AcceptInvitation>,
}

impl LinkSecrets {
    /// Returns the credential that the site `own_name` sends with its export requests.
    pub fn credential(&self, own_name: &str) -> String {
        format!("{CREDENTIAL_PREFIX}{own_name}.{}", self.outbound)
    }
}

/// Splits a link credential into the importing site and its secret.
pub fn parse_credential(token: &str) -> Option<(&str, &str)> {
    token.strip_prefix(CREDENTIAL_PREFIX)?.split_once('.')
}

/// Compares two secrets in constant time.
pub fn is_same_secret(expected: &[u8], presented: &str) -> bool {
    expected.ct_eq(presented.as_bytes()).into()
}

/// The contents of an invitation token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The inviting site.
    pub host: SiteAddress,
    /// The name of the invited site.
    pub guest: String,
    /// The secret that the invited site exchanges for link credentials.
    pub secret: String,
    /// When the invitation expires, in ms since the Unix epoch.
    pub expires_at_ms: u64,
}

impl Invitation {
    /// Encodes the invitation as one word.
    pub fn to_token(&self) -> String {
        format!("{INVITATION_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(to_json(self)))
    }

    /// Decodes a token. Returns `None` if it is not an invitation or is damaged.
    pub fn from_token(token: &str) -> Option<Invitation> {
        let token = Invitation::unwrap_token(token);
        let encoded = token.strip_prefix(INVITATION_PREFIX)?;
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
    }

    /// Removes what mail programs insert into a long word: line breaks, indentation, quote markers
    /// and the `=` of a soft line break. None of these characters occurs in a token.
    pub fn unwrap_token(text: &str) -> String {
        text.replace(|c: char| c.is_whitespace() || matches!(c, '>' | '=' | '\u{200b}'), "")
    }
}

/// An operator's decision to move traffic away from a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuation {
    /// Who started the evacuation.
    pub set_by: String,
    /// Why the site is evacuated.
    pub reason: String,
}

/// Returns the name of this site, if it has one.
pub fn own_name(tree: &Tree) -> Option<&str> {
    std::str::from_utf8(tree.get(OWN_NAME)?.bytes()?).ok()
}

/// Returns the ops that name this site.
pub fn own_name_ops(tree: &Tree, name: &str) -> Vec<Op> {
    if own_name(tree) == Some(name) {
        return Vec::new();
    }

    let path = ZnodePath::parse(OWN_NAME).expect("the path is valid");
    read_only(tree.put_ops(&path, Data::new(name.as_bytes())))
}

/// Returns the link to `site`.
pub fn link(tree: &Tree, site: &str) -> Option<SiteLink> {
    read(tree, link_path(site).ok()?.as_str())
}

/// Iterates over the links, ordered by the name of the site.
pub fn links(tree: &Tree) -> impl Iterator<Item = SiteLink> {
    let records = tree.get(LINKS).filter(|_| tree.has(Feature::Sites));
    let paths = records.into_iter().flat_map(|records| records.children());
    paths.filter_map(move |path| read(tree, path.as_str()))
}

/// Returns the ops that apply `update` to the link to `site`. There are none if it changes nothing.
pub fn update_link_ops(tree: &Tree, site: &str, update: impl FnOnce(&mut SiteLink)) -> Vec<Op> {
    let Some((stored, path)) = link(tree, site).zip(link_path(site).ok()) else {
        return Vec::new();
    };

    let mut updated = stored.clone();
    update(&mut updated);
    if updated == stored { Vec::new() } else { put_record_ops(tree, &path, &updated) }
}

/// Returns the credentials of the link to `site`.
pub fn link_secrets(tree: &Tree, site: &str) -> Option<LinkSecrets> {
    read(tree, secrets_path(site).ok()?.as_str())
}

/// Returns the ID and the record of the evacuation of `site` that was started in this site.
pub fn evacuation(tree: &Tree, site: &str) -> Option<(u64, Evacuation)> {
    let path = evacuation_path(site).ok()?;
    Some((tree.get(path.as_str())?.stat().czxid.0, read(tree, path.as_str())?))
}

/// Returns the ops that store `report` about the evacuation `id` of `site`. There are none if that
/// evacuation has ended or already has the same report.
pub fn report_ops(tree: &Tree, site: &str, id: u64, report: &EvacuationReport) -> Vec<Op> {
    let is_current = evacuation(tree, site).is_some_and(|(current, _)| current == id);
    let path = evacuation_path(site).and_then(|path| path.child(&report.site));

    match path {
        Ok(path) if is_current && read(tree, path.as_str()).as_ref() != Some(report) => {
            put_record_ops(tree, &path, report)
        }
        _ => Vec::new(),
    }
}

/// Returns the path of the link to `site`. Fails if the name is not valid in a path.
pub fn link_path(site: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(LINKS)?.child(site)
}

/// Returns the path of the credentials for `site`. Fails if the name is not valid in a path.
pub fn secrets_path(site: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(LINK_SECRETS)?.child(site)
}

/// Returns the path of the invitation for `site`. Fails if the name is not valid in a path.
pub fn invitation_path(site: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(INVITATIONS)?.child(site)
}

/// Returns the path of the evacuation of `site`. Fails if the name is not valid in a path.
pub fn evacuation_path(site: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(EVACUATIONS)?.child(site)
}

/// Returns the ops that store `record` at `path`. They fail if the record changes after `tree`.
pub fn put_record_ops(tree: &Tree, path: &ZnodePath, record: &impl Serialize) -> Vec<Op> {
    let Some(existing) = tree.get(path.as_str()) else {
        return create_record_ops(tree, path, record);
    };

    let data = Some(Data::new(&to_json(record)));
    vec![Op::SetData { path: path.clone(), data, version: Some(existing.stat().version) }]
}

/// Returns the ops that create `record` at `path`.
pub fn create_record_ops(tree: &Tree, path: &ZnodePath, record: &impl Serialize) -> Vec<Op> {
    let data = Some(Data::new(&to_json(record)));
    read_only(tree.create_ops(path, data, CreateMode::Persistent))
}

/// Makes the znodes that `ops` create under [`SITES`] read-only. Deleting a link by hand would
/// leave its copies behind.
fn read_only(mut ops: Vec<Op>) -> Vec<Op> {
    for op in &mut ops {
        if let Op::Create { parent, name, acl, .. } = op
            && acl.is_empty()
            && format!("{parent}/{name}").starts_with(SITES)
        {
            acl.push(Acl::everyone(Perms::READ));
        }
    }

    ops
}

pub(super) fn read<T: DeserializeOwned>(tree: &Tree, path: &str) -> Option<T> {
    serde_json::from_slice(tree.get(path)?.bytes()?).ok()
}

fn to_json(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("texts and numbers always encode")
}

/// Returns the namespace that holds the copies of `namespace` in `site`.
pub fn copy_namespace(namespace: &str, site: &str) -> String {
    format!("{namespace}@{site}")
}

/// Returns the path of the copy of the znode that `site` has at `path`.
pub(super) fn copy_path(site: &str, path: &str) -> Option<ZnodePath> {
    let (namespace, within) = split_namespace(path);
    ZnodePath::parse(&format!("/ns/{}{within}", copy_namespace(namespace, site))).ok()
}

/// Returns the path that the copy at `path` has in its own site.
pub fn original_path(path: &str) -> Option<ZnodePath> {
    let (namespace, within) = split_namespace(path);
    match namespace.rsplit_once('@')? {
        ("", _) => ZnodePath::parse(within).ok(),
        (namespace, _) => ZnodePath::parse(&format!("/ns/{namespace}{within}")).ok(),
    }
}

/// Iterates over the roots of the namespaces that hold copies from `site`.
pub(super) fn copy_roots<'a>(tree: &'a Tree, site: &'a str) -> impl Iterator<Item = &'a ZnodePath> {
    let namespaces = tree.get("/ns").into_iter().flat_map(|root| root.children());
    namespaces.filter(move |path| tree.get(path.as_str()).is_some_and(|ns| ns.site() == Some(site)))
}
