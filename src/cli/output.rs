//! Output formatting, CLI errors and exit statuses.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;
use serde_json::{Value, json};

use roost_client::client;
use roost_client::client::model::{
    Cluster, InstanceCheck, Member, NodeStatus, Payload, Service, Stat, full_name,
};
use roost_client::sdk::Instance;
use roost_core::checkup::{LinkReports, between_running_nodes, describe_link};

/// The exit status if a command was stopped, or its write rejected, because a lock may be lost.
pub(super) const EXIT_LOST: u8 = 76;
/// The smallest clock offset that `status` reports.
const CLOCK_OFFSET_WARNING_MS: u64 = 1_000;

/// The error of a failed command.
#[derive(Debug)]
pub enum CliError {
    /// The cluster rejected the request or was unreachable.
    Client(client::Error),
    /// The arguments are invalid or contradict each other.
    Usage(String),
    /// Something failed on this machine. The message says what, and how to fix it.
    Local(String),
    /// The cluster does not accept writes, for the given reason.
    NoWrites(String),
    /// Stdout was closed by its reader, so there is nothing left to do.
    Pipe,
}

impl From<client::Error> for CliError {
    fn from(error: client::Error) -> CliError {
        CliError::Client(error)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CliError::Client(error) => error.fmt(f),
            CliError::Usage(text) | CliError::Local(text) => f.write_str(text),
            CliError::NoWrites(reason) => {
                write!(f, "the cluster is not accepting writes: {reason}")
            }
            CliError::Pipe => f.write_str("stdout is closed"),
        }
    }
}

impl CliError {
    /// Returns the exit status that `roost --help` documents for this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            CliError::Pipe => 0,
            CliError::Usage(_) | CliError::Client(client::Error::Invalid(_)) => 2,
            CliError::Local(_) => 1,
            CliError::NoWrites(_) => 3,
            CliError::Client(error) => match error.code() {
                "no_node" => 4,
                "bad_version" => 5,
                "lock_lost" => EXIT_LOST,
                "unreachable" | "client_timeout" | "no_leader" | "timeout" | "stopping" => 3,
                _ => 1,
            },
        }
    }

    /// Prints the error as one line on stderr. Prints nothing for [`CliError::Pipe`].
    pub fn report(&self, as_json: bool) {
        let (code, message) = match self {
            CliError::Pipe => return,
            CliError::Client(error) => (error.code(), error.message()),
            CliError::Usage(text) => ("usage", text.as_str()),
            CliError::Local(text) => ("local", text.as_str()),
            CliError::NoWrites(reason) => ("no_writes", reason.as_str()),
        };

        if as_json {
            eprintln!("{}", json!({ "code": code, "message": message }));
        } else if matches!(self, CliError::Client(_)) {
            // A node's message can quote other users, for example the reason for a policy.
            eprintln!("roost: {}", escape_controls(&self.to_string()));
        } else {
            eprintln!("roost: {self}");
        }
    }
}

/// Builds the error for a failure on this machine.
pub(super) fn local(reason: impl ToString) -> CliError {
    CliError::Local(reason.to_string())
}

