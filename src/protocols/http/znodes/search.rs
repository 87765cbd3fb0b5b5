use std::fmt::Write;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_core::api::{Provider, Stat};
use roost_core::limits::{SEARCHED_BYTES_MAX, SEARCHED_ENTRIES_MAX};
use roost_core::registry::{Instance, List};
use roost_core::tree::{Lists, Tree, Znode};
use roost_core::types::{AclId, SessionId, ZnodePath, key_label};

use crate::http::request::read;
use crate::http::services::json::to_provider;
use crate::http::{HttpResult, ReadParams, ReadRequest, ServiceError, answer, long_read};
use crate::services::discovery::view;

const DEFAULT_LIMIT: usize = 100;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SearchParams {
    /// The words to search for, ignoring case. Each word must be part of a name, ID, address,
    /// session ID or metadata entry (`key=value`).
    text: String,
    /// The maximum number of results, from 1 to 10000. Default: 100.
    limit: Option<usize>,
    /// To get the next page, pass `next` from the previous response.
    after: Option<String>,
    /// Also count all matching instances, including those on later pages.
    #[serde(default)]
    count: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Found<'a> {
    /// The services whose names contain all of the words.
    services: Vec<FoundService<'a>>,
    /// The matching instances. They are returned after all matching services.
    instances: Vec<FoundInstance<'a>>,
    /// If `count` was set: the number of matching instances on this page and all later ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    instance_count: Option<usize>,
    /// The value of `after` for the next page, if there may be one. A page is cut short after
    /// 200,000 instances have been scanned.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FoundService<'a> {
    /// The service's namespace. Empty for the default namespace.
    namespace: &'a str,
    /// The service name.
    name: &'a str,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FoundInstance<'a> {
    /// The service's namespace. Empty for the default namespace.
    namespace: &'a str,
    /// The service name.
    service: &'a str,
    /// The instance, without Dubbo rules applied.
    #[serde(flatten)]
    instance: Provider,
}

/// The lowercase words of a search, all of which must match.
pub(crate) struct SearchTerms {
    words: Vec<String>,
    /// The fragments of the words that appear verbatim in a registration's raw data, whether that
    /// is JSON or a URL.
    fragments: Vec<String>,
    is_ascii: bool,
}

impl SearchTerms {
    pub(crate) fn new(text: &str) -> Result<SearchTerms, ServiceError> {
        let text = text.to_lowercase();
        let all: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        if all.is_empty() {
            return Err(ServiceError::bad_arguments("text is empty: specify what to search for"));
        }

        let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
        let fragments = text.split(|char| !is_plain(char)).filter(|fragment| !fragment.is_empty());
        Ok(SearchTerms {
            words: all,
            fragments: fragments.map(str::to_owned).collect(),
            is_ascii: text.is_ascii(),
        })
    }

    /// Returns whether `text`, which must be lowercase, contains all words.
    pub(crate) fn matches(&self, text: &str) -> bool {
        self.words.iter().all(|word| text.contains(word.as_str()))
    }

    /// Lowercases `text` for matching. If all words are ASCII, the much faster ASCII conversion is
    /// enough.
    fn lowercase(&self, text: &mut String) {
        if self.is_ascii { text.make_ascii_lowercase() } else { *text = text.to_lowercase() }
    }

    /// A cheap prefilter: returns whether a registration of `service` may match. Scanning its raw
    /// text is much faster than parsing it. `buffer` is scratch space.
    fn may_match(
        &self,
        service: &str,
        path: &ZnodePath,
        znode: &Znode,
        buffer: &mut String,
    ) -> bool {
        buffer.clear();
        buffer.push_str(path.name());
        buffer.push(' ');
        buffer
            .push_str(&znode.data().map(|data| String::from_utf8_lossy(data)).unwrap_or_default());
        buffer.make_ascii_lowercase();

        let is_in_owner = |fragment: &str| {
            fragment.bytes().all(|byte| byte == b'x' || byte.is_ascii_hexdigit())
                && znode.stat().ephemeral_owner.to_string().contains(fragment)
        };
        let mut fragments = self.fragments.iter().map(String::as_str);
        fragments.all(|fragment| {
            buffer.contains(fragment) || service.contains(fragment) || is_in_owner(fragment)
        })
    }
}

/// Returns the lowercase text that a search matches an instance against.
pub(crate) fn searchable_text(
    service: &str,
    id: &str,
    owner: SessionId,
    instance: &Instance,
) -> String {
    let Instance { host, port, status, metadata, group, .. } = instance;
    let group = group.as_deref().unwrap_or_default();
    let mut text = format!("{service} {id} {host}:{port} {status} {group} {owner}");
    for (key, value) in metadata {
        text += &format!(" {key}={value}");
    }
    text.to_lowercase()
}

/// The position at which a search resumes. A search first scans all service names, then all
/// instances.
#[derive(Clone, Copy)]
struct Cursor<'a> {
    /// Whether the service names have all been scanned, so that only instances remain.
    names_done: bool,
    /// The namespace and name of the last service that was scanned.
    service: (&'a str, &'a str),
}

