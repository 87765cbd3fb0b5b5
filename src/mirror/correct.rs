//! The corrections that a walk makes besides copying: deleting copies whose originals are gone, and
//! advancing sequence counters.

use std::collections::BTreeSet;

use roost_core::jute::{Create, Ops, PathVersion, Raise, Request, WriteOp};
use roost_core::types::Code;

use super::batch::{outcome, write};
use super::known::Copies;
use super::services::{directories, is_service};
use super::walk::Walk;
use super::znode::{ZnodeKind, ZnodeMetadata, open_acl, sequence_counter};
use super::{MirrorError, Result, describe_code};

/// The name of the temporary child that is created and deleted to advance its parent's counter. It
/// is never visible, because both happen in one transaction.
const TEMP_CHILD: &str = ".roost-mirror";
/// The maximum number of temporary children per transaction.
const INCREMENTS_PER_TXN_MAX: usize = 1_000;
/// The maximum size of a transaction that advances a counter.
const INCREMENT_TXN_BYTES_MAX: usize = 400_000;
/// The largest counter gap that is closed with temporary children, which takes a few minutes.
const COUNTER_GAP_MAX: u32 = 20_000_000;
/// Deleting up to this many copies is always allowed, however few remain.
const SAFE_DELETIONS_MAX: u64 = 10;
/// The number of znodes whose counters are compared in one batch.
const BATCH_SIZE: usize = 1_000;

/// The result of a search in the target, with relative paths.
struct SearchResult {
    /// The znodes that match, children before parents.
    found: Vec<(String, ZnodeMetadata)>,
    /// The znodes that could not be read or listed, with the error codes.
    unreadable: Vec<(String, i32)>,
}

