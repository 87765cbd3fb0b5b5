//! The requests for etcd keys, Consul keys and Nacos entries under their own names.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use roost_core::access::Right;
use roost_core::api::{
    Done, Encoding, KeyDetail, KeyFolder, KeyList, KeyName, KeySaved, KeyStore, KeysDeleted,
};
use roost_core::limits::{PAGE_BYTES_MAX, SEARCHED_BYTES_MAX, SEARCHED_ENTRIES_MAX};
use roost_core::policy::{self, Reach};
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Code, Perms, ZnodePath, Zxid};
use roost_core::watch::{Filter, Message, WatchKind};

use super::search::SearchTerms;
use crate::http::request::read;
use crate::http::watch::states::{StateWriter, stream_states, write_state};
use crate::http::watch::stream_headers::StreamHeaders;
use crate::http::{
    HttpResult, IfMatch, IfNoneMatch, QueryRequest, RawData, ReadParams, ReadRequest, ServiceError,
    answer, long_read,
};
use crate::services::keys::{self, NewValue, StoredKey};

/// What to send instead of `If-Match`.
const REVISION_HINT: &str = "send the key's revision as the query parameter revision";
/// The size of a key's JSON without its name, path and value, in bytes, roughly.
const KEY_JSON_BYTES: usize = 150;

/// Builds the name of a key or a prefix from the parameters of a request.
pub(crate) fn key_name(
    store: KeyStore,
    namespace: Option<&str>,
    key: &str,
    encoding: Option<Encoding>,
) -> Result<KeyName, ServiceError> {
    let key = match encoding.unwrap_or_default() {
        Encoding::Utf8 => key.as_bytes().to_vec(),
        Encoding::Base64 => BASE64_STANDARD.decode(key).map_err(|err| {
            ServiceError::bad_arguments(format!("the key is not valid base64: {err}"))
        })?,
    };
    Ok(KeyName::new(store, namespace.unwrap_or_default(), &key)?)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListKeysParams {
    /// List only this store. Default: all stores.
    #[param(inline)]
    store: Option<KeyStore>,
    /// List only the Nacos entries of this namespace. `public` is the default namespace. Default:
    /// all namespaces.
    namespace: Option<String>,
    /// List only the keys that start with this text.
    prefix: Option<String>,
    /// The words to search for, ignoring case. Each word must occur in the key, its namespace or
    /// the first 4 KiB of its value.
    text: Option<String>,
    /// Include the values.
    #[serde(default)]
    values: bool,
    /// Group the keys that have another `/` after the prefix into `folders`, instead of listing
    /// them. Each folder counts as one key towards `limit`.
    #[serde(default)]
    folders: bool,
    /// Fail with `no_auth` instead of omitting keys that you may not read. Your grants must then
    /// cover the folder that contains the prefix.
    #[serde(default)]
    complete: bool,
    /// The maximum number of keys, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
    /// To get the next page, pass `next` from the previous response.
    after: Option<String>,
}

/// Lists or searches etcd keys, Consul keys and Nacos entries.
#[utoipa::path(get, path = "/v1/keys", tag = "keys", params(ListKeysParams, ReadParams),
    responses((status = 200, description = "One page of keys", body = KeyList)))]
pub(crate) async fn list_keys(
    ReadRequest { server, caller, params, consistency }: ReadRequest<ListKeysParams>,
) -> HttpResult {
    let listing = KeyListing::new(params)?;
    let view = consistency.view(&server).await?;
    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        answer::ok(tree.zxid(), &listing.page(tree, &caller.authority)?)
    })
    .await
}

/// A validated request for one page of keys.
struct KeyListing {
    /// The prefix in each store that is listed.
    prefixes: Vec<KeyName>,
    in_all_namespaces: bool,
    words: Option<SearchTerms>,
    with_values: bool,
    must_be_complete: bool,
    /// If keys are grouped into folders: the offset from which a `/` in a key ends a folder.
    folders_from: Option<usize>,
    limit: usize,
    after: Option<KeyName>,
}

