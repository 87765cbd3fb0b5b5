//! The interfaces of roost for its clients, which do not depend on each other.

/// Passes all interfaces for clients of other registries to a macro: the folder of each, and its
/// page in `docs/`.
macro_rules! with_interfaces {
    ($macro:ident) => {
        $macro! { zk "ZOOKEEPER" eureka "EUREKA" consul "CONSUL" nacos "NACOS" xds "XDS" etcd "ETCD" dns "DNS" }
    };
}

mod assets;
mod compat;
pub mod config;
pub mod consul;
pub mod dns;
pub mod etcd;
pub mod eureka;
pub mod http;
mod http_server;
pub mod interface;
pub mod manual;
pub mod metrics;
pub mod nacos;
mod services;
#[doc(hidden)]
pub mod testing;
pub mod xds;
pub mod zk;
