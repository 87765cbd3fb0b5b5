//! Renders instance lists for other tools: Prometheus's HTTP service discovery, and nginx
//! `upstream` blocks.
//!
//! ZooKeeper clients can register arbitrary data. An instance that the tool could not use is
//! omitted, and the output says why, because a single invalid line would make nginx reject the
//! whole file.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::slice;

use axum::http::HeaderValue;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::View;
use roost_core::access::Right;
use roost_core::api::validate_host;
use roost_core::limits::DISCOVERY_SERVICES_MAX;
use roost_core::registry::{Health, Instance, addr, namespaced};
use roost_core::tree::Tree;
use roost_core::types::{Code, ZnodePath, map_of};

use crate::http::request::read;
use crate::http::request::read::Freshness;
use crate::http::watch::events::append_json;
use crate::http::{
    Caller, HttpResult, HttpServer, QueryRequest, ReadParams, ServiceError, answer, long_read,
};
use crate::services::discovery::{Selection, ServiceView, view};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PrometheusParams {
    /// The service name, or a comma-separated list of names.
    service: String,
    /// The services' namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
    /// The consistency level of the read. Default: `stale`, so that scraping continues without a
    /// quorum.
    #[param(inline)]
    consistency: Option<Freshness>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct NginxParams {
    /// The service name.
    upstream: String,
    /// The service's namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
    /// The name of the upstream block. Default: the service name.
    name: Option<String>,
    /// The consistency level of the read. Default: `stale`.
    #[param(inline)]
    consistency: Option<Freshness>,
}

/// A Prometheus target group for one instance.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TargetGroup {
    /// The instance's `host:port`. Empty if Prometheus could not scrape the instance, in which case
    /// the label `__meta_roost_left_out` gives the reason.
    targets: Vec<String>,
    /// The labels `__meta_roost_service`, `__meta_roost_id`, `__meta_roost_status`,
    /// `__meta_roost_health` and `__meta_roost_weight`, and `__meta_roost_metadata_<key>` for each
    /// metadata entry.
    labels: BTreeMap<String, String>,
}

/// Returns the instances of one or more services as Prometheus targets (`http_sd_configs`).
#[utoipa::path(get, path = "/v1/sd/prometheus", tag = "services", params(PrometheusParams),
    responses((status = 200, description = "One target group per instance", body = Vec<TargetGroup>)))]
pub(crate) async fn prometheus_targets(
    QueryRequest { server, caller, params }: QueryRequest<PrometheusParams>,
) -> HttpResult {
    // Ignore duplicate names.
    let mut services: Vec<&str> = Vec::new();
    for service in params.service.split(',') {
        if !services.contains(&service) {
            services.push(service);
        }
    }
    if services.contains(&"") {
        let message = format!("service is {:?}: it contains an empty name", params.service);
        return Err(ServiceError::bad_arguments(message));
    }
    read::in_range("the number of services", services.len(), 1..=DISCOVERY_SERVICES_MAX)?;

    let view = read_view(&server, params.consistency).await?;
    let selections = services.into_iter().map(|service| select_service(&params.namespace, service));
    let selections = selections.collect::<Result<Vec<Selection>, ServiceError>>()?;
    let bytes = view::estimate_large_response_bytes(&view.tree, &selections);
    long_read(server.node().clone(), caller.client_network(), view, Some(bytes), move |tree| {
        // Encode one instance at a time, because the JSON takes less memory than the parsed
        // instances.
        let mut text = vec![b'['];
        for selection in selections {
            let service = selection.service.clone();
            visit_instances(&server, tree, selection, false, &caller, |instance| {
                if text.len() > 1 {
                    text.push(b',');
                }
                append_json(&mut text, &target_group(&service, &instance));
            })?;
        }
        text.push(b']');
        Ok(answer::bytes_at(answer::JSON, tree.zxid(), text))
    })
    .await
}

/// Returns an nginx `upstream` block for a service.
///
/// The block lists the instances that are `up` and have a weight above 0. Instances whose health
/// probes fail are omitted, unless all of them fail. An instance that nginx could not use appears
/// as a comment, with the reason.
#[utoipa::path(get, path = "/v1/sd/nginx", tag = "services", params(NginxParams),
    responses((status = 200, description = "The nginx upstream block", body = String, content_type = "text/plain")))]
