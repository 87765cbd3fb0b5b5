//! A client that registers, changes and removes instances in several services and layouts.

use roost::probe::ProbeOutcome;
use roost::types::FEATURE_LEVEL_MAX;
use serde_json::{Value, json};

use super::Client;
use super::http::Request;
use super::session::Session;
use super::session_roles::open_session;
use crate::generator::instances::{Instance, Layout};

pub(super) async fn run(mut client: Client) {
    let mut instances = client.plan.instances.clone();
    instances.retain(|instance| instance.address.ip() == client.address.ip());

    loop {
        let mut session = open_session(&mut client).await;
        publish(&mut client, &mut session, &instances).await;

        if client.chance(50) {
            session.close(&mut client).await;
        } else {
            for instance in &instances {
                client.ports.set(instance.address, ProbeOutcome::Refuses);
            }
            session.die(&mut client).await;
        }
    }
}

/// Makes bursts of changes between its heartbeats. Returns `None` if the session has ended.
async fn publish(client: &mut Client, session: &mut Session, instances: &[Instance]) -> Option<()> {
    session.create_ephemeral(client).await?;
    for instance in instances {
        client.ports.set(instance.address, ProbeOutcome::Answers);
    }

    // A longer run has longer pauses, and about as many bursts.
    let burst_percent = (100_000 / client.manners.pause_ms_max).clamp(25, 100) as u32;
    for _ in 0..client.one_of(&[5, 20, 60]) {
        let burst = if client.chance(burst_percent) { client.one_of(&[1, 2, 4, 6]) } else { 0 };
        for _ in 0..burst {
            let request = choose_change(client, instances);
            if session.request(client, request).await.is_none() {
                break;
            }
        }

        if let Some(instance) = client.plan.private_instance {
            for _ in 0..client.one_of(&[0, 1, 2]) {
                let request = toggle_private_list(client, &instance);
                session.request(client, request).await;
            }
        }

        let port = client.one_of(instances).address;
        let outcome = if client.chance(30) { ProbeOutcome::Silent } else { ProbeOutcome::Answers };
        client.ports.set(port, outcome);
        session.keep_alive(client).await?;
    }
    Some(())
}

fn choose_change(client: &mut Client, instances: &[Instance]) -> Request {
    let instance = client.one_of(instances);
    let list = instance.list();
    let entries = client.states.latest().get(&list).map(|list| list.num_children());

    match entries {
        // Registering creates the list as roost's own. Otherwise, its entries decide whether the
        // service has the Curator view.
        None if instance.layout == Layout::Native && client.chance(60) => {
            let Instance { service, address, .. } = instance;
            let body = json!({ "id": address, "host": address.ip(), "port": address.port() });
            Request::new(format!("POST /v1/services/{service}/providers"), body)
        }
        None => Request::new(format!("POST /v1/znodes{list}?parents=true"), ""),
        Some(0) if client.chance(15) => Request::new(format!("DELETE /v1/znodes{list}"), ""),
        Some(_) => {
            let mut ops = choose_ops(client, &instance);
            let other = client.one_of(instances);
            if other.address != instance.address && client.chance(25) {
                ops.extend(choose_ops(client, &other));
            }
            Request::new("POST /v1/multi", json!({ "ops": ops }))
        }
    }
}

/// Creates the list of `instance` with an access control list, or deletes it. No znode then shows
/// any longer that the users who could read it differ from the others.
fn toggle_private_list(client: &mut Client, instance: &Instance) -> Request {
    let (list, path) = (instance.list(), instance.path());
    let exists = |client: &Client, path: &str| client.states.latest().get(path).is_some();

    let (folder, _) = list.rsplit_once('/').expect("a list has a parent");
    if !exists(client, folder) {
        return Request::new(format!("POST /v1/znodes{folder}?parents=true"), "");
    }

    let ops = if exists(client, &list) {
        json!([{ "op": "delete", "path": path }, { "op": "delete", "path": list }])
    } else {
        json!([
            { "op": "create", "path": list, "acl": client.choose_acl() },
            { "op": "create", "path": path, "data": instance.data(100, "a", "blue") },
        ])
    };
    Request::new("POST /v1/multi", json!({ "ops": ops }))
}

/// Returns the ops that create, update, replace or delete `instance`.
fn choose_ops(client: &mut Client, instance: &Instance) -> Vec<Value> {
    let path = instance.path();
    let (zone, group) = (client.one_of(&["a", "b"]), client.one_of(&["blue", "green"]));
    let data = instance.data(client.one_of(&[1, 10, 50, 100]), zone, group);

    // At earlier levels, a native list with nothing but invalid entries has no Curator view.
    let has_stable_view = client.plan.level == FEATURE_LEVEL_MAX;
    let is_invalid = match instance.layout {
        Layout::Native => has_stable_view && client.chance(20),
        _ => client.chance(8),
    };
    let data = if is_invalid { "{}".to_owned() } else { data };

    let delete = json!({ "op": "delete", "path": path });
    let mut create = json!({ "op": "create", "path": path, "data": data, "mode": "ephemeral" });
    if matches!(instance.layout, Layout::Curator | Layout::Textbook) && client.chance(40) {
        create["mode"] = "persistent".into();
    }
    if client.plan.has_acls && client.chance(20) {
        create["acl"] = client.choose_acl();
    }

    if client.states.latest().get(&path).is_none() {
        return vec![create];
    }
    match client.one_of(&[0, 0, 0, 1, 1, 2]) {
        0 => vec![json!({ "op": "set", "path": path, "data": data })],
        1 => vec![delete],
        _ => vec![delete, create],
    }
}