impl KeyListing {
    fn new(params: ListKeysParams) -> Result<KeyListing, ServiceError> {
        let ListKeysParams {
            store,
            namespace,
            prefix,
            text,
            values,
            folders,
            complete,
            limit,
            after,
        } = params;

        // Only Nacos has namespaces, so naming one selects that store.
        let store = store.or(namespace.is_some().then_some(KeyStore::Nacos));
        let stores = store.map_or(KeyStore::ALL.to_vec(), |store| vec![store]);
        let prefix = prefix.unwrap_or_default();
        let in_store = |store| key_name(store, namespace.as_deref(), &prefix, None);

        // `next` is the path of the last key, which identifies its store and namespace too.
        let parse_after = |next: String| {
            let name = ZnodePath::parse(&next).ok().and_then(|path| KeyName::from_path(&path));
            name.ok_or_else(|| {
                let message = format!("after is {next:?}: expected `next` of a previous page");
                ServiceError::bad_arguments(message)
            })
        };

        Ok(KeyListing {
            prefixes: stores.into_iter().map(in_store).collect::<Result<_, _>>()?,
            in_all_namespaces: namespace.is_none(),
            words: text.as_deref().map(SearchTerms::new).transpose()?,
            with_values: values,
            must_be_complete: complete,
            // Many etcd keys start with `/`, which is not worth a folder of its own.
            folders_from: folders.then_some(prefix.len().max(1)),
            limit: read::page_limit(limit)?,
            after: after.map(parse_after).transpose()?,
        })
    }

    fn page(&self, tree: &Tree, authority: &[AclId]) -> Result<KeyList, ServiceError> {
        let prefixes = self.prefixes_in(tree);
        if self.must_be_complete {
            for prefix in &prefixes {
                check_prefix_readable(tree, prefix, authority)?;
            }
        }

        let keys = prefixes.iter().filter_map(|prefix| {
            Some(keys::keys_with_prefix(tree, prefix, self.first_key(prefix)?))
        });
        let keys = keys.flatten().filter(|key| self.after.as_ref() != Some(&key.name));
        let mut keys = keys.peekable();

        let mut page = KeyList { zxid: tree.zxid().0, ..KeyList::default() };
        let mut bytes = 0;
        let mut last = None;
        let mut scanned = 0;
        while let Some(key) = keys.next() {
            scanned += 1;
            if self.must_be_complete && !key.is_listed_for(authority) {
                return Err(hidden_keys_error(tree));
            }
            if self.matches(&key) && key.is_listed_for(authority) {
                bytes += self.add_key(&mut page, &key);
            }

            // Finish the last folder, so that the next page does not repeat it.
            let next = keys.peek().zip(page.folders.last());
            let continues_folder =
                next.is_some_and(|(next, folder)| is_in_folder(&next.name, folder));
            let is_full =
                page.keys.len() + page.folders.len() >= self.limit || bytes >= PAGE_BYTES_MAX;
            let must_end = (is_full && !continues_folder) || scanned >= SEARCHED_ENTRIES_MAX;

            // `next` reveals the last key, so end the page only at one that the caller may read.
            if must_end && key.is_listed_for(authority) {
                last = Some(key.path.to_string());
                break;
            }
        }

        page.next = last.filter(|_| keys.peek().is_some());
        Ok(page)
    }

    /// Adds a key to `page`, or counts it in its folder. Returns roughly how many bytes that adds.
    fn add_key(&self, page: &mut KeyList, key: &StoredKey<'_>) -> usize {
        let Some(prefix) = self.folder_of(&key.name) else {
            let info = key.info(self.with_values);
            let value_bytes = if self.with_values { key.value().len() } else { 0 };
            let bytes = KEY_JSON_BYTES + info.key.len() + info.path.len() + value_bytes;
            page.keys.push(info);
            return bytes;
        };

        // Keys are sorted, so those of one folder are adjacent.
        let modified_ms = key.modified_ms();
        if let Some(folder) = page.folders.last_mut().filter(|it| is_in_folder(&key.name, it)) {
            folder.keys += 1;
            folder.modified_ms = folder.modified_ms.max(modified_ms);
            return 0;
        }

        page.folders.push(KeyFolder {
            store: key.name.store,
            namespace: key.name.namespace.clone(),
            prefix: prefix.to_owned(),
            keys: 1,
            modified_ms,
        });
        KEY_JSON_BYTES + prefix.len()
    }

