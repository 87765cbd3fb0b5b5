//! The search for configuration entries, with which some applications load a whole group.

use std::num::NonZeroUsize;

use axum::response::Response;
use serde_json::{Value, json};

use roost_cluster::node::Work;
use roost_core::access::Right;
use roost_core::api::{KeyName, KeyStore};
use roost_core::tree::Tree;
use roost_core::types::{SessionId, ZnodePath};

use super::name::ConfigName;
use crate::http_server::{admit_read, build_response};
use crate::nacos::fields::{Parameters, parse_param, string_param};
use crate::nacos::http::{NacosRequest, json_response};
use crate::services::ServiceError;
use crate::services::keys::{keys_with_prefix, nacos_attributes};

/// The page size of a request that specifies none.
const DEFAULT_PAGE_SIZE: usize = 10;
/// The maximum length of a condition in bytes, because each is compared with every entry. Longer
/// ones are rejected.
const CONDITION_BYTES_MAX: usize = 1_024;
/// About how much memory an item of the response takes besides its name and content, in bytes.
const ITEM_BYTES: usize = 1_024;

/// The conditions of a search, and the requested page. An empty condition matches every entry.
struct ConfigQuery {
    tenant: String,
    group: String,
    data_id: String,
    /// Whether `*` is a wildcard in `group` and `data_id`.
    has_wildcards: bool,
    app_name: String,
    /// Comma-separated tags, of which an entry needs one.
    tags: String,
    /// The number of the page, starting at 1.
    page_number: usize,
    page_size: usize,
}

/// One page of the entries that match a query.
#[derive(Default)]
struct SearchPage {
    names: Vec<ConfigName>,
    /// About how large the response will be.
    bytes: usize,
    /// The number of entries on all pages.
    total: usize,
}

impl ConfigQuery {
    fn parse(fields: &Parameters) -> Result<ConfigQuery, ServiceError> {
        let has_wildcards = match &*string_param(fields, "search") {
            "accurate" => false,
            "blur" => true,
            _ => return Err(ServiceError::bad_arguments("search: expected accurate or blur")),
        };

        let condition = |name: &str| {
            let text = string_param(fields, name);
            if text.len() > CONDITION_BYTES_MAX {
                let message = format!("{name} is longer than {CONDITION_BYTES_MAX} bytes");
                return Err(ServiceError::bad_arguments(message));
            }
            Ok(text.trim().to_owned())
        };

        Ok(ConfigQuery {
            tenant: condition("tenant")?,
            group: condition("group")?,
            data_id: condition("dataId")?,
            has_wildcards,
            app_name: condition("appName")?,
            tags: condition("config_tags")?,
            page_number: parse_param(fields, "pageNo")?.map_or(1, NonZeroUsize::get),
            page_size: parse_param(fields, "pageSize")?
                .map_or(DEFAULT_PAGE_SIZE, NonZeroUsize::get),
        })
    }

    fn matches_name(&self, group: &str, data_id: &str) -> bool {
        let matches = |wanted: &str, name: &str| {
            wanted.is_empty()
                || wanted == name
                || self.has_wildcards && matches_wildcards(wanted, name)
        };
        matches(&self.group, group) && matches(&self.data_id, data_id)
    }

    fn matches_attributes(&self, tree: &Tree, path: &ZnodePath) -> bool {
        if self.app_name.is_empty() && self.tags.is_empty() {
            return true;
        }

        let attributes = nacos_attributes(tree, path);
        let tags = string_param(&attributes, "config_tags");
        let has_tag = |wanted: &str| tags.split(',').any(|tag| tag == wanted);
        (self.app_name.is_empty() || string_param(&attributes, "appName") == self.app_name)
            && (self.tags.is_empty() || self.tags.split(',').any(has_tag))
    }
}

/// Returns whether `name` matches `pattern`, in which `*` stands for any text.
fn matches_wildcards(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = parts.next().and_then(|first| name.strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };

    parts
        .try_fold(rest, |rest, part| rest.split_once(part).map(|(_, after)| after))
        .is_some_and(|rest| rest.ends_with(last))
}

impl NacosRequest<'_> {
    /// Handles `GET cs/configs?search=`. Cost: O(entries in the namespace).
    pub(super) async fn search_configs(&self) -> Result<Response, ServiceError> {
        let query = ConfigQuery::parse(self.fields)?;
        let tree = self.server.config_state().await?;
        let node = self.server.node();
        let network = self.caller.client_network();

        let find = || self.find_page(&tree, &query);
        let page =
            admit_read(node, network, Work::Long, find, |page: &SearchPage| page.bytes).await?;
        build_response(node, network, page.bytes, || self.render_page(&tree, &query, &page)).await?
    }

    /// Finds the matching entries that the client may read. Fails if it has no permission on any
    /// entry of the namespace, so that it does not start without its configuration.
    fn find_page(&self, tree: &Tree, query: &ConfigQuery) -> Result<SearchPage, ServiceError> {
        let authority = &self.caller.authority;
        let prefix = KeyName::new(KeyStore::Nacos, &query.tenant, b"")?;
        let root = prefix.subtree_root()?;
        if !tree.access().may_traverse(authority, root.as_str(), Right::Read) {
            let node = self.server.node();
            node.access().permit_at(SessionId::NONE, authority, root.as_str(), Right::Read)?;
        }

        let mut page = SearchPage::default();
        for key in keys_with_prefix(tree, &prefix, b"") {
            let name = String::from_utf8_lossy(&key.name.key);
            let Some((group, data_id)) = name.split_once('/') else { continue };
            let is_match = query.matches_name(group, data_id)
                && key.is_listed_for(authority)
                && query.matches_attributes(tree, &key.path);
            if !is_match {
                continue;
            }

            if page.total / query.page_size + 1 == query.page_number {
                let name = ConfigName::new(&query.tenant, group, data_id)?;
                let details = tree.get(name.details_path()?.as_str());
                page.bytes += ITEM_BYTES + key.path.as_str().len() + key.value().len();
                page.bytes += details.and_then(|details| details.bytes()).map_or(0, <[u8]>::len);
                page.names.push(name);
            }
            page.total += 1;
        }
        Ok(page)
    }

    fn render_page(
        &self,
        tree: &Tree,
        query: &ConfigQuery,
        page: &SearchPage,
    ) -> Result<Response, ServiceError> {
        let mut items = Vec::new();
        for name in &page.names {
            let entry = self.server.read_config_at(tree, &self.caller.authority, name)?;
            let attributes = nacos_attributes(tree, &name.path);
            let id = tree.get(name.path.as_str()).map(|znode| znode.stat().czxid.0.to_string());
            items.push(json!({
                "id": id,
                "tenant": name.tenant,
                "group": name.group,
                "dataId": name.data_id,
                "content": String::from_utf8_lossy(&entry.content),
                "md5": entry.md5,
                "type": entry.kind,
                "encryptedDataKey": entry.encrypted_data_key,
                "appName": string_param(&attributes, "appName"),
            }));
        }

        let mut body = json!({
            "totalCount": page.total,
            "pageNumber": query.page_number,
            "pagesAvailable": page.total.div_ceil(query.page_size),
        });
        body["pageItems"] = Value::Array(items);
        Ok(json_response(self.version, &body.to_string()))
    }
}
