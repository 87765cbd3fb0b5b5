//! Confirmation prompts for destructive commands.

use std::io::{IsTerminal, stdin};

use serde_json::Value;

use roost_client::client::Error;
use roost_client::client::model::HarmedService;

use super::output::{CliError, local};

/// Prints `warning`, then asks `question` unless `force` is set or stdin is not a terminal. Fails
/// if the user declines.
pub(super) fn confirm(warning: &str, question: &str, force: bool) -> Result<(), CliError> {
    eprintln!("roost: warning: {warning}");
    if force || !stdin().is_terminal() || prompt_yes_no(question)? {
        Ok(())
    } else {
        Err(local("nothing was changed"))
    }
}

/// Asks a yes/no question on the terminal. The default is no.
pub(super) fn prompt_yes_no(question: &str) -> Result<bool, CliError> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    let read = stdin().read_line(&mut answer);
    read.map_err(|err| local(format!("cannot read the answer: {err}")))?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Warns about the live instances that a command would remove, and asks for confirmation. `preview`
/// fetches them from a node.
///
/// Nobody reads a script's warnings in time, so without a terminal the command only proceeds with
/// `force`.
pub(super) async fn confirm_impact(
    preview: impl Future<Output = Result<Value, Error>>,
    question: &str,
    force: bool,
) -> Result<(), CliError> {
    let is_script = !stdin().is_terminal();
    if force && is_script {
        return Ok(());
    }

    let harmed = match preview.await {
        Ok(mut response) => response["harmed"].take(),
        // For a client error, the command itself will fail with a better message.
        Err(error) if error.status().is_some_and(|status| status < 500) => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    // Nodes running earlier versions do not report affected services.
    match format_warning(&serde_json::from_value::<Vec<HarmedService>>(harmed).unwrap_or_default())
    {
        None => Ok(()),
        Some(warning) if is_script => {
            Err(local(format!("{warning}; nothing was changed. Rerun with --force to proceed")))
        }
        Some(warning) => confirm(&warning, question, force),
    }
}

/// The maximum number of services that a warning lists by name.
const LISTED_SERVICES_MAX: usize = 5;

/// Formats the warning about services that would lose live instances. Returns `None` if there are
/// none.
fn format_warning(harmed: &[HarmedService]) -> Option<String> {
    let listed: Vec<String> =
        harmed.iter().take(LISTED_SERVICES_MAX).map(ToString::to_string).collect();
    let listed = listed.join("; ");
    match harmed.len() {
        0 => None,
        1..=LISTED_SERVICES_MAX => Some(listed),
        total => {
            Some(format!("{listed}; and {} more would lose instances", total - LISTED_SERVICES_MAX))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HarmedService, format_warning};

    #[test]
    fn the_warning_lists_some_services_and_counts_the_rest() {
        let harmed = |n: u64| HarmedService {
            namespace: if n == 2 { "red".to_owned() } else { String::new() },
            service: format!("s{n}"),
            instances: n,
            ids: vec!["a".to_owned()],
            left: n - 1,
        };
        let warning = |count| format_warning(&(1..=count).map(harmed).collect::<Vec<_>>());

        assert_eq!(warning(0), None);
        let first = "s1 would lose a, leaving no instance to receive traffic";
        assert_eq!(warning(1).as_deref(), Some(first));
        let two = format!("{first}; red/s2 would lose a and 1 more, leaving 1");
        assert_eq!(warning(2), Some(two));
        assert!(warning(7).unwrap().ends_with("; and 2 more would lose instances"));
    }
}