    /// Returns the folder that stands for a key in the list, if any. A folder must be UTF-8,
    /// because a client could not pass it as `prefix` otherwise.
    fn folder_of<'a>(&self, name: &'a KeyName) -> Option<&'a str> {
        let start = self.folders_from?;
        let length = name.key.get(start..)?.iter().position(|byte| *byte == b'/')?;
        str::from_utf8(&name.key[..=start + length]).ok()
    }

    /// Returns the prefix in each store and namespace that is listed, in order.
    fn prefixes_in(&self, tree: &Tree) -> Vec<KeyName> {
        let mut prefixes = Vec::new();
        for prefix in &self.prefixes {
            if prefix.store == KeyStore::Nacos && self.in_all_namespaces {
                let in_namespace =
                    |name: &str| KeyName { namespace: name.to_owned(), ..prefix.clone() };
                prefixes.extend(keys::nacos_namespaces(tree).map(in_namespace));
            } else {
                prefixes.push(prefix.clone());
            }
        }
        prefixes
    }

    /// Returns the key at which this page starts in the store and namespace of `prefix`, or `None`
    /// if earlier pages have covered all of it.
    fn first_key(&self, prefix: &KeyName) -> Option<&[u8]> {
        let Some(after) = &self.after else { return Some(&[]) };
        match (prefix.store, &prefix.namespace).cmp(&(after.store, &after.namespace)) {
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal => Some(&after.key),
            std::cmp::Ordering::Greater => Some(&[]),
        }
    }

    fn matches(&self, key: &StoredKey<'_>) -> bool {
        let Some(words) = &self.words else { return true };
        let value = &key.value()[..key.value().len().min(SEARCHED_BYTES_MAX)];
        let parts = [key.name.namespace.as_bytes(), &key.name.key, value];
        words.matches(&String::from_utf8_lossy(&parts.join(&b' ')).to_lowercase())
    }
}

/// Checks that a client may list the folder that contains all keys with `prefix`.
///
/// This does not depend on which keys exist. Otherwise a client could guess the names of hidden
/// keys from the prefixes that fail.
fn check_prefix_readable(
    tree: &Tree,
    prefix: &KeyName,
    authority: &[AclId],
) -> Result<(), ServiceError> {
    let root = prefix.subtree_root()?;

    // No znode is named `*`, so only a pattern that covers all children matches.
    if !tree.may(authority, &format!("{root}/*"), Right::Read) {
        return Err(ServiceError::not_permitted(
            tree,
            authority,
            &format!("{root}/**"),
            Right::Read,
        ));
    }

    let mut folders = root.self_and_ancestors().filter_map(|path| tree.get(path));
    if !folders.all(|folder| permits(folder.acl(), authority, Perms::READ))
        || !policy::may_subscribe(tree.policies(), root.as_str(), Reach::Znode, authority)
    {
        return Err(hidden_keys_error(tree));
    }
    Ok(())
}

fn hidden_keys_error(tree: &Tree) -> ServiceError {
    let message = "you may not read all keys with this prefix: denied by an access control list or \
                   a policy";
    ServiceError::with_message(Code::NoAuth, message).with_zxid(tree.zxid())
}

