//! `roost restore --path`: compares a subtree of a backup with the running cluster, and restores
//! what is missing.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdin};

use serde::Serialize;

use roost_client::client::model::{FormerZnode, MultiOp, NotRestored, Payload, Stat, Undo};
use roost_client::client::{Client, Error, ReadOptions};
use roost_cluster::backup::Head;
use roost_core::limits::RESTORED_AT_ONCE_MAX;
use roost_core::tree::{Tree, Znode};
use roost_core::types::ZnodePath;
use roost_protocols::http::acl_out;

use super::Context;
use super::backup::{IdentityArgs, load};
use super::confirm::prompt_yes_no;
use super::dump::mode_of;
use super::output::{CliError, counted, local};
use super::restore::RestoreArgs;
use super::undo::check_complete;
use super::znode::visit_descendants;

/// The approximate maximum size of one request, in bytes.
const REQUEST_BYTES: usize = 1 << 20;

/// The maximum number of paths that are printed per kind of difference.
const PRINTED_MAX: usize = 50;

const COORDINATION_DATA: &str =
    "it is ephemeral and not an instance, so it may be a lock that has been released";

/// The path prefix of policies.
const POLICIES: &str = "/roost/policies/";

/// The znodes that the running cluster has, by path, with their data and stat if they are readable.
type LiveZnodes = BTreeMap<String, Option<(Payload, Stat)>>;

/// How a subtree in the running cluster differs from the backup.
#[derive(Debug, Default, Serialize)]
struct Difference {
    /// Znodes that are missing in the cluster and can be restored.
    missing: Vec<String>,
    /// Znodes that are missing in the cluster and cannot be restored.
    refused: Vec<NotRestored>,
    /// Existing znodes whose sequence counter is lower than in the backup.
    counters: Vec<String>,
    /// Znodes whose data differs from the backup.
    changed: Vec<String>,
    /// The number of znodes that only the cluster has.
    newer: usize,
    /// Whether the missing znodes have been restored.
    restored: bool,
    /// Whether the changed znodes have been reverted to the backup's data.
    overwritten: bool,
}

impl Difference {
    /// Formats the difference for the confirmation prompt.
    fn text(&self, overwrite: bool) -> String {
        let mut text = String::new();
        push_list(&mut text, "+", self.missing.iter().cloned());

        let counters = self.counters.iter().map(|path| format!("the sequence counter of {path}"));
        push_list(&mut text, "+", counters);

        let refused = self.refused.iter().map(|entry| format!("{}: {}", entry.path, entry.message));
        push_list(&mut text, "!", refused);

        let effect = if overwrite {
            "will be reset to the backup's data"
        } else {
            "has changed since the backup and will be kept"
        };
        push_list(&mut text, "~", self.changed.iter().map(|path| format!("{path} {effect}")));

        if self.newer > 0 {
            text +=
                &format!("znodes created after the backup, which will be kept: {}\n", self.newer);
        }
        text
    }
}

/// Appends the first few `lines` to `text`, each prefixed with `sign`, and counts the rest.
fn push_list(text: &mut String, sign: &str, lines: impl ExactSizeIterator<Item = String>) {
    let count = lines.len();
    for line in lines.take(PRINTED_MAX) {
        *text += &format!("{sign} {line}\n");
    }
    if count > PRINTED_MAX {
        *text += &format!("{sign} … and {} more\n", count - PRINTED_MAX);
    }
}

