//! Prints keys under their own names, without taking the znode paths away from existing scripts.

use std::io::{IsTerminal, stdout};

use roost_client::client::model::KeyName;
use roost_core::types::{ZnodePath, display_path, is_key_label, key_label, key_pattern};

use super::output::{escape_controls, table, table_with_heading};

/// How a command prints the znodes that store keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathStyle {
    /// As in `/consul/kv/app/=port`.
    Paths,
    /// As in `consul:app/port`.
    Labels,
}

impl PathStyle {
    /// Returns the style in which the user wrote `argument`.
    pub(super) fn from_argument(argument: &str) -> PathStyle {
        if is_key_label(argument) { PathStyle::Labels } else { PathStyle::Paths }
    }

    /// Returns labels for a terminal, and paths for a script.
    pub(super) fn for_stdout() -> PathStyle {
        if stdout().is_terminal() { PathStyle::Labels } else { PathStyle::Paths }
    }

    /// Formats a path. As a label, the attributes of a key go by the name of the key.
    pub(super) fn show(self, path: &str) -> String {
        match self {
            PathStyle::Paths => path.to_owned(),
            PathStyle::Labels => escape_controls(&display_path(&item_path(path))),
        }
    }

    /// Formats a list of paths, in which each key appears only once.
    pub(super) fn show_all(self, paths: &[String]) -> Vec<String> {
        let mut shown: Vec<String> = paths.iter().map(|path| self.show(path)).collect();
        if self == PathStyle::Labels {
            shown.sort();
            shown.dedup();
        }
        shown
    }
}

/// Returns the path of the key whose attributes are at `path`, or else `path` itself.
fn item_path(path: &str) -> String {
    let key = ZnodePath::parse(path).ok().and_then(|path| KeyName::owner_of_part(&path));
    key.map_or_else(|| path.to_owned(), |key| key.to_string())
}

/// Formats a table that has a column `PATH` or `PATTERN`.
///
/// On a terminal, keys appear in that column under their labels. Scripts expect the paths there, so
/// they get the labels in a last column, if the table has any keys.
pub(super) fn table_with_keys<const N: usize>(
    heading: [&str; N],
    rows: impl Iterator<Item = Vec<String>>,
) -> String {
    let Some(column) = heading.iter().position(|name| ["PATH", "PATTERN"].contains(name)) else {
        return table_with_heading(heading, rows);
    };
    let label = |row: &[String]| match heading[column] {
        "PATH" => key_label(&item_path(&row[column])),
        _ => key_pattern(&row[column]),
    };

    let mut rows: Vec<Vec<String>> = rows.collect();
    if PathStyle::for_stdout() == PathStyle::Paths && rows.iter().any(|row| label(row).is_some()) {
        for row in &mut rows {
            row.push(label(row).unwrap_or_default());
        }
        rows.insert(0, heading.into_iter().chain(["KEY"]).map(str::to_owned).collect());
        return table(&rows);
    }

    for row in &mut rows {
        if let Some(label) = label(row) {
            row[column] = label;
        }
    }
    table_with_heading(heading, rows.into_iter())
}
