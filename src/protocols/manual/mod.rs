//! The built-in manual: the pages in `docs/` plus reference material generated from the code, as
//! Markdown and as a searchable site.
//!
//! Every node serves the site at `/docs/`, and `roost manual --site` writes it to disk. `PAGES`
//! lists the pages in order. Their names are unique across the folders of `docs/`, so the site and
//! `roost manual` need no folders. `moved` keeps the names of earlier releases working.
//!
//! A page can end with a `<!-- generated: NAME -->` line, which `reference` replaces with text
//! generated from the source code, so that nothing is written twice. The file itself has a copy of
//! that text after the line, which `tests/blackbox/reference_pages.rs` keeps up to date.
//!
//! `html` converts Markdown to HTML, and escapes raw HTML. `search` builds the index that both the
//! site and `roost manual` use, and `terms` has its vocabulary. The stylesheet and the site's
//! scripts are in `web/`.

mod html;
mod moved;
mod reference;
mod search;
mod terms;
#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use crate::assets::{Asset, asset};
use html::{LinkTarget, Section, escape_html};
use search::{Document, Index};

/// Reference material that other layers supply. These are functions, because most nodes never need
/// the text.
#[derive(Clone, Copy, Debug)]
pub struct Sources {
    /// The reference for all CLI commands, as Markdown.
    pub commands: fn() -> String,
    /// The OpenAPI document.
    pub requests: fn() -> String,
    /// The error codes of the HTTP API.
    pub errors: fn() -> Vec<ErrorCode>,
}

/// An error code of the HTTP API. The manual sorts the codes by these fields, in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ErrorCode {
    /// The HTTP status code.
    pub status: u16,
    /// The value of `code` in the error response.
    pub name: &'static str,
    /// The equivalent ZooKeeper error code, if there is one.
    pub number: Option<i32>,
    /// What the error means, or what to do about it.
    pub meaning: String,
}

/// A section of the manual that matches a search.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SearchResult {
    /// The section's name as `PAGE#anchor`, which [`Manual::section`] accepts.
    pub name: String,
    /// The title of the section's page.
    pub title: &'static str,
    /// The section's heading.
    pub heading: String,
    /// The section's text, without markup.
    pub text: String,
}

/// A page of the manual.
struct Page {
    /// The heading that the page is listed under in the navigation.
    part: &'static str,
    name: &'static str,

    /// The path of the source file in the repository.
    file: &'static str,
    text: Cow<'static, str>,
}

/// Embeds a page. The file defaults to `NAME.md` in the folder of its part.
macro_rules! page {
    ($part:literal $folder:literal $name:literal) => {
        Page::new($part, $name, &asset!($folder $name ".md"))
    };
    ($part:literal $folder:literal $name:literal = $file:literal) => {
        Page::new($part, $name, &asset!($file))
    };
}

macro_rules! pages {
    ($($part:literal in $folder:literal: $($name:literal $(= $file:literal)?)+;)+) => {
        vec![$($(page!($part $folder $name $(= $file)?)),+),+]
    };
}

macro_rules! all_pages {
    ($($folder:ident $interface:literal)+) => {
        pages! {
            "" in "docs/": "index" = "README.md" "README";
            "Guides" in "docs/guides/":
                "CONCEPTS" "TEXTBOOK" "REGISTER" "SERVICES" "HTTP" "GUARANTEES" "OUTAGES" "TRAFFIC"
                "KEYS" "LOCKS" "TESTING" "COMPARED";
            "Client libraries" in "docs/guides/":
                "PYTHON" = "clients/python/README.md"
                "JAVASCRIPT" = "clients/javascript/README.md"
                "SDK";
            "Chaos suite" in "":
                "CHAOS" = "jepsen-like/README.md"
                "CHAOS_WORKLOADS" = "jepsen-like/WORKLOADS.md"
                "CHAOS_EXTENDING" = "jepsen-like/EXTENDING.md"
                "CHAOS_REFERENCE" = "jepsen-like/REFERENCE.md";
            "Operations" in "docs/operations/":
                "INSTALL" "SECURITY" "MONITORING" "OPERATIONS" "BACKUP" "TROUBLESHOOTING" "CONSOLE"
                "CAPACITY" "MEMBERSHIP" "LOAD_BALANCER" "KUBERNETES" "KUBERNETES_MIRROR" "SITES";
            "Other registries' clients" in "docs/compatibility/":
                $($interface)+ "MIGRATION_ZOOKEEPER" "MIGRATION";
            "Reference" in "docs/reference/":
                "CONFIGURATION" "COMMANDS" "POLICIES" "NOTIFICATIONS" "LIMITS" "OVERLOAD" "ERRORS"
                "METRICS"
                "PERFORMANCE" = "docs/PERFORMANCE.md"
                "FAULTS" = "benchmarks/FAULTS.md"
                "CHANGELOG" = "CHANGELOG.md";
            "Rules and exceptions" in "docs/reference/":
                "TRAFFIC_REFERENCE" "KEYS_REFERENCE" "SECURITY_REFERENCE" "OPERATIONS_REFERENCE"
                "SITES_REFERENCE" "ZOOKEEPER_REFERENCE" "ETCD_REFERENCE" "CONSUL_REFERENCE"
                "MIRROR_REFERENCE";
            "HTTP requests" in "docs/reference/":
                "REQUESTS" "REQUESTS_ACCESS" "REQUESTS_CLUSTER" "REQUESTS_KEYS" "REQUESTS_LOCKS"
                "REQUESTS_OPERATION" "REQUESTS_POLICIES" "REQUESTS_SERVICES" "REQUESTS_SESSIONS"
                "REQUESTS_SITES" "REQUESTS_WATCH" "REQUESTS_ZNODES";
            "Contribute" in "": "ARCHITECTURE" "TESTS" = "tests/README.md";
        }
    };
}

