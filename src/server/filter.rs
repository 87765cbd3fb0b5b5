//! The log filter, which decides which messages a node logs.

use std::borrow::Cow;
use std::io::Write;

use tracing::Metadata;
use tracing_subscriber::filter::{FilterFn, LevelFilter, ParseError, Targets, filter_fn};

use roost_cluster::raft;
use roost_net::log_queue::QueuedStderr;
use roost_protocols::config::LogConfig;

/// Builds the filter from `RUST_LOG` if that is set and valid, and otherwise from `config`. Fails
/// if the configured filter is invalid.
pub(super) fn from_config(config: &LogConfig) -> Result<Targets, String> {
    match std::env::var("RUST_LOG").as_deref().map(parse) {
        Ok(Ok(filter)) => return Ok(filter),
        Ok(Err(err)) => print_notice(&format!(
            "roost: ignoring invalid RUST_LOG and using log.filter instead: {err}. A valid \
                 example is info,roost::raft=debug"
        )),
        Err(_) => {}
    }

    let text = &config.filter;
    let filter = parse(text).map_err(|err| format!("log.filter: {err}"))?;
    if !enables_roost(text) {
        print_notice(&format!(
            "roost: log.filter is {text:?}, so this node logs nothing: to enable logging, \
                 start the filter with a level such as info"
        ));
    }

    let (quiet, level) = raft::QUIET;
    Ok(if *text == LogConfig::default().filter { filter.with_target(quiet, level) } else { filter })
}

/// Prints a line whatever the filter is.
fn print_notice(line: &str) {
    let _ = QueuedStderr.write_all(format!("{line}\n").as_bytes());
}

/// Parses a filter. Modules are named as in `roost::raft`, whichever of roost's crates they are in.
pub(super) fn parse(text: &str) -> Result<Targets, String> {
    // `Targets` filters by module only, so directives that select spans are ignored.
    let directives: Vec<&str> =
        text.split(',').map(str::trim).filter(|directive| !directive.contains('[')).collect();
    if let Some(directive) =
        directives.iter().find(|item| item.starts_with('=') || item.ends_with('='))
    {
        return Err(format!("{directive:?} is missing a module or a level"));
    }

    let names: Vec<_> = directives.into_iter().map(public_name).collect();
    names.join(",").parse().map_err(|err: ParseError| err.to_string())
}

/// Converts `filter` into a layer filter that matches on public module names.
pub(super) fn to_layer_filter(filter: Targets) -> FilterFn<impl Fn(&Metadata<'_>) -> bool> {
    let level = filter.iter().map(|(_, level)| level).chain(filter.default_level()).max();
    let is_logged = move |message: &Metadata<'_>| {
        filter.would_enable(&public_name(message.target()), message.level())
    };
    filter_fn(is_logged).with_max_level_hint(level.unwrap_or(LevelFilter::OFF))
}

/// Returns the user-facing name of a module, such as `roost::raft` for `roost_cluster::raft`.
fn public_name(target: &str) -> Cow<'_, str> {
    match target.strip_prefix("roost_").and_then(|rest| rest.split_once("::")) {
        Some((_, module)) => format!("roost::{module}").into(),
        None => target.into(),
    }
}

/// Returns whether `filter` lets any of roost's messages through. A mistyped level is parsed as a
/// module name, so it matches nothing.
fn enables_roost(filter: &str) -> bool {
    filter.split(',').map(str::trim).any(|directive| {
        let is_level =
            directive.parse::<LevelFilter>().is_ok_and(|level| level != LevelFilter::OFF);
        is_level || directive.contains("roost") || directive.starts_with('[')
    })
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    fn is_enabled(filter: &str, target: &str, level: Level) -> bool {
        parse(filter).unwrap().would_enable(&public_name(target), &level)
    }

    #[test]
    fn module_names_match_across_crates() {
        for filter in ["info, roost::raft=debug", "info,roost_cluster::raft=debug"] {
            assert!(is_enabled(filter, "roost_cluster::raft::failover", Level::DEBUG));
            assert!(!is_enabled(filter, "roost_cluster::node", Level::DEBUG));
            assert!(is_enabled(filter, "openraft::core", Level::INFO));
        }
        assert!(is_enabled("roost=debug", "roost_protocols::http", Level::DEBUG));
        assert!(!is_enabled("warn,sled=off", "sled::pagecache", Level::ERROR));
        assert!(is_enabled("info,[call]=trace", "roost::server", Level::INFO));

        for invalid in ["roost::raft=loud", "=", "roost::raft="] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
