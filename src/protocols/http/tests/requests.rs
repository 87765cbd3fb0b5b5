//! Parses requests that are written as lines of text, such as
//! `[if-match: "0"] put /v1/znodes/a text`.

use std::collections::BTreeSet;

use serde_json::Value;

#[derive(Clone, Debug)]
pub(in crate::http) struct Request {
    pub(in crate::http) headers: Vec<(String, String)>,
    /// The method, in uppercase.
    pub(in crate::http) method: String,
    pub(in crate::http) uri: String,
    pub(in crate::http) body: String,
}

impl Request {
    pub(in crate::http) fn parse(mut text: &str) -> Request {
        let mut headers = Vec::new();
        while let Some((header, rest)) =
            text.strip_prefix('[').and_then(|inner| inner.split_once("] "))
        {
            let (name, value) = header.split_once(": ").unwrap();
            headers.push((name.to_owned(), value.to_owned()));
            text = rest;
        }

        let (method, rest) = text.split_once(' ').unwrap();
        let (uri, body) = rest.split_once(' ').unwrap_or((rest, ""));
        Request { headers, method: method.to_uppercase(), uri: uri.into(), body: body.into() }
    }

    /// Returns the OpenAPI operation that this request belongs to, such as `put /v1/znodes/{path}`.
    pub(in crate::http) fn operation(&self, document: &Value) -> String {
        let path = self.uri.split('?').next().unwrap();
        let matches_path = |template: &&String| {
            let segments = path.split('/');
            let names = template.split('/');
            // A znode path can have any number of segments.
            let has_same_length =
                template.ends_with("{path}") || segments.clone().count() == names.clone().count();
            has_same_length
                && names
                    .zip(segments)
                    .all(|(name, segment)| name == segment || name.starts_with('{'))
        };

        let templates = document["paths"].as_object().unwrap().keys().filter(matches_path);
        let found = templates.min_by_key(|template| template.matches('{').count());
        let template = found.unwrap_or_else(|| panic!("{path} is not in the document"));
        format!("{} {template}", self.method.to_lowercase())
    }
}

/// Returns the lines of a table, skipping blank lines and comments.
pub(in crate::http) fn lines(table: &'static str) -> impl Iterator<Item = &'static str> {
    table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns all operations in the OpenAPI document.
pub(in crate::http) fn operations(document: &Value) -> BTreeSet<String> {
    let paths = document["paths"].as_object().unwrap().iter();
    let operations = paths.flat_map(|(template, item)| {
        let methods = item.as_object().unwrap().keys();
        methods.map(move |method| format!("{method} {template}"))
    });
    operations.collect()
}