fn is_in_folder(name: &KeyName, folder: &KeyFolder) -> bool {
    (name.store, &name.namespace) == (folder.store, &folder.namespace)
        && name.key.starts_with(folder.prefix.as_bytes())
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct GetKeyParams {
    /// The store that the key belongs to.
    #[param(inline)]
    store: KeyStore,
    /// The key. For Nacos: `GROUP/DATA_ID`.
    key: String,
    /// The encoding of `key`. Default: `utf8`.
    #[param(inline)]
    key_encoding: Option<Encoding>,
    /// The Nacos namespace. Default: the default namespace.
    namespace: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadKeyParams {
    /// The store that the key belongs to.
    #[param(inline)]
    store: KeyStore,
    /// The key. For Nacos: `GROUP/DATA_ID`.
    key: String,
    /// The encoding of `key`. Default: `utf8`.
    #[param(inline)]
    key_encoding: Option<Encoding>,
    /// The Nacos namespace. Default: the default namespace.
    namespace: Option<String>,
    /// Stream server-sent events: the key now, and again after every change of its value. While the
    /// key does not exist, an event has only `zxid`, and a `value` that is null.
    #[serde(default)]
    watch: bool,
}

/// Sends a key whenever it has changed.
struct KeyWriter {
    name: KeyName,
    /// The revision in the last event, which is 0 if the key did not exist.
    sent_revision: Option<u64>,
}

impl StateWriter for KeyWriter {
    fn write(
        &mut self,
        tree: &Tree,
        _: &[Message],
        authority: &[AclId],
        out: &mut Vec<u8>,
    ) -> Result<(), ServiceError> {
        let info = match StoredKey::read(tree, &self.name, authority) {
            Ok(key) => Some(key.info(true)),
            Err(err) if err.has_code(Code::NoNode) => None,
            Err(err) => return Err(err),
        };

        let revision = info.as_ref().map_or(0, |info| info.revision);
        if self.sent_revision.replace(revision) == Some(revision) {
            return Ok(());
        }

        let zxid = tree.zxid().0;
        match info {
            Some(info) => write_state(out, &KeyDetail { info, lock: None, zxid }),
            None => write_state(out, &json!({ "value": null, "zxid": zxid })),
        }
        Ok(())
    }
}

/// Reads a key, and reports who holds its lock.
#[utoipa::path(get, path = "/v1/key", tag = "keys", params(ReadKeyParams, ReadParams, StreamHeaders),
    responses((status = 200, description = "The key, or a stream of its values", content(
        (KeyDetail = "application/json"), (String = "text/event-stream")))))]
pub(crate) async fn get_key(
    ReadRequest { server, caller, params, consistency }: ReadRequest<ReadKeyParams>,
    headers: StreamHeaders,
) -> HttpResult {
    let ReadKeyParams { store, key, key_encoding, namespace, watch } = params;
    let name = key_name(store, namespace.as_deref(), &key, key_encoding)?;
    let path = name.path()?;

    if watch {
        let filter = Filter { kind: WatchKind::Data, path };
        let writer = KeyWriter { name, sent_revision: None };
        return stream_states(server, caller, consistency, headers, filter, writer).await;
    }

    let view = consistency.view(&server).await?;
    let key = StoredKey::read(&view.tree, &name, &caller.authority)?;
    read::admit_subscription(&server, &caller, path.as_str(), Reach::Znode)?;

    let lock = keys::find_lock(&view.tree, &key, &caller.authority);
    read::respond(&view, &KeyDetail { info: key.info(true), lock, zxid: view.tree.zxid().0 })
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct KeyPath {
    /// The znode that stores the key if it exists.
    path: String,
}

/// Returns the path of a key's znode, whether or not the key exists.
///
/// Use it to list the edits of a deleted key.
#[utoipa::path(get, path = "/v1/key/path", tag = "keys", params(GetKeyParams),
    responses((status = 200, description = "The path", body = KeyPath)))]
pub(crate) async fn get_key_path(
    QueryRequest { server, params, .. }: QueryRequest<GetKeyParams>,
) -> HttpResult {
    let GetKeyParams { store, key, key_encoding, namespace } = params;
    let path = key_name(store, namespace.as_deref(), &key, key_encoding)?.path()?;
    answer::ok(server.node().local().zxid(), &KeyPath { path: path.to_string() })
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PutKeyParams {
    /// The store that the key belongs to.
    #[param(inline)]
    store: KeyStore,
    /// The key. For Nacos: `GROUP/DATA_ID`.
    key: String,
    /// The encoding of `key`. Default: `utf8`.
    #[param(inline)]
    key_encoding: Option<Encoding>,
    /// The Nacos namespace. Default: the default namespace.
    namespace: Option<String>,
    /// Fail with `bad_version` unless the key has this revision. 0 means that it must not exist.
    revision: Option<u64>,
    /// For Consul: the new flags. Default: the current ones.
    flags: Option<u64>,
    /// For Nacos: the new format, which is `text`, `json`, `yaml`, `properties`, `xml`, `html` or
    /// `toml`. Default: the current one.
    format: Option<String>,
    /// The reason for the change, recorded in the audit log.
    reason: Option<String>,
}

/// Creates or updates a key.
///
/// An existing key stays attached to its etcd lease or Consul session.
#[utoipa::path(put, path = "/v1/key", tag = "keys", params(PutKeyParams,
        ("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if the key does not exist, like `revision=0`")),
    request_body(content = Vec<u8>, content_type = "application/octet-stream",
        description = "The value, which is stored byte for byte"),
    responses((status = 200, description = "The key was written", body = KeySaved)))]
