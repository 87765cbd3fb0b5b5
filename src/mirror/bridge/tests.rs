//! Runs a bridge between two simulated registries, on a paused clock.

use std::cell::Cell;
use std::rc::Rc;

use roost_client::client::Refusal;

use super::*;
use crate::mirror::registry::{LEASE_S, RegistryFuture, renew_each};

/// How long a request to a registry that does not respond takes to fail.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The ID of an instance that is a Dubbo port.
const DUBBO_ID: &str = "dubbo";

/// A registry whose copies expire unless they are renewed.
struct Simulated {
    clock: Clock,
    originals: RefCell<BTreeSet<InstanceKey>>,
    /// When each copy expires.
    copies: RefCell<BTreeMap<InstanceKey, u64>>,
    /// Whether a copy has ever expired.
    has_lost_a_copy: Cell<bool>,

    drops_reads: Cell<bool>,
    drops_writes: Cell<bool>,
    /// Whether registrations are rejected, as by a block.
    is_blocking: Cell<bool>,
    /// Whether reads return nothing, for lack of a permission.
    hides_all: Cell<bool>,
    /// `None` for a registry that has no revision, or cannot raise it.
    revision: Cell<Option<u64>>,
}

impl Simulated {
    /// Creates a registry with `count` instances of `service`.
    fn new(service: &str, count: usize) -> Rc<Simulated> {
        let originals = (0..count).map(|index| (service.to_owned(), index.to_string()));
        Rc::new(Simulated {
            clock: Clock::system(),
            originals: RefCell::new(originals.collect()),
            copies: RefCell::default(),
            has_lost_a_copy: Cell::default(),
            drops_reads: Cell::default(),
            drops_writes: Cell::default(),
            is_blocking: Cell::default(),
            hides_all: Cell::default(),
            revision: Cell::default(),
        })
    }

    /// Drops the copies that have expired, and returns the number of the others.
    fn live_copies(&self) -> usize {
        let mut copies = self.copies.borrow_mut();
        let before = copies.len();
        copies.retain(|_, expiry_ms| *expiry_ms > self.clock.now_ms());
        self.has_lost_a_copy.set(self.has_lost_a_copy.get() || copies.len() < before);
        copies.len()
    }

    async fn receive(&self, is_dropped: &Cell<bool>) -> Result<(), Error> {
        if is_dropped.get() {
            sleep(TIMEOUT).await;
            return Err(Error::Timeout("it is not responding".to_owned()));
        }
        self.live_copies();
        Ok(())
    }

    fn expiry_ms(&self) -> u64 {
        self.clock.now_ms() + LEASE_S * 1_000
    }
}

impl Registry for Rc<Simulated> {
    fn read(&self) -> RegistryFuture<'_, RegistryContents> {
        Box::pin(async move {
            self.receive(&self.drops_reads).await?;

            let copy = || Some((Value::Null, "mark".to_owned()));
            let mut instances = Instances::new();
            for name in self.copies.borrow().keys() {
                instances.insert(name.clone(), MirroredInstance::copy_with_mark("mark"));
            }
            for name in self.originals.borrow().iter() {
                instances.insert(name.clone(), MirroredInstance::new("test", None, copy));
            }
            instances.retain(|name, _| !self.hides(name));

            let dubbo_ports = instances.keys().filter(|(_, id)| id == DUBBO_ID).cloned().collect();
            Ok(RegistryContents { dubbo_ports, ..RegistryContents::from(instances) })
        })
    }

    fn revision(&self) -> RegistryFuture<'_, Option<u64>> {
        Box::pin(async { Ok(self.revision.get()) })
    }

    fn raise_revision(&self, to: u64) -> RegistryFuture<'_, bool> {
        self.revision.set(self.revision.get().map(|revision| revision.max(to)));
        Box::pin(async { Ok(self.revision.get().is_some()) })
    }

    fn hides(&self, _: &InstanceKey) -> bool {
        self.hides_all.get()
    }

    fn register<'a>(&'a self, name: &'a InstanceKey, _: Value) -> RegistryFuture<'a> {
        Box::pin(async move {
            self.receive(&self.drops_writes).await?;
            if self.is_blocking.get() {
                return Err(Error::Refused(Refusal { status: 403, ..Refusal::default() }));
            }
            self.copies.borrow_mut().insert(name.clone(), self.expiry_ms());
            Ok(())
        })
    }

    fn renew(&self, copies: BTreeSet<InstanceKey>) -> RegistryFuture<'_> {
        Box::pin(renew_each(copies, async move |name: InstanceKey| {
            self.receive(&self.drops_writes).await?;
            self.copies.borrow_mut().entry(name).and_modify(|expiry| *expiry = self.expiry_ms());
            Ok(())
        }))
    }

    fn remove<'a>(&'a self, name: &'a InstanceKey) -> RegistryFuture<'a> {
        Box::pin(async move {
            self.receive(&self.drops_writes).await?;
            self.copies.borrow_mut().remove(name);
            Ok(())
        })
    }
}

