//! `roost watch`: prints one line per change.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use serde::Serialize;

use roost_client::client::model::{ChangeKind, Payload, Snapshot, WatchEvent};
use roost_client::client::{
    Client, Error, StreamUpdate, Watch, WatchFilter, WatchKind, is_slow_snapshot,
};

use super::Context;
use super::output::{CliError, change_line, escape_controls};
use super::parse;
use super::service::NamespaceArgs;
use super::signal::interrupted;

#[derive(Debug, clap::Args)]
pub struct WatchArgs {
    /// Kind of changes to watch at a path.
    #[arg(long, value_parser = kinds(), default_value = "subtree")]
    pub kind: WatchKind,
    /// Start with the changes after this zxid (decimal, or hex with 0x), instead of with the
    /// current state.
    #[arg(long, value_name = "ZXID", value_parser = parse::zxid)]
    pub since: Option<u64>,
    /// Fail if no node has a quorum. By default, the output then starts from the newest state that
    /// a node has, with a warning. In JSON output, such events have `"stale": true`.
    #[arg(long, conflicts_with = "stale")]
    pub no_stale: bool,
    #[command(flatten)]
    pub of: NamespaceArgs,
    /// Path of a znode, or the name of a service to watch its instances in all layouts.
    #[arg(value_parser = parse::path)]
    pub path: String,
}

impl WatchArgs {
    /// Returns the name of the service, unless the command watches a path.
    fn service(&self) -> Option<&str> {
        Some(self.path.as_str()).filter(|name| !name.is_empty() && !name.contains('/'))
    }

    fn validate(&self) -> Result<(), CliError> {
        let path = &self.path;
        let problem = match self.service() {
            Some(_) if self.kind != WatchKind::Subtree => {
                format!("--kind needs a path, such as /{path}")
            }
            None if !path.starts_with('/') => format!("did you mean `roost watch /{path}`?"),
            None if !self.of.namespace.is_empty() => {
                "--namespace needs the name of a service".to_owned()
            }
            _ => return Ok(()),
        };
        Err(CliError::Usage(problem))
    }

    fn watch(&self, client: &Client) -> Watch {
        match self.service() {
            Some(name) => {
                client.in_namespace(&self.of.namespace).watch_registrations(name, self.since)
            }
            None => client
                .watch(&[WatchFilter { kind: self.kind, path: self.path.clone() }], self.since),
        }
    }
}

/// Parses a watch kind, and lists the possible values in the help.
fn kinds() -> impl TypedValueParser<Value = WatchKind> {
    let values = WatchKind::ALL.map(|kind| {
        let help = match kind {
            WatchKind::Children => "Children that are created or deleted",
            WatchKind::Data => "The data of the znode",
            WatchKind::Subtree => "The znode and all its descendants",
            WatchKind::ChildrenData => "Children and their data",
        };
        PossibleValue::new(kind.name()).help(help)
    });
    PossibleValuesParser::new(values).map(|name| {
        let kind = WatchKind::ALL.into_iter().find(|kind| kind.name() == name);
        kind.expect("the name is a possible value")
    })
}

/// An event as `--json` prints it.
#[derive(Serialize)]
struct MarkedEvent<'a> {
    #[serde(flatten)]
    event: &'a WatchEvent,
    /// Whether no quorum has confirmed the stream yet, so that later changes may be missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale: bool,
}

/// Stands for a zxid that cannot be compared with those of the current cluster.
const UNKNOWN_ZXID: u64 = u64::MAX;

/// Tracks what has been printed, so that the snapshot after a reset can be printed as a diff.
#[derive(Debug, Default)]
struct PrintedState {
    /// The zxid of each path's last change, or 0 if the stream did not report it.
    mzxids: BTreeMap<String, u64>,
}

impl PrintedState {
    /// Records `event` and returns the lines to print for it.
    fn lines(&mut self, event: &WatchEvent) -> Vec<u8> {
        match event {
            WatchEvent::Snapshot(snapshot) => self.difference(snapshot),
            WatchEvent::Change(change) => {
                let mut out = Vec::new();
                for change in &change.changes {
                    let mzxid = change.stat.as_ref().map_or(0, |stat| stat.mzxid);
                    self.mzxids.insert(change.path.clone(), mzxid);
                    let sign = match change.kind {
                        ChangeKind::Created => '+',
                        ChangeKind::Changed => '~',
                        ChangeKind::Deleted => {
                            self.mzxids.remove(&change.path);
                            '-'
                        }
                    };
                    out.extend(change_line(sign, &change.path, &change.payload));
                }
                out
            }
            // In another cluster, the same zxid can belong to different data.
            WatchEvent::Reset(reset) if reset.reason == "not_reached" => {
                for mzxid in self.mzxids.values_mut() {
                    *mzxid = UNKNOWN_ZXID;
                }
                Vec::new()
            }
            WatchEvent::Reset(_) | WatchEvent::Progress { .. } => Vec::new(),
        }
    }