/// Prints how the subtree at `path` differs from the backup, asks for confirmation, and restores
/// it.
pub(super) async fn execute(
    context: &Context,
    path: &str,
    args: RestoreArgs,
) -> Result<(), CliError> {
    let RestoreArgs { file, identity, overwrite, force, .. } = args;
    let (head, tree) = load_backup(file, identity).await?;
    let root = ZnodePath::parse(path).map_err(|err| local(err.reason))?;
    if tree.get(path).is_none() {
        return Err(local(format!("the backup does not contain {path}")));
    }

    let present = fetch_live_znodes(&context.client, &tree, &root).await?;
    // The instances of other sites come back through their links.
    let restorable =
        || tree.subtree(path).filter(|(path, znode)| is_restorable(path) && znode.site().is_none());

    // Only the backup knows how its etcd keys were created, which tells a lock from an instance.
    let mut missing = Vec::new();
    let mut skipped = Vec::new();
    for (path, znode) in restorable().filter(|(path, _)| !present.contains_key(path.as_str())) {
        if znode.ephemeral_owner().is_none() || tree.is_instance(path, znode) {
            missing.push(to_former_znode(&tree, path, znode));
        } else {
            let message = COORDINATION_DATA.to_owned();
            skipped.push(NotRestored { path: path.to_string(), message, failed: false });
        }
    }
    let existing =
        restorable().map(|(path, _)| path.as_str()).filter(|path| present.contains_key(*path));
    let requests = plan_requests(&tree, existing, &missing);

    // Find the znodes whose data has changed, skipping those that a session now owns.
    let mut changes = Vec::new();
    for update in restorable().filter_map(|(path, znode)| plan_update(path, znode, &present)) {
        if let Some(Some((_, stat))) = present.get(&update.0)
            && stat.ephemeral_owner.is_some()
        {
            let message = "it now belongs to a session or lease, so it may be a lock".to_owned();
            skipped.push(NotRestored { path: update.0, message, failed: false });
        } else {
            changes.push(update);
        }
    }

    // Do a dry run to show what would be restored.
    let mut difference = Difference {
        refused: skipped.clone(),
        changed: changes.iter().map(|(path, ..)| path.clone()).collect(),
        newer: present.keys().filter(|path| tree.get(path).is_none()).count(),
        ..Difference::default()
    };
    send(&context.client, &requests, true, &mut difference).await?;

    eprintln!("the backup is from {}", super::output::format_time(head.last_write_ms));
    if head.plain && !missing.is_empty() {
        eprintln!(
            "roost: warning: the backup omits secrets: ACL entries for users will match no one"
        );
    }
    eprint!("{}", difference.text(overwrite));

    let has_work = !difference.missing.is_empty()
        || !difference.counters.is_empty()
        || overwrite && !changes.is_empty();
    if has_work {
        let is_approved = force || stdin().is_terminal() && prompt_yes_no("Restore these znodes?")?;
        if !is_approved {
            return Err(local(
                "nothing was restored: confirm at the prompt, or rerun with --force",
            ));
        }

        // Discard the results of the dry run, because `send` adds to them.
        difference.missing.clear();
        difference.counters.clear();
        difference.refused = skipped;
        send(&context.client, &requests, false, &mut difference).await?;
        difference.restored = true;

        if overwrite {
            let size =
                |(path, data, _): &ZnodeUpdate| path.len() + data.0.as_ref().map_or(0, Vec::len);
            for batch in batches(&changes, size) {
                let set = |(path, payload, version): ZnodeUpdate| MultiOp::Set {
                    path,
                    payload,
                    version: Some(version),
                };
                let ops: Vec<MultiOp> = batch.iter().cloned().map(set).collect();
                context.client.multi(&ops).await?;
            }
            difference.overwritten = true;
        }
    }

    context.output.result(&difference, || {
        let restored = if difference.restored { difference.missing.len() } else { 0 };
        let reset = if difference.overwritten { difference.changed.len() } else { 0 };
        let mut summary = if has_work {
            format_restored(restored, reset)
        } else {
            "nothing to restore\n".to_owned()
        };
        for NotRestored { path, message, .. } in &difference.refused {
            summary += &format!("cannot restore {path}: {message}\n");
        }
        summary
    })?;
    check_complete(&difference.refused)
}

/// Formats how many missing znodes were `restored`, and how many changed ones were `reset`.
fn format_restored(restored: usize, reset: usize) -> String {
    let restored = counted(restored, "znode");
    match reset {
        0 => format!("restored {restored}\n"),
        _ => format!("restored {restored} and reset the data of {}\n", counted(reset, "znode")),
    }
}

async fn load_backup(
    file: std::path::PathBuf,
    identity: IdentityArgs,
) -> Result<(Head, Tree), CliError> {
    tokio::task::spawn_blocking(move || load(&file, &identity)).await.map_err(local)?
}

