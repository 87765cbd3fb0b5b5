use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{Consistency, View};
use roost_core::limits::{PAGE_BYTES_MAX, PAGE_CHILDREN_MAX};
use roost_core::policy::Reach;
use roost_core::tree::Znode;
use roost_core::types::{Error, Zxid};

use super::extract::{Caller, parse_query};
use super::fields;
use crate::http::answer::json_at;
use crate::http::error::ServiceError;
use crate::http::watch::position::Position;
use crate::http::{HttpResult, HttpServer};
use crate::http_server::AGE_MS;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Freshness {
    /// Reads the latest state. Requires a quorum.
    #[default]
    Linearizable,
    /// Reads this node's state, once it is at least as new as `min_zxid`.
    Sequential,
    /// Reads this node's state immediately. Works without a quorum.
    Stale,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadParams {
    /// The consistency level of the read. Default: `linearizable`.
    #[param(inline)]
    pub(crate) consistency: Option<Freshness>,
    /// Read a state that is at least as new as this zxid.
    #[param(value_type = Option<u64>)]
    pub(crate) min_zxid: Option<Position>,
}

/// Pagination parameters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PageParams {
    /// The maximum number of items, from 1 to 10000. Default: 10000.
    pub(crate) limit: Option<usize>,
    /// Start after this item. To get the next page, pass `next` from the previous response.
    pub(crate) after: Option<String>,
}

impl ReadParams {
    /// Returns a view of the tree at the requested consistency level. This can take a while, so
    /// handlers validate their parameters first.
    pub(crate) async fn view(self, server: &HttpServer) -> Result<View, ServiceError> {
        let consistency = match self.consistency.unwrap_or_default() {
            Freshness::Linearizable => Consistency::Linearizable,
            Freshness::Sequential => Consistency::Sequential,
            Freshness::Stale => Consistency::Stale,
        };

        let min_zxid = self.min_zxid.and_then(|position| position.min_zxid(server.node()));
        let read = server.node().read(consistency, Zxid(min_zxid.unwrap_or(0))).await;
        read.map_err(read_error)
    }
}

/// Converts the error of a read, and points out stale reads if they could help.
pub(crate) fn read_error(error: Error) -> ServiceError {
    match error {
        Error::NoLeader => ServiceError::from(error).append_message(STALE_READ_HINT),
        error => error.into(),
    }
}

impl HttpServer {
    /// Returns a linearizable view of the tree, for requests that do not choose a consistency
    /// level.
    pub(crate) async fn latest(&self) -> Result<View, ServiceError> {
        ReadParams::default().view(self).await
    }
}

/// Extracts the caller and the query parameters of a read. `params` holds the parameters other than
/// [`ReadParams`].
pub(crate) struct ReadRequest<P = NoParams> {
    pub(crate) server: HttpServer,
    pub(crate) caller: Caller,
    pub(crate) params: P,
    pub(crate) consistency: ReadParams,
}

#[derive(Debug, Deserialize)]
pub(crate) struct NoParams {}

impl<P: DeserializeOwned + Send> FromRequestParts<HttpServer> for ReadRequest<P> {
    type Rejection = ServiceError;

    async fn from_request_parts(
        parts: &mut Parts,
        server: &HttpServer,
    ) -> Result<ReadRequest<P>, ServiceError> {
        let (params, fresh) = parse_query(&parts.uri, fields::from_shared_query)?;
        let caller = Caller::from_request_parts(parts, server).await?;
        Ok(ReadRequest { server: server.clone(), caller, params, consistency: fresh })
    }
}

/// Appended to the `NoLeader` error of a read.
const STALE_READ_HINT: &str = "; use consistency=stale (--stale) to read this node's local state";