pub(crate) async fn nginx_upstream(
    QueryRequest { server, caller, params }: QueryRequest<NginxParams>,
) -> HttpResult {
    let name = params.name.as_deref().unwrap_or(&params.upstream);
    if name.is_empty() || !name.chars().all(is_upstream_name_char) {
        let message = format!(
            "{name:?} is not a valid upstream name: set the name parameter, using only \
                 letters, digits and `_.-`"
        );
        return Err(ServiceError::bad_arguments(message));
    }

    let view = read_view(&server, params.consistency).await?;
    let selection = select_service(&params.namespace, &params.upstream)?;
    let bytes = view::estimate_large_response_bytes(&view.tree, slice::from_ref(&selection));
    let name = name.to_owned();
    long_read(server.node().clone(), caller.client_network(), view, Some(bytes), move |tree| {
        let mut instances = Vec::new();
        visit_instances(&server, tree, selection, true, &caller, |(id, health, instance)| {
            // nginx has no use for the labels, which take most of an instance's memory.
            instances.push((id, health, Instance { metadata: BTreeMap::new(), ..instance }));
        })?;

        let text = render_upstream(&name, &instances);
        let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
        Ok(answer::bytes_at(content_type, tree.zxid(), text))
    })
    .await
}

/// Returns a view of the tree. Unlike other reads, these default to `stale`.
async fn read_view(
    server: &HttpServer,
    requested: Option<Freshness>,
) -> Result<View, ServiceError> {
    let consistency = requested.or(Some(Freshness::Stale));
    ReadParams { consistency, min_zxid: None }.view(server).await
}

/// Selects a service. Fails if the service name or namespace is invalid.
fn select_service(namespace: &str, service: &str) -> Result<Selection, ServiceError> {
    namespaced(namespace, &ZnodePath::parse("/services")?.child(service)?)?;
    Ok(Selection::new(namespace, service))
}

/// An instance with its ID and health.
type NamedInstance = (String, Health, Instance);

/// Calls `visit` with a service's instances in all layouts, sorted by ID. Instances that lost their
/// address to another session are omitted.
///
/// A service that does not exist counts as empty, because the tools would interpret an error as a
/// failure of the registry.
fn visit_instances(
    server: &HttpServer,
    tree: &Tree,
    selection: Selection,
    healthy_only: bool,
    caller: &Caller,
    mut visit: impl FnMut(NamedInstance),
) -> Result<(), ServiceError> {
    view::authorize(server.node(), caller, tree, &selection, Right::Read)?;
    let service = match ServiceView::new(tree, &caller.authority, selection) {
        Ok(service) => service,
        Err(err) if err.has_code(Code::NoNode) => return Ok(()),
        Err(err) => return Err(err),
    };

    let mut instances = service.instances();
    if healthy_only {
        instances.retain_healthy();
    }
    for (main, _) in instances.all {
        let main = service.with_labels(main);
        visit((main.path.name().to_owned(), main.reported_health(), main.instance));
    }
    Ok(())
}

/// Returns an instance's `host:port`. Fails with the reason if other tools could not use it.
fn usable_address(instance: &Instance) -> Result<String, String> {
    let host = validate_host(&instance.host);
    let host = host.map_err(|reason| format!("host {:?} {reason}", instance.host))?;
    if !host.is_ascii() {
        return Err(format!("host {host:?} contains non-ASCII characters"));
    }
    Ok(addr(&host, instance.port))
}

fn target_group(service: &str, (id, health, instance): &NamedInstance) -> TargetGroup {
    let label = |name: &str, value: &str| (format!("__meta_roost_{name}"), value.to_owned());
    let mut labels: BTreeMap<String, String> = map_of([
        label("service", service),
        label("id", id),
        label("status", &instance.status),
        label("health", health.name()),
        label("weight", &instance.weight.to_string()),
    ]);

    // Label names may contain only letters, digits and underscores.
    for (key, value) in &instance.metadata {
        let key: String =
            key.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
        labels.insert(format!("__meta_roost_metadata_{key}"), value.clone());
    }
    labels.extend(instance.site.iter().map(|site| label("site", site)));

    let mut targets = Vec::new();
    match usable_address(instance) {
        Ok(target) => targets.push(target),
        Err(reason) => labels.extend([label("left_out", &reason)]),
    }
    TargetGroup { targets, labels }
}

