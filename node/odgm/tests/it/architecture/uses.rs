//! The import graph of a crate's files, derived from their `use` declarations and paths.

use std::collections::BTreeMap;

use super::sources;

/// The items that a file imports from its own crate, and those that it re-exports.
#[derive(Default)]
pub(super) struct Uses {
    pub(super) takes: Vec<String>,
    passes_on: Vec<String>,
}

/// The paths of a `use`: `a::{b, c::D}` are `a::b` and `a::c::D`.
fn written_out(tree: &str) -> Vec<String> {
    let Some((prefix, rest)) = tree.split_once('{') else { return vec![tree.trim().to_owned()] };
    let inner = rest.rsplit_once('}').map_or(rest, |(inner, _)| inner);
    let mut depth = 0;
    let parts = inner.split(|letter: char| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        letter == ',' && depth == 0
    });
    let parts = parts.map(str::trim).filter(|part| !part.is_empty());
    parts.flat_map(|part| written_out(&format!("{}{part}", prefix.trim()))).collect()
}

/// Resolves a path in a module to a path from the crate root. Items of other crates count as the module's own.
fn absolute(module: &str, path: &str) -> String {
    let (mut module, mut path) = (module, path.trim_start_matches("self::").trim_end_matches("::self"));
    while let Some(rest) = path.strip_prefix("super::") {
        (module, path) = (module.rsplit_once("::").map_or("crate", |(parent, _)| parent), rest);
    }
    if path.starts_with("crate::") { path.to_owned() } else { format!("{module}::{path}") }
}

/// The files of a crate by module; tests are left out.
pub(super) fn uses(folder: &str) -> BTreeMap<String, Uses> {
    let mut files = BTreeMap::new();
    for (path, text) in sources(folder) {
        let module = path.trim_start_matches(folder).trim_end_matches(".rs").replace('/', "::");
        let module = if module == "::lib" { "crate".to_owned() } else { format!("crate{module}") };
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        let code: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        let code = code.join("\n").replace("pub(in crate::", "pub(");
        let mut uses = Uses::default();
        for statement in code.split(';') {
            let (before, tree) = statement.split_once("use ").unwrap_or((statement, ""));
            match before.trim() {
                "" => uses.takes.extend(written_out(tree)),
                "pub" | "pub(crate)" | "pub(super)" => uses.passes_on.extend(written_out(tree)),
                _ => {
                    let paths =
                        statement.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
                    let inner =
                        paths.filter(|path| path.starts_with("crate::") || path.starts_with("super::"));
                    uses.takes.extend(inner.map(str::to_owned));
                }
            }
        }
        for path in uses.takes.iter_mut().chain(&mut uses.passes_on) {
            *path = absolute(&module, path);
        }
        files.insert(module, uses);
    }
    files
}

/// Returns the module that defines the item at a path, following re-exports.
pub(super) fn home(files: &BTreeMap<String, Uses>, path: &str) -> String {
    let mut module = path;
    while !files.contains_key(module) {
        module = module.rsplit_once("::").map_or("crate", |(parent, _)| parent);
    }
    let name = path[module.len()..].split("::").nth(1).map(|name| format!("::{name}"));
    let passed_on = name.and_then(|name| files[module].passes_on.iter().find(|path| path.ends_with(&name)));
    passed_on.map_or_else(|| module.to_owned(), |path| home(files, path))
}
