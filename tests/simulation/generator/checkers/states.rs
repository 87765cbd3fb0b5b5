//! The replicated state at every zxid, taken from whichever node applies it first.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use roost::tree::Tree;
use roost::types::{Outcome, ZnodePath};
use roost_cluster::node::testing::STATE_OBSERVER;

pub(crate) struct State {
    pub(crate) tree: Tree,
    /// The znodes that the last transaction has created, changed or deleted.
    pub(crate) changed: Vec<ZnodePath>,
}

/// Clones share the same states.
#[derive(Clone, Default)]
pub(crate) struct States(Rc<RefCell<BTreeMap<u64, State>>>);

impl States {
    /// Starts recording the states of the nodes on this thread.
    pub(crate) fn record() -> States {
        let initial = State { tree: Tree::new(), changed: Vec::new() };
        let states = States(Rc::new(RefCell::new([(0, initial)].into())));

        let recorded = states.clone();
        STATE_OBSERVER.set(Some(Box::new(move |tree, outcome| {
            let Outcome::Applied(applied) = outcome else { return };
            recorded.0.borrow_mut().entry(tree.zxid().0).or_insert_with(|| State {
                tree: tree.clone(),
                changed: applied.events.iter().map(|event| event.path.clone()).collect(),
            });
        })));
        states
    }

    pub(crate) fn all(&self) -> Ref<'_, BTreeMap<u64, State>> {
        self.0.borrow()
    }

    /// Returns the state at `zxid`. Panics if there is none, because a node has made that zxid up.
    pub(crate) fn at(&self, zxid: u64) -> Ref<'_, Tree> {
        Ref::map(self.all(), |all| match all.get(&zxid) {
            Some(state) => &state.tree,
            None => panic!("no node has reached zxid {zxid}"),
        })
    }

    pub(crate) fn latest(&self) -> Ref<'_, Tree> {
        Ref::map(self.all(), |all| &all.last_key_value().expect("there is an initial state").1.tree)
    }
}
