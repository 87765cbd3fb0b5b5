//! Turns bare server errors into messages that name the object and suggest a fix.

use roost_client::client::{Client, Error, Refusal};
use roost_client::sdk::ServiceProvider;
use roost_core::checkup::{format_command, format_option, shell_word};
use roost_core::policy::Pattern;
use roost_core::types::{display_path, is_key_label};

use super::output::CliError;

/// Explains the failure of a command on the znode at `path`.
pub(super) fn znode(error: Error, path: &str) -> CliError {
    let parent = path.rsplit_once('/').map_or("/", |(parent, _)| parent);
    let parent = if parent.is_empty() { "/" } else { parent };
    let (path, parent) = (&display_path(path), display_path(parent));

    // A full cluster responds with the same code as a quota.
    let is_full = matches!(&error, Error::Refused(refusal) if refusal.message.starts_with("the cluster is full"));

    explain(error, path, &|code| {
        Some(match code {
            // `roost ls` would print the escaped names of the znodes.
            "no_node" if is_key_label(path) => {
                format!("{path} does not exist: run `roost kv ls` to see what does")
            }
            "no_node" => format!("{path} does not exist: run `roost ls {parent}` to see what does"),
            "node_exists" => format!("{path} already exists: use `roost set` to change its data"),
            "not_empty" => format!("{path} has children: use `roost rm -r` to delete them too"),
            "bad_version" => {
                format!(
                    "{path} has a different version: run `roost stat {path}` to see the current one"
                )
            }
            "no_auth" => format!(
                "permission denied by the access control list of {path} or its parent: \
                     authenticate with ROOST_AUTH=NAME:PASSWORD or --auth-file"
            ),
            "no_children_for_ephemerals" => {
                format!(
                    "{parent} is ephemeral and cannot have children: choose another parent for {path}"
                )
            }
            "quota_exceeded" if !is_full => {
                format!("{path} exceeds a quota: see /zookeeper/quota, or delete other znodes")
            }
            _ => return None,
        })
    })
}

/// The znodes that every cluster needs.
const BUILT_IN: [&str; 4] = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];

/// Fails if `path` is a built-in znode, which cannot be deleted.
pub(super) fn check_deletable(path: &str) -> Result<(), CliError> {
    if !BUILT_IN.contains(&path) {
        return Ok(());
    }

    let message = format!("{path} is a system znode and cannot be deleted");
    let code = "bad_arguments".to_owned();
    Err(CliError::Client(Error::Refused(Refusal { code, message, ..Refusal::default() })))
}

/// Explains a recursive delete that failed because another client created a child concurrently.
pub(super) fn concurrent_create(error: Error, path: &str) -> CliError {
    explain(error, path, &|_| {
        Some(format!(
            "another client created a child of {path} during the deletion: run the command again"
        ))
    })
}

/// Explains the failure of a command on an `object` that may not exist. `hint` tells the user how
/// to find the right one.
pub(super) fn not_found(error: Error, object: &str, hint: &str) -> CliError {
    explain(error, object, &|code| {
        (code == "no_node").then(|| format!("{object} does not exist: {hint}"))
    })
}

/// Explains the failure of a command on `session`, which is a session token or id.
pub(super) fn session(error: Error, session: &str) -> CliError {
    // Print only the id. The rest of a token is secret.
    let id = session.split('.').next().unwrap_or(session);
    explain(error, id, &|code| {
        Some(match code {
            "auth_failed" => {
                format!(
                    "invalid token for session {id}: use the token that `roost session open` printed"
                )
            }
            "session_expired" => {
                format!(
                    "session {id} does not exist or has expired: list the sessions with `roost \
                     session ls`"
                )
            }
            _ => return None,
        })
    })
}

/// Explains a registration that failed because another session owns the instance.
pub(super) fn already_registered(
    error: Error,
    provider: &ServiceProvider,
    namespace: &str,
) -> CliError {
    let id = provider.id();
    let service = &provider.name;
    let options = format!(" --force{}", namespace_option(namespace));
    let operands = [shell_word(service), shell_word(&id)];
    let command = format_command("service deregister", &operands, &options);
    explain(error, &id, &|_| {
        Some(format!(
            "another session has registered {id} as an instance of {service}: remove it with \
                 `{command}`"
        ))
    })
}

/// Returns the command that lists the instances of `service`.
pub(super) fn service_get_command(service: &str, namespace: &str) -> String {
    format_command("service get", &[shell_word(service)], &namespace_option(namespace))
}

fn namespace_option(namespace: &str) -> String {
    match namespace {
        "" => String::new(),
        namespace => format_option("namespace", &shell_word(namespace)),
    }
}

