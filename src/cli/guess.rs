//! Help for people who know other tools: the overview that a bare `roost` prints, and "did you
//! mean" suggestions for commands that roost does not have.

use std::ffi::OsString;

use clap::Command;

use roost_core::types::is_key_label;

/// The commands, grouped by task.
const GROUPS: [(&str, &str); 8] = [
    ("Getting started", "dev run services service manual"),
    ("Services", "search watch render drain override deregister prune"),
    ("Finding out what happened", "incidents departures history audit"),
    ("Configuration and locks", "kv undo lock"),
    ("Znodes, as in zkCli", "ls get set create rm stat getacl setacl session shell"),
    (
        "Cluster",
        "status doctor top mode prepare init serve join leave promote transfer address restart-check backup restore recover dump mirror cert site sites",
    ),
    ("Access and policies", "access whoami policy protection"),
    ("Others", "xds bench completions"),
];

/// Maps commands from consul, etcdctl, kubectl and zkCli.sh to their roost equivalents.
///
/// In a pattern, `*` matches any word that is not a path. In a suggestion, the example between
/// braces is replaced by the word at `*`, or else by the word that follows the pattern. The longest
/// matching pattern wins.
const SUGGESTIONS: &[(&str, &str)] = &[
    (
        "service list, service ls, services list, list, ps, catalog services, get services, get svc, get pod, get pods, \
         get deployments, get all",
        "roost services",
    ),
    (
        "service *, services *, service status, service show, status *, instances, providers, lookup, resolve, discover, show, \
         get service, get endpoints, describe service, describe",
        "roost service get {web}",
    ),
    (
        "services register, service add, service create, register",
        "roost service register {web} --addr HOST:PORT",
    ),
    (
        "services deregister, deregister *, unregister, delete service, service rm, service remove, service del, \
         service delete, service unregister",
        "roost service deregister {web} ID",
    ),
    ("delete pod", "roost deregister --instance {ID}"),
    ("subscribe", "roost watch {web}"),
    ("subscribers", "roost service subscribers {web}"),
    ("find, describe pod", "roost search {web}"),
    (
        "nodes, node, members, leader, info, catalog, operator, member, endpoint, get nodes, describe node, cluster-info, ping, ruok, \
         srvr, mntr, is-active",
        "roost status",
    ),
    ("health, check, endpoint health, alarm, debug", "roost doctor"),
    ("start, up, agent", "roost dev"),
    ("server", "roost serve --config FILE"),
    ("stop, restart, reload", "roost restart-check"),
    ("docs", "roost manual"),
    ("config", "roost manual configuration"),
    ("console, ui, dashboard", "roost manual console"),
    ("elect, txn, compaction, defrag", "roost manual etcd"),
    ("listquota, setquota, delquota", "roost manual operations"),
    ("rollout", "roost manual traffic"),
    ("version", "roost --version"),
    ("login, auth status, auth can-i", "roost whoami"),
    ("user, user add", "roost access user {ann}"),
    ("user delete", "roost access remove-user {ann}"),
    ("users, user list, user get, role list, role get, acl", "roost access show"),
    ("token, acl token create", "roost access token {ann}"),
    ("weight", "roost override set NAME --service {web} --weight 50 --reason TEXT"),
    ("get *", "roost get /{config}"),
    ("kv delete, kv del", "roost kv rm {KEY}"),
    ("kv set", "roost kv put {KEY} VALUE"),
    ("kv list, get configmaps", "roost kv ls"),
    ("ls *", "roost ls /{services}"),
    ("maint", "roost drain --service NAME ID"),
    ("snapshot save", "roost backup {file}"),
    ("snapshot restore", "roost restore {file}"),
    ("snapshot", "roost backup verify FILE"),
    ("validate", "roost serve --check --config {file}"),
    ("tls", "roost cert ca"),
    ("monitor", "roost watch /"),
    ("put", "roost kv put --store etcd {KEY} VALUE"),
    ("del, delete", "roost rm /{config}"),
    ("member add, join *, reconfig", "roost join --node ID --peer HOST:PORT --http HOST:PORT"),
    ("member remove, force-leave, operator raft remove-peer", "roost leave --node ID"),
    ("member promote", "roost promote --node ID"),
    ("lease", "roost session open"),
    ("lease list, getEphemerals", "roost session ls"),
    ("move-leader, operator raft transfer-leader", "roost transfer --to ID"),
    ("auth", "roost access require"),
    ("role", "roost access grant read '/**' --to user:ann"),
    ("events, get events", "roost history"),
    ("logs", "roost history {web}"),
    ("cordon", "roost drain --ip {10.0.0.5}"),
    ("uncordon", "roost drain --end --ip {10.0.0.5}"),
    ("scale, run *", "roost run --service {web} --port 9000 -- COMMAND"),
    ("deleteall, rmr", "roost rm -r /{config}"),
    ("getAcl", "roost getacl /{config}"),
    ("setAcl", "roost setacl /{config} ACL"),
    ("addauth", "roost --auth NAME:PASSWORD shell"),
    ("addWatch", "roost watch /{config}"),
    ("ls2", "roost stat /{config}"),
    ("connect", "roost --endpoint {HOST:PORT} shell"),
];

