//! The consumers of services: with a stream of deltas, as roost's libraries, with a stream of
//! complete lists, or by polling for deltas.

use rand::Rng;
use roost_core::registry::entry_checksum;
use serde_json::{Value, json};

use super::{Consumer, elements, number, string, znodes};
use crate::generator::checkers::{Filter, Item, Scope, UNPARSABLE, describe_instance};
use crate::generator::clients::Client;
use crate::generator::clients::http::Request;
use crate::generator::instances::{SERVICES, SERVICES_WEIGHTED};
use crate::generator::moments::Moment;

/// The longest time that a consumer with receipts needs to put a change into effect.
const RELOAD_MS_MAX: u64 = 400;

/// How a consumer follows a service.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Style {
    Deltas,
    Lists,
    Polls,
    Znodes,
}

impl Style {
    /// The styles, each as often as it is meant to be chosen.
    pub(crate) const WEIGHTED: [Style; 10] = {
        use Style::{Deltas, Lists, Polls, Znodes};
        [Deltas, Deltas, Deltas, Deltas, Deltas, Lists, Lists, Lists, Polls, Znodes]
    };
}

pub(crate) async fn run(mut client: Client) {
    let service = client.one_of(&SERVICES_WEIGHTED);
    let filters = [
        Filter::None,
        Filter::Zone("a"),
        Filter::Zone("a"),
        Filter::Group("blue"),
        Filter::Layout("roost"),
        Filter::Healthy,
    ];

    let other_style =
        if client.chance(35) { Style::Polls } else { client.one_of(&Style::WEIGHTED) };
    match if client.chance(60) { client.plan.usual_style } else { other_style } {
        Style::Deltas => {
            // Nothing ever registers for the last service.
            let services = [&[service][..], &SERVICES, &["pay", "web", "mail"]];
            let services = client.one_of(&services);
            follow_deltas(client, services).await;
        }
        Style::Lists => {
            let filter = client.one_of(&filters);
            follow_lists(client, service, filter).await;
        }
        Style::Polls => {
            let filter = client.one_of(&filters[..filters.len() - 1]);
            poll_deltas(client, service, filter).await;
        }
        Style::Znodes => znodes::follow_providers(client, service).await,
    }
}

