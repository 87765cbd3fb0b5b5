//! Turns errors in the configuration file into user-friendly messages.

use roost_net::text::{NO_BREAK_SPACE, NO_BREAK_SPACE_HINT};

use super::Config;

/// Condenses toml's multi-line error, which draws the location, into a single line with the line
/// number and the key.
pub(super) fn format_error(text: &str, err: &toml::de::Error) -> String {
    let message = humanize_type_name(err.message()).replace('\n', "; ");
    let Some(span) = err.span() else { return message };

    let before = &text[..span.start.min(text.len())];
    let number = before.matches('\n').count();
    let line = text.lines().nth(number).unwrap_or_default();

    let is_section = |line: &&str| line.starts_with('[');
    let section = before.lines().map(str::trim).rfind(is_section).unwrap_or_default();
    let section = section.trim_matches(['[', ']']);
    let key = match line.split_once('=') {
        Some((key, _)) if section.is_empty() => format!("{}: ", key.trim()),
        Some((key, _)) => format!("{section}.{}: ", key.trim()),
        None => String::new(),
    };

    if line.contains(NO_BREAK_SPACE) && is_fixed_by_regular_spaces(text, number) {
        return format!("line {}: {NO_BREAK_SPACE_HINT}", number + 1);
    }
    format!("line {}: {key}{message}", number + 1)
}

/// Returns whether the error in the line with the zero-based `number` goes away once no-break
/// spaces are replaced. They are harmless in comments and in most strings.
fn is_fixed_by_regular_spaces(text: &str, number: usize) -> bool {
    let text = text.replace(NO_BREAK_SPACE, " ");
    let span = toml::from_str::<Config>(&text).err().and_then(|err| err.span());
    span.is_none_or(|span| text[..span.start.min(text.len())].matches('\n').count() != number)
}

/// Replaces the Rust type name at the end of `message` with a description of what to write.
fn humanize_type_name(message: &str) -> String {
    let Some((rest, name)) = message.rsplit_once(", expected ") else { return message.to_owned() };
    let expected = match name {
        "u8" | "u16" | "u32" | "u64" | "usize" => "an integer without quotes, such as 100",
        "a string" => "a quoted string",
        "a boolean" => "true or false",
        "a sequence" => "a list of strings, such as [\"a\", \"b\"]",
        other => other,
    };
    format!("{rest}, expected {expected}")
}