/// Makes the top-level help list the commands in groups.
pub(super) fn with_groups(tree: Command) -> Command {
    let groups = format_groups(&tree);
    tree.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{groups}\nOptions of all commands:\n{{options}}{{after-help}}\n"
    ))
}

/// Returns the overview that `roost` prints when it has no arguments.
pub(super) fn overview(tree: &Command) -> String {
    let about = tree.get_about().map(ToString::to_string).unwrap_or_default();
    format!(
        "{about}\n{}\nRun `roost COMMAND --help` for options and examples.",
        format_groups(tree)
    )
}

fn format_groups(tree: &Command) -> String {
    let mut text = String::new();
    for (heading, names) in GROUPS {
        text += &format!("\n{heading}:\n");
        for name in names.split(' ') {
            let about = tree.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            text += &format!("  {name:<14} {about}\n");
        }
    }
    text
}

/// Returns each pattern with its suggestion.
fn suggestions() -> impl Iterator<Item = (&'static str, &'static str)> {
    SUGGESTIONS
        .iter()
        .flat_map(|(patterns, command)| patterns.split(", ").map(|pattern| (pattern, *command)))
}

/// Suggests the roost command for `words`, if they are another tool's command. `words` excludes the
/// program name.
pub(super) fn suggest(tree: &Command, words: &[OsString]) -> Option<String> {
    let typed = without_options(tree, words);
    let group = typed.first().and_then(|first| tree.find_subcommand(first));
    let is_known = |word: &str| group.is_some_and(|group| group.find_subcommand(word).is_some());
    let is_path = |word: &str| word.starts_with('/') || is_key_label(word);
    let matches_input = |(pattern, _): &(&str, &str)| {
        let words = pattern.split(' ');
        words.clone().count() <= typed.len()
            && words.zip(&typed).all(|(word, typed)| {
                word == typed || word == "*" && !is_known(typed) && !is_path(typed)
            })
    };
    let (pattern, command) =
        suggestions().filter(matches_input).max_by_key(|(pattern, _)| pattern.len())?;

    // Substitute the user's word for the example between braces.
    let Some((before, rest)) = command.split_once('{') else { return Some(command.to_owned()) };
    let (example, after) = rest.split_once('}')?;
    let mut position = pattern.split(' ').filter(|word| *word != "*").count();
    // In `service inspect web`, the word at `*` is an unknown verb, and the name follows it.
    if matches!(pattern, "service *" | "services *") && typed.len() > 2 {
        position += 1;
    }
    let next = typed.get(position);
    let next = next.map_or(example, String::as_str);
    // Avoid a double slash at the start of a path.
    let next = if before.ends_with('/') { next.trim_start_matches('/') } else { next };
    Some(format!("{before}{next}{after}"))
}

