//! Tests of the questions that on-call operators ask: which problems share a cause, which instances
//! are gone, and who changed what.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Barrier;

use roost_core::identity::superuser;
use roost_core::types::{ClusterMode, NodeId, Op, SessionId, Txn};

use super::{TestApi, advance_until};
use crate::http::{DeliveryError, WebhookSender};
use crate::services::Caller;
use crate::services::incidents::{Evidence, Fleet, Reporter, recorded_incidents};

/// Registers `instances`, given as service and host, in a new session. A host's zone is the third
/// number of its address.
async fn register(api: &TestApi, timeout_ms: u64, instances: &[(&str, &str)]) {
    let opened = api.post("/v1/sessions", json!({"timeout_ms": timeout_ms}).to_string()).await;
    let token = opened.json()["token"].as_str().unwrap().to_owned();
    for (service, host) in instances {
        let metadata = json!({"version": "1.2", "zone": host.split('.').nth(2)});
        let provider = json!({"host": host, "port": 80, "metadata": metadata});
        assert_eq!(api.register(&token, service, provider).await.status, 201);
    }
}

/// Returns the name and condition of each service.
async fn service_conditions(api: &TestApi) -> Vec<(String, String)> {
    let overview = api.get("/v1/overview").await.json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let services = overview["services"].as_array().unwrap().iter();
    services.map(|service| (text(&service["name"]), text(&service["condition"]))).collect()
}

fn owned_pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, condition)| ((*name).to_owned(), (*condition).to_owned())).collect()
}

/// Returns the message and remedy of the `no_traffic` finding of `roost doctor`.
async fn no_traffic_finding(api: &TestApi) -> String {
    let checkup = api.get("/v1/cluster/checkup").await.json();
    let mut findings = checkup["findings"].as_array().unwrap().iter();
    let found = findings.find(|finding| finding["code"] == "no_traffic");
    let found = found.unwrap_or_else(|| panic!("{checkup}"));
    format!("{}\n{}", found["message"].as_str().unwrap(), found["remedy"].as_str().unwrap())
}

#[tokio::test]
async fn the_loss_of_a_host_is_one_incident_and_its_instances_stay_listed() {
    let api = TestApi::new().await;
    register(&api, 40_000, &[("web", "10.0.4.1")]).await;
    register(&api, 4_000, &[("db", "10.0.3.1"), ("web", "10.0.3.1")]).await;
    let is_gone = || api.node.monitoring().departures().len() == 2;
    advance_until(&api.node, "the host is gone", is_gone).await;

    assert_eq!(service_conditions(&api).await, owned_pairs(&[("db", "down"), ("web", "degraded")]));
    let grid = api.get("/v1/overview?by=version").await.json();
    for (index, healthy) in [0, 1].into_iter().enumerate() {
        let expected = json!({"1.2": {"healthy": healthy, "troubled": 1}});
        assert_eq!(grid["services"][index]["labels"], expected, "{grid}");
    }
    assert_eq!(api.get("/v1/overview?by=colour").await.status, 400);

    let incidents = api.get("/v1/incidents").await.json();
    let [incident] = &incidents["incidents"].as_array().unwrap()[..] else { panic!("{incidents}") };
    for (field, expected) in [
        ("cause", json!("silent")),
        ("sessions", json!(1)),
        ("instances", json!(2)),
        ("registered", json!(0)),
        ("service_count", json!(2)),
        ("down", json!(1)),
        ("hosts", json!([{"address": "10.0.3.1", "instances": 2}])),
        ("networks", json!([{"address": "10.0.3.0/24", "instances": 2}])),
    ] {
        assert_eq!(incident[field], expected, "{field}");
    }
    assert_eq!(
        (&incidents["totals"]["down"], &incidents["totals"]["troubled"]),
        (&json!(1), &json!(2))
    );

    let gone = api.get("/v1/departures?service=web").await.json();
    let [departure] = &gone["departures"].as_array().unwrap()[..] else { panic!("{gone}") };
    assert_eq!(
        (&departure["what"], &departure["host"], &departure["metadata"]["version"]),
        (&json!("expired"), &json!("10.0.3.1"), &json!("1.2"))
    );
    for (text, count) in [("10.0.3.1:", 2), ("DB version=1.2", 1), ("version=1.3", 0)] {
        let found = api.get(&format!("/v1/departures?text={}", text.replace(' ', "+"))).await;
        assert_eq!(found.json()["departures"].as_array().unwrap().len(), count, "{text}");
    }

    // The host comes back.
    register(&api, 40_000, &[("db", "10.0.3.1"), ("web", "10.0.3.1")]).await;
    assert_eq!(service_conditions(&api).await, owned_pairs(&[("db", "ok"), ("web", "ok")]));
    assert_eq!(api.get("/v1/incidents").await.json()["incidents"], json!([]));
}

