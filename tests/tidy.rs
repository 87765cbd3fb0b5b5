//! Project rules that the compiler cannot check. These tests read the source files as text.
//!
//! Each failure message says how to fix the problem. If a rule itself is wrong, change it here and
//! in the document that states it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use roost::config::Config;
use roost::peer::Secret;

/// The column at which comments wrap. rustfmt only wraps code.
const COMMENT_COLUMNS_MAX: usize = 100;

/// Libraries that may be used only in certain folders, so that they stay easy to replace.
/// [`http_layers`] does the same for axum.
const CONFINED_LIBRARIES: [(&str, &[&str]); 19] = [
    ("openraft", &["src/cluster/raft/"]),
    ("sled", &["src/cluster/storage/"]),
    ("bincode", &["src/core/codec.rs"]),
    (
        "utoipa",
        &[
            "src/core/api/",
            "src/core/registry/endpoint.rs",
            "src/core/types/catch_up.rs",
            "src/core/types/import.rs",
            "src/core/types/member.rs",
            "src/core/types/mode.rs",
            "src/protocols/http/",
        ],
    ),
    ("utoipa_axum", &["src/protocols/http/"]),
    (
        "hyper",
        &["src/protocols/http_server/", "src/cli/bench/", "src/client/client/", "src/net/probe/"],
    ),
    ("hickory_proto", &["src/protocols/dns/"]),
    ("pulldown_cmark", &["src/protocols/manual/"]),
    ("clap", &["src/cli/"]),
    ("rustyline", &["src/cli/"]),
    ("toml", &["src/protocols/config/", "src/cli/dev/", "src/cli/prepare_secret.rs"]),
    (
        "imbl",
        &[
            "src/core/access/",
            "src/core/tree/",
            "src/core/policy/",
            "src/core/overrides/",
            "src/protocols/http/services/change_log.rs",
            "src/protocols/services/",
        ],
    ),
    ("hmac", &["src/cluster/node/access/", "src/cluster/peer/"]),
    ("rustls", &["src/net/tls/"]),
    ("tokio_rustls", &["src/net/tls/", "src/net/compat/tls.rs"]),
    ("hyper_rustls", &["src/client/client/"]),
    ("rcgen", &["src/net/tls/"]),
    ("x509_cert", &["src/net/tls/"]),
    (
        "nix",
        &[
            "src/cli/",
            "src/protocols/dns/datagram.rs",
            "src/net/platform.rs",
            "src/cluster/file_access.rs",
            "src/net/clock.rs",
            "src/client/client/clock.rs",
            "src/net/probe/",
            "src/net/process.rs",
            "src/server/check.rs",
            "src/cluster/storage/",
            "src/protocols/zk/hangup.rs",
        ],
    ),
];

/// The folders of `src/` that are crates. Their modules are the layers.
const CRATES: [&str; 5] = ["core", "net", "client", "cluster", "protocols"];

/// Crate roots, which belong to no layer. `compat` only forwards to other layers.
const ROOTS: [&str; 4] = ["main", "lib", "build", "compat"];

/// Generic type names that any module may use. Every other name may be defined in at most two
/// modules, so that it does not mislead a reader who knows it from elsewhere.
const COMMON_TYPE_NAMES: [&str; 11] = [
    "Connection",
    "Inner",
    "Key",
    "Message",
    "Metadata",
    "Origin",
    "Queue",
    "Section",
    "Services",
    "Stream",
    "Writer",
];

/// The pure layers, which must not use anything in [`IMPURE`].
const PURE: [&str; 16] = [
    "sites",
    "access",
    "api",
    "types",
    "identity",
    "policy",
    "registry",
    "system",
    "tree",
    "watch",
    "session",
    "batch",
    "checkup",
    "codec",
    "jute",
    "overrides",
];
const IMPURE: [&str; 9] = [
    "tokio",
    "tracing",
    "std::fs",
    "std::net",
    "std::thread",
    "std::time",
    "std::env",
    "Instant",
    "SystemTime",
];

/// The products that the core files must not name, in lower case.
const OTHER_PRODUCTS: [&str; 9] =
    ["etcd", "consul", "eureka", "nacos", "dubbo", "curator", "kubernetes", "envoy", "xds"];

/// The words that introduce a comparison. After them, a comment may name another product.
const COMPARISONS: [&str; 4] = [" like ", " unlike ", " as in ", " than "];

