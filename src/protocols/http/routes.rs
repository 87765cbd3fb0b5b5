use axum::Router;
use axum::body::Bytes;
use utoipa::openapi::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use roost_core::access::Right;

use super::changes::{audit, deletions, edits, preview, undo};
use super::cluster::{access, access_trial, backup, operation};
use super::incidents::{history, overview};
use super::policies::{blocks, mode, overrides, policy_trial, protection};
use super::request::front::fallback;
use super::request::route::{Gate, RouteState};
use super::request::{caching, create_only};
use super::services::prune;
use super::services::{
    discovery, drain, list, live, metadata, mirrors, receipts, registrations, stream, subscribers,
    versions,
};
use super::sites::{self, evacuations, export, links};
use super::watch::providers;
use super::znodes::{children, keys, locks, multi, search, sessions};
use super::{HttpServer, cluster, incidents, openapi, policies, retries, watch, znodes};
use crate::http_server::erased;

/// Like `utoipa_axum::routes!`, but erases the type of each handler.
///
/// That macro finds a handler's documentation by the handler's name. The erased handler therefore
/// gets the same name, and the glob import makes the documentation visible next to it.
///
/// Each route gets a function of its own. Inlined into [`declare`], they would add up to more than
/// a megabyte of code, which takes the optimizer minutes.
macro_rules! routes {
    ($($module:ident::$handler:ident),+ $(,)?) => {{
        #[inline(never)]
        fn route() -> UtoipaMethodRouter<HttpServer> {
            $(
                #[allow(unused_imports, reason = "several handlers can share a module")]
                use $module::*;
                let $handler = erased!($module::$handler);
            )+
            utoipa_axum::routes!($($handler),+)
        }
        route()
    }};
}

const READERS: Gate = Gate::Cluster(Right::Read);
const OPERATORS: Gate = Gate::Cluster(Right::Operate);
const ADMINISTRATORS: Gate = Gate::Cluster(Right::Administer);

/// Builds the router of the HTTP API. Unknown URLs get the documented JSON error body as well.
pub fn router(server: HttpServer) -> Router {
    let (router, operations) = declare(Some(&server));
    server.0.document.get_or_init(|| Bytes::from(render_document(operations)));
    router.fallback(fallback).with_state(server)
}

/// Returns the OpenAPI document as JSON.
pub fn document() -> String {
    render_document(declare(None).1)
}

fn render_document(operations: OpenApi) -> String {
    openapi::complete(operations).to_json().expect("the document is plain JSON")
}

