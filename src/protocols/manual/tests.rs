use std::path::Path;

use super::*;

/// Builds the manual from small stand-ins for the generated command, request and error references.
fn manual() -> Manual {
    let commands = || "## roost x\n\nDoes <x>.\n".to_owned();
    let requests = || {
        let page = serde_json::json!({ "paths": { "/v1/a": { "get": { "tags": ["znodes"], "summary": "Reads a.",
            "parameters": [{ "name": "b", "in": "query", "description": "See docs/guides/HTTP.md." }],
            "responses": { "200": { "description": "It", "content": { "application/json": { "schema": { "$ref": "#/components/schemas/A" } } } } } } } },
            "components": { "schemas": { "A": { "properties": { "c": { "description": "The c", "items": { "properties": { "d": { "description": "The d" } } } } } } } } });
        page.to_string()
    };
    let errors = || {
        let meaning = "no such znode".to_owned();
        vec![ErrorCode { status: 404, name: "no_node", number: Some(-101), meaning }]
    };

    Manual::new(Sources { commands, requests, errors })
}

fn page<'a>(site: &'a BTreeMap<String, Vec<u8>>, name: &str) -> &'a str {
    std::str::from_utf8(&site[name]).unwrap()
}

/// The root of the repository.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Returns the paths of all files under `folder`, relative to the root of the repository.
fn list_files(folder: &str) -> Vec<String> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(Path::new(ROOT).join(folder)).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{folder}/{}", entry.file_name().to_str().unwrap());
        if entry.path().is_dir() {
            files.extend(list_files(&path));
        } else {
            files.push(path);
        }
    }
    files
}

#[test]
fn every_file_in_the_docs_directory_is_listed() {
    for file in list_files("docs") {
        let is_listed = PAGES.iter().any(|page| page.file == file)
            || FILES.iter().any(|known| known.path == file);
        assert!(is_listed, "{file} is not in src/protocols/manual/mod.rs");
    }
}

#[test]
fn every_page_has_its_own_name_and_is_in_the_table_of_contents() {
    let contents = PAGES.iter().find(|page| page.name == "README").unwrap();
    let (html, _) = html::render(&contents.text, |link| resolve_link(contents.file, link));

    for page in PAGES.iter() {
        let namesakes = PAGES.iter().filter(|other| other.name.eq_ignore_ascii_case(page.name));
        assert_eq!(namesakes.count(), 1, "{}", page.name);

        // The page on HTTP requests lists their groups.
        let is_exempt = page.name == contents.name || page.name.starts_with("REQUESTS_");
        let is_listed = html.contains(&format!("href=\"{}.html", page.name));
        assert!(is_exempt || is_listed, "docs/README.md lacks {}", page.file);
    }
}

#[test]
fn the_container_build_context_includes_all_pages() {
    let ignored = include_str!("../../../packaging/container/Dockerfile.dockerignore").lines();
    for folder in ignored.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let pages = PAGES.iter().map(|page| page.file);
        let mut embedded = pages.chain(FILES.iter().map(|file| file.path));
        let excluded = embedded.find(|file| Path::new(file).starts_with(folder));
        assert!(excluded.is_none(), "without {folder}, the binary does not compile");
    }
}