impl Walk<'_> {
    /// Deletes the copies at and below the paths in `gone`, whose originals no longer exist.
    pub(super) async fn remove(&mut self, gone: Vec<String>) -> Result<()> {
        let gone = self.confirm_missing(gone).await?;
        let replaces = self.rule.replaces;
        let SearchResult { found: copies, unreadable } = self
            .find_in_target(gone, |known, relative| replaces || known.get(relative).is_some())
            .await?;
        self.report_unreadable_leftovers(unreadable);

        if self.rule.is_dry_run {
            for (relative, _) in copies {
                let path = self.place.target(&relative);
                self.summary.add(&relative, path, "it exists only in the target".to_owned());
            }
            return Ok(());
        }

        // Refuse to delete most of the copies. That usually means that the source is the wrong
        // cluster.
        let gone = self.deleted + copies.len() as u64;
        let total = self.deleted + self.record.known.len() as u64;
        if self.rule.is_full_pass && !replaces && gone > SAFE_DELETIONS_MAX && gone > total / 2 {
            return Err(MirrorError::Fatal(format!(
                "stopped deleting, because {gone} of {total} previously copied znodes are \
                     missing from the source: check that it is the right cluster; if it is, \
                     rerun the command once without --follow and with --existing replace, which \
                     also deletes znodes that exist only in the target"
            )));
        }

        if self.rule.is_full_pass {
            self.deleted = gone;
        }
        self.delete(copies).await
    }

    /// Returns those paths in `gone` that really do not exist in the source. Child listings are not
    /// conclusive, because roost hides the directories of services from them.
    async fn confirm_missing(&mut self, gone: Vec<String>) -> Result<Vec<String>> {
        if gone.is_empty() || self.rule.is_between_roosts {
            return Ok(gone);
        }

        let heads = self
            .source
            .read_metadata(gone.iter().map(|relative| self.place.source(relative)).collect())
            .await?;

        let mut missing = Vec::new();
        for (relative, head) in gone.into_iter().zip(heads) {
            match head {
                Ok(None) => missing.push(relative),
                Err(code) if self.record.known.get(&relative).is_some() => {
                    self.report_unreadable(self.source, &relative, code);
                }
                _ => {}
            }
        }
        Ok(missing)
    }

    /// Deletes the copies of ephemeral znodes.
    pub(super) async fn delete_ephemeral_copies(&mut self) -> Result<()> {
        let root = vec![String::new()];
        let SearchResult { found, mut unreadable } =
            self.find_in_target(root, |known, relative| known.get(relative) == Some(true)).await?;
        self.delete(found).await?;

        // The rest have been deleted by someone else, or are where the mirror cannot read.
        let known = &self.record.known;
        if known.has_ephemerals() {
            if !known.has_unmarked_ephemerals() {
                unreadable.retain(|(relative, _)| known.may_hold_ephemerals(relative));
            }
            self.report_unreadable_leftovers(unreadable);
        }
        Ok(())
    }

    /// Reports those `unreadable` znodes in the target that the mirror may have to delete. Other
    /// clients' private znodes only count if the target has to be identical to the source.
    fn report_unreadable_leftovers(&mut self, unreadable: Vec<(String, i32)>) {
        for (relative, code) in unreadable {
            let problem = if self.record.known.get(&relative).is_some() {
                "cannot read this copy in the target"
            } else if self.rule.replaces {
                "it exists only in the target (use --existing merge to accept that), and cannot \
                 be read"
            } else {
                continue;
            };

            let message = format!("{problem}: {}", self.target.explain(code));
            self.summary.add(&relative, self.place.target(&relative), message);
        }
    }

    /// Searches the target for the znodes at and below `roots` that match `predicate`. Ephemeral
    /// znodes belong to live sessions and never match.
    async fn find_in_target(
        &mut self,
        roots: Vec<String>,
        predicate: impl Fn(&Copies, &str) -> bool,
    ) -> Result<SearchResult> {
        let mut found = Vec::new();
        let mut unreadable = Vec::new();
        let mut level = roots;
        while !level.is_empty() {
            let paths = level.iter().map(|relative| self.place.target(relative)).collect();
            let heads = self.target.read_metadata(paths).await?;
            let mut parents = Vec::new();
            let mut children = BTreeSet::new();
            for (relative, head) in level.into_iter().zip(heads) {
                match head {
                    Ok(Some(head)) => {
                        if head.stat.num_children > 0 {
                            parents.push(relative.clone());
                        }
                        // No listing shows the directories in which roost stores providers.
                        if self.rule.is_between_roosts && is_service(&self.place.target(&relative))
                        {
                            children.extend(directories(&relative));
                        }
                        if head.kind == ZnodeKind::Ephemeral {
                            self.record.known.remove(&relative);
                        } else if predicate(&self.record.known, &relative) {
                            found.push((relative, head));
                        }
                    }
                    Ok(None) => self.record.known.remove(&relative),
                    Err(code) => unreadable.push((relative, code)),
                }
            }

            let paths = parents.iter().map(|relative| self.place.target(relative)).collect();
            let lists = self.target.children(paths, false).await?;
            for (parent, names) in parents.iter().zip(lists) {
                match names {
                    Ok(Some(names)) => {
                        children.extend(names.into_iter().map(|name| format!("{parent}/{name}")));
                    }
                    Ok(None) => {}
                    Err(code) => unreadable.push((parent.clone(), code)),
                }
            }
            level = children.into_iter().collect();
            level.retain(|relative| !self.place.is_excluded(relative));
        }

        // The search was breadth-first, so reversing it puts children before their parents.
        found.reverse();
        Ok(SearchResult { found, unreadable })
    }

    /// Deletes `copies`, which must be ordered children before parents.
    async fn delete(&mut self, copies: Vec<(String, ZnodeMetadata)>) -> Result<()> {
        let requests = copies.iter().map(|(relative, head)| {
            let path = self.place.target(relative);
            match self.record.known.get(relative) {
                Some(true) => Request::Multi(Ops(delete_copy(path))),
                _ => Request::Write(delete(path, head.stat.version)),
            }
        });
        let results = write(self.target, requests.collect()).await?;

        for ((relative, head), mut result) in copies.into_iter().zip(results) {
            if result == Err(Code::NoAuth.number()) {
                // The copy's ACL may merely forbid the temporary child, so try a plain delete.
                let path = self.place.target(&relative);
                let plain_delete = Request::Write(delete(path, head.stat.version));
                result = self.target.send(plain_delete).await?.map(drop);
            }

            let failed_with = |expected: Code| result == Err(expected.number());
            if result.is_ok() || failed_with(Code::NoNode) {
                self.summary.deleted += u64::from(result.is_ok());
                self.record.known.remove(&relative);
            } else if failed_with(Code::NoChildrenForEphemerals) || failed_with(Code::BadVersion) {
                // Another client has replaced or modified the znode, so it is no longer a copy.
                self.record.known.remove(&relative);
            } else if let Err(code) = result
                && !failed_with(Code::NotEmpty)
            {
                let message =
                    format!("the target rejected the deletion: {}", self.target.explain(code));
                self.summary.add(&relative, self.place.target(&relative), message);
            }
        }
        Ok(())
    }

    /// Advances the sequence counters of `parents` in the target wherever they are behind the
    /// source.
    pub(super) async fn align_counters(&mut self, parents: BTreeSet<String>) -> Result<()> {
        let parents: Vec<String> = parents.into_iter().collect();
        for parents in parents.chunks(BATCH_SIZE) {
            let sources = parents.iter().map(|relative| self.place.source(relative)).collect();
            let targets = parents.iter().map(|relative| self.place.target(relative)).collect();
            let (sources, targets) = tokio::try_join!(
                self.source.read_metadata(sources),
                self.target.read_metadata(targets)
            )?;

            let mut behind = Vec::new();
            for ((relative, source), target) in parents.iter().zip(sources).zip(targets) {
                let (Ok(Some(source)), Ok(Some(target))) = (source, target) else {
                    continue;
                };
                let source_counter = sequence_counter(&source.stat);
                let target_counter = sequence_counter(&target.stat);
                if target.kind == ZnodeKind::Ephemeral || source_counter <= target_counter {
                    continue;
                }

                if self.rule.is_dry_run {
                    let message = format!(
                        "the next sequence number is {source_counter}, but {target_counter} in the target"
                    );
                    self.report_difference(relative, message);
                } else if self.tokens.can_raise {
                    behind.push((relative.as_str(), source_counter));
                } else {
                    self.advance_counter(relative, target_counter, source_counter).await?;
                }
            }
            self.raise_counters(behind).await?;
        }
        Ok(())
    }

    /// Sets the next sequence number of each of the znodes in `counters`.
    async fn raise_counters(&mut self, counters: Vec<(&str, u32)>) -> Result<()> {
        let requests = counters.iter().map(|&(relative, to)| {
            Request::Write(Raise::Counter { path: self.place.target(relative), to }.to_write())
        });
        let results = write(self.target, requests.collect()).await?;

        for ((relative, to), result) in counters.into_iter().zip(results) {
            if let Err(code) = result {
                let message = format!(
                    "the next sequence number is {to}, but the target rejected the increase: {}",
                    describe_code(code)
                );
                self.report_difference(relative, message);
            }
        }
        Ok(())
    }

    /// Advances the sequence counter of a znode from `from` to `to`, by repeatedly creating and
    /// deleting a child. That is the only way in ZooKeeper, and in roost before 0.9.0.
    async fn advance_counter(&mut self, relative: &str, from: u32, to: u32) -> Result<()> {
        if to - from > COUNTER_GAP_MAX {
            let message = format!(
                "the next sequence number is {to}, but {from} in the target, which is too \
                     far behind to be corrected: sequence numbers will be reused, unless the \
                     target runs roost 0.9.0 on every member"
            );
            self.report_difference(relative, message);
            return Ok(());
        }

        let path = format!("{}/{TEMP_CHILD}", self.place.target(relative).trim_end_matches('/'));

        // Each increment contains the path twice, in a create and a delete. Allow 100 bytes for
        // their other fields.
        let batch_size =
            (INCREMENT_TXN_BYTES_MAX / (2 * path.len() + 100)).clamp(1, INCREMENTS_PER_TXN_MAX);
        for start in (from..to).step_by(batch_size) {
            let pairs = (start..to).take(batch_size).flat_map(|_| create_and_delete(&path));
            let response = self.target.send(Request::Multi(Ops(pairs.collect()))).await?;
            if let Err(code) = outcome(response) {
                let message = format!(
                    "the next sequence number is {to}, but {from} in the target, which \
                         rejected the increase: {}",
                    describe_code(code)
                );
                self.report_difference(relative, message);
                break;
            }
        }
        Ok(())
    }
}

fn delete(path: String, version: i32) -> WriteOp {
    WriteOp::Delete(PathVersion { path, version })
}

fn create_and_delete(path: &str) -> [WriteOp; 2] {
    let path = path.to_owned();
    let create = Create { path: path.clone(), data: None, acl: vec![open_acl()], flags: 0 };
    [WriteOp::Create(create), WriteOp::Delete(PathVersion { path, version: -1 })]
}

/// Returns the ops that delete the copy of an ephemeral znode. They fail if a provider has replaced
/// the copy with its own znode, because that one is ephemeral and cannot have children.
fn delete_copy(path: String) -> Vec<WriteOp> {
    let mut ops = create_and_delete(&format!("{path}/{TEMP_CHILD}")).to_vec();
    ops.push(delete(path, -1));
    ops
}