/// Returns whether a znode can be restored on its own. System znodes other than policies cannot,
/// because they describe one moment of the cluster's state.
fn is_restorable(path: &ZnodePath) -> bool {
    let path = path.as_str();
    let is_system = ["/roost", "/zookeeper"].into_iter().any(|root| {
        path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    path != "/" && (!is_system || path.starts_with(POLICIES))
}

/// Fetches the subtree at `root` from the running cluster.
async fn fetch_live_znodes(
    client: &Client,
    tree: &Tree,
    root: &ZnodePath,
) -> Result<LiveZnodes, CliError> {
    let mut present = LiveZnodes::new();
    let first = match client.get(root.as_str(), ReadOptions::Linearizable).await {
        Ok(znode) => znode,
        Err(error) if error.is("no_node") => return Ok(present),
        Err(error) => return Err(error.into()),
    };
    present.insert(root.to_string(), Some((first.payload, first.stat)));

    visit_descendants(client, root.as_str(), true, &mut |path, child| {
        let found = child.stat.map(|stat| (child.payload, stat));
        present.insert(path.to_owned(), found);
        // Only descend into znodes that the backup has. Everything under the others is newer too.
        tree.get(path).is_some()
    })
    .await?;
    Ok(present)
}

/// Converts a znode from the backup to the form that the undo API accepts.
fn to_former_znode(backup: &Tree, path: &ZnodePath, znode: &Znode) -> FormerZnode {
    let (mode, ttl_ms) = mode_of(znode);
    let former = FormerZnode {
        path: path.to_string(),
        acl: acl_out(znode.acl()),
        mode,
        ttl_ms,
        session: znode.ephemeral_owner().map(|session| session.to_string()),
        ..FormerZnode::default()
    };
    match backup.restorable_data(path) {
        Some(data) => former.with_data(&data),
        None => former,
    }
}

/// A znode's path, its data in the backup, and its current version.
type ZnodeUpdate = (String, Payload, i32);

/// Returns the update that reverts a znode to the backup's data, if its data has changed. Ephemeral
/// znodes are skipped, because registrations change all the time.
fn plan_update(path: &ZnodePath, znode: &Znode, present: &LiveZnodes) -> Option<ZnodeUpdate> {
    let (data, stat) = present.get(path.as_str())?.as_ref()?;
    let payload = Payload(znode.data().map(|data| data.to_vec()));
    let is_changed = *data != payload && znode.ephemeral_owner().is_none();
    is_changed.then(|| (path.to_string(), payload, stat.version))
}

/// Builds the requests that raise the counters of the `existing` znodes and create the `missing`
/// ones. A folder is sent together with its counter, so that both are restored in one transaction.
fn plan_requests<'a>(
    backup: &Tree,
    existing: impl Iterator<Item = &'a str>,
    missing: &[FormerZnode],
) -> Vec<Undo> {
    let counter_of = |path: &str| {
        // The API does not accept counters above `i32::MAX`.
        let counter = backup.get(path)?.counter().min(i32::MAX.cast_unsigned());
        (counter > 0).then(|| (path.to_owned(), counter))
    };

    let mut requests = Vec::new();
    let counters: Vec<(String, u32)> = existing.filter_map(counter_of).collect();
    for batch in batches(&counters, |(path, _)| path.len()) {
        let counters = batch.iter().cloned().collect();

        // Counters are only accepted together with `znodes`, so send an empty list.
        requests.push(Undo { znodes: Some(Vec::new()), counters, ..Undo::default() });
    }

    let size = |znode: &FormerZnode| znode.path.len() + znode.data.as_ref().map_or(0, String::len);
    for batch in batches(missing, size) {
        // Without its parent's counter, a node would derive one from the names of the children.
        let mut counters = BTreeMap::new();
        for znode in batch {
            let parent = znode.path.rsplit_once('/').map(|(parent, _)| parent);
            counters.extend(counter_of(&znode.path));
            counters.extend(parent.and_then(counter_of));
        }
        requests.push(Undo { znodes: Some(batch.to_vec()), counters, ..Undo::default() });
    }
    requests
}

/// Sends `requests` and adds their results to `difference`. With `dry_run`, only finds out what can
/// be restored.
async fn send(
    client: &Client,
    requests: &[Undo],
    dry_run: bool,
    difference: &mut Difference,
) -> Result<(), CliError> {
    for request in requests {
        let mut request = Undo { dry_run, ..request.clone() };
        let response = match client.undo(&request).await {
            // Nodes before version 0.6.0 reject the field.
            Err(Error::Refused(refusal))
                if refusal.code == "bad_request" && refusal.message.contains("counters") =>
            {
                for path in std::mem::take(&mut request.counters).into_keys() {
                    let message = "this node is too old to restore its sequence counter".to_owned();
                    difference.refused.push(NotRestored { path, message, failed: false });
                }
                client.undo(&request).await?
            }
            result => result?,
        };

        difference.missing.extend(response.restored);
        difference.counters.extend(response.counters);
        difference.refused.extend(response.refused);
    }

    // A folder appears in every request that has one of its children.
    difference.counters.sort();
    difference.counters.dedup();
    difference.refused.sort_by(|a, b| a.path.cmp(&b.path));
    difference.refused.dedup();
    Ok(())
}

/// Splits `items` into batches that stay within the count and size limits of a request.
fn batches<T>(mut items: &[T], size: impl Fn(&T) -> usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let mut count = 0;
        while let Some(item) = items.get(count).filter(|_| count < RESTORED_AT_ONCE_MAX) {
            bytes += size(item);
            if count > 0 && bytes > REQUEST_BYTES {
                break;
            }
            count += 1;
        }

        let (batch, rest) = items.split_at(count);
        items = rest;
        (!batch.is_empty()).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::format_restored;

    #[test]
    fn the_summary_uses_the_singular_for_one_znode() {
        assert_eq!(format_restored(1, 0), "restored 1 znode\n");
        assert_eq!(format_restored(2, 1), "restored 2 znodes and reset the data of 1 znode\n");
    }
}
