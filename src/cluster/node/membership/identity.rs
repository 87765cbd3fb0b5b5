//! The identity record that a node keeps in its data directory.
//!
//! A node whose disk was wiped has no identity and belongs to no cluster, regardless of the Raft
//! messages that other members send it. It can therefore never vote under its old id again.
//!
//! Every start appends a random mark to the record before doing anything else. Two processes that
//! run on copies of one directory thus have different marks, whichever starts first, and each
//! process knows the starts that its directory descends from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use roost_core::codec;
use roost_core::types::{ClusterId, NodeId, ensure};

use super::automatic::UNASSIGNED_ID;

/// The maximum size of the record, in bytes. The record retains removed members too, and this
/// leaves space for 100,000 of them.
const BYTES_MAX: usize = 16 << 20;

/// A node's stored identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node that owns the data directory.
    pub node: NodeId,
    /// The cluster that the node belongs to, or 0 if it has none yet.
    pub cluster_id: ClusterId,
    /// The starts of this node, including the current one.
    pub(crate) starts: Starts,
    /// The latest accepted start of each other member, and the location of that process. Earlier
    /// processes may no longer participate.
    pub(super) members: BTreeMap<NodeId, (Start, String)>,
    /// If set, the reason why this data directory must never be used again. It is stored because
    /// the evidence may not be available at a later start.
    pub(super) retired: Option<String>,
}

/// The identity record as written by versions before 0.4.0.
#[derive(Serialize, Deserialize)]
struct LegacyIdentity {
    node: NodeId,
    cluster_id: ClusterId,
    incarnation: u64,
}

impl Identity {
    /// Returns the identity for the next start of `node`, which gets the random `mark`. Fails if
    /// the `stored` record is corrupt, belongs to another node or has been retired.
    pub fn next(node: NodeId, mark: u64, stored: Option<&[u8]>) -> Result<Identity, String> {
        let last = match stored {
            Some(bytes) => Identity::decode(bytes)?,
            None => LegacyIdentity { node, cluster_id: 0, incarnation: 0 }.into(),
        };

        let node = if node == UNASSIGNED_ID { last.node } else { node };
        ensure!(
            last.node == node || last.node == UNASSIGNED_ID,
            "the data directory belongs to node {}, but the configuration says node {node}: correct node.id or node.data_dir",
            last.node
        );

        match last.retired {
            Some(reason) => Err(reason),
            None => Ok(Identity { node, starts: last.starts.with_start(mark), ..last }),
        }
    }

    /// Decodes a stored record in either the current or the legacy format.
    pub fn decode(bytes: &[u8]) -> Result<Identity, String> {
        codec::decode(bytes, BYTES_MAX)
            .or_else(|_| codec::decode::<LegacyIdentity>(bytes, BYTES_MAX).map(Identity::from))
            .map_err(|err| format!("cannot decode the identity record of this node: {err}"))
    }

    /// Encodes the record in the current format.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }
}

impl From<LegacyIdentity> for Identity {
    fn from(LegacyIdentity { node, cluster_id, incarnation }: LegacyIdentity) -> Identity {
        let starts = Starts { incarnation, marks: Vec::new() };
        Identity { node, cluster_id, starts, members: BTreeMap::new(), retired: None }
    }
}

/// How many starts a data directory remembers. A member that knows none of them has been away for
/// that many starts.
const REMEMBERED_STARTS_MAX: usize = 64;

/// One start of a node, as the other members remember it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// How many times the data directory has been started, including this start.
    pub(crate) incarnation: u64,
    /// A random number that identifies the process.
    pub(crate) mark: u64,
}

/// The start history of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Starts {
    /// The total number of starts.
    pub(super) incarnation: u64,
    /// The marks of the most recent starts, ending with the current one. Empty until a version that
    /// writes marks has started.
    pub(super) marks: Vec<u64>,
}

/// How a start that another member remembers relates to a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// It is the directory's current start.
    Current,
    /// It is one of the directory's earlier starts.
    Earlier,
    /// It is the start of a different copy of the directory.
    Foreign,
}

impl Starts {
    /// Returns the history extended by a new start with `mark`.
    pub(super) fn with_start(mut self, mark: u64) -> Starts {
        self.marks.push(mark);
        self.marks.drain(..self.marks.len().saturating_sub(REMEMBERED_STARTS_MAX));
        Starts { incarnation: self.incarnation + 1, ..self }
    }