    /// Returns the lines that lead from the printed state to `snapshot`, deletions first.
    fn difference(&mut self, snapshot: &Snapshot) -> Vec<u8> {
        let mut before = std::mem::take(&mut self.mzxids);
        let mut out = Vec::new();

        for znode in snapshot.watches.iter().flat_map(|watch| &watch.znodes) {
            let mzxid = znode.stat.as_ref().map_or(0, |stat| stat.mzxid);
            match before.remove(&znode.path) {
                None => out.extend(change_line('+', &znode.path, &znode.payload)),
                Some(old) if old != mzxid => {
                    out.extend(change_line('~', &znode.path, &znode.payload))
                }
                Some(_) => {}
            }
            self.mzxids.insert(znode.path.clone(), mzxid);
        }

        let deleted = before.keys().flat_map(|path| change_line('-', path, &Payload(None)));
        deleted.chain(out).collect()
    }
}

/// Makes `lines` safe for a terminal, which other clients could otherwise control through the data
/// that they write.
fn escape_lines(lines: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(lines);
    text.split('\n').map(escape_controls).collect::<Vec<_>>().join("\n").into_bytes()
}

/// Returns the message for a connection that resumes with `event`.
fn reconnected_message(event: &WatchEvent) -> &'static str {
    match event {
        WatchEvent::Reset(_) | WatchEvent::Snapshot(_) => "reconnected",
        WatchEvent::Change(_) | WatchEvent::Progress { .. } => {
            "reconnected, no changes were missed"
        }
    }
}

/// Returns the warning for a stream that was last known to be up to date `age_ms` ago.
fn stale_message(age_ms: Option<u64>) -> String {
    let age = match age_ms {
        Some(age_ms) => format!("for {} s", age_ms / 1_000),
        None => "since its node started".to_owned(),
    };
    format!("the output is stale: no quorum has confirmed it {age}")
}

/// Returns whether the cluster may serve the watch again later.
fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Unreachable(_) | Error::Timeout(_)) || error.status() == Some(503)
}

/// Opens the watch, and returns it with its first update.
async fn open(
    client: &Client,
    args: &WatchArgs,
) -> Result<(Watch, StreamUpdate<WatchEvent>), Error> {
    let start = async |mut watch: Watch| {
        let update = watch.next_update().await?;
        Ok::<_, Error>((watch, update))
    };

    let watch = args.watch(client);
    if args.no_stale {
        return start(watch.requiring_quorum()).await;
    }

    let fallback = async {
        let newest = client.wait_for_outage().await;
        start(args.watch(&newest)).await
    };
    tokio::select! {
        opened = start(watch) => opened,
        opened = fallback => opened,
    }
}

