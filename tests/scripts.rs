//! Golden scripts for the tree. Each file in `tests/scripts/tree/` covers one behaviour, and
//! `UPDATE_GOLDENFILES=1` regenerates the expected output.
//!
//! A line such as `s1:> create /a` is a zkCli command that the client `s1` runs. Additional
//! commands are defined in [`World::harness`]. A transaction prints its zxid and result, followed
//! by one line per event. After each command, the rolling digest is compared with a recomputed one.

#[path = "scripts/zkcli.rs"]
mod zkcli;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use goldenscript::{ArgumentConsumer, Context, Runner};
use roost::limits::CONTAINER_EMPTY_MS;
use roost::tree::{Lifetime, Loader, Quota, QuotaLimits, SnapshotWriter, Tree};
use roost::types::{
    AclId, Applied, Code, Data, Event, EventKind, Failure, Op, Origin, Outcome, Owner, Reply,
    Requirement, SessionId, Stat, Txn, TxnTime, ZnodePath,
};
use zkcli::Command;

type Output = Result<String, Box<dyn Error>>;

/// A client, which a script refers to by the prefix of a line.
#[derive(Clone, Default)]
struct Client {
    session: SessionId,
    owner: Option<Owner>,
    authority: Vec<AclId>,
}

/// The state that a script operates on.
#[derive(Default)]
struct World {
    tree: Tree,
    clients: BTreeMap<String, Client>,
    time: TxnTime,
    /// The origin for the next transaction only.
    origin: Origin,

    /// The idempotency key for the next transaction only.
    key: Option<String>,
}

impl World {
    fn apply(&mut self, client: &Client, op: Op) -> Outcome {
        let txn = Txn {
            origin: std::mem::take(&mut self.origin),
            session: client.session,
            owner: client.owner,
            authority: client.authority.clone(),
            idempotency_key: self.key.take(),
            op,
        };
        self.tree.apply(self.time, &txn)
    }

    /// Applies `op` on behalf of `client` and formats the outcome, including the stat if `stat` is
    /// true.
    fn submit(&mut self, client: &Client, op: Op, stat: bool) -> Output {
        match self.apply(client, op) {
            Outcome::Applied(applied) => format_applied(&applied, stat),
            Outcome::Duplicate => Ok("ignored: a duplicate".to_owned()),
            Outcome::Gap { expected } => Ok(format!("ignored: a gap, expected seq {expected}")),
        }
    }

