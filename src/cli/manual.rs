//! The manual, shell completions and man pages. The command reference is generated from
//! [`Args`](super::Args) and exists nowhere else.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap_complete::Shell;
use clap_mangen::{Man, roff};
use tempfile::NamedTempFile;

use roost_protocols::http;
use roost_protocols::manual::{Manual, SearchResult, Sources};

use super::output::{CliError, Output, local};

/// The man section for user commands.
const SECTION: &str = "1";
/// The number of sections that a search lists.
const RESULTS_MAX: usize = 8;
/// The length of the excerpt under each search result, in characters.
const EXCERPT_CHARS: usize = 100;

#[derive(Debug, clap::Args)]
pub struct ManualArgs {
    /// A page to print, by its name, such as `backup`, or by its title. PAGE#SECTION prints one
    /// section. Any other words are searched for in the whole manual. If omitted, lists all pages.
    #[arg(value_name = "WORDS")]
    pub page: Vec<String>,
    /// Export the manual to this directory as a searchable website. Created if missing.
    #[arg(long, value_name = "DIR", conflicts_with = "page")]
    pub site: Option<PathBuf>,
}

pub(super) fn completions(shell: Shell) -> Result<(), CliError> {
    let mut script = Vec::new();
    let mut command = super::Args::command_tree();
    clap_complete::generate(shell, &mut command, "roost", &mut script);
    Output { json: false }.write(&script)
}

pub(super) fn man(dir: &Path) -> Result<(), CliError> {
    let written = man_pages().and_then(|pages| write_files(dir, pages.into_iter()));
    written.map_err(|err| local(format!("cannot write the man pages to {}: {err}", dir.display())))
}

/// Builds the manual, including its generated reference pages.
pub(super) fn all() -> Manual {
    let sources = Sources { commands, requests: http::document, errors: http::error_codes };
    Manual::new(sources)
}

pub(super) fn manual(args: &ManualArgs) -> Result<(), CliError> {
    let manual = all();
    let text = match (&args.site, args.page.as_slice()) {
        (Some(dir), _) => {
            let files = manual.site().iter().map(|(name, file)| (name.clone(), file.clone()));
            write_files(dir, files).map_err(|err| {
                local(format!("cannot write the manual to {}: {err}", dir.display()))
            })?;
            format!("{}\n", dir.join("index.html").display())
        }
        (None, []) => list_pages(&manual.pages().collect::<Vec<_>>()),
        (None, words) => look_up(&manual, &words.join(" "))?,
    };
    Output { json: false }.write(text.as_bytes())
}

/// Returns the page or the section that `query` selects, or else the results of a search for it.
fn look_up(manual: &Manual, query: &str) -> Result<String, CliError> {
    if let Some(text) = manual.section(query).or_else(|| find_page(manual, query)) {
        return Ok(text);
    }

    let results = manual.search(query, RESULTS_MAX);
    if results.is_empty() {
        return Err(local(format!(
            "the manual has nothing about {query}: list the pages with `roost manual`"
        )));
    }
    Ok(results.iter().map(format_result).collect::<Vec<_>>().join("\n"))
}

/// Formats a search result, with the command that prints its section.
fn format_result(SearchResult { name, title, heading, text, .. }: &SearchResult) -> String {
    let place = if title == heading { heading.clone() } else { format!("{title}: {heading}") };

    let mut excerpt = String::new();
    for word in text.split_whitespace() {
        if excerpt.chars().count() + word.chars().count() >= EXCERPT_CHARS {
            excerpt += " …";
            break;
        }
        excerpt += " ";
        excerpt += word;
    }
    format!("{place}\n {excerpt}\n  roost manual {name}\n")
}

/// Returns the Markdown of the page that `query` selects. A page's name takes precedence over a
/// whole title, and a whole title over words that occur in only one title.
fn find_page(manual: &Manual, query: &str) -> Option<String> {
    if let Some(text) = manual.markdown(query) {
        return Some(text);
    }

    let wanted = lowercase_words(query);
    let mut names = Vec::new();
    for (name, title) in manual.pages() {
        let title = lowercase_words(title);
        if title == wanted {
            names = vec![name];
            break;
        }
        if !wanted.is_empty() && wanted.iter().all(|word| title.contains(word)) {
            names.push(name);
        }
    }

    match (names.as_slice(), wanted.split_last()) {
        ([name], _) => manual.markdown(name),
        // A guide can include its reference, which was a page of its own until 0.13.0.
        ([], Some((last, subject))) if last == "reference" => find_page(manual, &subject.join(" ")),
        _ => None,
    }
}

