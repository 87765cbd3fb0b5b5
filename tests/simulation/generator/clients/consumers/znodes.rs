//! The consumers that watch znodes over HTTP, with a stream or with long polls.

use std::path::Path;

use roost::watch::WatchKind::{self, Children, ChildrenData, Data, Subtree};
use serde_json::Value;

use super::{Consumer, elements, number, string};
use crate::generator::checkers::{Item, Scope};
use crate::generator::clients::http::Request;
use crate::generator::clients::{Client, REGISTERS};
use crate::generator::instances::Layout;
use crate::generator::moments::Moment;

/// Stays below the time in which a calm cluster has to respond.
const POLL_WAIT_MS: u64 = 1_000;
/// With small limits, a response has only two events. A poller that has not caught up after this
/// many starts over with a snapshot, because it might never do so.
const LAGGING_POLLS_MAX: u32 = 15;

pub(crate) async fn run(mut client: Client) {
    let watches = choose_watches(&mut client);
    let scopes = watches.iter().map(|(kind, path)| Scope::Znodes(*kind, path.clone()));
    let scopes = Vec::from_iter(scopes);
    let query = watches.iter().map(|(kind, path)| format!("watch={}:{path}", kind.name()));
    let query = Vec::from_iter(query).join("&");

    if client.chance(25) {
        return poll(Consumer::new(client, &scopes), &query).await;
    }
    let url = match (&watches[..], client.chance(50)) {
        ([(Data, path)], true) => format!("/v1/znodes{path}?watch=true"),
        ([(Children, path)], true) => format!("/v1/children{path}?watch=true"),
        ([(ChildrenData, path)], true) => format!("/v1/children{path}?watch=true&values=true"),
        _ => format!("/v1/watch?{query}"),
    };
    follow(Consumer::new(client, &scopes), &url).await;
}

/// Follows a service in the form of znodes.
pub(super) async fn follow_providers(client: Client, service: &'static str) {
    let consumer = Consumer::new(client, &[Scope::Providers(service)]);
    follow(consumer, &format!("/v1/services/{service}/subscribe")).await;
}

/// Chooses one or two watches that do not overlap.
fn choose_watches(client: &mut Client) -> Vec<(WatchKind, String)> {
    let plain = [
        (Data, REGISTERS[0]),
        (Data, REGISTERS[2]),
        (Children, "/k"),
        (Children, "/e"),
        (Children, "/t"),
        (ChildrenData, "/k"),
        (ChildrenData, "/m"),
        (Subtree, "/k"),
        (Subtree, "/k"),
    ];
    let (kind, path) = client.one_of(&plain);

    let list = client.choose_list().unwrap_or_else(|| Layout::Native.list("web"));
    let watch_of_list = (client.one_of(&[Children, ChildrenData, Subtree]), list);
    match client.one_of(&[0, 0, 1, 2]) {
        0 => vec![(kind, path.to_owned())],
        1 => vec![watch_of_list],
        _ => vec![(kind, path.to_owned()), watch_of_list],
    }
}

async fn follow(mut consumer: Consumer, url: &str) {
    loop {
        read_stream(&mut consumer, url).await;
        consumer.leave().await;
    }
}

async fn read_stream(consumer: &mut Consumer, url: &str) -> Option<()> {
    let mut request = Request::new(format!("GET {url}"), "");
    if let Some(position) = consumer.position() {
        request = request.header("Last-Event-ID", position);
    }
    let mut stream = consumer.open(request, Moment::ZnodeResume).await?;

    let mut expects_snapshot = consumer.position().is_none();
    loop {
        let event = consumer.next_event(&mut stream).await?;
        match event.name.as_str() {
            "snapshot" => apply_snapshot(consumer, &event.data),
            "change" => apply_change(consumer, &event.data),
            "progress" => advance_without_changes(consumer, number(&event.data["zxid"])),
            "reset" => {
                expects_snapshot = true;
                continue;
            }
            _ => continue,
        }

        let is_snapshot = event.name == "snapshot";
        let is_in_order = std::mem::take(&mut expects_snapshot) == is_snapshot;
        consumer.client.expect(is_in_order && event.id == consumer.position(), || {
            format!("a stream sends an unexpected {} with the ID {:?}", event.name, event.id)
        });
    }
}

