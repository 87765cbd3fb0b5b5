//! A consumer's lists, which are compared with the plan after every change.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::plan::{BenchService, Release};
use super::progress::DeployProgress;

/// One consumer's copy of a service. A change takes constant time.
pub(super) struct ConsumerList {
    pub(super) service: BenchService,
    /// Whether each slot's instance of each [`Release`] is listed.
    is_listed: Vec<[bool; 2]>,
    /// The number of listed instances of each [`Release`].
    counts: [u32; 2],
    /// The listed IDs that do not belong to the service.
    unexpected: BTreeSet<Vec<u8>>,
}

impl ConsumerList {
    fn new(service: BenchService) -> ConsumerList {
        let is_listed = vec![[false; 2]; service.size as usize];
        ConsumerList { service, is_listed, counts: [0; 2], unexpected: BTreeSet::new() }
    }

    pub(super) fn clear(&mut self) {
        *self = ConsumerList::new(self.service);
    }

    /// Adds the instance with the ID, path or key `name`.
    pub(super) fn insert(&mut self, name: &[u8]) {
        if !self.set_listed(name, true) {
            self.unexpected.insert(last_segment(name).to_vec());
        }
    }

    /// Removes the instance with the ID, path or key `name`.
    pub(super) fn remove(&mut self, name: &[u8]) {
        if !self.set_listed(name, false) {
            self.unexpected.remove(last_segment(name));
        }
    }

    /// Returns `false` if `name` does not belong to the service.
    fn set_listed(&mut self, name: &[u8], is_listed: bool) -> bool {
        let Some(instance) = self.service.find_instance(name) else { return false };
        let slot = (instance.slot - self.service.first_slot) as usize;
        let release = instance.release as usize;

        let was_listed = std::mem::replace(&mut self.is_listed[slot][release], is_listed);
        self.counts[release] += u32::from(is_listed);
        self.counts[release] -= u32::from(was_listed);
        true
    }

    /// Returns whether the list has all instances of `release`, and nothing else.
    fn matches(&self, release: Release) -> bool {
        let mut expected = [0; 2];
        expected[release as usize] = self.service.size;
        self.counts == expected && self.unexpected.is_empty()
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
        let all = services.iter().copied().map(ConsumerList::new).collect();
        ConsumerLists { all, subscribed: CancellationToken::new(), reported: None, progress }
    }

    /// Returns the index of the service whose name or path is `name`.
    pub(super) fn index_of(&self, name: &[u8]) -> Option<usize> {
        let number = super::plan::trailing_number(name)?;
        self.all.iter().position(|list| list.service.number == number)
    }

    /// Reports the state of the lists. Call it after each change while the consumer is subscribed.
    pub(super) fn report(&mut self) {
        let matches = |release: &Release| self.all.iter().all(|list| list.matches(*release));
        let release = [Release::Old, Release::New].into_iter().find(matches);
        self.set_reported(release);
    }

    /// Reports that the consumer is not subscribed. It is then not current, whatever it lists.
    pub(super) fn report_disconnect(&mut self) {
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
    use super::*;

    #[test]
    fn a_list_matches_only_if_it_has_exactly_the_instances_of_a_release() {
        let mut list = ConsumerList::new(BenchService { number: 1, first_slot: 2, size: 2 });
        list.insert(b"instance-5");
        list.insert(b"instance-5");
        assert!(!list.matches(Release::New), "an instance is missing");

        list.insert(b"instance-7");
        assert!(list.matches(Release::New) && !list.matches(Release::Old));

        // An old instance, an instance of another service, and something else.
        for extra in ["instance-4", "instance-9", "other"] {
            list.insert(extra.as_bytes());
            assert!(!list.matches(Release::New), "{extra}");
            list.remove(format!("/services/bench-deploy-1/{extra}").as_bytes());
            assert!(list.matches(Release::New), "{extra}");
        }
    }
}
