//! Rewrites a source file so that each of its edits can be switched on at run time.

use std::cmp::Reverse;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};

/// The environment variable that names the active mutant.
pub const VARIABLE: &str = "MUTANT";

#[derive(Clone, Copy, Debug)]
pub enum EditKind {
    Expression,
    Statements,
    Raw,
}

#[derive(Debug)]
pub struct SourceEdit {
    pub mutant: String,
    pub file: String,
    pub kind: EditKind,
    /// Source text in which `«` and `»` enclose the part to replace.
    pub pattern: String,
    pub replacement: String,
}

impl SourceEdit {
    /// Returns the bytes of the source that this edit replaces.
    fn locate(&self, code: &SqueezedCode) -> Result<Range<usize>> {
        let parts = self.pattern.split_once('«').and_then(|(before, rest)| Some((before, rest.split_once('»')?)));
        let (before, (target, after)) = parts.context("the pattern lacks « and »")?;
        let [before, target, after] = [before, target, after].map(|part| SqueezedCode::new(part).bytes);
        ensure!(!target.is_empty(), "the pattern has nothing between « and »");
        let whole = [&before[..], &target, &after].concat();
        let found: Vec<usize> =
            code.bytes.windows(whole.len()).enumerate().filter(|(_, text)| *text == whole).map(|(at, _)| at).collect();
        let [at] = found[..] else { bail!("`{}` occurs {} times", self.pattern, found.len()) };
        let first = at + before.len();
        Ok(code.offsets[first]..code.offsets[first + target.len() - 1] + 1)
    }

    fn wrap(&self, original: &str) -> String {
        let active = format!("crate::mutant_is_active({:?})", self.mutant);
        let replacement = self.replacement.replace("$active", &active).replace("$original", original);
        match self.kind {
            EditKind::Expression => format!("(if {active} {{ {replacement} }} else {{ {original} }})"),
            EditKind::Statements => format!("if {active} {{ {replacement} }} else {{ {original} }}"),
            EditKind::Raw => replacement,
        }
    }
}

/// Source code without whitespace and line comments.
struct SqueezedCode {
    bytes: Vec<u8>,
    /// The position in the original source of each byte that remains after whitespace and comments are removed.
    offsets: Vec<usize>,
}

impl SqueezedCode {
    fn new(source: &str) -> SqueezedCode {
        let mut code = SqueezedCode { bytes: Vec::new(), offsets: Vec::new() };
        let mut line_start = 0;
        for line in source.split_inclusive('\n') {
            let is_outside_string = |at: &usize| line[..*at].matches('"').count().is_multiple_of(2);
            let end = line.match_indices("//").map(|(at, _)| at).find(is_outside_string).unwrap_or(line.len());
            for (at, byte) in line[..end].bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_whitespace()) {
                code.bytes.push(byte);
                code.offsets.push(line_start + at);
            }
            line_start += line.len();
        }
        code
    }
}

/// Applies all edits of one file. Two edits may replace the same byte range, or one may be nested in the other, but
/// they must not overlap partially.
pub fn apply(source: &str, edits: &[&SourceEdit]) -> Result<String> {
    let code = SqueezedCode::new(source);
    let (mut sites, mut problems) = (Vec::new(), Vec::new());
    for edit in edits {
        match edit.locate(&code) {
            Ok(span) => sites.push((span, *edit)),
            Err(error) => problems.push(format!("mutant {}: {error}", edit.mutant)),
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    sites.sort_by_key(|(span, _)| (span.start, Reverse(span.end)));
    render(source, 0..source.len(), &sites)
}

/// Renders one span of the source with its edits applied. `sites` pairs each edit with the byte range that it replaces.
/// All ranges start within the span, and each range comes before the ranges that it contains.
fn render(source: &str, span: Range<usize>, mut sites: &[(Range<usize>, &SourceEdit)]) -> Result<String> {
    let (mut text, mut done) = (String::new(), span.start);
    while let [(site, edit), rest @ ..] = sites {
        ensure!(site.end <= span.end, "an edit of mutant {} partly overlaps another edit", edit.mutant);
        let (inner, later) = rest.split_at(rest.partition_point(|(next, _)| next.start < site.end));
        text += &source[done..site.start];
        text += &edit.wrap(&render(source, site.clone(), inner)?);
        (done, sites) = (site.end, later);
    }
    Ok(text + &source[done..span.end])
}

/// Adds the run-time switch function, which the edits call, to the root module of a crate. Also silences the warnings
/// that the edits cause.
pub fn add_switch(crate_root: &str) -> String {
    format!(
        "#![allow(unused)] {crate_root}
fn mutant_is_active(name: &str) -> bool {{
    static ACTIVE: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    ACTIVE.get_or_init(|| std::env::var({VARIABLE:?}).unwrap_or_default()) == name
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(source: &str, edits: &[(EditKind, &str, &str)]) -> Result<String> {
        let edit = |(number, (kind, pattern, replacement)): (usize, &(EditKind, &str, &str))| SourceEdit {
            mutant: number.to_string(),
            file: String::new(),
            kind: *kind,
            pattern: (*pattern).to_owned(),
            replacement: (*replacement).to_owned(),
        };
        let edits: Vec<SourceEdit> = edits.iter().enumerate().map(edit).collect();
        Ok(apply(source, &edits.iter().collect::<Vec<_>>())?.replace("crate::mutant_is_active", "on"))
    }

    #[test]
    fn mutation_patterns_ignore_whitespace_and_comments() {
        let text = applied("f(\"//\"); // g();\n  g( );", &[(EditKind::Statements, "\"//\"); «g();»", "h();")]);
        assert_eq!(text.expect("it applies"), "f(\"//\"); // g();\n  if on(\"0\") { h(); } else { g( ); }");
    }

    #[test]
    fn mutation_edits_can_be_nested_and_can_share_a_source_location() {
        let edits = [
            (EditKind::Expression, "«b»", "c"),
            (EditKind::Raw, "«a + b»", "[$active, $original]"),
            (EditKind::Raw, "«b»", "-$original"),
        ];
        let text = applied("a + b;", &edits).expect("it applies");
        assert_eq!(text, "[on(\"1\"), a + (if on(\"0\") { c } else { -b })];");
    }

    #[test]
    fn missing_ambiguous_and_overlapping_edits_are_rejected() {
        let error = |patterns: &[&str]| {
            let edits: Vec<_> = patterns.iter().map(|pattern| (EditKind::Raw, *pattern, "x")).collect();
            applied("a b c a", &edits).expect_err("it does not apply").to_string()
        };
        assert_eq!(error(&["«d»"]), "mutant 0: `«d»` occurs 0 times");
        assert_eq!(error(&["«a»"]), "mutant 0: `«a»` occurs 2 times");
        assert_eq!(error(&["«a b»", "«b c»"]), "an edit of mutant 1 partly overlaps another edit");
    }
}
