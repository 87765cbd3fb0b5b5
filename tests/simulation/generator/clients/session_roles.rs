//! The HTTP clients that hold sessions: providers, contenders for a lock, and gateways.

use std::collections::VecDeque;

use rand::Rng;
use serde_json::json;

use super::http::{Request, Response};
use super::session::Session;
use super::{Client, Write};
use crate::generator::checkers::{LOCK, lock_holder};
use crate::generator::moments::Moment;

pub(super) async fn open_session(client: &mut Client) -> Session {
    loop {
        client.pause().await;
        let timeout_ms = client.choose_timeout_ms();
        if let Some(session) = Session::open(client, timeout_ms).await {
            return session;
        }
    }
}

pub(super) async fn provide(mut client: Client) {
    let mut port = 8_000;
    let mut drained_port = None;
    loop {
        let mut session = open_session(&mut client).await;

        // A successor takes the same address, unless a request for that may still be on its way.
        if serve(&mut client, &mut session, port, &mut drained_port).await.is_none() {
            port += 1;
        }
        if client.chance(50) {
            session.close(&mut client).await;
        } else {
            session.die(&mut client).await;
            port += 1;
        }
    }
}

/// Registers an instance, keeps it for a while, and may drain it.
async fn serve(
    client: &mut Client,
    session: &mut Session,
    port: u16,
    drained_port: &mut Option<u16>,
) -> Option<()> {
    session.create_ephemeral(client).await?;
    let instance = json!({ "host": client.address.ip(), "port": port });
    let register = Request::new("POST /v1/services/web/providers", instance);
    let registered = session.request(client, register).await?;
    let id = registered.body["id"].as_str()?;
    if drained_port.take() == Some(port) {
        client.checkers().record(Moment::SuccessorOfDrained);
    }
    expect_status(client, session, id, "up").await;

    for _ in 0..client.one_of(&[0, 2, 10, 40]) {
        session.keep_alive(client).await?;
    }
    if client.chance(50) {
        let options = json!({ "wait": "none", "deadline_ms": 600_000 });
        let drain = Request::new(format!("POST /v1/services/web/providers/{id}/drain"), options);
        session.request(client, drain).await.filter(Response::is_ok)?;
        client.checkers().count("drain");
        *drained_port = Some(port);

        session.keep_alive(client).await?;
        expect_status(client, session, id, "draining").await;
    }
    Some(())
}

async fn expect_status(client: &mut Client, session: &mut Session, id: &str, expected: &str) {
    let lookup = Request::new("GET /v1/services/web", "");
    let Some(response) = session.request(client, lookup).await else { return };

    let instances = response.body["providers"].as_array().into_iter().flatten();
    for instance in instances.filter(|instance| instance["id"] == id) {
        client.checkers().count("compared status");
        client.expect(instance["status"] == expected, || format!("not {expected}: {instance}"));
    }
}

pub(super) async fn contend(mut client: Client) {
    loop {
        let mut session = open_session(&mut client).await;
        let Some(token) = acquire(&mut client, &mut session).await else { continue };

        for _ in 0..client.random.random_range(1..4) {
            write_fenced(&mut client, token, session.patience_ms()).await;
            session.keep_alive(&mut client).await;
        }

        if client.chance(35) {
            // The node still sees the holder when the write arrives.
            client.checkers().record(Moment::FenceRace);
            let close = session.begin_close(&client);
            let _closing = client.send_aside(&close).await;
            client.wait_steps(2).await;
            write_fenced(&mut client, token, session.patience_ms()).await;
            session.close(&mut client).await;
        } else if client.chance(55) {
            session.close(&mut client).await;
        } else {
            let hang_ms = client.random.random_range(0..2 * session.timeout_ms);
            session.die(&mut client).await;
            client.handle.sleep_ms(hang_ms).await;
        }

        // A thread of the former holder has not noticed anything.
        client.pause().await;
        let patience_ms = client.manners.patience_ms;
        write_fenced(&mut client, token, patience_ms).await;
    }
}

/// Waits for the lock, and returns its fencing token, or `None` if the session has ended.
async fn acquire(client: &mut Client, session: &mut Session) -> Option<u64> {
    loop {
        let request = Request::new(format!("POST /v1/locks{LOCK}?wait_ms=200&keep_place=true"), "");
        if let Some(response) = session.request(client, request).await.filter(Response::is_ok) {
            let token = response.body["token"].as_u64().expect("a grant has a token");
            client.checkers().count("grant of the lock");
            let holder = lock_holder(&client.states.at(response.zxid));
            client.expect(holder == Some(token), || format!("{token} gets the lock of {holder:?}"));
            return Some(token);
        }
        session.keep_alive(client).await?;
    }
}

async fn write_fenced(client: &mut Client, token: u64, patience_ms: u64) {
    if lock_holder(&client.states.latest()) != Some(token) {
        client.checkers().record(Moment::WriteWithLostLock);
    }

    let label = client.begin_write(Write { fence: Some(token), ..Write::default() });
    let request = Request::new(format!("PUT /v1/znodes/fenced?fence={token}:{LOCK}"), &label);
    client.write_all("/fenced", vec![(label, request)], patience_ms).await;
}

pub(super) async fn renew_many(mut client: Client) {
    // Its rounds are too long to promise it anything during a fault.
    client.manners.backoff_ms_max = 1_000;

    // A healthy cluster serves a round in half a timeout. That must also hold if every heartbeat
    // is late and needs the leader, or the rounds would never catch up after a fault. It then takes
    // up to two round trips, because it waits for the node's report that is already on its way.
    let heartbeat_ms = 6 * client.plan.step_ms.max(5) + 4 * client.plan.distance_ms;
    let timeout_ms = client.choose_timeout_ms();
    let count = timeout_ms / (2 * heartbeat_ms);

    let mut sessions: VecDeque<Session> = VecDeque::new();
    loop {
        for _ in 0..sessions.len() {
            let mut session = sessions.pop_front().expect("there is a session");
            if session.renew(&mut client).await.is_some() {
                sessions.push_back(session);
            }
        }

        // New sessions are opened in the pause between two rounds.
        let next_round_us = client.now_us() + timeout_ms * 1_000 / 4;
        while client.now_us() < next_round_us && (sessions.len() as u64) < count {
            sessions.extend(Session::open(&mut client, timeout_ms).await);
        }
        client.handle.sleep_ms(next_round_us.saturating_sub(client.now_us()) / 1_000).await;
    }
}
