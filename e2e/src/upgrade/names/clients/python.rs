//! Lists the names in a Python module's `__all__`, with their base classes, methods, attributes and parameters.

use std::collections::BTreeSet;

use super::{PublicNames, identifiers, leading_identifier, outline};

/// Types that are internal to the library. A constructor that takes one of these types is not public API, because only the library can
/// call it.
const INTERNAL_TYPES: [&str; 2] = ["Session", "Connection"];

pub fn names(module: &str, exports: &str, sources: &str) -> PublicNames {
    let list = exports.split_once("__all__ = [").and_then(|(_, rest)| rest.split(']').next());
    let exported: BTreeSet<&str> = identifiers(list.unwrap_or_default()).collect();
    let mut found: Vec<String> = exported.iter().map(ToString::to_string).collect();
    let code = logical_lines(sources);
    let paths = outline(&code, "#");
    for path in &paths {
        let Some(("class" | "def", declaration)) = path[0].split_once(' ') else { continue };
        let (owner, is_class) = (leading_identifier(declaration), path[0].starts_with("class"));
        if !exported.contains(owner) {
            continue;
        }
        match path[1..] {
            [] if is_class => found.extend(arguments(declaration).iter().map(|base| format!("{owner}: {base}"))),
            [] => found.extend(function(declaration)),
            [line] if is_class => {
                let members = line.strip_prefix("def ").map_or_else(|| attributes(line, ""), function);
                let members = members.into_iter().chain(wrapped_method(line, &paths).unwrap_or_default());
                found.extend(members.map(|member| format!("{owner}.{member}")));
            }
            [.., line] => found.extend(attributes(line, "self.").iter().map(|name| format!("{owner}.{name}"))),
        }
    }
    found.iter().map(|name| format!("python {module}.{name}")).collect()
}

/// Parses a line such as `get = _blocking(Core.read)`. Returns the method `get` with the parameters of `Core.read`, which the wrapper
/// preserves.
fn wrapped_method(line: &str, paths: &[Vec<&str>]) -> Option<Vec<String>> {
    let (name, value) = line.split_once(" = ")?;
    let mut target = value.split_once('(')?.1.split([',', ')']).next()?.rsplit('.');
    let (method, class) = (target.next()?, target.next()?);
    paths.iter().find_map(|path| {
        let [owner, member] = path[..] else { return None };
        let signature = member.strip_prefix("async ").unwrap_or(member).strip_prefix("def ")?.strip_prefix(method)?;
        let is_target = leading_identifier(owner.strip_prefix("class ")?) == class && signature.starts_with('(');
        is_target.then(|| function(&format!("{name}{signature}")))
    })
}

/// Removes docstrings, and joins the lines of each signature.
fn logical_lines(sources: &str) -> String {
    let code: String = sources.split("\"\"\"").step_by(2).collect();
    let (mut joined, mut is_in_signature) = (String::new(), false);
    for line in code.lines() {
        is_in_signature = (is_in_signature || line.trim_start().trim_start_matches("async ").starts_with("def "))
            && !line.split(" #").next().is_some_and(|code| code.trim_end().ends_with([':', '.']));
        joined.extend([line, if is_in_signature { " " } else { "\n" }]);
    }
    joined
}

fn is_public(name: &str) -> bool {
    !name.is_empty() && (!name.starts_with('_') || name.ends_with("__"))
}

/// Lists the function's name and each parameter that a caller can pass by keyword.
fn function(declaration: &str) -> Vec<String> {
    let name = leading_identifier(declaration);
    let parameters =
        arguments(declaration).into_iter().filter(|parameter| is_public(parameter) && *parameter != "self");
    let names = parameters.map(|parameter| format!("{name}({parameter})")).chain([name.to_owned()]);
    let is_internal = name == "__init__" && identifiers(declaration).any(|word| INTERNAL_TYPES.contains(&word));
    names.filter(|_| is_public(name) && !is_internal).collect()
}

/// Returns the leading identifier of each comma-separated item in the first pair of parentheses.
fn arguments(declaration: &str) -> Vec<&str> {
    let (mut depth, mut names) = (0, Vec::new());
    for (at, c) in declaration.char_indices() {
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' if depth == 1 => break,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
        if depth == 1 && matches!(c, '(' | ',') {
            names.push(leading_identifier(declaration[at + 1..].trim_start()));
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// The public names that a line assigns or annotates after `prefix`.
fn attributes(line: &str, prefix: &str) -> Vec<String> {
    let Some(end) = [" = ", ": "].iter().filter_map(|mark| line.find(mark)).min() else { return Vec::new() };
    let targets = line[..end].split(", ").filter_map(|target| target.strip_prefix(prefix));
    targets.filter(|name| *name == leading_identifier(name) && is_public(name)).map(String::from).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_public_members_of_exported_names_are_listed() {
        let sources = r#"
__all__ = ["Lock", "get"]
class Lock(Keys):
    """Note: not an attribute."""
    ttl: float
    def __init__(
        self, key: dict[str, int] = (), *, wait: bool = True
    ) -> None:
        self.fence, self._key = 1, key
    def _renew(self, now) -> None:
        pass
    release = _blocking(_core.Hidden.unlock)
class Hidden:
    size = 1
    async def unlock(
        self, timeout: float
    ) -> None:
        pass
def get(key: Data) -> None:
    local = 1
"#;
        let expected = "Lock|Lock: Keys|Lock.ttl|Lock.fence|Lock.__init__|Lock.__init__(key)|Lock.__init__(wait)|get|get(key)|\
             Lock.release|Lock.release(timeout)";
        let expected = expected.split('|').map(|name| format!("python m.{name}")).collect();
        assert_eq!(super::names("m", sources, sources), expected);
    }
}
