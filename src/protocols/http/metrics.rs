//! Metrics of the HTTP API. Each route has fixed arrays of atomic counters, so recording a request
//! is cheap. The counters are formatted only when Prometheus scrapes them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::{Method, StatusCode};
use parking_lot::Mutex;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, ServiceLoss, Stage};
use roost_core::api::{LinkState, Sites};
use roost_core::limits::HTTP_REQUESTS_MAX;
use roost_core::types::{BrokenLink, CatchUp, NodeId};

use crate::metrics::description;
use crate::services::incidents::Outages;

/// The upper bound of the first latency bucket, in µs. Each following bound is twice the previous
/// one.
const FIRST_BUCKET_US: u64 = 128;
/// The number of finite latency buckets, which reach about 4 s. The `+Inf` bucket follows them.
const BUCKETS: usize = 16;
const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "DELETE", "other"];
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// What a node knows about its links and its progress.
pub(crate) struct NodeVitals<'a> {
    pub(crate) id: NodeId,
    pub(crate) broken_links: &'a [BrokenLink],
    pub(crate) catching_up: &'a [CatchUp],
    pub(crate) stage_waits_ms: &'a [(Stage, u64)],
}

pub(crate) struct Meters {
    /// One permit per in-flight request.
    requests: FairLimit,
    /// Populated when the router is built.
    routes: Mutex<Vec<Arc<RouteMeter>>>,
}

impl Default for Meters {
    fn default() -> Meters {
        Meters { requests: FairLimit::new(HTTP_REQUESTS_MAX), routes: Mutex::default() }
    }
}

impl Meters {
    pub(crate) fn register_route(&self, template: &str) -> Arc<RouteMeter> {
        // The methods of a route are registered separately if they need different permissions.
        let mut routes = self.routes.lock();
        if let Some(meter) = routes.iter().find(|route| route.template == template) {
            return meter.clone();
        }

        let meter =
            Arc::new(RouteMeter { template: template.to_owned(), methods: Default::default() });
        routes.push(meter.clone());
        meter
    }

    #[cfg(test)]
    pub(crate) fn templates(&self) -> Vec<String> {
        self.routes.lock().iter().map(|route| route.template.clone()).collect()
    }

    pub(crate) fn requests(&self) -> &FairLimit {
        &self.requests
    }

    /// Renders the metrics page for Prometheus.
    ///
    /// Besides the request counters, the page has `gauges`, the services that have lost providers
    /// (`losing`) or receive no traffic (`outages`), and the `problems` that have no metric of
    /// their own. `cluster` is the cluster ID and whether this node is a voter.
    pub(crate) fn render(
        &self,
        gauges: Vec<Gauge>,
        (losing, outages): (&[ServiceLoss], &Outages),
        problems: &BTreeMap<&'static str, u64>,
        cluster: Option<(&str, bool)>,
        vitals: NodeVitals<'_>,
        sites: &Sites,
    ) -> String {
        let mut page = Page::default();
        page.write_header("roost_http_requests_under_way", "gauge");
        page.write_sample("roost_http_requests_under_way", &[], self.requests.taken());
        for (name, value) in gauges {
            page.write_header(name, "gauge");
            page.write_sample(name, &[], value);
        }

        for (name, is_lost) in
            [("roost_service_providers_lost", true), ("roost_service_providers_left", false)]
        {
            page.write_header(name, "gauge");
            for ServiceLoss { service, lost, left } in losing {
                let count = if is_lost { lost } else { left };
                page.write_sample(name, &[("service", service)], *count as f64);
            }
        }

        page.write_header("roost_service_unserved", "gauge");
        for ((service, set_by), instances) in outages {
            let labels = [("service", service.as_str()), ("set_by", set_by.as_str())];
            page.write_sample("roost_service_unserved", &labels, *instances as f64);
        }

        page.write_header("roost_problems", "gauge");
        for (problem, count) in problems {
            page.write_sample("roost_problems", &[("problem", problem)], *count as f64);
        }

        if let Some((cluster_id, is_voter)) = cluster {
            let role = if is_voter { "voter" } else { "learner" };
            page.write_header("roost_cluster_info", "gauge");
            page.write_sample(
                "roost_cluster_info",
                &[("cluster_id", cluster_id), ("role", role)],
                1.0,
            );
        }

        page.write_broken_links(vitals.id, vitals.broken_links);
        page.write_catching_up(vitals.catching_up);
        page.write_stage_waits(vitals.stage_waits_ms);
        page.write_sites(sites);
        self.write_requests(&mut page);
        page.0 + "# EOF\n"
    }

