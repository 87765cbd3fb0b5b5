//! Consul's `?filter=` expressions: field comparisons combined with `and`, `or`, `not` and
//! parentheses.
//!
//! The grammar follows `grammar/grammar.peg` in hashicorp/go-bexpr.

use regex::{Regex, RegexBuilder};
use serde_json::Value;

use roost_core::types::ensure;

/// The maximum nesting depth of an expression, which bounds the parser's recursion.
const DEPTH_MAX: usize = 64;
/// The maximum size of a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Fields that are maps with user-defined keys. All other objects have a fixed set of fields.
const MAP_FIELDS: [&str; 6] =
    ["Meta", "ServiceMeta", "NodeMeta", "TaggedAddresses", "ServiceTaggedAddresses", "Definition"];

/// A parsed filter expression.
#[derive(Clone, Debug)]
pub(super) enum Filter {
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
    /// Applies `test` to the field at the selector path `field`. `negated` inverts the result.
    Test {
        field: Vec<String>,
        test: Operator,
        negated: bool,
    },
}

/// A matching operator and its operand.
#[derive(Clone, Debug)]
pub(super) enum Operator {
    Equals(String),
    /// The field is a list, string or map that contains the value.
    Contains(String),
    /// The field is a string in which the regular expression matches anywhere.
    Matches(Regex),
    Empty,
}

/// A token of an expression: a word, a symbol or a quoted string.
#[derive(Debug)]
struct FilterToken {
    text: String,
    is_quoted: bool,
}

const SYMBOLS: [&str; 7] = ["==", "!=", "(", ")", "[", "]", "."];

impl FilterToken {
    fn is(&self, expected: &str) -> bool {
        !self.is_quoted && self.text == expected
    }

    fn is_symbol(&self) -> bool {
        !self.is_quoted && SYMBOLS.contains(&&*self.text)
    }
}

impl Filter {
    /// Parses an expression. Fails with a description of the syntax error.
    pub(super) fn parse(text: &str) -> Result<Filter, String> {
        let mut tokens = tokenize(text)?;
        tokens.reverse();
        let mut parser = Parser { tokens, depth: 0 };

        let filter = parser.parse_or()?;
        match parser.tokens.pop() {
            None => Ok(filter),
            Some(token) => Err(format!("unexpected {:?}", token.text)),
        }
    }

    /// Checks that every selector refers to an existing field. `example` is an entry with all
    /// fields present.
    pub(super) fn validate_selectors(&self, example: &Value) -> Result<(), String> {
        match self {
            Filter::And(terms) | Filter::Or(terms) => {
                terms.iter().try_for_each(|term| term.validate_selectors(example))
            }
            Filter::Not(filter) => filter.validate_selectors(example),
            Filter::Test { field, .. } => {
                if selector_exists(example, field) {
                    Ok(())
                } else {
                    Err(format!("Selector {:?} is not valid", field.join(".")))
                }
            }
        }
    }

    pub(super) fn matches(&self, entry: &Value) -> bool {
        match self {
            Filter::And(terms) => terms.iter().all(|term| term.matches(entry)),
            Filter::Or(terms) => terms.iter().any(|term| term.matches(entry)),
            Filter::Not(filter) => !filter.matches(entry),
            Filter::Test { field, test, negated: is_not } => {
                field_matches(entry, field, test, *is_not)
            }
        }
    }
}

fn selector_exists(example: &Value, field: &[String]) -> bool {
    let Some((first, rest)) = field.split_first() else { return true };
    match example {
        Value::Array(items) => items.first().is_some_and(|item| selector_exists(item, field)),
        Value::Object(fields) => match fields.get(first) {
            Some(_) if MAP_FIELDS.contains(&first.as_str()) => true,
            Some(value) => selector_exists(value, rest),
            None => false,
        },
        _ => false,
    }
}

/// Applies `test` to the selector path `field` within `value`. A list of objects matches if any
/// element does.
fn field_matches(value: &Value, field: &[String], test: &Operator, negated: bool) -> bool {
    let passes = match (value, field.split_first()) {
        (Value::Array(items), Some(_)) => {
            return items.iter().any(|item| field_matches(item, field, test, negated));
        }
        (_, Some((first, rest))) => match value.get(first) {
            Some(value) => return field_matches(value, rest, test, negated),
            None => matches!(test, Operator::Empty),
        },
        (value, None) => match test {
            Operator::Equals(text) => equals_literal(value, text),
            Operator::Contains(text) => contains(value, text),
            Operator::Matches(pattern) => value.as_str().is_some_and(|text| pattern.is_match(text)),
            Operator::Empty => is_empty(value),
        },
    };
    passes != negated
}

fn equals_literal(value: &Value, text: &str) -> bool {
    match value {
        Value::String(value) => value == text,
        Value::Null => text.is_empty(),
        Value::Bool(value) => text.parse() == Ok(*value),
        Value::Number(value) => value.to_string() == text,
        Value::Array(_) | Value::Object(_) => false,
    }
}

