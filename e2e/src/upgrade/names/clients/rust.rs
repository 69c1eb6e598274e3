//! Lists the items that the Rust library exports, with their methods, fields, variants and traits.

use std::collections::BTreeSet;

use super::{PublicNames, identifiers, leading_identifier, outline};

/// The macro variable that holds the enum's name in the definition of `wire_enum!`.
const MACRO_TYPE: &str = "$name";

pub fn names(lib: &str, sources: &str) -> PublicNames {
    let exported = exports(lib);
    let mut members = Vec::new();
    let (mut derived, mut wire_enums) = (Vec::new(), Vec::new());
    for path in outline(sources, "//").iter().filter(|path| path[0] != "mod tests {") {
        let line = path[path.len() - 1];
        if let Some(traits) = line.strip_prefix("#[derive(") {
            derived.extend(identifiers(traits));
        } else if !line.starts_with("#[") {
            let traits = std::mem::take(&mut derived);
            members
                .extend(declared_type(line).iter().flat_map(|name| traits.iter().map(|t| (*name, format!(": {t}")))));
        }
        match path.as_slice() {
            ["wire_enum! {", name, variant] if !variant.starts_with('#') => {
                wire_enums.push(leading_identifier(name));
                members.push((leading_identifier(name), format!("::{}", leading_identifier(variant))));
            }
            [.., owner, line] => members.extend(member(owner, line)),
            [line] => members.extend(implementation(line, &exported)),
            [] => {}
        }
    }
    let mut names: PublicNames = exported.iter().map(|name| format!("rust {name}")).collect();
    for (owner, member) in &members {
        let owners = if *owner == MACRO_TYPE { &wire_enums[..] } else { std::slice::from_ref(owner) };
        names.extend(owners.iter().filter(|name| exported.contains(*name)).map(|name| format!("rust {name}{member}")));
    }
    names
}

/// The names that `pub use` statements introduce.
fn exports(lib: &str) -> BTreeSet<&str> {
    let statements = lib.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next());
    statements.flat_map(|paths| paths.split(',')).filter_map(|path| identifiers(path).last()).collect()
}

fn type_name(text: &str) -> &str {
    if text.starts_with(MACRO_TYPE) { MACRO_TYPE } else { leading_identifier(text) }
}

fn declared_type(line: &str) -> Option<&str> {
    line.strip_prefix("pub struct ").or_else(|| line.strip_prefix("pub enum ")).map(type_name)
}

/// Returns the rest of the line after `impl` and its generic parameters.
fn after_impl(line: &str) -> Option<&str> {
    line.strip_prefix("impl ").or_else(|| Some(line.strip_prefix("impl<")?.split_once("> ")?.1))
}

fn member<'a>(owner: &'a str, line: &str) -> Option<(&'a str, String)> {
    let name = if owner.starts_with("pub enum ") {
        Some(leading_identifier(line)).filter(|name| !name.is_empty())?
    } else {
        identifiers(line.strip_prefix("pub ")?).find(|word| !["async", "const", "fn"].contains(word))?
    };
    Some((declared_type(owner).or_else(|| after_impl(owner).map(type_name))?, format!("::{name}")))
}

/// Parses a trait implementation for an exported type, or a conversion from an exported type.
fn implementation<'a>(line: &'a str, exported: &BTreeSet<&str>) -> Option<(&'a str, String)> {
    let (path, target) = after_impl(line)?.split_once(" for ")?;
    let (name, arguments) = path.split_at(path.find('<').unwrap_or(path.len()));
    let name = identifiers(name).last()?;
    if exported.contains(type_name(target)) {
        Some((type_name(target), format!(": {name}{arguments}")))
    } else {
        let source = identifiers(arguments).next().filter(|_| name == "From")?;
        Some((source, format!(": Into<{}>", target.trim_end_matches([' ', '{', '}']))))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_members_of_exported_rust_types_are_listed() {
        let lib = "mod a;\npub use a::{Keys, Mode};\npub use other as proto;\n";
        let sources = "
#[derive(Clone)]
pub struct Keys {
    pub key: Bytes,
    hidden: u8,
}
pub struct Internal {
    pub field: u8,
}
impl<T> Keys<T> {
    pub async fn get(&self) {}
    pub(crate) fn helper() {}
}
impl fmt::Display for Keys {}
impl From<Keys> for Request {}
wire_enum! {
    Mode {
        Fast = \"FAST\",
    }
}";
        let expected = "Keys|Keys: Clone|Keys: Display|Keys: Into<Request>|Keys::get|Keys::key|Mode|Mode::Fast|proto";
        assert_eq!(super::names(lib, sources), expected.split('|').map(|name| format!("rust {name}")).collect());
    }
}
