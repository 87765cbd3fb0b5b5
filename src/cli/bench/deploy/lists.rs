//! A consumer's lists, which are compared with the plan after every change.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::plan::{BenchInstance, BenchService, Release};
use super::progress::DeployProgress;

/// One consumer's copy of a service. A change takes constant time.
pub(super) struct ConsumerList {
    pub(super) service: BenchService,
    /// For each slot, a bit for each [`Release`] whose instance is listed.
    listed: Vec<u64>,
    /// The number of listed instances of each [`Release`], and of all together.
    counts: [u32; Release::COUNT_MAX],
    total: u32,
    /// The listed IDs that do not belong to the service.
    unexpected: BTreeSet<Vec<u8>>,
    progress: Arc<DeployProgress>,
}

impl ConsumerList {
    fn new(service: BenchService, progress: Arc<DeployProgress>) -> ConsumerList {
        ConsumerList {
            service,
            listed: vec![0; service.size as usize],
            counts: [0; Release::COUNT_MAX],
            total: 0,
            unexpected: BTreeSet::new(),
            progress,
        }
    }

    /// Replaces the list with the instances that have these IDs, paths or keys.
    pub(super) fn replace<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>) {
        let before =
            std::mem::replace(self, ConsumerList::new(self.service, self.progress.clone()));
        for name in names {
            self.insert(name);
        }

        for (index, slot) in self.service.slots().enumerate() {
            let removed = before.listed[index] & !self.listed[index];
            if removed != 0 {
                self.progress.record_removal(slot, Release(removed.ilog2()));
            }
        }
    }

    /// Adds the instance with the ID, path or key `name`.
    pub(super) fn insert(&mut self, name: &[u8]) {
        if let Some(instance) = self.service.find_instance(name) {
            self.set_listed(instance, true);
        } else {
            self.unexpected.insert(last_segment(name).to_vec());
        }
    }

    /// Removes the instance with the ID, path or key `name`.
    pub(super) fn remove(&mut self, name: &[u8]) {
        if let Some(instance) = self.service.find_instance(name) {
            self.set_listed(instance, false);
            self.progress.record_removal(instance.slot, instance.release);
        } else {
            self.unexpected.remove(last_segment(name));
        }
    }

    fn set_listed(&mut self, instance: BenchInstance, is_listed: bool) {
        let releases = &mut self.listed[(instance.slot - self.service.first_slot) as usize];
        let bit = 1 << instance.release.0;
        if (*releases & bit != 0) == is_listed {
            return;
        }

        *releases ^= bit;
        for count in [&mut self.counts[instance.release.0 as usize], &mut self.total] {
            *count = if is_listed { *count + 1 } else { *count - 1 };
        }
    }

    /// Returns the release of which the list has all instances, if it has nothing else.
    fn complete_release(&self) -> Option<Release> {
        let release = self.listed[0].checked_ilog2()?;
        let is_complete = [self.counts[release as usize], self.total] == [self.service.size; 2];
        (is_complete && self.unexpected.is_empty()).then_some(Release(release))
    }
}

fn last_segment(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or(path)
}

/// The lists of all services that one consumer watches.
pub(super) struct ConsumerLists {
    pub(super) all: Vec<ConsumerList>,
    /// Cancelled when the consumer is current for the first time.
    pub(super) subscribed: CancellationToken,
    /// The release for which `progress` counts this consumer as current.
    reported: Option<Release>,
    progress: Arc<DeployProgress>,
}

impl ConsumerLists {
    pub(super) fn new(services: &[BenchService], progress: Arc<DeployProgress>) -> ConsumerLists {
        let list = |service: &BenchService| ConsumerList::new(*service, progress.clone());
        let all = services.iter().map(list).collect();
        ConsumerLists { all, subscribed: CancellationToken::new(), reported: None, progress }
    }

    /// Returns the index of the service whose name or path is `name`.
    pub(super) fn index_of(&self, name: &[u8]) -> Option<usize> {
        let number = super::plan::trailing_number(name)?;
        self.all.iter().position(|list| list.service.number == number)
    }

    /// Reports the state of the lists. Call it after each change while the consumer is subscribed.
    pub(super) fn report(&mut self) {
        let mut releases = self.all.iter().map(ConsumerList::complete_release);
        let first = releases.next().flatten();
        let release = first.filter(|_| releases.all(|other| other == first));
        self.set_reported(release);
    }

    /// Reports that the consumer is not subscribed. It is then not current, whatever it lists.
    pub(super) fn report_disconnect(&mut self) {
        self.set_reported(None);
    }

    /// Reports that the consumer still waits for the data of a listed instance, and is not current.
    pub(super) fn report_missing_data(&mut self) {
        self.set_reported(None);
    }

    fn set_reported(&mut self, release: Option<Release>) {
        if self.reported != release {
            self.progress.move_consumer(self.reported, release);
            self.reported = release;
            self.subscribed.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, advance};

    use super::*;

    const SERVICE: BenchService = BenchService { number: 1, first_slot: 2, size: 2 };

    #[tokio::test(start_paused = true)]
    async fn a_provider_is_left_to_expire_only_if_it_is_still_listed_when_its_session_can_expire() {
        let progress = Arc::new(DeployProgress::new(4, 3));
        let mut list = ConsumerList::new(SERVICE, progress.clone());
        let timeout = Duration::from_secs(15);
        let [_, late] = [2, 3].map(|slot| {
            let instance = BenchInstance { service: SERVICE, slot, release: Release(2) };
            list.insert(instance.id().as_bytes());
            progress.record_unconfirmed_stop(instance, Instant::now() + timeout);
            instance.id()
        });
        assert_eq!(list.complete_release(), Some(Release(2)));

        list.replace([late.as_bytes()].into_iter());
        advance(timeout).await;
        list.remove(late.as_bytes());
        assert_eq!(progress.take_left_to_expire(), 1);
    }

    #[test]
    fn a_list_matches_only_if_it_has_exactly_the_instances_of_a_release() {
        let mut list = ConsumerList::new(SERVICE, Arc::new(DeployProgress::new(4, 1)));
        list.insert(b"instance-5");
        list.insert(b"instance-5");
        assert_eq!(list.complete_release(), None, "an instance is missing");

        list.insert(b"instance-7");
        assert_eq!(list.complete_release(), Some(Release(1)));

        // An old instance, an instance of another service, and something else.
        for extra in ["instance-4", "instance-9", "other"] {
            list.insert(extra.as_bytes());
            assert_eq!(list.complete_release(), None, "{extra}");
            list.remove(format!("/services/bench-deploy-1/{extra}").as_bytes());
            assert_eq!(list.complete_release(), Some(Release(1)), "{extra}");
        }
    }
}
