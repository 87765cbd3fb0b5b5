//! Connects to a name that has several addresses, some of which may be silent.
//!
//! A firewall that drops one address family must not use up the time for the other. The attempts
//! therefore overlap, as in Happy Eyeballs (RFC 8305).

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::time::sleep;

/// How long an address or a lookup is awaited before the next alternative is tried too. An election
/// has to open connections, so this is well below the election timeout.
pub const HEAD_START: Duration = Duration::from_millis(100);

/// Connects to whichever address of `target` accepts first. The caller must apply a timeout.
pub async fn connect(target: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = lookup_host(target).await?.collect();
    first_success(alternate_families(&addresses, 0), TcpStream::connect).await
}

/// Orders `addresses` so that IPv4 and IPv6 take turns, starting with the family of the first one.
/// Each family is rotated by `rotation` places.
pub fn alternate_families(addresses: &[SocketAddr], rotation: usize) -> Vec<SocketAddr> {
    let is_preferred = |address: &SocketAddr| address.is_ipv4() == addresses[0].is_ipv4();
    let (preferred, others): (Vec<_>, Vec<_>) = addresses.iter().copied().partition(is_preferred);

    let mut ordered = Vec::new();
    for index in 0..addresses.len() {
        for family in [&preferred, &others] {
            if index < family.len() {
                ordered.push(family[index.wrapping_add(rotation) % family.len()]);
            }
        }
    }
    ordered
}

/// Runs `attempt` for each of `candidates`, and returns the first success, or else the last error.
/// The next attempt starts after [`HEAD_START`], or as soon as another one fails.
pub async fn first_success<C, T, F: Future<Output = io::Result<T>>>(
    candidates: Vec<C>,
    attempt: impl Fn(C) -> F,
) -> io::Result<T> {
    let mut candidates = candidates.into_iter();
    let mut running = Vec::new();
    let mut last_error = None;

    loop {
        running.extend(candidates.next().map(|candidate| Box::pin(attempt(candidate))));
        if running.is_empty() {
            return Err(last_error.unwrap_or_else(|| io::Error::other("the name has no address")));
        }

        let next_outcome = poll_fn(|context| {
            for index in 0..running.len() {
                if let Poll::Ready(outcome) = running[index].as_mut().poll(context) {
                    drop(running.remove(index));
                    return Poll::Ready(outcome);
                }
            }
            Poll::Pending
        });

        // A single address needs no timer, which a caller's runtime may lack.
        let head_start = async { sleep(HEAD_START).await };
        tokio::select! {
            biased;
            outcome = next_outcome => match outcome {
                Ok(success) => return Ok(success),
                Err(error) => last_error = Some(error),
            },
            () = head_start, if candidates.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// Runs attempts that take the given times in ms, and succeed or not. Returns the time of the
    /// winner, and the simulated time that has passed.
    async fn race(attempts: &[(u64, bool)]) -> (Option<u64>, u128) {
        let started = Instant::now();
        let outcome = first_success(attempts.to_vec(), |(ms, succeeds)| async move {
            // This sleeps in simulated time.
            sleep(Duration::from_millis(ms)).await;
            if succeeds { Ok(ms) } else { Err(io::Error::other("refused")) }
        });
        (outcome.await.ok(), started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_only_delays_the_next_one() {
        assert_eq!(race(&[(60_000, false), (60_000, false), (5, true)]).await, (Some(5), 205));
        assert_eq!(race(&[(1, false), (5, true)]).await, (Some(5), 6));
        assert_eq!(race(&[(900, true), (1, false)]).await, (Some(900), 900));
        assert_eq!(race(&[(1, false), (1, false)]).await, (None, 2));
        assert_eq!(race(&[]).await, (None, 0));
    }

    #[test]
    fn the_families_take_turns_and_both_are_rotated() {
        let addresses = ["[::1]:1", "[::2]:2", "[::3]:3", "10.0.0.4:4", "10.0.0.5:5"]
            .map(|address| address.parse().unwrap());
        let ports = |rotation| -> Vec<u16> {
            alternate_families(&addresses, rotation).iter().map(SocketAddr::port).collect()
        };

        assert_eq!(ports(0), [1, 4, 2, 5, 3]);
        assert_eq!(ports(1), [2, 5, 3, 4, 1]);
        assert_eq!(alternate_families(&[], 1), []);
    }
}