impl Cursor<'_> {
    /// Parses the `next` value of a page.
    fn parse(next: &str) -> Option<Cursor<'_>> {
        let (phase, service) = next.split_once(':')?;
        let names_done = match phase {
            "services" => false,
            "instances" => true,
            _ => return None,
        };
        Some(Cursor { names_done, service: service.split_once('/')? })
    }
}

/// Searches services and instances by name, address and metadata.
#[utoipa::path(get, path = "/v1/search", tag = "services", params(SearchParams, ReadParams),
    responses((status = 200, description = "One page of results", body = Found)))]
pub(crate) async fn search(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<SearchParams>,
) -> HttpResult {
    let limit = read::page_limit(Some(params.limit.unwrap_or(DEFAULT_LIMIT)))?;
    let words = SearchTerms::new(&params.text)?;
    let next = params.after;
    if let Some(next) = next.as_deref().filter(|next| Cursor::parse(next).is_none()) {
        let message = format!("after is {next:?}: expected the `next` value of a previous page");
        return Err(ServiceError::bad_arguments(message));
    }

    let view = fresh.view(&server).await?;
    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        let authority = &caller.authority[..];
        let examined_max = SEARCHED_ENTRIES_MAX;
        let search = Search { tree, authority, words: &words, limit, examined_max };
        let mut body = search.page(next.as_deref().and_then(Cursor::parse));
        if params.count {
            let on_later_pages = body
                .next
                .as_deref()
                .and_then(Cursor::parse)
                .map_or(0, |cursor| search.count(cursor));
            body.instance_count = Some(body.instances.len() + on_later_pages);
        }
        answer::ok(tree.zxid(), &body)
    })
    .await
}

struct Search<'a> {
    tree: &'a Tree,
    authority: &'a [AclId],
    words: &'a SearchTerms,
    limit: usize,
    /// The number of scanned instances after which a page is cut short.
    examined_max: usize,
}