#[tokio::test]
async fn a_service_that_is_back_at_its_size_is_healthy_and_keeps_the_departure() {
    let api = TestApi::new().await;
    register(&api, 40_000, &[("web", "10.0.0.1")]).await;
    register(&api, 4_000, &[("web", "10.0.0.2")]).await;
    let is_gone = || api.node.monitoring().departures().len() == 1;
    advance_until(&api.node, "an instance is gone", is_gone).await;

    assert_eq!(api.post("/v1/znodes/services/web/config", "no instance").await.status, 201);
    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "degraded")]));
    assert!(api.get("/metrics").await.text().contains("roost_service_providers_lost{"));

    register(&api, 40_000, &[("web", "10.0.0.3")]).await;
    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "ok")]));
    assert_eq!(api.get("/v1/incidents").await.json()["incidents"], json!([]));
    assert!(!api.get("/metrics").await.text().contains("roost_service_providers_lost{"));
    assert!(!api.get("/v1/cluster/checkup").await.text().contains("lost_providers"));
    assert_eq!(api.get("/v1/departures").await.json()["departures"][0]["host"], "10.0.0.2");
}

#[tokio::test]
async fn a_crash_loop_is_degraded_until_a_replacement_keeps_running() {
    let api = TestApi::new().await;
    let strict = Op::SetMode { mode: ClusterMode::Strict };
    let request = Txn::new(SessionId::NONE, vec![superuser()], strict);
    api.node.submit(request).await.unwrap().result.unwrap();

    for start in 1..=8 {
        register(&api, 8_000, &[("web", &format!("10.0.0.{start}"))]).await;
        api.node.advance_time(4_000).await;
    }
    register(&api, 600_000, &[("web", "10.0.1.1")]).await;

    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "degraded")]));
    assert!(api.get("/metrics").await.text().contains("roost_service_providers_lost{"));

    api.node.advance_time(30_000).await;
    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "ok")]));
}

#[tokio::test]
async fn a_deployment_and_its_rollback_leave_a_service_healthy() {
    let api = TestApi::new().await;
    let strict = Op::SetMode { mode: ClusterMode::Strict };
    let request = Txn::new(SessionId::NONE, vec![superuser()], strict);
    api.node.submit(request).await.unwrap().result.unwrap();

    // No instance deregisters. Each generation expires shortly after the next one has started.
    for (generation, timeout_ms) in [(1, 30_000), (2, 30_000), (3, 600_000)] {
        for instance in 1..=3 {
            register(&api, timeout_ms, &[("web", &format!("10.0.{generation}.{instance}"))]).await;
        }
        api.node.advance_time(20_000).await;
    }
    let are_gone = || api.node.monitoring().departures().len() == 6;
    advance_until(&api.node, "two generations are gone", are_gone).await;

    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "ok")]));
    assert!(!api.get("/metrics").await.text().contains("roost_service_providers_lost{"));
}

