//! Reads and rewrites the subset of Markdown that the manual uses: inline links, and code between backticks.

use std::path::Path;

use anyhow::Result;

/// Replaces the path of every link to a file. Anchors, URLs and code stay unchanged.
pub fn map_links(text: &str, mut map: impl FnMut(&str) -> Result<String>) -> Result<String> {
    let (mut mapped, mut rest) = (String::new(), text);
    while let Some(start) = rest.find(['`', ']']) {
        mapped += &rest[..start];
        rest = &rest[start..];
        let link = rest.strip_prefix("](").and_then(|link| link.split([')', '#', ' ']).next());
        if let Some(path) = link.filter(|path| !path.is_empty() && !path.contains(':')) {
            mapped += &format!("]({}", map(path)?);
            rest = &rest["](".len() + path.len()..];
        } else {
            let (unchanged, after) = rest.split_at(code_length(rest).max(1));
            mapped += unchanged;
            rest = after;
        }
    }
    Ok(mapped + rest)
}

/// The length of the code span or fenced block at the start of `text`, or 0 if there is none.
fn code_length(text: &str) -> usize {
    let code = text.trim_start_matches('`');
    let fence = &text[..text.len() - code.len()];
    code.find(fence).map_or(0, |length| length + 2 * fence.len())
}

/// Resolves a link on `page` to a path from the top of the checkout. Returns `None` if the link leaves the checkout.
pub fn resolve(page: &str, link: &str) -> Option<String> {
    let mut path: Vec<&str> = if link.starts_with('/') { Vec::new() } else { page.split('/').collect() };
    path.pop();
    for name in link.split('/').filter(|name| !["", "."].contains(name)) {
        if name == ".." {
            path.pop()?;
        } else {
            path.push(name);
        }
    }
    Some(path.join("/"))
}

/// Returns the title and the target of a list item that begins with a link.
pub fn list_item(line: &str) -> Option<(&str, &str)> {
    let (title, rest) = line.strip_prefix("- [")?.split_once("](")?;
    Some((title, rest.split_once(')')?.0))
}

/// Returns a page that shows a text file.
pub fn code_page(path: &str, text: &str) -> String {
    let language = Path::new(path).extension().and_then(|extension| extension.to_str()).unwrap_or("text");
    let mut fence = "```".to_owned();
    while text.contains(&fence) {
        fence.push('`');
    }
    format!("# `{path}`\n\n{fence}{language}\n{}\n{fence}\n", text.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_of_links_to_files_are_mapped() {
        let upper = |text: &str| map_links(text, |path| Ok(path.to_uppercase())).unwrap();
        assert_eq!(upper("[`a`](a.md#top) ![two\nlines](b.svg)"), "[`a`](A.MD#top) ![two\nlines](B.SVG)");
        for text in ["[a](#top) [b](https://example.com) [é]", "`f[0](x)`", "```go\n` f[T](x)\n```", "`"] {
            assert_eq!(upper(text), text);
        }
    }
}
