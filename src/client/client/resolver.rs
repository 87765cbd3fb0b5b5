//! Name resolution that moves on to a name's next address after a failure.
//!
//! A node that hangs still accepts connections. If one name stands for all nodes, and the name
//! server keeps their order, every new connection would otherwise go to that node again.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::{io, vec};

use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use tower::Service;

/// The system's resolver, with the addresses rotated. Clones share their position.
#[derive(Clone, Debug)]
pub(super) struct RotatingResolver {
    system: GaiResolver,
    failures: Arc<AtomicUsize>,
}

impl RotatingResolver {
    pub(super) fn new() -> RotatingResolver {
        RotatingResolver { system: GaiResolver::new(), failures: Arc::default() }
    }

    /// Makes new connections start with the next address.
    pub(super) fn advance(&self) {
        self.failures.fetch_add(1, Relaxed);
    }
}

/// Rotates the addresses of the preferred family. The others usually belong to the same nodes.
fn rotate(addresses: &mut [SocketAddr], steps: usize) {
    let is_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let count = addresses.iter().take_while(|addr| addr.is_ipv4() == is_ipv4).count();
    addresses[..count].rotate_left(steps % count.max(1));
}

impl Service<Name> for RotatingResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.system.poll_ready(context)
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let steps = self.failures.load(Relaxed);
        let lookup = self.system.call(name);
        Box::pin(async move {
            let mut addresses: Vec<SocketAddr> = lookup.await?.collect();
            rotate(&mut addresses, steps);
            Ok(addresses.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_puts_the_next_address_of_the_preferred_family_first() {
        let first_port = |steps| {
            let mut addresses =
                ["10.0.0.1:1", "10.0.0.2:2", "[::1]:3"].map(|addr| addr.parse().unwrap());
            rotate(&mut addresses, steps);
            addresses[0].port()
        };

        assert_eq!([0, 1, 2, 3].map(first_port), [1, 2, 1, 2]);
        rotate(&mut [], 1);
    }
}