#[tokio::test]
async fn a_service_whose_only_instance_was_taken_out_is_down_and_the_reason_is_known() {
    let api = TestApi::new().await;
    register(&api, 40_000, &[("web", "10.0.0.1")]).await;

    let policy = json!({"pattern": "/services/web/providers/*", "status": "out_of_service", "reason": "INC-4211", "set_by": "ann"});
    let test = json!({"kind": "overrides", "policy": &policy});
    let tested = api.post("/v1/policies/test", test.to_string()).await.json();
    assert_eq!((&tested["instances"], &tested["unserved"]), (&json!(1), &json!(["web"])));

    let set = api.send("PUT /v1/policies/overrides/out", &[], policy.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    let path = "/services/web/providers/10.0.0.1:80";
    let is_out = || {
        let tree = api.node.local();
        let data = tree.get(path).and_then(|znode| znode.data()).map(|data| data.to_vec());
        data.is_some_and(|data| String::from_utf8_lossy(&data).contains("out_of_service"))
    };
    advance_until(&api.node, "the override takes effect", is_out).await;

    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "down")]));
    let incidents = api.get("/v1/incidents").await.json();
    let incident = &incidents["incidents"][0];
    assert_eq!(
        (&incident["cause"], &incident["set_by"], &incident["reason"]),
        (&json!("unserved"), &json!("ann"), &json!("INC-4211"))
    );

    let found = no_traffic_finding(&api).await;
    for text in ["ann took web out of service (INC-4211)", "`roost override rm 'out'"] {
        assert!(found.contains(text), "{text}: {found}");
    }

    let metrics = api.get("/metrics").await;
    assert!(metrics.text().contains(r#"roost_service_unserved{service="web",set_by="ann"} 1.0"#));
    let effects = api.get("/v1/overrides?below=/services/web").await.json();
    let reason = &effects["effects"][0]["reasons"]["/status"];
    assert_eq!((&reason["policy"], &reason["reason"]), (&json!("out"), &json!("INC-4211")));

    // Searching the audit log for the service finds the policy that targets it.
    let lines = api.get("/v1/audit?people=true&text=services/web").await.json();
    assert_eq!(lines["lines"].as_array().unwrap().len(), 1, "{lines}");
    assert_eq!(lines["lines"][0]["policy"]["status"], "out_of_service");
}

#[tokio::test]
async fn problems_with_different_causes_are_different_incidents() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    register(&api, 40_000, &[("web", "10.0.0.1")]).await;
    let removal = json!({"ip": "10.0.0.1", "reason": "wrong data centre"});
    assert_eq!(api.post("/v1/deregister", removal.to_string()).await.status, 200);
    let is_gone = || api.node.monitoring().departures().len() == 2;
    advance_until(&api.node, "db is gone, too", is_gone).await;

    assert_eq!(service_conditions(&api).await, owned_pairs(&[("db", "down"), ("web", "down")]));
    let body = api.get("/v1/incidents").await.json();
    let incidents = body["incidents"].as_array().unwrap().iter();
    let causes: Vec<_> =
        incidents.map(|incident| (&incident["cause"], &incident["reason"])).collect();
    let removed = (&json!("removed"), &json!("wrong data centre"));
    assert_eq!(causes, [(&json!("silent"), &Value::Null), removed], "{body}");

    let found = no_traffic_finding(&api).await;
    for text in ["removed 1 instance of web, and none remain (wrong data centre)", "`roost undo "] {
        assert!(found.contains(text), "{text}: {found}");
    }
}

#[tokio::test]
async fn a_service_is_down_since_it_lost_its_last_instance_and_that_incident_comes_first() {
    let api = TestApi::new().await;
    register(&api, 2_000, &[("web", "10.0.3.1"), ("api", "10.0.3.1"), ("db", "10.0.3.1")]).await;
    register(&api, 45_000, &[("web", "10.0.4.1")]).await;
    register(&api, 600_000, &[("api", "10.0.5.1"), ("db", "10.0.5.1")]).await;
    let lost = || api.node.monitoring().departures().len() + api.node.local().suspect_count();
    advance_until(&api.node, "both hosts have stopped sending heartbeats", || lost() == 4).await;

    let body = api.get("/v1/incidents").await.json();
    let incidents = body["incidents"].as_array().unwrap().iter();
    let shown: Vec<_> =
        incidents.map(|incident| (&incident["down"], &incident["instances"])).collect();
    assert_eq!(shown, [(&json!(1), &json!(1)), (&json!(0), &json!(3))], "{body}");

    let web = &api.get("/v1/overview?text=web").await.json()["services"][0];
    assert_eq!(
        (&web["condition"], &web["since_ms"]),
        (&json!("down"), &body["incidents"][0]["from_ms"])
    );
}