/// Splits `text` into lowercase words, without punctuation.
fn lowercase_words(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_alphanumeric());
    words.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

/// Formats the names and titles of `pages` as two columns.
fn list_pages(pages: &[(&str, &str)]) -> String {
    let width = pages.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    pages.iter().map(|(name, title)| format!("{name:<width$} {title}\n")).collect()
}

/// Renders the command reference as Markdown.
fn commands() -> String {
    let mut root = super::Args::command_tree().disable_help_subcommand(true);
    root.build();

    // Turn the exit codes of the help into a Markdown list.
    let mut text =
        format!("{}\n\n", root.get_after_help().map(ToString::to_string).unwrap_or_default());
    text = text.replace("\n  ", "\n- ").replace("codes:\n", "codes:\n\n").replace("\n`", "\n\n`");

    text += "## Options of all commands\n\n";
    text += &arguments_table(root.get_arguments().filter(|arg| arg.is_global_set()));
    describe(&root, &mut text);
    text
}

/// Appends a section for each visible subcommand of `command`, recursively.
fn describe(command: &clap::Command, text: &mut String) {
    for command in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        let name = command.get_bin_name().unwrap_or(command.get_name());
        let about = command.get_long_about().or(command.get_about());
        let about = about.map(ToString::to_string).unwrap_or_default();
        *text += &format!("\n## {name}\n\n{about}\n\n");
        *text += &arguments_table(command.get_arguments().filter(|arg| !arg.is_global_set()));
        *text += &examples_block(command);
        describe(command, text);
    }
}

/// Renders the examples of `command` as an indented code block. Skips a command that only groups
/// others, because its examples appear in their sections.
fn examples_block(command: &clap::Command) -> String {
    let help = command.get_after_help().filter(|_| !command.is_subcommand_required_set());
    match help {
        Some(help) => {
            let help = help.to_string().replace("\n  ", "\n    ");
            format!("\n{}\n", help.replacen('\n', "\n\n", 1))
        }
        None => String::new(),
    }
}

/// Renders `args` as a Markdown table, or as nothing if none is visible.
fn arguments_table<'a>(args: impl Iterator<Item = &'a clap::Arg>) -> String {
    let shown = args.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help");
    let rows = shown.map(|arg| {
        let help = arg.get_long_help().or(arg.get_help());
        let help = help.map(ToString::to_string).unwrap_or_default().replace('\n', " ");

        let defaults = arg.get_default_values().iter().filter_map(|value| value.to_str());
        let default = match defaults.collect::<Vec<_>>().join(",") {
            default if default.is_empty() || !arg.get_action().takes_values() => String::new(),
            default => format!(" Default: `{default}`."),
        };

        let variable = arg.get_env().and_then(|name| name.to_str());
        let variable = variable.map(|name| format!(" Environment: `{name}`."));
        let variable = variable.unwrap_or_default();

        let shown = arg.to_string().replace('|', "\\|");
        let help = help.replace('|', "\\|");
        format!("| `{shown}` | {}.{default}{variable} |\n", help.trim_end_matches('.'))
    });

    match rows.collect::<String>() {
        rows if rows.is_empty() => rows,
        rows => format!("| argument | meaning |\n|---|---|\n{rows}"),
    }
}

/// Writes `files` to `dir`, replacing existing ones. All are staged as temporary files first, so a
/// full disk leaves the directory unchanged.
fn write_files(dir: &Path, files: impl Iterator<Item = (String, Vec<u8>)>) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut written = Vec::new();
    for (name, page) in files {
        let mut file = NamedTempFile::new_in(dir)?;
        file.write_all(&page)?;
        file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        written.push((name, file));
    }

    for (name, file) in written {
        file.persist(dir.join(name))?;
    }
    Ok(())
}

/// Returns the file name and content of each man page: one for `roost`, and one for each visible
/// subcommand.
fn man_pages() -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut root = super::Args::command_tree().disable_help_subcommand(true);
    root.build();

    let mut pending = vec![root];
    let mut pages = Vec::new();
    while let Some(command) = pending.pop() {
        pages.push(man_page(&command)?);
        pending.extend(
            command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).cloned(),
        );
    }
    Ok(pages)
}