/// Returns the words before the first command-specific option, skipping global options and their
/// values.
fn without_options(tree: &Command, words: &[OsString]) -> Vec<String> {
    let find_global_option = |word: &str| {
        let name = word.split('=').next().unwrap_or(word);
        tree.get_arguments().find(|arg| {
            let aliases = arg.get_all_aliases().unwrap_or_default();
            let long = name.strip_prefix("--");
            let short = name.strip_prefix('-').and_then(|short| short.parse::<char>().ok());
            long.is_some_and(|long| arg.get_long() == Some(long) || aliases.contains(&long))
                || short.is_some() && arg.get_short() == short
        })
    };

    let mut kept = Vec::new();
    let mut words = words.iter().map(|word| word.to_string_lossy());
    while let Some(word) = words.next() {
        match find_global_option(&word) {
            Some(option) if option.get_action().takes_values() && !word.contains('=') => {
                words.next();
            }
            Some(_) => {}
            None if word.starts_with('-') => break,
            None => kept.push(word.into_owned()),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::args::Args;
    use super::*;

    fn guess(line: &str) -> Option<String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        suggest(&Args::command_tree(), &words)
    }

    #[test]
    fn the_help_has_every_command_once() {
        let tree = Args::command_tree();
        let shown = tree.get_subcommands().filter(|command| !command.is_hide_set());
        let shown: BTreeSet<&str> = shown.map(Command::get_name).collect();
        let listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        assert_eq!(listed.iter().copied().collect::<BTreeSet<_>>(), shown);
        assert_eq!(listed.len(), shown.len(), "one is listed twice");
    }

    #[test]
    fn suggestions_parse_and_their_patterns_do_not() {
        for (typed, _) in suggestions() {
            let command = guess(&typed.replace('*', "web")).unwrap();
            // Fill in the placeholders for numbers and addresses.
            let line = command.replace("HOST:PORT", "a:1").replace("--node ID", "--node 2");
            let line = line.replace("--to ID", "--to 2").replace("ACL", "world:anyone:r");
            let parsed = Args::from_words(shlex::split(&line).unwrap());
            assert!(parsed.is_ok() || command == "roost --version", "{typed}: {command}");

            // A pattern must not be a valid command, unless that command takes a path. Paths start
            // with a slash, which `*` does not match.
            let takes_path = ["get ", "ls ", "watch "].iter().any(|verb| typed.starts_with(verb));
            let valid = Args::from_words(format!("roost {}", typed.replace('*', "web")).split(' '));
            assert!(valid.is_err() || takes_path, "{typed} is a command");
        }

        for (_, names) in GROUPS {
            let valid = names.split(' ').find_map(|name| Some((name, guess(name)?)));
            assert!(valid.is_none(), "{valid:?}");
        }
    }

    #[test]
    fn suggestions_include_the_users_argument() {
        for (line, command) in [
            ("service web", "roost service get web"),
            ("service list", "roost services"),
            ("service rm orders", "roost service deregister orders ID"),
            ("service add orders", "roost service register orders --addr HOST:PORT"),
            ("service inspect orders", "roost service get orders"),
            ("--json -e a:1 register web", "roost service register web --addr HOST:PORT"),
            ("--endpoints=a:1 nodes", "roost status"),
            ("kv delete app/colour", "roost kv rm app/colour"),
            ("get svc", "roost services"),
            ("service status web", "roost service get web"),
            ("deregister web", "roost service deregister web ID"),
            ("user add ann", "roost access user ann"),
            ("acl token create -description text", "roost access token ann"),
            ("delete pod web-1", "roost deregister --instance web-1"),
            ("delete /config/a", "roost rm /config/a"),
            ("ls services", "roost ls /services"),
            ("subscribe web", "roost watch web"),
            ("run web", "roost run --service web --port 9000 -- COMMAND"),
        ] {
            assert_eq!(guess(line).as_deref(), Some(command), "{line}");
        }

        for line in [
            "frobnicate web",
            "services --namespace red",
            "get -s services",
            "status",
            "run -- web",
            "ls /services",
            "watch /services/web",
        ] {
            assert_eq!(guess(line), None, "{line}");
        }
    }
}
