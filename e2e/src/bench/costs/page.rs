//! Renders the measured costs as the tables and charts of docs/costs.md.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::picture::{Picture, PictureRow, milliseconds};
use super::{Circumstance, Costs, Figure, Price};

/// The cluster size that the charts show.
pub const MEMBERS_SHOWN: usize = 3;

/// The presentation settings for one set of results, which covers either writes or reads.
pub struct PriceList {
    /// The name of the result files and of the generated section of the page.
    name: &'static str,
    /// The kind of request, as shown in headings.
    call: &'static str,
    title: &'static str,
    circumstances: [(Circumstance, &'static str); 2],
}

pub const WRITES: PriceList = PriceList {
    name: "writes",
    call: "Write",
    title: "Write latency by replication policy (milliseconds, 3 members)",
    circumstances: [(Circumstance::AllNear, "all members near"), (Circumstance::OneSlow, "zone-b far away")],
};
pub const READS: PriceList = PriceList {
    name: "reads",
    call: "Read",
    title: "Read latency by consistency level (milliseconds, 3 members)",
    circumstances: [(Circumstance::AtLeader, "through the leader"), (Circumstance::AtFollower, "through a follower")],
};
pub const PRICE_LISTS: [PriceList; 2] = [WRITES, READS];

impl PriceList {
    pub fn figures_file(&self, root: &Path) -> PathBuf {
        root.join("docs/costs").join(format!("{}.json", self.name))
    }

    pub fn figures(&self, root: &Path) -> Result<Costs> {
        let file = self.figures_file(root);
        let text = std::fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        serde_json::from_str(&text).with_context(|| format!("{} is not a valid results file", file.display()))
    }

    pub fn write(&self, costs: &Costs, root: &Path) -> Result<()> {
        for (file, text) in self.shown(costs, root)? {
            std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
            eprintln!("{}", file.display());
        }
        Ok(())
    }

    /// Returns the path and expected content of each file that is generated from these results.
    fn shown(&self, costs: &Costs, root: &Path) -> Result<Vec<(PathBuf, String)>> {
        let page = root.join("docs/costs.md");
        let text = std::fs::read_to_string(&page).context("cannot read docs/costs.md")?;
        let text = with_part(&text, self.name, &self.tables(costs)).context("cannot update docs/costs.md")?;
        let chart = root.join("docs/costs").join(format!("{}.svg", self.name));
        Ok(vec![(chart, self.picture(costs).svg()), (page, text)])
    }

    /// Returns the names of the measured options, in the order of measurement. Some options are measured in only one network layout.
    fn choices<'a>(&self, costs: &'a Costs) -> Vec<&'a str> {
        let of =
            |(circumstance, _)| costs.of(MEMBERS_SHOWN, circumstance).map(|figure| figure.choice.as_str()).collect();
        self.circumstances.map(of).into_iter().max_by_key(Vec::len).unwrap_or_default()
    }

    fn picture(&self, costs: &Costs) -> Picture<'_> {
        let ms = |choice: &str, circumstance| Some(costs.price(MEMBERS_SHOWN, circumstance, choice)?.lone.p50_us / 1e3);
        let row = |name: &str| PictureRow {
            name: name.to_owned(),
            values: self.circumstances.map(|(circumstance, _)| ms(name, circumstance)),
        };
        let rows = self.choices(costs).into_iter().map(row).collect();
        Picture { title: self.title, circumstances: self.circumstances.map(|(_, name)| name), unit: " ms", rows }
    }

    /// Renders all results as Markdown tables.
    fn tables(&self, costs: &Costs) -> String {
        let mut text = costs.conditions();
        for members in costs.sizes() {
            for (circumstance, name) in self.circumstances {
                let figures: Vec<&Figure> = costs.of(members, circumstance).collect();
                if figures.is_empty() {
                    continue;
                }
                let title = if members == 1 { "1 member".to_owned() } else { format!("{members} members, {name}") };
                write!(
                    text,
                    "\n\n### {}s: {title}\n\n| {} | p50 ms | p99 ms | p50 ratio | {} clients: per second | p50 ms | p99 ms | p50 ratio |\n\
                     |---|---|---|---|---|---|---|---|",
                    self.call, self.call, costs.crowd
                )
                .expect("writing to a String cannot fail");
                for Figure { choice, lone, crowd, .. } in figures {
                    let times = |price: &Price| {
                        let [p50, p99] = [price.p50_us, price.p99_us].map(|us| milliseconds(us / 1e3));
                        format!("{p50} | {p99} | {:.2}", price.factor)
                    };
                    write!(text, "\n| {choice} | {} | {:.0} | {} |", times(lone), crowd.per_second, times(crowd))
                        .expect("writing to a String cannot fail");
                }
            }
        }
        text
    }
}

impl Costs {
    fn conditions(&self) -> String {
        let Costs { zone_delay_ms, slow_delay_ms, rounds, seconds, cores, cores_busy, .. } = self;
        format!(
            "Measured with {zone_delay_ms} ms between members each way, {slow_delay_ms} ms where one is far away; medians of {rounds} rounds of \
             {seconds} s.\nThe machine has {cores} cores, and other work used {cores_busy} of them."
        )
    }

    fn sizes(&self) -> Vec<usize> {
        let mut sizes: Vec<usize> = self.figures.iter().map(|figure| figure.members).collect();
        sizes.sort_unstable();
        sizes.dedup();
        sizes
    }

    fn of(&self, members: usize, circumstance: Circumstance) -> impl Iterator<Item = &Figure> {
        self.figures.iter().filter(move |figure| figure.members == members && figure.circumstance == circumstance)
    }

    fn price(&self, members: usize, circumstance: Circumstance, choice: &str) -> Option<&Figure> {
        self.of(members, circumstance).find(|figure| figure.choice == choice)
    }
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
    fn generated_tables_and_charts_match_the_stored_results() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for list in PRICE_LISTS {
            let costs = list.figures(&root).expect("the stored results are readable");
            for (file, text) in list.shown(&costs, &root).expect("the page has the markers") {
                let found = std::fs::read_to_string(&file).unwrap_or_default();
                assert!(found == text, "{} is out of date; run `cargo xtask bench --redraw`", file.display());
            }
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