    /// Returns a random token that tells a new data directory from one that replaces it. It stays
    /// the same for the first [`REMEMBERED_STARTS_MAX`] starts.
    pub(super) fn disk_token(&self) -> String {
        format!("{:016x}", self.marks.first().expect("each start adds one"))
    }

    pub(crate) fn current(&self) -> Start {
        let mark = *self.marks.last().expect("each start adds one");
        Start { incarnation: self.incarnation, mark }
    }

    /// Returns how the start `known`, which another member remembers for this node, relates to this
    /// history. A start too old to be remembered counts as `Earlier`.
    pub(super) fn relation(&self, known: Start) -> Relation {
        let starts_ago = self.incarnation.checked_sub(known.incarnation);
        let Some(starts_ago) = starts_ago.and_then(|starts_ago| usize::try_from(starts_ago).ok())
        else {
            return Relation::Foreign;
        };

        match self.marks.iter().rev().nth(starts_ago) {
            Some(mark) if *mark != known.mark => Relation::Foreign,
            Some(_) if starts_ago == 0 => Relation::Current,
            _ => Relation::Earlier,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_is_a_new_incarnation_of_the_same_node() {
        let first = Identity::next(3, 8, None).unwrap();
        let start = Start { incarnation: 5, mark: 6 };
        let members = [(4, (start, "10.0.0.4".to_owned()))].into();
        let joined = Identity { cluster_id: 77, members, ..first };

        let second = Identity::next(3, 9, Some(&joined.encode())).unwrap();
        let starts = Starts { incarnation: 2, marks: vec![8, 9] };
        assert_eq!(second, Identity { starts, ..joined });
    }

    #[test]
    fn legacy_record_keeps_its_incarnation_count() {
        let legacy = codec::encode(&LegacyIdentity { node: 3, cluster_id: 77, incarnation: 4 });
        let next = Identity::next(3, 9, Some(&legacy)).unwrap();
        assert_eq!((next.cluster_id, next.starts.current().incarnation), (77, 5));
        assert_eq!(Identity::decode(&next.encode()).unwrap(), next);
    }

    #[test]
    fn a_retired_directory_is_never_used_again() {
        let first = Identity::next(3, 8, None).unwrap();
        let retired = Identity { retired: Some("it is a copy".to_owned()), ..first };
        assert_eq!(Identity::next(3, 9, Some(&retired.encode())), Err("it is a copy".to_owned()));
    }

    #[test]
    fn another_nodes_directory_is_rejected() {
        let other = Identity::next(2, 8, None).unwrap().encode();
        assert!(Identity::next(3, 9, Some(&other)).unwrap_err().contains("belongs to node 2"));
        assert!(Identity::next(3, 9, Some(b"garbage")).is_err());
    }

    fn starts_with_marks(marks: impl IntoIterator<Item = u64>) -> Starts {
        let none = Starts { incarnation: 0, marks: Vec::new() };
        marks.into_iter().fold(none, Starts::with_start)
    }

    #[test]
    fn copy_is_distinguished_from_original_after_any_number_of_starts() {
        let original = starts_with_marks([1, 2, 3]);
        assert_eq!(original.relation(original.current()), Relation::Current);

        // The directory was copied during the second start, or during the third.
        for copied in [starts_with_marks([1, 2]), original.clone()] {
            assert_ne!(copied.relation(starts_with_marks([1]).current()), Relation::Foreign);
            let copy = copied.clone().with_start(70);
            assert_eq!(copy.relation(copied.current()), Relation::Earlier);

            let restarted = original.clone().with_start(4);
            assert_eq!(copy.relation(restarted.current()), Relation::Foreign);

            // Further rejected starts do not make the copy legitimate.
            let again = (71..80).fold(copy.clone(), Starts::with_start);
            assert_eq!(again.relation(restarted.current()), Relation::Foreign);
            assert_eq!(restarted.relation(again.current()), Relation::Foreign);
            assert_eq!(again.relation(copy.current()), Relation::Earlier);
        }
    }

    #[test]
    fn a_member_that_was_away_for_many_starts_still_knows_the_node() {
        let first = starts_with_marks([1]);
        let later = (2..1_000).fold(first.clone(), Starts::with_start);
        assert_eq!(later.marks.len(), REMEMBERED_STARTS_MAX);
        assert_eq!(later.relation(first.current()), Relation::Earlier);
    }
}