/// Escapes the characters that could start a line, control the terminal or reorder text, as in `\n`
/// and `\u{1b}`.
///
/// Metadata and reasons come from other users, who could otherwise forge output. [`table`] escapes
/// its cells itself. JSON and piped znode data are never escaped, because programs read them.
pub(super) fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        // Unicode's line and paragraph separators, and its bidirectional overrides and isolates.
        let affects_layout = matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if c.is_control() || affects_layout {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Formats `count` with `noun`, which gets an "s" unless the count is 1.
pub(super) fn counted(count: usize, noun: &str) -> String {
    let suffix = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

/// Returns a function that converts an I/O error on the file or directory `name`, for use with
/// `map_err`.
pub(super) fn path_error(name: impl fmt::Display) -> impl FnOnce(io::Error) -> CliError {
    move |err| match err.kind() {
        io::ErrorKind::AlreadyExists => {
            local(format!("{name} already exists: move it away, or use another --dir"))
        }
        _ => local(format!("{name}: {err}")),
    }
}

/// Returns the directory that contains `file`, or `.` for a bare file name.
pub(super) fn parent_dir(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Prints results to stdout, either as human-readable text or as JSON.
#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    pub json: bool,
}

impl Output {
    /// Prints a result: `value` as one line of JSON in JSON mode, and the output of `text`
    /// otherwise. `text` must include its own newlines.
    pub(super) fn result<T: Into<Vec<u8>>>(
        self,
        value: &impl Serialize,
        text: impl FnOnce() -> T,
    ) -> Result<(), CliError> {
        if !self.json {
            return self.write(&text().into());
        }

        let mut line = serde_json::to_vec(value).map_err(local)?;
        line.push(b'\n');
        self.write(&line)
    }

    /// Prints `response`: in full in JSON mode, and otherwise as a table of its array field `list`.
    pub(super) fn table<const N: usize>(
        self,
        response: &Value,
        list: &str,
        heading: [&str; N],
        row: impl Fn(&Value) -> Vec<String>,
    ) -> Result<(), CliError> {
        self.result(response, || table_with_heading(heading, items(&response[list]).map(row)))
    }

    pub(super) fn write(self, bytes: &[u8]) -> Result<(), CliError> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|err| match err.kind() {
            io::ErrorKind::BrokenPipe => CliError::Pipe,
            _ => local(format!("cannot write the output: {err}")),
        })
    }
}

/// Iterates over a JSON array. Any other value yields nothing.
pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Formats a field of a JSON object for display. A field whose name ends in `_ms` is shown as a
/// time, an array as its strings, and a missing field as an empty string.
pub(super) fn cell(object: &Value, field: &str) -> String {
    match &object[field] {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(_) => {
            items(&object[field]).filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
        }
        value => match value.as_u64().filter(|_| field.ends_with("_ms")) {
            Some(ms) => format_time(ms),
            None => value.to_string(),
        },
    }
}

/// Formats several fields with [`cell`].
pub(super) fn cells<const N: usize>(object: &Value, fields: [&str; N]) -> Vec<String> {
    fields.map(|field| cell(object, field)).to_vec()
}

/// Returns the service name in the field `name`, prefixed with its namespace if it has one.
pub(super) fn qualified_name(object: &Value, name: &str) -> String {
    full_name(&cell(object, "namespace"), &cell(object, name))
}

/// Formats a stat like zkCli does.
pub(super) fn stat_lines(stat: &Stat) -> String {
    format!(
        "cZxid = {:#x}\nctime = {}\nmZxid = {:#x}\nmtime = {}\npZxid = {:#x}\ncversion = {}\ndataVersion = {}\n\
         aclVersion = {}\nephemeralOwner = {}\ndataLength = {}\nnumChildren = {}\n",
        stat.czxid,
        format_time(stat.ctime_ms),
        stat.mzxid,
        format_time(stat.mtime_ms),
        stat.pzxid,
        stat.cversion,
        stat.version,
        stat.aversion,
        stat.ephemeral_owner.as_deref().unwrap_or("0x0"),
        stat.data_length,
        stat.num_children,
    )
}

/// Formats a timestamp, given in milliseconds since the Unix epoch.
pub(super) fn format_time(ms: u64) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms.min(TIMESTAMP_MS_MAX)))
}

/// The last millisecond of the year 9999, which is the latest time that httpdate can format.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_799_999;

/// Formats a znode's data as a line: the raw bytes, or `null` if it has none.
pub(super) fn data_line(payload: &Payload) -> Vec<u8> {
    let mut line = payload.0.clone().unwrap_or_else(|| b"null".to_vec());
    line.push(b'\n');
    line
}

/// Formats a change as one line: `sign`, the path, and the data if there is any.
pub(super) fn change_line(sign: char, path: &str, payload: &Payload) -> Vec<u8> {
    let mut line = format!("{sign} {path}").into_bytes();
    if let Some(data) = &payload.0 {
        line.push(b' ');
        // Replace line breaks, so that each change takes exactly one line.
        line.extend(
            data.iter().map(|&byte| if byte == b'\n' || byte == b'\r' { b' ' } else { byte }),
        );
    }
    line.push(b'\n');
    line
}