/// All pages, in order. The first one is the site's home page.
static PAGES: LazyLock<Vec<Page>> = LazyLock::new(|| with_interfaces!(all_pages));

macro_rules! files {
    ($($file:literal)+) => {
        &[$(asset!($file)),+]
    };
}

/// The files that pages embed or link to. The site serves them by file name, without their
/// directories.
static FILES: &[Asset] = files! {
    "docs/images/console.png" "docs/images/design.svg" "docs/images/concepts.svg"
    "docs/images/partition.svg" "benchmarks/FAULTS.svg" "benchmarks/FAULTS.jsonl"
    "src/protocols/manual/web/search.js" "src/protocols/manual/web/moved.js"
    "src/protocols/manual/web/style.css"
    "config/node.toml" "config/cluster-3/1.toml" "config/nginx-upstream.conf.j2"
    "config/envoy-endpoints.json.j2"
    "config/monitoring/prometheus-rules.yml" "config/monitoring/grafana-dashboard.json" "packaging/kubernetes/roost.yaml"
    "packaging/kubernetes/roost-automatic.yaml"
};
/// The generated scripts that contain the text of every section, the search index, and the names
/// of earlier releases.
const SECTIONS: &str = "sections.js";
const INDEX: &str = "search-index.js";
const MOVED_NAMES: &str = "moved-names.js";

/// The manual for this version of roost.
#[derive(Debug)]
pub struct Manual {
    sources: Sources,
    /// The URL of the web console, relative to the pages.
    console: Option<&'static str>,
    site: OnceLock<BTreeMap<String, Vec<u8>>>,
}

impl Manual {
    /// Creates the manual. The site is built lazily, on first use.
    pub fn new(sources: Sources) -> Manual {
        Manual { sources, console: None, site: OnceLock::new() }
    }

    /// Adds a link to the web console to every page of the site.
    pub fn with_console_link(self, console: &'static str) -> Manual {
        Manual { console: Some(console), ..self }
    }

    /// Returns the name and title of every page.
    pub fn pages(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        PAGES.iter().map(|page| (page.name, page.title()))
    }

    /// Returns a page as Markdown. `name` is the page's name in any case, or the path of its file,
    /// in this release or an earlier one.
    pub fn markdown(&self, name: &str) -> Option<String> {
        let name = page_name(name);
        let name = moved::successor(name).unwrap_or(name);
        let has_name = |page: &&Page| page.name.eq_ignore_ascii_case(name);
        PAGES.iter().find(has_name).map(|page| self.expand(page))
    }

    /// Returns a section and its subsections as Markdown. `name` has the form `PAGE#anchor`, as in
    /// this release or an earlier one.
    pub fn section(&self, name: &str) -> Option<String> {
        let (page, anchor) = name.split_once('#')?;
        if let Some(successor) = moved::successor(&format!("{}#{anchor}", page_name(page))) {
            return self.section(successor).or_else(|| self.markdown(successor));
        }

        let markdown = self.markdown(page)?;
        let (_, sections) = html::render(&markdown, |_| None);

        let mut rest = sections.iter().skip_while(|section| section.anchor != anchor);
        let section = rest.next()?;
        let next = rest.find(|next| next.level <= section.level);
        let end = next.map_or(markdown.len(), |next| next.offset);
        Some(format!("{}\n", markdown[section.offset..end].trim_end()))
    }