#[test]
fn every_page_and_heading_referenced_in_the_sources_exists() {
    // These files test the paths of earlier releases.
    const EXEMPT: [&str; 3] =
        ["src/cli/manual.rs", "src/protocols/http/manual.rs", "scripts/clients/node/console.mjs"];

    let manual = manual();
    let files = ["config", "packaging", "src", "scripts"].into_iter().flat_map(list_files);
    let text: String = files
        .filter(|file| !EXEMPT.contains(&file.as_str()))
        .filter_map(|file| std::fs::read_to_string(Path::new(ROOT).join(file)).ok())
        .collect();

    let is_link_char = |c: char| c.is_ascii_alphanumeric() || "-_./#".contains(c);
    let mut references = 0;
    for rest in text.split("docs/").skip(1) {
        let link: String = rest.chars().take_while(|c| is_link_char(*c)).collect();
        let Some((path, anchor)) = link.split_once(".md") else { continue };
        let anchor = anchor.trim_start_matches('#').trim_end_matches('.');
        let name = file_name(path);
        let is_page_name = name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        if !is_page_name || name == "NAME" {
            continue; // A placeholder, not a real page.
        }

        references += 1;
        let is_file = PAGES.iter().any(|page| page.file == format!("docs/{path}.md"));
        assert!(is_file, "a message refers to docs/{link}, which is not the path of a page");

        let html = page(manual.site(), &format!("{name}.html"));
        let has_anchor = anchor.is_empty() || html.contains(&format!("id=\"{anchor}\""));
        assert!(has_anchor, "a message refers to docs/{link}, which has no such heading");
    }

    assert!(references > 20, "{references}");
}

#[test]
fn links_resolve_to_site_pages_or_become_plain_text() {
    let address = |from: &str, to: &str| resolve_link(from, to).map(|to| to.address);
    let to = |to| address("docs/operations/INSTALL.md", to);
    assert_eq!(to("../../README.md#five-minutes").unwrap(), "index.html#five-minutes");
    assert_eq!(to("../../clients/python/README.md").unwrap(), "PYTHON.html");
    assert_eq!(to("../../config/cluster-3/1.toml").unwrap(), "1.toml");
    assert_eq!(to("../../scripts/package.sh"), None);
    assert_eq!(to("javascript:alert(1)"), None);

    let text = "[a](x) <b onclick=1> [DNS.md](../compatibility/DNS.md) [b.md](https://c)";
    let (html, _) = html::render(text, |to| resolve_link("docs/operations/INSTALL.md", to));
    assert_eq!(
        html,
        "<p>a &lt;b onclick=1&gt; <a href=\"DNS.html\">DNS</a> <a href=\"https://c\">b.md</a></p>\n"
    );
}

#[test]
fn reference_pages_contain_the_generated_content() {
    let manual = manual();
    for (name, expected) in [
        ("CONFIGURATION", "| `heartbeat_ms` | `100` | Interval of the leader's heartbeats, ms."),
        ("docs/configuration.md", "| `id` |  | 1 to 255, unique in the cluster."),
        ("limits", "| `DATA_BYTES_MAX` | 1,048,000 | Maximum size of a znode's data, in bytes"),
        ("LIMITS", "| `PATH_BYTES_MAX` | 64 KiB |"),
        ("LIMITS", "| `TTL_MS_MAX` | 1,099,511,627,775 |"),
        ("COMMANDS", "## roost x"),
        ("METRICS", "| `roost_zxid` |"),
        ("ERRORS", "## no_node\n\n404, -101: no such znode"),
        (
            "REQUESTS",
            "## Znodes\n\n| request | description |\n|---|---|\n| [GET /v1/a](REQUESTS_ZNODES.md#get-v1a) | Reads a. |",
        ),
        ("REQUESTS_ZNODES", "## GET /v1/a\n\nReads a."),
        (
            "REQUESTS_ZNODES",
            "| `b` | query | See [HTTP.md](../guides/HTTP.md). |\n| `c` | 200 | The c |\n| `c[].d` | 200 | The d |",
        ),
    ] {
        let text = manual.markdown(name).unwrap();
        assert!(text.contains(expected), "{name} lacks {expected}:\n{text:.3000}");
    }

    assert!(manual.markdown("nothing").is_none());
}

