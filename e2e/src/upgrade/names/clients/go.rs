//! Lists the exported identifiers of a Go package, with the methods and fields of its types.

use super::{PublicNames, identifiers, leading_identifier, outline};

pub fn names(package: &str, sources: &str) -> PublicNames {
    let mut found = Vec::new();
    for path in outline(sources, "//") {
        match path.as_slice() {
            ["const (" | "var (", line] => found.extend(declared(line).into_iter().map(|name| vec![name])),
            ["type (", line] => found.extend(type_declaration(line)),
            ["type (", owner, line] => found.extend(members(owner, line)),
            [owner, line] => {
                found.extend(owner.strip_prefix("type ").into_iter().flat_map(|owner| members(owner, line)))
            }
            [line] => found.extend(top_level(line)),
            _ => {}
        }
    }
    // A struct has the methods of the types that it embeds, even if those types are not exported.
    let is_private = |name: &str| name.starts_with(char::is_lowercase);
    let (mut promoted, embeddings) = (Vec::new(), outline(sources, "//"));
    for path in &embeddings {
        if let [owner, embedded] = path[..]
            && let Some(owner) = owner.strip_prefix("type ").filter(|_| is_private(embedded))
        {
            let members = found.iter().filter(|parts| parts.len() == 2 && parts[0] == embedded);
            promoted.extend(members.map(|parts| vec![leading_identifier(owner), parts[1]]));
        }
    }
    found.append(&mut promoted);
    found.retain(|parts| parts.iter().all(|part| part.starts_with(char::is_uppercase)));
    found.iter().map(|parts| format!("go {package}.{}", parts.join("."))).collect()
}

fn top_level(line: &str) -> Vec<Vec<&str>> {
    match line.split_once(' ') {
        Some(("type", rest)) => type_declaration(rest),
        Some(("const" | "var", rest)) => declared(rest).into_iter().map(|name| vec![name]).collect(),
        Some(("func", rest)) => match rest.strip_prefix('(').and_then(|method| method.split_once(") ")) {
            Some((receiver, name)) => {
                let owner = identifiers(receiver.split('[').next().unwrap_or_default()).last().unwrap_or_default();
                vec![vec![owner, leading_identifier(name)]]
            }
            None => vec![vec![leading_identifier(rest)]],
        },
        _ => Vec::new(),
    }
}

/// Returns the name of the declared type. If the type's fields or methods are declared on the same line, they are returned too.
fn type_declaration(text: &str) -> Vec<Vec<&str>> {
    let body = text.split_once("{ ").and_then(|(_, body)| body.strip_suffix(" }"));
    let members = body.into_iter().flat_map(|body| members(text, body));
    members.chain([vec![leading_identifier(text)]]).collect()
}

fn members<'a>(owner: &'a str, line: &'a str) -> Vec<Vec<&'a str>> {
    let code = line.split("//").next().unwrap_or_default().trim();
    // An embedded field has the name of its type.
    let is_embedded = !code.contains([' ', '(']);
    let names = if is_embedded { Vec::from_iter(identifiers(code).last()) } else { declared(code) };
    names.into_iter().map(|name| vec![leading_identifier(owner), name]).collect()
}

/// Returns the names that a line declares, for example `A` and `B` in `A, B string`.
fn declared(line: &str) -> Vec<&str> {
    let count = line.split(' ').take_while(|word| word.strip_suffix(',') == Some(leading_identifier(word))).count();
    line.split(' ').take(count + 1).map(leading_identifier).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_exported_identifiers_are_listed() {
        let sources = "
const (
\tFast Mode = \"fast\"
\tslow Mode = \"slow\"
)
type Pair struct{ Left, Right string }
type Client struct {
\tclientv3.Lease
\tCA, Key string
\thidden int
\tchannel
}
func (c *Client) Get(a, B int) {
\tLocal := 1
}
func (c channel) Invoke() {}
func New() {}";
        let expected =
            "Client Client.CA Client.Get Client.Invoke Client.Key Client.Lease Fast New Pair Pair.Left Pair.Right";
        assert_eq!(super::names("p", sources), expected.split(' ').map(|name| format!("go p.{name}")).collect());
    }
}
