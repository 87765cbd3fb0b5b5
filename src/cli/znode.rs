//! The commands that read and write znodes.

use clap::ArgGroup;
use futures::{StreamExt, stream};
use serde_json::json;

use roost_client::client::model::{Child, Create, KeyName, KeyStore, Mode, MultiOp, Stat, Znode};
use roost_client::client::{Client, DeleteKey, Error, ReadOptions};
use roost_core::types::{ZnodePath, is_key_label};

use super::explain;
use super::output::{CliError, counted, data_line, local, stat_lines};
use super::parse;
use super::path_style::PathStyle;
use super::{Context, confirm, kv};

/// The limits for one `rm -r` transaction: the number of znodes, and the total size of their paths.
const BATCH_ZNODES: usize = 1_000;
const BATCH_BYTES: usize = 1 << 20;
/// The number of list requests that run concurrently.
const CONCURRENT_LISTS_MAX: usize = 16;

#[derive(Debug, clap::Args)]
pub struct LsArgs {
    /// Also print the znode's stat.
    #[arg(short)]
    pub stat: bool,
    /// List the whole subtree recursively, one path per line.
    #[arg(short = 'R', short_alias = 'r', long, conflicts_with = "stat")]
    pub recursive: bool,
    /// Path of the znode.
    #[arg(default_value = "/", value_parser = parse::path)]
    pub path: String,
}

#[derive(Debug, clap::Args)]
pub struct GetArgs {
    /// Also print the znode's stat.
    #[arg(short)]
    pub stat: bool,
    /// Path of the znode.
    #[arg(value_parser = parse::path)]
    pub path: String,
}

#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// Only write if the data is at this version.
    #[arg(short = 'v', value_name = "N")]
    pub data_version: Option<i32>,
    /// Path of the znode.
    #[arg(value_parser = parse::path)]
    pub path: String,
    /// New data for the znode.
    #[arg(allow_hyphen_values = true, required_unless_present = "force")]
    pub data: Option<String>,
    /// With --require-force, write even if a service would lose live instances.
    #[arg(long)]
    pub force: bool,
}

impl SetArgs {
    /// Returns the data, and whether to force the write. Before the flag existed, `roost set PATH
    /// --force` stored the text `--force`, so it still does.
    fn data_and_force(&self) -> (&str, bool) {
        self.data.as_deref().map_or(("--force", false), |data| (data, self.force))
    }
}