#[tokio::test]
async fn an_incident_reports_shared_labels_and_the_prior_change() {
    let api = TestApi::new().await;
    register(&api, 40_000, &[("db", "10.0.4.1"), ("web", "10.0.4.2")]).await;
    register(&api, 4_000, &[("db", "10.0.3.1"), ("web", "10.0.3.2")]).await;

    // The later policy targets another zone, so it must not be blamed.
    let policy =
        json!({"pattern": "/services/db/**", "grace_ms": 500, "reason": "INC-7", "set_by": "ann"});
    let set = api.send("PUT /v1/policies/disconnect/db", &[], policy.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    let other = json!({"pattern": "/**", "selector": {"zone": "9"}, "weight": 5, "reason": "a canary", "set_by": "bob"});
    let set = api.send("PUT /v1/policies/overrides/other-zone", &[], other.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    let is_gone = || api.node.monitoring().departures().len() == 2;
    advance_until(&api.node, "a zone is gone", is_gone).await;

    let incident = &api.get("/v1/incidents").await.json()["incidents"][0];
    // The unaffected instances have the same version, so that label is not reported.
    assert_eq!(incident["shared"], json!({"zone": "3"}));
    let message = "1 client stopped sending heartbeats: 2 instances of db and web, all with zone=3, all on 10.0.3.0/24";
    assert_eq!(incident["message"], message);
    let change = &incident["change"];
    assert_eq!((&change["by"], &change["reason"]), (&json!("ann"), &json!("INC-7")));
    let actions = incident["actions"].as_array().unwrap();
    let [action] = &actions[..] else { panic!("{incident}") };
    assert_eq!(action["requests"][0]["path"], "/v1/policies/disconnect/db");

    // `roost doctor` reports the same incident.
    let checkup = api.get("/v1/cluster/checkup").await.json();
    let is_about_both = |finding: &&Value| finding["services"] == json!(["db", "web"]);
    let found: Vec<&Value> =
        checkup["findings"].as_array().unwrap().iter().filter(is_about_both).collect();
    assert_eq!(found.len(), 1, "{checkup}");
    assert!(found[0]["message"].as_str().unwrap().starts_with(message), "{checkup}");
}

#[tokio::test]
async fn advice_for_an_outage_starts_with_acknowledging_and_ends_with_retiring() {
    let api = TestApi::new().await;
    register(&api, 40_000, &[("web", "10.0.4.2")]).await;
    register(&api, 4_000, &[("db", "10.0.3.1"), ("web", "10.0.3.2")]).await;

    // Reverting a prior change is suggested too, and must also come before retiring.
    let policy =
        json!({"pattern": "/services/db/**", "grace_ms": 500, "reason": "INC-7", "set_by": "ann"});
    let set = api.send("PUT /v1/policies/disconnect/db", &[], policy.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    let is_gone = || api.node.monitoring().departures().len() == 2;
    advance_until(&api.node, "a zone is gone", is_gone).await;

    let incidents = api.get("/v1/incidents").await.json();
    let id = incidents["incidents"][0]["id"].as_str().unwrap();
    let checkup = api.get("/v1/cluster/checkup").await.json();
    let mut findings = checkup["findings"].as_array().unwrap().iter();
    let finding = findings.find(|finding| finding["code"] == "no_providers");
    let remedy = finding.unwrap_or_else(|| panic!("{checkup}"))["remedy"].as_str().unwrap();

    let start = format!("acknowledge the incident: `roost incidents acknowledge {id} ");
    assert!(remedy.starts_with(&start), "{remedy}");
    let steps = [
        "Affected hosts: 10.0.3.1 and 10.0.3.2",
        "Check the affected hosts",
        "`roost policy rm disconnect 'db'",
    ];
    let positions = steps.map(|step| remedy.find(step).unwrap_or_else(|| panic!("{remedy}")));
    assert!(positions.is_sorted(), "{remedy}");
    let end = "`roost incidents retire 'db' --reason 'decommissioned'`";
    assert!(remedy.ends_with(end), "{remedy}");
}

#[tokio::test]
async fn advice_names_an_unresponsive_node_if_the_providers_were_connected_to_it() {
    let api = TestApi::new().await;
    let policy = json!({"pattern": "/services/web/providers", "min_keep": 2, "reason": "a test"});
    let set = api.send("PUT /v1/policies/removal/web", &[], policy.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    register(&api, 4_000, &[("web", "10.0.3.1"), ("web", "10.0.4.1")]).await;
    advance_until(&api.node, "web has stopped sending heartbeats", || {
        api.node.local().suspect_count() == 1
    })
    .await;

    // The session is connected to node 1, so only that node's failure changes the advice.
    let caller = Caller::new(vec![superuser()]);
    let node = api.node.clone();
    let inspect = move |fleet: &Fleet<'_>| {
        let incident = &fleet.incidents()[0];
        [vec![], vec![3], vec![3, 1]].map(|unresponsive: Vec<NodeId>| {
            let evidence = Evidence { unresponsive, rejected: Vec::new() };
            let obstacle = evidence.obstacle(&node, fleet.tree, incident);
            let actions = fleet.actions(&node, incident, obstacle.as_ref());
            let can_confirm = actions.iter().any(|action| action.label == "Confirm 2 as dead");
            (
                fleet.advice(&node, incident, obstacle.as_ref()).contains("bring back node 1"),
                can_confirm,
            )
        })
    };
    let found = api.server.with_fleet(&caller, inspect).await.unwrap();
    assert_eq!(found, [(false, true), (false, true), (true, false)]);
}

#[tokio::test]
async fn only_a_rejection_at_the_address_of_an_instance_changes_the_advice() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    let is_gone = || api.node.monitoring().departures().len() == 1;
    advance_until(&api.node, "db is gone", is_gone).await;

    for (address, is_related) in [("10.0.9.9", false), ("10.0.3.1", true)] {
        api.node.access().login_failed(address, "the password is wrong");
        let incidents = api.get("/v1/incidents").await.json();
        let checkup = api.get("/v1/cluster/checkup").await.json();
        let mut findings = checkup["findings"].as_array().unwrap().iter();
        let finding = findings.find(|finding| finding["code"] == "no_providers").unwrap();

        for advice in [&incidents["incidents"][0]["advice"], &finding["remedy"]] {
            assert_eq!(advice.as_str().unwrap().contains("rejected"), is_related, "{advice}");
        }
    }
}

/// Posts a remark on an incident or a service, and returns the status code.
async fn remark(api: &TestApi, body: Value) -> u16 {
    api.post("/v1/incidents", body.to_string()).await.status
}

#[tokio::test]
async fn incidents_can_be_acknowledged_and_services_retired() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    register(&api, 40_000, &[("web", "10.0.3.2")]).await;
    let is_gone = || api.node.monitoring().departures().len() == 1;
    advance_until(&api.node, "db is gone", is_gone).await;

    let id = api.get("/v1/incidents").await.json()["incidents"][0]["id"].clone();
    assert_eq!(remark(&api, json!({"incident": id, "reason": "I look at it"})).await, 200);
    let incident = &api.get("/v1/incidents").await.json()["incidents"][0];
    assert_eq!(incident["acknowledged"]["note"], "I look at it");

    let undo = json!({"incident": id, "reason": "I go home", "undo": true});
    assert_eq!(remark(&api, undo).await, 200);
    let incident = &api.get("/v1/incidents").await.json()["incidents"][0];
    assert_eq!(incident["acknowledged"], Value::Null);

    assert_eq!(
        remark(&api, json!({"service": "web", "reason": "r"})).await,
        400,
        "the service is live"
    );
    assert_eq!(remark(&api, json!({"service": "none", "reason": "r"})).await, 404);
    assert_eq!(remark(&api, json!({"service": "db", "reason": "it moved"})).await, 200);
    assert_eq!(service_conditions(&api).await, owned_pairs(&[("web", "ok")]));
    assert_eq!(api.get("/v1/incidents").await.json()["incidents"], json!([]));

    // A new registration ends the retirement.
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    advance_until(&api.node, "db is gone again", is_gone).await;
    assert_eq!(service_conditions(&api).await[0], owned_pairs(&[("db", "down")])[0]);
}

#[tokio::test]
async fn the_webhook_is_called_once_at_the_start_and_once_at_the_end() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    let received = Arc::new(Mutex::new(Vec::<Value>::new()));
    let recorder = received.clone();
    let send: WebhookSender = Box::new(move |message| {
        recorder.lock().push(message);
        Box::pin(async { Ok(()) })
    });

    // Use a new reporter for every scan, as if the leader changed each time.
    for _ in 0..5 {
        Reporter::default().scan(&api.server.incident_task(), &send).await.unwrap();
        api.node.advance_time(10_000).await;
    }

    let id = api.get("/v1/incidents").await.json()["incidents"][0]["id"].clone();
    let messages = received.lock().clone();
    let [firing] = &messages[..] else { panic!("{messages:?}") };
    assert_eq!((&firing["status"], &firing["groupKey"]), (&json!("firing"), &id));
    assert_eq!(firing["alerts"][0]["labels"]["severity"], "critical");
    let text = firing["text"].as_str().unwrap();
    assert!(
        text.starts_with("CRITICAL: An instance of db stopped sending heartbeats, on 10.0.3.1"),
        "{text}"
    );

    register(&api, 600_000, &[("db", "10.0.3.1")]).await;
    let mut leader = Reporter::default();
    for _ in 0..6 {
        leader.scan(&api.server.incident_task(), &send).await.unwrap();
        api.node.advance_time(10_000).await;
    }

    let messages = received.lock().clone();
    let [_, resolved] = &messages[..] else { panic!("{messages:?}") };
    assert_eq!((&resolved["status"], &resolved["groupKey"]), (&json!("resolved"), &id));
    assert_eq!(api.node.local().get("/roost/incidents").unwrap().num_children(), 0);
}

