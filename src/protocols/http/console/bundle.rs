//! Bundles the console's JavaScript modules into one script. Browsers fetch only a few files at a
//! time, so two dozen small files would load much more slowly than one large one.
//!
//! Each module becomes a function that returns its exports, so names in different modules do not
//! collide. The bundler relies on these conventions: imports come first, each export is a
//! declaration at the start of a line, and there are no import cycles.

use std::fmt::Write;

/// Bundles the module `name` and its transitive imports into one script. `read` returns the source
/// of a module.
pub(super) fn bundle(name: &str, read: &impl Fn(&str) -> String) -> String {
    let mut script = String::new();
    let mut done = Vec::new();
    append_module(name, read, &mut script, &mut done);
    script
}

/// Appends the module `name` to `script`, after its imports. `visited` lists the modules that were
/// already added.
fn append_module(
    name: &str,
    read: &impl Fn(&str) -> String,
    script: &mut String,
    visited: &mut Vec<String>,
) {
    if visited.iter().any(|known| known == name) {
        return;
    }
    visited.push(name.to_owned());

    let source = read(name);
    let mut code = String::new();
    let mut exports = String::new();
    for mut line in source.lines() {
        // Turn imports into destructuring. The minified lit-html files have several imports on one
        // line.
        while let Some((names, path, rest)) = parse_import(line) {
            let module = resolve_import(name, path);
            append_module(&module, read, script, visited);
            let names = names.trim().trim_start_matches("* as ").replace(" as ", ": ");
            write!(code, "const {names} = {};", module_variable(&module))
                .expect("writing to a string");
            line = rest;
        }

        if let Some(declaration) = line.strip_prefix("export ") {
            let mut words = declaration.split(|char: char| !char.is_alphanumeric() && char != '_');
            let kinds = ["async", "function", "const", "class", ""];
            exports.extend(words.find(|word| !kinds.contains(word)));
            exports.push(',');
            line = declaration;
        } else if let Some((before, names)) = line.rsplit_once("export{") {
            for pair in names.trim_end_matches("};").split(',') {
                let (local, public) = pair.split_once(" as ").unwrap_or((pair, pair));
                write!(exports, "{public}: {local},").expect("writing to a string");
            }
            line = before;
        }

        // Drop references to source maps, which are not served.
        if !line.starts_with("//#") {
            code += line;
        }
        code.push('\n');
    }

    let variable = module_variable(name);
    writeln!(script, "const {variable} = (() => {{\n{code}return {{{exports}}};\n}})();")
        .expect("writing to a string");
}

/// Parses an import statement at the start of `line`. Returns the imported names, the module path
/// and the rest of the line.
fn parse_import(line: &str) -> Option<(&str, &str, &str)> {
    let (statement, rest) = line.strip_prefix("import")?.split_once(';')?;
    let (names, path) = statement.rsplit_once("from")?;
    Some((names, path.trim().trim_matches(['\'', '"']), rest))
}

/// Resolves the relative import `path` against the importing module `name`.
fn resolve_import(name: &str, path: &str) -> String {
    let mut segments: Vec<&str> = name.split('/').collect();
    segments.pop();
    for segment in path.split('/') {
        match segment {
            "." => {}
            ".." => {
                segments.pop();
            }
            segment => segments.push(segment),
        }
    }
    segments.join("/")
}

/// Returns the name of the JavaScript variable that holds a module's exports.
fn module_variable(name: &str) -> String {
    format!("${}", name.replace(|char: char| !char.is_ascii_alphanumeric(), "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_become_functions_in_dependency_order() {
        let read = |name: &str| {
            let text = match name {
                "app.js" => {
                    "import * as text from './text.js';\nimport { a } from './lib/x.js';\nrun(a);"
                }
                "text.js" => "export const one = 1;\nexport async function two() {}\n",
                "lib/x.js" => {
                    "import{one as o}from\"../text.js\";const t=o;export{t as a,o};\n//# x"
                }
                other => panic!("{other} does not exist"),
            };
            text.to_owned()
        };

        let expected = "\
const $text_js = (() => {
const one = 1;
async function two() {}
return {one,two,};
})();
const $lib_x_js = (() => {
const {one: o} = $text_js;const t=o;

return {a: t,o: o,};
})();
const $app_js = (() => {
const text = $text_js;
const { a } = $lib_x_js;
run(a);
return {};
})();
";
        assert_eq!(bundle("app.js", &read), expected);
    }
}
