//! Dubbo rules, including overrides of Dubbo providers. Subscribers of an interface must get the
//! same list as a plain read.

use serde_json::{Value, json};

use super::increments::{ListCopy, checksum_of, open_stream};
use super::layouts::create_ephemeral;
use super::{TestApi, advance_until, flush_writes, next_event};

const PAY: &str = "/dubbo/pay";

fn provider_path(host: &str) -> String {
    format!("{PAY}/providers/dubbo%3A%2F%2F{host}%3A20880%2Fpay%3Fweight%3D7%26side%3Dprovider")
}

/// Starts a node with two providers, and returns the token of their session.
async fn setup_two_providers() -> (TestApi, String) {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    for host in ["10.0.0.5", "10.0.0.6"] {
        create_ephemeral(&api, &token, &provider_path(host), "").await;
    }
    (api, token)
}

/// Returns the host, weight and status of each instance in `list`.
fn summarize(list: &Value) -> Vec<(String, u64, String)> {
    let text = |instance: &Value, name: &str| instance[name].as_str().unwrap().to_owned();
    let summary = |instance: &Value| {
        (text(instance, "host"), instance["weight"].as_u64().unwrap(), text(instance, "status"))
    };
    list.as_array().unwrap_or_else(|| panic!("{list}")).iter().map(summary).collect()
}

fn row(host: &str, weight: u64, status: &str) -> (String, u64, String) {
    (host.to_owned(), weight, status.to_owned())
}

async fn current_rows(api: &TestApi) -> Vec<(String, u64, String)> {
    summarize(&api.get("/v1/services/pay").await.json()["providers"])
}

#[tokio::test]
async fn rules_apply_to_reads_deltas_and_streams() {
    let (api, token) = setup_two_providers().await;
    let (mut stream, mut buffer) = open_stream(&api, json!([{"name": "pay"}])).await;
    let mut copy = ListCopy::default();
    copy.apply(&next_event(&mut stream, &mut buffer).await.2);
    let since = api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();
    let before = checksum_of(&api, "pay").await;
    let five = |weight, status| [row("10.0.0.5", weight, status)];

    let rule = format!("{PAY}/configurators/override%3A%2F%2F10.0.0.5%3A20880%2Fpay%3Fweight%3D0");
    create_ephemeral(&api, &token, &rule, "").await;
    let expected = [row("10.0.0.5", 0, "up"), row("10.0.0.6", 7, "up")];
    assert_eq!(current_rows(&api).await, expected);
    let delta = api.get(&format!("/v1/services/pay?since={since}")).await.json();
    assert_eq!(
        (&delta["full"], summarize(&delta["upsert"])),
        (&json!(false), five(0, "up").to_vec())
    );
    assert!(delta["revision"].as_u64() > Some(since), "{delta}");

    let (kind, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), summarize(&update["upsert"])), ("delta", five(0, "up").to_vec()));
    copy.apply(&update);
    let after = checksum_of(&api, "pay").await;
    assert_ne!(before, after);
    assert_eq!((&copy.checksum(), delta["sign"].as_str()), (&after, Some(after.as_str())));

    let (mut new_stream, mut new_buffer) = open_stream(&api, json!([{"name": "pay"}])).await;
    assert_eq!(
        summarize(&next_event(&mut new_stream, &mut new_buffer).await.2["upsert"]),
        expected
    );

    // A rule with no visible effect causes no event. A new provider is subject to the rules from
    // the start.
    let disabled_rule =
        format!("{PAY}/configurators/override%3A%2F%2F10.0.0.6%3A20880%2Fpay%3Fenabled%3Dfalse");
    create_ephemeral(&api, &token, &disabled_rule, "").await;
    let global_rule =
        format!("{PAY}/configurators/override%3A%2F%2F0.0.0.0%2Fpay%3Fdisabled%3Dtrue");
    create_ephemeral(&api, &token, &global_rule, "").await;
    let (_, _, update) = next_event(&mut stream, &mut buffer).await;
    let out = [row("10.0.0.5", 0, "out_of_service"), row("10.0.0.6", 7, "out_of_service")];
    assert_eq!(summarize(&update["upsert"]), out);
    copy.apply(&update);

    create_ephemeral(&api, &token, &provider_path("10.0.0.7"), "").await;
    let (_, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(summarize(&update["upsert"]), [row("10.0.0.7", 7, "out_of_service")]);
    copy.apply(&update);

    // Deleting the rules restores the registered values.
    for path in [&global_rule, &rule] {
        let uri = format!("DELETE /v1/znodes{}", path.replace('%', "%25"));
        assert_eq!(api.send(&uri, &[("roost-session", &token)], "").await.status, 200);
        copy.apply(&next_event(&mut stream, &mut buffer).await.2);
    }
    let since = format!("/v1/services/pay?since={}", delta["to"]);
    let restored = summarize(&api.get(&since).await.json()["upsert"]);
    let original = ["10.0.0.5", "10.0.0.6", "10.0.0.7"].map(|host| row(host, 7, "up"));
    assert_eq!(
        (restored.as_slice(), current_rows(&api).await.as_slice()),
        (&original[..], &original[..])
    );
    assert_eq!(copy.checksum(), checksum_of(&api, "pay").await);
}

