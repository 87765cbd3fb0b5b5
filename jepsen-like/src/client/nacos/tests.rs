//! Tests the client against a small in-process Nacos server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Request, Response};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use roost::client::model::Registration;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use super::connection::receive;
use super::message::Message;
use super::{NacosClient, SessionInstances, parse_raw_list};
use crate::client::{TargetClient, Update, providers_path};
use crate::history::registry::RawList;

/// The state of the fake server.
#[derive(Default)]
struct Server {
    /// The registered instances, by port.
    hosts: BTreeMap<u64, Value>,

    /// The types of all messages that clients have sent.
    sent: Vec<String>,
    streams: Vec<SendStream<Bytes>>,
    /// Whether to respond to the next health check as if its connection were unknown.
    has_forgotten: bool,
}

type Shared = Arc<Mutex<Server>>;

impl Server {
    fn info(&self) -> Value {
        json!({ "lastRefTime": 7, "hosts": self.hosts.values().collect::<Vec<_>>() })
    }

    fn handle(&mut self, Message { kind, body }: Message) -> Value {
        let operation = body["type"].as_str().unwrap_or(&kind).to_owned();
        self.sent.push(operation.clone());

        let instance = &body["instance"];
        let port = instance["port"].as_u64().unwrap_or(0);
        match operation.as_str() {
            "registerInstance" => drop(self.hosts.insert(port, instance.clone())),
            "deregisterInstance" => drop(self.hosts.remove(&port)),
            "HealthCheckRequest" if std::mem::take(&mut self.has_forgotten) => {
                return json!({ "resultCode": 500, "errorCode": 301 });
            }
            _ => return json!({ "resultCode": 200, "serviceInfo": self.info() }),
        }

        let push = json!({ "requestId": "1", "serviceInfo": self.info() });
        let push = Bytes::from(Message::new("NotifySubscriberRequest", push).encode());
        self.streams.retain_mut(|stream| stream.send_data(push.clone(), false).is_ok());
        json!({ "resultCode": 200 })
    }

    fn count(&self, operation: &str) -> usize {
        self.sent.iter().filter(|sent| *sent == operation).count()
    }
}

async fn start() -> (String, Shared) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let server = Shared::default();
    let shared = Arc::clone(&server);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(socket, Arc::clone(&shared)));
        }
    });
    (addr, server)
}

async fn serve(socket: TcpStream, server: Shared) {
    let mut connection = h2::server::handshake(socket).await.unwrap();
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::spawn(handle_request(request, respond, Arc::clone(&server)));
    }
}

async fn handle_request(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    server: Shared,
) {
    let is_stream = request.uri().path() == "/BiRequestStream/requestBiStream";
    let mut stream = respond.send_response(Response::new(()), false).unwrap();

    if is_stream {
        server.lock().unwrap().streams.push(stream);
        let mut body = request.into_body();
        let mut buffer = Vec::new();
        while receive(&mut body, &mut buffer).await {
            while let Some(message) = Message::take(&mut buffer).unwrap() {
                server.lock().unwrap().sent.push(message.kind);
            }
        }
        return;
    }

    let mut body = request.into_body();
    let mut buffer = Vec::new();
    while receive(&mut body, &mut buffer).await {}
    let message = Message::take(&mut buffer).unwrap().unwrap();
    let response = Message::new("Response", server.lock().unwrap().handle(message)).encode();
    stream.send_data(response.into(), true).unwrap();
}

fn provider(id: &str, port: u16) -> Registration {
    let metadata = BTreeMap::from([("site".to_owned(), "2".to_owned())]);
    Registration { id: Some(id.to_owned()), metadata, ..Registration::new("127.0.0.1", port) }
}

#[tokio::test]
async fn instances_are_registered_again_when_their_client_reconnects() {
    let (addr, server) = start().await;
    let registered = SessionInstances::default();
    let [first, second] = [1, 2]
        .map(|node| NacosClient::new(node, &addr, Duration::from_secs(30), registered.clone()));

    let session = first.open(3_000).await.unwrap();
    first.register(&session, "web", &provider("a", 9_001)).await.unwrap();
    let list = |ids: &[(&str, u16)]| -> BTreeMap<String, (u16, u8)> {
        ids.iter().map(|(id, port)| ((*id).to_owned(), (*port, 2))).collect()
    };
    assert_eq!(second.providers("web").await.unwrap().list, list(&[("a", 9_001)]));

    let mut subscription = second.watch(&providers_path("web"), None);
    let Ok(Update::Snapshot(snapshot)) = subscription.next().await else { panic!("no list") };
    assert_eq!((snapshot.zxid, snapshot.children.len()), (7, 1));
    first.register(&session, "web", &provider("b", 9_002)).await.unwrap();
    let Ok(Update::Snapshot(snapshot)) = subscription.next().await else { panic!("no push") };
    assert_eq!(snapshot.children.len(), 2);

    let count = || server.lock().unwrap().count("registerInstance");
    assert_eq!((count(), first.renew(&session).await), (2, Ok(true)));
    assert_eq!((count(), second.renew(&session).await), (2, Ok(true)));
    assert_eq!(count(), 4, "on another node");

    server.lock().unwrap().has_forgotten = true;
    assert_eq!((second.renew(&session).await, count()), (Ok(true), 6), "on another connection");

    second.deregister(Some(&session), "web", "a").await.unwrap();
    assert_eq!(first.providers("web").await.unwrap().list, list(&[("b", 9_002)]));
    assert_eq!(first.lookup("web").await, Ok(RawList::unmarked(["b".to_owned()])));
}

#[test]
fn a_raw_list_has_every_instance_and_the_warning_of_the_server() {
    let hosts = json!([{ "healthy": false, "metadata": { "id": "a" } }]);
    let list = parse_raw_list(&json!({ "hosts": hosts, "reachProtectionThreshold": true }));
    assert_eq!(list, RawList { providers: ["a".to_owned()].into(), is_marked: true });
}