fn render_upstream(name: &str, instances: &[NamedInstance]) -> String {
    let mut text = format!("upstream {name} {{\n");
    let mut servers = 0;

    for (id, _, instance) in instances {
        if !instance.wants_traffic() {
            continue;
        }
        let written = match usable_address(instance) {
            Ok(address) => {
                servers += 1;
                writeln!(text, "    server {address} weight={};", instance.weight)
            }
            // The ID and the host are quoted, so that neither can break out of the comment.
            Err(reason) => writeln!(text, "    # left out {id:?}: {reason}"),
        };
        written.expect("writing to a string");
    }

    if servers == 0 {
        // nginx rejects an upstream without servers. With this placeholder it responds with 502.
        text += "    server 127.0.0.1:1 down;\n";
    }
    text + "}\n"
}

fn is_upstream_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_.-".contains(c)
}

#[cfg(test)]
mod tests {
    use roost_core::registry::{Layouts, parse_instance};

    use super::{Health, Instance, NamedInstance, render_upstream, target_group};

    fn provider(host: &str, weight: u32, status: &str) -> Instance {
        let json = serde_json::json!({
            "host": host, "port": 80, "weight": weight, "status": status, "metadata": {"zone-id": "a\"b"}
        });
        let layouts = Layouts::default();
        let list = layouts.list_at("/services/web/providers").unwrap();
        parse_instance(&list, "a", Some(json.to_string().as_bytes())).unwrap()
    }

    fn named_instance(id: &str, host: &str, weight: u32, status: &str) -> NamedInstance {
        (id.to_owned(), Health::Healthy, provider(host, weight, status))
    }

    #[test]
    fn upstream_lists_serving_instances_and_explains_unusable_ones() {
        let all = [
            named_instance("a", "10.0.0.1", 7, "up"),
            named_instance("b", "::1", 100, "up"),
            named_instance("c", "[::1]", 100, "up"),
            named_instance("d", "10.0.0.2", 0, "up"),
            named_instance("e", "10.0.0.3", 9, "draining"),
            named_instance("f", "127.0.0.1:9002", 9, "up"),
            named_instance("g", "0.0.0.0", 9, "up"),
            named_instance("h\nserver evil;", "x; } server evil\n", 9, "up"),
        ];

        let text = render_upstream("web", &all);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[..4],
            [
                "upstream web {",
                "    server 10.0.0.1:80 weight=7;",
                "    server [::1]:80 weight=100;",
                "    server [::1]:80 weight=100;"
            ]
        );
        for (line, word) in lines[4..7].iter().zip(["port", "reach", "space"]) {
            assert!(line.starts_with("    # left out ") && line.contains(word), "{line}");
        }
        assert_eq!(lines[7..], ["}"]);

        let none = render_upstream("web", &all[3..5]);
        assert_eq!(none, "upstream web {\n    server 127.0.0.1:1 down;\n}\n");
    }

    #[test]
    fn unusable_target_is_replaced_by_the_reason() {
        let group = target_group("web", &named_instance("a", "127.0.0.1:9002", 7, "up"));
        assert!(group.targets.is_empty());
        assert!(group.labels["__meta_roost_left_out"].contains("port"));
    }

    #[test]
    fn metadata_becomes_valid_prometheus_labels() {
        let found = ("a".to_owned(), Health::Suspect, provider("::1", 7, "up"));
        let group = target_group("web", &found);
        assert_eq!(group.targets, ["[::1]:80"]);

        let labels: Vec<(&str, &str)> =
            group.labels.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        assert_eq!(
            labels,
            [
                ("__meta_roost_health", "suspect"),
                ("__meta_roost_id", "a"),
                ("__meta_roost_metadata_zone_id", "a\"b"),
                ("__meta_roost_service", "web"),
                ("__meta_roost_status", "up"),
                ("__meta_roost_weight", "7"),
            ]
        );
    }
}