/// The core file that lists the ops of all protocols.
const LIST_OF_OPS: &str = "src/core/types/op.rs";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|err| panic!("{path}: {err}"))
}

/// Returns the sorted paths of all files under `dir` whose name ends with `ending`. Paths are
/// relative to the project root.
fn files(dir: &str, ending: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut open: Vec<PathBuf> = vec![root().join(dir)];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).unwrap_or_else(|err| panic!("{}: {err}", dir.display())) {
            let path = entry.unwrap().path();
            if path.is_dir() {
                open.push(path);
                continue;
            }
            let name = path.strip_prefix(root()).unwrap().to_str().expect("names are UTF-8");
            if name.ends_with(ending) {
                found.push(name.to_owned());
            }
        }
    }

    found.sort();
    found
}

fn is_test_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    path.starts_with("tests/")
        || path.contains("/tests/")
        || path.contains("/testing/")
        || ["tests.rs", "testing.rs"].contains(&name)
}

/// Returns the text of a file without its inline test module.
fn product(text: &str) -> &str {
    let marks = text.match_indices("\n#[cfg(test)]\n");
    let opens = |rest: &str| rest.lines().nth(2).is_some_and(|line| line.ends_with("mod tests {"));
    let end = marks.map(|(at, _)| at).find(|at| opens(&text[*at..]));
    end.map_or(text, |at| &text[..at])
}

/// Returns `text` without its comments.
fn code(text: &str) -> String {
    let bare = |line: &str| match line.trim_start() {
        comment if comment.starts_with("//") => String::new(),
        _ => line.split(" // ").next().unwrap_or(line).to_owned(),
    };
    text.lines().map(|line| bare(line) + "\n").collect()
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Yields the text after each occurrence of `word` that is not part of a longer word.
fn after<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = &'a str> {
    text.match_indices(word).filter_map(move |(at, _)| {
        let before = &text[..at];
        let rest = &text[at + word.len()..];
        let whole =
            !(before.ends_with(is_word) || word.ends_with(is_word) && rest.starts_with(is_word));
        whole.then_some(rest)
    })
}

