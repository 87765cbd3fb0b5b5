//! The modules of [`roost_net`] that have old names or signatures.

#[cfg(feature = "server")]
pub mod log_throttle {
    //! [`roost_net::log_throttle`], with its old names.

    pub use roost_net::log_throttle::LogThrottle as Seldom;
    pub use roost_net::log_throttle::*;
}

#[cfg(feature = "server")]
pub mod overload {
    //! [`roost_net::overload`], with its old names.

    pub use roost_net::overload::PendingClient as Coming;
    pub use roost_net::overload::{
        Acceptor, Gate, LastMinute, Load, NewestFirst, PendingClient, ReadQueue, Turn, has_left,
    };
}

#[cfg(feature = "server")]
pub mod panics {
    //! [`roost_net::panics`], with its old names.

    pub use roost_net::panics::exit_on_panic as end_the_process;
    pub use roost_net::panics::*;
}

pub mod probe {
    //! [`roost_net::probe`], with its old names.

    pub use roost_net::probe::full_body as whole;
    pub use roost_net::probe::*;

    #[cfg(feature = "server")]
    pub use roost_net::probe::{
        FoundNode as Resident, NetNodeFinder as NetDoors, NodeFinder as Doors,
        ProbeOutcome as Found, ProbeTarget as Target, ProbeTls as Secure,
    };
}

#[cfg(feature = "server")]
pub mod process {
    //! [`roost_net::process`], with its old names.

    pub use roost_net::process::{
        ConnectionClass, count_budget, descriptors, descriptors_for, descriptors_max, disk_bytes,
        memory_budget, memory_bytes_max, raise_descriptors_max, resident_bytes, set_budget_base,
        usable_memory_bytes,
    };
    pub use roost_net::process::{ConnectionClass as Holder, memory_budget as memory_part};
}

pub mod text {
    //! [`roost_net::text`], with its old names.

    pub use roost_net::text::strip_bom as without_mark;
    pub use roost_net::text::*;
}

pub mod tls {
    //! TLS for clients and listeners, and certificate handling.

    #[cfg(feature = "server")]
    #[doc(hidden)]
    pub use roost_net::tls::TlsMode as Mode;
    pub use roost_net::tls::*;

    /// Returns the host names and IP addresses in the first certificate of a PEM file.
    #[cfg(feature = "server")]
    pub fn names_in(path: &std::path::Path) -> Result<Vec<String>, String> {
        roost_net::tls::names_in(path).map_err(|err| err.to_string())
    }

    /// Normalizes a host name or IP address to the form used in certificates.
    #[cfg(feature = "server")]
    pub fn check_name(text: &str) -> Result<String, String> {
        roost_net::tls::check_name(text).map_err(|err| err.to_string())
    }

    /// Validates a node's TLS files before it starts.
    #[cfg(feature = "server")]
    pub fn check(files: Files, hosts: Vec<String>, is_for_nodes: bool) -> Result<(), String> {
        roost_net::tls::check(files, hosts, is_for_nodes).map_err(|err| err.to_string())
    }

    #[cfg(feature = "server")]
    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "use `Connector`")]
    pub async fn secure(
        socket: tokio::net::TcpStream,
        addr: &str,
        files: &TlsFiles,
    ) -> Result<Box<dyn Duplex>, String> {
        let connector = Connector::from_files(files).map_err(|err| err.to_string())?;
        connector.handshake(socket, addr).await.map_err(|err| err.to_string())
    }
}

pub mod threads {
    //! The released names of [`roost_net::threads`].

    pub use roost_net::threads::{BoxedTask, PoolSizes, Threads, ThreadsError, boxed, spawn};
}
