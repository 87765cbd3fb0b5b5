//! Generates the reference sections of the manual, as Markdown, from what the source code already
//! states.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::Value;

use roost_core::limits::{LISTED, Limit};

use super::{ErrorCode, PAGES, html};
use crate::assets::{Asset, asset};

/// The example configuration, which lists every key with its default and description.
/// `tests/tidy.rs` checks it against the code.
const CONFIGURATION: Asset = asset!("config/node.toml");

macro_rules! interface_limits {
    ($($folder:ident $page:literal)+) => {
        [$(($page, crate::$folder::limits::LIMITS)),+]
    };
}

/// The manual page and the limits of each protocol for other registries' clients.
const INTERFACES: &[(&str, &[Limit])] = &with_interfaces!(interface_limits);

/// A Markdown table that is built row by row.
struct Table(String);

impl Table {
    fn new(columns: &[&str]) -> Table {
        let names = columns.join(" | ");
        Table(format!("| {names} |\n|{}\n", "---|".repeat(columns.len())))
    }

    fn add_row(&mut self, cells: &[&str]) {
        // A line break would end the row.
        let one_line = |cell: &&str| cell.replace('|', "\\|").replace('\n', " ");
        let cells: Vec<String> = cells.iter().map(one_line).collect();
        writeln!(self.0, "| {} |", cells.join(" | ")).expect("a text takes everything");
    }
}

/// Turns every `docs/FOLDER/NAME.md` in `text` into a link from a page in `docs/reference/`.
fn link_pages(text: &str) -> String {
    let mut linked = text.to_owned();
    for page in PAGES.iter() {
        let Some(path) = page.file.strip_prefix("docs/") else { continue };
        let target = match path.strip_prefix("reference/") {
            Some(sibling) => sibling.to_owned(),
            None => format!("../{path}"),
        };
        linked = linked.replace(page.file, &format!("[{}.md]({target})", page.name));
    }
    linked
}

/// Renders the configuration reference: a table of keys for each section.
pub(super) fn configuration() -> String {
    let is_name = |key: &str| key.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let mut sections = String::new();
    let mut table: Option<Table> = None;
    let mut description = String::new();

    let finish_table = |table: &mut Option<Table>, sections: &mut String| {
        *sections += &table.take().map(|table| table.0).unwrap_or_default();
    };

    for line in CONFIGURATION.text().lines() {
        if let Some(section) = line.strip_prefix('[') {
            finish_table(&mut table, &mut sections);
            sections += &format!("\n## [{section}\n\n");
            table = Some(Table::new(&["key", "default", "description"]));
            description.clear();
            continue;
        }

        // A commented-out key shows its default. Other comments describe the next key.
        let Some(table) = &mut table else { continue };
        let uncommented = line.strip_prefix("# ").unwrap_or(line);
        match uncommented.split_once(" = ").filter(|(key, _)| is_name(key)) {
            Some((key, value)) => {
                // A key that is not commented out has no default.
                let default =
                    if uncommented == line { String::new() } else { format!("`{value}`") };
                table.add_row(&[&format!("`{key}`"), &default, &link_pages(description.trim())]);
                description.clear();
            }
            None => description = format!("{description} {uncommented}"),
        }
    }

    finish_table(&mut table, &mut sections);
    sections
}

/// Renders the limits that users can reach or configure.
pub(super) fn limits() -> String {
    let per_protocol = INTERFACES.iter().map(|(name, limits)| {
        let page = PAGES.iter().find(|page| page.name == *name);
        (page.expect("every interface has a page").title(), *limits)
    });

    let mut text = String::new();
    for (heading, limits) in LISTED.into_iter().chain(per_protocol) {
        let mut table =
            Table::new(&["name", "value", "description, and what happens at the limit"]);
        for limit in limits {
            let description = limit.about.replace("[`", "`").replace("`]", "`");
            table.add_row(&[
                &format!("`{}`", limit.name),
                &format_limit(limit),
                description.trim(),
            ]);
        }
        text += &format!("\n## {heading}\n\n{}", table.0);
    }
    text
}

