//! Every way to register an instance, each through the protocol that its clients use.

use std::net::TcpListener;

use reqwest::RequestBuilder;
use roost::jute::{Auth, ConnectRequest, Create, Request, WriteOp};
use roost::types::Data;
use roost::zk_client::Connection;
use serde_json::{Value, json};

use super::table::{Table, send, send_for_json};
use crate::etcd::{NO_LEASE, encode};
use crate::zookeeper::{EPHEMERAL, SEQUENTIAL};

/// The policy that defines the layout of [`Way::Custom`].
pub(super) const CUSTOM_LAYOUT: &str =
    r#"{"pattern":"/pools/{service}/{id}","read":"address_data"}"#;

const SPRING_PAYLOAD: &str = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance";
const DUBBO_PAYLOAD: &str = "org.apache.dubbo.registry.zookeeper.ZookeeperInstance";

/// A way to register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// The service API, as `roost run` and the libraries use it.
    Native,
    Consul,
    Eureka,
    Nacos,
    /// An ephemeral znode that is created over HTTP, as in the README's tour.
    Textbook,
    Curator,
    Spring,
    /// Dubbo's application-level discovery.
    DubboApp,
    /// Dubbo's interface-level discovery.
    Dubbo,
    Motan,
    Kratos,
    Serverset,
    /// A layout that a policy defines.
    Custom,
    /// Go's `endpoints` package, with a lease.
    Etcd,
    /// The same without a lease, so the instance never expires.
    EtcdUnleased,
    /// An etcd key whose directory is just the name of the service.
    GoZero,
}

impl Way {
    pub(super) const ALL: [Way; 16] = [
        Way::Native,
        Way::Consul,
        Way::Eureka,
        Way::Nacos,
        Way::Textbook,
        Way::Curator,
        Way::Spring,
        Way::DubboApp,
        Way::Dubbo,
        Way::Motan,
        Way::Kratos,
        Way::Serverset,
        Way::Custom,
        Way::Etcd,
        Way::EtcdUnleased,
        Way::GoZero,
    ];

    /// Returns the znode whose children are the instances of `service`.
    pub(super) fn folder(self, service: &str) -> String {
        match self {
            Way::Native | Way::Consul | Way::Eureka | Way::Nacos => {
                format!("/services/{service}/providers")
            }
            Way::Textbook => format!("/service/{service}/provider"),
            Way::Curator | Way::Spring | Way::DubboApp => format!("/services/{service}"),
            Way::Dubbo => format!("/dubbo/{service}/providers"),
            Way::Motan => format!("/motan/main/{service}/server"),
            Way::Kratos => format!("/microservices/{service}"),
            Way::Serverset => format!("/serverset/{service}"),
            Way::Custom => format!("/pools/{service}"),
            Way::Etcd | Way::EtcdUnleased => format!("/etcd/service/{service}"),
            Way::GoZero => format!("/etcd/{service}"),
        }
    }
}

/// A provider, which may or may not be registered.
pub(super) struct Instance {
    pub(super) way: Way,
    pub(super) service: String,
    pub(super) host: String,
    pub(super) port: u16,
    /// The timeout of its registration. No instance sends heartbeats.
    pub(super) timeout_ms: u64,
    /// Keeps the port open, because protective mode probes it.
    pub(super) listener: Option<TcpListener>,
}

impl Instance {
    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns the name and the data of the znode or key, for the ways that write one themselves.
    fn entry(&self) -> (String, String) {
        let Instance { way, service, host, port, .. } = self;
        let address = self.address();
        let id = format!("i{}", host.replace('.', "-"));
        let curator = |payload: Value| json!({"name": service, "id": id, "address": host, "port": port, "payload": payload});

        let data = match way {
            Way::Curator => curator(Value::Null).to_string(),
            Way::Spring => curator(json!({"@class": SPRING_PAYLOAD, "metadata": {}})).to_string(),
            Way::DubboApp => {
                let metadata = json!({"dubbo.metadata.storage-type": "local"});
                curator(json!({"@class": DUBBO_PAYLOAD, "metadata": metadata})).to_string()
            }
            Way::Dubbo => String::new(),
            Way::Motan => format!("motan://{address}/{service}?group=main"),
            Way::Kratos => {
                let endpoints = [format!("grpc://{address}")];
                json!({"id": id, "name": service, "endpoints": endpoints}).to_string()
            }
            Way::Serverset => json!({"serviceEndpoint": {"host": host, "port": port}}).to_string(),
            Way::Custom | Way::GoZero => address.clone(),
            Way::Etcd | Way::EtcdUnleased => json!({"Op": 0, "Addr": address}).to_string(),
            _ => json!({"host": host, "port": port}).to_string(),
        };

        let name = match way {
            Way::Dubbo => {
                format!("dubbo%3A%2F%2F{host}%3A{port}%2F{service}%3Finterface%3D{service}")
            }
            Way::Motan => address,
            Way::Serverset => "member_".to_owned(),
            Way::GoZero => host.replace('.', ""),
            _ => id,
        };
        (name, data)
    }
}

impl Table {
    /// Registers `instance` in a session of its own. `login` is `NAME:PASSWORD`. Fails with the
    /// protocol's error if the node rejects the registration.
    pub(super) async fn register(
        &self,
        instance: &Instance,
        login: Option<&str>,
    ) -> Result<(), String> {
        let request = match instance.way {
            Way::Native | Way::Textbook => self.http_registration(instance, login).await?,
            Way::Consul => self.consul_registration(instance, login),
            Way::Eureka => self.eureka_registration(instance, login),
            Way::Nacos => self.nacos_registration(instance, login),
            Way::Etcd | Way::EtcdUnleased | Way::GoZero => self.etcd_put(instance, login).await?,
            _ => return self.create_with_zookeeper(instance, login).await,
        };
        send(request).await.map(drop)
    }

