//! `roost shell`: an interactive prompt for the CLI's commands, with history and completion.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Editor, Helper};
use tokio::runtime::Handle;

use roost_client::client::{Client, ReadOptions};
use roost_net::text::{NO_BREAK_SPACE, NO_BREAK_SPACE_HINT};

use super::args::{GlobalArgs, Verb};
use super::output::{CliError, local};
use super::signal::interrupted;
use super::{Context, execute_verb, reason};

/// The longest that completion may block the prompt.
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(500);
const CANDIDATES_MAX: usize = 200;

/// One line of shell input.
#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true, disable_version_flag = true)]
struct Line {
    /// Print results as JSON.
    #[arg(long, global = true)]
    json: bool,
    #[arg(skip)]
    reason: Option<String>,
    #[command(subcommand)]
    verb: LineVerb,
}

#[derive(Debug, Subcommand)]
enum LineVerb {
    #[command(flatten)]
    Verb(Box<Verb>),
    /// Exit the shell and close its session.
    #[command(visible_alias = "exit")]
    Quit,
}

/// Splits and parses a line. Returns `None` if it is empty. The error is ready to print, and may be
/// a help text.
fn parse(line: &str) -> Result<Option<Line>, String> {
    // The first line of a script may start with a byte order mark.
    let line = line.trim_start_matches('\u{feff}');
    let words = shlex::split(line).ok_or_else(|| "unterminated quote\n".to_owned())?;
    if words.is_empty() {
        return Ok(None);
    }

    let words: Vec<OsString> = words.into_iter().map(OsString::from).collect();
    let parsed = reason::parse(Line::command(), &words)
        .and_then(|(matches, reason)| Ok(Line { reason, ..Line::from_arg_matches(&matches)? }));

    parsed.map(Some).map_err(|err| {
        // The error quotes the word that it rejects.
        let message = err.render().to_string();
        if message.contains(NO_BREAK_SPACE) {
            format!("roost: {NO_BREAK_SPACE_HINT}\n{message}")
        } else {
            message
        }
    })
}

/// Reads and runs commands until `quit` or the end of input. A failed command does not exit the
/// shell.
pub(super) async fn execute(global: &GlobalArgs) -> Result<(), CliError> {
    let mut context = Context::new(global)?;
    context.is_shell = true;
    let mut editor = open_editor(&context.client)?;

    loop {
        let prompt = format!("roost {}> ", context.client.address().trim_start_matches("http://"));

        // `readline` blocks, so move the editor to another thread and back.
        let reading = tokio::task::spawn_blocking(move || {
            let line = editor.readline(&prompt);
            (editor, line)
        });
        let (returned, line) =
            reading.await.map_err(|err| local(format!("the line editor failed: {err}")))?;
        editor = returned;

        let line = match line {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(err) => return Err(local(format!("cannot read a line: {err}"))),
        };

        // History is best effort, so errors are ignored.
        let _ = editor.add_history_entry(&line);
        match parse(&line) {
            Ok(None) => {}
            Ok(Some(Line { verb: LineVerb::Quit, .. })) => break,
            Ok(Some(Line { verb: LineVerb::Verb(verb), json, reason })) => {
                let verb = *verb;
                context.output.json = json || global.json;
                context.client = context.client.with_reason(reason.as_deref());
                run_verb(verb, &mut context).await?;
            }
            Err(text) => eprint!("{text}"),
        }
    }

    if let Some(file) = history_file() {
        if let Some(dir) = file.parent() {
            let _ = std::fs::create_dir_all(dir);
        }
        let _ = editor.save_history(&file);
    }
    context.close_session().await
}

