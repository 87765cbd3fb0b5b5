//! Runs unmodified Rust clients for Nacos, for the `nacos:fleet` suite: the official `nacos-sdk`,
//! and `nacos_rust_client`. The client registers an instance and prints `registered`. It then
//! prints `listed` and the addresses of another service whenever they change, and deregisters when
//! stdin is closed.
//!
//!     nacos official|other SERVICE PORT OTHER ADDRESS,…
//!
//! The official client uses TLS with the CA in `NACOS_CLIENT_TLS_CA_CERT`, and authenticates as
//! `NACOS_CLIENT_USERNAME`.

use std::sync::Arc;
use std::time::Duration;

use nacos_rust_client::client::ClientBuilder;
use nacos_rust_client::client::naming_client::{
    Instance, InstanceDefaultListener, QueryInstanceListParams, ServiceInstanceKey,
};
use nacos_sdk::api::naming::{
    NamingChangeEvent, NamingEventListener, NamingServiceBuilder, ServiceInstance,
};
use nacos_sdk::api::props::ClientProps;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

fn show(healthy: impl Iterator<Item = String>) {
    let mut words: Vec<String> = healthy.collect();
    words.sort();
    words.insert(0, "listed".to_owned());
    println!("{}", words.join(" "));
}

async fn end_of_stdin() {
    tokio::io::stdin().read_to_end(&mut Vec::new()).await.expect("a stdin");
}

struct Printer;

impl NamingEventListener for Printer {
    fn event(&self, event: Arc<NamingChangeEvent>) {
        let instances = event.instances.iter().flatten();
        show(instances.filter(|instance| instance.healthy).map(ServiceInstance::ip_and_port));
    }
}

async fn official(service: String, port: &str, other: String, addresses: &str) {
    let has_credentials = std::env::var_os("NACOS_CLIENT_USERNAME").is_some();
    let builder = NamingServiceBuilder::new(ClientProps::new().server_addr(addresses));
    let builder = if has_credentials { builder.enable_auth_plugin_http() } else { builder };
    let naming = builder.build().await.expect("a client");

    let instance = ServiceInstance {
        ip: "127.0.0.1".to_owned(),
        port: port.parse().expect("a port"),
        ..ServiceInstance::default()
    };
    let registered = naming.register_instance(service.clone(), None, instance.clone()).await;
    registered.expect("a registration");
    println!("registered");

    naming.subscribe(other, None, Vec::new(), Arc::new(Printer)).await.expect("a subscription");
    end_of_stdin().await;
    naming.deregister_instance(service, None, instance).await.expect("a deregistration");
}

async fn community(service: &str, port: &str, other: &str, addresses: &str) {
    let naming = ClientBuilder::new().set_endpoint_addrs(addresses).build_naming_client();
    let port = port.parse().expect("a port");
    let instance = Instance::new_simple("127.0.0.1", port, service, "DEFAULT_GROUP");
    naming.register(instance.clone());
    println!("registered");

    let key = ServiceInstanceKey::new(other, "DEFAULT_GROUP");
    let listener = InstanceDefaultListener::new(
        key,
        Some(Arc::new(|instances, _, _| {
            show(
                instances
                    .iter()
                    .filter(|host| host.healthy)
                    .map(|host| format!("{}:{}", host.ip, host.port)),
            );
        })),
    );
    naming.subscribe(Box::new(listener)).await.expect("a subscription");

    end_of_stdin().await;
    naming.unregister(instance);

    // The client does not report when deregistration completes, so poll the instance list.
    let own = QueryInstanceListParams::new_simple(service, "DEFAULT_GROUP");
    let is_listed = |instances: Vec<Arc<Instance>>| instances.iter().any(|host| host.port == port);
    while naming.query_instances(own.clone()).await.is_ok_and(is_listed) {
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [which, service, port, other, addresses] = arguments.as_slice() else {
        panic!("usage: nacos official|other SERVICE PORT OTHER ADDRESS,…");
    };
    match which.as_str() {
        "official" => official(service.clone(), port, other.clone(), addresses).await,
        _ => community(service, port, other, addresses).await,
    }
}
