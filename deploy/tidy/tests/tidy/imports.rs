//! The import graph of a crate, read from its source text.

use std::collections::{BTreeMap, BTreeSet};

/// The modules that each module imports. A module is named by its path, such as `http/body`; the root is `""`.
pub type Imports = BTreeMap<String, BTreeSet<String>>;

/// Maximum number of re-exports that one path is followed through.
const HOPS_MAX: usize = 8;

/// In an inline module this line imports from its own file.
const INLINE_GLOB: &str = "    use super::*;";

/// Source text without comments and tests.
fn code(text: &str) -> String {
    let lines = crate::source::without_tests(text).filter(|line| *line != INLINE_GLOB);
    lines.map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Expands `a::{b, c::{d, e}}` to `a::b`, `a::c::d` and `a::c::e`.
fn expand_braces(path: &str) -> Vec<String> {
    let Some(open) = path.find('{') else { return vec![path.to_owned()] };
    let (mut depth, mut parts) = (0, vec![String::new()]);
    for c in path[open + 1..path.rfind('}').unwrap()].chars() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if c == ',' && depth == 0 {
            parts.push(String::new())
        } else {
            parts.last_mut().unwrap().push(c)
        }
    }
    let parts = parts.iter().map(|part| part.trim()).filter(|part| !part.is_empty());
    parts.flat_map(|part| expand_braces(&format!("{}{part}", &path[..open]))).collect()
}

/// Returns the paths that `text` starts with: one, or several if it has braces. Aliases are dropped.
fn leading_paths(text: &str) -> Vec<String> {
    let mut depth = 0;
    let ends = |c: char| {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        !(c.is_alphanumeric() || "_:*".contains(c) || depth > 0 || (c == '}' && depth == 0))
    };
    let end = text.find(ends).unwrap_or(text.len());
    let paths = expand_braces(&text[..end]).into_iter();
    paths.map(|path| path.split(' ').next().unwrap().to_owned()).collect()
}

/// Resolves a path as written in `module` to its segments from the crate's root.
fn absolute(module: &str, path: &str) -> Vec<String> {
    let mut segments: Vec<_> = module.split_terminator('/').map(str::to_owned).collect();
    for segment in path.split("::") {
        match segment {
            "crate" => segments.clear(),
            "super" => drop(segments.pop()),
            "self" => {}
            name => segments.push(name.to_owned()),
        }
    }
    segments
}

/// The paths in `code` that follow `marker`, or start with it if it is a path itself.
fn paths_at(module: &str, code: &str, marker: &str) -> Vec<Vec<String>> {
    let skip = if marker.ends_with("::") { 0 } else { marker.len() };
    let is_in_word = |c: char| c.is_alphanumeric() || ":_".contains(c);
    let starts = code.match_indices(marker).filter(|(at, _)| !code[..*at].ends_with(is_in_word));
    let paths = starts.flat_map(|(at, _)| leading_paths(&code[at + skip..]));
    paths.map(|path| absolute(module, &path)).collect()
}

/// The `use` declarations of each module. Another module can import those names from it.
struct Scopes(BTreeMap<String, Vec<Vec<String>>>);

impl Scopes {
    /// Splits a path into its longest prefix that is a module, and the rest.
    fn split<'a>(&self, path: &'a [String]) -> (String, &'a [String]) {
        let is_module = |n: &usize| self.0.contains_key(&path[..*n].join("/"));
        let length = (0..=path.len()).rfind(is_module).unwrap_or(0);
        (path[..length].join("/"), &path[length..])
    }

    /// Returns the module that defines `path`, following re-exports.
    fn resolve(&self, path: &[String], hops: usize) -> String {
        let (module, rest) = self.split(path);
        let (Some(name), Some(uses)) = (rest.first(), self.0.get(&module)) else { return module };
        let source = uses.iter().find_map(|used| {
            let (last, parent) = used.split_last()?;
            let target = [parent, rest].concat();
            let is_globbed_module = last == "*" && self.split(&target).1.len() < rest.len();
            (last == name || is_globbed_module).then_some(target)
        });
        match source {
            Some(target) if hops < HOPS_MAX && self.split(&target).0 != module => {
                self.resolve(&target, hops + 1)
            }
            _ => module,
        }
    }
}

