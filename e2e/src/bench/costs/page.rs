//! Updates the tables of docs/costs.md, and draws its charts from those tables.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::picture::{Picture, PictureRow};

const PAGE: &str = "docs/costs.md";
/// The cluster size that the charts show.
pub const MEMBERS_SHOWN: u8 = 3;

/// The part of the page that covers either writes or reads.
pub struct CostSection {
    /// The name of the chart's file and of the markers around the tables.
    name: &'static str,
    /// The kind of request, as shown in headings.
    pub call: &'static str,
    title: &'static str,
    /// The network layouts, or the members that receive the requests. Each has its own table.
    circumstances: [&'static str; 2],
}

pub const WRITES: CostSection = CostSection {
    name: "writes",
    call: "Write",
    title: "Write latency by replication policy (milliseconds, 3 members)",
    circumstances: ["all members near", "zone-b far away"],
};
pub const READS: CostSection = CostSection {
    name: "reads",
    call: "Read",
    title: "Read latency by consistency level (milliseconds, 3 members)",
    circumstances: ["through the leader", "through a follower"],
};

impl CostSection {
    pub fn heading(&self, members: usize, circumstance: usize) -> String {
        match members {
            1 => format!("### {}s: 1 member\n", self.call),
            _ => format!("### {}s: {members} members, {}\n", self.call, self.circumstances[circumstance]),
        }
    }

    pub fn update(&self, root: &Path, tables: &str) -> Result<()> {
        update_part(&root.join(PAGE), self.name, tables)?;
        self.redraw(root)
    }

    pub fn redraw(&self, root: &Path) -> Result<()> {
        write(&self.chart_file(root), &self.chart(&read_page(root)?)?)
    }

    fn chart_file(&self, root: &Path) -> PathBuf {
        root.join(format!("docs/costs/{}.svg", self.name))
    }

    fn chart(&self, page: &str) -> Result<String> {
        let tables = [self.latencies(page, 0)?, self.latencies(page, 1)?];
        // The second table has every row of the first, and may have more.
        let rows = tables[1].iter().map(|&(name, _)| PictureRow {
            name: name.to_owned(),
            values: tables.each_ref().map(|table| table.iter().find(|row| row.0 == name).map(|row| row.1)),
        });
        Ok(Picture { title: self.title, circumstances: self.circumstances, unit: " ms", rows: rows.collect() }.svg())
    }

    /// Reads the label and the single client's p50 latency from each row of a table.
    fn latencies<'a>(&self, page: &'a str, circumstance: usize) -> Result<Vec<(&'a str, f64)>> {
        let heading = self.heading(MEMBERS_SHOWN.into(), circumstance);
        let (_, rest) = page.split_once(&heading).with_context(|| format!("{PAGE} has no line {}", heading.trim()))?;
        let rows = rest.trim_start().lines().skip(2).map_while(|line| line.strip_prefix("| "));
        rows.map(|row| {
            let mut cells = row.split(" | ");
            cells
                .next()
                .zip(cells.next().and_then(|p50| p50.parse().ok()))
                .with_context(|| format!("{PAGE} has no p50 in {row}"))
        })
        .collect()
    }
}

fn read_page(root: &Path) -> Result<String> {
    std::fs::read_to_string(root.join(PAGE)).with_context(|| format!("cannot read {PAGE}"))
}

pub fn write(file: &Path, text: &str) -> Result<()> {
    eprintln!("writing {}", file.display());
    std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}

pub fn update_part(file: &Path, name: &str, part: &str) -> Result<()> {
    let failed = || format!("cannot update {}", file.display());
    let page = std::fs::read_to_string(file).with_context(failed)?;
    write(file, &with_part(&page, name, part.trim_end()).with_context(failed)?)
}

/// Replaces the text between the page's begin and end markers for `name`.
fn with_part(page: &str, name: &str, part: &str) -> Result<String> {
    let begin = format!("<!-- {name}, measured by `cargo xtask bench`: begin -->\n");
    let end = format!("\n<!-- {name}: end -->");
    let (before, rest) = page.split_once(&begin).with_context(|| format!("there is no line {}", begin.trim()))?;
    let (_, after) = rest.split_once(&end).with_context(|| format!("there is no line {}", end.trim()))?;
    Ok(format!("{before}{begin}\n{part}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_charts_match_the_tables() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for section in [WRITES, READS] {
            let (file, expected) = (section.chart_file(&root), section.chart(&read_page(&root).unwrap()).unwrap());
            let found = std::fs::read_to_string(&file).unwrap_or_default();
            assert!(found == expected, "{} is out of date; run `cargo xtask bench --redraw`", file.display());
        }
    }

    #[test]
    fn only_text_between_the_markers_is_replaced() {
        let page = "a\n<!-- x, measured by `cargo xtask bench`: begin -->\nold\n<!-- x: end -->\nb\n";
        let new = with_part(page, "x", "new").expect("the page has the markers");
        assert_eq!(new, "a\n<!-- x, measured by `cargo xtask bench`: begin -->\n\nnew\n\n<!-- x: end -->\nb\n");
        assert_eq!(with_part(&new, "x", "new").expect("the markers are preserved"), new);
        assert!(with_part(page, "y", "new").expect_err("no marks").to_string().contains("<!-- y, measured"));
    }
}
