//! Reads commands from the manual, so that the tests run exactly what users run.

use std::fs;

use anyhow::{Context, Result, anyhow};

use crate::cmd::root;

const PAGE: &str = "docs/operate/control-plane.md";

/// Returns the shell blocks of the section with this third-level heading. Fails unless there are exactly `N`.
pub fn commands<const N: usize>(heading: &str) -> Result<[String; N]> {
    let page = fs::read_to_string(root().join(PAGE)).with_context(|| format!("cannot read {PAGE}"))?;
    let blocks = shell_blocks(&page, heading);
    let count = blocks.len();
    blocks.try_into().map_err(|_| anyhow!("the section {heading:?} of {PAGE} has {count} shell blocks instead of {N}"))
}

fn shell_blocks(page: &str, heading: &str) -> Vec<String> {
    let heading = format!("### {heading}");
    let mut lines = page.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with("##"));
    let mut blocks = Vec::new();
    while let Some(indent) = lines.find_map(|line| line.strip_suffix("```sh")) {
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        blocks.push(block.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect::<Vec<_>>().join("\n"));
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shell_blocks_of_one_section_are_read() {
        let page = "### A\n```sh\na\n```\n### B\n1. Run:\n   ```sh\n   b\n     c\n   ```\n```text\nd\n```\n## C\n```sh\ne\n```\n";
        assert_eq!(shell_blocks(page, "B"), ["b\n  c"]);
        assert_eq!(shell_blocks(page, "D"), [""; 0]);
    }
}