/// Prints events until interrupted. If the cluster becomes unreachable or loses its quorum, reports
/// that once and keeps retrying.
pub(super) async fn execute(context: &Context, args: &WatchArgs) -> Result<(), CliError> {
    args.validate()?;

    let mut shown = PrintedState::default();
    let is_terminal = stdout().is_terminal();
    let stop = interrupted();
    tokio::pin!(stop);

    let (mut watch, first) = tokio::select! {
        opened = open(&context.client, args) => opened?,
        () = &mut stop => return Ok(()),
    };

    let mut first = Some(first);
    let mut is_disconnected = false;
    let mut has_connected = false;
    loop {
        let next = match first.take() {
            Some(first) => Ok(first),
            None => tokio::select! {
                next = watch.next_update() => next,
                () = &mut stop => return Ok(()),
            },
        };
        let event = match next {
            Ok(StreamUpdate::Event(event)) => event,
            Ok(StreamUpdate::Stale { age_ms }) => {
                eprintln!("roost: {}", stale_message(age_ms));
                continue;
            }
            Ok(StreamUpdate::Current) => {
                eprintln!("roost: the output is current again");
                continue;
            }
            Ok(_) => continue,
            // Only retry once the watch has worked. If the first connection fails, so does the
            // command.
            Err(error) if has_connected && is_outage(&error) => {
                if !is_disconnected || is_slow_snapshot(&error) {
                    is_disconnected = true;
                    eprintln!("roost: {error}; retrying");
                }
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        if !has_connected
            && let Some(name) = args.service()
            && let WatchEvent::Snapshot(snapshot) = &event
            && snapshot.watches.iter().all(|watch| watch.znodes.is_empty())
        {
            eprintln!("roost: waiting for instances of the service {name}");
        }

        has_connected = true;
        if is_disconnected {
            is_disconnected = false;
            eprintln!("roost: {}", reconnected_message(&event));
        }

        if let WatchEvent::Reset(reset) = &event
            && !context.output.json
        {
            eprintln!(
                "roost: some changes were skipped ({}); printing the differences instead",
                reset.reason
            );
        }
        let marked = MarkedEvent { event: &event, stale: watch.is_stale() };
        context.output.result(&marked, || {
            // Scripts get the data unchanged.
            let lines = shown.lines(&event);
            if is_terminal { escape_lines(&lines) } else { lines }
        })?;
    }
}

#[cfg(test)]
mod tests {
    use roost_client::client::model::WatchEvent;

    use super::{PrintedState, escape_lines, reconnected_message};

    fn event(kind: &str, json: &str) -> WatchEvent {
        match kind {
            "snapshot" => WatchEvent::Snapshot(serde_json::from_str(json).unwrap()),
            _ => WatchEvent::Change(serde_json::from_str(json).unwrap()),
        }
    }

    fn stat(mzxid: u64) -> String {
        format!(
            r#"{{"czxid":1,"mzxid":{mzxid},"ctime_ms":0,"mtime_ms":0,"version":0,"cversion":0,"aversion":0,
            "ephemeral_owner":null,"data_length":0,"num_children":0,"pzxid":0}}"#
        )
    }

    fn snapshot(znodes: &[(&str, u64)]) -> WatchEvent {
        let znodes: Vec<String> = znodes
            .iter()
            .map(|(path, mzxid)| {
                format!(r#"{{"path":"{path}","data":"d","stat":{}}}"#, stat(*mzxid))
            })
            .collect();
        let watch = format!(
            r#"{{"kind":"children_data","path":"/s","exists":true,"znodes":[{}]}}"#,
            znodes.join(",")
        );
        event("snapshot", &format!(r#"{{"zxid":9,"watches":[{watch}]}}"#))
    }

    #[test]
    fn a_terminal_gets_no_control_characters_except_line_ends() {
        let escaped = escape_lines(b"+ /a \x1b[2J\n~ /a \x9b\n");
        assert_eq!(String::from_utf8(escaped).unwrap(), "+ /a \\u{1b}[2J\n~ /a \u{fffd}\n");
    }

    #[test]
    fn only_a_resumed_stream_claims_that_nothing_was_missed() {
        let reset = serde_json::from_str(r#"{"reason":"compacted","zxid":9}"#).unwrap();
        assert_eq!(reconnected_message(&WatchEvent::Reset(reset)), "reconnected");
        assert_eq!(reconnected_message(&snapshot(&[])), "reconnected");
        assert!(reconnected_message(&WatchEvent::Progress { zxid: 9 }).contains("no changes"));
    }

    #[test]
    fn a_later_snapshot_is_printed_as_a_diff() {
        let mut shown = PrintedState::default();
        let first = shown.lines(&snapshot(&[("/s/a", 1), ("/s/b", 2), ("/s/c", 3)]));
        assert_eq!(first, b"+ /s/a d\n+ /s/b d\n+ /s/c d\n");

        let change = format!(
            r#"{{"zxid":5,"changes":[{{"kind":"changed","path":"/s/a","data":"e","stat":{}}},
            {{"kind":"deleted","path":"/s/b"}}]}}"#,
            stat(5)
        );
        assert_eq!(shown.lines(&event("change", &change)), b"~ /s/a e\n- /s/b\n");

        let second = shown.lines(&snapshot(&[("/s/a", 5), ("/s/b", 6), ("/s/d", 7), ("/s/e", 8)]));
        assert_eq!(second, b"- /s/c\n+ /s/b d\n+ /s/d d\n+ /s/e d\n");
        let third = shown.lines(&snapshot(&[("/s/a", 5), ("/s/b", 9), ("/s/d", 7), ("/s/e", 8)]));
        assert_eq!(third, b"~ /s/b d\n");
    }

    #[test]
    fn zxids_from_another_cluster_are_not_compared() {
        let mut shown = PrintedState::default();
        shown.lines(&snapshot(&[("/s/a", 1)]));

        let reset = serde_json::from_str(r#"{"reason":"not_reached","zxid":9}"#).unwrap();
        shown.lines(&WatchEvent::Reset(reset));
        assert_eq!(shown.lines(&snapshot(&[("/s/a", 1)])), b"~ /s/a d\n");
    }
}