/// Formats a limit's value for people. For example, a byte limit of 4,194,304 becomes "4 MiB".
fn format_limit(limit: &Limit) -> String {
    let value = limit.value;
    if limit.name.contains("BYTES") && value.is_multiple_of(1 << 20) {
        format!("{} MiB", value >> 20)
    } else if limit.name.contains("BYTES") && value.is_multiple_of(1 << 10) {
        format!("{} KiB", value >> 10)
    } else {
        group_thousands(value)
    }
}

fn group_thousands(value: u64) -> String {
    let digits = value.to_string();
    let mut grouped = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Renders the table of all metrics.
pub(super) fn metrics() -> String {
    let mut table = Table::new(&["metric", "description"]);
    for (name, description) in crate::metrics::all() {
        table.add_row(&[&format!("`{name}`"), description]);
    }
    table.0
}

/// Renders the list of error codes.
pub(super) fn errors(mut codes: Vec<ErrorCode>) -> String {
    codes.sort();
    let mut text = String::new();
    for ErrorCode { status, name, number, meaning } in codes {
        let number = number.map(|number| format!(", {number}")).unwrap_or_default();
        text += &format!("## {name}\n\n{status}{number}: {meaning}\n\n");
    }
    text
}

/// Iterates over the operations in the OpenAPI document, as their tag, heading and definition.
fn operations(document: &Value) -> impl Iterator<Item = (&str, String, &Value)> {
    let paths = document["paths"].as_object().into_iter().flatten();
    // Skip the namespaced variants, which duplicate other operations.
    paths.filter(|(url, _)| !url.starts_with("/v1/ns/")).flat_map(|(url, item)| {
        item.as_object().into_iter().flatten().map(move |(method, operation)| {
            let group = operation["tags"][0].as_str().unwrap_or_default();
            (group, format!("{} {url}", method.to_uppercase()), operation)
        })
    })
}

/// Renders an index of all operations, grouped by tag, with links to their descriptions.
pub(super) fn all_requests(document: &str) -> String {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    let mut groups: BTreeMap<&str, Table> = BTreeMap::new();
    for (group, heading, operation) in operations(&document) {
        let page = group.to_uppercase();
        let link = format!("[{heading}](REQUESTS_{page}.md#{})", html::anchor(&heading));
        let table = groups.entry(group).or_insert_with(|| Table::new(&["request", "description"]));
        table.add_row(&[&link, operation["summary"].as_str().unwrap_or_default()]);
    }

    let sections = groups.into_iter().map(|(group, table)| {
        let (first, rest) = group.split_at(group.len().min(1));
        format!("\n## {}{rest}\n\n{}", first.to_uppercase(), table.0)
    });
    sections.collect()
}

/// Renders the operations that have the tag `group`, with their fields.
pub(super) fn requests(document: &str, group: &str) -> String {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    let mut text = String::new();
    for (tag, heading, operation) in operations(&document) {
        if tag == group {
            text += &format!("\n## {heading}\n\n{}", render_operation(&document, operation));
        }
    }
    text
}

/// The parameters that nearly every operation accepts, identified by the start of their
/// descriptions. They are left out of the tables, because `docs/guides/HTTP.md` explains them.
const COMMON_PARAMETERS: [&str; 4] = [
    "A session token.",
    "Makes the request safe to retry",
    "A zxid that the client had seen",
    "`TOKEN:PATH` of a lock.",
];

/// Renders one operation: its description, and the fields of its request and responses.
fn render_operation(document: &Value, operation: &Value) -> String {
    let text_of = |value: &Value| link_pages(value.as_str().unwrap_or_default());
    let mut text =
        format!("{} {}\n", text_of(&operation["summary"]), text_of(&operation["description"]));
    let mut table = Table::new(&["field", "in", "description"]);

    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let description = text_of(&parameter["description"]);
        if COMMON_PARAMETERS.iter().any(|common| description.starts_with(common)) {
            continue;
        }
        let name = parameter["name"].as_str().unwrap_or_default();
        let kind = parameter["in"].as_str().unwrap_or_default();
        let location = format_location(kind, kind != "path" && parameter["required"] == true);
        let description = with_values(document, &description, &[&parameter["schema"]]);
        table.add_row(&[&format!("`{name}`"), &location, &description]);
    }

    let body_description = text_of(&operation["requestBody"]["description"]);
    if !body_description.is_empty() {
        text += &format!("\nBody: {body_description}.\n");
    }
    add_body_rows(
        &mut table,
        document,
        &operation["requestBody"]["content"],
        "body",
        &body_description,
    );

    for (status, response) in operation["responses"].as_object().into_iter().flatten() {
        if status != "default" {
            add_body_rows(&mut table, document, &response["content"], status, "");
            let description = text_of(&response["description"]);
            text += &format!("\n{status}: {description}.\n");
        }
    }

    // Omit the table if it has only its two header lines.
    if table.0.lines().count() > 2 {
        text += &format!("\n{}", table.0);
    }
    text
}