/// Declares all routes. If `server` is `None`, no middleware is attached, and the result is only
/// useful for its OpenAPI document.
fn declare(server: Option<&HttpServer>) -> (Router<HttpServer>, OpenApi) {
    let routes = Routes { server, api: OpenApiRouter::with_openapi(openapi::base_document()) };

    // The boolean argument of `namespaced` and `for_operators` says whether the route counts
    // towards the concurrency limit.
    routes
        .with_znode_path(routes!(
            znodes::get_znode,
            znodes::head_znode,
            znodes::create_znode,
            znodes::set_data,
            znodes::delete_znode
        ))
        .with_znode_path(routes!(children::get_children))
        .with_znode_path(routes!(znodes::get_acl, znodes::set_acl))
        .with_znode_path(routes!(znodes::get_watchers))
        .limited(routes!(multi::multi))
        .unlimited(routes!(locks::get_lock, locks::acquire_lock, locks::release_lock))
        .limited(routes!(keys::list_keys, keys::delete_keys))
        .limited(routes!(keys::get_key, keys::put_key, keys::delete_key))
        .limited(routes!(keys::get_key_path))
        .limited(routes!(deletions::get_deletions))
        .limited(routes!(edits::get_edits))
        .limited(routes!(edits::purge))
        .limited(routes!(undo::get_emptied))
        .limited(routes!(preview::preview_write))
        .limited(routes!(undo::undo))
        .limited(routes!(sessions::open_session, sessions::list_sessions))
        .limited(routes!(sessions::renew_session, sessions::close_session, sessions::get_session))
        .namespaced(routes!(list::list_services), true)
        .namespaced(routes!(list::get_service), true)
        .limited(routes!(list::list_conflicts))
        .limited(routes!(metadata::put_metadata, metadata::get_metadata))
        .limited(routes!(discovery::prometheus_targets))
        .limited(routes!(discovery::nginx_upstream))
        .namespaced(routes!(registrations::register_provider), true)
        .namespaced(routes!(registrations::deregister_provider), true)
        .namespaced(
            routes!(registrations::register_consumer, registrations::deregister_consumer),
            true,
        )
        .limited(routes!(registrations::register))
        .limited(routes!(registrations::deregister))
        .namespaced(routes!(drain::drain_provider, drain::get_drain), false)
        .unlimited(routes!(drain::drain_instance, drain::get_drain_of))
        .limited(routes!(drain::drain_many, drain::end_drain))
        .limited(routes!(receipts::record_receipt))
        .limited(routes!(subscribers::get_subscribers))
        .limited(routes!(mirrors::list_mirrors, mirrors::confirm_mirror))
        .limited(routes!(overrides::list_effects))
        .limited(routes!(protection::get_protection))
        .limited(routes!(protection::confirm_removal))
        .limited(routes!(policies::list_policies))
        .limited(routes!(policies::get_policy, policies::set_policy, policies::remove_policy))
        .limited(routes!(policy_trial::test_policy))
        .for_operators(routes!(audit::get_audit), false, Gate::Clients)
        .for_operators(routes!(overview::get_overview), false, Gate::Clients)
        .for_operators(routes!(incidents::get_incidents, remark::remark), false, Gate::Clients)
        .for_operators(routes!(history::get_history), false, Gate::Clients)
        .for_operators(routes!(history::get_departures), false, Gate::Clients)
        .for_operators(routes!(access::who_am_i), false, Gate::Clients)
        .limited(routes!(search::search))
        .limited(routes!(search::search_znodes))
        .for_operators(routes!(prune::prune), true, ADMINISTRATORS)
        .for_operators(routes!(access::get_access), false, ADMINISTRATORS)
        .for_operators(routes!(access::get_clients), false, ADMINISTRATORS)
        .for_operators(routes!(access::set_logins), true, ADMINISTRATORS)
        .for_operators(routes!(access::set_user, access::remove_user), true, ADMINISTRATORS)
        .for_operators(routes!(access::create_token), true, ADMINISTRATORS)
        .for_operators(routes!(access::revoke_token), true, ADMINISTRATORS)
        .for_operators(routes!(access::set_grant, access::remove_grant), true, ADMINISTRATORS)
        .for_operators(
            routes!(blocks::list_blocks, blocks::block_client, blocks::unblock_client),
            true,
            ADMINISTRATORS,
        )
        .for_operators(routes!(access_trial::test_access), false, ADMINISTRATORS)
        .namespaced(routes!(live::register_live), false)
        .namespaced(routes!(providers::subscribe_service), false)
        .unlimited(routes!(watch::watch, stream::watch_services))
        .unlimited(routes!(versions::watch_version))
        .limited(routes!(versions::get_version))
        .limited(routes!(versions::versions))
        .unlimited(routes!(watch::poll))
        .for_operators(routes!(sites::get_sites), false, READERS)
        .for_operators(routes!(links::invite_site), true, ADMINISTRATORS)
        .for_operators(routes!(links::link_site), true, ADMINISTRATORS)
        .for_operators(routes!(links::unlink_site), true, ADMINISTRATORS)
        .for_operators(
            routes!(evacuations::evacuate_site, evacuations::resume_site),
            true,
            Gate::Clients,
        )
        // Other sites authenticate these two requests with secrets that the handlers check.
        .for_operators(routes!(links::accept_invitation), true, Gate::Open)
        .for_operators(routes!(export::export), false, Gate::Open)
        .for_operators(routes!(cluster::get_cluster), false, Gate::Clients)
        .for_operators(routes!(mode::get_mode), false, Gate::Clients)
        .for_operators(routes!(mode::set_mode), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::get_checkup), false, OPERATORS)
        .for_operators(routes!(cluster::get_heaviest_clients), false, OPERATORS)
        .for_operators(routes!(cluster::get_nodes), false, READERS)
        .for_operators(routes!(cluster::check_own_restart), false, Gate::Open)
        .for_operators(routes!(history::get_samples), false, READERS)
        .for_operators(routes!(backup::get_backup, backup::record_backup), false, ADMINISTRATORS)
        .for_operators(routes!(cluster::discover_nodes), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::assign_ids), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::init_cluster), true, ADMINISTRATORS)
        .for_operators(routes!(backup::restore_cluster), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::add_learner), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::set_addresses), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::promote_node), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::remove_node), true, ADMINISTRATORS)
        .for_operators(routes!(cluster::transfer_leadership), true, ADMINISTRATORS)
        .for_operators(routes!(operation::get_digest), false, Gate::Clients)
        .for_operators(routes!(operation::healthz), false, Gate::Open)
        .for_operators(routes!(operation::readyz), false, Gate::Open)
        .for_operators(routes!(operation::metrics), false, READERS)
        .for_operators(routes!(operation::commands), false, READERS)
        .for_operators(routes!(operation::command, operation::run_command), false, Gate::Clients)
        .for_operators(routes!(operation::openapi_json), false, Gate::Clients)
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
    fn limited(self, methods: UtoipaMethodRouter<HttpServer>) -> Self {
        let methods = self.with_middleware(methods, true, None);
        Self { api: self.api.routes(methods), ..self }
    }

    /// Adds a route for streams or long polls. These only wait, so they do not count towards the
    /// concurrency limit.
    fn unlimited(self, methods: UtoipaMethodRouter<HttpServer>) -> Self {
        let methods = self.with_middleware(methods, false, None);
        Self { api: self.api.routes(methods), ..self }
    }

    /// Adds a route under `/v1/services`, and its equivalent under `/v1/ns/{namespace}/services`.
    fn namespaced(self, methods: UtoipaMethodRouter<HttpServer>, is_limited: bool) -> Self {
        let (schemas, paths, handlers) = methods.clone();
        let in_namespace = (schemas, openapi::in_namespace(paths), handlers);
        let in_namespace = self.with_middleware(in_namespace, is_limited, None);
        let methods = self.with_middleware(methods, is_limited, None);
        Self { api: self.api.routes(methods).routes(in_namespace), ..self }
    }

    /// Adds a route for operators. `is_limited` says whether it counts towards the concurrency
    /// limit, which is set for changes to the cluster.
    fn for_operators(
        self,
        methods: UtoipaMethodRouter<HttpServer>,
        is_limited: bool,
        gate: Gate,
    ) -> Self {
        let methods = self.with_middleware(methods, is_limited, Some(gate));
        Self { api: self.api.routes(methods), ..self }
    }

    /// Adds a route that ends in a znode path. The root znode needs a second route, because the
    /// router's wildcard does not match an empty string. To clients, both are the same operation.
    fn with_znode_path(self, methods: UtoipaMethodRouter<HttpServer>) -> Self {
        let root = template(&methods).trim_end_matches(openapi::WILDCARD).to_owned();
        let (schemas, paths, methods) = self.with_middleware(methods, true, None);
        let api = self.api.routes((schemas, paths, methods.clone())).route(&root, methods);
        Self { api, ..self }
    }

    /// Wraps the handlers in the per-route middleware. `operator_gate` is set for operator routes.
    fn with_middleware(
        &self,
        methods: UtoipaMethodRouter<HttpServer>,
        is_limited: bool,
        operator_gate: Option<Gate>,
    ) -> UtoipaMethodRouter<HttpServer> {
        let Some(server) = self.server else { return methods };

        let meter = server.0.meters.register_route(&openapi::to_openapi_path(&template(&methods)));
        let operates = operator_gate.is_some();
        let gate = operator_gate.unwrap_or(Gate::Clients);
        let without_query =
            methods.1.paths.values().flat_map(openapi::methods_without_query).collect();
        let mut items = methods.1.paths.values();
        let has_writes =
            items.any(|item| item.post.is_some() || item.put.is_some() || item.delete.is_some());
        let without_namespace = template(&methods).replace("/ns/{namespace}", "");
        let state = RouteState {
            server: server.clone(),
            meter,
            is_limited,
            is_operator_route: operates,
            gate,
            without_query,
            stores_responses: has_writes && retries::stores_responses(&template(&methods)),
            create_only_methods: create_only::accepting_methods(&without_namespace),
            checks_changes: create_only::checks_changes(&without_namespace),
            serves_lists: caching::serves_lists(&without_namespace),
        };

        let (schemas, paths, methods) = methods;
        (schemas, paths, methods.layer(state))
    }
}

fn template(methods: &UtoipaMethodRouter<HttpServer>) -> String {
    methods.1.paths.keys().next().cloned().unwrap_or_default()
}