/// A webhook receiver that records its messages, and rejects them while `rejection` is set.
#[derive(Default)]
struct Receiver {
    messages: Mutex<Vec<Value>>,
    rejection: Mutex<Option<DeliveryError>>,
}

impl Receiver {
    /// Lets `leader` scan every 10 s, and returns the severities of all messages so far.
    async fn scan(self: &Arc<Self>, api: &TestApi, leader: &mut Reporter, times: u32) -> Value {
        let receiver = self.clone();
        let send: WebhookSender = Box::new(move |message| {
            receiver.messages.lock().push(message);
            let result = receiver.rejection.lock().clone().map_or(Ok(()), Err);
            Box::pin(async { result })
        });

        for _ in 0..times {
            leader.scan(&api.server.incident_task(), &send).await.unwrap();
            api.node.advance_time(10_000).await;
        }

        let messages = self.messages.lock();
        messages.iter().map(|message| message["commonLabels"]["severity"].clone()).collect()
    }
}

#[tokio::test]
async fn a_leader_does_not_resolve_an_incident_from_before_a_gap() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    let receiver = Arc::new(Receiver::default());
    assert_eq!(receiver.scan(&api, &mut Reporter::default(), 4).await, json!(["critical"]));

    let has_warning = async || {
        let checkup = api.get("/v1/cluster/checkup").await.json();
        let mut findings = checkup["findings"].as_array().unwrap().iter();
        findings.any(|finding| finding["code"] == "unknown_incidents")
    };
    assert!(!has_warning().await);

    api.node.monitoring().skip_departures();
    assert!(has_warning().await, "the doctor must not call the services healthy");
    assert_eq!(api.node.monitoring().departures(), [], "the instance may have returned since");
    assert_eq!(receiver.scan(&api, &mut Reporter::default(), 6).await, json!(["critical"]));

    let listed = api.get("/v1/incidents").await.json();
    let [incident] = &listed["incidents"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert_eq!(incident["cause"], "silent");
    assert!(incident["message"].as_str().unwrap().contains("of db"), "{incident}");

    // Only an operator can tell that it is over.
    let mut resolve = incident["actions"][0]["requests"][0]["json"].clone();
    resolve["reason"] = json!("db is back");
    assert_eq!(api.post("/v1/incidents", resolve.to_string()).await.status, 200);
    assert!(!has_warning().await);

    receiver.scan(&api, &mut Reporter::default(), 5).await;
    assert_eq!(receiver.messages.lock()[1]["status"], "resolved");
    assert!(recorded_incidents(&api.node.local()).is_empty());
}