impl<'a> Search<'a> {
    /// Returns one page of results, with matching service names before any instance. `next` never
    /// names a service that the caller may not see.
    fn page(&self, cursor: Option<Cursor<'_>>) -> Found<'a> {
        let zxid = self.tree.zxid().0;
        let names_done = cursor.is_some_and(|cursor| cursor.names_done);
        let after = cursor.map(|cursor| cursor.service);
        let mut services = Vec::new();
        // The service at which the page ends. Set once the page is full.
        let mut last = None;

        // First, match service names.
        if !names_done {
            let all = self.tree.services().all_after(after);
            let found =
                all.filter(|(_, name, lists)| self.matches_name(name) && self.is_visible(*lists));
            let mut found = found.map(|(namespace, name, _)| FoundService { namespace, name });
            services.extend(found.by_ref().take(self.limit));

            if found.next().is_some()
                && let Some(FoundService { namespace, name }) = services.last()
            {
                let next = Some(format!("services:{namespace}/{name}"));
                return Found { services, instances: Vec::new(), instance_count: None, next, zxid };
            }
            if services.len() == self.limit {
                // The names fill this page exactly. The next one starts with the first instance.
                last = Some(("", ""));
            }
        }

        // Then match instances, one whole service at a time.
        let after = if names_done { after } else { None };
        let mut remaining = self.tree.services().all_after(after).peekable();
        let mut instances = Vec::new();
        let mut examined = 0;
        let mut buffer = String::new();
        while last.is_none()
            && let Some((namespace, name, lists)) = remaining.next()
        {
            if self.matches_name(name) {
                // All of its instances would match, but the service itself is the result.
                continue;
            }
            for instance in self.matching_instances(name, lists, &mut examined, &mut buffer) {
                instances.push(FoundInstance { namespace, service: name, instance });
            }

            let is_full =
                services.len() + instances.len() >= self.limit || examined >= self.examined_max;
            if is_full && self.is_visible(lists) {
                last = Some((namespace, name));
            }
        }

        let next = last.filter(|_| remaining.peek().is_some());
        let next = next.map(|(namespace, name)| format!("instances:{namespace}/{name}"));
        Found { services, instances, instance_count: None, next, zxid }
    }

    /// Counts the matching instances on all pages from `cursor` on.
    fn count(&self, cursor: Cursor<'_>) -> usize {
        let after = if cursor.names_done { Some(cursor.service) } else { None };
        let mut examined = 0;
        let mut buffer = String::new();

        let mut count = 0;
        for (_, name, lists) in self.tree.services().all_after(after) {
            if !self.matches_name(name) {
                count += self.matching_instances(name, lists, &mut examined, &mut buffer).len();
            }
        }
        count
    }

    fn matches_name(&self, service: &str) -> bool {
        self.words.matches(&service.to_lowercase())
    }

    fn is_visible(&self, lists: Lists<'_>) -> bool {
        view::is_service(self.tree, lists) && view::is_browsable(self.tree, self.authority, lists)
    }

    /// Returns the instances of `service` that match, and adds the number of scanned instances to
    /// `examined`. `buffer` is scratch space.
    fn matching_instances(
        &self,
        service: &str,
        lists: Lists<'a>,
        examined: &mut usize,
        buffer: &mut String,
    ) -> Vec<Provider> {
        let tree = self.tree;
        let mut found = Vec::new();
        let lowercase_name = service.to_lowercase();

        for list in lists.iter() {
            let parsed_list = tree.layouts().list_at(list.as_str());
            let Some(parsed_list) =
                parsed_list.filter(|parsed_list| parsed_list.category.is_instances())
            else {
                continue;
            };

            let entries = tree.get(list.as_str()).into_iter().flat_map(|znode| znode.children());
            for path in entries.filter(|path| parsed_list.layout.is_entry(path.name())) {
                *examined += 1;
                let Some(znode) = tree.get(path.as_str()) else { continue };
                // Check permissions last, because that is slower than the prefilter.
                if self.words.may_match(&lowercase_name, path, znode, buffer)
                    && self.is_visible(lists)
                    && view::may_read_list(tree, self.authority, list)
                    && tree.readable(path.as_str(), self.authority).is_ok()
                    && tree.discloses(path, self.authority)
                {
                    found.extend(self.match_instance(service, path, znode, &parsed_list));
                }
            }
        }
        found
    }

    /// Parses a registration, and returns it if it matches.
    fn match_instance(
        &self,
        service: &str,
        path: &ZnodePath,
        znode: &Znode,
        list: &List<'_>,
    ) -> Option<Provider> {
        let stat = znode.stat();
        let health = self.tree.entry_health(path, list.layout, stat.czxid);
        let instance = self.tree.effective_instance(list, path, znode.bytes(), health.0).ok()?;
        let instance = Instance { site: znode.site().map(str::to_owned), ..instance.instance };

        let text = searchable_text(service, path.name(), stat.ephemeral_owner, &instance);
        let is_found = self.words.matches(&text);
        is_found.then(|| to_provider(path, &stat, health, instance))
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ZnodeSearchParams {
    /// The words to search for, ignoring case. Each word must occur in the znode's path, in the
    /// name of its key, or in the first 4 KiB of its data.
    text: String,
    /// Search only under this path. Default: `/`.
    below: Option<String>,
    /// The maximum number of results, from 1 to 10000. Default: 100.
    limit: Option<usize>,
    /// Start after this path. To get the next page, pass `next` from the previous response.
    after: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FoundZnodes<'a> {
    /// The matching znodes. Parents come before their children.
    znodes: Vec<FoundZnode<'a>>,
    /// The value of `after` for the next page, if there may be one. A page is cut short after
    /// 200,000 znodes have been scanned.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FoundZnode<'a> {
    /// The path of the znode.
    path: &'a str,
    /// The znode's metadata.
    stat: Stat,
}

/// Searches znodes by path and data.
#[utoipa::path(get, path = "/v1/search/znodes", tag = "znodes", params(ZnodeSearchParams, ReadParams),
    responses((status = 200, description = "One page of results", body = FoundZnodes)))]
pub(crate) async fn search_znodes(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<ZnodeSearchParams>,
) -> HttpResult {
    let limit = read::page_limit(Some(params.limit.unwrap_or(DEFAULT_LIMIT)))?;
    let words = SearchTerms::new(&params.text)?;
    let below = ZnodePath::parse(params.below.as_deref().unwrap_or("/"))?;
    let after = params.after.as_deref().map(ZnodePath::parse).transpose()?;
    let after = after.unwrap_or_else(|| below.clone());
    if !below.contains(after.as_str()) {
        return Err(ServiceError::bad_arguments(format!(
            "after is {after}: it must be under {below}"
        )));
    }

    let view = fresh.view(&server).await?;

    // Fail if the root of the search does not exist or the caller may not read it.
    read::get_readable(&view, below.as_str(), &caller)?;
    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        let mut descendants = tree.descendants_after(below.as_str(), &after).peekable();
        let mut znodes = Vec::new();
        let mut last = None;
        let mut text = String::new();

        for (index, (path, znode)) in descendants.by_ref().enumerate() {
            let data =
                znode.data().map_or(&[][..], |data| &data[..data.len().min(SEARCHED_BYTES_MAX)]);
            text.clear();
            let key = key_label(path.as_str()).unwrap_or_default();
            write!(text, "{path} {key} {}", String::from_utf8_lossy(data))
                .expect("writing to a string");
            words.lowercase(&mut text);

            let may_read = || {
                tree.is_discoverable(path, &caller.authority)
                    && tree.readable(path.as_str(), &caller.authority).is_ok()
                    && tree.discloses(path, &caller.authority)
            };
            let is_found = words.matches(&text) && may_read();
            if is_found {
                znodes.push(FoundZnode { path: path.as_str(), stat: Stat::from(&znode.stat()) });
            }

            // `next` reveals the last path, so end the page only at one that the caller may read.
            if znodes.len() == limit
                || index + 1 >= SEARCHED_ENTRIES_MAX && (is_found || may_read())
            {
                last = Some(path.as_str());
                break;
            }
        }

        let next = last.filter(|_| descendants.peek().is_some());
        let body = FoundZnodes { znodes, next, zxid: tree.zxid().0 };
        answer::ok(tree.zxid(), &body)
    })
    .await
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{apply, path, put};
    use roost_core::types::{Acl, Op, Perms, SessionId};

    use super::*;

    #[test]
    fn no_page_ends_with_a_service_that_the_caller_may_not_see() {
        let mut tree = Tree::new();
        for (service, host) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.3")] {
            for port in [80, 81] {
                let instance_path = format!("/services/{service}/providers/{port}");
                let data = format!(r#"{{"host":"{host}","port":{port}}}"#);
                put(&mut tree, SessionId::NONE, &instance_path, &data);
            }
        }

        let id = AclId::new("digest", "ann:h");
        let rules = vec![Acl { perms: Perms::ALL, id }];
        let restrict = Op::SetAcl { path: path("/services/b"), acl: rules, aversion: None };
        apply(&mut tree, SessionId::NONE, restrict);

        let find = |text: &str, limit| {
            let words = SearchTerms::new(text).unwrap();
            let search =
                Search { tree: &tree, authority: &[], words: &words, limit, examined_max: 1 };
            let mut found = Vec::new();
            let mut next = None::<String>;
            loop {
                let page = search.page(next.as_deref().and_then(Cursor::parse));
                found.extend(page.services.iter().map(|result| result.name.to_owned()));
                found.extend(page.instances.iter().map(|result| result.instance.host.clone()));
                let Some(cursor) = page.next else { return found.join(" ") };
                found.push(cursor.clone());
                next = Some(cursor);
            }
        };

        assert_eq!(find("10.0.0.3", 9), "instances:/a 10.0.0.3 10.0.0.3");
        assert_eq!(find("10.0.0.2", 9), "instances:/a");
        // Service names come before instances.
        assert_eq!(find("a", 1), "a instances:/");
    }
}