    /// Runs one of the commands that are not part of zkCli.
    fn harness(&mut self, client_name: &str, name: &str, mut args: ArgumentConsumer<'_>) -> Output {
        let client = self.clients.get(client_name).cloned().unwrap_or_default();
        let output = match name {
            // Advances the leader's clocks: advance MS
            "advance" => {
                let ms: u64 = args.next_pos().ok_or("how many ms?")?.parse()?;
                self.time.cluster_ms += ms;
                self.time.wall_ms += ms;
                String::new()
            }
            // Resets the leader's clocks to zero.
            "rewind" => {
                self.time = TxnTime::default();
                String::new()
            }
            // Raises the cluster's feature level: level N
            "level" => {
                let level = args.next_pos().ok_or("which level?")?.parse()?;
                let to = Requirement::for_level(level).ok_or("no such level")?;
                self.submit(&Client::default(), Op::RaiseLevel { to, term: 1 }, false)?
            }
            // Opens a session that a connection owns: open owner=NODE/GENERATION [timeout=MS]
            "open" => {
                let owner = args.take_key("owner").map(parse_owner).transpose()?.flatten();
                let timeout_ms = args.take_key("timeout").map_or(Ok(10_000), str::parse)?;
                self.open(client_name, owner, timeout_ms)?
            }
            // Takes over another client's session: attach CLIENT owner=NODE/GENERATION [password=N]
            // [timeout=MS]
            "attach" => {
                let session = self.session_of(args.next_pos().ok_or("whose session?")?);
                let owner = args.take_key("owner").map(parse_owner).transpose()?.flatten();
                let password = [args.take_key("password").map_or(Ok(7), str::parse)?; 16];
                let timeout_ms = args.take_key("timeout").map_or(Ok(10_000), str::parse)?;
                self.clients.insert(client_name.to_owned(), Client { session, owner, ..client });
                let op = Op::AttachSession { session, password, owner, timeout_ms };
                self.submit(&Client::default(), op, false)?
            }
            // Closes a session the way expiry does: expire CLIENT
            // [unless_moved_from=NODE/GENERATION|none]
            "expire" => {
                let session = self.session_of(args.next_pos().ok_or("whose session?")?);
                let expected_owner =
                    args.take_key("unless_moved_from").map(parse_owner).transpose()?;
                self.submit(
                    &Client::default(),
                    Op::CloseSession { session, unless_moved_from: expected_owner },
                    false,
                )?
            }
            // Adds an identity to the client: auth SCHEME ID
            "auth" => {
                let scheme = args.next_pos().ok_or("which scheme?")?.to_owned();
                let id = args.next_pos().ok_or("which id?")?.to_owned();
                self.clients
                    .entry(client_name.to_owned())
                    .or_default()
                    .authority
                    .push(AclId { scheme, id });
                String::new()
            }
            // Sets the origin of the next transaction: origin NODE INCARNATION SEQ
            "origin" => {
                let mut number = || -> Result<u64, Box<dyn Error>> {
                    Ok(args.next_pos().ok_or("origin: node incarnation seq")?.parse()?)
                };
                self.origin = Origin { node: number()?, incarnation: number()?, seq: number()? };
                String::new()
            }
            // Sets the idempotency key of the next transaction: key TEXT
            "key" => {
                self.key = Some(args.next_pos().ok_or("which key?")?.to_owned());
                String::new()
            }
            // Lists the znodes that are due, and the next due time: reapable [LIMIT
            // [CONTAINER_EMPTY_MS]]
            "reapable" => {
                let limit = args.next_pos().map_or(Ok(100), str::parse)?;
                let empty_ms = args.next_pos().map_or(Ok(CONTAINER_EMPTY_MS), str::parse)?;
                let paths = self.tree.reapable(self.time.cluster_ms, empty_ms, limit);
                format!("{paths:?}, next due at {:?}", self.tree.next_due_ms(empty_ms))
            }
            // Lists the quotas with their usage and limits.
            "quotas" => {
                let quota = |(path, quota): (&ZnodePath, &Quota)| {
                    let exceeded = if quota.is_exceeded() { ", exceeded" } else { "" };
                    let Quota { limits, znodes, bytes } = quota;
                    let QuotaLimits { znodes_hard, bytes_hard, .. } = limits;
                    format!(
                        "{path}: {znodes} of {:?} ({znodes_hard:?}) znodes, {bytes} of {:?} ({bytes_hard:?}) bytes{exceeded}",
                        limits.znodes, limits.bytes
                    )
                };
                self.tree.quotas().map(quota).collect::<Vec<_>>().join("\n")
            }
            // Sets the member list: members LINE...
            "members" => {
                let lines = std::iter::from_fn(|| args.next_pos());
                let lines = lines.map(|line| line.to_owned() + "\n").collect();
                self.submit(&Client::default(), Op::SetMembers { lines }, false)?
            }
            // Proposes to reap the given paths: reap PATH...
            "reap" => {
                let paths: Result<_, _> =
                    std::iter::from_fn(|| args.next_pos()).map(ZnodePath::parse).collect();
                self.submit(&Client::default(), Op::Reap { paths: paths? }, false)?
            }
            // Writes the tree to a snapshot and loads it again.
            "reload" => {
                let digest = self.tree.digest();
                self.tree = reload(&self.tree)?;
                assert_eq!(self.tree.digest(), digest, "the loaded tree matches the saved tree");
                String::new()
            }
            // Prints all znodes except the built-in ones, all sessions, and the counters.
            "dump" => self.dump(),
            _ => return Err(format!("there is no command {name:?}").into()),
        };

        args.reject_next()?;
        Ok(output)
    }

    fn open(&mut self, client_name: &str, owner: Option<Owner>, timeout_ms: u32) -> Output {
        let op = Op::OpenSession { timeout_ms, password: [7; 16], owner };
        let outcome = self.apply(&Client::default(), op);
        let Outcome::Applied(applied) = outcome else { return Ok(format!("{outcome:?}")) };
        if let Ok(Reply::Session { session, .. }) = applied.result {
            let client = self.clients.entry(client_name.to_owned()).or_default();
            client.session = session;
            client.owner = owner;
        }
        format_applied(&applied, false)
    }