/// Reads the imports between these modules, given as name and source text.
pub fn imports(modules: &[(String, String)]) -> Imports {
    let code: BTreeMap<_, _> = modules.iter().map(|(name, text)| (name, code(text))).collect();
    let uses = code.iter().map(|(name, code)| ((*name).clone(), paths_at(name, code, "use ")));
    let scopes = Scopes(uses.collect());
    let imports_of = |(name, code): (&&String, &String)| {
        let paths = ["crate::", "super::"].iter().flat_map(|marker| paths_at(name, code, marker));
        let targets = paths.map(|path| scopes.resolve(&path, 0));
        ((*name).clone(), targets.filter(|to| to != *name && !to.is_empty()).collect())
    };
    code.iter().map(imports_of).collect()
}

/// The largest set of modules that all import each other, directly or indirectly, and that has a module below `dir`.
pub fn largest_cycle(imports: &Imports, dir: &str) -> BTreeSet<String> {
    let reachable_from = |from: &String| {
        let (mut seen, mut next) = (BTreeSet::from([from.clone()]), vec![from]);
        while let Some(module) = next.pop() {
            next.extend(imports[module].iter().filter(|to| seen.insert((*to).clone())));
        }
        seen
    };
    let reachable: Imports = imports.keys().map(|m| (m.clone(), reachable_from(m))).collect();
    let cycle_of = |module: &String| -> BTreeSet<String> {
        let others = reachable[module].iter();
        others.filter(|other| reachable[*other].contains(module)).cloned().collect()
    };
    let inside = imports.keys().filter(|module| module.starts_with(dir));
    inside.map(cycle_of).max_by_key(BTreeSet::len).unwrap_or_default()
}

#[test]
fn every_form_of_import_leads_to_the_defining_module() {
    for (text, expected) in [
        ("use crate::http::body::Body;", &["http/body"][..]),
        ("fn f() { crate::http::body::read() }", &["http/body"]),
        ("use crate::{\n    http::{self, body::Body as B},\n};", &["http", "http/body"]),
        ("use super::clock::now;", &["base/clock"]),
        ("fn f() { super::super::http::body::read() }", &["http/body"]),
        ("use super::*;", &["base"]),
        ("mod inline {\n    use super::*;\n}", &[]),
        ("use crate::Body;", &["http/body"]),
        ("use crate::http::Body;", &["http/body"]),
        ("use crate::clock::now;", &["base/clock"]),
        ("// crate::http\n#[cfg(test)]\nmod tests {\nuse crate::http;\n}", &[]),
    ] {
        let modules = [
            ("", "pub use base::*;\npub use http::Body;"),
            ("base", ""),
            ("base/clock", ""),
            ("base/quota", text),
            ("http", "pub use body::{Body, read};"),
            ("http/body", ""),
        ];
        let imports = imports(&modules.map(|(name, text)| (name.to_owned(), text.to_owned())));
        assert_eq!(Vec::from_iter(&imports["base/quota"]), expected, "{text}");
    }
}

#[test]
fn a_cycle_is_measured_in_modules() {
    for (last, expected) in [("", 1), ("use crate::b::B;", 2), ("use super::a::A;", 3)] {
        let modules = [("a", "use crate::b::B;"), ("b", "use crate::c::C;"), ("c", last)];
        let imports = imports(&modules.map(|(name, text)| (name.to_owned(), text.to_owned())));
        assert_eq!(largest_cycle(&imports, "").len(), expected, "{last}");
        assert_eq!(largest_cycle(&imports, "a").len() > 1, last.contains("a::A"), "{last}");
    }
}