/// Returns the znode at `path`. Fails if it does not exist or the caller may not read it.
pub(crate) fn get_readable<'a>(
    view: &'a View,
    path: &str,
    caller: &Caller,
) -> Result<&'a Znode, ServiceError> {
    let tree = &view.tree;
    let authority = &caller.authority;
    let found = tree.readable(path, authority);
    found.map(Arc::as_ref).map_err(|code| ServiceError::unreadable(tree, authority, path, code))
}

/// Checks that the policies allow the caller to subscribe to `path`. A read counts as a
/// subscription, because an HTTP client could achieve the same by polling.
pub(crate) fn admit_subscription(
    server: &HttpServer,
    caller: &Caller,
    path: &str,
    reach: Reach,
) -> Result<(), ServiceError> {
    Ok(server.node().access().admit_subscription(caller.session, &caller.authority, path, reach)?)
}

/// Builds the response to a read: `value` as JSON, with the zxid and age of `view` in headers.
pub(crate) fn respond<T: Serialize>(view: &View, value: &T) -> HttpResult {
    Ok(with_age(view, json_at(StatusCode::OK, view.tree.zxid(), value)))
}

/// Adds `Roost-Age-Ms` to the response of a stale read.
pub(crate) fn with_age(view: &View, mut response: Response) -> Response {
    if let Some(age_ms) = view.age_ms {
        response.headers_mut().insert(AGE_MS, HeaderValue::from(age_ms));
    }
    response
}

pub(crate) fn page_limit(limit: Option<usize>) -> Result<usize, ServiceError> {
    in_range("limit", limit.unwrap_or(PAGE_CHILDREN_MAX), 1..=PAGE_CHILDREN_MAX)
}

/// Returns `value` if it is within `range`. Otherwise fails with an error about the parameter
/// `name`.
pub(crate) fn in_range<T: Copy + PartialOrd + Display>(
    name: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<T, ServiceError> {
    if range.contains(&value) {
        return Ok(value);
    }
    let min = range.start();
    let max = range.end();
    Err(ServiceError::bad_arguments(format!(
        "{name} is {value}: it must be between {min} and {max}"
    )))
}

/// Collects one page of at most `limit` items and roughly [`PAGE_BYTES_MAX`] bytes. The first item
/// is included whatever its size. `convert` returns an item and its size in bytes.
///
/// Returns the items, and whether more remain.
pub(crate) fn collect_page<S, T>(
    source: impl Iterator<Item = S>,
    limit: usize,
    mut convert: impl FnMut(S) -> (T, usize),
) -> (Vec<T>, bool) {
    let mut items = Vec::new();
    let mut total_bytes = 0;
    let mut source = source.peekable();

    while source.peek().is_some() && items.len() < limit {
        let Some((item, bytes)) = source.next().map(&mut convert) else { break };
        items.push(item);
        total_bytes += bytes;
        if total_bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    (items, source.peek().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_limited_by_item_count_and_size() {
        let sized = |bytes: usize| move |n: u32| (n, bytes);
        assert_eq!(collect_page(0..3, 5, sized(1)), (vec![0, 1, 2], false));
        assert_eq!(collect_page(0..3, 3, sized(1)), (vec![0, 1, 2], false));
        assert_eq!(collect_page(0..3, 2, sized(1)), (vec![0, 1], true));
        assert_eq!(collect_page(0..3, 5, sized(PAGE_BYTES_MAX / 2)), (vec![0, 1], true));
        assert_eq!(collect_page(0..2, 5, sized(PAGE_BYTES_MAX + 1)), (vec![0], true));
        assert_eq!(collect_page(0..0, 5, sized(1)), (vec![], false));
    }

    #[test]
    fn a_limit_outside_its_range_is_rejected() {
        assert_eq!(page_limit(None).unwrap(), PAGE_CHILDREN_MAX);
        assert_eq!(page_limit(Some(1)).unwrap(), 1);
        for bad in [0, PAGE_CHILDREN_MAX + 1] {
            assert_eq!(page_limit(Some(bad)).unwrap_err().parts().1.code, "bad_arguments");
        }
    }
}