/// Aligns `rows` in columns that are as wide as their widest cell and two spaces apart. The first
/// row is the heading. Control characters are escaped.
pub(super) fn table(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| escape_controls(cell)).collect()).collect();

    let columns = rows.first().map_or(0, Vec::len);
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();

    let mut out = String::new();
    for row in &rows {
        let cells = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}"));
        let line = cells.collect::<Vec<_>>().join("  ");
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Formats `rows` as a table under `heading`, or as `(none)` if there are no rows.
pub(super) fn table_with_heading<const N: usize>(
    heading: [&str; N],
    rows: impl Iterator<Item = Vec<String>>,
) -> String {
    let mut rows = rows.peekable();
    if rows.peek().is_none() {
        return format!("{}\n(none)\n", heading.join("  "));
    }

    let heading = heading.map(str::to_owned).to_vec();
    table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

pub(super) fn service_table(service: &Service) -> String {
    let has_groups = service.providers.iter().any(|provider| provider.group.is_some());
    let mut head = vec!["ID", "ADDRESS", "WEIGHT", "STATUS", "HEALTH", "SESSION"];
    if has_groups {
        head.push("GROUP");
    }
    head.push("METADATA");

    let mut rows = vec![head.into_iter().map(str::to_owned).collect()];
    for provider in &service.providers {
        let metadata: Vec<_> =
            provider.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let mut row = vec![
            provider.id.clone(),
            Instance::fixed(&provider.host, provider.port).addr(),
            provider.weight.to_string(),
            provider.status.clone(),
            provider.health.clone(),
            provider.session.clone().unwrap_or_default(),
        ];
        if has_groups {
            row.push(provider.group.clone().unwrap_or_default());
        }
        row.push(metadata.join(" "));
        rows.push(row);
    }

    let mut out = table(&rows);
    // Most consumers only subscribe. To count those, every lookup would have to wait for all nodes.
    let consumers = counted(service.consumers.len(), "consumer");
    out.push_str(&format!(
        "{consumers} registered; for subscribers, see `roost service subscribers`\n"
    ));
    for provider in &service.gone {
        out.push_str(&escape_controls(&format!("gone: {}: {}", provider.id, provider.reason)));
        out.push('\n');
    }

    let listed = service.providers.iter().map(|provider| (&provider.id, &provider.checks));
    let gone = service.gone.iter().map(|provider| (&provider.id, &provider.checks));
    for (id, checks) in listed.chain(gone) {
        for check in checks.iter().filter(|check| check.status != "passing") {
            out.push_str(&escape_controls(&check_line(id, check)));
            out.push('\n');
        }
    }

    for provider in &service.unparsable {
        let line = format!("unparsable: {}: {}", provider.id, provider.reason);
        out.push_str(&escape_controls(&line));
        out.push('\n');
    }
    out
}

/// Describes the latest result of a check of the instance `id`.
fn check_line(id: &str, check: &InstanceCheck) -> String {
    let output = match check.output.trim() {
        "" if check.pending => "no result yet",
        "" => "no output",
        output => output,
    };
    format!("{}: {id}: {}: {output}", check.status, check.name)
}

/// Formats the output of `roost status`: whether the cluster accepts writes, followed by a table of
/// its members.
///
/// `no_writes_reason` is set if it does not accept writes. `digests` holds each member's own status
/// or an error code, in the order of the members.
pub(super) fn status_table(
    cluster: &Cluster,
    no_writes_reason: Option<&str>,
    digests: &[Result<NodeStatus, String>],
) -> String {
    let number = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    let cluster_id = cluster.cluster_id.as_deref().unwrap_or("not initialized");
    let leader = number(cluster.leader);
    let level = cluster.feature_level;
    let facts = format!("cluster {cluster_id}, term {}, feature level {level}", cluster.term);

    let mut out = match no_writes_reason {
        None => format!("accepts writes, leader {leader}, {facts}\n"),
        Some(reason) => {
            let unresponsive =
                cluster.members.iter().zip(digests).filter(|(_, digest)| digest.is_err());
            let unresponsive: Vec<_> =
                unresponsive.map(|(status, _)| status.member.node.to_string()).collect();
            let unresponsive = match &unresponsive[..] {
                [] => String::new(),
                nodes => format!("no response from node {}, ", nodes.join(", ")),
            };
            format!(
                "ACCEPTS NO WRITES: {reason}\n{unresponsive}last known leader {leader}, {facts}\n"
            )
        }
    };
    if digests.iter().flatten().any(|status| status.is_full) {
        out += "FULL: the cluster rejects new data. Delete data or raise the limit (docs/operations/CAPACITY.md)\n";
    }
    if let Some(blocks @ 1..) = digests.iter().flatten().map(|status| status.blocks).max() {
        let clients = counted(blocks as usize, "client");
        out += &format!("BLOCKED: {clients} (see `roost access blocks`)\n");
    }
    if let Some(change) = &cluster.change {
        out += &format!("in progress: {change}\n");
    }

    let heading =
        ["NODE", "ROLE", "HTTP", "PEER", "MATCHED", "LAG", "STALLED", "APPLIED", "ZXID", "DIGEST"];
    let rows = cluster.members.iter().zip(digests).map(|(status, digest)| {
        let is_leader = cluster.leader == Some(status.member.node);
        let known = [
            status.member.node.to_string(),
            if is_leader { "leader".to_owned() } else { status.role.clone() },
            status.member.http_addr.clone(),
            status.member.peer_addr.clone(),
            number(status.matched),
            number(status.lag),
        ];
        let reported = match digest {
            Ok(NodeStatus { state, stalled_percent, .. }) => {
                let stalled =
                    stalled_percent.map_or("-".to_owned(), |percent| format!("{percent}%"));
                [stalled, number(state.applied), state.zxid.to_string(), state.digest.clone()]
            }

            // Show the error code in the DIGEST column.
            Err(code) => ["-".to_owned(), "-".to_owned(), "-".to_owned(), code.clone()],
        };
        [&known[..], &reported].concat()
    });

    // List the addresses at which the nodes serve each protocol.
    let mut serves: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (status, digest) in cluster.members.iter().zip(digests) {
        for (name, listener) in digest.iter().flat_map(|reported| &reported.serves) {
            serves.entry(name).or_default().push(client_address(&status.member, name, listener));
        }
    }
    let serves = serves
        .iter()
        .map(|(name, addresses)| format!("{name} clients: {}\n", addresses.join(", ")));

    let unwell = digests.iter().flatten().filter_map(|status| {
        // If the cluster accepts no writes, the first line already explains why no node is ready.
        let not_ready = status.not_ready.as_ref().filter(|_| no_writes_reason.is_none());
        let condition = match not_ready {
            Some(reason) => format!("not ready: {reason}"),
            None => status.stuck.clone()?,
        };
        Some(format!("node {} is {condition}\n", status.state.node))
    });

    let links = link_reports(digests.iter().flatten());
    let links = between_running_nodes(&links)
        .map(|(from, link)| format!("{}\n", escape_controls(&describe_link(from, link))));

    let catching_up = digests.iter().flatten().flat_map(|status| &status.catching_up);
    let catching_up = catching_up.map(|member| format!("{member}\n"));

    let more: String = serves.chain(unwell).chain(catching_up).chain(links).collect();
    out + &table_with_heading(heading, rows) + &more + &status_warnings(cluster)
}

/// Returns the address at which the clients of `protocol` reach a `listener` of `member`. A
/// wildcard such as `0.0.0.0` is replaced with what the member advertises.
fn client_address(member: &Member, protocol: &str, listener: &str) -> String {
    let wildcard = listener.parse::<SocketAddr>().ok().filter(|addr| addr.ip().is_unspecified());
    let Some(wildcard) = wildcard else { return listener.to_owned() };

    match (&member.zk_addr, member.http_addr.rsplit_once(':')) {
        (Some(advertised), _) if protocol == "zk" => advertised.clone(),
        (_, Some((host, _))) => format!("{host}:{}", wildcard.port()),
        (_, None) => listener.to_owned(),
    }
}

/// Collects the broken links from the statuses that the members have reported.
pub(super) fn link_reports<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> LinkReports {
    statuses.map(|status| (status.state.node, status.broken_links.clone())).collect()
}

/// Returns a warning line for each member that holds back the feature level or whose clock is off.
fn status_warnings(cluster: &Cluster) -> String {
    let highest = cluster.members.iter().filter_map(|status| status.feature_level).max();

    // If some member supports a higher level than the cluster uses, the others are holding it back.
    let next = highest.filter(|highest| *highest > cluster.feature_level);

    let mut remarks = String::new();
    for status in &cluster.members {
        let node = status.member.node;
        if let Some(next) = next
            && status.feature_level.is_none_or(|level| level < next)
        {
            remarks += &format!(
                "feature level {next} is waiting for node {node}: run the same version on it \
                     as on the other nodes\n"
            );
        }

        let ahead_ms = status.clock_ahead_ms.unwrap_or(0);
        if ahead_ms.unsigned_abs() >= CLOCK_OFFSET_WARNING_MS {
            let offset_s = Duration::from_millis(ahead_ms.unsigned_abs()).as_secs_f64();
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            remarks += &format!(
                "the clock of node {node} is {offset_s:.0} s {side} the leader's: \
                     synchronize the clocks\n"
            );
        }
    }
    remarks
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use roost_client::client::model::{Payload, Stat};
    use roost_client::client::{Error, Refusal};

    use super::{
        CliError, change_line, data_line, service_table, stat_lines, status_table, status_warnings,
        table,
    };

    #[test]
    fn status_reports_outdated_nodes_and_clock_offsets() {
        let member = |node: u64, level: Option<u32>, ahead_ms: i64| {
            serde_json::json!({"node": node, "peer_addr": "p", "http_addr": "h", "role": "voter",
                "feature_level": level, "clock_ahead_ms": ahead_ms})
        };
        let members =
            [member(1, Some(2), 0), member(2, None, 999), member(3, Some(2), -172_800_000)];
        let remarks = |level: u32| {
            let cluster = serde_json::json!({"node": 1, "term": 1, "state": "leader", "zxid": 1,
                "digest": "d", "feature_level": level, "members": members});
            status_warnings(&serde_json::from_value(cluster).unwrap())
        };

        let clock = "the clock of node 3 is 172800 s behind the leader's: synchronize the clocks\n";
        let level = "feature level 2 is waiting for node 2: run the same version on it as on the other nodes\n";
        assert_eq!(remarks(1), format!("{level}{clock}"));
        assert_eq!(remarks(2), clock);
    }

    #[test]
    fn status_names_a_node_that_is_not_ready_although_the_cluster_accepts_writes() {
        let member =
            serde_json::json!({"node": 3, "peer_addr": "p", "http_addr": "h", "role": "voter"});
        let cluster = serde_json::json!({"node": 1, "term": 1, "state": "leader", "zxid": 1, "digest": "d",
            "members": [member]});
        let cluster = serde_json::from_value(cluster).unwrap();
        let node = serde_json::json!({"zxid": 1, "digest": "d", "node": 3, "not_ready": "it is cut off",
            "stuck": "stuck syncing"});
        let shown = |obstacle| {
            status_table(&cluster, obstacle, &[Ok(serde_json::from_value(node.clone()).unwrap())])
        };

        assert!(shown(None).ends_with("node 3 is not ready: it is cut off\n"));
        assert!(!shown(Some("there is no leader")).contains("not ready"), "all of them are not");
        assert!(shown(Some("there is no leader")).ends_with("node 3 is stuck syncing\n"));
    }

    #[test]
    fn status_replaces_wildcard_listeners_with_the_advertised_addresses() {
        let member = json!({"node": 1, "peer_addr": "p:1", "http_addr": "[fd00::1]:2",
            "zk_addr": "zk1:2181", "role": "voter"});
        let cluster = json!({"node": 1, "term": 1, "state": "leader", "zxid": 1, "digest": "d",
            "members": [member]});
        let node = json!({"zxid": 1, "digest": "d", "node": 1,
            "serves": {"zk": "0.0.0.0:3", "etcd": "[::]:4", "dns": "127.0.0.1:5"}});

        let cluster = serde_json::from_value(cluster).unwrap();
        let shown = status_table(&cluster, None, &[Ok(serde_json::from_value(node).unwrap())]);
        let expected =
            "dns clients: 127.0.0.1:5\netcd clients: [fd00::1]:4\nzk clients: zk1:2181\n";
        assert!(shown.ends_with(expected), "{shown}");
    }

    #[test]
    fn exit_codes_are_the_documented_ones() {
        let refused = |code: &str| {
            CliError::Client(Error::Refused(Refusal {
                code: code.to_owned(),
                ..Refusal::default()
            }))
        };
        for (failure, code) in [
            (refused("node_exists"), 1),
            (refused("not_initialized"), 1),
            (CliError::Local(String::new()), 1),
            (CliError::Usage(String::new()), 2),
            (CliError::Client(Error::Invalid(String::new())), 2),
            (CliError::Client(Error::Unreachable(String::new())), 3),
            (CliError::Client(Error::Timeout(String::new())), 3),
            (refused("no_leader"), 3),
            (refused("no_node"), 4),
            (refused("bad_version"), 5),
            (CliError::Pipe, 0),
        ] {
            assert_eq!(failure.exit_code(), code, "{failure:?}");
        }
    }

    #[test]
    fn a_service_shows_ipv6_hosts_in_brackets_and_groups() {
        let provider = serde_json::json!({
            "id": "a", "host": "::1", "port": 80, "weight": 100, "status": "up", "czxid": 1, "version": 0, "group": "blue"
        });
        let service = serde_json::json!({"name": "web", "providers": [provider], "zxid": 1});
        let shown = service_table(&serde_json::from_value(service).unwrap());
        assert!(shown.contains("[::1]:80"), "{shown}");
        assert!(shown.contains("GROUP") && shown.contains("blue"), "{shown}");
    }

    #[test]
    fn a_service_shows_the_output_of_checks_that_are_not_passing() {
        let check = |name: &str, status: &str| {
            serde_json::json!({
                "id": name, "name": name, "kind": "ttl", "status": status, "pending": false,
                "output": "disk full\n", "notes": "",
            })
        };
        let provider = serde_json::json!({
            "id": "a", "host": "h", "port": 80, "weight": 100, "status": "up", "czxid": 1,
            "version": 0, "checks": [check("Disk", "critical"), check("Queue", "passing")],
        });
        let service = serde_json::json!({"name": "web", "providers": [provider], "zxid": 1});
        let shown = service_table(&serde_json::from_value(service).unwrap());
        assert!(shown.ends_with("subscribers`\ncritical: a: Disk: disk full\n"), "{shown}");
    }

    #[test]
    fn a_stat_looks_as_in_zkcli() {
        let stat =
            Stat { czxid: 0x1f, ctime_ms: 1_000, version: 3, data_length: 5, ..Stat::default() };
        assert_eq!(
            stat_lines(&stat),
            "cZxid = 0x1f\nctime = Thu, 01 Jan 1970 00:00:01 GMT\nmZxid = 0x0\n\
             mtime = Thu, 01 Jan 1970 00:00:00 GMT\npZxid = 0x0\ncversion = 0\ndataVersion = 3\naclVersion = 0\n\
             ephemeralOwner = 0x0\ndataLength = 5\nnumChildren = 0\n"
        );
        let absurd = Stat { mtime_ms: u64::MAX, ..Stat::default() };
        assert!(stat_lines(&absurd).contains("9999"));
    }

    #[test]
    fn a_change_is_printed_on_one_line() {
        let payload = |data: &[u8]| Payload(Some(data.to_vec()));
        assert_eq!(change_line('+', "/a", &payload(b"x\ny")), b"+ /a x y\n");
        assert_eq!(change_line('-', "/a", &Payload(None)), b"- /a\n");
        assert_eq!(data_line(&Payload(None)), b"null\n");
        assert_eq!(data_line(&payload(b"\xff")), b"\xff\n");
    }

    #[test]
    fn a_cell_cannot_forge_rows_or_control_the_terminal() {
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        let shown = table(&[row(["A", "B"]), row(["a\nb", "\u{1b}[2J\u{9b}\u{202e}é"])]);
        assert_eq!(shown, "A     B\na\\nb  \\u{1b}[2J\\u{9b}\\u{202e}é\n");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        assert_eq!(table(&[row(["A", "B"]), row(["émile", ""])]), "A      B\némile\n");
    }
}