#[tokio::test]
async fn an_override_takes_precedence_over_dubbo_rules_and_reports_the_declared_values() {
    let (api, token) = setup_two_providers().await;
    for weight in [200, 5] {
        let rule = format!("override%3A%2F%2F10.0.0.5%3A20880%2Fpay%3Fweight%3D{weight}");
        create_ephemeral(&api, &token, &format!("{PAY}/configurators/{rule}"), "").await;
    }

    let policy = json!({"reason": "it burns", "pattern": "/dubbo/pay/providers/*", "ip": "10.0.0.5",
        "weight": 0, "status": "draining", "labels": {"zone": "b"}});
    let set = api.send("PUT /v1/policies/overrides/o", &[], policy.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    let has_effect = || {
        api.node.local().get("/roost/effects").is_some_and(|effects| effects.num_children() == 1)
    };
    advance_until(&api.node, "the override takes effect", has_effect).await;

    let [five, six] = [row("10.0.0.5", 0, "draining"), row("10.0.0.6", 7, "up")];
    assert_eq!(current_rows(&api).await, [five, six]);
    let instance = api.get("/v1/services/pay").await.json()["providers"][0].clone();
    assert_eq!(instance["metadata"]["zone"], "b");
    let before = json!({"/weight": 7, "/status": "up", "/metadata/zone": null});
    assert_eq!(instance["declared"], before);

    let effect = api.get("/v1/overrides?below=/dubbo").await.json()["effects"][0].clone();
    assert_eq!((&effect["before"], &effect["made_by"]), (&before, &json!(["o"])), "{effect}");
    let after = json!({"/weight": 0, "/status": "draining", "/metadata/zone": "b"});
    assert_eq!(effect["after"], after);

    // While the provider is not registered, the effect has no values to report.
    let uri = format!("DELETE /v1/znodes{}", provider_path("10.0.0.5").replace('%', "%25"));
    assert_eq!(api.send(&uri, &[("roost-session", &token)], "").await.status, 200);
    let effect = api.get("/v1/overrides?below=/dubbo").await.json()["effects"][0].clone();
    assert_eq!((&effect["before"], &effect["after"]), (&json!({}), &json!({})));
}

#[tokio::test]
async fn a_drain_of_a_dubbo_provider_counts_the_subscribers_of_its_interface() {
    let (api, _) = setup_two_providers().await;
    let (mut stream, mut buffer) = open_stream(&api, json!([{"name": "pay"}])).await;
    next_event(&mut stream, &mut buffer).await;
    let other = open_stream(&api, json!([{"name": "other"}])).await;
    flush_writes(&api.node).await;

    let drain_body = |reason: &str| {
        let path = provider_path("10.0.0.5");
        json!({"instance": path, "deadline_ms": 600_000, "wait": "none", "reason": reason})
            .to_string()
    };
    let drained = api.post("/v1/drain", drain_body("first")).await.json();
    assert_eq!((&drained["notified"], &drained["lagging"]), (&json!(0), &json!(1)), "{drained}");

    let (_, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(summarize(&update["upsert"]), [row("10.0.0.5", 0, "draining")]);

    // The server polls a stream again once it has sent the event.
    assert!(futures::poll!(futures::StreamExt::next(&mut stream)).is_pending());
    let again = api.post("/v1/drain", drain_body("again")).await.json();
    assert_eq!((&again["notified"], &again["lagging"]), (&json!(1), &json!(0)), "{again}");
    drop(other);
}

#[tokio::test]
async fn dubbo_rules_under_a_custom_root_apply_only_to_that_root() {
    let (api, token) = setup_two_providers().await;
    let layout = json!({"reason": "another group", "pattern": "/rpc/{service}/providers/{id}", "read": "url_name"});
    let set = api.send("PUT /v1/policies/layout/rpc", &[], layout.to_string()).await;
    assert!(set.status < 300, "{}", set.json());

    for root in ["/rpc", "/ns/red/rpc"] {
        let path = format!("{root}/pay/providers/dubbo%3A%2F%2F10.0.0.5%3A1%2Fpay%3Fweight%3D9");
        create_ephemeral(&api, &token, &path, "").await;
        let namespace = if root == "/rpc" { "" } else { "red" };
        let uri = format!("/v1/services/pay?namespace={namespace}&layout=rpc");
        let since = api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();
        let request = json!({"instance": path, "wait": "none"}).to_string();
        assert_eq!(api.post("/v1/drain", request).await.status, 200, "{root}");

        let service = api.get(&uri).await.json();
        assert_eq!(summarize(&service["providers"]), [row("10.0.0.5", 0, "draining")], "{service}");
        let delta = api.get(&format!("{uri}&since={since}")).await.json();
        assert_eq!(summarize(&delta["upsert"]), [row("10.0.0.5", 0, "draining")], "{delta}");
    }

    // A rule for every provider of the interface under `/rpc` does not affect those under `/dubbo`.
    create_ephemeral(
        &api,
        &token,
        "/rpc/pay/configurators/override%3A%2F%2F0.0.0.0%2Fpay%3Fweight%3D3",
        "",
    )
    .await;
    let under_dubbo = api.get("/v1/services/pay?layout=dubbo").await.json();
    let original = [row("10.0.0.5", 7, "up"), row("10.0.0.6", 7, "up")];
    assert_eq!(summarize(&under_dubbo["providers"]), original);
}