async fn poll(mut consumer: Consumer, query: &str) {
    let mut lagging_polls = 0;
    loop {
        let mut line = format!("GET /v1/poll?{query}&wait_ms={POLL_WAIT_MS}");
        if let Some(position) = consumer.position() {
            line += &format!("&since={position}");
        }

        let response = consumer.poll(line).await.filter(|response| response.is_ok());
        if let Some(body) = response.as_ref().map(|response| &response.body) {
            if body["snapshot"].is_object() {
                apply_snapshot(&consumer, &body["snapshot"]);
            }
            for change in elements(&body["changes"]) {
                apply_change(&consumer, change);
            }
            advance_without_changes(&consumer, number(&body["zxid"]));
        }

        consumer.mark_disconnected();
        let has_missed = |index: &usize| consumer.client.checkers().has_missed_changes(*index);
        let is_lagging = response.is_some() && consumer.mirrors.iter().any(has_missed);
        lagging_polls = if is_lagging { lagging_polls + 1 } else { 0 };

        if lagging_polls > LAGGING_POLLS_MAX {
            consumer.forget_position();
        } else if response.is_none() || !is_lagging && consumer.client.chance(50) {
            consumer.client.pause().await;
        }
    }
}

fn apply_snapshot(consumer: &Consumer, snapshot: &Value) {
    for index in 0..consumer.mirrors.len() {
        let watch = &snapshot["watches"][index];
        let mut mirror = consumer.mirror(index);
        mirror.view.clear();

        if matches!(mirror.scope, Scope::Znodes(Children | ChildrenData, _))
            && watch["exists"] == true
        {
            mirror.view.insert(string(&watch["path"]).to_owned(), Item::default());
        }
        for znode in elements(&watch["znodes"]) {
            let item = to_item(&mirror.scope, znode);
            mirror.view.insert(string(&znode["path"]).to_owned(), item);
        }

        drop(mirror);
        consumer.advance(index, number(&snapshot["zxid"]));
    }
}

fn advance_without_changes(consumer: &Consumer, zxid: u64) {
    for index in 0..consumer.mirrors.len() {
        consumer.client.checkers().check_no_gap(consumer.mirrors[index], zxid);
        consumer.advance(index, zxid);
    }
}

/// Applies the changes of one transaction, each of which must follow from the view before it.
fn apply_change(consumer: &Consumer, transaction: &Value) {
    let (zxid, position) = (number(&transaction["zxid"]), consumer.position());
    consumer
        .client
        .expect(Some(zxid) > position, || format!("a change at zxid {zxid} follows {position:?}"));
    for index in &consumer.mirrors {
        consumer.client.checkers().check_no_gap(*index, zxid);
    }

    for change in elements(&transaction["changes"]) {
        let path = string(&change["path"]);
        let is_watched = |index: &usize| match &consumer.mirror(*index).scope {
            Scope::Znodes(_, root) => Path::new(path).starts_with(root),
            _ => true,
        };
        let mut mirror = consumer.mirror((0..consumer.mirrors.len()).find(is_watched).unwrap_or(0));
        if matches!(mirror.scope, Scope::Providers(service) if path == Layout::Native.list(service))
        {
            continue;
        }

        let previous = if change["kind"] == "deleted" {
            mirror.view.remove(path)
        } else {
            let item = to_item(&mirror.scope, change);
            mirror.view.insert(path.to_owned(), item)
        };
        let follows = previous.is_none() == (change["kind"] == "created")
            || change["kind"] == "deleted"
                && mirror.is_withheld(&consumer.client.states, path, zxid);
        drop(mirror);

        consumer.client.expect(follows, || {
            format!("{change} at zxid {zxid} does not follow from {previous:?}")
        });
    }

    for index in 0..consumer.mirrors.len() {
        consumer.advance(index, zxid);
    }
}

/// Converts a znode in a snapshot or a change.
fn to_item(scope: &Scope, znode: &Value) -> Item {
    let (path, created) = (string(&znode["path"]), number(&znode["stat"]["czxid"]));
    let has_data = match scope {
        Scope::Znodes(Children | ChildrenData, folder) if path == folder => return Item::default(),
        Scope::Znodes(Children, _) => false,
        // The data of other layouts is converted with the node's latest overrides.
        Scope::Providers(service) => path.starts_with(&Layout::Native.list(service)),
        _ => true,
    };

    if !has_data {
        return Item { created, ..Item::default() };
    }
    let modified = number(&znode["stat"]["mzxid"]);
    Item { created, modified, text: string(&znode["data"]).to_owned() }
}
