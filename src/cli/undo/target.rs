//! Finds the znode or key that the user has named, and the change to undo there.

use serde::Deserialize;

use roost_client::client::ReadOptions;
use roost_client::client::model::{Deletions, Edit, KeyName, KeyStore, Stat, Undo};
use roost_core::checkup::shell_word;
use roost_core::types::{ZnodePath, is_key_label, parse_path_or_label};

use super::{fetch_edits, undo_at};
use crate::cli::Context;
use crate::cli::output::{CliError, escape_controls, format_time, local};
use crate::cli::path_style::PathStyle;
use crate::cli::znode::visit_descendants;

/// The response to `GET /v1/deletions` for one path.
#[derive(Deserialize)]
struct DeletionsAtPath {
    #[serde(flatten)]
    listed: Deletions,
    incomplete_after: Option<u64>,
}

/// A znode, a key or a folder of keys, with what the node remembers about it.
pub(in crate::cli) struct UndoTarget {
    pub(super) path: ZnodePath,
    /// How the user has named it.
    pub(super) style: PathStyle,
    /// `None` if the znode does not exist, or the user may not read it.
    stat: Option<Stat>,
    deletions: DeletionsAtPath,
    latest_edit: Option<Edit>,
}

impl UndoTarget {
    pub(in crate::cli) async fn fetch(
        context: &Context,
        path: ZnodePath,
        style: PathStyle,
    ) -> Result<UndoTarget, CliError> {
        // This read comes first, because it makes the node catch up with the latest changes.
        let stat = match context.client.get(path.as_str(), ReadOptions::Linearizable).await {
            Ok(znode) => Some(znode.stat),
            Err(error) if error.status().is_some_and(|status| status < 500) => None,
            Err(error) => return Err(error.into()),
        };

        let at_path = [("path", Some(path.as_str()))];
        let deletions = context.client.ask("/v1/deletions", &at_path).await?;
        let latest_edit = fetch_edits(context, &at_path, "1").await?.pop();
        Ok(UndoTarget { path, style, stat, deletions, latest_edit })
    }

    /// Looks up a path, a label such as `consul:app/port`, or the plain name of a key in any store.
    pub(super) async fn find(context: &Context, name: &str) -> Result<UndoTarget, CliError> {
        let path = parse_path_or_label(name).map_err(|err| local(err.reason));
        if is_key_label(name) {
            return UndoTarget::fetch(context, path?, PathStyle::Labels).await;
        }

        // etcd keys can start with a slash too, but a znode takes precedence.
        let znode = match path {
            Ok(path) => Ok(UndoTarget::fetch(context, path, PathStyle::Paths).await?),
            Err(error) => Err(error),
        };
        if znode.as_ref().is_ok_and(UndoTarget::is_known) {
            return znode;
        }

        let mut keys = UndoTarget::find_keys(context, name).await?;
        match keys.len() {
            1 => Ok(keys.remove(0)),
            0 if name.starts_with('/') => znode,
            0 => Err(CliError::Usage(format!(
                "{name:?} is neither a path nor the number of a deletion, and no key of that name \
                 was found: list the recent changes with `roost undo`"
            ))),
            _ => {
                let labels: Vec<String> = keys.iter().map(|key| shell_word(&key.name())).collect();
                let labels = escape_controls(&labels.join(" or "));
                Err(CliError::Usage(format!("several stores have {name:?}: specify {labels}")))
            }
        }
    }

    async fn find_keys(context: &Context, name: &str) -> Result<Vec<UndoTarget>, CliError> {
        // An empty variable must not stand for a whole store.
        if name.is_empty() {
            return Ok(Vec::new());
        }

        let mut keys = Vec::new();
        for store in KeyStore::ALL {
            if let Ok(path) = parse_path_or_label(&format!("{}:{name}", store.name())) {
                keys.push(UndoTarget::fetch(context, path, PathStyle::Labels).await?);
            }
        }
        keys.retain(UndoTarget::is_known);
        Ok(keys)
    }

    /// Returns whether the target exists, or has any history that the user may see.
    pub(in crate::cli) fn is_known(&self) -> bool {
        self.stat.is_some()
            || self.latest_edit.is_some()
            || !self.deletions.listed.deletions.is_empty()
    }

