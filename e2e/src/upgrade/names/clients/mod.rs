//! Collects the public API names of the client libraries.
//!
//! The sources are formatted by rustfmt, gofmt and ruff, so indentation shows what each declaration belongs to.

mod go;
mod python;
mod rust;

use std::path::Path;

use anyhow::{Result, ensure};

use super::PublicNames;
use super::source::files;
use crate::upgrade::read;

pub fn names(root: &Path) -> Result<PublicNames> {
    let (rust, go, python) = (root.join("clients/rust"), root.join("clients/go"), root.join("clients/python"));
    let mut names = rust::names(&read(&rust.join("src/lib.rs"))?, &files(&rust.join("src"), "rs")?.join("\n"));

    let module = read(&go.join("go.mod"))?;
    names.extend(module.lines().filter(|line| line.starts_with("module ")).map(|line| format!("go {line}")));
    for (package, dir) in [("quorate", go.clone()), ("quoratepb", go.join("quoratepb"))] {
        names.extend(go::names(package, &sources(&dir, ".go")?));
    }

    let package = python.join("src/quorate");
    let modules = sources(&package, ".py")?;
    names.extend(python::names("quorate", &read(&package.join("__init__.py"))?, &modules));
    let op = read(&package.join("op.py"))?;
    names.extend(python::names("quorate.op", &op, &op));
    Ok(names)
}

/// Concatenates the files in `dir` whose names end with `suffix`. Test files are skipped.
fn sources(dir: &Path, suffix: &str) -> Result<String> {
    let mut text = String::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.to_str().and_then(|path| path.strip_suffix(suffix)).is_some_and(|stem| !stem.ends_with("_test")) {
            text += &read(&path)?;
        }
    }
    ensure!(!text.is_empty(), "{} has no {suffix} files", dir.display());
    Ok(text)
}

/// Returns one list for each line of code. The list holds the lines that enclose it by indentation, outermost first, and then the line
/// itself. All lines are trimmed. Blank lines and comments are skipped.
fn outline<'a>(text: &'a str, comment: &str) -> Vec<Vec<&'a str>> {
    let (mut stack, mut paths) = (Vec::<(usize, &str)>::new(), Vec::new());
    for line in text.lines().filter(|line| !line.trim().is_empty() && !line.trim().starts_with(comment)) {
        let indent = line.len() - line.trim_start().len();
        stack.retain(|(outer, _)| *outer < indent);
        stack.push((indent, line.trim()));
        paths.push(stack.iter().map(|(_, line)| *line).collect());
    }
    paths
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The identifier that `text` begins with, or an empty string.
fn leading_identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}
