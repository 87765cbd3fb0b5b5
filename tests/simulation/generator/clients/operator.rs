//! A client that drains and overrides the publishers' instances, and changes policies and
//! permissions.

use rand::Rng;
use roost::types::ZnodePath;
use roost_cluster::node::find_drain;
use serde_json::{Value, json};

use super::http::{Request, Response};
use super::{Client, REGISTERS};
use crate::generator::instances::{Instance, SERVICES};
use crate::generator::moments::Moment;
use crate::generator::users::{TRUSTED_NETWORK, User};

/// Stays below the time in which a calm cluster has to respond.
const DRAIN_WAIT_MS: u64 = 1_000;
const PATIENCE_MS: u64 = 4_000;

pub(super) async fn run(mut client: Client) {
    let plan = client.plan.clone();
    if let Some(waves) = plan.waves {
        set_waves(&mut client, waves).await;
    }

    loop {
        client.pause().await;
        let instance = client.one_of(&plan.instances);
        match (client.random.random_range(0..100), plan.waves) {
            (0..10, _) if plan.is_about_curator => set_probe(&mut client).await,
            (10..30, _) if plan.is_about_curator => set_override(&mut client, &instance).await,
            (0..45, _) => drop(drain(&mut client).await),
            (45..60, _) => set_override(&mut client, &instance).await,
            (60..68, _) => set_layout(&mut client).await,
            (68..74, _) => set_probe(&mut client).await,
            (74..80, Some(waves)) => set_waves(&mut client, waves).await,
            _ => {}
        }

        if plan.has_acls && client.chance(50) {
            set_acl(&mut client, &instance).await;
        }
        if plan.has_logins && client.chance(60) {
            set_grant(&mut client, &instance).await;
        }
    }
}

/// Drains one of the registered instances.
async fn drain(client: &mut Client) -> Option<()> {
    let mut paths = Vec::from_iter(client.plan.instances.iter().map(Instance::path));
    paths.retain(|path| client.states.latest().get(path).is_some() && !is_draining(client, path));
    let path = (!paths.is_empty()).then(|| client.one_of(&paths))?;
    let deadline_ms = client.one_of(&[2_000, 6_000]);
    drain_instance(client, path, deadline_ms).await
}

/// Drains the instance at `path`, and tells the checkers once that is confirmed.
pub(super) async fn drain_instance(
    client: &mut Client,
    path: String,
    deadline_ms: u64,
) -> Option<()> {
    let query = format!("instance={}", escape(&path));

    // Not every layout can express a drain at every feature level.
    let sent_us = client.now_us();
    let options = json!({
        "instance": path,
        "wait": client.one_of(&["all_subscribers", "none"]),
        "wait_ms": DRAIN_WAIT_MS,
        "deadline_ms": deadline_ms,
    });
    let mut request = Request::new("POST /v1/drain", options).may_be_invalid();

    for _ in 0..3 {
        let report = client.request(request, PATIENCE_MS).await.filter(Response::is_ok)?.body;
        client.log(&format!("has the report {report}"));

        // A drain that is over waits for nobody, but confirms nothing.
        if !is_draining(client, &path) {
            return None;
        }

        let zxid = report["zxid"].as_u64().expect("a drain has a zxid");
        if report["lagging"] != 0 {
            client.checkers().record(Moment::DrainWaits);
        } else if report["unknown"].as_array().is_none_or(Vec::is_empty) {
            client.checkers().confirm_drain(zxid, sent_us, client.now_us());
            break;
        } else {
            client.checkers().record_silent_node(zxid, sent_us, client.now_us());
        }
        request = Request::new(format!("GET /v1/drain?{query}&wait_ms={DRAIN_WAIT_MS}"), "");
    }

    if client.chance(30) {
        client.request(Request::new(format!("DELETE /v1/drains?{query}"), ""), PATIENCE_MS).await;
    }
    Some(())
}

fn is_draining(client: &Client, path: &str) -> bool {
    let path = ZnodePath::parse(path).expect("the path is valid");
    find_drain(&client.states.latest(), &path).is_some()
}

/// Escapes a path for a URL. The name of a Dubbo provider is escaped already.
fn escape(path: &str) -> String {
    path.replace('%', "%25")
}