    /// Returns up to `limit` sections that match `query`, in the same order as the site's search.
    pub fn search(&self, query: &str, limit: usize) -> Vec<SearchResult> {
        let (_, sections) = self.render_pages();
        let found = build_index(&sections).search(query).into_iter().take(limit);
        let results = found.map(|position| {
            let (page, section) = &sections[position];
            SearchResult {
                name: format!("{}#{}", page.name, section.anchor),
                title: page.title(),
                heading: section.heading.clone(),
                text: section.text.clone(),
            }
        });
        results.collect()
    }

    /// Returns all files of the site, keyed by name.
    pub fn site(&self) -> &BTreeMap<String, Vec<u8>> {
        self.site.get_or_init(|| self.build())
    }

    /// Returns a page's Markdown with its generated part filled in.
    fn expand(&self, page: &Page) -> String {
        let Some((before, rest)) = page.text.split_once("<!-- generated: ") else {
            return page.text.to_string();
        };
        let (name, _) = rest.split_once(" -->").unwrap_or((rest, ""));

        let text = match name {
            "commands" => (self.sources.commands)(),
            "configuration" => reference::configuration(),
            "errors" => reference::errors((self.sources.errors)()),
            "limits" => reference::limits(),
            "metrics" => reference::metrics(),
            "requests" => reference::all_requests(&(self.sources.requests)()),
            _ => match name.strip_prefix("requests ") {
                Some(group) => reference::requests(&(self.sources.requests)(), group),
                None => String::new(),
            },
        };
        format!("{before}{text}")
    }

    /// Returns the HTML of each page, and the sections of all pages.
    fn render_pages(&self) -> (Vec<String>, Vec<(&'static Page, Section)>) {
        let mut bodies = Vec::new();
        let mut sections = Vec::new();
        for page in PAGES.iter() {
            let (body, page_sections) =
                html::render(&self.expand(page), |link| resolve_link(page.file, link));
            bodies.push(body);
            sections.extend(page_sections.into_iter().map(|section| (page, section)));
        }
        (bodies, sections)
    }

    fn build(&self) -> BTreeMap<String, Vec<u8>> {
        let mut site = BTreeMap::new();
        for file in FILES {
            site.insert(file_name(file.path).to_owned(), file.bytes().into_owned());
        }

        let (bodies, sections) = self.render_pages();
        let index = build_index(&sections).to_json();
        site.insert(INDEX.to_owned(), format!("const INDEX = {index};\n").into_bytes());

        let sections: serde_json::Value =
            sections.into_iter().map(|(page, section)| section_entry(page, section)).collect();
        site.insert(SECTIONS.to_owned(), format!("const SECTIONS = {sections};\n").into_bytes());

        let moved = serde_json::json!(*moved::MOVED);
        site.insert(MOVED_NAMES.to_owned(), format!("const MOVED = {moved};\n").into_bytes());

        // Asset URLs include a checksum, so that browsers can cache them and still fetch new
        // versions.
        let mut checksum = crc32fast::Hasher::new();
        for bytes in site.values() {
            checksum.update(bytes);
        }
        let version = format!("{:08x}", checksum.finalize());

        for (page, body) in PAGES.iter().zip(bodies) {
            let document = self.render_document(page, &body, &version);

            // A copy, unlike a redirect, also works in a site that has been written to disk.
            for name in moved::former_pages(page.name).chain([page.name]) {
                site.insert(format!("{name}.html"), document.clone().into());
            }
        }
        site
    }

    /// Wraps a page's `body` in a complete HTML document, with the navigation.
    fn render_document(&self, page: &Page, body: &str, version: &str) -> String {
        let mut parts = String::new();
        let mut current_part = "";
        for entry in PAGES.iter() {
            if entry.part != current_part {
                current_part = entry.part;
                parts += &format!("<h2>{current_part}</h2>");
            }
            let current = if entry.name == page.name { " aria-current=\"page\"" } else { "" };
            let title = escape_html(entry.title());
            parts += &format!("<a href=\"{}.html\"{current}>{title}</a>", entry.name);
        }

        let console = self.console.map(|console| format!("<a href=\"{console}\">Console</a>"));
        format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width\">\n\
             <title>{title} – roost {release}</title>\n\
             <link rel=\"stylesheet\" href=\"style.css?{version}\">\n\
             <script defer src=\"{MOVED_NAMES}?{version}\"></script>\n\
             <script defer src=\"moved.js?{version}\"></script>\n\
             <script defer src=\"{SECTIONS}?{version}\"></script>\n\
             <script defer src=\"{INDEX}?{version}\"></script>\n\
             <script defer src=\"search.js?{version}\"></script>\n\
             <header><a href=\"index.html\">roost {release}</a>{console}<search>\
             <input type=\"search\" placeholder=\"Search the manual (/)\" aria-label=\"Search the manual\">\
             <ol hidden></ol></search></header>\n\
             <div><nav aria-label=\"Pages\">{parts}</nav>\n<main>\n{body}</main></div>\n</html>\n",
            title = escape_html(page.title()),
            release = env!("CARGO_PKG_VERSION"),
            console = console.unwrap_or_default(),
        )
    }
}

