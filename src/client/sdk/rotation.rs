//! Smooth weighted round robin that does not visit every address for each pick.
//!
//! In each pick, every address gains its weight in credit. The one with the most credit wins, and
//! pays the total weight. Addresses of equal weight gain the same amount, so their order does not
//! change, and a pick only has to compare the first address of each weight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Addresses that take turns in proportion to their weights.
#[derive(Clone, Debug, Default)]
pub(super) struct Rotation {
    /// No class is empty.
    by_weight: BTreeMap<u32, WeightClass>,
}

/// The addresses that have one weight.
#[derive(Clone, Debug, Default)]
struct WeightClass {
    /// The credit that all addresses have gained. An address's credit is this plus its balance.
    /// It grows with every pick, so 64 bits could overflow.
    gained: i128,
    /// The indexes of `entries`, ordered by falling balance and then by address.
    queue: BTreeSet<(Reverse<i128>, Arc<str>, usize)>,
    /// Each address with its balance, in no particular order.
    entries: Vec<(Arc<str>, i128)>,
    indexes: BTreeMap<Arc<str>, usize>,
}

impl Rotation {
    /// Adds `addr`, which must not be present. `weight` must be positive.
    pub(super) fn insert(&mut self, addr: &str, weight: u32, credit: i128) {
        let class = self.by_weight.entry(weight).or_default();
        class.entries.push((Arc::from(addr), credit - class.gained));
        class.link(class.entries.len() - 1);
    }

    /// Removes `addr` and returns its credit, if it is present with `weight`.
    pub(super) fn remove(&mut self, addr: &str, weight: u32) -> Option<i128> {
        let class = self.by_weight.get_mut(&weight)?;
        let credit = class.remove(addr)?;
        if class.entries.is_empty() {
            self.by_weight.remove(&weight);
        }
        Some(credit)
    }

    /// Returns the address whose turn it is. Among equal credits, the lowest address wins.
    pub(super) fn pick(&mut self) -> Option<Arc<str>> {
        let total = self.total_weight();
        for (weight, class) in &mut self.by_weight {
            class.gained += i128::from(*weight);
        }

        let leaders = self.by_weight.iter().filter_map(|(weight, class)| {
            let (Reverse(balance), addr, index) = class.queue.first()?;
            Some((balance + class.gained, Reverse(addr), *weight, *index))
        });
        let (credit, _, weight, index) = leaders.max()?;

        let class = self.by_weight.get_mut(&weight)?;
        class.set_credit(index, credit - i128::from(total));
        Some(class.entries[index].0.clone())
    }

    /// Maps `random` to an address, in proportion to the weights.
    pub(super) fn pick_random(&self, random: u64) -> Option<&str> {
        let mut remaining = random.checked_rem(self.total_weight())?;
        for (weight, class) in &self.by_weight {
            let weight = u64::from(*weight);
            match remaining.checked_sub(weight * class.entries.len() as u64) {
                Some(rest) => remaining = rest,
                None => return Some(&class.entries[(remaining / weight) as usize].0),
            }
        }
        None
    }

    /// Brings every credit into the range from `-limit` to `limit`.
    pub(super) fn clamp_credits(&mut self, limit: i128) {
        for class in self.by_weight.values_mut() {
            while let Some(&(Reverse(balance), _, index)) = class.queue.first()
                && balance + class.gained > limit
            {
                class.set_credit(index, limit);
            }
            while let Some(&(Reverse(balance), _, index)) = class.queue.last()
                && balance + class.gained < -limit
            {
                class.set_credit(index, -limit);
            }
        }
    }

    fn total_weight(&self) -> u64 {
        let classes = self.by_weight.iter();
        classes.map(|(weight, class)| u64::from(*weight) * class.entries.len() as u64).sum()
    }
}

impl WeightClass {
    /// Adds the entry at `index` to `queue` and `indexes`.
    fn link(&mut self, index: usize) {
        let (addr, balance) = &self.entries[index];
        self.queue.insert((Reverse(*balance), addr.clone(), index));
        self.indexes.insert(addr.clone(), index);
    }

    fn dequeue(&mut self, index: usize) {
        let (addr, balance) = &self.entries[index];
        self.queue.remove(&(Reverse(*balance), addr.clone(), index));
    }

    fn set_credit(&mut self, index: usize, credit: i128) {
        self.dequeue(index);

        let (addr, balance) = &mut self.entries[index];
        *balance = credit - self.gained;
        self.queue.insert((Reverse(*balance), addr.clone(), index));
    }

    fn remove(&mut self, addr: &str) -> Option<i128> {
        let index = self.indexes.remove(addr)?;
        let last = self.entries.len() - 1;
        self.dequeue(index);

        // The last entry fills the gap, so that a random index always finds an entry.
        self.dequeue(last);
        let (_, balance) = self.entries.swap_remove(index);
        if index != last {
            self.link(index);
        }
        Some(balance + self.gained)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::{BTreeMap, Reverse, Rotation};

    /// The textbook algorithm, on the weight and the credit of each address.
    fn pick_by_scanning(model: &mut BTreeMap<String, (u32, i128)>) -> Option<String> {
        let mut total = 0;
        for (weight, credit) in model.values_mut() {
            *credit += i128::from(*weight);
            total += i128::from(*weight);
        }

        let (addr, (_, credit)) = model.iter_mut().min_by_key(|(_, entry)| Reverse(entry.1))?;
        *credit -= total;
        Some(addr.clone())
    }

    #[test]
    fn a_pick_compares_one_address_per_weight_and_rewrites_one_balance() {
        let mut rotation = Rotation::default();
        for number in 0..3_000 {
            rotation.insert(&number.to_string(), 1 + number % 2, 0);
        }
        rotation.pick();

        let entries = rotation.by_weight.values().flat_map(|class| &class.entries);
        assert_eq!(entries.filter(|(_, balance)| *balance != 0).count(), 1);
        assert_eq!(rotation.by_weight.len(), 2);
    }

    proptest! {
        #[test]
        fn picks_equal_those_of_the_textbook_algorithm(
            steps in proptest::collection::vec((0_u8..8, 0_u32..4, 0_i128..20, 0..6), 1..40),
        ) {
            let mut rotation = Rotation::default();
            let mut model: BTreeMap<String, (u32, i128)> = BTreeMap::new();
            for (addr, weight, limit, picks) in steps {
                let addr = addr.to_string();
                let (old_weight, credit) = model.remove(&addr).unwrap_or_default();
                assert_eq!(rotation.remove(&addr, old_weight).unwrap_or(0), credit);
                if weight > 0 {
                    rotation.insert(&addr, weight, credit);
                    model.insert(addr, (weight, credit));
                }

                rotation.clamp_credits(limit);
                for (_, credit) in model.values_mut() {
                    *credit = (*credit).clamp(-limit, limit);
                }

                for _ in 0..picks {
                    assert_eq!(rotation.pick().as_deref(), pick_by_scanning(&mut model).as_deref());
                }
            }
        }
    }
}
