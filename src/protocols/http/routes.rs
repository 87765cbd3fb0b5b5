use axum::Router;
use axum::body::Bytes;
use axum::middleware::from_fn_with_state;
use utoipa::openapi::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};
use utoipa_axum::routes;

use roost_core::access::Right;

use super::front::{Front, Gate, front, nowhere};
use super::services::{
    discovery, drain, list, live, metadata, registrations, stream, subscribers, versions,
};
use super::{
    HttpServer, access, audit, backup, cluster, history, incidents, multi, openapi, operation,
    overrides, overview, policies, policy_trial, protection, remark, search, sessions, undo, watch,
    znodes,
};

const READERS: Gate = Gate::Cluster(Right::Read);
const OPERATORS: Gate = Gate::Cluster(Right::Operate);
const ADMINISTRATORS: Gate = Gate::Cluster(Right::Administer);

/// Builds the router of the HTTP API. Unknown URLs get the documented JSON error body as well.
pub fn router(server: HttpServer) -> Router {
    let (router, operations) = declare(Some(&server));
    server.0.document.get_or_init(|| Bytes::from(json(operations)));
    router.fallback(nowhere).with_state(server)
}

/// Returns the OpenAPI document as JSON.
pub fn document() -> String {
    json(declare(None).1)
}

fn json(operations: OpenApi) -> String {
    openapi::complete(operations).to_json().expect("the document is plain JSON")
}

/// Declares all routes. If `server` is `None`, no middleware is attached, and the result is only
/// useful for its OpenAPI document.
fn declare(server: Option<&HttpServer>) -> (Router<HttpServer>, OpenApi) {
    let routes = Routes { server, api: OpenApiRouter::with_openapi(openapi::head()) };
    routes
        .tree(routes!(
            znodes::get_znode,
            znodes::head_znode,
            znodes::create_znode,
            znodes::set_data,
            znodes::delete_znode
        ))
        .tree(routes!(znodes::get_children))
        .tree(routes!(znodes::get_acl, znodes::set_acl))
        .tree(routes!(znodes::get_watchers))
        .bounded(routes!(multi::multi))
        .bounded(routes!(undo::get_deletions))
        .bounded(routes!(undo::get_emptied))
        .bounded(routes!(undo::undo))
        .bounded(routes!(sessions::open_session, sessions::list_sessions))
        .bounded(routes!(sessions::renew_session, sessions::close_session, sessions::get_session))
        .of_services(routes!(list::list_services), true)
        .of_services(routes!(list::get_service), true)
        .bounded(routes!(list::list_conflicts))
        .bounded(routes!(metadata::put_metadata, metadata::get_metadata))
        .bounded(routes!(discovery::prometheus_targets))
        .bounded(routes!(discovery::nginx_upstream))
        .of_services(routes!(registrations::register_provider), true)
        .of_services(routes!(registrations::deregister_provider), true)
        .of_services(
            routes!(registrations::register_consumer, registrations::deregister_consumer),
            true,
        )
        .bounded(routes!(registrations::register))
        .bounded(routes!(registrations::deregister))
        .of_services(routes!(drain::drain_provider, drain::get_drain), false)
        .free(routes!(drain::drain_instance, drain::get_drain_of))
        .bounded(routes!(drain::drain_many, drain::end_drain))
        .bounded(routes!(subscribers::get_subscribers))
        .bounded(routes!(overrides::list_effects))
        .bounded(routes!(protection::get_protection))
        .bounded(routes!(protection::confirm_removal))
        .bounded(routes!(policies::list_policies))
        .bounded(routes!(policies::get_policy, policies::set_policy, policies::remove_policy))
        .bounded(routes!(policy_trial::test_policy))
        .operating(routes!(audit::get_audit), false, Gate::Clients)
        .operating(routes!(overview::get_overview), false, Gate::Clients)
        .operating(routes!(incidents::get_incidents, remark::remark), false, Gate::Clients)
        .operating(routes!(history::get_history), false, Gate::Clients)
        .operating(routes!(history::get_departures), false, Gate::Clients)
        .operating(routes!(access::who_am_i), false, Gate::Clients)
        .bounded(routes!(search::search))
        .bounded(routes!(search::search_znodes))
        .operating(routes!(access::get_access), false, ADMINISTRATORS)
        .operating(routes!(access::get_clients), false, ADMINISTRATORS)
        .operating(routes!(access::set_logins), true, ADMINISTRATORS)
        .operating(routes!(access::set_user, access::remove_user), true, ADMINISTRATORS)
        .operating(routes!(access::create_token), true, ADMINISTRATORS)
        .operating(routes!(access::revoke_token), true, ADMINISTRATORS)
        .operating(routes!(access::set_grant, access::remove_grant), true, ADMINISTRATORS)
        .operating(routes!(access::test_access), false, ADMINISTRATORS)
        .of_services(routes!(live::register_live), false)
        .of_services(routes!(watch::subscribe_service), false)
        .free(routes!(watch::watch, stream::watch_services))
        .free(routes!(versions::watch_version))
        .bounded(routes!(versions::get_version))
        .bounded(routes!(versions::versions))
        .free(routes!(watch::poll))
        .operating(routes!(cluster::get_cluster), false, Gate::Clients)
        .operating(routes!(cluster::get_checkup), false, OPERATORS)
        .operating(routes!(cluster::get_nodes), false, READERS)
        .operating(routes!(history::get_samples), false, READERS)
        .operating(routes!(backup::get_backup, backup::record_backup), false, ADMINISTRATORS)
        .operating(routes!(cluster::init_cluster), true, ADMINISTRATORS)
        .operating(routes!(backup::restore_cluster), true, ADMINISTRATORS)
        .operating(routes!(cluster::add_learner), true, ADMINISTRATORS)
        .operating(routes!(cluster::set_addresses), true, ADMINISTRATORS)
        .operating(routes!(cluster::promote_node), true, ADMINISTRATORS)
        .operating(routes!(cluster::remove_node), true, ADMINISTRATORS)
        .operating(routes!(cluster::transfer_leadership), true, ADMINISTRATORS)
        .operating(routes!(operation::get_digest), false, Gate::Clients)
        .operating(routes!(operation::healthz), false, Gate::Open)
        .operating(routes!(operation::readyz), false, Gate::Open)
        .operating(routes!(operation::metrics), false, READERS)
        .operating(routes!(operation::commands), false, READERS)
        .operating(routes!(operation::command, operation::run_command), false, Gate::Clients)
        .operating(routes!(operation::openapi_json), false, Gate::Clients)
        .api
        .split_for_parts()
}

