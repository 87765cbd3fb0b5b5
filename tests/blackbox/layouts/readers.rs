//! Which clients see which instances. The expected results are the table in the manual.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use memchr::memmem;
use roost::jute::{ReadOp, Request, Response};
use roost::zk_client::Connection;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::table::{LONG_TIMEOUT_MS, Table, in_both_modes, map_rows, send, send_for_json};
use super::ways::Way;
use crate::etcd::{decode, encode};
use crate::harness::{WAIT_TIMEOUT, manual_page};

use Reader::*;

static MANUAL: LazyLock<String> = LazyLock::new(|| manual_page("guides/SERVICES"));

/// A way to read a service. `NAME` stands for its name.
#[derive(Clone, Copy, Debug)]
enum Reader {
    /// A request, given as the listener and the path.
    Get(&'static str, &'static str),
    /// The first event of a stream, given as the request line and the body.
    Stream(&'static str, &'static str),
    Dns,
    Xds,
    /// The keys in a directory.
    EtcdRange(&'static str),
    /// A ZooKeeper client that reads the children of this way's folder.
    Children(Way),
}

/// The readers for each row of the manual's table, which is identified by its first words.
const READERS: &[(&str, &[Reader])] = &[
    (
        "The service API",
        &[
            Get("http", "/v1/services/NAME"),
            Stream("GET /v1/services/NAME?watch=true", ""),
            Stream("GET /v1/services/NAME/subscribe", ""),
            Stream("POST /v1/watch", r#"{"services":[{"name":"NAME"}]}"#),
        ],
    ),
    (
        "DNS",
        &[
            Dns,
            Xds,
            Get("http", "/v1/sd/prometheus?service=NAME"),
            Get("http", "/v1/sd/nginx?upstream=NAME"),
        ],
    ),
    (
        "Consul",
        &[
            Get("consul", "/v1/health/service/NAME?passing"),
            Get("consul", "/v1/catalog/service/NAME"),
            Get("eureka", "/eureka/apps/NAME"),
        ],
    ),
    ("Nacos", &[Get("nacos", "/nacos/v1/ns/instance/list?serviceName=NAME")]),
    ("etcd clients that read `roost/", &[EtcdRange("roost/NAME")]),
    ("etcd clients that read their", &[EtcdRange("service/NAME")]),
    ("Curator", &[Children(Way::Curator)]),
    (
        "Clients that list",
        &[
            Children(Way::Native),
            Children(Way::Textbook),
            Children(Way::Dubbo),
            Children(Way::Motan),
            Children(Way::Kratos),
            Children(Way::Serverset),
            Children(Way::Custom),
        ],
    ),
];

/// Returns the two cells of each row of the manual's table.
fn documented_rows() -> Vec<(&'static str, &'static str)> {
    let (_, section) = MANUAL.split_once("## Who sees whom").unwrap();
    let lines = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    lines.map_while(|line| line.trim_matches(['|', ' ']).split_once(" | ")).collect()
}

/// Returns whether `reader` sees an instance that has registered in `way`, if `promise` is true.
fn is_promised(promise: &str, reader: Reader, way: Way) -> bool {
    let folder = way.folder("NAME");
    match (promise, reader) {
        ("All instances", _) => true,
        // Only the Motan instances are not in the default group.
        ("All instances in the group that they ask for", _) => way != Way::Motan,
        ("The instances in the `curator` and `roost` layouts", _) => {
            folder.starts_with("/services/")
        }
        ("Only the instances under that prefix", EtcdRange(prefix)) => {
            folder == format!("/etcd/{prefix}")
        }
        ("Only the instances in that folder", Children(own)) => folder == own.folder("NAME"),
        _ => panic!("the test cannot check {promise:?} for {reader:?}"),
    }
}

/// Returns a text that contains the hosts of the instances that `reader` sees.
async fn read(table: &Table, reader: Reader, service: &str) -> Result<String, String> {
    let named = |text: &str| text.replace("NAME", service);
    match reader {
        Get(listener, path) => {
            send(table.request(listener, &format!("GET {}", named(path)), None)).await
        }
        Stream(line, body) => {
            let request = table.request("http", &named(line), None).body(named(body));
            let mut response = request.send().await.unwrap();
            let mut text = String::new();
            while !text.split_once("data: ").is_some_and(|(_, data)| data.contains('\n')) {
                let chunk = timeout(WAIT_TIMEOUT, response.chunk()).await.unwrap().unwrap();
                let Some(chunk) = chunk else { return Err(text) };
                text += str::from_utf8(&chunk).unwrap();
            }
            Ok(text)
        }
        Dns => Ok(resolve(table, service).await),
        Xds => {
            let request = table.request("xds", "POST /v3/discovery:endpoints", None);
            send(request.json(&json!({"resource_names": [service]}))).await
        }
        EtcdRange(directory) => {
            let [key, end] = ["/", "0"].map(|last| encode(&(named(directory) + last)));
            let request = table.etcd_request("kv/range", None).await?;
            let range = send_for_json(request.json(&json!({"key": key, "range_end": end}))).await?;
            let keys = range["kvs"].as_array().into_iter().flatten();
            Ok(keys.map(|key| decode(&key["value"])).collect())
        }
        Children(way) => {
            let idle = table.connections.borrow_mut().pop();
            let mut connection = match idle {
                Some(connection) => connection,
                None => table.connect(LONG_TIMEOUT_MS, None).await,
            };
            let result = read_children(&mut connection, way, service).await;
            table.connections.borrow_mut().push(connection);
            result
        }
    }
}

/// Returns the names and the data of the children. Fails if Curator could not parse one of its own.
async fn read_children(
    connection: &mut Connection,
    way: Way,
    service: &str,
) -> Result<String, String> {
    let folder = way.folder(service);
    let (_, listed) = connection.ask(&Request::Read(ReadOp::children(&folder))).await.unwrap();
    let Ok(Response::Names(names)) = listed else { return Ok(String::new()) };

    let mut text = names.join(" ");
    for name in names {
        let get = Request::Read(ReadOp::data(&format!("{folder}/{name}")));
        let (_, Ok(Response::Data(znode))) = connection.ask(&get).await.unwrap() else {
            return Err(format!("{name} cannot be read"));
        };

        let data = str::from_utf8(znode.data.as_deref().unwrap_or_default()).unwrap();
        let json: Value = serde_json::from_str(data).unwrap_or_default();
        if way == Way::Curator && !json["address"].is_string() {
            return Err(format!("Curator cannot parse {name}"));
        }
        text += data;
    }
    Ok(text)
}

/// Returns the addresses of a service's A records.
async fn resolve(table: &Table, service: &str) -> String {
    let header = b"\0\x07\0\0\0\x01\0\0\0\0\0\0";
    let suffix = b"\x07service\x06consul\0\0\x01\0\x01";
    let query = [&header[..], &[service.len() as u8], service.as_bytes(), suffix].concat();

    let mut socket = TcpStream::connect(("127.0.0.1", table.port("dns"))).await.unwrap();
    socket.write_all(&[&[0, query.len() as u8][..], &query[..]].concat()).await.unwrap();
    let mut answer = vec![0; usize::from(socket.read_u16().await.unwrap())];
    socket.read_exact(&mut answer).await.unwrap();

    // An A record ends with the length 4 and the address.
    let records = memmem::find_iter(&answer, b"\0\x04\x7f");
    let addresses = records.filter_map(|start| answer[start + 2..].first_chunk::<4>());
    addresses.map(|octets| Ipv4Addr::from(*octets).to_string() + " ").collect()
}

#[tokio::test]
async fn every_client_sees_the_instances_that_the_manual_promises() {
    let documented = documented_rows();
    assert_eq!(documented.len(), READERS.len());

    in_both_modes(async |table| {
        let rows = table.registered_rows("web").await;
        for (&(clients, promise), &(first_words, readers)) in documented.iter().zip(READERS) {
            assert!(clients.starts_with(first_words), "{clients}");

            for &reader in readers {
                let results = map_rows(&rows, async |row| read(table, reader, row.service()).await);
                for (row, result) in rows.iter().zip(results.await) {
                    let is_right = result.as_ref().is_ok_and(|text| {
                        row.instances().all(|it| {
                            text.contains(&it.host) == is_promised(promise, reader, it.way)
                        })
                    });
                    if !is_right {
                        table.report(&format!("{reader:?}"), row, &format!("{result:?}"));
                    }
                }
            }
        }
    })
    .await;
}