#[derive(Debug, clap::Args)]
pub struct SetAclArgs {
    /// Only write if the access control list is at this version.
    #[arg(short = 'v', value_name = "N")]
    pub aversion: Option<i32>,
    /// Path of the znode.
    #[arg(value_parser = parse::styled_path)]
    path: (String, PathStyle),
    /// Comma-separated rules, e.g. world:anyone:r,digest:ann:HASH:cdrwa.
    #[arg(required = true, value_name = "SCHEME:ID:PERMS", value_parser = parse::acl)]
    pub acl: Vec<parse::AclRules>,
    /// With --require-force, write even if a service would lose live instances.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("lifetime").args(["ephemeral", "container", "ttl_ms"]))]
pub struct CreateArgs {
    /// Append a unique ten-digit sequence number to the path.
    #[arg(short, long)]
    pub sequential: bool,
    /// Delete the znode when its session ends. Without --session, the command holds a session until
    /// you interrupt it.
    #[arg(short, long)]
    pub ephemeral: bool,
    /// Delete the znode automatically some time after its last child is deleted.
    #[arg(short, long)]
    pub container: bool,
    /// Delete the znode automatically once it has been unmodified and childless for this long,
    /// e.g. 90s or 2h. A number without a unit means milliseconds.
    #[arg(short, long = "ttl", value_name = "TIME", value_parser = parse::duration_ms)]
    pub ttl_ms: Option<u64>,
    /// Also create missing parents.
    #[arg(short, long)]
    pub parents: bool,
    /// Token of the session that will own the ephemeral znode, or @FILE to read it from a file.
    #[arg(long, value_name = "TOKEN", requires = "ephemeral", value_parser = parse::secret)]
    pub session: Option<String>,
    /// Path of the znode.
    pub path: String,
    /// Initial data for the znode.
    #[arg(default_value = "", allow_hyphen_values = true)]
    pub data: String,
    /// Access control list. Defaults to full access for everyone.
    #[arg(long, value_name = "SCHEME:ID:PERMS", value_parser = parse::acl)]
    pub acl: Vec<parse::AclRules>,
}

#[derive(Debug, clap::Args)]
pub struct RmArgs {
    /// Only delete if the data is at this version.
    #[arg(short = 'v', value_name = "N", conflicts_with = "recursive")]
    pub data_version: Option<i32>,
    /// Delete the whole subtree recursively. This is not atomic.
    #[arg(short, short_alias = 'R', long)]
    pub recursive: bool,
    /// Skip the confirmation when a service would lose live instances, or a client its lock. With
    /// the name of a key or a prefix, also delete keys that a lease or a session holds.
    #[arg(long)]
    pub force: bool,
    /// Path of the znode.
    #[arg(value_parser = parse::styled_subtree_path)]
    path: (String, PathStyle),
}

pub(super) async fn ls(context: &Context, args: &LsArgs) -> Result<(), CliError> {
    if args.recursive {
        return ls_recursive(context, &args.path).await;
    }
    let children = context.client.children(&args.path, false, false, context.client.reads());
    let children = children.await.map_err(|error| explain::znode(error, &args.path))?;
    context.output.result(&children, || {
        let names: Vec<&str> = children.children.iter().map(|child| child.name.as_str()).collect();
        let stat = if args.stat { stat_lines(&children.stat) } else { String::new() };
        format!("[{}]\n{stat}", names.join(", "))
    })
}

/// Prints the subtree depth-first, with siblings in name order. Skips znodes that are deleted
/// concurrently.
///
/// If the user may not list some znodes, reports each of them, prints the rest, and then fails.
async fn ls_recursive(context: &Context, root: &str) -> Result<(), CliError> {
    let mut stack: Vec<(String, Option<Stat>)> = vec![(root.to_owned(), None)];
    let mut forbidden = 0;

    while let Some((path, known_stat)) = stack.pop() {
        let leaf = known_stat.filter(|stat| stat.num_children == 0);
        let (stat, children) = match leaf {
            // Leaves, which make up most of a tree, need no request.
            Some(stat) => (Some(stat), Vec::new()),
            None => {
                match context.client.children(&path, false, true, context.client.reads()).await {
                    Ok(found) => (Some(found.stat), found.children),
                    Err(error) if error.is("no_node") && path != root => continue,
                    Err(error) if error.is("no_auth") && path != root => {
                        forbidden += 1;
                        explain::znode(error, &path).report(context.output.json);
                        (None, Vec::new())
                    }
                    Err(error) => return Err(explain::znode(error, &path)),
                }
            }
        };

        let line = json!({ "path": path, "stat": stat });
        context.output.result(&line, || format!("{path}\n"))?;

        // Push the children in reverse, so that they are popped in name order.
        let reversed = children.into_iter().rev();
        stack.extend(reversed.map(|child| (join(&path, &child.name), child.stat)));
    }

    match forbidden {
        0 => Ok(()),
        _ => Err(local(format!(
            "the list is incomplete: permission denied for the children of {}",
            counted(forbidden, "znode")
        ))),
    }
}

fn join(parent: &str, name: &str) -> String {
    format!("{}/{name}", parent.trim_end_matches('/'))
}

async fn read(context: &Context, path: &str) -> Result<Znode, CliError> {
    let znode = context.client.get(path, context.client.reads()).await;
    znode.map_err(|error| explain::znode(error, path))
}

pub(super) async fn get(context: &Context, args: &GetArgs) -> Result<(), CliError> {
    let znode = read(context, &args.path).await?;
    context.output.result(&znode, || {
        let mut text = data_line(&znode.payload);
        if args.stat {
            text.extend(stat_lines(&znode.stat).into_bytes());
        }
        text
    })
}

pub(super) async fn stat(context: &Context, path: &str) -> Result<(), CliError> {
    let znode = read(context, path).await?;
    context.output.result(&znode.stat, || stat_lines(&znode.stat))
}

pub(super) async fn get_acl(context: &Context, args: &GetArgs) -> Result<(), CliError> {
    let response = context.client.acl(&args.path, context.client.reads()).await;
    let response = response.map_err(|error| explain::znode(error, &args.path))?;
    context.output.result(&response, || {
        let mut text: String = response.acl.iter().map(|rule| format!("{rule}\n")).collect();
        if args.stat {
            text += &stat_lines(&response.stat);
        }
        text
    })
}

pub(super) async fn set_acl(context: &Context, args: &SetAclArgs) -> Result<(), CliError> {
    let acl = args.acl.concat();
    let (path, style) = (args.path.0.as_str(), args.path.1);
    let write = json!({ "path": path, "acl": acl });
    confirm::refuse_impact(context, context.client.preview(&write), args.force).await?;

    let changed = context.client.set_acl(path, &acl, args.aversion).await;
    let changed = changed.map_err(|error| explain::znode(error, path))?;

    // A key's attributes and its holder are child znodes, which the key's own list does not guard.
    if style == PathStyle::Labels {
        let children = ["details", "held"].map(|name| ZnodePath::parse(&format!("{path}/{name}")));
        for part in
            children.iter().flatten().filter(|child| KeyName::owner_of_part(child).is_some())
        {
            if let Err(error) = context.client.set_acl(part.as_str(), &acl, None).await
                && !error.is("no_node")
            {
                return Err(explain::znode(error, part.as_str()));
            }
        }
    }
    context.output.result(&changed, String::new)
}

pub(super) async fn set(context: &Context, args: &SetArgs) -> Result<(), CliError> {
    let (data, force) = args.data_and_force();
    let write = json!({ "path": args.path, "data": data });
    confirm::refuse_impact(context, context.client.preview(&write), force).await?;

    let changed = context.client.set(&args.path, data.as_bytes().to_vec(), args.data_version).await;
    let changed = changed.map_err(|error| explain::znode(error, &args.path))?;
    kv::warn_if_not_a_key(&args.path, data);
    context.output.result(&changed, String::new)
}

pub(super) async fn rm(context: &Context, args: &RmArgs) -> Result<(), CliError> {
    let (path, style) = (args.path.0.as_str(), args.path.1);

    // Check this up front. With `-r`, the descendants would otherwise be deleted before the
    // failure.
    explain::check_deletable(path)?;
    let reminder = confirm::confirm_impact(
        context,
        context.client.ask("/v1/emptied", &[("path", Some(path))]),
        "Remove them anyway?",
        args.force,
    )
    .await?;
    let undo = confirm::undo_with("undo", &[path], &[]);

    if style == PathStyle::Labels && rm_as_key(context, args, path).await? {
        reminder.print(&undo);
        return context.output.result(&json!({ "removed": 1 }), String::new);
    }

    if args.recursive {
        let removed = remove_subtree(&context.client, path).await?;
        reminder.print(&undo);
        return context.output.result(&json!({ "removed": removed }), String::new);
    }

    let result = context.client.delete(path, args.data_version).await;
    let response = result.map_err(|error| explain::znode(error, path))?;
    reminder.print(&undo);
    context.output.result(&response, String::new)
}

/// Applies the rules of `roost kv rm`: a key is deleted together with its attributes, and a lock
/// only with `--force`. Returns `false` if `path` is a folder, which is only checked for locks.
async fn rm_as_key(context: &Context, args: &RmArgs, path: &str) -> Result<bool, CliError> {
    let path = ZnodePath::parse(path).map_err(|err| CliError::Usage(err.reason))?;
    let options = DeleteKey { force: args.force, reason: None };

    if let Some(name) = KeyName::from_path(&path) {
        if args.data_version.is_some() {
            let message = "-v does not apply to keys: use `roost kv rm --revision`";
            return Err(CliError::Usage(message.to_owned()));
        }
        context.client.delete_key(&name, None, &options).await?;
        return Ok(true);
    }

    // In a folder of Consul or etcd keys, `=` is the key whose name is the folder's prefix.
    let prefix = path.child("=").ok().and_then(|child| KeyName::from_path(&child));
    if let Some(prefix) = prefix.filter(|prefix| prefix.store != KeyStore::Nacos)
        && !args.force
        && context.client.delete_keys(&prefix, true, &options).await?.held > 0
    {
        return Err(local(
            "leases or sessions hold some of these keys: to delete them, use --force",
        ));
    }
    Ok(false)
}

/// Deletes a subtree in batches, children first, and returns the number of deleted znodes.
///
/// Concurrent deletes are tolerated. A concurrent create makes this fail with `not_empty`.
pub(super) async fn remove_subtree(client: &Client, root: &str) -> Result<u64, CliError> {
    // Try the root first. If that is denied, the error names a permission that also allows listing.
    match client.delete(root, None).await {
        Ok(_) => return Ok(1),
        Err(error) if error.is("not_empty") => {}
        Err(error) => return Err(explain::znode(error, root)),
    }

    let mut paths = vec![root.to_owned()];
    visit_descendants(client, root, false, &mut |path, _| {
        paths.push(path.to_owned());
        true
    })
    .await?;

    let mut removed = 0;
    let mut batch: Vec<String> = Vec::new();
    let mut bytes = 0;
    // `paths` has parents before their children, so go through it backwards.
    for path in paths.into_iter().rev() {
        if batch.len() == BATCH_ZNODES || bytes + path.len() > BATCH_BYTES {
            removed += remove_all(client, std::mem::take(&mut batch)).await?;
            bytes = 0;
        }
        bytes += path.len();
        batch.push(path);
    }
    Ok(removed + remove_all(client, batch).await?)
}

/// Visits the descendants of `root` breadth-first. `visit` returns whether to descend into that
/// znode. `values` also fetches each znode's data.
pub(super) async fn visit_descendants(
    client: &Client,
    root: &str,
    values: bool,
    visit: &mut dyn FnMut(&str, Child) -> bool,
) -> Result<(), CliError> {
    let mut parents = vec![root.to_owned()];
    while !parents.is_empty() {
        let lists = stream::iter(std::mem::take(&mut parents)).map(async |path: String| {
            let children = client.children(&path, values, true, ReadOptions::Linearizable).await;
            (path, children)
        });
        let mut lists = std::pin::pin!(lists.buffered(CONCURRENT_LISTS_MAX));

        while let Some((parent, children)) = lists.next().await {
            let children = match children {
                Ok(children) => children.children,
                Err(error) if error.is("no_node") && parent != root => continue,
                Err(error) => return Err(explain::znode(error, &parent)),
            };

            for child in children {
                let path = join(&parent, &child.name);
                // Leaves, which make up most of a tree, need no request.
                let is_leaf = child.stat.as_ref().is_some_and(|stat| stat.num_children == 0);
                if visit(&path, child) && !is_leaf {
                    parents.push(path);
                }
            }
        }
    }
    Ok(())
}

/// Deletes `paths` in one transaction, skipping those that no longer exist. Returns the number
/// deleted.
async fn remove_all(client: &Client, mut paths: Vec<String>) -> Result<u64, CliError> {
    while !paths.is_empty() {
        let delete = |path: &String| MultiOp::Delete { path: path.clone(), version: None };
        let ops: Vec<MultiOp> = paths.iter().map(delete).collect();
        let Err(error) = client.multi(&ops).await else { break };

        let failed_index = match &error {
            Error::Refused(refusal) => refusal.multi_index.map(|index| index as usize),
            _ => None,
        };
        match failed_index.filter(|index| *index < paths.len()) {
            Some(index) if error.is("no_node") => {
                paths.remove(index);
            }
            Some(index) if error.is("not_empty") => {
                return Err(explain::concurrent_create(error, &paths[index]));
            }
            Some(index) => return Err(explain::znode(error, &paths[index])),
            None => return Err(error.into()),
        }
    }
    Ok(paths.len() as u64)
}

pub(super) async fn create(context: &mut Context, args: &CreateArgs) -> Result<(), CliError> {
    if is_key_label(&args.path) {
        let message = "to create a key, use `roost kv put --store STORE --revision 0 KEY VALUE`";
        return Err(local(message));
    }

    let mode = match (args.ephemeral, args.container, args.ttl_ms) {
        (true, _, _) => Mode::Ephemeral,
        (_, true, _) => Mode::Container,
        (_, _, Some(_)) => Mode::Ttl,
        _ => Mode::Persistent,
    };
    let request = Create {
        path: args.path.clone(),
        data: args.data.clone().into_bytes(),
        mode,
        sequential: args.sequential,
        ttl_ms: args.ttl_ms,
        parents: args.parents,
        acl: args.acl.concat(),
    };

    let client = match mode {
        Mode::Ephemeral => context.client_with(args.session.as_deref()).await?,
        _ => context.client.clone(),
    };
    let created =
        client.create(&request).await.map_err(|error| match args.path.rsplit_once('/') {
            Some((parent, _)) if error.is("no_node") => {
                let hint = format!("create it first, or add -p to create {} with it", args.path);
                explain::not_found(error, &format!("the parent {parent}"), &hint)
            }
            _ => explain::znode(error, &args.path),
        })?;

    kv::warn_if_not_a_key(&created.path, &args.data);
    context.output.result(&created, || format!("Created {}\n", created.path))?;

    // Without `--session`, the znode belongs to this process's session and only lasts as long as
    // that is kept alive.
    if mode == Mode::Ephemeral && args.session.is_none() {
        context.hold_until_interrupted().await?;
    }
    Ok(())
}