/// Sets the policy or grant at `url`, or removes it with a chance of `removal_percent`.
async fn set_or_remove(client: &mut Client, url: &str, mut body: Value, removal_percent: u32) {
    body["reason"] = "simulation".into();
    let request = match client.chance(removal_percent) {
        true => Request::new(format!("DELETE {url}?reason=simulation"), ""),
        false => Request::new(format!("PUT {url}"), body),
    };
    client.request(request, PATIENCE_MS).await;
}

async fn set_override(client: &mut Client, instance: &Instance) {
    let mut policy = client.one_of(&[
        json!({ "weight": 7 }),
        json!({ "status": "out_of_service" }),
        json!({ "labels": { "zone": "a" } }),
    ]);
    policy["pattern"] = format!("{}/*", instance.list()).into();
    policy["ip"] = instance.address.ip().to_string().into();

    let url = format!("/v1/policies/overrides/{}", client.one_of(&["first", "second"]));
    set_or_remove(client, &url, policy, 35).await;
}

async fn set_layout(client: &mut Client) {
    let policy = json!({ "pattern": "/pools/{service}/{id}", "read": "json" });
    set_or_remove(client, "/v1/policies/layout/pools", policy, 30).await;
}

async fn set_probe(client: &mut Client) {
    let policy = json!({
        "pattern": "/services/**", "probe": "tcp", "on": "continuous",
        "networks": [TRUSTED_NETWORK], "interval_ms": 1_000, "timeout_ms": 200,
        "rise": 1, "fall": 1,
    });
    set_or_remove(client, "/v1/policies/probe/ports", policy, 30).await;
}

async fn set_waves(client: &mut Client, (ratio_permille, interval_ms): (u64, u64)) {
    let policy = json!({
        "pattern": client.one_of(&["/**", "/**", "/services/**"]),
        "ratio_permille": ratio_permille,
        "wave_interval_ms": interval_ms,
        "exempt": client.one_of(&[&[][..], &[], &["drain", "override"]]),
        "ttl_s": 3_600,
    });
    set_or_remove(client, "/v1/policies/notify/waves", policy, 10).await;
}

async fn set_acl(client: &mut Client, instance: &Instance) {
    let (path, list, register) = (instance.path(), instance.list(), client.one_of(&REGISTERS));
    let path = client.one_of::<&str>(&[&path, &path, &path, &list, register, register, "/k"]);

    // A consumer that stays locked out of a whole folder would test nothing.
    let is_restricted = client
        .states
        .latest()
        .get(path)
        .is_some_and(|znode| znode.acl().iter().any(|rule| rule.id.scheme == "ip"));
    let open = json!([{ "scheme": "world", "id": "anyone", "perms": "cdrwa" }]);
    let acl = if is_restricted { open } else { client.choose_acl() };

    let request = Request::new(format!("PUT /v1/acl{}", escape(path)), json!({ "acl": acl }));
    client.request(request, PATIENCE_MS).await;
}

async fn set_grant(client: &mut Client, instance: &Instance) {
    let patterns = [
        "/**".to_owned(),
        format!("service:{}", SERVICES[0]),
        format!("service:{}", SERVICES[1]),
        format!("{}/*", instance.list()),
        instance.path(),
    ];
    let index = client.one_of(&[0, 0, 0, 0, 1, 2, 3, 4, 4]);
    let user = client.one_of(&[User::Ann, User::Bob]).name();

    let grant =
        json!({ "may": "follow", "pattern": patterns[index], "to": [format!("user:{user}")] });
    set_or_remove(client, &format!("/v1/access/grants/{user}-{index}"), grant, 45).await;
}

impl Client {
    /// Returns an access control list that hides a znode from Ann, from Bob, or from both.
    pub(super) fn choose_acl(&mut self) -> Value {
        let mut acl = vec![json!({ "scheme": "ip", "id": TRUSTED_NETWORK, "perms": "cdrwa" })];
        let ann = json!({ "scheme": "sasl", "id": User::Ann.name(), "perms": "r" });
        let bob =
            json!({ "scheme": "ip", "id": format!("{}/24", User::Bob.address(0)), "perms": "r" });
        acl.extend(self.one_of(&[None, Some(ann), Some(bob)]));
        acl.into()
    }
}
