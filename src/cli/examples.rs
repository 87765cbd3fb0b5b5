//! The examples in each command's `--help`. The man pages and the command reference show them too.

use clap::Command;

/// Each example's command path, description and command line.
const EXAMPLES: &[(&str, &str, &str)] = &[
    ("dev", "Start a three-node cluster in ./data/dev", "roost dev"),
    ("dev", "Start a single node, and delete its data on exit", "roost dev --nodes 1 --ephemeral"),
    ("dev", "Start two linked sites", "roost dev --sites 2"),
    ("sites", "Show the state of each link", "roost sites"),
    ("site invite", "In east, invite the site west", "roost site invite west --as east"),
    ("site link", "In west, link both sites with the saved token", "roost site link token"),
    ("site unlink", "Remove the link to east", "roost site unlink east --reason 'closed'"),
    (
        "site evacuate",
        "Move traffic away from east",
        "roost site evacuate east --reason 'power work'",
    ),
    ("site resume", "Let traffic return to east", "roost site resume east --reason 'work is done'"),
    (
        "run",
        "Register a web server while it runs",
        "roost run --service web --port 9001 -- python3 -m http.server 9001",
    ),
    (
        "run",
        "Register it only while its health check passes",
        "roost run --service web --port 9001 --check /health -- ./server",
    ),
    ("services", "List all services", "roost services"),
    ("services", "List only the services that have problems", "roost services --troubled"),
    (
        "service register",
        "Register an instance until you press Ctrl-C",
        "roost service register web --addr 10.0.0.5:9001 --id web-1 --meta zone=b",
    ),
    ("service get", "List the instances of web", "roost service get web"),
    (
        "service subscribers",
        "Check whether the consumers of web are up to date",
        "roost service subscribers web",
    ),
    (
        "service deregister",
        "Remove an instance that another session registered",
        "roost service deregister web web-1 --force",
    ),
    ("manual", "Read the backup guide", "roost manual backup"),
    ("manual", "Search all pages", "roost manual firewall ports"),
    ("manual", "Export the manual as a website", "roost manual --site ./manual"),
    ("search", "Find the instances of web in zone b", "roost search web zone=b"),
    (
        "search",
        "Find the znodes under /config that mention postgres",
        "roost search --below /config postgres",
    ),
    ("kv put", "Set a Consul key", "roost kv put app/port 8080"),
    (
        "kv put",
        "Publish a file as a Nacos entry",
        "roost kv put --store nacos DEFAULT_GROUP/app.yaml --file app.yaml --format yaml",
    ),
    ("kv get", "Print an etcd key", "roost kv get --store etcd /config/db"),
    ("kv get", "Show who holds a lock", "roost kv get --detailed service/leader"),
    ("kv ls", "Find the keys that mention postgres", "roost kv ls --search postgres"),
    ("kv rm", "Delete all Consul keys under app/", "roost kv rm -r app/"),
    ("kv history", "Show who changed a key, and its earlier values", "roost kv history app/port"),
    ("kv undo", "Give a key its previous value back", "roost kv undo app/port"),
    ("kv undo", "Restore the deleted keys under app/", "roost kv undo -r app/"),
    ("kv purge", "Purge the old values of a leaked secret", "roost kv purge app/password"),
    ("kv export", "Export the Consul keys under app/", "roost kv export app/"),
    ("kv import", "Import the output of consul kv export", "roost kv import keys.json"),
    ("watch", "Watch the instances of web come and go", "roost watch web"),
    ("watch", "Watch a znode and all its descendants", "roost watch /config"),
    (
        "render",
        "Keep an nginx upstream up to date",
        "roost render web.conf.j2 -o /etc/nginx/conf.d/web.conf --exec 'nginx -s reload'",
    ),
    ("render", "Render the file once and exit", "roost render web.conf.j2 -o web.conf --once"),
    (
        "drain",
        "Drain one instance before you stop it",
        "roost drain --service web web-1 --reason 'deploy 2.4.1'",
    ),
    (
        "drain",
        "Drain every instance on a host",
        "roost drain --ip 10.0.0.5 --deadline 5m --reason 'kernel update'",
    ),
    ("drain", "Cancel the drains on that host", "roost drain --end --ip 10.0.0.5"),
    (
        "override set",
        "Send less traffic to a new version for two hours",
        "roost override set canary --service web --selector version=2.4.1 --weight 10 --ttl 2h --reason canary",
    ),
    ("override ls", "List all overrides", "roost override ls"),
    ("override effects", "Show what is overridden in web", "roost override effects /services/web"),
    ("override rm", "Remove an override", "roost override rm canary --reason 'rollout complete'"),
    (
        "deregister",
        "Preview the removal of every instance on a host",
        "roost deregister --ip 10.0.0.5 --dry-run",
    ),
    (
        "deregister",
        "Remove an instance and block it for ten minutes",
        "roost deregister --instance web-1 --block 10m --reason 'returns errors'",
    ),
    ("history", "Show the changes to web in the last hour", "roost history web"),
    (
        "history",
        "Show the changes to all services in the last three days",
        "roost history --last 3d",
    ),
    ("departures", "Find out why instances of web have left", "roost departures web"),
    (
        "lock",
        "Run a job, unless it is running on some machine right now",
        "roost lock /locks/report --wait 0 -- ./report.sh",
    ),
    ("lock", "Show who holds a lock, and who waits for it", "roost lock /locks/report"),
    ("incidents", "List the current incidents", "roost incidents"),
    (
        "incidents acknowledge",
        "Acknowledge an incident, by its id from `roost incidents`",
        r#"roost incidents acknowledge "$INCIDENT" --reason 'investigating zone b'"#,
    ),
    (
        "incidents resolve",
        "Resolve an incident that was open when the cluster was restored",
        r#"roost incidents resolve "$INCIDENT" --reason 'the services have recovered'"#,
    ),
    (
        "incidents retire",
        "Stop the alerts for a decommissioned service",
        "roost incidents retire tax --reason 'replaced by billing'",
    ),
    (
        "create",
        "Create a znode and its parents",
        "roost create -p /config/db/url postgres://db-1/shop",
    ),
    (
        "create",
        "Hold an ephemeral sequential znode until you press Ctrl-C",
        "roost create -p -e -s /locks/nightly/lock-",
    ),
    ("ls", "List the children of the root", "roost ls /"),
    ("ls", "List a whole subtree", "roost ls -R /config"),
    ("get", "Print the data of a znode", "roost get /config/db/url"),
    ("set", "Replace the data of a znode", "roost set /config/db/url postgres://db-2/shop"),
    (
        "set",
        "Replace it only if the znode is still at version 1",
        "roost set -v 1 /config/db/url postgres://db-3/shop",
    ),
    ("stat", "Show the version and timestamps of a znode", "roost stat /config/db/url"),
    ("getacl", "Show who can access a znode", "roost getacl /config/db/url"),
    (
        "setacl",
        "Let everyone read a znode and change its ACL, but not write to it",
        "roost setacl /config/db/url world:anyone:ra",
    ),
    ("rm", "Delete a znode", "roost rm /config/db/url"),
    ("rm", "Delete a whole subtree", "roost rm -r /config"),
    ("mode", "Show the mode", "roost mode"),
    ("mode", "Preview a switch to strict mode", "roost mode strict --dry-run"),
    (
        "mode",
        "Switch to strict mode",
        "roost mode strict --reason 'timeouts must remove instances'",
    ),
    ("prune", "List the empty services and namespaces", "roost prune --dry-run"),
    ("prune", "Remove them", "roost prune --reason 'old preview services'"),
    ("undo", "List recent deletions and overwritten values", "roost undo"),
    ("undo", "Give a znode its previous value back", "roost undo /config/db"),
    ("undo", "Restore a deleted subtree", "roost undo /config --reason 'deleted by mistake'"),
    (
        "session open",
        "Open a session with a one-minute timeout, and print its token",
        "roost session open --ttl 1m",
    ),
    (
        "session renew",
        "Send a heartbeat, with the token from `roost session open`",
        r#"roost session renew "$TOKEN""#,
    ),
    ("session ls", "List all sessions", "roost session ls"),
    (
        "session show",
        "Show a session, by its id from `roost session ls`",
        r#"roost session show "$SESSION""#,
    ),
    (
        "session close",
        "Close a session and delete its ephemeral znodes",
        r#"roost session close "$TOKEN""#,
    ),
    ("shell", "Open a shell on a remote cluster", "roost shell --endpoint http://roost-1:8081"),
    ("status", "Show the leader and the members", "roost status"),
    ("doctor", "Check the cluster for problems", "roost doctor"),
    ("top", "Find the client that overloads the cluster", "roost top"),
    (
        "prepare",
        "Generate the files for three nodes in ./cluster",
        "roost prepare roost-1 roost-2 roost-3",
    ),
    ("prepare", "Generate the files for a fourth node", "roost prepare --add roost-4"),
    (
        "prepare",
        "Generate one set of files for nodes that join automatically",
        "roost prepare --join 'roost.example.com,*.nodes.example.com'",
    ),
    (
        "init",
        "Create a cluster from three running nodes",
        "roost init --strict --member 1=roost-1:7081,roost-1:8081 --member 2=roost-2:7081,roost-2:8081 --member 3=roost-3:7081,roost-3:8081",
    ),
    (
        "init",
        "Create a cluster from three nodes with automatic membership",
        "roost init --strict --wait --nodes 3 --record cluster/record",
    ),
    ("recover", "Start a new cluster from the node on this machine", "roost recover"),
    ("serve", "Run a node", "roost serve --config /etc/roost/node.toml"),
    (
        "serve",
        "Validate a configuration before a restart",
        "roost serve --check --config /etc/roost/node.toml",
    ),
    (
        "join",
        "Add a running node as a voter",
        "roost join --node 4 --peer roost-4:7081 --http roost-4:8081",
    ),
    ("leave", "Remove node 3 permanently", "roost leave --node 3"),
    ("promote", "Promote node 4, which joined with --learner", "roost promote --node 4"),
    ("transfer", "Make node 2 the leader", "roost transfer --to 2"),
    (
        "address",
        "Update the addresses of a node that has moved",
        "roost address --node 2 --peer roost-5:7081 --http roost-5:8081",
    ),
    ("restart-check", "Check node 2 during a rolling restart", "roost restart-check --node 2"),
    ("backup", "Back up the cluster", "roost backup roost.backup"),
    (
        "backup",
        "Encrypt the backup, for the recipient from `roost backup key`",
        r#"roost backup --encrypt-to "$RECIPIENT" roost.backup.age"#,
    ),
    ("backup verify", "Verify a backup", "roost backup verify roost.backup"),
    (
        "backup key",
        "Create an encryption key, and print its recipient",
        "roost backup key backup.key",
    ),
    (
        "restore",
        "Restore one subtree into the running cluster",
        "roost restore roost.backup --path /config",
    ),
    ("restore", "Restore everything onto new, empty nodes", "roost restore roost.backup"),
    ("dump", "Print the tree of a stopped node", "roost dump --no-log /var/lib/roost"),
    (
        "mirror",
        "Copy a ZooKeeper tree to roost, and keep it up to date",
        "roost mirror --from zk-1:2181 --to roost-1:2181 --follow",
    ),
    (
        "mirror",
        "Check that both sides are equal",
        "roost mirror --from zk-1:2181 --to roost-1:2181 --verify",
    ),
    (
        "mirror",
        "Mirror service instances between Consul and roost",
        "roost mirror --consul http://consul-1:8500 --to roost-1:8500",
    ),
    (
        "mirror",
        "Mirror leased keys between etcd and roost",
        "roost mirror --etcd http://etcd-1:2379 --to roost-1:2379",
    ),
    (
        "mirror",
        "In a pod, copy the endpoints of the labeled Kubernetes Services",
        "roost mirror --kubernetes --to roost-1:8081",
    ),
    ("cert ca", "Create a certificate authority", "roost cert ca --dir certs"),
    (
        "cert node",
        "Issue a certificate for a node's host name and IP address",
        "roost cert node --dir certs roost-1 10.0.0.1",
    ),
    (
        "cert client",
        "Issue a client certificate that is valid for 90 days",
        "roost cert client --dir certs --days 90 ann",
    ),
    (
        "access user",
        "Create a user, and print the generated password",
        "roost access user ann --group web",
    ),
    (
        "access user",
        "Rotate the password, and accept the old one for a week",
        "roost access user ann --new-password --keep-old 7d",
    ),
    (
        "access token",
        "Create a token that is valid for 30 days",
        "roost access token ann --ttl 30d",
    ),
    (
        "access grant",
        "Let a group register instances of web",
        "roost access grant register service:web --to group:web --name web-register",
    ),
    (
        "access test",
        "Check whether a user can register instances of web",
        "roost access test user:ann register /services/web/providers/web-1",
    ),
    (
        "access block",
        "Stop a client that floods the cluster",
        "roost access block 10.0.0.7 --ttl 10m --reason 'retry loop in checkout'",
    ),
    (
        "access block",
        "See what blocking a user would affect",
        "roost access block user:ann --dry-run",
    ),
    ("access blocks", "List the blocked clients", "roost access blocks"),
    ("access unblock", "Let a client back in", "roost access unblock 10.0.0.7 --reason fixed"),
    ("access show", "List users, tokens and grants", "roost access show"),
    ("access clients", "Find the clients that still need credentials", "roost access clients"),
    (
        "access require",
        "Require authentication",
        "roost access require --reason 'all clients have credentials'",
    ),
    ("access open", "Stop requiring authentication", "roost access open --reason 'rolling back'"),
    ("access revoke", "Revoke a grant", "roost access revoke web-register"),
    (
        "access revoke-token",
        "Revoke a token, by its id from `roost access show`",
        r#"roost access revoke-token "$TOKEN_ID" --reason leaked"#,
    ),
    (
        "access remove-user",
        "Remove a user",
        "roost access remove-user ann --reason 'left the team'",
    ),
    ("whoami", "Show your permissions on a service", "roost whoami /services/web"),
    (
        "audit",
        "Show the last 20 operator actions and denied requests",
        "roost audit --people --limit 20",
    ),
    ("audit", "Show the entries that mention a path", "roost audit /services/web"),
    (
        "policy set",
        "Keep at least two instances of web when many stop sending heartbeats",
        r#"roost policy set removal web '{"pattern":"service:web","min_keep":2}' --reason 'small pool'"#,
    ),
    (
        "policy set",
        "Set a policy from a file for two hours",
        "roost policy set removal pause @policy.json --ttl 2h --reason 'data center move'",
    ),
    ("policy ls", "List the removal policies", "roost policy ls removal"),
    ("policy get", "Print a built-in policy", "roost policy get removal default-services"),
    (
        "policy test",
        "Preview a policy",
        "roost policy test removal @policy.json --ttl 2h --reason preview",
    ),
    ("policy rm", "Remove a policy", "roost policy rm removal web --reason 'pool has grown'"),
    ("protection ls", "List the sessions whose expiry is being held back", "roost protection ls"),
    (
        "protection confirm",
        "Expire the held sessions of web now",
        "roost protection confirm --service /services/web/providers --reason 'hosts are gone'",
    ),
    (
        "xds bootstrap",
        "Print the file that GRPC_XDS_BOOTSTRAP should point to",
        "roost xds bootstrap roost.internal:18000",
    ),
    (
        "bench write",
        "Measure writes with 64 clients",
        "roost bench write --clients 64 --duration 30s",
    ),
    ("bench read", "Measure stale reads", "roost bench read --consistency stale"),
    (
        "bench mixed",
        "Measure a mix of 80% reads and 20% writes",
        "roost bench mixed --read-percent 80",
    ),
    ("bench storm", "Register 5,000 sessions simultaneously", "roost bench storm --sessions 5000"),
    (
        "bench reconnect",
        "Measure a reconnect storm of 1,000 clients",
        "roost bench reconnect --clients 1000",
    ),
    (
        "bench deploy",
        "Replace 600 providers, a quarter at a time, while 400 consumers watch",
        "roost bench deploy --providers 600 --consumers 400 --batch-percent 25 --drain",
    ),
    (
        "bench fanout",
        "Measure how long a change takes to reach 500 watchers",
        "roost bench fanout --watchers 500",
    ),
    (
        "bench pauses",
        "Measure snapshot pauses with 200,000 znodes",
        "roost bench pauses --znodes 200000",
    ),
    (
        "completions",
        "Print the script for bash, to source from ~/.bashrc",
        "roost completions bash",
    ),
];

