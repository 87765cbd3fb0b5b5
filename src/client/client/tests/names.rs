//! Calls while the name server fails.

use std::future::{pending, ready};
use std::sync::Arc;

use axum::http::{HeaderMap, Method};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use roost_net::name_cache::NameQuery;
use roost_net::tls::TlsFiles;

use crate::client::connector::Connector;
use crate::client::resolver::RotatingResolver;
use crate::client::transport::Transport;
use crate::client::{Client, Error};

/// What the name server and the node at 127.0.0.1 respond, and what that node has received.
struct World {
    name_server: fn() -> NameQuery,
    cluster_id: &'static str,
    /// The method of each request, and whether it had credentials.
    requests: Vec<(Method, bool)>,
}

fn working() -> NameQuery {
    Box::pin(ready(Ok(vec!["127.0.0.1:0".parse().unwrap()])))
}

fn failing() -> NameQuery {
    Box::pin(ready(Err("SERVFAIL".to_owned())))
}

fn silent() -> NameQuery {
    Box::pin(pending())
}

/// Returns a client with two names, which has made one call to the first.
async fn start() -> (Client, Arc<Mutex<World>>) {
    let world = World { name_server: working, cluster_id: "ours", requests: Vec::new() };
    let world = Arc::new(Mutex::new(world));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let shared = world.clone();
    let router = axum::Router::new().fallback(move |method: Method, headers: HeaderMap| {
        let mut world = shared.lock();
        world.requests.push((method, headers.contains_key("authorization")));
        ready(([("roost-cluster", world.cluster_id)], "7"))
    });
    tokio::spawn(axum::serve(listener, router).into_future());

    let shared = world.clone();
    let resolver = RotatingResolver::with_look_up(move |_| (shared.lock().name_server)());
    let endpoints = vec![format!("roost-1:{port}"), format!("roost-2:{port}")];
    let mut client = Client::new(endpoints).unwrap().with_credentials("web", "secret").impatient();
    client.http =
        Transport::with_resolver(TlsFiles::default(), Box::new(Connector::for_cluster), resolver);

    assert_eq!(call(&client).await, Ok(7));
    // The lookup of the second name runs in a task of its own.
    tokio::task::yield_now().await;
    world.lock().requests.clear();
    (client, world)
}

/// Makes a call on a new connection.
async fn call(client: &Client) -> Result<u8, Error> {
    client.with_own_connections().ask("/", &[]).await
}

#[tokio::test]
async fn a_client_reaches_a_node_that_it_has_never_used_without_the_name_server() {
    for name_server in [failing, silent] {
        let (client, world) = start().await;
        world.lock().name_server = name_server;

        let second = client.with_endpoints(client.endpoints()[1..].to_vec()).unwrap();
        assert_eq!(call(&second).await, Ok(7));
        assert_eq!(world.lock().requests, [(Method::HEAD, false), (Method::GET, true)]);
    }
}

#[tokio::test]
async fn a_write_does_not_reuse_the_connection_of_a_read_that_has_hardly_waited_for_its_lookup() {
    let (client, world) = start().await;
    world.lock().name_server = silent;
    assert_eq!(client.ask::<u8>("/", &[]).await, Ok(7));

    // The node's response does not fit a deletion, and only the requests matter here.
    let _ = client.delete("/a", None).await;
    let methods = Vec::from_iter(world.lock().requests.iter().map(|(method, _)| method.clone()));
    assert_eq!(methods[..3], [Method::HEAD, Method::GET, Method::HEAD]);
}

#[tokio::test]
async fn only_the_name_server_can_lead_a_client_to_another_cluster() {
    let (client, world) = start().await;
    world.lock().name_server = failing;
    world.lock().cluster_id = "theirs";

    let error = call(&client).await.unwrap_err();
    assert!(matches!(&error, Error::Unreachable(why) if why.ends_with("SERVFAIL")), "{error}");
    assert_eq!(world.lock().requests, [(Method::HEAD, false), (Method::HEAD, false)]);

    for name_server in [working, failing] {
        world.lock().name_server = name_server;
        assert_eq!(call(&client).await, Ok(7));
    }
}
