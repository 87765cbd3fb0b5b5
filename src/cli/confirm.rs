//! Confirmation of commands that harm live instances or the holders of locks.
//!
//! A terminal gets a prompt. A script proceeds with a warning, because scripts written for earlier
//! versions must keep working, unless it opts in to a refusal with `--require-force`.

use std::io::{IsTerminal, stderr, stdin};

use serde_json::Value;

use roost_client::client::Error;
use roost_client::client::model::HarmedService;
use roost_core::checkup::{format_command, format_option, shell_word};

use super::Context;
use super::output::{CliError, escape_controls, local};

/// What is left to tell the user once a change has been made. A script's warning waits until then,
/// so that a command that fails still prints nothing but its error.
#[derive(Debug)]
#[must_use]
pub(super) enum Reminder {
    /// The change is harmless, or the user passed `--force`.
    Nothing,
    /// The user has seen the warning at the prompt.
    Undo,
    /// A script has not been given this warning yet.
    WarningAndUndo(String),
}

impl Reminder {
    /// Prints the reminder on stderr. `undo` says how to revert the change.
    pub(super) fn print(self, undo: &str) {
        let undo = escape_controls(undo);
        match self {
            Reminder::Nothing => {}
            Reminder::Undo => eprintln!("roost: {undo}"),
            Reminder::WarningAndUndo(warning) => {
                eprintln!("roost: warning: {warning}\nroost: {undo}");
            }
        }
    }
}

/// Formats the advice to run `roost command`, quoted for a shell. `options` holds the name and the
/// value of each option.
pub(super) fn undo_with(command: &str, operands: &[&str], options: &[(&str, &str)]) -> String {
    let operands: Vec<String> = operands.iter().copied().map(shell_word).collect();
    let options: String =
        options.iter().map(|(name, value)| format_option(name, &shell_word(value))).collect();
    format!("to undo this, run `{}`", format_command(command, &operands, &options))
}

/// Returns whether a harmful change has to be refused.
pub(super) fn must_refuse(context: &Context, force: bool) -> bool {
    context.require_force && !force && !stdin().is_terminal()
}

/// Decides whether to make the harmful change that `warning` describes. Fails if the user answers
/// no to `question`, or if a script has asked for a refusal.
pub(super) fn confirm(
    context: &Context,
    warning: &str,
    question: &str,
    force: bool,
) -> Result<Reminder, CliError> {
    if must_refuse(context, force) {
        return Err(refusal(warning));
    }

    // The warning names services, instances and users, whose names other people chose.
    let warning = escape_controls(warning);
    if !force && !stdin().is_terminal() {
        return Ok(Reminder::WarningAndUndo(warning));
    }

    eprintln!("roost: warning: {warning}");
    if force {
        Ok(Reminder::Nothing)
    } else if prompt_yes_no(question)? {
        Ok(Reminder::Undo)
    } else {
        Err(local("nothing was changed"))
    }
}

fn refusal(warning: &str) -> CliError {
    let warning = escape_controls(warning);
    local(format!("{warning}; nothing was changed. Rerun with --force to proceed"))
}

/// Decides whether to make a change whose preview failed with `error`.
pub(super) fn proceed_without_preview(
    context: &Context,
    error: Error,
    force: bool,
) -> Result<Reminder, CliError> {
    let may_proceed = if must_refuse(context, force) {
        // Either the command itself fails with a better message, or the node has no previews.
        matches!(error.status(), Some(400 | 404))
    } else if stdin().is_terminal() {
        error.status().is_some_and(|status| status < 500)
    } else {
        // A script only loses a warning. Without a reachable node, it would just wait twice.
        error.code() != "unreachable"
    };
    if may_proceed { Ok(Reminder::Nothing) } else { Err(error.into()) }
}

/// Warns about arguments that are valid but probably not meant, and asks `question` on a terminal.
/// A script always proceeds.
pub(super) fn confirm_likely_mistake(warning: &str, question: &str) -> Result<(), CliError> {
    eprintln!("roost: warning: {}", escape_controls(warning));

    // With stderr redirected, the command would wait for the answer to an invisible question.
    if stdin().is_terminal() && stderr().is_terminal() && !prompt_yes_no(question)? {
        return Err(local("nothing was changed"));
    }
    Ok(())
}

/// Asks a yes/no question on the terminal. The default is no.
pub(super) fn prompt_yes_no(question: &str) -> Result<bool, CliError> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    let read = stdin().read_line(&mut answer);
    read.map_err(|err| local(format!("cannot read the answer: {err}")))?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Like [`confirm`], for the live instances that a command would take away from consumers.
/// `preview` fetches them from a node.
pub(super) async fn confirm_impact(
    context: &Context,
    preview: impl Future<Output = Result<Value, Error>>,
    question: &str,
    force: bool,
) -> Result<Reminder, CliError> {
    if force && !stdin().is_terminal() {
        return Ok(Reminder::Nothing);
    }

    // Scripts clean up locks and queues routinely, so they only hear about them in a refusal.
    let mut preview = preview.await;
    if let Ok(Value::Object(fields)) = &mut preview
        && !context.require_force
        && !stdin().is_terminal()
    {
        fields.remove("locks");
    }

    match preview.map(warning_of) {
        Ok(Some(warning)) => confirm(context, &warning, question, force),
        Ok(None) => Ok(Reminder::Nothing),
        Err(error) => proceed_without_preview(context, error, force),
    }
}

/// Enforces `--require-force` for a routine command, such as writing a znode or removing one's own
/// instances. Otherwise, such a command neither prompts nor warns.
pub(super) async fn refuse_impact(
    context: &Context,
    preview: impl Future<Output = Result<Value, Error>>,
    force: bool,
) -> Result<(), CliError> {
    if !must_refuse(context, force) {
        return Ok(());
    }

    match preview.await.map(warning_of) {
        Ok(Some(warning)) => Err(refusal(&warning)),
        Ok(None) => Ok(()),
        Err(error) => proceed_without_preview(context, error, force).map(|_| ()),
    }
}

/// Returns the warning that a preview calls for, if any.
fn warning_of(mut preview: Value) -> Option<String> {
    // Nodes running earlier versions do not report affected services.
    let harmed = serde_json::from_value::<Vec<HarmedService>>(preview["harmed"].take());
    let locks = serde_json::from_value::<Vec<String>>(preview["locks"].take());

    let warnings = [
        format_warning(&harmed.unwrap_or_default()),
        format_lock_warning(&locks.unwrap_or_default()),
    ];
    warnings.into_iter().flatten().reduce(|services, locks| format!("{services}; {locks}"))
}

fn format_lock_warning(locks: &[String]) -> Option<String> {
    match locks {
        [] => None,
        [lock] => Some(format!("the lock {lock} would be taken from its holder")),
        [lock, ..] => Some(format!("{lock} and other locks would be taken from their holders")),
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
    use super::{HarmedService, format_warning, refusal, undo_with};

    #[test]
    fn an_undo_command_works_for_names_that_begin_with_a_dash() {
        assert_eq!(
            undo_with("drain --end", &["-1"], &[("service", "-web"), ("selector", "a=b c")]),
            "to undo this, run `roost drain --end --service=-web --selector 'a=b c' -- -1`"
        );
    }

    #[test]
    fn a_refusal_escapes_the_names_in_its_warning() {
        let message = refusal("web\n\u{1b}[2J would lose a").to_string();
        assert!(message.starts_with(r"web\n\u{1b}[2J would lose a;"), "{message}");
    }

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