#[test]
fn the_request_reference_lists_required_fields_and_allowed_values() {
    let text = |about: &str| serde_json::json!({ "type": "string", "description": about });
    let kind = |name: &str| {
        serde_json::json!({ "description": format!("It {name}s."), "required": ["op"],
            "properties": { "a": text("Data"), "op": { "enum": [name] } } })
    };
    let document = serde_json::json!({
        "paths": { "/v1/b": { "post": {
            "parameters": [{ "name": "Key", "in": "header", "description": "Makes the request safe to retry" }],
            "requestBody": { "description": "Default for `host`: yours", "content": { "json": { "schema": {
                "required": ["host", "port"],
                "properties": { "host": text("Its host"), "ops": { "items": { "oneOf": [kind("set"), kind("get")] } },
                    "port": text("Its\nport"), "unit": { "oneOf": [{ "type": "null" }, { "$ref": "#/c", "description": "Its unit." }] } },
            } } } },
        } } },
        "c": { "enum": ["s", "ms"] },
    });

    let text = reference::requests(&document.to_string(), "");
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with("| `")).collect();
    assert_eq!(
        rows,
        [
            "| `host` | body | Its host |",
            "| `ops` | body |  |",
            "| `ops[].op` | body, required | It sets. Values: `set`. |",
            "| `ops[].a` | body | Data |",
            "| `ops[].op` | body, required | It gets. Values: `get`. |",
            "| `ops[].a` | body | Data |",
            "| `port` | body, required | Its port |",
            "| `unit` | body | Its unit. Values: `s`, `ms`. |",
        ]
    );
    assert!(text.contains("\nBody: Default for `host`: yours.\n"), "{text}");
}

#[test]
fn the_search_index_contains_each_section_with_its_text() {
    let manual = manual();
    let script = page(manual.site(), SECTIONS);
    let text = script.strip_prefix("const SECTIONS = ").unwrap().trim_end().trim_end_matches(';');
    let sections: Vec<[String; 4]> = serde_json::from_str(text).unwrap();

    let find_section = |anchor: &str| sections.iter().find(|section| section[0] == anchor).unwrap();
    let [_, page, heading, text] = find_section("BACKUP.html#encrypt");
    assert_eq!((&**page, &**heading), ("Back up and restore", "Encrypt"));
    assert!(text.contains("roost backup key"), "{text}");
    assert_eq!(find_section("COMMANDS.html#roost-x")[3].trim(), "Does <x>.");
}

/// The share of `questions.txt` for which the first result must be one of the listed sections.
const USEFUL_PERCENT_MIN: usize = 70;

/// Returns whether `answer` is the name of `section`, or of its page.
fn is_part_of(section: &str, answer: &str) -> bool {
    section == answer || section.split('#').next() == Some(answer)
}

#[test]
#[ignore = "slow: indexes the whole manual, which takes about a second"]
fn most_questions_get_a_useful_first_result() {
    // The files have a copy of the generated text, for which `manual` has only stand-ins.
    let mut sections = Vec::new();
    for page in PAGES.iter() {
        let (_, page_sections) = html::render(&page.text, |_| None);
        sections.extend(page_sections.into_iter().map(|section| (page, section)));
    }
    let names: Vec<_> = sections
        .iter()
        .map(|(page, section)| format!("{}#{}", page.name, section.anchor))
        .collect();
    let index = build_index(&sections);

    let lines = include_str!("questions.txt").lines().filter(|line| !line.starts_with('#'));
    let questions: Vec<_> = lines.map(|line| line.split_once(" | ").unwrap()).collect();
    let mut missed = Vec::new();
    for (question, useful) in &questions {
        for answer in useful.split(' ') {
            assert!(names.iter().any(|name| is_part_of(name, answer)), "{answer} is gone");
        }

        let first = &names[index.search(question)[0]];
        if !useful.split(' ').any(|answer| is_part_of(first, answer)) {
            missed.push(format!("{question} -> {first}"));
        }
    }

    let percent = 100 * (questions.len() - missed.len()) / questions.len();
    assert!(percent >= USEFUL_PERCENT_MIN, "only {percent}% are useful: {missed:#?}");
}
