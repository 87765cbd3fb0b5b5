//! A policy or an override that names a service applies to its instances in every layout.

use serde_json::{Value, json};

use super::table::{Exception, Row, Table, in_both_modes, map_rows, send, send_for_json};
use super::ways::Way;
use crate::harness::eventually;

const NO_SESSION: Exception = Exception {
    applies: |row| row.way() == Way::EtcdUnleased,
    reason: "a key without a lease never expires",
};

pub(super) const FIXED_FORMAT: Exception = Exception {
    applies: |row| matches!(row.way(), Way::Motan | Way::Kratos | Way::Serverset | Way::Custom),
    reason: "the format has no status",
};

/// Sets the policy `KIND/NAME`, and returns its warnings.
async fn set_policy(table: &Table, policy: &str, mut fields: Value) -> String {
    fields["reason"] = json!("test");
    let request = table.request("http", &format!("PUT /v1/policies/{policy}"), None);
    send_for_json(request.json(&fields)).await.unwrap()["warnings"].to_string()
}

/// Returns the result of `roost policy test` for a policy that names the service of `row`.
async fn test_policy(table: &Table, kind: &str, row: &Row, mut fields: Value) -> Value {
    fields["reason"] = json!("test");
    fields["pattern"] = json!(format!("service:{}", row.service()));
    let request = table.request("http", "POST /v1/policies/test", None);
    send_for_json(request.json(&json!({"kind": kind, "policy": fields}))).await.unwrap()
}

/// Returns the instance of `row` as its service lists it, or null if it is not listed.
pub(super) async fn listed(table: &Table, row: &Row, login: Option<&str>) -> Value {
    let request = table.request("http", &format!("GET /v1/services/{}", row.service()), login);
    let service = send_for_json(request).await.unwrap_or_default();
    let mut instances = service["providers"].as_array().into_iter().flatten();
    instances.find(|instance| instance["host"] == row.instance.host).cloned().unwrap_or_default()
}

#[tokio::test]
async fn admission_rules_hold_for_every_way_to_register() {
    in_both_modes(async |table| {
        let rows = table.rows("pay");
        let set_rule = async |pattern: &str, rule: Value| {
            set_policy(table, "admission/pay", json!({"pattern": pattern, "allow": [rule]})).await
        };
        let is_admitted = async |row: &Row| table.register(&row.instance, None).await.is_ok();

        for neighbor in rows.iter().filter_map(|row| row.neighbor.as_ref()) {
            table.register(neighbor, None).await.unwrap();
        }
        for pattern in ["service:*", "/**"] {
            set_rule(pattern, json!({"who": ["192.0.2.0/24"]})).await;
            table.check(pattern, &rows, [false; 2], &[], &is_admitted).await;
        }

        set_rule("service:*", json!({"who": ["127.0.0.0/8"], "host": ["127.0.0.0/8"]})).await;
        table.check("the right network", &rows, [true; 2], &[], &is_admitted).await;

        set_rule("service:*", json!({"what": "subscribe", "who": ["192.0.2.0/24"]})).await;
        let is_hidden = async |row: &Row| {
            let line = format!("GET /v1/children{}", row.way().folder(row.service()));
            let children = send(table.request("http", &line, None)).await;
            children.is_err_and(|error| error.starts_with("403"))
                && listed(table, row, None).await.is_null()
        };
        table.check("subscription rule", &rows, [true; 2], &[], is_hidden).await;
    })
    .await;
}

#[tokio::test]
async fn policies_that_were_set_in_advance_apply_in_every_layout() {
    in_both_modes(async |table| {
        let rows = table.rows("web");
        set_policy(table, "removal/all", json!({"pattern": "service:*"})).await;
        map_rows(&rows, async |row| {
            let fields = json!({
                "service": row.service(), "ip": row.instance.host, "status": "out_of_service",
            });
            set_policy(table, &format!("overrides/{}", row.service()), fields).await;

            for instance in row.instances() {
                table.register(instance, None).await.unwrap();
            }
        })
        .await;

        let is_overridden = async |row: &Row| {
            let check = async || listed(table, row, None).await["status"] == "out_of_service";
            if row.way() == Way::Dubbo {
                eventually("the leader writes the rule", async || check().await.then_some(()))
                    .await;
            }
            check().await
        };
        table.check("override", &rows, [true; 2], &[FIXED_FORMAT], is_overridden).await;

        let count_protected = async |row: &Row| {
            let result = test_policy(table, "removal", row, json!({})).await;
            let lists = result["services"].as_array().into_iter().flatten();
            lists.filter_map(|list| list["present"].as_u64()).sum::<u64>()
        };
        table.check("removal", &rows, [1, 2], &[NO_SESSION], count_protected).await;

        let count_sessions = async |row: &Row| {
            let result = test_policy(table, "disconnect", row, json!({"grace_ms": 500})).await;
            result["sessions"].as_array().map_or(0, Vec::len)
        };
        table.check("disconnect", &rows, [1, 2], &[NO_SESSION], count_sessions).await;

        // A path pattern keeps its meaning, but the operator learns what it misses.
        let warns_if_partial = async |row: &Row| {
            let folder = Way::Native.folder(row.service());
            let policy = format!("liveness/{}", row.service());
            let warnings = set_policy(table, &policy, json!({"pattern": folder})).await;

            let is_partial = row.way().folder(row.service()) != folder;
            warnings.contains(&format!("write service:{}", row.service())) == is_partial
        };
        table.check("path pattern", &rows, [true; 2], &[], warns_if_partial).await;

        let doctor = table.shell.run("doctor").await.out;
        assert!(doctor.contains("the liveness policy web-curator-alone misses"), "{doctor}");
    })
    .await;
}