pub(crate) async fn put_key(
    if_match: IfMatch,
    if_none_match: IfNoneMatch,
    QueryRequest { server, caller, params }: QueryRequest<PutKeyParams>,
    RawData(value): RawData,
) -> HttpResult {
    if_match.ensure_absent(REVISION_HINT)?;
    let PutKeyParams { store, key, key_encoding, namespace, revision, flags, format, reason } =
        params;
    let name = key_name(store, namespace.as_deref(), &key, key_encoding)?;
    let caller = caller.with_reason(reason.as_deref())?;

    let create_only = if_none_match.has_wildcard();
    if create_only && revision.is_some_and(|revision| revision != 0) {
        let message = "revision cannot be combined with If-None-Match: *, because one requires \
                       the key to exist and the other requires it not to";
        return Err(ServiceError::bad_arguments(message));
    }
    let revision = if create_only { Some(0) } else { revision };

    let new = NewValue { value, revision: revision.map(Zxid), flags, format };
    let saved = keys::put_key(server.node(), &caller, &name, &new).await?;
    answer::ok(Zxid(saved.zxid), &saved)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeleteKeyParams {
    /// The store that the key belongs to.
    #[param(inline)]
    store: KeyStore,
    /// The key. For Nacos: `GROUP/DATA_ID`.
    key: String,
    /// The encoding of `key`. Default: `utf8`.
    #[param(inline)]
    key_encoding: Option<Encoding>,
    /// The Nacos namespace. Default: the default namespace.
    namespace: Option<String>,
    /// Fail with `bad_version` unless the key has this revision.
    revision: Option<u64>,
    /// Delete the key even if an etcd lease or a Consul session holds it.
    #[serde(default)]
    force: bool,
    /// The reason for the change, recorded in the audit log.
    reason: Option<String>,
}

/// Deletes a key.
#[utoipa::path(delete, path = "/v1/key", tag = "keys", params(DeleteKeyParams),
    responses((status = 200, description = "The key was deleted", body = Done)))]
pub(crate) async fn delete_key(
    if_match: IfMatch,
    QueryRequest { server, caller, params }: QueryRequest<DeleteKeyParams>,
) -> HttpResult {
    if_match.ensure_absent(REVISION_HINT)?;
    let DeleteKeyParams { store, key, key_encoding, namespace, revision, force, reason } = params;
    let name = key_name(store, namespace.as_deref(), &key, key_encoding)?;
    let caller = caller.with_reason(reason.as_deref())?;

    answer::done(keys::delete_key(server.node(), &caller, &name, revision.map(Zxid), force).await?)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeleteKeysParams {
    /// The store that the keys belong to.
    #[param(inline)]
    store: KeyStore,
    /// Delete the keys that start with this text. `app` also matches `apple`.
    prefix: String,
    /// The Nacos namespace. Default: the default namespace.
    namespace: Option<String>,
    /// Allow an empty prefix, and keys that an etcd lease or a Consul session holds.
    #[serde(default)]
    force: bool,
    /// Only count the keys.
    #[serde(default)]
    dry_run: bool,
    /// The reason for the change, recorded in the audit log.
    reason: Option<String>,
}

/// Deletes all keys with a prefix, in one transaction.
#[utoipa::path(delete, path = "/v1/keys", tag = "keys", params(DeleteKeysParams),
    responses((status = 200, description = "The keys were deleted", body = KeysDeleted)))]
pub(crate) async fn delete_keys(
    QueryRequest { server, caller, params }: QueryRequest<DeleteKeysParams>,
) -> HttpResult {
    let DeleteKeysParams { store, prefix, namespace, force, dry_run, reason } = params;
    if prefix.is_empty() && !force && !dry_run {
        return Err(ServiceError::bad_arguments(
            "the prefix is empty: to delete every key of the store, use force=true (--all --force)",
        ));
    }

    let prefix = key_name(store, namespace.as_deref(), &prefix, None)?;
    let caller = caller.with_reason(reason.as_deref())?;
    let deleted = keys::delete_prefix(server.node(), &caller, &prefix, force, dry_run).await?;
    answer::ok(Zxid(deleted.zxid), &deleted)
}