/// Adds the examples to the help of every subcommand in `tree`.
pub(super) fn attach(tree: Command) -> Command {
    tree.mut_subcommands(|command| attach_under("", command))
}

/// Adds the examples to `command` and its subcommands. `prefix` is the parent's path followed by a
/// space, or empty at the top level.
fn attach_under(prefix: &str, command: Command) -> Command {
    let path = format!("{prefix}{}", command.get_name());
    let prefix = format!("{path} ");
    let command = command.mut_subcommands(|subcommand| attach_under(&prefix, subcommand));

    // A group, such as `service`, shows the examples of its subcommands.
    let examples: Vec<String> = EXAMPLES
        .iter()
        .filter(|(owner, ..)| *owner == path || owner.starts_with(&prefix))
        .map(|(_, description, line)| format!("  # {description}\n  {line}"))
        .collect();
    if examples.is_empty() {
        return command;
    }
    command.after_help(format!("Examples:\n{}", examples.join("\n\n")))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Command;

    use super::EXAMPLES;
    use crate::cli::args::Args;
    use crate::cli::guess;

    #[test]
    fn every_visible_command_shows_an_example() {
        fn check(parent: &Command, prefix: &str) {
            for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
                let name = format!("{prefix} {}", command.get_name());
                let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains(&format!("\n  {name}")), "{name} has no example");
                check(command, &name);
            }
        }

        check(&Args::command_tree(), "roost");
    }

    #[test]
    fn every_example_parses_as_its_command() {
        let tree = Args::command_tree();
        for (path, _, line) in EXAMPLES {
            let words = shlex::split(line).unwrap();
            let words: Vec<OsString> = words.into_iter().map(OsString::from).collect();
            assert_eq!(guess::suggest(&tree, &words[1..]), None, "{line}");

            let matches = tree.clone().try_get_matches_from(words);
            let matches = matches.unwrap_or_else(|err| panic!("{line}: {err}"));

            let mut names = Vec::new();
            let mut current = &matches;
            while let Some((name, inner)) = current.subcommand() {
                names.push(name);
                current = inner;
            }
            assert_eq!(names.join(" "), *path, "{line}");
        }
    }
}