/// Replaces an error's message with the one that `message_for` returns for its code. If there is
/// none, makes sure that the message names `object`.
fn explain(error: Error, object: &str, message_for: &dyn Fn(&str) -> Option<String>) -> CliError {
    let Error::Refused(refusal) = error else { return CliError::Client(error) };
    let name = object.rsplit(' ').next().unwrap_or(object);

    // Keep the server's message for a missing permission, a policy or a block, because it already
    // says what to do.
    let is_acl_error = refusal.message.contains("access control list");
    let is_specific = refusal.code == "no_auth"
        && (!is_acl_error || refusal.message.contains(name))
        || refusal.message.contains("policy");

    let message = match message_for(&refusal.code).filter(|_| !is_specific) {
        Some(message) => message,
        None if is_specific || refusal.message.contains(name) => refusal.message.clone(),
        None => format!("{object}: {}", refusal.message),
    };
    CliError::Client(Error::Refused(Refusal { message, ..refusal }))
}

/// Warns that a command matched no instance. This is not an error, so that scripts can safely
/// repeat the command.
pub(super) fn warn_no_match(services: &[String], namespace: &str) {
    let command = match services {
        [service] => service_get_command(service, namespace),
        _ => "roost services".to_owned(),
    };
    eprintln!("roost: warning: no instance matches: run `{command}` to see what is registered");
}

/// Warns if the user's grants can hide instances from a command that searches `services`, or all
/// services if there are none. The cluster does not reveal whether such instances exist.
pub(super) async fn warn_if_incomplete(client: &Client, services: &[String]) {
    // The command itself has succeeded, so a failure here must not change its exit status.
    let Ok(me) = client.who_am_i(None).await else { return };
    if !me.logins_required {
        return;
    }

    let searched: Vec<Pattern> = match services {
        [] => vec!["service/*:*".parse().expect("the pattern is valid")],
        _ => services
            .iter()
            .filter_map(|name| Pattern::for_service(client.namespace(), name))
            .collect(),
    };
    let granted: Vec<Pattern> =
        me.patterns.iter().filter_map(|it| it.pattern.parse().ok()).collect();

    for pattern in searched {
        if !granted.iter().any(|granted| granted.includes_services(&pattern)) {
            eprintln!(
                "roost: warning: the result may be incomplete, because it leaves out instances \
                 that you may not read: a grant on '{pattern}' covers all of them"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, Refusal, check_deletable, not_found, service_get_command, session, znode};
    use crate::cli::args::Args;

    fn refused(code: &str, message: &str) -> Error {
        let code = code.to_owned();
        let message = message.to_owned();
        Error::Refused(Refusal { code, message, ..Refusal::default() })
    }

    #[test]
    fn suggested_commands_work_for_any_name() {
        assert_eq!(service_get_command("web", "red"), "roost service get web --namespace red");
        assert_eq!(service_get_command("a;b", ""), "roost service get 'a;b'");
        assert_eq!(service_get_command("-a b", ""), "roost service get -- '-a b'");

        let command = service_get_command("-web", "-red");
        assert_eq!(command, "roost service get --namespace=-red -- -web");
        assert!(Args::from_words(command.split(' ')).is_ok());
    }

    #[test]
    fn a_missing_key_points_to_the_list_of_keys() {
        let text = znode(refused("no_node", "no such znode"), "/consul/kv/app/=port").to_string();
        assert!(text.contains("consul:app/port does not exist: run `roost kv ls`"), "{text}");
    }

    #[test]
    fn errors_name_the_object_and_a_fix_unless_already_specific() {
        for (code, message, expected) in [
            ("no_node", "no such znode", "/a/b does not exist: run `roost ls /a`"),
            ("not_empty", "the znode has children", "/a/b has children: use `roost rm -r`"),
            ("bad_arguments", "bad arguments", "/a/b: bad arguments"),
            ("no_auth", "the policy admission/x forbids it: why", "the policy admission/x forbids"),
            ("no_auth", "the block /x of /a/b ends by itself", "no_auth: the block /x of /a/b"),
            ("no_auth", "not permitted by the access control list", "list of /a/b or its parent"),
            ("no_auth", "this permits only to read", "no_auth: this permits only to read"),
            ("invalid_acl", "a rule of /a/b is wrong", "invalid_acl: a rule of /a/b is wrong"),
        ] {
            let failure = znode(refused(code, message), "/a/b");
            assert!(failure.to_string().contains(expected), "{failure}");
            assert_eq!(failure.exit_code() == 4, code == "no_node");
        }

        let text = check_deletable("/zookeeper").unwrap_err().to_string();
        assert_eq!(text, "bad_arguments: /zookeeper is a system znode and cannot be deleted");
        assert!(check_deletable("/a").is_ok());

        let text =
            session(refused("auth_failed", "Roost-Session is wrong"), "0x1.secret").to_string();
        assert!(
            text.contains("invalid token for session 0x1:") && !text.contains("secret"),
            "{text}"
        );

        let text =
            not_found(refused("no_node", "no such znode"), "the service web", "look").to_string();
        assert_eq!(text, "no_node: the service web does not exist: look");
    }
}