impl Page {
    fn new(part: &'static str, name: &'static str, source: &Asset) -> Page {
        Page { part, name, file: source.path, text: source.text() }
    }

    /// Returns the first heading.
    fn title(&self) -> &str {
        let heading = self.text.lines().find_map(|line| line.strip_prefix("# "));
        heading.unwrap_or(self.name)
    }

    /// Returns the factor for this page's scores in a search. Someone who asks a question usually
    /// wants a guide to the core, and rarely the history or the internals.
    fn search_weight(&self) -> f64 {
        match (self.part, self.name) {
            (_, "CONCEPTS") => 1.1,
            (_, "CHANGELOG") | ("Contribute", _) => 0.3,
            ("Guides", _) => 1.0,
            ("Operations", _) => 0.9,
            ("" | "Client libraries" | "Chaos suite" | "Other registries' clients", _) => 0.85,
            ("Reference", _) => 0.8,
            _ => 0.6,
        }
    }
}

fn build_index(sections: &[(&Page, Section)]) -> Index {
    let mut documents = Vec::new();
    // The sections that contain the current one. Each page starts with a heading of level 1.
    let mut parents: Vec<&Section> = Vec::new();
    for (page, section) in sections {
        parents.retain(|parent| parent.level < section.level);
        documents.push(Document {
            context: parents.iter().map(|parent| parent.heading.as_str()).collect(),
            heading: &section.heading,
            text: &section.text,
            weight: page.search_weight(),
        });
        parents.push(section);
    }
    Index::new(&documents)
}

/// Returns a section's entry in the site's list of sections: URL, page title, heading and text.
fn section_entry(page: &Page, Section { anchor, heading, text, .. }: Section) -> serde_json::Value {
    serde_json::json!([format!("{}.html#{anchor}", page.name), page.title(), heading, text])
}

/// Returns the page name in `reference`, which is a name such as `backup`, or a path such as
/// `docs/operations/BACKUP.md`. Until 0.13.0, paths had no folder after `docs/`.
fn page_name(reference: &str) -> &str {
    if reference.starts_with("docs/") {
        return file_name(reference).trim_end_matches(".md");
    }

    // A bare `README.md` has always selected the page of that name, and not the home page.
    let page = PAGES.iter().find(|page| page.file == reference && reference.contains('/'));
    page.map_or(reference.trim_end_matches(".md"), |page| page.name)
}

/// Returns the file name in a path.
fn file_name(file: &str) -> &str {
    file.rsplit('/').next().unwrap_or(file)
}

/// Resolves the link `to`, found in the repository file `from`, to its target on the site. Returns
/// `None` if the site does not have that file.
fn resolve_link(from: &str, to: &str) -> Option<LinkTarget> {
    if to.starts_with("https://") || to.starts_with("http://") || to.starts_with('#') {
        return Some(LinkTarget { address: to.to_owned(), title: None });
    }

    let (path, anchor) = to.split_once('#').unwrap_or((to, ""));
    let mut segments: Vec<&str> = from.split('/').collect();
    segments.pop();
    for segment in path.split('/') {
        match segment {
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let path = segments.join("/");

    if FILES.iter().any(|file| file.path == path) {
        return Some(LinkTarget { address: file_name(&path).to_owned(), title: None });
    }
    let page = PAGES.iter().find(|page| page.file == path)?;
    let anchor = if anchor.is_empty() { String::new() } else { format!("#{anchor}") };
    Some(LinkTarget { address: format!("{}.html{anchor}", page.name), title: Some(page.title()) })
}