/// Adds a row for each field of a request or response body. `kind` is `body` for a request, or the
/// status code of a response. A field is not marked as required if `body_description` gives a
/// default for it.
fn add_body_rows(
    table: &mut Table,
    document: &Value,
    content: &Value,
    kind: &str,
    body_description: &str,
) {
    for body in content.as_object().into_iter().flat_map(|kinds| kinds.values()) {
        visit_fields(document, &body["schema"], "", 0, &mut |name, is_required, description| {
            let has_default = body_description.contains(&format!("Default for `{name}`"));
            let location = format_location(kind, is_required && kind == "body" && !has_default);
            table.add_row(&[&format!("`{name}`"), &location, &link_pages(description)]);
        });
    }
}

fn format_location(location: &str, is_required: bool) -> String {
    if is_required { format!("{location}, required") } else { location.to_owned() }
}

/// Follows a schema's `$ref`, if it has one.
fn resolve_ref<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    let named = schema["$ref"].as_str().map(|name| name.trim_start_matches('#'));
    named.and_then(|name| document.pointer(name)).unwrap_or(schema)
}

/// Appends the allowed values to `description`, taking them from the first of `schemas` that is an
/// enum.
fn with_values(document: &Value, description: &str, schemas: &[&Value]) -> String {
    let values = schemas.iter().find_map(|schema| resolve_ref(document, schema)["enum"].as_array());
    let values: Vec<String> = values
        .into_iter()
        .flatten()
        .filter_map(|value| value.as_str().map(|value| format!("`{value}`")))
        .collect();
    if values.is_empty() {
        description.to_owned()
    } else {
        format!("{description} Values: {}.", values.join(", ")).trim_start().to_owned()
    }
}

/// How many levels of nested fields are listed.
const DEPTH_MAX: usize = 2;

/// Calls `visit` for each field of `schema`, with its name, whether it is required, and its
/// description.
fn visit_fields(
    document: &Value,
    schema: &Value,
    prefix: &str,
    depth: usize,
    visit: &mut dyn FnMut(&str, bool, &str),
) {
    let schema = resolve_ref(document, schema);
    for part in ["allOf", "oneOf", "anyOf"] {
        for variant in schema[part].as_array().into_iter().flatten() {
            visit_fields(document, variant, prefix, depth, visit);
        }
    }
    if schema["items"].is_object() {
        visit_fields(document, &schema["items"], &format!("{prefix}[]"), depth, visit);
    }

    let required: Vec<&str> =
        schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let mut properties: Vec<(&String, &Value)> =
        schema["properties"].as_object().into_iter().flatten().collect();
    // For a tagged union, list the tag field first.
    let is_tag = |field: &Value| field["enum"].as_array().is_some_and(|values| values.len() == 1);
    properties.sort_by_key(|(_, field)| !is_tag(field));

    for (name, field) in properties {
        // A nullable field has its description in one of its `oneOf` alternatives.
        let mut parts = vec![field];
        parts.extend(field["oneOf"].as_array().into_iter().flatten());
        let description = parts.iter().find_map(|part| part["description"].as_str());
        let description = match name.as_str() {
            _ if is_tag(field) => schema["description"].as_str(),
            "zxid" => description.or(Some("Same as the `Roost-Zxid` header.")),
            _ => description,
        };
        let description = with_values(document, description.unwrap_or_default(), &parts);

        let is_required = required.contains(&name.as_str());
        let name = match prefix {
            "" | "[]" => format!("{prefix}{name}"),
            _ => format!("{prefix}.{name}"),
        };
        visit(&name, is_required, &description);
        if depth < DEPTH_MAX {
            visit_fields(document, field, &name, depth + 1, visit);
        }
    }
}
