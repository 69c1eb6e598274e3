//! Checks that the state machine, the planner and the crates of the command line have no import cycle.
//!
//! The check covers the top-level modules and the modules within each folder. An import through the crate root counts
//! as an import of the module that defines the item. Test modules, and imports between a module and its own children,
//! are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const CRATES: [&str; 10] = [
    "node/state",
    "operator/plan",
    "ctl",
    "ctl/archiver",
    "ctl/follower",
    "ctl/cutover",
    "ctl/migration",
    "ctl/repository",
    "ctl/restore",
    "ctl/undo",
];

/// The source text of each module, by its path within the crate. The root's path is empty.
type ModuleSources = BTreeMap<Vec<String>, String>;

/// Maps each module to the sibling modules that it imports.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

fn read_modules(directory: &Path, parent: &[String], sources: &mut ModuleSources) {
    for entry in fs::read_dir(directory).expect("the source directory is readable") {
        let path = entry.expect("the source directory is readable").path();
        let name = path.file_stem().and_then(|stem| stem.to_str()).expect("file names are UTF-8");
        let module = match name {
            "tests" | "testing" | "bin" | "main" => continue,
            "lib" | "mod" => parent.to_vec(),
            _ => [parent, &[name.to_owned()]].concat(),
        };
        if path.is_dir() {
            read_modules(&path, &module, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.insert(module, fs::read_to_string(&path).expect("the source file is readable"));
        }
    }
}

/// Splits source code into identifiers and punctuation, skipping comment lines and the test module.
fn tokens(source: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut tokens = Vec::new();
    for mut rest in code.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        while let Some(first) = rest.chars().next() {
            let length = match first {
                _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
                _ if rest.starts_with("::") => 2,
                _ => first.len_utf8(),
            };
            tokens.push(&rest[..length]);
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

/// Consumes one `use` path and expands its groups: `a::{b, c}` yields `a::b` and `a::c`. Returns each resulting path
/// together with the name that it brings into scope.
fn expand(tokens: &mut &[&str], mut path: Vec<String>) -> Vec<(Vec<String>, String)> {
    loop {
        match *tokens {
            ["{", rest @ ..] => {
                *tokens = rest;
                let mut paths = Vec::new();
                while let [next, rest @ ..] = *tokens {
                    match *next {
                        "," => *tokens = rest,
                        "}" => {
                            *tokens = rest;
                            break;
                        }
                        _ => paths.extend(expand(tokens, path.clone())),
                    }
                }
                return paths;
            }
            [segment, "::", rest @ ..] => {
                path.push((*segment).to_owned());
                *tokens = rest;
            }
            [segment, "as", name, rest @ ..] | [segment @ name, rest @ ..] => {
                path.extend((*segment != "self").then(|| (*segment).to_owned()));
                let name = if *name == "self" { path.last().cloned().unwrap_or_default() } else { (*name).to_owned() };
                *tokens = rest;
                return vec![(path, name)];
            }
            [] => return Vec::new(),
        }
    }
}

/// Maps each name that the crate root re-exports, directly or through an inline module, to the path at which the item
/// is defined.
fn root_exports(root: &str) -> BTreeMap<Vec<String>, Vec<String>> {
    let tokens = tokens(root);
    let (mut rest, mut scope, mut exports) = (&tokens[..], Vec::new(), BTreeMap::new());
    loop {
        match rest {
            ["mod", name, "{", tail @ ..] => (scope, rest) = (vec![(*name).to_owned()], tail),
            ["}", tail @ ..] => (scope, rest) = (Vec::new(), tail),
            ["use", "crate" | "super" | "self", "::", tail @ ..] | ["use", tail @ ..] => {
                rest = tail;
                for (path, name) in expand(&mut rest, Vec::new()) {
                    exports.insert([&scope[..], &[name]].concat(), path);
                }
            }
            [_, tail @ ..] => rest = tail,
            [] => return exports,
        }
    }
}

/// Returns every path in the module's source that begins with `crate` or `super`. Each path is made relative to the
/// crate root.
fn imported_paths(module: &[String], source: &str) -> Vec<Vec<String>> {
    let tokens = tokens(source);
    let (mut rest, mut paths) = (&tokens[..], Vec::new());
    while let [_, tail @ ..] = rest {
        if !matches!(rest, ["crate" | "super", "::", ..]) {
            rest = tail;
            continue;
        }
        for (path, _) in expand(&mut rest, Vec::new()) {
            let mut absolute = module.to_vec();
            for segment in path {
                match segment.as_str() {
                    "crate" => absolute.clear(),
                    "super" => drop(absolute.pop()),
                    _ => absolute.push(segment),
                }
            }
            paths.push(absolute);
        }
    }
    paths
}

fn import_graph(sources: &ModuleSources) -> ImportGraph {
    let exports = root_exports(&sources[&Vec::new()]);
    let mut graph = ImportGraph::new();
    for (module, source) in sources.iter().filter(|(module, _)| !module.is_empty()) {
        for mut path in imported_paths(module, source) {
            if !path.get(..1).is_some_and(|top| sources.contains_key(top)) {
                let export = exports.iter().find(|(name, _)| path.starts_with(name));
                let Some((name, defined)) = export else {
                    panic!("{} imports crate::{}, which cannot be resolved", module.join("::"), path.join("::"));
                };
                path = [defined, &path[name.len()..]].concat();
            }
            let shared = module.iter().zip(&path).take_while(|(from, to)| from == to).count();
            if let (Some(from), Some(to)) = (module.get(..=shared), path.get(..=shared))
                && sources.contains_key(to)
            {
                graph.entry(from.join("::")).or_default().insert(to.join("::"));
            }
        }
    }
    graph
}

/// Returns a shortest import cycle, formatted as `a -> b -> a`, or `None` if there is no cycle.
fn shortest_cycle(graph: &ImportGraph) -> Option<String> {
    let through = |start| {
        let (mut chains, mut seen) = (vec![vec![start]], BTreeSet::new());
        for at in 0.. {
            let chain: Vec<&str> = chains.get(at)?.clone();
            for next in graph.get(*chain.last()?).into_iter().flatten().filter(|next| seen.insert(*next)) {
                let longer = [&chain[..], &[next.as_str()]].concat();
                if next == start {
                    return Some(longer);
                }
                chains.push(longer);
            }
        }
        None
    };
    graph.keys().map(String::as_str).filter_map(through).min_by_key(Vec::len).map(|cycle| cycle.join(" -> "))
}

#[test]
fn layered_crates_have_no_import_cycle() {
    let mut cycles = Vec::new();
    for name in CRATES {
        let mut sources = ModuleSources::new();
        read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src"), &[], &mut sources);
        let graph = import_graph(&sources);
        assert!(!graph.is_empty(), "no imports were found in {name}");
        cycles.extend(shortest_cycle(&graph).map(|cycle| format!("{name}: {cycle}")));
    }
    assert!(cycles.is_empty(), "import cycles; the crate's lib.rs lists its layers:\n{}", cycles.join("\n"));
}

#[test]
fn import_cycles_are_found_through_use_groups_path_expressions_and_root_reexports() {
    let root = "pub use b::{B, C as Renamed};\npub mod facade {\n    pub use crate::b::B;\n}";
    for (a, expected) in [
        ("use crate::{b::{self, B}, c};", Some("a -> b -> a")),
        ("fn f() { super::b::f() }", Some("a -> b -> a")),
        ("use crate::Renamed;", Some("a -> b -> a")),
        ("struct A(crate::facade::B);", Some("a -> b -> a")),
        ("use crate::c::*;", Some("a -> c -> b -> a")),
        ("/// See [`crate::B`].\n#[cfg(test)]\nmod tests {\n    use crate::B;\n}", None),
    ] {
        let files = [("", root), ("a", a), ("b", "use crate::a::A;"), ("c", "use crate::B;")];
        assert_eq!(cycle_of(&files).as_deref(), expected, "{a}");
    }
}

#[test]
fn import_cycles_are_found_within_a_directory() {
    let files = [("", ""), ("a", "use x::X;"), ("a x", "use super::{A, y};"), ("a y", "use crate::a::x::X;")];
    assert_eq!(cycle_of(&files).as_deref(), Some("a::x -> a::y -> a::x"));
}

fn cycle_of(files: &[(&str, &str)]) -> Option<String> {
    let module = |path: &str| path.split_whitespace().map(str::to_owned).collect();
    shortest_cycle(&import_graph(&files.iter().map(|(path, source)| (module(path), (*source).to_owned())).collect()))
}
