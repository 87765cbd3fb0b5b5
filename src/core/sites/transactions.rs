//! Orders import changes and divides them into transactions.
//!
//! Consumers can see the state after every transaction. If the replacement of an instance were
//! split over two, they would get a list that the exporting site has never had.

use std::collections::BTreeMap;

use super::planner::SiteChange;
use crate::limits::{IMPORT_BYTES_MAX, IMPORT_CHANGES_MAX};
use crate::tree::Tree;
use crate::types::{ImportChange, ZnodePath};

/// The phases of a plan. Instances arrive before others leave, so that consumers always have
/// somewhere to go.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PlanPhase {
    ReinstateLocal,
    UpdateRemote,
    RemoveRemote,
    WithdrawLocal,
}

/// Sorts a plan by phase and then by site, because a transaction is made in the name of one site.
pub(super) fn order_plan(changes: &mut [SiteChange]) {
    // The last site that adds to a list can remove from it at the same time. An earlier one cannot,
    // because the replacements may come from a later site.
    let mut last_to_add: BTreeMap<Option<ZnodePath>, String> = BTreeMap::new();
    for SiteChange { site, change } in changes.iter() {
        if matches!(change, ImportChange::Put { .. } | ImportChange::PutProtected { .. }) {
            let last = last_to_add.entry(change.path().parent()).or_default();
            if *last < *site {
                last.clone_from(site);
            }
        }
    }

    changes.sort_by_cached_key(|SiteChange { site, change }| {
        let phase = match change {
            ImportChange::Reinstate { .. } | ImportChange::SetExempt { is_exempt: true, .. } => {
                PlanPhase::ReinstateLocal
            }
            ImportChange::Withdraw { .. } | ImportChange::SetExempt { .. } => {
                PlanPhase::WithdrawLocal
            }
            ImportChange::Remove { path } if last_to_add.get(&path.parent()) != Some(site) => {
                PlanPhase::RemoveRemote
            }
            _ => PlanPhase::UpdateRemote,
        };
        (phase, site.clone())
    });
}

/// Divides the `changes` from one site into small transactions. The changes to a service keep their
/// order, and are only split if they are too many for one transaction.
pub fn import_transactions(tree: &Tree, changes: Vec<ImportChange>) -> Vec<Vec<ImportChange>> {
    // A withdrawal rewrites every instance in its list.
    let znodes_of = |change: &ImportChange| {
        1 + tree.get(change.path().as_str()).map_or(0, |it| it.num_children())
    };

    let mut transactions = Vec::new();
    let mut current = Vec::new();
    let (mut znodes, mut bytes) = (0, 0);

    for group in group_by_service(tree, changes) {
        let mut is_full = znodes + group.iter().map(znodes_of).sum::<usize>() > IMPORT_CHANGES_MAX
            || bytes + group.iter().map(ImportChange::bytes).sum::<usize>() > IMPORT_BYTES_MAX;

        for change in group {
            // An instance must never be visible without its health, which directly follows it.
            if is_full && current.last().is_some_and(|it: &ImportChange| it.path() != change.path())
            {
                transactions.push(std::mem::take(&mut current));
                (znodes, bytes) = (0, 0);
            }

            znodes += znodes_of(&change);
            bytes += change.bytes();
            is_full = znodes >= IMPORT_CHANGES_MAX || bytes >= IMPORT_BYTES_MAX;
            current.push(change);
        }
    }

    transactions.extend((!current.is_empty()).then_some(current));
    transactions
}

/// Gathers the changes to each service at the position of its first one. Any other change forms a
/// group of its own.
fn group_by_service(tree: &Tree, changes: Vec<ImportChange>) -> Vec<Vec<ImportChange>> {
    let mut first_positions = BTreeMap::new();
    let mut groups: BTreeMap<usize, Vec<ImportChange>> = BTreeMap::new();

    for (position, change) in changes.into_iter().enumerate() {
        let first = tree.layouts().entry_at(change.path()).map_or(position, |(list, _)| {
            let service = (list.namespace.to_owned(), list.service.to_string());
            *first_positions.entry(service).or_insert(position)
        });
        groups.entry(first).or_default().push(change);
    }

    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::path;
    use crate::types::ReportedHealth;

    fn instance(service: &str, id: usize) -> ZnodePath {
        path(&format!("/services/{service}/providers/{id}"))
    }

    fn put(service: &str, id: usize) -> ImportChange {
        ImportChange::Put { path: instance(service, id), data: None }
    }

    fn remove(service: &str, id: usize) -> ImportChange {
        ImportChange::Remove { path: instance(service, id) }
    }

    #[test]
    fn a_replacement_is_one_transaction_however_much_else_changes() {
        for others in 0..2 * IMPORT_CHANGES_MAX {
            let mut changes: Vec<_> = (0..others).map(|id| put("before", id)).collect();
            changes.push(put("web", 2));
            changes.extend((0..others).map(|id| put("after", id)));
            changes.push(remove("web", 1));

            let transactions = import_transactions(&Tree::new(), changes);
            let adding = transactions.iter().find(|it| it.contains(&put("web", 2))).unwrap();
            assert!(adding.contains(&remove("web", 1)), "{others}");
            assert!(transactions.iter().all(|it| it.len() <= IMPORT_CHANGES_MAX));
            assert_eq!(transactions.concat().len(), 2 * others + 2);
        }
    }

    #[test]
    fn a_large_service_is_not_split_between_an_instance_and_its_health() {
        let mut first: Vec<_> = (1..=IMPORT_CHANGES_MAX).map(|id| put("web", id)).collect();
        let path = instance("web", IMPORT_CHANGES_MAX);
        first.push(ImportChange::SetHealth { path, health: ReportedHealth::Suspect });

        let expected = [first, vec![remove("web", 0)]];
        assert_eq!(import_transactions(&Tree::new(), expected.concat()), expected);
    }

    #[test]
    fn changes_from_other_sites_do_not_interrupt_a_replacement() {
        let expected = [
            ("east", ImportChange::Reinstate { list: path("/services/a/providers") }),
            ("north", put("web", 2)),
            ("north", remove("web", 1)),
            ("west", put("pay", 2)),
            ("north", remove("pay", 1)),
            ("east", ImportChange::Withdraw { list: path("/services/b/providers") }),
        ]
        .map(|(site, change)| SiteChange { site: site.to_owned(), change });

        let mut changes = [5, 4, 1, 0, 3, 2].map(|index| expected[index].clone());
        order_plan(&mut changes);
        assert_eq!(changes, expected);
    }
}
