//! The HTTP clients that need no session.

use rand::Rng;
use serde_json::json;

use super::http::{Connection, Request, Response, data_and_version};
use super::{Client, REGISTERS, Write};
use crate::generator::moments::Moment;

/// Only one value of this size fits into a log entry.
const LARGE_VALUE_BYTES: usize = 100_000;
/// Longer than a node's own timeout for a request.
const ENDLESS_PATIENCE_MS: u64 = 35_000;

pub(super) async fn write_and_read(mut client: Client) {
    loop {
        let path = client.one_of(&REGISTERS);
        match client.random.random_range(0..100) {
            0..30 => overwrite(&mut client, path).await,
            30..40 => compare_and_swap(&mut client, path).await,
            40..50 => write_pair(&mut client).await,
            50..55 => recreate(&mut client, REGISTERS[2]).await,
            55..58 => {
                let ttl_ms = client.random.random_range(300..3_000);
                create_with_ttl(&mut client, ttl_ms).await;
            }
            58..70 => drop(read_behind_write(&mut client).await),
            _ => drop(read(&mut client, path).await),
        }
        client.pause().await;
    }
}

/// Sends the write that `build` makes from a new label.
async fn write(
    client: &mut Client,
    path: &str,
    build: impl FnOnce(&str) -> Request,
) -> Option<Response> {
    let label = client.begin_write(Write::default());
    let request = build(&label);
    client.write_all(path, vec![(label, request)], client.manners.patience_ms).await
}

fn put(path: &str, data: &str) -> Request {
    Request::new(format!("PUT /v1/znodes{path}"), data)
}

/// Reads a znode, and returns its version.
async fn read(client: &mut Client, path: &str) -> Option<i32> {
    let level = client.one_of(&["linearizable", "linearizable", "sequential", "stale"]);
    read_at_level(client, path, level).await
}

async fn read_at_level(client: &mut Client, path: &str, level: &str) -> Option<i32> {
    let sent_us = client.now_us();
    if level != "stale" && client.is_node_lagging() {
        client.checkers().record(Moment::ReadAtLaggingNode);
    }

    let mut line = format!("GET /v1/znodes{path}?consistency={level}");
    if level == "sequential" {
        line += &format!("&min_zxid={}", client.last_zxid);
    }

    let response = client.request(Request::new(line, ""), client.manners.patience_ms).await?;
    let znode = data_and_version(&response.body)?;
    if level != "stale" {
        client.record_zxid(sent_us, response.zxid, level == "linearizable");
    }
    client.checkers().history.record_read(response.zxid, vec![(path.into(), Some(znode.clone()))]);
    Some(znode.1)
}

/// Writes at one node, and reads at another as soon as the write is acknowledged. An earlier read
/// has started a ReadIndex round there, whose result may be older than the write.
async fn read_behind_write(client: &mut Client) -> Option<()> {
    let (path, writer) = (REGISTERS[0], client.node);
    let nodes = client.handle.nodes();
    let reader = client.one_of(&nodes);
    let reader = client.plan.distant_node().filter(|_| client.chance(75)).unwrap_or(reader);

    client.move_to(reader);
    let mut earlier = client.send_aside(&Request::new(format!("GET /v1/znodes{path}"), "")).await;
    let head_start_ms = client.random.random_range(0..=2 * client.plan.distance_ms);
    client.handle.sleep_ms(head_start_ms).await;

    client.move_to(writer);
    write(client, path, |label| put(path, label)).await?;

    client.move_to(reader);
    let level = client.one_of(&["linearizable", "linearizable", "linearizable", "sequential"]);
    if level == "linearizable" && client.is_node_lagging() && earlier.is_silent() {
        client.checkers().record(Moment::ReadDuringRound);
    }
    read_at_level(client, path, level).await?;
    client.move_to(writer);
    Some(())
}

async fn overwrite(client: &mut Client, path: &str) {
    let mut writes = Vec::new();
    for _ in 0..client.manners.pipeline_length {
        let label = client.begin_write(Write::default());
        writes.push((label.clone(), put(path, &label)));
    }
    client.write_all(path, writes, client.manners.patience_ms).await;
}

pub(super) async fn overwrite_within(client: &mut Client, patience_ms: u64) {
    client.manners.patience_ms = patience_ms;
    write(client, REGISTERS[0], |label| put(REGISTERS[0], label)).await;
}

async fn compare_and_swap(client: &mut Client, path: &str) {
    let Some(version) = read(client, path).await else { return };
    client.pause().await;

    let swap = |label: &str| put(path, label).header("If-Match", version);
    if let Some(response) = write(client, path, swap).await {
        client.expect(response.body["stat"]["version"] == version + 1, || {
            format!("a swap of version {version} has succeeded with {}", response.body)
        });
    }
}