    async fn http_registration(
        &self,
        instance: &Instance,
        login: Option<&str>,
    ) -> Result<RequestBuilder, String> {
        let Instance { way, service, timeout_ms, .. } = instance;
        let open = self.request("http", "POST /v1/sessions", login);
        let session = send_for_json(open.json(&json!({"timeout_ms": timeout_ms}))).await?;

        let (name, data) = instance.entry();
        let line = match way {
            Way::Native => format!("POST /v1/services/{service}/providers"),
            _ => {
                format!("POST /v1/znodes{}/{name}?mode=ephemeral&parents=true", way.folder(service))
            }
        };
        let request = self.request("http", &line, login).body(data);
        Ok(request.header("roost-session", session["token"].as_str().unwrap()))
    }

    fn consul_registration(&self, instance: &Instance, login: Option<&str>) -> RequestBuilder {
        let Instance { service, host, port, timeout_ms, .. } = instance;
        let check = json!({"TTL": format!("{timeout_ms}ms"), "Status": "passing"});
        let body =
            json!({"ID": host, "Name": service, "Address": host, "Port": port, "Check": check});
        self.request("consul", "PUT /v1/agent/service/register", login).json(&body)
    }

    fn eureka_registration(&self, instance: &Instance, login: Option<&str>) -> RequestBuilder {
        let Instance { service, host, port, timeout_ms, .. } = instance;
        let application = service.to_uppercase();
        let body = json!({"instance": {
            "instanceId": host,
            "app": application,
            "hostName": host,
            "ipAddr": host,
            "port": {"$": port, "@enabled": "true"},
            "leaseInfo": {"durationInSecs": timeout_ms / 1_000},
            "dataCenterInfo": {"name": "MyOwn"},
        }});
        self.request("eureka", &format!("POST /eureka/apps/{application}"), login).json(&body)
    }

    fn nacos_registration(&self, instance: &Instance, login: Option<&str>) -> RequestBuilder {
        let Instance { service, host, port, timeout_ms, .. } = instance;
        let metadata = json!({
            "preserved.heart.beat.interval": "1000",
            "preserved.heart.beat.timeout": timeout_ms.to_string(),
            "preserved.ip.delete.timeout": timeout_ms.to_string(),
        });
        let line =
            format!("POST /nacos/v1/ns/instance?serviceName={service}&ip={host}&port={port}");
        self.request("nacos", &line, login).query(&[("metadata", metadata.to_string())])
    }

    async fn etcd_put(
        &self,
        instance: &Instance,
        login: Option<&str>,
    ) -> Result<RequestBuilder, String> {
        let mut lease = json!(NO_LEASE);
        if instance.way != Way::EtcdUnleased {
            let grant = self.etcd_request("lease/grant", login).await?;
            let grant = grant.json(&json!({"TTL": instance.timeout_ms / 1_000}));
            lease = send_for_json(grant).await?["ID"].clone();
        }

        let (name, value) = instance.entry();
        let folder = instance.way.folder(&instance.service);
        let key = format!("{}/{name}", folder.trim_start_matches("/etcd/"));
        let body = json!({"key": encode(&key), "value": encode(&value), "lease": lease});
        Ok(self.etcd_request("kv/put", login).await?.json(&body))
    }

    /// Builds a request for a `method` of etcd's JSON gateway, such as `kv/put`.
    pub(super) async fn etcd_request(
        &self,
        method: &str,
        login: Option<&str>,
    ) -> Result<RequestBuilder, String> {
        let request = self.request("etcd", &format!("POST /v3/{method}"), None);
        let Some((name, password)) = login.and_then(|login| login.split_once(':')) else {
            return Ok(request);
        };

        let authenticate = self.request("etcd", "POST /v3/auth/authenticate", None);
        let body = json!({"name": name, "password": password});
        let response = send_for_json(authenticate.json(&body)).await?;
        Ok(request.header("authorization", response["token"].as_str().unwrap()))
    }

    /// Opens a ZooKeeper session.
    pub(super) async fn connect(&self, timeout_ms: u64, login: Option<&str>) -> Connection {
        let hello = ConnectRequest::new(timeout_ms.try_into().unwrap());
        let address = ("127.0.0.1", self.port("zk"));
        let mut connection = Connection::connect(address, &hello).await.unwrap();

        if let Some(login) = login {
            let auth = Some(Data::new(login.as_bytes()));
            let request = Request::Auth(Auth { kind: 0, scheme: "digest".to_owned(), auth });
            connection.ask(&request).await.unwrap().1.unwrap();
        }
        connection
    }

    async fn create_with_zookeeper(
        &self,
        instance: &Instance,
        login: Option<&str>,
    ) -> Result<(), String> {
        let mut connection = self.connect(instance.timeout_ms, login).await;
        let (name, data) = instance.entry();
        let path = format!("{}/{name}", instance.way.folder(&instance.service));

        // The parents may exist already. If one stays missing, the last request fails.
        for (end, _) in path.match_indices('/').skip(1) {
            connection.push(&Request::Write(WriteOp::Create(Create::open(&path[..end], b"", 0))));
        }

        let flags = if instance.way == Way::Serverset { EPHEMERAL | SEQUENTIAL } else { EPHEMERAL };
        let create = WriteOp::Create(Create::open(&path, data.as_bytes(), flags));
        let (_, result) = connection.ask(&Request::Write(create)).await.unwrap();
        self.connections.borrow_mut().push(connection);
        result.map(drop).map_err(|code| format!("ZooKeeper error {code}"))
    }
}
