//! Tests registrars against a fake in-process registry.

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::sdk::keeper::Keeper;
use crate::sdk::{
    Incarnations, Registrar, RegistrarOptions, Registration, RegistrationState, Registry,
    ServiceProvider, SessionStore, ShutdownOptions,
};

fn registry(seed: &str) -> Registry {
    Registry::new("test", &[seed.to_owned()]).unwrap()
}

fn service(name: &str) -> ServiceProvider {
    ServiceProvider::new(name, Registration::new("a", 1))
}

/// A fake registry that records every call, including the token of any session that a registration
/// takes over. It stops when dropped.
///
/// The second renewal fails with `session_expired`. Providers of the service `closed` and
/// registrations with the status `DOWN` are rejected.
struct FakeRegistry {
    endpoint: String,
    calls: Arc<Mutex<Vec<String>>>,
    /// The bodies of all registrations.
    bodies: Arc<Mutex<Vec<Value>>>,
    task: JoinHandle<()>,
}

impl Drop for FakeRegistry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeRegistry {
    async fn start() -> FakeRegistry {
        FakeRegistry::serve(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn serve(listener: TcpListener) -> FakeRegistry {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let bodies = Arc::new(Mutex::new(Vec::new()));
        let state = (calls.clone(), bodies.clone());
        let node = async |state: State<Recorded>, request: Request| {
            ([("roost-node", "1")], handle(state, request).await)
        };
        let router = axum::Router::new().fallback(node).with_state(state);
        let endpoint = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        FakeRegistry { endpoint, calls, bodies, task }
    }

    /// Returns the recorded session and service calls.
    fn calls(&self) -> Vec<String> {
        let calls = self.calls.lock();
        calls.iter().filter(|call| !call.contains("/v1/cluster")).cloned().collect()
    }
}

type Recorded = (Arc<Mutex<Vec<String>>>, Arc<Mutex<Vec<Value>>>);

async fn handle(State((calls, bodies)): State<Recorded>, request: Request) -> (StatusCode, String) {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let body = to_bytes(request.into_body(), 1 << 20).await.unwrap();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    if uri.path().ends_with("/providers") {
        bodies.lock().push(body.clone());
    }

    let takes_over = body["takes_over"].as_str().map(|token| format!(" takes over {token}"));
    let mut calls = calls.lock();
    calls.push(format!("{method} {}{}", uri.path(), takes_over.unwrap_or_default()));

    let count_calls = |start: &str| calls.iter().filter(|call| call.starts_with(start)).count();
    if method == Method::PUT && count_calls("PUT") == 2 {
        return (StatusCode::GONE, r#"{"code":"session_expired","message":"gone"}"#.to_owned());
    }
    if uri.path().ends_with("/drain") || uri.path() == "/v1/cluster" {
        return (
            StatusCode::NOT_FOUND,
            r#"{"code":"not_found","message":"no such route"}"#.to_owned(),
        );
    }
    if uri.path() == "/v1/services/closed/providers" || body["status"] == "DOWN" {
        return (StatusCode::FORBIDDEN, r#"{"code":"no_auth","message":"not here"}"#.to_owned());
    }

    let opened = count_calls("POST /v1/sessions");
    let body = format!(
        r#"{{"session":"0x{opened}","token":"0x{opened}.x","timeout_ms":5000,"zxid":1,
            "name":"web","id":"a:1","path":"/p","removed":1}}"#
    );
    (StatusCode::OK, body)
}

#[tokio::test]
async fn expired_session_is_replaced_and_providers_are_registered_again() {
    let fake = FakeRegistry::start().await;
    let first = (Arc::from("test"), RegistrationState::Registering(None));
    let (states, receiver) = watch::channel(vec![first]);
    let services = vec![service("web"), service("api")];
    let (sender, warnings) = std::sync::mpsc::channel();
    let mut keeper = Keeper::new(
        registry(&fake.endpoint).with_warnings(move |line| sender.send(line.to_owned()).unwrap()),
        services,
        &RegistrarOptions { ttl: Duration::from_secs(5), ..RegistrarOptions::default() },
        (states, 0),
        mpsc::channel(1).1,
        Incarnations::default(),
        1,
    );

    let mut history = Vec::new();
    for _ in 0..8 {
        keeper.step().await;
        let state = receiver.borrow()[0].1.clone();
        history.push(match state {
            RegistrationState::Registering(_) => "registering",
            RegistrationState::Registered { .. } => "registered",
            state if state.is_alarm() => "alarm",
            _ => "other",
        });
    }

    assert_eq!(
        fake.calls(),
        [
            "POST /v1/sessions",
            "POST /v1/services/web/providers",
            "POST /v1/services/api/providers",
            "PUT /v1/sessions/0x1",
            "PUT /v1/sessions/0x1",
            "POST /v1/sessions",
            "POST /v1/services/web/providers",
            "POST /v1/services/api/providers",
        ]
    );
    let expected = [
        "registering",
        "registering",
        "registered",
        "registered",
        "alarm",
        "alarm",
        "alarm",
        "registered",
    ];
    assert_eq!(history, expected);

    let warnings: Vec<String> = warnings.try_iter().collect();
    assert!(warnings[0].starts_with("web and 1 more may no longer be registered"), "{warnings:?}");
    assert_eq!(warnings[1..], ["registered web and 1 more again"]);
}

#[tokio::test]
async fn next_run_takes_over_the_registration_of_a_crashed_provider() {
    let fake = FakeRegistry::start().await;
    let options = RegistrarOptions::default();
    let start = || {
        let services = vec![service("web"), service("api")];
        Registrar::start(&[registry(&fake.endpoint)], services, &options)
    };

    let first = start();
    first.registered(Duration::from_secs(30)).await.unwrap();
    drop(first);

    let second = start();
    second.registered(Duration::from_secs(30)).await.unwrap();

    // After a clean shutdown, there is no session to take over.
    assert!(second.withdraw().await[0].error.is_none());
    start().registered(Duration::from_secs(30)).await.unwrap();

    assert_eq!(
        fake.calls()[3..],
        [
            "PUT /v1/sessions/0x1",
            "POST /v1/sessions",
            "POST /v1/services/web/providers takes over 0x1.x",
            "POST /v1/services/api/providers takes over 0x1.x",
            "DELETE /v1/sessions/0x2",
            "POST /v1/sessions",
            "POST /v1/services/web/providers",
            "POST /v1/services/api/providers",
        ]
    );
}

#[tokio::test]
async fn shutdown_is_graceful_even_if_the_registry_cannot_drain() {
    let fake = FakeRegistry::start().await;
    let registrar = Registrar::start(
        &[registry(&fake.endpoint)],
        vec![service("web")],
        &RegistrarOptions::default(),
    );
    registrar.registered(Duration::from_secs(30)).await.unwrap();

    let options =
        ShutdownOptions { drain: Duration::from_secs(30), grace: Duration::from_millis(1) };
    let left = registrar.shutdown(options).await;
    assert!(left[0].error.is_none() && left[0].drained.is_empty(), "{left:?}");
    assert_eq!(
        fake.calls(),
        [
            "POST /v1/sessions",
            "POST /v1/services/web/providers",
            "POST /v1/services/web/providers/a%3A1/drain",
            "POST /v1/services/web/providers",
            "DELETE /v1/sessions/0x1",
        ]
    );
}

#[tokio::test]
async fn rejected_provider_is_reported_immediately_and_delays_no_other() {
    let fake = FakeRegistry::start().await;
    let providers = vec![service("closed"), service("web")];
    let registrar =
        Registrar::start(&[registry(&fake.endpoint)], providers, &RegistrarOptions::default());

    // If the rejection were not reported immediately, this would wait for an hour.
    let error = registrar.registered(Duration::from_secs(3_600)).await.unwrap_err();
    assert!(error.is("no_auth") && error.message().contains("instance of closed"), "{error}");

    // The other provider is registered and can be updated.
    registrar.update("web", |web| web.weight = Some(7)).await.unwrap();
    assert!(fake.calls().contains(&"POST /v1/services/web/providers".to_owned()));
}

#[tokio::test]
async fn background_registration_completes_once_the_registry_responds() {
    // The kernel accepts connections to this listener, but nothing responds yet.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registry = registry(&listener.local_addr().unwrap().to_string());
    let registrar = registry.register_in_background("web", Registration::new("a", 1));

    let unanswered = registrar.registered(Duration::from_millis(50)).await;
    assert_eq!(unanswered.unwrap_err().code(), "client_timeout");

    let fake = FakeRegistry::serve(listener);
    registrar.registered(Duration::from_secs(30)).await.unwrap();
    assert_eq!(fake.calls().last().unwrap(), "POST /v1/services/web/providers");
}

#[tokio::test]
async fn registration_can_be_updated_and_a_rejected_update_is_rolled_back() {
    let fake = FakeRegistry::start().await;
    let registrar = registry(&fake.endpoint).register("web", Registration::new("a", 1)).await;
    let registrar = registrar.unwrap();

    registrar.update("web", |web| web.status = Some("starting".to_owned())).await.unwrap();
    let refused = registrar.update("web", |web| web.status = Some("DOWN".to_owned())).await;
    assert!(refused.unwrap_err().is("no_auth"));

    let mut status = None;
    registrar.update("web", |web| status.clone_from(&web.status)).await.unwrap();
    assert_eq!(status.as_deref(), Some("starting"));

    for (service, port) in [("web", 2), ("api", 1)] {
        let error = registrar.update(service, |web| web.port = port).await.unwrap_err();
        assert_eq!(error.code(), "invalid", "{service} {port}");
    }
    assert!(matches!(registrar.states().borrow()[0].1, RegistrationState::Registered { .. }));
}

#[tokio::test]
async fn concurrent_updates_are_all_applied() {
    let fake = FakeRegistry::start().await;
    let registrar = registry(&fake.endpoint).register("web", Registration::new("a", 1)).await;
    let registrar = registrar.unwrap();
    let change = async |key: usize| {
        registrar
            .update("web", |web| drop(web.metadata.insert(key.to_string(), String::new())))
            .await
    };

    let all = futures::future::join_all((0..20).map(change)).await;
    assert!(all.iter().all(Result::is_ok), "{all:?}");
    let last = fake.bodies.lock().last().cloned().unwrap();
    assert_eq!(last["metadata"].as_object().unwrap().len(), 20, "{last}");
}

#[tokio::test]
async fn explicit_takes_over_token_is_used() {
    let fake = FakeRegistry::start().await;
    let takes_over = Some("0x9.x".to_owned());
    let web = ServiceProvider::new("web", Registration { takes_over, ..Registration::new("a", 1) });
    let options =
        RegistrarOptions { sessions: SessionStore::default(), ..RegistrarOptions::default() };
    let registrar = Registrar::start(&[registry(&fake.endpoint)], vec![web], &options);

    registrar.registered(Duration::from_secs(30)).await.unwrap();
    let taken = "POST /v1/services/web/providers takes over 0x9.x".to_owned();
    assert!(fake.calls().contains(&taken), "{:?}", fake.calls());
}
