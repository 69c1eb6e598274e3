//! Collects the text that the shipped programs, the chart and the CRDs can show to a user.

use std::path::Path;

/// Stands for a value that is filled in at run time.
pub const PLACEHOLDER: &str = "VALUE";

/// The directories of everything that is shipped.
const SHIPPED: [&str; 8] = ["common", "node", "clients/rust", "ctl", "adapters", "operator", "charts", "crds"];
const NOT_SHIPPED: [&str; 7] = ["tests", "testing", "examples", "generated", "fuzzing", "node_modules", "target"];

#[derive(Debug)]
pub struct Message {
    /// The file, relative to the root of the repository.
    pub path: String,
    pub line: usize,
    pub text: String,
}

pub fn shipped(root: &Path) -> Vec<Message> {
    let mut messages = Vec::new();
    let mut paths = SHIPPED.map(str::to_owned).to_vec();
    while let Some(path) = paths.pop() {
        let full = root.join(&path);
        let stem = full.file_stem().unwrap_or_default().to_string_lossy();
        if NOT_SHIPPED.contains(&&*stem) || stem.ends_with("_tests") || stem == "build" {
            continue;
        }
        if let Ok(entries) = std::fs::read_dir(&full) {
            paths.extend(entries.flatten().map(|entry| format!("{path}/{}", entry.file_name().display())));
            continue;
        }
        let read = || std::fs::read_to_string(&full).expect("source files are text");
        let found = match full.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => rust_literals(&read()),
            Some("js") if path.contains("/web/") => script_literals(&read()),
            Some("yaml" | "txt" | "tpl" | "json") if path.starts_with("charts") || path.starts_with("crds") => {
                template_lines(&read())
            }
            _ => continue,
        };
        messages.extend(found.into_iter().map(|(line, text)| Message { path: path.clone(), line, text }));
    }
    messages
}

/// Returns the string literals before the file's test module, with their line numbers.
pub fn rust_literals(source: &str) -> Vec<(usize, String)> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let (mut rest, mut line, mut literals) = (source, 1, Vec::new());
    while let Some(first) = rest.chars().next() {
        let hashes = rest.strip_prefix('r').map(|after| after.len() - after.trim_start_matches('#').len());
        let length = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '\'' if rest.starts_with("'\"'") => 3,
            '\'' if rest.starts_with("'\\") => 4,
            'r' if let Some(hashes) = hashes.filter(|hashes| rest[1 + hashes..].starts_with('"')) => {
                let body = &rest[hashes + 2..];
                let end = body.find(&format!("\"{}", "#".repeat(hashes))).expect("the literal ends");
                literals.push((line, body[..end].to_owned()));
                end + 2 * hashes + 3
            }
            '"' => {
                let (text, length) = unescape(&rest[1..]);
                literals.push((line, fill_in(&text.replace("{{", "(").replace("}}", ")"), "{", "}")));
                length + 2
            }
            other => other.len_utf8(),
        };
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    literals
}

/// Reads a literal up to its closing quote. Returns its value and its length in the source.
fn unescape(source: &str) -> (String, usize) {
    let (mut characters, mut text) = (source.char_indices().peekable(), String::new());
    loop {
        match characters.next().expect("the literal ends") {
            (length, '"') => return (text, length),
            (_, '\\') => match characters.next().expect("the literal ends").1 {
                '\n' => while characters.next_if(|(_, next)| next.is_whitespace()).is_some() {},
                'n' => text.push('\n'),
                other => text.push(other),
            },
            (_, other) => text.push(other),
        }
    }
}

/// Replaces everything from `open` to `close` with the placeholder.
fn fill_in(mut text: &str, open: &str, close: &str) -> String {
    let mut filled = String::new();
    while let Some((before, inside)) = text.split_once(open)
        && let Some((_, after)) = inside.split_once(close)
    {
        filled.extend([before, PLACEHOLDER]);
        text = after;
    }
    filled + text
}

/// Returns the strings of the web console. Its formatter keeps each on one line.
fn script_literals(source: &str) -> Vec<(usize, String)> {
    let lines = (1..).zip(source.lines()).filter(|(_, line)| !line.trim_start().starts_with(['/', '*']));
    let strings =
        lines.flat_map(|(number, line)| line.split(['"', '`']).skip(1).step_by(2).map(move |text| (number, text)));
    strings.filter(|(_, text)| text.contains(' ')).map(|(number, text)| (number, fill_in(text, "${", "}"))).collect()
}

fn template_lines(source: &str) -> Vec<(usize, String)> {
    (1..).zip(source.lines().map(|line| fill_in(line, "{{", "}}").replace("\\n", " "))).collect()
}

#[test]
fn literals_are_read_as_the_compiler_reads_them() {
    let source = "// \"no\"\nf('\"', '\\'', \"a \\\n  {b:x} \\\"c\\\"\");\ng::<'a>(r#\"d\"\"#);\n#[cfg(test)]\nmod tests { \"no\" }";
    assert_eq!(rust_literals(source), [(2, "a VALUE \"c\"".to_owned()), (4, "d\"".to_owned())]);
}