fn contains(value: &Value, text: &str) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| equals_literal(item, text)),
        Value::Object(fields) => fields.contains_key(text),
        Value::String(value) => value.contains(text),
        _ => false,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::String(value) => value.is_empty(),
        value => value.is_null(),
    }
}

fn tokenize(text: &str) -> Result<Vec<FilterToken>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let is_quoted = first == '"' || first == '`';
        let (text, after) = if is_quoted {
            read_quoted(&rest[1..], first)?
        } else {
            let is_word_char = |c: char| c.is_alphanumeric() || "_-/:@".contains(c);
            let symbol = SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol));
            let word_len = || rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
            let end = symbol.map_or_else(word_len, str::len);
            ensure!(end > 0, "unexpected {first:?}");
            (rest[..end].to_owned(), &rest[end..])
        };

        tokens.push(FilterToken { text, is_quoted });
        rest = after.trim_start();
    }
    Ok(tokens)
}

/// Reads a string up to the closing `quote`, and returns it with the remaining input.
///
/// Within double quotes, a backslash escapes only a quote or another backslash. Before any other
/// character it is kept, so that regular expressions need no double escaping.
fn read_quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let mut content = String::new();
    let mut chars = text.char_indices();
    while let Some((index, c)) = chars.next() {
        match c {
            c if c == quote => return Ok((content, &text[index + c.len_utf8()..])),
            '\\' if quote == '"' => {
                let next = chars.next().map(|(_, next)| next);
                if !matches!(next, Some('"' | '\\')) {
                    content.push('\\');
                }
                content.extend(next);
            }
            c => content.push(c),
        }
    }
    Err("missing closing quote".to_owned())
}

fn compile_regex(text: &str) -> Result<Regex, String> {
    let parsed = RegexBuilder::new(text).size_limit(PATTERN_BYTES_MAX).build();
    parsed.map_err(|err| format!("{text:?} is not a valid regular expression: {err}"))
}

/// A recursive descent parser.
struct Parser {
    /// The remaining tokens in reverse order, so that `pop` returns the next one.
    tokens: Vec<FilterToken>,
    depth: usize,
}

impl Parser {
    fn parse_or(&mut self) -> Result<Filter, String> {
        let mut terms = vec![self.parse_and()?];
        while self.consume("or") {
            terms.push(self.parse_and()?);
        }
        Ok(Filter::Or(terms))
    }

    fn parse_and(&mut self) -> Result<Filter, String> {
        let mut terms = vec![self.parse_unary()?];
        while self.consume("and") {
            terms.push(self.parse_unary()?);
        }
        Ok(Filter::And(terms))
    }

    fn parse_unary(&mut self) -> Result<Filter, String> {
        if self.consume("not") {
            return Ok(Filter::Not(Box::new(self.parse_nested(Parser::parse_unary)?)));
        }

        if self.consume("(") {
            let filter = self.parse_nested(Parser::parse_or)?;
            return if self.consume(")") {
                Ok(filter)
            } else {
                Err("missing closing parenthesis".to_owned())
            };
        }

        self.parse_match()
    }

    fn parse_match(&mut self) -> Result<Filter, String> {
        // `value in Field` and `value not in Field`.
        if self.is_word_at(1, "in") || self.is_word_at(1, "not") && self.is_word_at(2, "in") {
            let test = Operator::Contains(self.parse_value()?);
            let negated = self.consume("not");

            // Skip the `in`.
            self.tokens.pop();
            return Ok(Filter::Test { field: self.parse_selector()?, test, negated });
        }

        let field = self.parse_selector()?;
        if self.consume("is") {
            let negated = self.consume("not");
            return if self.consume("empty") {
                Ok(Filter::Test { field, test: Operator::Empty, negated })
            } else {
                Err("expected empty".to_owned())
            };
        }

        let negated = self.consume("not");
        let Some(token) = self.tokens.pop() else {
            return Err(format!("expected a comparison after {}", field.join(".")));
        };
        let (test, negated) = match &*token.text {
            "==" | "!=" if token.is_symbol() && !negated => {
                (Operator::Equals(self.parse_value()?), token.text == "!=")
            }
            "contains" if !token.is_quoted => (Operator::Contains(self.parse_value()?), negated),
            "matches" if !token.is_quoted => {
                (Operator::Matches(compile_regex(&self.parse_value()?)?), negated)
            }
            other => return Err(format!("expected a comparison, found {other:?}")),
        };
        Ok(Filter::Test { field, test, negated })
    }

    /// Parses a selector such as `Service.Meta.zone` or `Service.Meta["zone"]`.
    fn parse_selector(&mut self) -> Result<Vec<String>, String> {
        let mut field = vec![match self.tokens.pop() {
            Some(token) if !token.is_quoted && !token.is_symbol() => token.text,
            Some(token) => return Err(format!("expected a field, found {:?}", token.text)),
            None => return Err("expected a field".to_owned()),
        }];

        loop {
            let is_index = self.consume("[");
            if !is_index && !self.consume(".") {
                return Ok(field);
            }
            field.push(self.parse_value()?);
            let is_closed = !is_index || self.consume("]");
            ensure!(is_closed, "missing closing bracket");
        }
    }

