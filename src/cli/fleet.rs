//! Commands that search for services, instances and znodes, and report on services: their versions,
//! problems, consumers and history.

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::Value;

use roost_client::client::{Error, encode_element};
use roost_net::clock::Clock;

use super::args::ServiceFilter;
use super::output::{
    CliError, cell, cells, format_time, items, qualified_name, table_with_heading,
};
use super::path_style::PathStyle;
use super::{Context, explain};

/// Prints the services in `namespace` with their versions, sorted by name.
pub(super) async fn services(
    context: &Context,
    namespace: &str,
    all: bool,
) -> Result<(), CliError> {
    let fetch_page = async |after: Option<String>| {
        // Always send `after`, because only pages that are sorted by name cover every service.
        let after = ("after", Some(after.as_deref().unwrap_or_default()));
        let empty = ("empty", all.then_some("true"));
        let parameters = [("namespace", Some(namespace)), after, empty, context.consistency()];
        context.client.ask("/v1/overview", &parameters).await
    };

    let response = fetch_all_pages(["services"], fetch_page).await?;
    let heading = ["SERVICE", "INSTANCES", "REGISTERED CONSUMERS", "STATE", "VERSIONS"];
    context.output.table(&response, "services", heading, |service| {
        let mut row = cells(service, ["name", "providers", "consumers"]);
        row.push(match number(service, "unparsable") {
            0 => cell(service, "condition"),
            count => format!("{} ({count} unparsable)", cell(service, "condition")),
        });
        row.push(format_versions(&service["instances"]["versions"]));
        row
    })
}

/// Formats a service's versions and their instance counts, with the most traffic first. If there
/// are several versions, adds each one's share of the traffic.
fn format_versions(versions: &Value) -> String {
    let mut entries: Vec<_> = versions.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|(_, version)| {
        Reverse((number(version, "weight"), number(version, "instances")))
    });
    let total_weight: u64 = entries.iter().map(|(_, version)| number(version, "weight")).sum();

    let shown = entries.iter().map(|(name, version)| {
        let instances = format!("{name} × {}", number(version, "instances"));
        match entries.len() {
            1 => instances,
            _ => {
                format!("{instances} ({} %)", number(version, "weight") * 100 / total_weight.max(1))
            }
        }
    });
    shown.collect::<Vec<_>>().join(", ")
}

/// Prints the services that have problems, worst first.
pub(super) async fn troubled(context: &Context, namespace: &str) -> Result<(), CliError> {
    let namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
    let response = context.client.troubled_services(namespace).await?;
    let heading = ["SERVICE", "STATE", "INSTANCES", "LOST", "SUSPECT", "UNHEALTHY", "FAILED"];
    context.output.table(&response, "services", heading, |service| {
        let rest = ["condition", "providers", "lost", "suspect", "unhealthy", "failed"];
        [vec![qualified_name(service, "name")], cells(service, rest)].concat()
    })
}

/// Prints the clients that subscribe to `service`, and whether their instance list is current.
pub(super) async fn subscribers(
    context: &Context,
    service: &str,
    namespace: &str,
) -> Result<(), CliError> {
    let path = format!("/v1/services/{}/subscribers", encode_element(service));
    let parameters = [("namespace", Some(namespace)), context.consistency()];
    let response = context.client.ask(&path, &parameters).await.map_err(|error| {
        explain::not_found(
            error,
            &format!("the service {service}"),
            "list the services with `roost services`",
        )
    })?;

    let heading = ["RUNS", "CLIENT", "NODE", "LIST", "STILL HAS"];
    context.output.table(&response, "subscribers", heading, |subscriber| {
        let client =
            ["session", "address"].into_iter().find_map(|field| subscriber[field].as_str());
        let list = match (&subscriber["has_seen"], subscriber["list_at_ms"].as_u64()) {
            (Value::Bool(true), _) => "current".to_owned(),
            // The client's list is out of date, and the node's history does not say how old it is.
            (_, None) => "old".to_owned(),
            (_, Some(at_ms)) => format_time(at_ms),
        };
        let [runs, node, still_has] =
            ["runs", "node", "still_has"].map(|field| cell(subscriber, field));
        vec![runs, client.unwrap_or("stream").to_owned(), node, list, still_has]
    })
}

/// Prints the fields that overrides and drains have changed, with who changed them, why, and until
/// when.
pub(super) async fn effects(context: &Context, below: Option<&str>) -> Result<(), CliError> {
    let fetch_page = async |after: Option<String>| {
        let parameters = [("below", below), ("after", after.as_deref()), context.consistency()];
        context.client.ask("/v1/overrides", &parameters).await
    };
    let response = fetch_all_pages(["effects"], fetch_page).await?;

    context.output.result(&response, || {
        let heading = ["INSTANCE", "FIELD", "VALUE", "WAS", "BY", "ENDS", "REASON"];
        let rows = items(&response["effects"]).flat_map(|effect| {
            let values = effect["after"].as_object().into_iter().flatten();
            values.map(|(field, value)| {
                let change = [
                    field.trim_start_matches('/'),
                    &format_value(value),
                    &format_value(&effect["before"][field]),
                ]
                .map(str::to_owned);
                let reason = cells(&effect["reasons"][field], ["set_by", "ends_at_ms", "reason"]);
                [vec![cell(effect, "path")], change.to_vec(), reason].concat()
            })
        });
        table_with_heading(heading, rows)
    })
}