    fn write_requests(&self, page: &mut Page) {
        let routes = self.routes.lock();
        let methods = routes.iter().flat_map(|route| {
            let labels = move |method| [("route", route.template.as_str()), ("method", method)];
            METHODS.into_iter().map(labels).zip(&route.methods)
        });
        let is_used = |meter: &MethodMeter| meter.classes.iter().any(|count| load(count) > 0);
        let used: Vec<_> = methods.filter(|(_, meter)| is_used(meter)).collect();

        page.write_header("roost_http_requests", "counter");
        for ([route, method], meter) in &used {
            for (class, count) in CLASSES.iter().zip(&meter.classes) {
                if load(count) > 0 {
                    let labels = [*route, *method, ("status", class)];
                    page.write_sample("roost_http_requests_total", &labels, load(count));
                }
            }
        }

        page.write_header("roost_http_request_duration_seconds", "histogram");
        for (labels, meter) in &used {
            // Derive the count from the buckets, so that the two always agree.
            let mut total = 0;
            for (index, count) in meter.buckets.iter().enumerate() {
                // Each bucket's bound is twice the previous one, and the last bucket is unbounded.
                // Prometheus expects cumulative counts.
                let bound_s = (FIRST_BUCKET_US << index) as f64 / 1e6;
                let bound = if index < BUCKETS { bound_s.to_string() } else { "+Inf".to_owned() };
                total += load(count);
                let labels = [("le", bound.as_str()), labels[0], labels[1]];
                page.write_sample("roost_http_request_duration_seconds_bucket", &labels, total);
            }

            let sum_s = load(&meter.sum_us) as f64 / 1e6;
            page.write_sample("roost_http_request_duration_seconds_sum", labels, sum_s);
            page.write_sample("roost_http_request_duration_seconds_count", labels, total);
        }
    }
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// A metrics page in the OpenMetrics text format.
#[derive(Default)]
struct Page(String);

impl Page {
    fn write_stage_waits(&mut self, waits_ms: &[(Stage, u64)]) {
        self.write_header("roost_stage_waiting_seconds", "gauge");
        for (stage, waiting_ms) in waits_ms {
            let labels = [("stage", stage.name())];
            self.write_sample("roost_stage_waiting_seconds", &labels, *waiting_ms as f64 / 1e3);
        }
    }

    fn write_broken_links(&mut self, from: NodeId, links: &[BrokenLink]) {
        self.write_header("roost_broken_link", "gauge");
        for link in links {
            let detour = match link.relays.as_deref() {
                None => "none".to_owned(),
                Some([]) => "reverse".to_owned(),
                Some(relays) => relays.iter().map(NodeId::to_string).collect::<Vec<_>>().join(","),
            };
            let from = from.to_string();
            let to = link.to.to_string();
            let labels = [("from", from.as_str()), ("to", &to), ("detour", &detour)];
            self.write_sample("roost_broken_link", &labels, 1.0);
        }
    }

    fn write_catching_up(&mut self, members: &[CatchUp]) {
        self.write_header("roost_catch_up_bytes", "gauge");
        for member in members {
            let node = member.node.to_string();
            let bytes = member.remaining_bytes.map_or(f64::NAN, |bytes| bytes as f64);
            self.write_sample("roost_catch_up_bytes", &[("member", node.as_str())], bytes);
        }
    }

    fn write_sites(&mut self, sites: &Sites) {
        let names = [
            "roost_site_reachable",
            "roost_site_age_seconds",
            "roost_site_instances",
            "roost_site_failover_services",
        ];

        for (index, name) in names.into_iter().enumerate() {
            self.write_header(name, "gauge");
            for link in sites.links.iter().filter(|link| link.state != LinkState::Unlinking) {
                let values = [
                    f64::from(u8::from(link.state == LinkState::Linked)),
                    link.age_ms.map_or(f64::NAN, |age_ms| age_ms as f64 / 1e3),
                    link.instances as f64,
                    link.failovers.len() as f64,
                ];
                self.write_sample(name, &[("site_name", link.name.as_str())], values[index]);
            }
        }

        self.write_header("roost_site_evacuated", "gauge");
        for evacuation in &sites.evacuations {
            self.write_sample(
                "roost_site_evacuated",
                &[("site_name", evacuation.site.as_str())],
                1.0,
            );
        }
    }

    fn write_header(&mut self, name: &str, kind: &str) {
        self.0 += &format!("# HELP {name} {}.\n# TYPE {name} {kind}\n", description(name));
    }

