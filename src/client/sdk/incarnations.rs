use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use roost_core::limits::INCARNATIONS_MAX;

/// The incarnations of all providers in this process. Past incarnations are included, because a
/// consumer may have an outdated list. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Incarnations(Arc<Mutex<VecDeque<(String, u64)>>>);

impl Incarnations {
    /// Records the incarnation of a new registration. 0 means that the registry does not report
    /// incarnations.
    pub(super) fn record(&self, service: &str, incarnation: u64) {
        let mut known = self.0.lock();
        let entry = (service.to_owned(), incarnation);
        if incarnation == 0 || known.contains(&entry) {
            return;
        }

        known.push_back(entry);
        if known.len() > INCARNATIONS_MAX {
            known.pop_front();
        }
    }

    /// Returns whether a call addressed to `incarnation` of `service` has reached the wrong
    /// process, such as a predecessor or successor at the same address. Always `false` before this
    /// process has registered, or if `incarnation` is 0.
    pub fn refuses(&self, service: &str, incarnation: u64) -> bool {
        let known = self.0.lock();
        let mut own = known.iter().filter(|(name, _)| name == service).peekable();
        incarnation != 0 && own.peek().is_some() && !own.any(|(_, known)| *known == incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_other_processes_but_accepts_earlier_own_incarnations() {
        let incarnations = Incarnations::default();
        assert!(!incarnations.refuses("web", 7), "nothing is known yet");
        incarnations.record("web", 0);
        assert!(!incarnations.refuses("web", 7), "0 carries no information");

        incarnations.record("web", 8);
        incarnations.record("web", 12);
        incarnations.record("api", 9);
        assert!(!incarnations.refuses("web", 0), "0 belongs to no incarnation");
        let refused = |service| (7..=12).filter(|n| incarnations.refuses(service, *n)).collect();
        let (web, api): (Vec<u64>, Vec<u64>) = (refused("web"), refused("api"));
        assert_eq!((web, api), (vec![7, 9, 10, 11], vec![7, 8, 10, 11, 12]));

        for n in 100..100 + INCARNATIONS_MAX as u64 {
            incarnations.record("web", n);
        }
        assert!(incarnations.refuses("web", 8), "that was long ago");
    }
}
