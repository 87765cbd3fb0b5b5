//! `roost dump`: prints a stopped node's data directory, or a backup.

use std::path::PathBuf;

use serde::Serialize;
use serde_json::json;

use roost_client::client::model::{AclRule, Mode, Payload};
use roost_cluster::raft::{Content, apply_txn, is_in_force, read_batch};
use roost_core::tree::{Lifetime, Tree, Znode};
use roost_core::types::{Outcome, Stat, Txn, TxnTime};
use roost_protocols::http::acl_out;

use super::args::GlobalArgs;
use super::backup::{IdentityArgs, load};
use super::output::{CliError, Output, local};
use super::stopped::{EntryPosition, StoppedNode};

#[derive(Debug, clap::Args)]
pub struct DumpArgs {
    /// The node's data directory (`node.data_dir` in its configuration), or a backup file.
    pub data_dir: PathBuf,
    /// Do not print the log.
    #[arg(long)]
    pub no_log: bool,
    /// Do not print the tree.
    #[arg(long)]
    pub no_tree: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// Prints the log while replaying it on top of the newest snapshot, as the node would, and then
/// prints the tree.
pub(super) fn execute(args: &DumpArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let out = Output { json: global.json };
    if args.data_dir.is_file() {
        let (_, tree) = load(&args.data_dir, &args.identity)?;
        return if args.no_tree { Ok(()) } else { show_tree(&tree, out) };
    }

    let mut stopped = StoppedNode::open(&args.data_dir)?;
    let mut tree = std::mem::take(&mut stopped.tree);
    let log_output = (!args.no_log).then_some(out);
    stopped.for_each_entry(|position, content| {
        let is_applied = position.committed && !position.in_snapshot;
        show_entry(&position, content, is_applied.then_some(&mut tree), log_output)
    })?;

    if !args.no_tree {
        show_tree(&tree, out)?;
    }
    Ok(())
}

impl EntryPosition {
    /// Formats the position as the prefix of an output line.
    fn line_prefix(&self) -> String {
        let uncommitted = if self.committed { "" } else { "(commit unknown) " };
        format!("{} {} {uncommitted}", self.index, self.term)
    }
}

/// Applies an entry to `tree` and prints it to `out`, each if given.
fn show_entry(
    position: &EntryPosition,
    content: Content,
    mut tree: Option<&mut Tree>,
    out: Option<Output>,
) -> Result<(), CliError> {
    let show_text = |text: &str| {
        let EntryPosition { index, term, committed, .. } = position;
        let json = json!({"index": index, "term": term, "committed": committed, "entry": text});
        out.map_or(Ok(()), |out| {
            out.result(&json, || format!("{}{text}\n", position.line_prefix()))
        })
    };

    let encoded = match content {
        Content::Blank => return show_text("blank"),
        Content::Membership(text, _) => return show_text(&format!("membership {text}")),
        Content::Batch(encoded) => encoded,
    };
    let (time, txns) = match read_batch(&encoded) {
        Ok(read) => read,
        // The node itself would also stop at this entry, because it is committed.
        Err(reason) if position.committed => {
            return Err(local(format!("log entry {} is {reason}", position.index)));
        }
        Err(reason) => return show_text(&reason.to_string()),
    };

    for mut txn in txns {
        // Print the op as it was written. Applying it may rewrite it.
        let op = txn.op.clone();
        let outcome =
            tree.as_deref_mut().map(|tree| apply_txn(tree, position.term, time, &mut txn));
        if let Some(out) = out {
            show_txn(position, time, &Txn { op, ..txn }, outcome.as_ref(), out)?;
        }
    }
    Ok(())
}

fn show_txn(
    position: &EntryPosition,
    time: TxnTime,
    txn: &Txn,
    outcome: Option<&Outcome>,
    out: Output,
) -> Result<(), CliError> {
    let (zxid, result) = match outcome {
        Some(Outcome::Applied(applied)) if !is_in_force(&txn.op, position.term) => {
            (Some(applied.zxid.0), "ignored: proposed in an earlier term".to_owned())
        }
        Some(Outcome::Applied(applied)) => (Some(applied.zxid.0), format!("{:?}", applied.result)),
        Some(Outcome::Duplicate) => (None, "ignored: a duplicate".to_owned()),
        Some(Outcome::Gap { expected }) => {
            (None, format!("ignored: a gap, expected seq {expected}"))
        }
        None if position.committed => (None, "in the snapshot".to_owned()),
        None => (None, "not applied".to_owned()),
    };

    let origin = format!("{}.{}.{}", txn.origin.node, txn.origin.incarnation, txn.origin.seq);
    let json = json!({
        "index": position.index, "term": position.term, "committed": position.committed, "wall_ms": time.wall_ms,
        "origin": origin, "session": txn.session.to_string(), "op": format!("{:?}", txn.op), "zxid": zxid,
        "result": result,
    });

    out.result(&json, || {
        let session =
            if txn.session.is_none() { String::new() } else { format!(" session={}", txn.session) };
        let zxid = zxid.map_or(String::new(), |zxid| format!(" zxid={zxid}"));
        format!(
            "{}origin={origin}{session} {:?}{zxid} => {result}\n",
            position.line_prefix(),
            txn.op
        )
    })
}

fn show_tree(tree: &Tree, out: Output) -> Result<(), CliError> {
    let zxid = tree.zxid();
    let digest = tree.digest().to_string();
    let znodes = tree.znode_count();
    out.result(&json!({"zxid": zxid, "digest": digest, "znodes": znodes}), || {
        format!("tree: zxid={zxid} digest={digest} znodes={znodes}\n")
    })?;

    for (session, record) in tree.sessions() {
        let timeout_ms = record.timeout_ms();
        out.result(&json!({"session": session.to_string(), "timeout_ms": timeout_ms}), || {
            format!("session {session} timeout_ms={timeout_ms}\n")
        })?;
    }

    for (path, znode) in tree.subtree("/") {
        let (mode, ttl_ms) = mode_of(znode);
        let payload = Payload(znode.data().map(|data| data.to_vec()));
        let acl = acl_out(znode.acl());
        let stat = znode.stat();
        let line = ZnodeLine { path: path.as_str(), payload, mode, ttl_ms, acl, stat };
        out.result(&line, || {
            let data = znode.data().map(|data| format!("\"{}\"", data.escape_ascii()));
            let data = data.as_deref().unwrap_or("null");
            let acl: Vec<String> = line.acl.iter().map(AclRule::to_string).collect();
            format!("{path} {data} {:?} acl={} {:?}\n", znode.lifetime(), acl.join(","), line.stat)
        })?;
    }
    Ok(())
}

/// Returns a znode's mode and TTL, as the HTTP API reports them.
pub(super) fn mode_of(znode: &Znode) -> (Mode, Option<u64>) {
    match znode.lifetime() {
        Lifetime::Persistent | Lifetime::Folder { .. } => (Mode::Persistent, None),
        Lifetime::Ephemeral(_) => (Mode::Ephemeral, None),
        Lifetime::Container => (Mode::Container, None),
        Lifetime::Ttl { ttl_ms, .. } => (Mode::Ttl, Some(ttl_ms)),
    }
}

/// A znode as it is printed.
#[derive(Serialize)]
struct ZnodeLine<'a> {
    path: &'a str,
    /// Encoded as in the HTTP API's responses.
    #[serde(flatten)]
    payload: Payload,
    mode: Mode,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    acl: Vec<AclRule>,
    stat: Stat,
}
