//! The modules of [`roost_protocols`] that have old names or signatures.

pub mod config {
    //! A node's configuration, which is a TOML file that is fully validated before the node starts.

    pub use roost_protocols::config::*;
    #[doc(hidden)]
    pub use roost_protocols::consul::Section as ConsulConfig;
    #[doc(hidden)]
    pub use roost_protocols::dns::Section as DnsConfig;
    #[doc(hidden)]
    pub use roost_protocols::eureka::Section as EurekaConfig;
    #[doc(hidden)]
    pub use roost_protocols::zk::Section as ZkConfig;
}

pub mod consul {
    //! [`roost_protocols::consul`], with its old names.

    pub use roost_protocols::consul::ConsulServer as Door;
    pub use roost_protocols::consul::*;
}

pub mod dns {
    //! [`roost_protocols::dns`], with its old names.

    pub use roost_protocols::dns::*;
    pub use roost_protocols::dns::{DnsServer as Door, parse_domain as check_domain};
}

pub mod eureka {
    //! [`roost_protocols::eureka`], with its old names.

    pub use roost_protocols::eureka::EurekaServer as Door;
    pub use roost_protocols::eureka::*;
}

pub mod http {
    //! [`roost_protocols::http`], with its old names.

    use futures::future::BoxFuture;
    use serde_json::Value;

    pub use roost_protocols::http::*;
    pub use roost_protocols::http::{HttpExtras as Annex, HttpServer as Door, WebOrigin as Origin};

    /// The predecessor of [`WebhookSender`], with errors as strings.
    pub type Messenger = Box<dyn Fn(Value) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;
}

pub mod interface {
    //! [`roost_protocols::interface`], with its old names.

    pub use roost_protocols::interface::*;
    pub use roost_protocols::interface::{
        CommonSettings as Common, ConfiguredProtocol as Configured, ProtocolContext as Opening,
        ProtocolInfo as About, join_addresses as joined, join_urls as urls,
    };
}

pub mod metrics {
    //! [`roost_protocols::metrics`], with its old names.

    pub use roost_protocols::metrics::description as meaning;
    pub use roost_protocols::metrics::*;
}

pub mod nacos {
    //! [`roost_protocols::nacos`], with its old names.

    pub use roost_protocols::nacos::NacosServer as Door;
    pub use roost_protocols::nacos::*;
}

pub mod xds {
    //! [`roost_protocols::xds`], with its old names.

    pub use roost_protocols::xds::*;
    pub use roost_protocols::xds::{ChannelCredentials as Channel, XdsServer as Door};
}

pub mod zk {
    //! [`roost_protocols::zk`], with its old names.

    pub use roost_protocols::zk::*;
    pub use roost_protocols::zk::{FourLetterWord as Word, ZkServer as Door};
}