/// Runs a verb until it finishes or is interrupted, and prints its error, if any. Only fails if
/// stdout is closed.
async fn run_verb(verb: Verb, context: &mut Context) -> Result<(), CliError> {
    let as_json = context.output.json;
    let result = tokio::select! {
        result = execute_verb(verb, context) => result,
        () = interrupted() => Ok(()),
    };

    match result {
        Err(CliError::Pipe) => Err(CliError::Pipe),
        Err(err) => {
            super::fence::explain(err).report(as_json);
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

fn open_editor(client: &Client) -> Result<Editor<Completion, DefaultHistory>, CliError> {
    // Like bash: tab completes the common prefix, and a second tab lists the candidates.
    let config = Config::builder().completion_type(CompletionType::List).build();
    let mut editor = Editor::with_config(config)
        .map_err(|err| local(format!("cannot open the terminal: {err}")))?;
    editor.set_helper(Some(Completion {
        client: client.with_timeout(COMPLETION_TIMEOUT).impatient(),
        runtime: Handle::current(),
    }));

    if let Some(file) = history_file() {
        // The file does not exist on the first run.
        let _ = editor.load_history(&file);
    }
    Ok(editor)
}

/// Returns the path of the history file in the user's state directory, or `None` if there is no
/// home directory.
fn history_file() -> Option<PathBuf> {
    let absolute =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
    Some(state.join("roost/history"))
}

/// Completes verbs from the command tree, and paths from the cluster.
struct Completion {
    client: Client,
    runtime: Handle,
}

// rustyline requires all of these traits, although only completion is used.
impl Helper for Completion {}
impl Highlighter for Completion {}
impl Validator for Completion {}
impl Hinter for Completion {
    type Hint = String;
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, word) = last_word(&line[..pos]);
        let replacements = match path_parent(word) {
            Some(parent) => {
                let request = self.client.children(parent, false, false, ReadOptions::Stale);
                let children = self.runtime.block_on(request);
                let names = children.into_iter().flat_map(|children| children.children);
                complete_path(word, names.map(|child| child.name))
            }
            None => complete_verb(&line[..start], word),
        };

        let pair = |replacement: String| Pair { display: replacement.clone(), replacement };
        Ok((start, replacements.into_iter().map(pair).collect()))
    }
}

/// Returns the offset and text of the word before the cursor.
fn last_word(line: &str) -> (usize, &str) {
    let word = line.rsplit(char::is_whitespace).next().unwrap_or(line);
    (line.len() - word.len(), word)
}

/// Returns the parent of the partial path `word`, or `None` if `word` is not a path.
fn path_parent(word: &str) -> Option<&str> {
    match word.rfind('/')? {
        _ if !word.starts_with('/') => None,
        0 => Some("/"),
        index => Some(&word[..index]),
    }
}

/// Returns the completions of the partial path `word`, given the `names` of its parent's children.
fn complete_path(word: &str, names: impl Iterator<Item = String>) -> Vec<String> {
    let (base, prefix) = word.split_at(word.rfind('/').map_or(0, |index| index + 1));
    names
        .filter(|name| name.starts_with(prefix))
        .take(CANDIDATES_MAX)
        .map(|name| format!("{base}{name}"))
        .collect()
}

/// Returns the subcommands that complete `word` after the words in `before`.
fn complete_verb(before: &str, word: &str) -> Vec<String> {
    let mut command = Line::command();
    for word in before.split_whitespace() {
        match command.find_subcommand(word) {
            Some(found) => command = found.clone(),
            None => return Vec::new(),
        }
    }

    let names = command.get_subcommands().map(|command| command.get_name().to_owned());
    names.filter(|name| name.starts_with(word)).collect()
}

#[cfg(test)]
mod tests {
    use super::{Line, LineVerb, complete_path, complete_verb, last_word, parse, path_parent};
    use crate::cli::args::Verb;

    #[test]
    fn lines_use_shell_quoting_and_the_cli_grammar() {
        let line = parse(r#"create -e /a '{"x": 1}' --json"#).unwrap().unwrap();
        assert!(line.json);
        let LineVerb::Verb(verb) = line.verb else { panic!("not a command") };
        let Verb::Create(create) = *verb else { panic!("not a create") };
        assert!(create.ephemeral);
        assert_eq!(create.data, r#"{"x": 1}"#);

        assert!(matches!(parse("exit"), Ok(Some(Line { verb: LineVerb::Quit, .. }))));
        assert!(matches!(parse("  "), Ok(None)));
        assert!(parse("get '").unwrap_err().contains("quote"));
        assert!(parse("fly /").unwrap_err().contains("fly"));
        assert!(parse("help").unwrap_err().contains("watch"));
    }

    #[test]
    fn the_last_word_may_follow_multi_byte_whitespace() {
        assert_eq!(last_word("ls\u{a0}/a"), (4, "/a"));
        assert_eq!(last_word("ls\u{3000}"), (5, ""));
        assert_eq!(last_word("ls"), (0, "ls"));
    }

    #[test]
    fn completes_verbs_by_position_and_paths_anywhere() {
        let verbs = ["set", "setacl", "session", "services", "service", "search"];
        assert_eq!(complete_verb("", "se"), verbs);
        assert_eq!(complete_verb("session ", "c"), ["close"]);
        assert!(complete_verb("ls ", "x").is_empty());

        assert_eq!(last_word("ls /a/b"), (3, "/a/b"));
        assert_eq!(path_parent("/a/b"), Some("/a"));
        assert_eq!(path_parent("/a"), Some("/"));
        assert_eq!(path_parent("a/b"), None);

        let names = ["web", "weather", "db"].map(str::to_owned);
        assert_eq!(complete_path("/s/we", names.into_iter()), ["/s/web", "/s/weather"]);
    }

    #[test]
    fn a_byte_order_mark_is_ignored_and_a_no_break_space_is_named() {
        assert!(matches!(parse("\u{feff}ls /"), Ok(Some(_))));
        assert!(matches!(parse("\u{feff}# a comment"), Ok(None)));

        assert!(parse("ls\u{a0}/").unwrap_err().contains("no-break space"));
        assert!(!parse("fly /").unwrap_err().contains("no-break space"));
    }
}
