//! Preprocesses a template so that lines that contain only tags produce no output. All other lines
//! keep their whitespace and line break.
//!
//! The template engine's own option would also drop the line break after a tag on a line that has
//! other text.

/// A token of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TemplatePart<'a> {
    /// `{% … %}` or `{# … #}`.
    Tag(&'a str),
    /// Literal text, or an expression that is printed.
    Text(&'a str),
}

/// Strips the whitespace from the lines of `template` that contain only tags. The line break moves
/// into a comment, so that line numbers in errors stay correct.
pub(super) fn without_tag_lines(template: &str) -> String {
    let mut out = String::with_capacity(template.len());
    let mut line = Vec::new();
    let mut rest = template;
    let mut is_raw = false;

    while !rest.is_empty() {
        // After a `raw` tag, everything up to `endraw` is text, even if it looks like a tag.
        let part = if is_raw { TemplatePart::Text(raw_text(rest)) } else { first_part(rest) };
        is_raw = false;
        match part {
            TemplatePart::Tag(tag) => {
                rest = &rest[tag.len()..];
                is_raw = tag_keyword(tag) == "raw";
                line.push(part);
            }
            TemplatePart::Text(text) => {
                rest = &rest[text.len()..];
                for segment in text.split_inclusive('\n') {
                    line.push(TemplatePart::Text(segment));
                    if segment.ends_with('\n') {
                        emit_line(&mut out, &std::mem::take(&mut line));
                    }
                }
            }
        }
    }

    emit_line(&mut out, &line);
    out
}

/// Appends one line to `out`, without its whitespace if it contains only tags.
fn emit_line(out: &mut String, line: &[TemplatePart<'_>]) {
    let tags = line.iter().filter_map(|part| match part {
        TemplatePart::Tag(tag) => Some(*tag),
        TemplatePart::Text(_) => None,
    });
    let tags: Vec<&str> = tags.collect();

    // A plus sign in a tag asks to keep the surrounding whitespace.
    let keeps_whitespace =
        |tag: &&str| tag[2..].starts_with('+') || tag[..tag.len() - 2].ends_with('+');
    let has_text = line
        .iter()
        .any(|part| matches!(part, TemplatePart::Text(content) if !content.trim().is_empty()));

    match tags.split_last() {
        Some((last, others)) if !has_text && !tags.iter().any(keeps_whitespace) => {
            let has_line_break =
                matches!(line.last(), Some(TemplatePart::Text(text)) if text.ends_with('\n'));
            let trims = last[..last.len() - 2].ends_with('-');
            out.extend(others.iter().copied());

            // Hide the line break in a comment. After `raw` a comment would be printed, so put the
            // break inside the tag.
            if !has_line_break {
                out.push_str(last);
            } else if last.starts_with("{#") || tag_keyword(last) == "raw" {
                let end = last.len() - if trims { 3 } else { 2 };
                out.extend([&last[..end], "\n", &last[end..]]);
            } else {
                out.extend([*last, if trims { "{#\n-#}" } else { "{#\n#}" }]);
            }
        }
        _ => out.extend(line.iter().map(|part| match part {
            TemplatePart::Tag(text) | TemplatePart::Text(text) => *text,
        })),
    }
}

/// Returns the first token of the non-empty `template`.
fn first_part(template: &str) -> TemplatePart<'_> {
    let up_to = |end: Option<usize>| end.map_or(template, |end| &template[..end]);
    let starts_tag = |text: &str| ["{%", "{#", "{{"].iter().any(|start| text.starts_with(start));
    match template.get(..2) {
        // Pass an unterminated tag on as text, so that the template engine reports the error.
        Some("{%") => find_end(template, "%}")
            .map_or(TemplatePart::Text(template), |end| TemplatePart::Tag(&template[..end])),
        Some("{#") => {
            let end = template[2..].find("#}");
            end.map_or(TemplatePart::Text(template), |end| TemplatePart::Tag(&template[..end + 4]))
        }
        Some("{{") => TemplatePart::Text(up_to(find_end(template, "}}"))),
        _ => {
            let mut starts = template.match_indices('{').map(|(index, _)| index);
            TemplatePart::Text(up_to(starts.find(|index| starts_tag(&template[*index..]))))
        }
    }
}

/// Returns the offset just past the closing `delimiter` of a tag or expression. Ignores delimiters
/// inside strings.
fn find_end(template: &str, delimiter: &str) -> Option<usize> {
    let mut quote = None;
    let mut is_escaped = false;
    for (index, c) in template.char_indices().skip(2) {
        match quote {
            Some(_) if is_escaped => is_escaped = false,
            Some(_) if c == '\\' => is_escaped = true,
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if template[index..].starts_with(delimiter) => {
                return Some(index + delimiter.len());
            }
            None => quote = Some(c).filter(|c| matches!(c, '"' | '\'')),
        }
    }
    None
}

/// Returns the text before the `endraw` tag. Other tags in it are literal text.
fn raw_text(template: &str) -> &str {
    let mut tags = template.match_indices("{%").map(|(index, _)| index);
    let end = tags.find(|index| tag_keyword(&template[*index..]) == "endraw");
    end.map_or(template, |end| &template[..end])
}

/// Returns the keyword that a tag starts with.
fn tag_keyword(tag: &str) -> &str {
    let inner = tag[2..].trim_start_matches(['-', '+']).trim_start();
    let end = inner.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    &inner[..end.unwrap_or(inner.len())]
}

#[cfg(test)]
mod tests {
    use minijinja::{Environment, context};

    use super::without_tag_lines;

    fn rendered(template: &str) -> Result<String, minijinja::Error> {
        let mut environment = Environment::new();
        environment.set_keep_trailing_newline(true);
        environment.render_str(&without_tag_lines(template), context! { all => [1, 2] })
    }

    #[test]
    fn only_lines_that_consist_of_tags_vanish() {
        for (template, expected) in [
            ("a\n{% if all %}\n  b\n  {% endif %}  \nc\n", "a\n  b\nc\n"),
            // A line with other text keeps its line break.
            ("  x{% if all %} y{% endif %}\nz\n", "  x y\nz\n"),
            ("  {% if all %}y{% endif %}\nz", "  y\nz"),
            ("{{ all[0] }}{% if all %}{% endif %}\r\nz", "1\r\nz"),
            ("{% for n in all %}{{ n }} {% endfor %}\nz", "1 2 \nz"),
            ("{% if all %} {# why #}\r\n a\n{% endif %}{# #}", " a\n"),
            ("{#\n long\n#}\n{% set x = [\n1] %}\n{{ x[0] }}\n", "1\n"),
            ("{% for n in all -%}\n  {{ n }}\n{%- endfor %}\nz", "12z"),
            ("a\n  {%+ if all +%}\nb{% endif %}\n", "a\n  \nb\n"),
            ("{% set x = '%}' %}\n{{ '{% ' }}{{ x }}\n", "{% %}\n"),
            ("{% raw %}\n{% if %}\n {{ }}\n{% endraw %}\nz", "{% if %}\n {{ }}\nz"),
            ("é{ {%if all%}{%endif%}\n{%if all%}\n{%endif%}", "é{ \n"),
            ("", ""),
        ] {
            assert_eq!(rendered(template).unwrap(), expected, "{template:?}");
        }
    }

    #[test]
    fn errors_name_the_line_of_the_template() {
        for (template, line) in [
            ("{% if all %}\n{# #}\n{% endif %}\n{{ 1 + }}\n", 4),
            ("a\n{% if all", 2),
            ("a\n{% for %}\n", 2),
            ("a\n\n{% raw %}\n", 4),
            ("{", 0),
            ("a\n{# b", 2),
        ] {
            let found = rendered(template).err().and_then(|err| err.line()).unwrap_or_default();
            assert_eq!(found, line, "{template:?}");
        }
    }
}