    fn parse_value(&mut self) -> Result<String, String> {
        match self.tokens.pop() {
            Some(token) if !token.is_symbol() => Ok(token.text),
            Some(token) => Err(format!("expected a value, found {:?}", token.text)),
            None => Err("expected a value".to_owned()),
        }
    }

    /// Returns whether the token `ahead` positions after the next one is the word `expected`.
    fn is_word_at(&self, ahead: usize, expected: &str) -> bool {
        let index = self.tokens.len().checked_sub(ahead + 1);
        index.and_then(|index| self.tokens.get(index)).is_some_and(|token| token.is(expected))
    }

    /// Consumes the next token if it is the word or symbol `expected`.
    fn consume(&mut self, expected: &str) -> bool {
        self.tokens.pop_if(|token| token.is(expected)).is_some()
    }

    /// Runs `parse` one nesting level deeper. Fails if that would exceed `DEPTH_MAX`.
    fn parse_nested(
        &mut self,
        parse: impl Fn(&mut Parser) -> Result<Filter, String>,
    ) -> Result<Filter, String> {
        ensure!(
            self.depth < DEPTH_MAX,
            "the expression is nested more than {DEPTH_MAX} levels deep"
        );
        self.depth += 1;
        let filter = parse(self);
        self.depth -= 1;
        filter
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn filters_match_entries_by_field() {
        let entry = json!({
            "Node": {"Node": "h1"},
            "Service": {"ID": "shop-1", "Port": 8080, "Tags": ["v1", "a.b"], "Meta": {"zone": "a", "k-1": "x"}},
            "Checks": [{"Status": "passing"}, {"Status": "warning"}]
        });

        for (text, expected) in [
            (r#"Service.Meta.zone == "a""#, true),
            (r#"Service.Meta.zone == a"#, true),
            (r#"Service.Meta.zone != "a""#, false),
            (r#"Service.Meta["k-1"] == `x`"#, true),
            (r#"Service.Meta.other == "a""#, false),
            (r#"Service.Meta.other != "a""#, true),
            (r#"Service.Port == 8080"#, true),
            (r#""v1" in Service.Tags"#, true),
            (r#"v1 in Service.Tags"#, true),
            (r#""v2" in Service.Tags"#, false),
            (r#""v2" not in Service.Tags"#, true),
            (r#"Checks not contains x"#, true),
            (r#"Service.Tags contains "a.b""#, true),
            (r#"Service.Tags not contains "a.b""#, false),
            (r#"Service.ID matches "^shop-\d$""#, true),
            (r#"Service.ID matches "^shop-\\d$""#, true),
            (r#"Service.ID matches `hop`"#, true),
            (r#"Service.ID not matches "^hop""#, true),
            (r#"Service.Meta.other matches ".""#, false),
            (r#"Service.Tags is empty"#, false),
            (r#"Service.Tags is not empty"#, true),
            (r#"zone in Service.Meta"#, true),
            (r#"Checks.Status == "warning""#, true),
            (r#"Checks.Status == "critical""#, false),
            (r#"not (Service.ID == x or Node.Node == h1)"#, false),
            (r#"Service.ID == x or Node.Node == h1 and v1 in Service.Tags"#, true),
        ] {
            let filter = Filter::parse(text).unwrap_or_else(|err| panic!("{text}: {err}"));
            assert_eq!(filter.validate_selectors(&entry), Ok(()), "{text}");
            assert_eq!(filter.matches(&entry), expected, "{text}");
        }
    }

    #[test]
    fn a_long_flat_expression_is_not_nested() {
        let terms: Vec<String> = (0..200).map(|number| format!("ID == {number}")).collect();
        let entry = json!({"ID": 199});

        assert!(Filter::parse(&terms.join(" or ")).unwrap().matches(&entry));
        assert!(!Filter::parse(&terms.join(" and ")).unwrap().matches(&entry));
    }

    #[test]
    fn invalid_expressions_are_rejected_with_a_reason() {
        for (text, expected) in [
            ("", "expected a field"),
            ("Service.ID", "expected a comparison"),
            ("Service.ID == ", "value"),
            (r#"Service.ID == "x"#, "quote"),
            ("(Service.ID == x", "parenthesis"),
            ("Service.ID == x )", "unexpected"),
            ("Service.ID = x", "unexpected"),
            ("Service.ID matches `(`", "regular expression"),
            ("Service.ID matches `(a{1000}){1000}`", "size limit"),
            ("Service.Tags is full", "empty"),
            ("Service.Meta[\"a\" == b", "bracket"),
            (&"not ".repeat(100_000), "nested"),
            (&"(".repeat(100_000), "nested"),
            (&"a == b and ".repeat(1_000), "expected a field"),
        ] {
            let err = Filter::parse(text).unwrap_err();
            assert!(err.contains(expected), "{:.40}: {err}", text);
        }

        let filter = Filter::parse("Service.Colour == red").unwrap();
        assert!(
            filter
                .validate_selectors(&json!({"Service": {"ID": ""}}))
                .unwrap_err()
                .contains("Colour")
        );
    }
}