    fn session_of(&self, client_name: &str) -> SessionId {
        self.clients.get(client_name).map_or(SessionId(99), |client| client.session)
    }

    /// Runs a zkCli command.
    fn zkcli(&mut self, client_name: &str, line: &str) -> Output {
        let client = self.clients.get(client_name).cloned().unwrap_or_default();
        match zkcli::parse(line)? {
            Command::Change { op, stat } => self.submit(&client, op, stat),
            Command::OpenSession { timeout_ms } => self.open(client_name, None, timeout_ms),
            Command::CloseSession { session } => {
                let session = session.unwrap_or(client.session);
                self.submit(&client, Op::CloseSession { session, unless_moved_from: None }, false)
            }
            Command::DeleteAll { path } => {
                let mut subtree: Vec<_> =
                    self.tree.descendants(path.as_str()).map(|(path, _)| path.clone()).collect();
                subtree.insert(0, path);
                let delete = |path| Op::Delete { path, version: None };
                self.submit(
                    &client,
                    Op::Multi(subtree.into_iter().rev().map(delete).collect()),
                    false,
                )
            }
            Command::Get { path, stat } => {
                let znode =
                    self.tree.readable(path.as_str(), &client.authority).map_err(Code::name)?;
                Ok(format_data(znode.data()) + &format_stat(stat, &znode.stat()))
            }
            Command::Ls { path, stat, recursive } => {
                let znode =
                    self.tree.readable(path.as_str(), &client.authority).map_err(Code::name)?;
                let names: Vec<&str> = if recursive {
                    self.tree.descendants(path.as_str()).map(|(path, _)| path.as_str()).collect()
                } else {
                    znode.children().map(ZnodePath::name).collect()
                };
                Ok(format!("[{}]", names.join(", ")) + &format_stat(stat, &znode.stat()))
            }
            Command::Stat { path } => {
                let znode =
                    self.tree.readable(path.as_str(), &client.authority).map_err(Code::name)?;
                Ok(format_stat(true, &znode.stat()).trim_start().to_owned())
            }
            Command::GetAcl { path, stat } => {
                let (acl, znode) =
                    self.tree.visible_acl(path.as_str(), &client.authority).map_err(Code::name)?;
                Ok(zkcli::format_acl(&acl) + &format_stat(stat, &znode.stat()))
            }
        }
    }

    fn dump(&self) -> String {
        let mut output = String::new();
        let znodes = self.tree.descendants("/");
        for (path, znode) in znodes.filter(|(path, _)| !path.as_str().starts_with("/zookeeper")) {
            let lifetime = match znode.lifetime() {
                Lifetime::Persistent => String::new(),
                other => format!(" {other:?}"),
            };
            writeln!(output, "{path} {}{lifetime}", format_data(znode.data())).unwrap();
        }

        for (id, session) in self.tree.sessions() {
            let owner = session.owner().map_or("nobody".to_owned(), |owner| {
                format!("{}/{}", owner.node, owner.generation)
            });
            let ephemerals: Vec<_> = session.ephemerals().collect();
            writeln!(output, "{id} of {owner}, {} ms, {ephemerals:?}", session.timeout_ms())
                .unwrap();
        }

        let tree = &self.tree;
        write!(
            output,
            "zxid {}, cluster {} ms, {} znodes of which {} ephemeral, {} bytes, {} sessions",
            tree.zxid(),
            tree.cluster_ms(),
            tree.znode_count(),
            tree.ephemeral_count(),
            tree.data_bytes(),
            tree.session_count()
        )
        .unwrap();
        output
    }
}

impl Runner for World {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, context: &Context) -> Output {
        let client_name = context.prefix.as_deref().unwrap_or_default();
        // For a literal line, the command's name contains the whole line.
        if command.name.contains(' ') || command.name == "multi" {
            self.zkcli(client_name, &command.name)
        } else {
            self.harness(client_name, &command.name, command.consume_args())
        }
    }

    fn end_command(&mut self, _: &goldenscript::Command, _: &Context) -> Output {
        assert_eq!(
            self.tree.digest(),
            self.tree.recomputed_digest(),
            "the rolling digest is correct"
        );
        Ok(String::new())
    }
}

