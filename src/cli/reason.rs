//! `--reason` for the writing commands whose requests have no field for it.
//!
//! The reason travels in a header of each write, so these commands need not know about it.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};

/// Differs from the id that other commands use for their own `--reason`.
const ID: &str = "header_reason";

const COMMANDS: [&str; 15] = [
    "create",
    "set",
    "setacl",
    "rm",
    "restore",
    "session close",
    "service register",
    "service deregister",
    "site invite",
    "site link",
    "join",
    "address",
    "leave",
    "promote",
    "transfer",
];

/// Adds the option to those of [`COMMANDS`] that `tree` has.
pub(super) fn attach(tree: Command) -> Command {
    attach_under("", tree)
}

fn attach_under(parents: &str, command: Command) -> Command {
    command.mut_subcommands(|subcommand| {
        let name = format!("{parents}{}", subcommand.get_name());
        if !COMMANDS.contains(&name.as_str()) {
            return attach_under(&format!("{name} "), subcommand);
        }

        let help = "Reason for the change, recorded in the audit log";
        subcommand.arg(Arg::new(ID).long("reason").value_name("TEXT").help(help))
    })
}

/// Parses `words` with a `tree` that lacks the option, and returns the reason separately.
pub(super) fn parse(
    tree: Command,
    words: &[OsString],
) -> Result<(ArgMatches, Option<String>), clap::Error> {
    // Data may start with a hyphen, so `roost set PATH --reason` has always stored that word. A
    // line that is valid without the option keeps its meaning.
    if let Ok(matches) = tree.clone().try_get_matches_from(words) {
        return Ok((matches, None));
    }

    let matches = attach(tree).try_get_matches_from(words)?;
    let mut innermost = &matches;
    while let Some((_, inner)) = innermost.subcommand() {
        innermost = inner;
    }

    let reason = innermost.try_get_one::<String>(ID).ok().flatten().cloned();
    Ok((matches, reason))
}

#[cfg(test)]
mod tests {
    use crate::cli::Args;

    #[test]
    fn a_reason_is_accepted_but_never_taken_from_the_data() {
        for (line, reason) in [
            ("roost set /a x --reason why", Some("why")),
            ("roost create /a --reason why", Some("why")),
            ("roost rm --recursive --reason=why /a", Some("why")),
            ("roost service deregister web a --reason why", Some("why")),
            ("roost set /a --reason", None),
            ("roost create /a --reason=why", None),
        ] {
            let args = Args::from_words(line.split(' ')).unwrap();
            assert_eq!(args.global.reason.as_deref(), reason, "{line}");
        }
    }
}