/// A builder that adds each route to both the router and the OpenAPI document.
struct Routes<'a> {
    server: Option<&'a HttpServer>,
    api: OpenApiRouter<HttpServer>,
}

impl Routes<'_> {
    /// Adds a route whose requests count towards the concurrency limit.
    fn bounded(self, methods: UtoipaMethodRouter<HttpServer>) -> Self {
        let methods = self.fronted(methods, true, None);
        Self { api: self.api.routes(methods), ..self }
    }

    /// Adds a route for streams or long polls. These only wait, so they do not count towards the
    /// concurrency limit.
    fn free(self, methods: UtoipaMethodRouter<HttpServer>) -> Self {
        let methods = self.fronted(methods, false, None);
        Self { api: self.api.routes(methods), ..self }
    }

    /// Adds a route under `/v1/services`, and its equivalent under `/v1/ns/{namespace}/services`.
    fn of_services(self, methods: UtoipaMethodRouter<HttpServer>, is_limited: bool) -> Self {
        let (schemas, paths, handlers) = methods.clone();
        let in_namespace = (schemas, openapi::in_namespace(paths), handlers);
        let in_namespace = self.fronted(in_namespace, is_limited, None);
        let methods = self.fronted(methods, is_limited, None);
        Self { api: self.api.routes(methods).routes(in_namespace), ..self }
    }

    /// Adds a route for operators. `is_limited` says whether it counts towards the concurrency
    /// limit, which is set for changes to the cluster.
    fn operating(
        self,
        methods: UtoipaMethodRouter<HttpServer>,
        is_limited: bool,
        gate: Gate,
    ) -> Self {
        let methods = self.fronted(methods, is_limited, Some(gate));
        Self { api: self.api.routes(methods), ..self }
    }

    /// Adds a route that ends in a znode path. The root znode needs a second route, because the
    /// router's wildcard does not match an empty string. To clients, both are the same operation.
    fn tree(self, methods: UtoipaMethodRouter<HttpServer>) -> Self {
        let root = template(&methods).trim_end_matches(openapi::WILDCARD).to_owned();
        let (schemas, paths, methods) = self.fronted(methods, true, None);
        let api = self.api.routes((schemas, paths, methods.clone())).route(&root, methods);
        Self { api, ..self }
    }

    /// Wraps the handlers in the per-route middleware. `operator_gate` is set for operator routes.
    fn fronted(
        &self,
        methods: UtoipaMethodRouter<HttpServer>,
        is_limited: bool,
        operator_gate: Option<Gate>,
    ) -> UtoipaMethodRouter<HttpServer> {
        let Some(server) = self.server else { return methods };

        let meter = server.0.meters.route(&openapi::plain(&template(&methods)));
        let operates = operator_gate.is_some();
        let gate = operator_gate.unwrap_or(Gate::Clients);
        let without_query = methods.1.paths.values().flat_map(openapi::without_query).collect();
        let state = Front {
            server: server.clone(),
            meter,
            bounded: is_limited,
            operates,
            gate,
            without_query,
        };

        let (schemas, paths, methods) = methods;
        (schemas, paths, methods.layer(from_fn_with_state(state, front)))
    }
}

fn template(methods: &UtoipaMethodRouter<HttpServer>) -> String {
    methods.1.paths.keys().next().cloned().unwrap_or_default()
}