fn parse_owner(text: &str) -> Result<Option<Owner>, Box<dyn Error>> {
    if text == "none" {
        return Ok(None);
    }
    let (node, generation) = text.split_once('/').ok_or("an owner is NODE/GENERATION")?;
    Ok(Some(Owner { node: node.parse()?, generation: generation.parse()? }))
}

fn reload(tree: &Tree) -> Result<Tree, String> {
    let mut writer = SnapshotWriter::new(tree.clone());
    let mut loader = Loader::default();
    while let Some(chunk) = writer.next_chunk() {
        loader.feed(&chunk).map_err(|err| err.to_string())?;
    }
    loader.into_tree().map_err(|err| err.to_string())
}

fn format_applied(applied: &Applied, stat: bool) -> Output {
    let Applied { zxid, result, events } = applied;
    match result {
        Ok(reply) => {
            let mut output = format!("zxid {zxid}: {}", format_reply(reply, stat));
            for event in events {
                output += &format!("\n  {}", format_event(event));
            }
            Ok(output)
        }
        Err(Failure { code, multi_index }) => {
            assert!(events.is_empty(), "a refused transaction has no events");
            let index = multi_index.map_or(String::new(), |index| format!(" at op {index}"));
            Err(format!("{}{index} (zxid {zxid})", code.name()).into())
        }
    }
}

fn format_reply(reply: &Reply, stat: bool) -> String {
    match reply {
        Reply::Created { path, .. } => format!("created {path}"),
        Reply::Deleted => "deleted".to_owned(),
        Reply::DataSet { stat: after } => {
            format!("set version {}", after.version) + &format_stat(stat, after)
        }
        Reply::AclSet { stat: after } => {
            format!("set aversion {}", after.aversion) + &format_stat(stat, after)
        }
        Reply::Checked => "checked".to_owned(),
        Reply::Multi(replies) => {
            let replies: Vec<_> = replies.iter().map(|reply| format_reply(reply, stat)).collect();
            format!("[{}]", replies.join(", "))
        }
        Reply::Session { session, timeout_ms } => format!("session {session}, {timeout_ms} ms"),
        Reply::Removed { znodes } => format!("removed {znodes}"),
        Reply::Held { for_ms } => format!("held for {for_ms} ms"),
        Reply::Deregistered { paths } => format!("deregistered {paths:?}"),
        Reply::Keys(result) => format!("{result:?}"),
        Reply::ConsulKeys(outcome) => format!("{outcome:?}"),
    }
}

fn format_event(event: &Event) -> String {
    let sign = match event.kind {
        EventKind::Created => '+',
        EventKind::Deleted => '-',
        EventKind::DataChanged => '*',
    };
    format!(
        "{sign} {} {} version {}",
        event.path,
        format_data(event.data.as_ref()),
        event.stat.version
    )
}

fn format_data(data: Option<&Data>) -> String {
    data.map_or("null".to_owned(), |data| format!("\"{}\"", data.escape_ascii()))
}

fn format_stat(wanted: bool, stat: &Stat) -> String {
    if !wanted {
        return String::new();
    }
    format!(
        "\n  czxid {} mzxid {} pzxid {}, ctime {} mtime {}, version {} cversion {} aversion {}, \
         owner {}, {} bytes, {} children",
        stat.czxid,
        stat.mzxid,
        stat.pzxid,
        stat.ctime_ms,
        stat.mtime_ms,
        stat.version,
        stat.cversion,
        stat.aversion,
        stat.ephemeral_owner,
        stat.data_length,
        stat.num_children
    )
}

#[test]
fn the_tree_does_what_the_scripts_say() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/tree");
    let entries = std::fs::read_dir(&directory).expect("the directory of scripts exists");
    let mut scripts: Vec<_> =
        entries.map(|entry| entry.expect("the entry is readable").path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "there are scripts");

    for script in scripts {
        // Print each name, so that the output of a failed test shows which scripts ran.
        println!("{}", script.display());
        goldenscript::run(&mut World::default(), &script)
            .unwrap_or_else(|err| panic!("{}: {err}", script.display()));
    }
}
