//! Which services and instances exist, and who watches them. The plan depends only on the
//! arguments, so every system gets the same load.

use std::net::Ipv4Addr;
use std::ops::Range;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// The start of the range reserved for benchmarks (RFC 2544), where no real host responds.
const FIRST_HOST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// How many addresses of that range the instances use. It allows two for each slot.
const HOSTS: u32 = 120_000;
/// The port that every instance registers.
pub(super) const PORT: u16 = 8080;

/// The number of the deployment that starts a provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Release(pub(super) u32);

impl Release {
    /// The providers that run before the first deployment.
    pub(super) const INITIAL: Release = Release(0);
    /// A bound on the number of releases, so that a set of them fits in a `u64`.
    pub(super) const COUNT_MAX: usize = u64::BITS as usize;
}

/// A service with `size` slots. Each slot holds an instance of each release in turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct BenchService {
    pub(super) number: u32,
    pub(super) first_slot: u32,
    pub(super) size: u32,
}

impl BenchService {
    pub(super) fn name(self) -> String {
        format!("bench-deploy-{}", self.number)
    }

    pub(super) fn slots(self) -> Range<u32> {
        self.first_slot..self.first_slot + self.size
    }

    /// Returns the instance whose ID is at the end of `name`, if it belongs to this service.
    pub(super) fn find_instance(self, name: &[u8]) -> Option<BenchInstance> {
        let number = trailing_number(name)?;
        let slot = number % HOSTS / 2;
        let release = Release(number / HOSTS * 2 + number % 2);
        let is_planned = self.slots().contains(&slot) && (release.0 as usize) < Release::COUNT_MAX;
        is_planned.then_some(BenchInstance { service: self, slot, release })
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct BenchInstance {
    pub(super) service: BenchService,
    pub(super) slot: u32,
    pub(super) release: Release,
}

impl BenchInstance {
    /// Returns a number that no other instance has. Reused IDs could hide a leak in a server.
    fn number(self) -> u32 {
        self.release.0 / 2 * HOSTS + self.slot * 2 + self.release.0 % 2
    }

    pub(super) fn id(self) -> String {
        format!("instance-{}", self.number())
    }

    pub(super) fn host(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(FIRST_HOST.to_bits() + self.number() % HOSTS)
    }
}

/// Divides `providers` into services of `size`. The last service gets the remainder.
pub(super) fn services(providers: u32, size: u32) -> Vec<BenchService> {
    let service = |number| {
        let first_slot = number * size;
        BenchService { number, first_slot, size: size.min(providers - first_slot) }
    };
    (0..providers.div_ceil(size)).map(service).collect()
}

/// Chooses up to `count` services for the consumer with the number `consumer`.
pub(super) fn subscriptions(
    services: &[BenchService],
    consumer: u32,
    count: u32,
) -> Vec<BenchService> {
    let mut rng = StdRng::seed_from_u64(consumer.into());
    services.choose_multiple(&mut rng, count as usize).copied().collect()
}

/// Returns the number at the end of the name, path or key of a service or an instance.
pub(super) fn trailing_number(name: &[u8]) -> Option<u32> {
    let digits = name.rsplit(|byte| *byte == b'-').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}