fn man_page(command: &clap::Command) -> io::Result<(String, Vec<u8>)> {
    let man = Man::new(command.clone()).section(SECTION);
    let name = man.get_filename();
    let title = name.trim_end_matches(".1").to_uppercase();

    // Write the title line by hand. Its third field is a date, which is unknown here, and `Man`
    // would drop the empty field.
    let mut page =
        format!(".TH {title} {SECTION} \"\" \"roost {}\" roost\n", env!("CARGO_PKG_VERSION"))
            .into_bytes();

    // Align the text to the left, because groff cannot justify a line with one long word.
    page.extend_from_slice(b".ad l\n");

    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.get_subcommands().any(|subcommand| !subcommand.is_hide_set()) {
        man.render_subcommands_section(&mut page)?;
    }
    if let Some(help) = command.get_after_help() {
        preformatted_section(&help.to_string()).to_writer(&mut page)?;
    }
    Ok((name, page))
}

/// Renders `text` as a preformatted section, with its first line as the heading.
fn preformatted_section(text: &str) -> roff::Roff {
    let (heading, lines) = text.split_once('\n').unwrap_or((text, ""));
    let mut section = roff::Roff::new();
    section.control("SH", [heading.trim_end_matches(':').to_uppercase().as_str()]);
    section.control("nf", []);
    for line in lines.lines() {
        section.text([roff::roman(line)]);
    }
    section.control("fi", []);
    section
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn page<'a>(site: &'a BTreeMap<String, Vec<u8>>, name: &str) -> &'a str {
        std::str::from_utf8(&site[name]).unwrap()
    }

    /// Returns the text between each occurrence of `prefix` and the next quotation mark.
    fn values<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        text.split(prefix).skip(1).filter_map(|rest| rest.split('"').next())
    }

    /// Returns the site's links that point to a missing page or heading.
    fn broken_links(manual: &Manual) -> BTreeSet<String> {
        let site = manual.site();
        let mut broken = BTreeSet::new();
        for name in site.keys().filter(|name| name.ends_with(".html")) {
            for target in
                values(page(site, name), "href=\"").chain(values(page(site, name), "src=\""))
            {
                if target.starts_with("https://") || target.starts_with("http://") {
                    continue;
                }

                let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
                let file = if file.is_empty() { name } else { file.split('?').next().unwrap() };
                let has_anchor =
                    |id: &str| id.is_empty() || page(site, file).contains(&format!("id=\"{id}\""));
                if !site.contains_key(file) || !has_anchor(anchor) {
                    broken.insert(format!("{name}: {target}"));
                }
            }
        }
        broken
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn every_link_of_the_site_leads_to_a_page_and_a_heading() {
        let broken = broken_links(&all());
        assert!(broken.is_empty(), "{broken:#?}");
    }

    #[test]
    fn each_command_that_help_shows_has_a_page_and_its_options_are_there() {
        let dir = tempfile::tempdir().unwrap();
        let pages = dir.path().join("share/man1");
        man(&pages).unwrap();

        let written = names(&pages);
        for name in ["roost.1", "roost-serve.1", "roost-service.1", "roost-service-get.1"] {
            assert!(written.iter().any(|file| file == name), "{name} is not in {written:?}");
        }
        assert!(!written.iter().any(|name| name == "roost-man.1"), "{written:?}");

        let read = |name: &str| fs::read_to_string(pages.join(name)).unwrap();
        assert!(read("roost-serve.1").contains("\\-\\-config"));
        assert!(read("roost-serve.1").contains("\n.SH EXAMPLES\n.nf\n"));
        assert!(read("roost.1").contains("\n.SH \"EXIT CODES\"\n.nf\n  0  success\n"));

        // A second run replaces the pages.
        man(&pages).unwrap();
        assert_eq!(names(&pages), written);
    }

    #[test]
    fn the_manual_describes_each_command_with_its_options() {
        let text = all().markdown("commands").unwrap();
        for known in [
            "- 0  success",
            "| `--stale` | Allow stale reads from a single node",
            "## roost service get\n\n",
            "\nExamples:\n\n    # List the instances of web\n    roost service get web\n",
            "| `--config <FILE>` | Path to the node's configuration file",
            "| `--nodes <NODES>` | Number of nodes. Default: `3`. |",
        ] {
            assert!(text.contains(known), "{known} is not in\n{text:.9000}");
        }
        assert!(!text.contains("roost man\n"), "hidden commands are for packages");
    }

    #[test]
    fn every_page_is_found_by_its_title() {
        let manual = all();
        for (name, title) in manual.pages() {
            assert!(find_page(&manual, title) == manual.markdown(name), "{title}");
        }
    }

    #[test]
    fn a_page_is_found_by_its_name_or_by_words_from_its_title() {
        let manual = all();
        for (query, heading) in [
            ("traffic", "# Traffic: deploy and drain instances, set weights"),
            ("DRAIN", "# Traffic: deploy and drain instances, set weights"),
            ("traffic-reference", "# Traffic reference"),
            ("policies", "# Policies"),
            ("docs/operations/CAPACITY.md", "# Capacity"),
            ("jepsen-like/README.md", "# Chaos tests"),
            ("protection", "# Policies"),
            ("Rust SDK reference", "# Rust SDK"),
            ("web console", "# The web console"),
        ] {
            assert_eq!(find_page(&manual, query).unwrap().lines().next(), Some(heading), "{query}");
        }
    }

    #[test]
    fn every_released_page_and_section_is_still_found() {
        let manual = all();
        let site = manual.site();
        let script = page(site, "moved-names.js").trim_start_matches("const MOVED = ");
        let moved: BTreeMap<&str, &str> =
            serde_json::from_str(script.trim_end_matches([';', '\n'])).unwrap();

        let released = include_str!("../../tests/released/manual.txt").lines();
        let mut missing = Vec::new();
        for line in released.filter(|line| !line.starts_with('#')) {
            let mut words = line.split(' ');
            let name = words.next().unwrap();
            assert!(manual.markdown(&format!("docs/{name}.md")).is_some(), "{name} is gone");

            // Rendering a page for each of its sections would be slow, so look at the site first.
            let html = page(site, &format!("{name}.html"));
            for anchor in words.filter(|anchor| !html.contains(&format!(" id=\"{anchor}\""))) {
                let section = format!("{name}#{anchor}");
                if manual.section(&section).is_none() {
                    missing.push(section);
                }
            }
        }
        assert!(missing.is_empty(), "add to src/protocols/manual/moved.txt: {missing:#?}");

        // A browser follows one entry, and an entry must not hide a name that is in use.
        let exists = |name: &str| {
            let (name, anchor) = name.split_once('#').unwrap_or((name, ""));
            let id = format!(" id=\"{anchor}\"");
            manual.pages().any(|(known, _)| known == name)
                && (anchor.is_empty() || page(site, &format!("{name}.html")).contains(&id))
        };
        for (former, today) in moved {
            assert!(!exists(former) && exists(today), "{former} -> {today}");
        }
    }

    #[test]
    fn a_section_is_found_by_the_name_that_an_earlier_release_printed() {
        let manual = all();
        for (query, heading) in [
            ("docs/CAPACITY.md#disk-space", "Disk space"),
            ("docs/PROTECTION.md#name-a-service", "Name a service"),
            ("MEMBERSHIP_REFERENCE#zones", "Zones"),
            ("docs/BACKUP.md#if-a-majority-is-lost", "Recover from quorum loss"),
            ("limits#fair-sharing", "Fair sharing"),
            ("DNS_REFERENCE#dns-reference", "DNS"),
        ] {
            let text = look_up(&manual, query).unwrap();
            let first = text.lines().next().unwrap();
            assert!(first.ends_with(&format!("# {heading}")), "{query}: {first}");
        }
    }

    #[test]
    fn a_section_is_printed_with_its_subsections_only() {
        let text = look_up(&all(), "install#connect-the-first-applications").unwrap();
        assert!(text.starts_with("## Connect") && text.contains("\n### Open the ports"), "{text}");

        let text = look_up(&all(), "INSTALL#open-the-ports-in-the-firewall").unwrap();
        assert!(text.starts_with("### Open the ports") && !text.contains("### Log in"), "{text}");
    }

    #[test]
    fn a_search_without_results_is_an_error() {
        for query in ["xyzzy", "?"] {
            let message = look_up(&all(), query).unwrap_err().to_string();
            assert!(message.contains("the manual has nothing about"), "{message}");
        }
    }

    #[test]
    fn the_site_is_written_as_files_that_need_no_server() {
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site");
        manual(&ManualArgs { page: Vec::new(), site: Some(site.clone()) }).unwrap();
        let index = fs::read_to_string(site.join("index.html")).unwrap();
        assert!(index.contains("href=\"SECURITY.html\"") && !index.contains("../ui/"));
        assert!(names(&site).contains(&"search.js".to_owned()));
    }

    #[test]
    fn a_directory_that_cannot_be_written_is_named() {
        let file = NamedTempFile::new().unwrap();
        let dir = file.path().join("man1");
        let failure = man(&dir).unwrap_err().to_string();
        assert!(failure.contains(dir.to_str().unwrap()), "{failure}");
    }
}
