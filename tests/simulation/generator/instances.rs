//! The services of a run, and how each layout stores their instances.

use std::net::SocketAddr;

use serde_json::json;

pub(super) const SERVICES: [&str; 2] = ["web", "pay"];
/// Most instances and consumers belong to one service, so that they meet.
pub(super) const SERVICES_WEIGHTED: [&str; 4] = ["web", "web", "web", "pay"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Native,
    Curator,
    Dubbo,
    Textbook,
    Kratos,
    /// A custom layout, whose policy comes and goes.
    Pools,
}

impl Layout {
    pub(super) const ALL: [Layout; 6] = [
        Layout::Native,
        Layout::Curator,
        Layout::Dubbo,
        Layout::Textbook,
        Layout::Kratos,
        Layout::Pools,
    ];

    /// Returns the path of the folder that holds the instances of `service`.
    pub(super) fn list(self, service: &str) -> String {
        match self {
            Layout::Native => format!("/services/{service}/providers"),
            Layout::Curator => format!("/services/{service}"),
            Layout::Dubbo => format!("/dubbo/{service}/providers"),
            Layout::Textbook => format!("/service/{service}/provider"),
            Layout::Kratos => format!("/microservices/{service}"),
            Layout::Pools => format!("/pools/{service}"),
        }
    }
}

/// An instance that a publisher registers repeatedly. No other one has its address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instance {
    pub(super) service: &'static str,
    pub(super) layout: Layout,
    pub(super) address: SocketAddr,
}

impl Instance {
    pub(super) fn list(&self) -> String {
        self.layout.list(self.service)
    }

    pub(super) fn path(&self) -> String {
        let Instance { service, address, .. } = self;
        let name = match self.layout {
            Layout::Dubbo => {
                let url = format!("dubbo://{address}/{service}");
                url.replace(':', "%3A").replace('/', "%2F")
            }
            _ => address.to_string(),
        };
        format!("{}/{name}", self.list())
    }

    /// Returns the data of its znode. Not every layout can express all of the values.
    pub(super) fn data(&self, weight: u32, zone: &str, group: &str) -> String {
        let Instance { service, address, .. } = self;
        let (host, port, metadata) = (address.ip(), address.port(), json!({ "zone": zone }));

        let data = match self.layout {
            Layout::Native | Layout::Textbook | Layout::Pools => json!({
                "host": host, "port": port, "weight": weight, "group": group, "metadata": metadata,
            }),
            Layout::Curator => json!({
                "name": service, "id": address, "address": host, "port": port,
                "serviceType": "DYNAMIC", "registrationTimeUTC": weight,
            }),
            Layout::Kratos => json!({
                "name": service, "id": address, "endpoints": [format!("http://{address}")],
                "metadata": metadata,
            }),
            Layout::Dubbo => return host.to_string(),
        };
        data.to_string()
    }
}
