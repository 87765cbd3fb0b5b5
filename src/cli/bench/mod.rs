//! `roost bench`: benchmarks a running cluster over HTTP.
//!
//! How to read the numbers:
//!
//! - The load is closed-loop: a client sends its next request after the response to the previous
//!   one. Under overload, latency therefore grows with `--clients`. If the cluster stalls, each
//!   client sees only one slow request, so the percentiles hide the stall. `ops/s, slowest second`
//!   reveals it.
//! - Rejected requests are counted by error code and excluded from the latencies. Only `storm`
//!   retries them, because a provider must eventually register.
//! - `client µs/op` is this process's user and system CPU time per request. It matters because the
//!   benchmark often shares a machine with the cluster.
//!
//! All znodes are created under `/bench/<random>`, which is removed at the end, even after Ctrl-C.
//! The exceptions are `reconnect` and `deploy`, which register services named `bench-*`.
//! There is no open-loop mode with a fixed rate.

pub(super) mod args;
mod connection;
mod deploy;
mod etcd_messages;
mod fanout;
mod grpc;
mod load;
mod reconnect;
mod report;
mod storm;
mod workspace;

use hyper::header::HeaderValue;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::io::{AsyncBufReadExt, BufReader, Stdin};

use roost_client::client::{Client, Credentials, ReadOptions};
use roost_net::process;
use roost_net::tls::Connector;

use self::args::{BenchArgs, BenchLoad};
use self::connection::BenchHost;
use self::report::Report;
use self::workspace::Workspace;
use super::args::GlobalArgs;
use super::output::{CliError, Output, local};
use super::signal::interrupted;

pub(super) async fn execute(args: BenchArgs, global: &GlobalArgs) -> Result<(), CliError> {
    // Each client needs its own connection. If the limit cannot be raised, the report shows the
    // resulting errors.
    let _ = process::raise_descriptors_max();
    let client = global.client()?;
    let print_report = |report: Report| {
        super::warn_if_unoptimized();
        Output { json: global.json }.result(&report, || report.to_text())
    };

    if let BenchLoad::Reconnect(args) = &args.load {
        let hosts = hosts(&client, global)?;
        return reconnect::run(args, &hosts, login(global)?, print_report).await;
    }
    if let BenchLoad::Deploy(args) = args.load {
        super::warn_if_unoptimized();
        let output = Output { json: global.json };
        return deploy::run(args, hosts(&client, global)?, login(global)?, output).await;
    }

    let client = match args.load {
        BenchLoad::Storm(_) => client.with_timeout(global.timeout.unwrap_or(storm::TIMEOUT)),
        _ => client,
    };
    let workspace = Workspace::new(client).await?;
    let measured = tokio::select! {
        measured = measure(&args.load, &workspace, global.json) => measured,
        () = interrupted() => Err(CliError::Local("interrupted before the measurement was complete".to_owned())),
    };

    let cleared = workspace.clear().await;
    print_report(measured?)?;
    cleared
}

async fn measure(
    load: &BenchLoad,
    workspace: &Workspace,
    as_json: bool,
) -> Result<Report, CliError> {
    let bar = |steps| progress_bar(steps, as_json);
    let linearizable = ReadOptions::Linearizable;
    match load {
        BenchLoad::Write(args) => load::run(args, ("write", 0, linearizable), workspace, bar).await,
        BenchLoad::Read { load: args, consistency } => {
            load::run(args, ("read", 100, reads(consistency)), workspace, bar).await
        }
        BenchLoad::Mixed { load: args, read_percent, consistency } => {
            load::run(args, ("mixed", *read_percent, reads(consistency)), workspace, bar).await
        }
        BenchLoad::Storm(args) => storm::run(args, workspace, bar).await,
        BenchLoad::Fanout(args) => fanout::run(args, workspace, bar).await,
        BenchLoad::Pauses(args) => load::pauses(args, workspace, bar).await,
        BenchLoad::Reconnect(_) | BenchLoad::Deploy(_) => unreachable!("they need no workspace"),
    }
}

fn reads(consistency: &str) -> ReadOptions {
    match consistency {
        "sequential" => ReadOptions::Sequential { min_zxid: 0 },
        "stale" => ReadOptions::Stale,
        _ => ReadOptions::Linearizable,
    }
}

/// Returns the endpoints, each with its TLS connector and credentials.
fn hosts(client: &Client, global: &GlobalArgs) -> Result<Vec<BenchHost>, CliError> {
    let is_secure = client.endpoints().iter().any(|url| url.starts_with("https:"));
    let tls = is_secure.then(|| Connector::from_files(&global.tls.files())).transpose();
    let tls = tls.map_err(|err| CliError::Local(err.to_string()))?;

    let authorization = match global.credentials()? {
        None => None,
        Some(credentials) => {
            let text = credentials.authorization();
            Some(HeaderValue::from_str(&text).map_err(|err| CliError::Usage(err.to_string()))?)
        }
    };

    let host = |endpoint: &String| BenchHost::new(endpoint, tls.as_ref(), authorization.clone());
    Ok(client.endpoints().iter().map(host).collect())
}

/// Returns the credentials for ZooKeeper clients, in the form `NAME:PASSWORD`.
fn login(global: &GlobalArgs) -> Result<Option<String>, CliError> {
    Ok(global.credentials()?.and_then(|login| match login {
        Credentials::Password { name, password } => Some(format!("{name}:{password}")),
        Credentials::Token(_) => None,
    }))
}

/// Waits for a line on stdin. Returns `false` if the process that would have sent it has exited.
async fn wait_for_step(input: &mut BufReader<Stdin>) -> Result<bool, CliError> {
    let read = input.read_line(&mut String::new()).await;
    Ok(read.map_err(|err| local(format!("cannot read stdin: {err}")))? > 0)
}

/// Creates a progress bar on stderr. It is hidden if `is_hidden` is set or stderr is not a
/// terminal.
fn progress_bar(steps: u64, is_hidden: bool) -> ProgressBar {
    let bar = ProgressBar::new(steps);
    if is_hidden {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let style =
        ProgressStyle::with_template("{bar:40} {pos}/{len} {msg}").expect("a constant template");
    bar.with_style(style)
}
