//! Services of all protocols as keys, so that `etcd:///roost/shop` finds the instances of `shop`.
//!
//! `roost/NAME` is the beginning of their keys, and the path of the registration follows. Their values are those of Go's `endpoints`. They can only be
//! read, and only by a range or a watch for one service or instance. A range over all keys returns only what clients have put.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;

use super::calls::EtcdClient;
use super::error::{Refusal, status};
use super::kv::past;
use super::messages::{KeyValue, RangeRequest, RangeResponse};
use super::{EtcdServer, revision};
use crate::access::Right;
use crate::http_server::grpc::{Code, Status};
use crate::node::Consistency;
use crate::registry::{Health, addr, callable};
use crate::services::{Caller, Projection, Registered, Selection};
use crate::tree::{ServiceRemovals, Tree};
use crate::types::{KeyRange, ZnodePath, Zxid};

/// The beginning of the keys.
const ROOT: &[u8] = b"roost/";

/// Returns the service for whose instances a range asks: for all of them, because it has all keys that begin with the name, or for one.
pub(super) fn wanted<'a>(tree: &Tree, range: &'a KeyRange) -> Option<&'a str> {
    let name = str::from_utf8(range.key.strip_prefix(ROOT)?).ok()?;
    if range.end.is_empty() {
        // Both the name and the path of the registration can have slashes.
        let is_path = |(at, _): &(usize, &str)| {
            let path = ZnodePath::parse(&name[*at..]);
            path.is_ok_and(|path| tree.layouts().entry_at(&path).is_some())
        };
        return name.match_indices('/').find(is_path).map(|(at, _)| &name[..at]);
    }
    let ((last, before), (end, before_end)) = range.key.split_last().zip(range.end.split_last())?;
    let is_prefix = before == before_end && last.checked_add(1) == Some(*end);
    Some(name.trim_end_matches('/')).filter(|name| is_prefix && !name.is_empty())
}

/// Refuses a request for a key that shows an instance. `instead` is what the client can do.
pub(super) fn refuse_shown(key: &[u8], instead: &str) -> Result<(), Status> {
    if !key.starts_with(ROOT) {
        return Ok(());
    }
    let why = "etcdserver: keys below roost/ show the services of all protocols";
    Err(Status::new(Code::InvalidArgument, format!("{why}: {instead}")))
}

pub(super) fn key_of(service: &str, path: &str) -> Bytes {
    [ROOT, service.as_bytes(), path.as_bytes()].concat().into()
}

#[derive(Default)]
pub(super) struct ServiceKeys;

/// An instance as a key.
#[derive(PartialEq)]
pub(super) struct InstanceKey {
    kv: KeyValue,
    wants_traffic: bool,
    health: Health,
}

/// The instances of a service that get traffic, by key.
pub(super) type Shown = Arc<BTreeMap<Bytes, KeyValue>>;

/// The keys of a service in one state.
pub(super) struct ShownKeys {
    pub(super) shown: Shown,
    /// The zxid of the state.
    pub(super) zxid: Zxid,
    /// The latest change of the lists that the service has in this state, or 0 without any.
    pub(super) changed: Zxid,
}

impl Projection for ServiceKeys {
    type Instance = InstanceKey;
    type Answer = Shown;

    fn instance(service: &str, one: &Registered<'_>) -> InstanceKey {
        // Kratos has a port for each protocol.
        let grpc = one.instance.endpoints.iter().find(|endpoint| endpoint.protocol == "grpc");
        let at = grpc.map_or_else(|| one.instance.addr(), |it| addr(&it.host, it.port));
        // Without the labels: programs in Go compare these metadata, and panic if they are an object.
        let value = format!(r#"{{"Op":0,"Addr":{},"Metadata":null}}"#, json!(at));
        let kv = KeyValue {
            key: key_of(service, one.path.as_str()),
            create_revision: revision(one.stat.czxid),
            mod_revision: revision(one.stat.mzxid.max(one.health.1)),
            version: i64::from(one.stat.version.cast_unsigned()) + 1,
            value: value.into(),
            lease: 0,
        };
        let wants_traffic = one.instance.wants_traffic();
        InstanceKey { kv, wants_traffic, health: one.health.0 }
    }
}

fn shown(instances: &[Arc<InstanceKey>]) -> Shown {
    let mut all: Vec<&InstanceKey> = instances.iter().map(|one| &**one).collect();
    callable(&mut all, |one| one.health);
    all.retain(|one| one.wants_traffic);
    Arc::new(all.into_iter().map(|one| (one.kv.key.clone(), one.kv.clone())).collect())
}

impl EtcdServer {
    /// Returns the keys of a service that are in `range`, in this node's latest state.
    pub(super) async fn keys_of(
        &self,
        caller: &Caller,
        service: &str,
        range: &KeyRange,
    ) -> Result<ShownKeys, Status> {
        let (tree, found) = loop {
            let tree = self.0.node.local();
            let found = self.0.services.service(&caller.authority, "", service).await;
            if let Some(found) = found.map_err(status)? {
                break (tree, found);
            }

            // The service may have disappeared after `tree`, whose zxid would then be too low.
            let lists = Selection::of("", service).resolved(&tree).lists(&tree);
            if lists.is_empty() || tree.zxid() == self.0.node.local().zxid() {
                return Ok(ShownKeys {
                    shown: Shown::default(),
                    zxid: tree.zxid(),
                    changed: Zxid(0),
                });
            }
        };

        let mut keys = found.answer(shown).await;
        if range.end.is_empty() {
            let one = keys.get_key_value(&range.key[..]);
            keys = Arc::new(one.map(|(key, kv)| (key.clone(), kv.clone())).into_iter().collect());
        }
        Ok(ShownKeys { shown: keys, zxid: tree.zxid().max(found.zxid), changed: found.revision })
    }
}

pub(super) async fn range(
    client: &EtcdClient,
    (service, range): (&str, &KeyRange),
    request: &RangeRequest,
    consistency: Consistency,
) -> Result<RangeResponse, Status> {
    let at = past(request.revision);
    client.state(consistency, at).await?;
    let caller = client.caller();
    caller.admit(client.node(), ("", service), Right::Read).map_err(status)?;
    let ShownKeys { shown, zxid, changed } = client.server.keys_of(&caller, service, range).await?;

    // Only the current keys are known, so an earlier revision can be read only if they are the same.
    if at != Zxid(0) {
        let removals = client.node().local().service_removals(service, at);
        if changed > at || removals != ServiceRemovals::default() {
            return Err(Refusal::Compacted.into());
        }
    }

    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    let limit = if request.count_only { 0 } else { limit.unwrap_or(usize::MAX) };
    let kvs = shown.values().take(limit).cloned().map(|kv| match request.keys_only {
        true => KeyValue { value: Bytes::new(), ..kv },
        false => kv,
    });
    Ok(RangeResponse {
        header: client.server.header(zxid),
        kvs: kvs.collect(),
        more: !request.count_only && shown.len() > limit,
        count: i64::try_from(shown.len()).unwrap_or(i64::MAX),
    })
}
