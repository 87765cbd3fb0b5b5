//! Registers instances in the formats of several frameworks.

use roost::client::model::Registration;
use serde_json::json;

use super::endpoints::Protocol;
use crate::client::{Reply, Session, TargetClient, providers_path};

/// The framework whose paths and data an instance uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// roost's own, over HTTP.
    Roost,
    /// Spring Cloud Zookeeper, which uses Curator's format.
    Spring,
    /// The `endpoints` package of etcd's Go client.
    Endpoints,
    /// go-zero, whose values are bare addresses.
    GoZero,
}

impl Layout {
    pub(super) fn protocol(self) -> Protocol {
        match self {
            Layout::Roost => Protocol::Http,
            Layout::Spring => Protocol::ZooKeeper,
            Layout::Endpoints | Layout::GoZero => Protocol::Etcd,
        }
    }
}

/// An instance of a service. Nothing listens at its address.
pub(super) struct Instance {
    pub(super) layout: Layout,
    pub(super) service: String,
    /// A decimal number, as go-zero requires.
    pub(super) id: String,
    pub(super) host: String,
    pub(super) port: u16,
}

impl Instance {
    /// Returns the directory of the registration, in the instance's own protocol.
    pub(super) fn directory(&self) -> String {
        match self.layout {
            Layout::Roost => providers_path(&self.service),
            Layout::Spring => format!("/services/{}", self.service),
            Layout::Endpoints | Layout::GoZero => format!("service/{}", self.service),
        }
    }

    /// Returns the znode that contains the registration.
    pub(super) fn parent_znode(&self) -> String {
        match self.layout.protocol() {
            Protocol::Etcd => format!("/etcd/{}", self.directory()),
            _ => self.directory(),
        }
    }

    /// Returns the znode of the registration.
    pub(super) fn znode(&self) -> String {
        let prefix = if self.layout.protocol() == Protocol::Etcd { "=" } else { "" };
        format!("{}/{prefix}{}", self.parent_znode(), self.id)
    }

    /// Creates or replaces the registration. The etcd layouts have no status, and ignore `is_up`.
    pub(super) async fn register(
        &self,
        client: &dyn TargetClient,
        session: &Session,
        is_up: bool,
    ) -> Reply<()> {
        let Instance { service, id, host, port, .. } = self;

        let value = match self.layout {
            Layout::Roost => {
                let registration = Registration {
                    id: Some(id.clone()),
                    host: host.clone(),
                    port: *port,
                    status: Some(if is_up { "up" } else { "out_of_service" }.to_owned()),
                    ..Registration::default()
                };
                return client.register(session, service, &registration).await;
            }
            Layout::Spring => {
                let status = if is_up { "UP" } else { "OUT_OF_SERVICE" };
                let payload = json!({
                    "@class": "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance",
                    "id": id,
                    "name": service,
                    "metadata": { "instance_status": status },
                });
                let instance = json!({
                    "name": service,
                    "id": id,
                    "address": host,
                    "port": port,
                    "payload": payload,
                    "registrationTimeUTC": 1,
                    "serviceType": "DYNAMIC",
                });
                instance.to_string()
            }
            Layout::Endpoints => format!(r#"{{"Op":0,"Addr":"{host}:{port}","Metadata":null}}"#),
            Layout::GoZero => format!("{host}:{port}"),
        };

        client.put(Some(session), &format!("{}/{id}", self.directory()), &value).await
    }
}
