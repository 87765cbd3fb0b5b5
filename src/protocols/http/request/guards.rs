//! The conditions that any write can carry: the `fence` parameter, and the `Roost-Sent-After`
//! header.
//!
//! Both become [`Guard`]s, which the tree checks when it applies the request's transactions. They
//! are also checked here, because a handler may respond without writing anything.

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, Uri};

use roost_cluster::node::{Consistency, Node};
use roost_core::limits::FENCES_MAX;
use roost_core::tree::{Guard, ResultHorizon, Tree};
use roost_core::types::{Error, Feature, ZnodePath, Zxid};

use super::extract::header;
use crate::http_server::parameters;
use crate::services::locks::{Candidate, candidates};
use crate::services::{Caller, ServiceError};

/// A fence is a parameter rather than a header, because earlier versions reject unknown parameters.
/// They would ignore a header, and apply the write whoever holds the lock.
pub(crate) const FENCE: &str = "fence";
const SENT_AFTER: HeaderName = HeaderName::from_static("roost-sent-after");

/// A lock, and the token that has to hold it.
#[derive(Clone)]
struct RequestedFence {
    token: Zxid,
    lock: ZnodePath,
}

impl RequestedFence {
    fn parse(text: &str) -> Result<RequestedFence, ServiceError> {
        let fence = text.split_once(':').and_then(|(token, lock)| {
            let token = Zxid(token.parse().ok()?);
            Some(RequestedFence { token, lock: ZnodePath::parse(lock).ok()? })
        });
        fence.ok_or_else(|| {
            ServiceError::bad_arguments(format!(
                "fence is {text:?}: expected a lock's token and path, as in 42:/locks/report"
            ))
        })
    }

    /// Returns the holder's znode if it has this token. Later candidates queue behind it, so it
    /// holds the lock for as long as it exists.
    fn holder<'a>(&self, tree: &'a Tree) -> Option<&'a ZnodePath> {
        let holder = candidates(tree, &self.lock).min_by_key(Candidate::position)?;
        (holder.stat.czxid == self.token).then_some(holder.path)
    }
}

/// Returns whether the writes of the route at `path` are transactions, which can have a fence.
pub(crate) fn accepts_fences(path: &str) -> bool {
    path.starts_with("/v1/") && !path.starts_with("/v1/cluster")
}

/// Moves the fences of a write from its query to its extensions, so that the handler sees only its
/// own parameters.
pub(super) fn take_fences(request: &mut Request) -> Result<(), ServiceError> {
    let uri = request.uri();
    let is_fence = |pair: &&str| pair.split('=').next() == Some(FENCE);
    let pairs = uri.query().unwrap_or_default().split('&');
    let is_fenced = !request.method().is_safe() && pairs.clone().any(|pair| is_fence(&pair));
    if !is_fenced || !accepts_fences(uri.path()) {
        return Ok(());
    }

    let fences = parameters(uri).into_iter().filter(|(name, _)| name == FENCE);
    let fences: Vec<_> =
        fences.map(|(_, text)| RequestedFence::parse(&text)).collect::<Result<_, _>>()?;
    if fences.len() > FENCES_MAX {
        let message = format!("the request has {} fences: the limit is {FENCES_MAX}", fences.len());
        return Err(ServiceError::bad_arguments(message));
    }

    let others: Vec<&str> = pairs.filter(|pair| !is_fence(pair)).collect();
    let target = format!("{}?{}", uri.path(), others.join("&"));
    *request.uri_mut() = Uri::try_from(target).expect("a part of a valid query is valid");
    request.extensions_mut().insert(fences);
    Ok(())
}

/// Adds the request's guards to `caller`. Fails if one of them can no longer be met.
pub(super) async fn attach(
    node: &Node,
    parts: &Parts,
    caller: &mut Caller,
) -> Result<(), ServiceError> {
    let sent_after = header(&parts.headers, &SENT_AFTER)?.map(parse_sent_after).transpose()?;
    let sent_after =
        sent_after.filter(|_| caller.idempotency_key.is_some() && !parts.method.is_safe());
    let fences = parts.extensions.get::<Vec<RequestedFence>>().map_or(&[][..], Vec::as_slice);
    if sent_after.is_none() && fences.is_empty() {
        return Ok(());
    }

    // Both futures are boxed, because every request would have to carry them.
    if !fences.is_empty() {
        Box::pin(node.cluster().require(Feature::Guards)).await?;
    }
    let mut tree = node.local();
    if fences.iter().any(|fence| fence.holder(&tree).is_none()) {
        // This node may not have heard of the acquisition yet.
        tree = Box::pin(node.read(Consistency::Linearizable, Zxid(0))).await?.tree;
    }

    let key = caller.idempotency_key.as_deref();
    let original = key.and_then(|key| node.zxid_of_request(&tree, caller.session, key));

    if let Some(sent_after) = sent_after {
        let horizon = ResultHorizon::from_tree(&tree);
        if original.is_none() && sent_after < horizon.zxid {
            let remembered_ms = tree.cluster_ms().saturating_sub(horizon.cluster_ms);
            return Err(ServiceError::key_forgotten(remembered_ms).with_zxid(tree.zxid()));
        }

        // This node knows more than the client, so the guard can start later.
        let unapplied_until = original.map_or(tree.zxid(), |zxid| Zxid(zxid.0 - 1));
        Guard::SentAfter(sent_after.max(unapplied_until)).attach(&tree, &mut caller.authority);
    }

    for fence in fences {
        let znode = match fence.holder(&tree) {
            Some(znode) => znode.as_str(),
            // A copy gets the results of its original, but may not write anything new. The root
            // holds no lock, so this guard always fails.
            None if original.is_some() => "/",
            None => return Err(Error::Refused(Guard::LOCK_LOST_MESSAGE.to_owned()).into()),
        };
        caller.authority.push(Guard::Fence { znode, czxid: fence.token }.entry());
    }
    Ok(())
}

fn parse_sent_after(text: &str) -> Result<Zxid, ServiceError> {
    text.parse().map(Zxid).map_err(|_| {
        ServiceError::bad_arguments(format!(
            "Roost-Sent-After is {text:?}: expected the Roost-Zxid of an earlier response, or 0"
        ))
    })
}
