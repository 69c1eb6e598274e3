//! Compares the sample output in the manual with real output. With `UPDATE=1`, it rewrites the samples that differ.

use std::ops::Range;
use std::path::{Path, PathBuf};

/// An `sh` block of the manual, and the next code block, which shows its output.
#[derive(Debug)]
pub struct ManualExample {
    page: PathBuf,
    part: String,
}

impl ManualExample {
    /// Selects the first `sh` block that contains `part`. `page` is relative to the manual's directory.
    pub fn new(page: &str, part: &str) -> ManualExample {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
        ManualExample { page, part: part.to_owned() }
    }

    pub fn commands(&self) -> String {
        let (text, [commands, _]) = self.read();
        text[commands].to_owned()
    }

    /// Whether [`ManualExample::check`] would pass.
    pub fn accepts(&self, output: &str) -> bool {
        let (text, [_, sample]) = self.read();
        is_update() || masked(&text[sample]) == masked(output)
    }

    /// Panics or updates the page if the sample differs from `output` in more than what varies between runs. Tests run
    /// in parallel, so the examples of a page must all belong to one test of a test program.
    #[track_caller]
    pub fn check(&self, output: &str) {
        let (mut text, [_, sample]) = self.read();
        let (page, shown) = (self.page.display(), &text[sample.clone()]);
        assert!(!output.trim().is_empty(), "`{}` in {page} printed nothing", self.part);
        if masked(shown) == masked(output) {
            return;
        }
        assert!(is_update(), "{page} shows\n{shown}\nbut the output is\n{output}\nRun this test with UPDATE=1.");
        let lines: String = output.trim_end().lines().flat_map(|line| [line.trim_end(), "\n"]).collect();
        text.replace_range(sample, &lines);
        // Other tests may be reading the page.
        let temporary = self.page.with_extension("tmp");
        std::fs::write(&temporary, text).expect("the manual is writable");
        std::fs::rename(&temporary, &self.page).expect("the page is replaced");
    }

    fn read(&self) -> (String, [Range<usize>; 2]) {
        let text = std::fs::read_to_string(&self.page).expect("the page exists");
        let Some(blocks) = locate(&text, &self.part) else {
            panic!("{} needs an `sh` block with `{}`, and then a `text` block", self.page.display(), self.part)
        };
        (text, blocks)
    }
}

fn is_update() -> bool {
    std::env::var_os("UPDATE").is_some()
}

/// Returns the positions of the commands and of their sample output.
fn locate(page: &str, part: &str) -> Option<[Range<usize>; 2]> {
    let mut fences = page.match_indices("```").map(|(at, _)| at);
    let mut blocks = std::iter::from_fn(|| {
        let (start, end) = (fences.next()? + "```".len(), fences.next()?);
        let (language, body) = page[start..end].split_once('\n')?;
        Some((language, end - body.len()..end))
    });
    let (_, commands) = blocks.find(|(language, body)| *language == "sh" && page[body.clone()].contains(part))?;
    let (language, sample) = blocks.next()?;
    matches!(language, "text" | "json").then_some([commands, sample])
}

/// Removes what varies between runs: words with a digit, units of size, padding, the order of lines, which can
/// follow IDs or load, and repeated lines, such as progress reports.
fn masked(output: &str) -> Vec<String> {
    let is_separator = |c: char| !c.is_alphanumeric() && !".:-".contains(c);
    let mask_word = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        let varies = word.contains(|c: char| c.is_ascii_digit()) || ["B", "KiB", "MiB", "GiB"].contains(&word);
        if varies { piece.replacen(word, "#", 1) } else { piece.to_owned() }
    };
    let mask_line = |line: &str| {
        let unpadded = line.split_whitespace().collect::<Vec<_>>().join(" ");
        unpadded.split_inclusive(is_separator).map(mask_word).collect::<String>()
    };
    let mut lines: Vec<String> = output.lines().map(mask_line).filter(|line| !line.is_empty()).collect();
    lines.sort();
    lines.dedup();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_may_differ_but_words_and_rows_may_not() {
        let sample = masked("ID  SIZE\n20270101T10Z-dc08  744 B (new)\n");
        assert_eq!(sample, masked("ID     SIZE\n20280202T11Z-face 1.5 KiB (new)"));
        for changed in ["ID DATA\n1 2 B (new)", "ID SIZE\n1 2 B new", "ID SIZE\n1 2 3 B (new)", "ID SIZE"] {
            assert_ne!(sample, masked(changed));
        }
    }

    #[test]
    fn a_sample_is_the_block_that_follows_its_commands() {
        let page = "```sh\na\n```\n```sh\nb\n```\nIt prints:\n```text\nc\n```\n```sh\nc\n```\n```text\n```\n";
        let found = |part| locate(page, part).map(|blocks| blocks.map(|block| &page[block]));
        assert_eq!([found("a"), found("b"), found("c")], [None, Some(["b\n", "c\n"]), Some(["c\n", ""])]);
    }
}