    /// Fails if the user may not read the target, which also hides its history.
    pub(in crate::cli) async fn check_readable(&self, context: &Context) -> Result<(), CliError> {
        match context.client.get(self.path.as_str(), ReadOptions::Linearizable).await {
            Err(error) if error.is("no_auth") => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) fn name(&self) -> String {
        self.style.show(self.path.as_str())
    }

    /// Returns the number of the change to undo: the latest deletion at or under the path, or the
    /// change that overwrote the path's own value if that is newer.
    ///
    /// A change that cannot be undone is never a reason to undo an earlier one instead, which may
    /// have revoked a token.
    pub(in crate::cli) async fn latest_change(&self, context: &Context) -> Result<u64, CliError> {
        let overwrite = self.latest_edit.as_ref().filter(|edit| edit.op == "set");
        let overwrite = overwrite.map(|edit| edit.zxid);

        for deletion in &self.deletions.listed.deletions {
            let number = deletion.deletion;
            let is_overwritten_since = overwrite >= Some(number);
            if is_overwritten_since && !self.is_folder_recreated_after(number) {
                break;
            }
            self.check_nothing_hidden_after(number)?;

            let request = Undo { deletion: Some(number), dry_run: true, ..Undo::default() };
            let plan = undo_at(context, self.path.as_str(), &request).await?;
            if deletion.missing > 0 && !(plan.restored.is_empty() && plan.counters.is_empty()) {
                self.check_no_overwrite_after(context, number).await?;
                return Ok(number);
            }
            if is_overwritten_since {
                break;
            }
            if let Some(znode) = plan.refused.first() {
                let name = self.style.show(&znode.path);
                return Err(failure(&format!("cannot restore {name}: {}", znode.message)));
            }

            // This deletion has been undone. Scripts repeat `roost undo PATH` to go further back,
            // but repeating the command for a key is safe.
            if self.style == PathStyle::Labels {
                return Err(self.nothing_to_undo());
            }
        }

        match overwrite {
            Some(number) => self.check_nothing_hidden_after(number).map(|()| number),
            None => {
                self.check_readable(context).await?;
                self.check_no_overwrite_after(context, 0).await?;
                Err(self.nothing_to_undo())
            }
        }
    }

    /// Applications recreate and write their folders as soon as these are deleted, which must not
    /// keep the user from undoing that deletion.
    fn is_folder_recreated_after(&self, number: u64) -> bool {
        KeyName::from_path(&self.path).is_none()
            && self.stat.as_ref().is_some_and(|stat| stat.czxid > number)
    }

    fn check_nothing_hidden_after(&self, number: u64) -> Result<(), CliError> {
        if self.deletions.incomplete_after < Some(number) {
            return Ok(());
        }
        Err(self.hidden_change(number))
    }

    /// Fails if the user may mean a value that was overwritten after the deletion `number`.
    async fn check_no_overwrite_after(
        &self,
        context: &Context,
        number: u64,
    ) -> Result<(), CliError> {
        // The former versions of a policy are deletions rather than edits.
        let is_policy = self.path.as_str().starts_with("/roost/");
        let is_overwritten = |stat: &Stat| stat.czxid < number && number < stat.mzxid;
        if self.stat.as_ref().is_some_and(is_overwritten) && !is_policy {
            return Err(self.hidden_change(number));
        }
        if self.style == PathStyle::Paths || KeyName::from_path(&self.path).is_some() {
            return Ok(());
        }

        let filter = [
            ("path", Some(self.path.as_str())),
            ("recursive", Some("true")),
            ("overwrites", Some("true")),
        ];
        let latest = fetch_edits(context, &filter, "1").await?.pop();
        let Some(edit) = latest.filter(|edit| edit.zxid > number) else {
            return self.check_no_hidden_overwrite_after(context, number).await;
        };

        let alternative = match number {
            0 => String::new(),
            _ => format!(", or the earlier deletion with `roost undo {number}`"),
        };
        Err(failure(&format!(
            "the last change under {} is not a deletion, but a write to {}: undo it with `roost \
             undo {}`{alternative}",
            self.name(),
            self.style.show(&edit.path),
            edit.zxid
        )))
    }

    /// Fails if a key in this folder was overwritten after the deletion `number`. A purge leaves no
    /// edit behind, but the key's revision still shows the write.
    async fn check_no_hidden_overwrite_after(
        &self,
        context: &Context,
        number: u64,
    ) -> Result<(), CliError> {
        if number == 0 || self.stat.is_none() {
            return Ok(());
        }

        let mut is_overwritten = false;
        visit_descendants(&context.client, self.path.as_str(), false, &mut |path, child| {
            let Some(stat) = child.stat else { return false };
            let is_key = ZnodePath::parse(path).is_ok_and(|key| KeyName::from_path(&key).is_some());
            is_overwritten |=
                is_key && stat.ephemeral_owner.is_none() && stat.mzxid > number.max(stat.czxid);
            !is_key && !is_overwritten
        })
        .await?;

        if is_overwritten { Err(self.hidden_change(number)) } else { Ok(()) }
    }

    fn hidden_change(&self, earlier: u64) -> CliError {
        failure(&format!(
            "cannot undo the last change at {}, because its values were purged or not kept, or you \
             may not read them: to see an earlier change, run `roost undo {earlier} --dry-run`",
            self.name()
        ))
    }

    fn nothing_to_undo(&self) -> CliError {
        let name = self.name();
        let Deletions { deletions, since_ms, .. } = &self.deletions.listed;
        let is_new_key = self.style == PathStyle::Labels
            && self.latest_edit.as_ref().is_some_and(|edit| edit.op == "create");
        let earlier = deletions.iter().skip(1).find(|deletion| deletion.missing > 0);

        failure(&if let Some(earlier) = earlier {
            format!(
                "everything from the last deletion at {name} exists again: to see an earlier \
                 deletion, run `roost undo {} --dry-run`",
                earlier.deletion
            )
        } else if !deletions.is_empty() {
            format!("nothing to restore: everything from the last deletion at {name} exists again")
        } else if is_new_key {
            format!("the last change created {name}, so it has no previous value")
        } else {
            format!(
                "found no restorable deletion at {name} since {}: restore it from a backup with \
                 `roost restore FILE --path {}`",
                format_time(*since_ms),
                shell_word(&name)
            )
        })
    }
}

fn failure(message: &str) -> CliError {
    local(escape_controls(message))
}