#[tokio::test]
async fn an_operator_cannot_resolve_an_incident_that_is_known_to_be_ongoing() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    Arc::new(Receiver::default()).scan(&api, &mut Reporter::default(), 4).await;

    let id = &api.get("/v1/incidents").await.json()["incidents"][0]["id"];
    let resolve = json!({"incident": id, "resolve": true, "reason": "noise"});
    assert_eq!(api.post("/v1/incidents", resolve.to_string()).await.status, 400);
}

#[tokio::test]
async fn a_warning_that_grows_into_an_outage_is_sent_again_as_critical() {
    let api = TestApi::new().await;
    register(&api, 30_000, &[("db", "10.0.3.2")]).await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    let receiver = Arc::new(Receiver::default());

    let severities = receiver.scan(&api, &mut Reporter::default(), 7).await;
    assert_eq!(severities, json!(["warning", "critical"]));
    let messages = receiver.messages.lock();
    assert_eq!(messages[0]["groupKey"], messages[1]["groupKey"]);
}

#[tokio::test]
async fn a_rate_limited_message_waits_for_retry_after_and_the_doctor_reports_it() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    let receiver = Arc::new(Receiver::default());
    let mut leader = Reporter::default();
    let finding = async || {
        let checkup = api.get("/v1/cluster/checkup").await.json();
        let mut findings = checkup["findings"].as_array().unwrap().iter();
        findings.find(|finding| finding["code"] == "webhook").map(Value::to_string)
    };

    let rejection = DeliveryError { reason: "rate_limited".to_owned(), retry_after_ms: 45_000 };
    *receiver.rejection.lock() = Some(rejection);
    assert_eq!(receiver.scan(&api, &mut leader, 5).await, json!(["critical"]));
    assert!(finding().await.unwrap().contains("node 1: rate_limited"));

    *receiver.rejection.lock() = None;
    assert_eq!(receiver.scan(&api, &mut leader, 4).await, json!(["critical", "critical"]));
    assert_eq!(finding().await, None);
}