/// Returns the words between backticks.
fn quoted(text: &str) -> BTreeSet<String> {
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the folders that implement the protocols of other registries.
fn interfaces() -> BTreeSet<String> {
    let found = files("src", "/interface.rs").into_iter().map(|path| layer_of(&path).to_owned());
    found.filter(|layer| layer != "interface").collect()
}

/// Returns each layer with the layers that it may use.
fn layers() -> BTreeMap<String, BTreeSet<String>> {
    let named = |word: &str| match word {
        "interfaces" => interfaces(),
        word => [word.to_owned()].into(),
    };
    let text = read("tests/layers.txt");
    let rows = text.lines().filter(|line| !line.starts_with('#'));
    let rows = rows.filter_map(|line| line.split_once(':'));
    rows.flat_map(|(layers, uses)| {
        let uses: BTreeSet<String> = uses.split_whitespace().flat_map(named).collect();
        named(layers).into_iter().map(move |layer| (layer, uses.clone()))
    })
    .collect()
}

fn layer_of(path: &str) -> &str {
    let mut parts = path.split('/').skip(1);
    let first = parts.next().unwrap_or(path);
    let layer = if CRATES.contains(&first) { parts.next().unwrap_or(first) } else { first };

    layer.trim_end_matches(".rs")
}

#[test]
fn each_layer_uses_only_the_layers_that_it_may_use() {
    let layers = layers();
    let mut prefixes = vec!["crate::".to_owned(), "roost::".to_owned()];
    prefixes.extend(CRATES.map(|name| format!("roost_{name}::")));

    let mut wrong = Vec::new();
    for path in files("src", ".rs") {
        let layer = layer_of(&path);
        if is_test_file(&path) || ROOTS.contains(&layer) {
            continue;
        }

        let Some(allowed) = layers.get(layer) else {
            wrong.push(format!("{path}: the layer {layer} is not in tests/layers.txt"));
            continue;
        };

        let text = read(&path);
        let text = code(product(&text));

        for prefix in &prefixes {
            for rest in after(&text, prefix) {
                let used: String = rest.chars().take_while(|c| is_word(*c)).collect();

                // A crate root also exports macros, which are not layers.
                if used != layer && layers.contains_key(&used) && !allowed.contains(&used) {
                    wrong.push(format!("{path} uses {prefix}{used}"));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "layers (tests/layers.txt):\n{}", wrong.join("\n"));
}

/// Returns the folders of the HTTP server and of the protocols that use it.
fn http_layers() -> Vec<String> {
    let layers = layers().into_iter();
    let speak =
        layers.filter(|(layer, uses)| layer == "http_server" || uses.contains("http_server"));
    speak.map(|(layer, _)| format!("src/protocols/{layer}/")).collect()
}

#[test]
fn confined_libraries_are_used_only_in_their_folders() {
    let mut wrong = Vec::new();
    let servers = http_layers();
    assert!(servers.iter().any(|server| server == "src/protocols/http/"), "{servers:?}");
    for path in files("src", ".rs").iter().filter(|path| !is_test_file(path)) {
        let text = read(path);
        let text = code(product(&text));
        let names = |library| after(&text, library).any(|rest| rest.starts_with("::"));
        if names("axum") && !servers.iter().any(|server| path.starts_with(server)) {
            wrong.push(format!("{path} names axum, which belongs to {}", servers.join(" and ")));
        }

        for (library, homes) in CONFINED_LIBRARIES {
            if names(library) && !homes.iter().any(|home| path.starts_with(home)) {
                wrong.push(format!(
                    "{path} names {library}, which belongs to {}",
                    homes.join(" and ")
                ));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_pure_layers_use_no_clock_io_threads_or_logging() {
    let mut wrong = Vec::new();
    for path in files("src", ".rs") {
        if !PURE.contains(&layer_of(&path)) || is_test_file(&path) {
            continue;
        }

        let text = read(&path);
        let text = code(product(&text));
        let named = IMPURE.iter().filter(|word| after(&text, word).next().is_some());
        wrong.extend(named.map(|word| format!("{path} names {word}")));
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns the files in the first table under "The core in fourteen files" in ARCHITECTURE.md, each
/// with the names that the reader is told to look for.
fn core_files() -> Vec<(String, BTreeSet<String>)> {
    let text = read("ARCHITECTURE.md");
    let (_, section) =
        text.split_once("## The core in fourteen files").expect("the section exists");
    let is_row = |line: &&str| line.starts_with('|');
    let rows = section.lines().skip_while(|line| !is_row(line)).take_while(is_row);

    // The first two rows are the header.
    let files = rows.skip(2).map(|row| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        (cells[2].trim_matches('`').to_owned(), quoted(cells[3]))
    });
    files.collect()
}

/// Returns whether `line` names one of [`OTHER_PRODUCTS`], also as part of an identifier. A
/// comparison in a comment does not count.
fn names_another_product(line: &str) -> bool {
    let lowercase = line.to_ascii_lowercase();
    let mut mentions = OTHER_PRODUCTS.iter().flat_map(|name| lowercase.match_indices(*name));

    mentions.any(|(at, name)| {
        let before = &lowercase[..at];
        let is_longer_word = line[at + name.len()..].starts_with(|c: char| c.is_ascii_lowercase());
        let is_comparison =
            before.contains("//") && COMPARISONS.iter().any(|words| before.ends_with(*words));
        !is_longer_word && !is_comparison
    })
}

#[test]
fn other_products_are_recognized_in_code_and_comments() {
    for (line, expected) in [
        ("const ETCD_LOCK_GRACE_MS: u32 = 1_250;", true),
        ("Op::OpenConsulSession { .. } => {}", true),
        ("// The copy of a Kubernetes endpoint is a registration.", true),
        ("// Applying it consults no clock.", false),
        ("// Unlike etcd, the tree keeps no old values.", false),
    ] {
        assert_eq!(names_another_product(line), expected, "{line}");
    }
}

#[test]
fn the_core_files_name_no_other_product_than_zookeeper() {
    let mut wrong = Vec::new();
    for (path, _) in core_files().iter().filter(|(path, _)| path != LIST_OF_OPS) {
        let text = read(path);
        let lines = product(&text).lines().enumerate();
        let named = lines.filter(|(_, line)| names_another_product(line));
        wrong.extend(named.map(|(index, line)| format!("{path}:{}: {}", index + 1, line.trim())));
    }

    assert!(wrong.is_empty(), "move these cases out of the core:\n{}", wrong.join("\n"));
}

#[test]
fn the_core_files_contain_what_the_reader_is_told_to_look_for() {
    let files = core_files();
    assert_eq!(files.len(), 14, "{files:?}");

    for (path, names) in files {
        let text = code(product(&read(&path)));
        assert!(!names.is_empty(), "ARCHITECTURE.md: name an item to look for in {path}");
        for name in names {
            let is_there = after(&text, &name).next().is_some();
            assert!(is_there, "{path} lacks `{name}`: update the table in ARCHITECTURE.md");
        }
    }
}

#[test]
fn deprecated_names_are_in_compat_modules() {
    let mut wrong = files("src", ".rs");
    wrong.retain(|path| layer_of(path) != "compat" && code(&read(path)).contains("#[deprecated"));

    assert!(wrong.is_empty(), "move the deprecated items to a `compat` module: {wrong:#?}");
}

#[test]
#[ignore = "needs git"]
fn every_mutant_patch_applies() {
    for path in files("tests/mutants", ".patch") {
        for field in ["Guarantee", "Found by"] {
            let has_field = read(&path).contains(&format!("\n{field}: "));
            assert!(has_field, "{path}: add the line `{field}:`, which scripts/mutants.sh reads");
        }

        let mut git = Command::new("git");
        // If this folder is inside another repository, git would resolve the paths against that
        // repository and silently skip the whole patch.
        git.env("GIT_CEILING_DIRECTORIES", root().parent().expect("the folder is not /"));
        git.args(["apply", "--unidiff-zero", "--check", &path]).current_dir(root());
        let output = git.output().expect("git is installed");
        let why = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{path}: adapt it to the changed code: {why}");
    }
}

#[test]
fn editing_the_manual_or_the_console_compiles_nothing() {
    for path in rust_files() {
        let text = read(&path);
        for rest in text.split("include_str!").skip(1).chain(text.split("include_bytes!").skip(1)) {
            let file = rest.split(')').next().unwrap_or(rest);
            let is_asset = [".md", "docs/", "web/"].iter().any(|part| file.contains(part));
            assert!(!is_asset, "{path} embeds {file}): use `asset!`, or read it at run time");
        }
    }
}

/// Returns whether a pattern in a `.dockerignore` file matches `path` or one of its folders.
fn matches_docker_pattern(pattern: &str, path: &str) -> bool {
    let wildcard = pattern.trim_start_matches("**/").trim_start_matches('*');
    assert!(!wildcard.contains(['*', '?', '[']), "teach this test the pattern {pattern}");

    let Some(name) = pattern.strip_prefix("**/") else {
        return Path::new(path).starts_with(pattern);
    };
    path.split('/').any(|part| match name.strip_prefix('*') {
        Some(ending) => part.ends_with(ending),
        None => part == name,
    })
}

/// Returns the files that the Dockerfile's build stage reads.
fn inputs_of_the_image() -> Vec<String> {
    let mut inputs = vec![".cargo", "Cargo.lock", "Cargo.toml", "LICENSE", "packaging", "src"];
    inputs.extend(["scripts/package/notices.sh", "scripts/package/update-notices.sh"]);

    // Cargo loads every member of the workspace, even if it does not compile it.
    inputs.extend(["examples/grpc/Cargo.toml", "examples/grpc/grpc.rs", "examples/grpc/src"]);
    inputs.extend(["jepsen-like/Cargo.toml", "jepsen-like/src"]);

    // The build script lists the files that the binary embeds.
    let script = read("src/protocols/build.rs");
    let (_, rest) = script.split_once("const SOURCES").expect("build.rs has a list of assets");
    let (assets, _) = rest.split_once("];").unwrap();
    inputs.extend(assets.split('"').skip(1).step_by(2));

    let expand = |path: &str| {
        assert!(root().join(path).exists(), "{path} does not exist");
        if root().join(path).is_dir() { files(path, "") } else { vec![path.to_owned()] }
    };
    inputs.into_iter().flat_map(expand).collect()
}

#[test]
fn the_context_of_the_image_has_the_source_and_the_manual_but_no_secrets() {
    let text = read("packaging/container/Dockerfile.dockerignore");
    let rules =
        Vec::from_iter(text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')));

    // The last rule that matches decides.
    let is_ignored = |path: &str| {
        let matches = |rule: &&&str| matches_docker_pattern(rule.trim_start_matches('!'), path);
        rules.iter().rfind(matches).is_some_and(|rule| !rule.starts_with('!'))
    };

    let missing = Vec::from_iter(inputs_of_the_image().into_iter().filter(|path| is_ignored(path)));
    assert!(missing.is_empty(), "the image would be built without {missing:?}");

    for secret in ["cluster/env", "other/login", "other/roost-1/node.key"] {
        assert!(is_ignored(secret), "{secret}");
    }
}

#[test]
fn flush_async_is_called_nowhere() {
    for path in files("src", ".rs") {
        let found = after(&code(&read(&path)), "flush_async").next().is_some();
        assert!(!found, "{path}: sled's flush_async can deadlock");
    }
}

/// An unbiased `select!` polls its branches in random order, so a simulation could not be
/// reproduced from its seed.
#[test]
fn every_select_in_the_node_is_biased() {
    let mut seen = 0;
    for path in files("src/cluster/node", ".rs") {
        for rest in after(&code(&read(&path)), "select!") {
            seen += 1;
            let body = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '{');
            assert!(body.starts_with("biased;"), "{path}: {:.60}", body);
        }
    }

    assert!(seen > 5, "{seen}");
}

#[test]
fn every_folder_has_a_module_comment() {
    for path in files("src", "mod.rs").into_iter().chain(files("jepsen-like/src", "mod.rs")) {
        assert!(read(&path).starts_with("//! "), "{path} must start with a module doc comment");
    }
}

#[test]
fn a_type_name_means_one_thing() {
    let mut modules: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files("src", ".rs").into_iter().filter(|path| !is_test_file(path)) {
        let text = read(&path);
        for line in code(product(&text)).lines() {
            let public = line.strip_prefix("pub").map(|rest| match rest.strip_prefix('(') {
                Some(rest) => rest.split_once(") ").map_or("", |(_, rest)| rest),
                None => rest.trim_start(),
            });
            let mut words = public.unwrap_or(line).split(|c| !is_word(c));
            if let Some("struct" | "enum" | "trait" | "type") = words.next() {
                let name = words.next().unwrap_or_default().to_owned();
                modules.entry(name).or_default().insert(path.clone());
            }
        }
    }

    assert!(modules.len() > 500, "failed to parse the types: {modules:?}");
    modules
        .retain(|name, modules| modules.len() > 2 && !COMMON_TYPE_NAMES.contains(&name.as_str()));
    assert!(modules.is_empty(), "name them after what they are: {modules:#?}");
}

/// Returns the paths of the Rust files of the product, its tests and the chaos suite.
fn rust_files() -> Vec<String> {
    let dirs = ["src", "tests", "jepsen-like/src", "jepsen-like/tests"];
    dirs.into_iter().flat_map(|dir| files(dir, ".rs")).collect()
}

#[test]
fn comments_wrap_at_column_100() {
    let mut wrong = Vec::new();
    for path in rust_files() {
        let mut is_in_code_block = false;
        for (index, line) in read(&path).lines().enumerate() {
            let Some(comment) = line.trim_start().strip_prefix("//") else { continue };
            let comment = comment.trim_start_matches(['/', '!']);

            if comment.trim_start().starts_with("```") {
                is_in_code_block = !is_in_code_block;
            }

            // Tables, links, diagrams and examples cannot be wrapped.
            let is_verbatim = is_in_code_block
                || comment.starts_with(" |")
                || comment.starts_with("    ")
                || comment.contains("](");
            if !is_verbatim && line.chars().count() > COMMENT_COLUMNS_MAX {
                wrong.push(format!("{path}:{}", index + 1));
            }
        }
    }

    assert!(wrong.is_empty(), "wrap these comments:\n{}", wrong.join("\n"));
}

#[test]
fn unit_tests_follow_one_naming_convention() {
    for path in rust_files() {
        assert!(
            !path.ends_with("_test.rs") && !path.ends_with("_tests.rs"),
            "{path}: put tests in `mod tests`, and helpers for other modules in `mod testing`"
        );
    }
}

#[test]
fn nothing_is_left_to_do_in_comments() {
    let words =
        [["TO", "DO"], ["FIX", "ME"], ["XX", "X"], ["dbg", "!"]].map(|parts| parts.concat());
    let places = [
        ("src", ".rs"),
        ("tests", ".rs"),
        ("jepsen-like/src", ".rs"),
        ("jepsen-like/tests", ".rs"),
        ("scripts", ".sh"),
        ("docs", ".md"),
    ];
    for path in places.into_iter().flat_map(|(dir, ending)| files(dir, ending)) {
        let text = read(&path);
        let found = words.iter().find(|word| after(&text, word).next().is_some());
        assert!(found.is_none(), "{path} has {found:?}: fix it or file an issue");
    }
}

#[test]
fn long_or_computed_sleeps_in_tests_have_a_comment() {
    let mut wrong = Vec::new();
    let all = files("src", ".rs").into_iter().chain(files("tests", ".rs"));
    for path in all.filter(|path| is_test_file(path) && path != "tests/tidy.rs") {
        let text = read(&path);
        if text.contains("start_paused") {
            continue; // A paused clock makes sleeping free.
        }

        let lines: Vec<&str> = text.lines().collect();
        let sleeps = |line: &str| ["sleep(", "sleep_until("].iter().any(|it| line.contains(it));
        for (at, line) in lines.iter().enumerate().filter(|(_, line)| sleeps(line)) {
            // Only a literal duration is known to be short.
            let ms = after(line, "from_millis(")
                .next()
                .and_then(|rest| rest.split(')').next()?.replace('_', "").parse::<u64>().ok());
            let is_short = ms.is_some_and(|ms| ms < 500);
            if !is_short && !lines[at.saturating_sub(1)].trim_start().starts_with("//") {
                wrong.push(format!("{path}:{}", at + 1));
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "wait for a condition; where time itself is the matter, the line above says so:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn every_direct_dependency_has_its_reason() {
    for manifest in ["Cargo.toml", "jepsen-like/Cargo.toml"] {
        let text = read(manifest);
        let lines: Vec<&str> = text.lines().collect();
        let mut section = "";
        for (at, line) in lines.iter().enumerate() {
            if line.starts_with('[') {
                section = line;
            } else if section.ends_with("dependencies]")
                && line.contains(" = ")
                && !line.contains("workspace = true")
                && !line.starts_with("roost-")
            {
                assert!(
                    at > 0 && lines[at - 1].starts_with("# "),
                    "{manifest}:{}: add a comment above that explains its purpose: {line}",
                    at + 1
                );
            }
        }
    }
}

fn has_limits(path: &str) -> bool {
    path.starts_with("src/core/limits/") || path.ends_with("/limits.rs")
}

/// Returns the name and the doc comment of each limit.
fn limits() -> Vec<(String, String)> {
    let mut sources = files("src", ".rs");
    sources.retain(|path| has_limits(path));
    let text: String = sources.iter().map(|path| read(path)).collect();
    let mut found = Vec::new();
    let mut doc = String::new();
    for line in text.lines().map(str::trim) {
        if let Some(words) = line.strip_prefix("/// ") {
            doc += words;
            continue;
        }
        // Skip the macro that declares limits, which has a metavariable instead of a name.
        let is_limit = line.starts_with("pub") && !line.contains('$');
        if let Some((_, rest)) = line.split_once("const ").filter(|_| is_limit) {
            let (name, _) = rest.split_once(':').expect("a constant has a type");
            found.push((name.to_owned(), std::mem::take(&mut doc)));
        }

        doc.clear();
    }

    found
}

#[test]
fn every_limit_is_used_and_says_what_happens_beyond_it() {
    let mut sources = files("src", ".rs");
    sources.retain(|path| !has_limits(path));
    let sources: String = sources.iter().map(|path| code(product(&read(path)))).collect();
    let limits = limits();
    assert!(limits.len() > 50, "failed to parse limits.rs: {limits:?}");
    for (name, doc) in &limits {
        assert!(after(&sources, name).next().is_some(), "{name} is unused: remove it");
        assert!(!doc.is_empty(), "{name} must document what it limits and what happens beyond it");
    }
}

#[test]
fn documents_refer_only_to_files_that_exist() {
    let mut documents = files("docs", ".md");
    documents.extend(files("clients", "README.md"));
    let others = [
        "README.md",
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        ".github/SECURITY.md",
        "tests/README.md",
        "benchmarks/README.md",
        "benchmarks/FAULTS.md",
    ];
    documents.extend(others.map(str::to_owned));
    let tops = ["jepsen-like/", "src/", "tests/", "docs/", "config/", "scripts/", ".ci/"];
    let mut wrong = Vec::new();
    for document in documents {
        let text = read(&document);
        let here = root().join(&document);
        let here = here.parent().unwrap_or(root());
        for named in
            quoted(&text).iter().filter(|word| tops.iter().any(|top| word.starts_with(top)))
        {
            // The quoted text may be a command with arguments.
            let file = named.split(' ').next().unwrap_or(named);
            if !root().join(file).exists() {
                wrong.push(format!("{document}: `{named}`"));
            }
        }
        // Skip code blocks, which can contain text that looks like a link.
        let prose = text.split("```").step_by(2);
        let links = prose.flat_map(|part| part.split("](").skip(1));
        for link in links.filter_map(|rest| rest.split(')').next()) {
            let path = link.split('#').next().unwrap_or(link);
            if !link.starts_with("http") && !path.is_empty() && !here.join(path).exists() {
                wrong.push(format!("{document}: ({link})"));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_example_configurations_load() {
    let examples = files("config", ".toml");
    assert_eq!(examples.len(), 4, "{examples:?}");
    for example in &examples {
        let config = Config::load(&root().join(example)).unwrap();
        let secret = Secret::new(config.cluster.secret.as_bytes());
        assert!(
            secret.weakness().is_some(),
            "{example}: no cluster may start with a published secret"
        );
    }

    let ids = [1, 2, 3]
        .map(|n| Config::load(&root().join(format!("config/cluster-3/{n}.toml"))).unwrap().node.id);
    assert_eq!(ids, [1, 2, 3]);
}

/// Returns the public fields of a struct, with their types.
fn fields(text: &str, name: &str) -> Vec<(String, String)> {
    let opening = format!("pub struct {name} {{\n");
    let (_, body) = text.split_once(&opening).unwrap_or_else(|| panic!("{name} is missing"));
    let lines = body.lines().map(str::trim).take_while(|line| *line != "}");
    let fields = lines.filter_map(|line| line.strip_prefix("pub ")?.split_once(": "));
    fields.map(|(key, kind)| (key.to_owned(), kind.trim_end_matches(',').to_owned())).collect()
}

/// Returns every configuration key as `section.key`, taken from the configuration structs.
fn config_keys() -> BTreeSet<String> {
    let text = read("src/protocols/config/mod.rs");
    let sections = fields(&text, "Config").into_iter().filter(|(section, _)| section != "$name");
    let common = sections.map(|(section, kind)| (section, fields(&text, &kind)));
    let own = interfaces().into_iter().map(|folder| {
        let keys = fields(&read(&format!("src/protocols/{folder}/interface.rs")), "Section");
        (folder, keys)
    });
    let sections = common.chain(own);
    let keys = sections.flat_map(|(section, keys)| {
        keys.into_iter().map(move |(key, _)| format!("{section}.{key}"))
    });
    keys.collect()
}

#[test]
fn the_single_node_example_lists_every_key_with_its_default() {
    let text = read("config/node.toml");
    let mut section = "";
    let mut shown = BTreeSet::new();
    let mut spelt_out = String::new();
    for line in text.lines() {
        let bare = line.strip_prefix("# ").unwrap_or(line);
        let key = bare.split_once(" = ").map(|(key, _)| key).filter(|key| key.chars().all(is_word));
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']');
        }

        if let Some(key) = key {
            shown.insert(format!("{section}.{key}"));
        }

        spelt_out += if key.is_some() { bare } else { line };
        spelt_out.push('\n');
    }

    assert_eq!(shown, config_keys(), "config/node.toml and src/protocols/config/mod.rs");
    let brief = Config::parse(&text).unwrap();
    let full = Config::parse(&spelt_out).unwrap();
    assert_eq!(format!("{brief:?}"), format!("{full:?}"), "a commented value is not the default");
}

#[test]
fn the_test_command_of_the_readme_is_what_the_gate_runs() {
    let readme = read("README.md");
    let command = readme
        .lines()
        .find(|line| line.starts_with("cargo test"))
        .expect("the README has a cargo test command");
    let gate = read("scripts/check.sh");
    let runs = |line: &str| line.trim() == format!("step {command}");
    assert!(gate.lines().any(runs), "scripts/check.sh does not run {command:?}");
    assert!(command.contains("--workspace"), "{command:?} skips some tests");
}