/// Runs `scenario` while a new bridge connects `old` and `roost`, starting after its first second.
async fn with_bridge(
    old: &Rc<Simulated>,
    roost: &Rc<Simulated>,
    scenario: impl AsyncFnOnce(&Bridge),
) {
    let bridge = Bridge::new("Eureka", Box::new(old.clone()), Box::new(roost.clone()));
    let scenario = async {
        wait(1).await;
        scenario(&bridge).await;
    };
    tokio::select! {
        never = bridge.run() => match never {},
        () = scenario => {}
    }
}

async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

fn current(to_roost: usize, from_roost: usize) -> Option<BridgeStatus> {
    Some(BridgeStatus::Current { to_roost, from_roost, refused: vec![], warnings: vec![] })
}

fn assert_status_contains(bridge: &Bridge, text: &str) {
    let status = format!("{:?}", bridge.status());
    assert!(status.contains(text), "{status}");
}

#[tokio::test(start_paused = true)]
async fn copies_stay_while_the_other_registry_drops_all_packets() {
    let old = Simulated::new("shop", 3);
    let roost = Simulated::new("cart", 40);
    with_bridge(&old, &roost, async |bridge| {
        assert_eq!(bridge.status(), current(3, 40));

        old.drops_reads.set(true);
        old.drops_writes.set(true);
        wait(21).await;
        assert_status_contains(bridge, "Behind(\"reading Eureka");
        wait(600).await;
        assert_status_contains(bridge, "Failing(\"cannot read Eureka");
        assert_eq!((roost.live_copies(), roost.has_lost_a_copy.get()), (3, false));

        // Even copies that get lost during the outage are replaced.
        roost.copies.borrow_mut().clear();
        wait(75).await;
        assert_eq!(roost.live_copies(), 3);

        old.drops_reads.set(false);
        old.drops_writes.set(false);
        wait(45).await;
        assert_eq!((bridge.status(), old.live_copies()), (current(3, 40), 40));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn roosts_revision_stays_ahead_or_the_mirror_warns() {
    let old = Simulated::new("shop", 1);
    let roost = Simulated::new("cart", 1);
    old.revision.set(Some(507));
    with_bridge(&old, &roost, async |bridge| {
        assert_status_contains(bridge, "fencing tokens may go backward");

        // roost has been upgraded.
        roost.revision.set(Some(25));
        wait(10).await;
        assert_eq!((bridge.status(), roost.revision.get()), (current(1, 1), Some(2_000_000)));

        old.revision.set(Some(1_500_000));
        wait(30).await;
        assert_eq!((old.revision.get(), roost.revision.get()), (Some(1_500_000), Some(3_000_000)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_registry_that_answers_only_reads_is_still_mirrored() {
    let old = Simulated::new("shop", 3);
    let roost = Simulated::new("cart", 100);
    with_bridge(&old, &roost, async |bridge| {
        old.drops_writes.set(true);
        wait(35).await;
        for _ in 0..60 {
            let status = bridge.status();
            assert!(!matches!(status, Some(BridgeStatus::Current { .. })), "{status:?}");
            wait(5).await;
        }
        assert_status_contains(bridge, "cannot renew the copies in Eureka");

        old.originals.borrow_mut().insert(("shop".to_owned(), "new".to_owned()));
        wait(6).await;
        assert_eq!((roost.live_copies(), roost.has_lost_a_copy.get()), (4, false));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_mirror_that_restarts_during_an_outage_renews_the_existing_copies() {
    let old = Simulated::new("shop", 3);
    let roost = Simulated::new("cart", 0);
    with_bridge(&old, &roost, async |_| {}).await;

    old.drops_reads.set(true);
    wait(80).await;
    with_bridge(&old, &roost, async |bridge| {
        assert_eq!(bridge.status(), None);
        wait(600).await;
        assert_eq!(roost.live_copies(), 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_list_followed_by_an_outage_removes_nothing() {
    let old = Simulated::new("shop", 3);
    let roost = Simulated::new("cart", 0);
    with_bridge(&old, &roost, async |bridge| {
        old.originals.borrow_mut().clear();
        wait(6).await;
        assert_status_contains(bridge, "keeping 3 copies in roost");

        old.drops_reads.set(true);
        wait(600).await;
        assert_eq!(roost.live_copies(), 3);

        old.drops_reads.set(false);
        wait(170).await;
        assert_eq!((bridge.status(), roost.live_copies()), (current(0, 0), 0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hidden_instances_keep_their_copies_and_hidden_copies_are_reported() {
    let old = Simulated::new("shop", 3);
    let roost = Simulated::new("cart", 1);
    with_bridge(&old, &roost, async |bridge| {
        old.hides_all.set(true);
        wait(600).await;
        assert_eq!((roost.live_copies(), old.live_copies()), (3, 1));
        assert_status_contains(bridge, "Eureka does not list 1 copy that it has accepted");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_provider_that_has_moved_is_removed() {
    let old = Simulated::new("shop", 1);
    let roost = Simulated::new("cart", 0);
    with_bridge(&old, &roost, async |bridge| {
        roost.originals.replace(old.originals.take());
        wait(6).await;
        assert_eq!((roost.live_copies(), old.live_copies()), (0, 1));
        assert_eq!(bridge.status(), current(0, 1));
    })
    .await;
}

#[test]
fn one_slow_read_does_not_delay_the_next() {
    let slow = Duration::from_secs(6);

    assert_eq!(pause_after(slow, Duration::from_millis(10)), DELAY_MIN);
    assert_eq!(pause_after(slow, slow), slow * DELAY_FACTOR);
}

#[tokio::test(start_paused = true)]
async fn a_dubbo_port_is_copied_only_while_roost_lists_it_beside_the_other_instances() {
    let old = Simulated::new("shop", 1);
    let roost = Simulated::new("shop", 0);
    roost.originals.borrow_mut().insert(("shop".to_owned(), DUBBO_ID.to_owned()));

    with_bridge(&old, &roost, async |_| {
        assert_eq!((roost.live_copies(), old.live_copies()), (1, 0));
        wait(5).await;
        assert_eq!(old.live_copies(), 1);

        // roost hides the port. Its copy is not held, although it is the only one.
        roost.originals.borrow_mut().clear();
        wait(5).await;
        assert_eq!(old.live_copies(), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dubbo_port_waits_for_an_instance_that_is_late_but_not_for_one_that_is_kept_out() {
    for is_blocked in [true, false] {
        let old = Simulated::new("shop", 1);
        let roost = Simulated::new("shop", 0);
        roost.originals.borrow_mut().insert(("shop".to_owned(), DUBBO_ID.to_owned()));
        roost.is_blocking.set(is_blocked);
        roost.drops_writes.set(!is_blocked);

        with_bridge(&old, &roost, async |_| {
            wait(60).await;
            assert_eq!((roost.live_copies(), old.live_copies()), (0, usize::from(is_blocked)));
        })
        .await;
    }
}