async fn follow_deltas(client: Client, services: &[&'static str]) {
    let scopes = Vec::from_iter(services.iter().map(|name| Scope::Service(name, Filter::None)));
    let mut consumer = Consumer::new(client, &scopes);

    let sends_receipts = !consumer.is_slow && consumer.client.chance(50);
    let receipt_id = sends_receipts.then(|| consumer.client.random.random::<u32>());
    for index in 0..services.len() {
        consumer.mirror(index).receipt = sends_receipts.then_some(0);
    }

    loop {
        read_deltas(&mut consumer, services, receipt_id).await;
        consumer.leave().await;
    }
}

/// Returns the request that resumes each of `services` at its position.
fn resume_request(consumer: &mut Consumer, services: &[&str]) -> Request {
    let positions =
        Vec::from_iter((0..services.len()).map(|index| consumer.mirror(index).position));
    let common = positions[0].filter(|_| positions.iter().all(|other| *other == positions[0]));
    let last_event_id = common.filter(|_| consumer.client.chance(50));

    let watched = services.iter().zip(positions).map(
        |(name, since)| json!({ "name": name, "since": since.filter(|_| last_event_id.is_none()) }),
    );
    let request = Request::new("POST /v1/watch", json!({ "services": Vec::from_iter(watched) }));
    last_event_id.into_iter().fold(request, |request, id| request.header("Last-Event-ID", id))
}

async fn read_deltas(
    consumer: &mut Consumer,
    services: &[&str],
    receipt_id: Option<u32>,
) -> Option<()> {
    let mut request = resume_request(consumer, services);
    if let Some(id) = receipt_id {
        request = request.header("Roost-Receipt", id);
    }
    let mut stream = consumer.open(request, Moment::ServiceResume).await?;

    loop {
        let event = consumer.next_event(&mut stream).await?;
        let index = services.iter().position(|name| event.data["service"] == *name);
        match (event.name.as_str(), index) {
            ("snapshot" | "delta", Some(index)) => apply_delta(consumer, index, &event.data),
            ("error", Some(index)) => {
                let refused = [consumer.mirrors[index]];
                consumer.client.checkers().refuse_mirrors(&refused, stream.opened);
                consumer.mirror(index).position = None;
            }
            _ => {}
        }

        // An ID speaks for all services, except those that have had an error.
        let Some(zxid) = event.id else { continue };
        for index in 0..services.len() {
            let (position, is_refused) = {
                let mirror = consumer.mirror(index);
                (mirror.position, mirror.is_refused)
            };
            if position != Some(zxid) && position.is_some() || position.is_some() == is_refused {
                consumer.advance(index, zxid);
            }
        }

        if let Some(id) = receipt_id.filter(|_| event.name != "progress") {
            send_receipt(consumer, id, zxid).await;
        }
    }
}

async fn send_receipt(consumer: &mut Consumer, id: u32, zxid: u64) {
    let reload_ms = consumer.client.random.random_range(0..=RELOAD_MS_MAX);
    consumer.client.handle.sleep_ms(reload_ms).await;
    for index in 0..consumer.mirrors.len() {
        consumer.mirror(index).receipt = Some(zxid);
    }

    let receipt = Request::new("POST /v1/receipts", json!({ "id": id, "zxid": zxid }));
    consumer.client.exchange(&[receipt], RELOAD_MS_MAX).await;
}

pub(crate) async fn follow_lists(client: Client, service: &'static str, filter: Filter) {
    let mut consumer = Consumer::new(client, &[Scope::Service(service, filter)]);
    let line = format!("GET /v1/services/{service}?{}watch=true", to_query(filter));
    loop {
        read_lists(&mut consumer, &line).await;
        consumer.leave().await;
    }
}

async fn read_lists(consumer: &mut Consumer, line: &str) -> Option<()> {
    let mut request = Request::new(line, "");
    if let Some(position) = consumer.position() {
        request = request.header("Last-Event-ID", position);
    }
    let mut stream = consumer.open(request, Moment::ListResume).await?;

    loop {
        let event = consumer.next_event(&mut stream).await?;
        match event.name.as_str() {
            "message" => update_view(consumer, 0, &event.data, true),
            "error" => consumer.refuse_all(stream.opened),
            _ => {}
        }
        if let Some(zxid) = event.id {
            consumer.advance(0, zxid);
        }
    }
}

async fn poll_deltas(client: Client, service: &'static str, filter: Filter) {
    let mut consumer = Consumer::new(client, &[Scope::Service(service, filter)]);
    loop {
        let since = consumer.position().unwrap_or(0);
        let line = format!("GET /v1/services/{service}?{}since={since}", to_query(filter));

        if let Some(response) = consumer.poll(line).await {
            match response.status {
                200 => apply_delta(&consumer, 0, &response.body),
                304 => consumer.advance(0, response.zxid),
                404 => {
                    consumer.mirror(0).view.clear();
                    consumer.advance(0, response.zxid);
                }
                _ => {}
            }
        }
        consumer.mark_disconnected();
        consumer.client.pause().await;
    }
}

fn to_query(filter: Filter) -> String {
    match filter {
        Filter::None => String::new(),
        Filter::Zone(zone) => format!("label=zone={zone}&"),
        Filter::Group(group) => format!("group={group}&"),
        Filter::Layout(layout) => format!("layout={layout}&"),
        Filter::Healthy => "healthy_only=true&".to_owned(),
    }
}

fn apply_delta(consumer: &Consumer, index: usize, delta: &Value) {
    for path in elements(&delta["remove"]) {
        let mirror = consumer.mirrors[index];
        consumer.client.checkers().check_removal(mirror, string(path), number(&delta["to"]));
    }
    update_view(consumer, index, delta, delta["full"] == true);
    consumer.advance(index, number(&delta["to"]));

    // A library that finds another checksum fetches the whole list again.
    let mirror = consumer.mirror(index);
    let is_filtered = !matches!(mirror.scope, Scope::Service(_, Filter::None));
    let sum = mirror.view.iter().fold(0_u64, |sum, (path, item)| {
        let id = path.rsplit('/').next().expect("a path has a name");
        sum.wrapping_add(entry_checksum(id, item.created, item.modified))
    });
    drop(mirror);
    consumer.client.expect(is_filtered || delta["sign"] == format!("{sum:016x}"), || {
        format!("the checksum after {delta} is {sum:016x}")
    });
}

/// Applies a delta or a complete list.
fn update_view(consumer: &Consumer, index: usize, body: &Value, is_complete: bool) {
    let mut mirror = consumer.mirror(index);
    let previous = mirror.view.clone();
    if is_complete {
        mirror.view.clear();
    }
    for path in elements(&body["remove"]) {
        mirror.view.remove(string(path));
    }

    for entry in ["upsert", "providers", "unparsable"].iter().flat_map(|name| elements(&body[name]))
    {
        let text = match entry["weight"].as_u64() {
            Some(weight) => {
                let (status, health) = (string(&entry["status"]), string(&entry["health"]));
                describe_instance(status, weight, health, string(&entry["metadata"]["zone"]))
            }
            None => UNPARSABLE.to_owned(),
        };
        let (created, modified) = (number(&entry["incarnation"]), number(&entry["modified"]));
        mirror.view.insert(string(&entry["path"]).to_owned(), Item { created, modified, text });
    }

    let has_entered = |(path, item): (&String, &Item)| {
        !previous.contains_key(path) && Some(item.created) <= mirror.position
    };
    let is_filtered = !matches!(mirror.scope, Scope::Service(_, Filter::None));
    let has_filter_change = is_filtered && mirror.view.iter().any(has_entered);
    drop(mirror);
    if has_filter_change {
        consumer.client.checkers().record(Moment::FilterChange);
    }
}
