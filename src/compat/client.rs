//! The modules of [`roost_client`] that have old names or signatures.

pub mod zk_client {
    //! [`roost_client::zk_client`], with its old names.

    pub use roost_client::zk_client::ZkReply as Answer;
    pub use roost_client::zk_client::*;
    pub use roost_net::tls::Duplex;
}