/// Formats a field's value for display. Null means that the instance did not set the field.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "default".to_owned(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

/// Returns the field `name` of `object` as a number, or 0 if it is not one.
pub(super) fn number(object: &Value, name: &str) -> u64 {
    object[name].as_u64().unwrap_or_default()
}

/// Prints the instances that have left, most recent first.
pub(super) async fn departures(context: &Context, filter: &ServiceFilter) -> Result<(), CliError> {
    let parameters =
        [("service", filter.service.as_deref()), ("namespace", filter.namespace.as_deref())];
    let response = context.client.ask("/v1/departures", &parameters).await?;

    let heading = ["TIME", "SERVICE", "WHAT", "ID", "ADDRESS", "BY", "REASON"];
    context.output.table(&response, "departures", heading, |departure| {
        let mut row = cells(departure, ["at_ms", "", "what", "id", "host", "set_by", "reason"]);
        row[1] = qualified_name(departure, "service");
        if !row[4].is_empty() {
            row[4] += &format!(":{}", departure["port"]);
        }
        row
    })
}

/// Prints the instances that came and went during the `last` period (one hour by default), most
/// recent first.
pub(super) async fn history(
    context: &Context,
    ServiceFilter { service, namespace }: &ServiceFilter,
    last: Option<Duration>,
) -> Result<(), CliError> {
    let from = last.map(|last| Clock::system().wall_ms().saturating_sub(last.as_millis() as u64));
    let from = from.map(|ms| ms.to_string());
    let parameters = [("service", service), ("namespace", namespace), ("from_ms", &from)];
    let parameters = parameters.map(|(name, value)| (name, value.as_deref()));
    let response = context.client.ask("/v1/history", &parameters).await?;

    let heading = ["TIME", "SERVICE", "WHAT", "COUNT", "LEFT", "IDS", "BY", "REASON"];
    context.output.table(&response, "changes", heading, |change| {
        let fields = ["at_ms", "", "what", "count", "left", "ids", "by", "reason"];
        let mut row = cells(change, fields);
        row[1] = qualified_name(change, "service");
        if number(change, "count") > items(&change["ids"]).count() as u64 {
            row[5] += " …";
        }
        row
    })
}

/// Prints the services and instances that match all `words`.
pub(super) async fn search(context: &Context, words: &[String]) -> Result<(), CliError> {
    let text = words.join(" ");
    let fetch_page =
        async |after: Option<String>| context.client.search(&text, after.as_deref()).await;
    let found = fetch_all_pages(["services", "instances"], fetch_page).await?;

    context.output.result(&found, || {
        let services = items(&found["services"]);
        let services =
            services.map(|item| [vec![qualified_name(item, "name")], vec![String::new(); 4]]);
        let instances = items(&found["instances"]).map(|item| {
            let address = format!("{}:{}", cell(item, "host"), item["port"]);
            let state = vec![cell(item, "id"), address, cell(item, "status"), cell(item, "health")];
            [vec![qualified_name(item, "service")], state]
        });
        let rows = services.chain(instances).map(|row| row.concat());
        table_with_heading(["SERVICE", "ID", "ADDRESS", "STATUS", "HEALTH"], rows)
    })
}

/// Prints the paths of the znodes under `below` that match all `words`.
pub(super) async fn search_znodes(
    context: &Context,
    below: &str,
    words: &[String],
) -> Result<(), CliError> {
    let text = words.join(" ");
    let fetch_page = async |after: Option<String>| {
        context.client.search_znodes(&text, below, after.as_deref()).await
    };
    let found = fetch_all_pages(["znodes"], fetch_page).await?;
    context.output.result(&found, || {
        let paths: Vec<String> = items(&found["znodes"]).map(|znode| cell(znode, "path")).collect();
        let shown = PathStyle::for_stdout().show_all(&paths);
        shown.into_iter().map(|path| path + "\n").collect::<String>()
    })
}

/// Fetches all pages. Returns the last page, with the arrays named in `lists` extended to hold the
/// items of every page.
pub(super) async fn fetch_all_pages<const N: usize>(
    lists: [&str; N],
    fetch_page: impl AsyncFn(Option<String>) -> Result<Value, Error>,
) -> Result<Value, CliError> {
    let mut merged = fetch_page(None).await?;
    while let Some(next) = merged["next"].as_str().map(str::to_owned) {
        let mut page = fetch_page(Some(next)).await?;
        for list in lists {
            let mut all = merged[list].take();
            if let (Some(all), Some(more)) = (all.as_array_mut(), page[list].as_array_mut()) {
                all.append(more);
            }
            page[list] = all;
        }
        merged = page;
    }
    Ok(merged)
}

/// Prints the user's identity and permissions at `path`.
pub(super) async fn who_am_i(context: &Context, path: Option<&str>) -> Result<(), CliError> {
    let me = context.client.who_am_i(path).await?;
    context.output.result(&me, || {
        let groups = if me.groups.is_empty() {
            String::new()
        } else {
            format!(" (groups: {})", me.groups.join(", "))
        };

        let requested = [(&me.path, &me.may)];
        let others = me.patterns.iter().map(|grant| (&grant.pattern, &grant.may));
        let permissions = requested.into_iter().chain(others).map(|(path, may)| {
            let may = if may.is_empty() { "nothing".to_owned() } else { may.join(", ") };
            format!("permissions for {path}: {may}\n")
        });
        format!("{}{groups}\n{}", me.name, permissions.collect::<String>())
    })
}
