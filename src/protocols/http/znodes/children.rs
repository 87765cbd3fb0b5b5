//! Lists the children of a znode.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_core::api::{Encoding, Stat};
use roost_core::policy::Reach;
use roost_core::types::ZnodePath;
use roost_core::watch::{Filter, WatchKind};

use crate::http::dto::EncodedData;
use crate::http::request::read;
use crate::http::watch::stream_headers::StreamHeaders;
use crate::http::watch::{WatchHeaders, watch_path};
use crate::http::{HttpResult, ReadParams, ReadRequest, ServiceError, ZnodeParam};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ChildrenParams {
    /// The maximum number of children, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
    /// Start after this name. To get the next page, pass `next` from the previous response.
    after: Option<String>,
    /// Include each child's data.
    #[serde(default)]
    values: bool,
    /// Include each child's metadata. This also includes the textbook and Curator providers that
    /// are hidden because they are out of service.
    #[serde(default)]
    stats: bool,
    /// Stream the children and their changes as server-sent events, like `GET /v1/watch` with the
    /// kind `children`, or `children_data` if `values` is set. The znode need not exist. Events
    /// always include metadata, so `stats` has no effect.
    #[serde(default)]
    watch: bool,
    /// With `watch`: use bookmarks as event IDs. They also name the cluster, so a client that
    /// resumes with one gets a `reset` from any other cluster.
    #[serde(default)]
    bookmarks: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Child<'a> {
    /// The last segment of the child's path.
    name: &'a str,
    /// If `values` was set: the data, encoded as for a znode. Omitted if the caller may not read
    /// the child.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    data: Option<Option<Cow<'a, str>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<Encoding>,
    /// If `stats` was set: the metadata. Omitted if the caller may not read the child.
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<Stat>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Children)]
pub(crate) struct ChildrenBody<'a> {
    /// The path of the parent znode.
    path: &'a str,
    /// The parent's metadata.
    stat: Stat,
    /// The children, sorted by name.
    children: Vec<Child<'a>>,
    /// The value of `after` for the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
    zxid: u64,
}

/// Lists the children of a znode.
#[utoipa::path(get, path = "/v1/children/{*path}", tag = "znodes",
    params(ChildrenParams, ReadParams, StreamHeaders,
        ("Last-Event-ID" = Option<u64>, Header, description = "With `watch`: the last zxid received")),
    responses((status = 200, description = "One page of children, or a stream of their changes", content(
        (ChildrenBody = "application/json"), (String = "text/event-stream")))))]
pub(crate) async fn get_children(
    ZnodeParam(path): ZnodeParam,
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<ChildrenParams>,
    watch_headers: WatchHeaders,
) -> HttpResult {
    if params.watch {
        if params.limit.is_some() || params.after.is_some() {
            let message =
                "limit and after cannot be combined with watch, which reports all children";
            return Err(ServiceError::bad_arguments(message));
        }
        let kind = if params.values { WatchKind::ChildrenData } else { WatchKind::Children };
        let filter = Filter { kind, path };
        return watch_path(&server, caller, fresh, watch_headers, filter, params.bookmarks).await;
    }

    let limit = read::page_limit(params.limit)?;
    let after = params.after.map(|after| path.child(&after)).transpose()?;

    let view = fresh.view(&server).await?;
    let znode = read::get_readable(&view, path.as_str(), &caller)?;
    let reach = if params.values { Reach::Entries } else { Reach::Children };
    read::admit_subscription(&server, &caller, path.as_str(), reach)?;

    let after = after.as_ref().map_or("", ZnodePath::as_str);

    // Tools that walk the tree ask for stats, and must find every znode.
    let listed = znode
        .children_after(after)
        .filter(|child| !view.tree.hides_record(child.as_str(), &caller.authority))
        .filter(|child| params.stats || !view.tree.is_unlisted_for(child, caller.session));

    let (children, more) = read::collect_page(listed, limit, |child| {
        // A child that the caller may not read is still listed, but without its data and stat.
        let readable = view.tree.readable(child.as_str(), &caller.authority).ok();
        let text = readable.filter(|_| params.values).map(|child| EncodedData::new(child.data()));
        let (data, encoding) = text.map(|text| (text.data, text.encoding)).unzip();
        let bytes = data.iter().flatten().map(|data| data.len()).sum();
        let stat = readable.filter(|_| params.stats).map(|child| Stat::from(&child.stat()));
        (Child { name: child.name(), data, encoding: encoding.flatten(), stat }, bytes)
    });

    let zxid = view.tree.zxid();
    let next = children.last().filter(|_| more).map(|child| child.name);
    let stat = if params.stats {
        znode.stat()
    } else {
        view.tree.stat_in_listing(&path, znode, caller.session)
    };
    let body =
        ChildrenBody { path: path.as_str(), stat: Stat::from(&stat), next, children, zxid: zxid.0 };
    read::respond(&view, &body)
}