    fn write_sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl fmt::Debug) {
        self.0 += name;
        for (index, (label, text)) in labels.iter().enumerate() {
            let text = text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
            self.0 += &format!("{}{label}=\"{text}\"", if index == 0 { '{' } else { ',' });
        }
        self.0 += &format!("{} {value:?}\n", if labels.is_empty() { "" } else { "}" });
    }
}

#[derive(Debug)]
pub(crate) struct RouteMeter {
    template: String,
    methods: [MethodMeter; METHODS.len()],
}

impl RouteMeter {
    pub(crate) fn method(&self, method: &Method) -> &MethodMeter {
        let index = METHODS.iter().position(|name| *name == method.as_str());
        &self.methods[index.unwrap_or(METHODS.len() - 1)]
    }
}

#[derive(Debug, Default)]
pub(crate) struct MethodMeter {
    classes: [AtomicU64; CLASSES.len()],
    buckets: [AtomicU64; BUCKETS + 1],
    sum_us: AtomicU64,
}

impl MethodMeter {
    pub(crate) fn record(&self, status: StatusCode, duration: Duration) {
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES.len()) - 1;
        let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.classes[class].fetch_add(1, Ordering::Relaxed);
        self.buckets[bucket_index(duration_us)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(duration_us, Ordering::Relaxed);
    }
}

fn bucket_index(duration_us: u64) -> usize {
    let doublings = u64::BITS - (duration_us.saturating_sub(1) / FIRST_BUCKET_US).leading_zeros();
    (doublings as usize).min(BUCKETS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_falls_into_the_first_bucket_that_holds_it() {
        for (duration_us, bucket) in [
            (0, 0),
            (1, 0),
            (128, 0),
            (129, 1),
            (256, 1),
            (257, 2),
            (128 << 15, 15),
            ((128 << 15) + 1, 16),
            (u64::MAX, 16),
        ] {
            assert_eq!(bucket_index(duration_us), bucket, "{duration_us}");
        }
    }

    #[test]
    fn the_page_shows_what_was_counted_and_nothing_else() {
        let meters = Meters::default();
        let route = meters.register_route("/v1/znodes/{path}");
        meters.register_route("/healthz");
        route.method(&Method::PUT).record(StatusCode::OK, Duration::from_micros(200));
        route.method(&Method::PUT).record(StatusCode::CONFLICT, Duration::from_secs(100));

        let page = {
            let losing = [ServiceLoss { service: "a\"b\\\n".to_owned(), lost: 3, left: 1 }];
            let gauges = vec![("roost_zxid", 7.0)];
            let problems = [("clocks", 1)].into();
            meters.render(
                gauges,
                (&losing, &Outages::new()),
                &problems,
                Some(("c0ffee", true)),
                NodeVitals {
                    id: 1,
                    broken_links: &[BrokenLink::new(3, String::new(), Some(vec![2, 4]))],
                    catching_up: &[CatchUp::new(2, Some(4_096))],
                    stage_waits_ms: &[(Stage::Syncing, 3_500)],
                },
                &Sites::default(),
            )
        };

        let labels = r#"route="/v1/znodes/{path}",method="PUT""#;
        for line in [
            format!(r#"roost_http_requests_total{{{labels},status="2xx"}} 1"#),
            format!(r#"roost_http_requests_total{{{labels},status="4xx"}} 1"#),
            format!(r#"roost_http_request_duration_seconds_bucket{{le="0.000128",{labels}}} 0"#),
            format!(r#"roost_http_request_duration_seconds_bucket{{le="0.000256",{labels}}} 1"#),
            format!(r#"roost_http_request_duration_seconds_bucket{{le="+Inf",{labels}}} 2"#),
            format!(r#"roost_http_request_duration_seconds_count{{{labels}}} 2"#),
            "roost_zxid 7.0".to_owned(),
            r#"roost_cluster_info{cluster_id="c0ffee",role="voter"} 1.0"#.to_owned(),
            r#"roost_problems{problem="clocks"} 1.0"#.to_owned(),
            r#"roost_broken_link{from="1",to="3",detour="2,4"} 1.0"#.to_owned(),
            r#"roost_catch_up_bytes{member="2"} 4096.0"#.to_owned(),
            r#"roost_service_providers_lost{service="a\"b\\\n"} 3.0"#.to_owned(),
            r#"roost_service_providers_left{service="a\"b\\\n"} 1.0"#.to_owned(),
            "roost_http_requests_under_way 0".to_owned(),
        ] {
            assert!(page.lines().any(|shown| shown == line), "{line} is not in\n{page}");
        }
        assert!(!page.contains("healthz"));
    }
}