/// Writes two znodes atomically. The check between them often fails.
async fn write_pair(client: &mut Client) {
    let checked = client.one_of(&[REGISTERS[0], REGISTERS[2], "/missing"]);
    let multi = |label: &str| {
        let ops = json!([
            { "op": "set", "path": "/m/a", "data": label },
            { "op": "check", "path": checked },
            { "op": "set", "path": "/m/b", "data": label },
        ]);
        Request::new("POST /v1/multi", json!({ "ops": ops }))
    };
    write(client, "/m/a", multi).await;
}

async fn delete(client: &mut Client, path: &str) {
    let request = Request::new(format!("DELETE /v1/znodes{path}"), "");
    client.request(request, client.manners.patience_ms).await;
}

async fn recreate(client: &mut Client, path: &str) {
    delete(client, path).await;
    client.pause().await;
    write(client, path, |label| Request::new(format!("POST /v1/znodes{path}"), label)).await;
}

pub(super) async fn create_with_ttl(client: &mut Client, ttl_ms: u64) {
    let until_us = client.now_us() + ttl_ms * 1_000;
    let path = format!("/t/{}-{}", client.name, client.labels);

    let line = format!("POST /v1/znodes{path}?mode=ttl&ttl_ms={ttl_ms}");
    if let Some(response) = write(client, &path, |label| Request::new(line, label)).await {
        client.checkers().history.track_znode(path, response.zxid, Err(until_us));
    }
}

pub(super) async fn upload(mut client: Client) {
    // An uploader that left early would fill the queue without bound, and starve the others.
    client.manners.patience_ms = ENDLESS_PATIENCE_MS;
    client.manners.hang_up_percent = 0;

    let padding = " ".repeat(LARGE_VALUE_BYTES);
    let mut next_us = client.now_us();
    loop {
        // It keeps to its schedule, so a slow cluster gets no less load.
        next_us += client.random.random_range(0..6_000_000);
        client.handle.sleep_ms(next_us.saturating_sub(client.now_us()) / 1_000).await;
        write(&mut client, "/large", |label| put("/large", &format!("{label}{padding}"))).await;
    }
}

/// Sends `request`, and enough other writes to evict its result. Then moves to a node that has
/// applied none of them, so that only the tree can recognize the copy that follows.
async fn race_eviction(client: &mut Client, request: &Request) -> Vec<Connection> {
    client.checkers().record(Moment::CopyRace);
    let mut connections = vec![client.send_aside(request).await];
    for index in 0..=client.plan.stored_results {
        let key = format!("{}-{}-{index}", client.name, client.labels);
        connections.push(client.send_aside(&put("/q", "").header("Idempotency-Key", key)).await);
    }

    client.wait_steps(2).await;
    client.move_on();
    connections
}

pub(super) async fn retry(mut client: Client) {
    // The copies that a proxy is holding back, each with the time of its arrival.
    let mut delayed: Vec<(u64, Request)> = Vec::new();
    let mut last_path = String::new();

    loop {
        let sent_us = client.now_us();
        let label = client.begin_write(Write::default());
        let request = Request::new("POST /v1/znodes/q/job-?sequential=true", &label)
            .header("Idempotency-Key", &label)
            .header("Roost-Sent-After", client.last_zxid);
        if client.chance(30) {
            delayed
                .push((sent_us + (250_000 << client.random.random_range(0..9)), request.clone()));
        }

        let races = client.plan.stored_results == 2 && client.chance(30);
        let _racing = if races { race_eviction(&mut client, &request).await } else { Vec::new() };

        let response = loop {
            if let Some(response) =
                client.request(request.clone(), client.manners.patience_ms).await
            {
                break response;
            }
        };

        if let Some(path) = response.body["path"].as_str() {
            client.record_zxid(sent_us, response.zxid, true);
            client.checkers().history.record_write(response.zxid, path, label.as_bytes());
            client.expect(*path > *last_path, || format!("{path} was created after {last_path}"));
            last_path = path.to_owned();
            delete(&mut client, path).await;
        } else {
            client.checkers().count("forgotten key");
            client.last_zxid = client.last_zxid.max(response.zxid);
        }

        while let Some(index) = delayed.iter().position(|(due_us, _)| *due_us <= sent_us) {
            client.checkers().record(Moment::DelayedCopy);
            client.request(delayed.swap_remove(index).1, client.manners.patience_ms).await;
        }
        client.pause().await;
    }
}