#[tokio::test]
async fn webhook_calls_run_concurrently() {
    let api = TestApi::new().await;
    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    register(&api, 40_000, &[("web", "10.0.0.1")]).await;
    let removal = json!({"ip": "10.0.0.1", "reason": "wrong data centre"});
    assert_eq!(api.post("/v1/deregister", removal.to_string()).await.status, 200);
    let is_gone = || api.node.monitoring().departures().len() == 2;
    advance_until(&api.node, "db is gone, too", is_gone).await;

    // Each call completes only once the other one has started.
    let barrier = Arc::new(Barrier::new(2));
    let send: WebhookSender = Box::new(move |_| {
        let barrier = barrier.clone();
        Box::pin(async move {
            barrier.wait().await;
            Ok(())
        })
    });

    let mut leader = Reporter::default();
    for _ in 0..3 {
        leader.scan(&api.server.incident_task(), &send).await.unwrap();
        api.node.advance_time(10_000).await;
    }
    assert_eq!(
        recorded_incidents(&api.node.local())
            .values()
            .filter(|record| record.told.is_some())
            .count(),
        2
    );
}

#[tokio::test]
async fn the_only_voter_is_not_safe_to_restart() {
    let api = TestApi::new().await;
    let nodes = api.get("/v1/cluster/nodes").await.json();
    let restart = &nodes["nodes"][0]["restart"];
    assert_eq!(restart["safe"], false, "{nodes}");
    assert!(restart["why"].as_str().unwrap().contains("0 of 1"), "{restart}");

    // With `known=true`, the node responds from its own knowledge.
    let [known, queried] = ["?known=true", ""].map(|query| format!("/v1/cluster{query}"));
    let known = api.get(&known).await.json();
    let queried = api.get(&queried).await.json();
    assert_eq!((&known["leader"], &known["accepts_writes"]), (&json!(1), &json!(true)));
    assert_eq!(known["members"][0]["http_addr"], queried["members"][0]["http_addr"]);
}

#[tokio::test]
async fn export_and_failover_policies_are_not_blamed_for_a_lost_host() {
    let api = TestApi::new().await;
    for kind in ["export", "failover"] {
        let policy = json!({"pattern": "/**", "reason": "a second site"}).to_string();
        let response = api.send(&format!("PUT /v1/policies/{kind}/all"), &[], policy).await;
        assert!(response.json()["code"].is_null(), "{}", response.json());
    }

    register(&api, 4_000, &[("db", "10.0.3.1")]).await;
    let is_gone = || api.node.monitoring().departures().len() == 1;
    advance_until(&api.node, "the host is gone", is_gone).await;

    let incident = &api.get("/v1/incidents").await.json()["incidents"][0];
    assert_eq!(incident["cause"], "silent", "{incident}");
    assert!(incident["change"].is_null(), "{incident}");
}
