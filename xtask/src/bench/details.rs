//! Removes the rows and columns that the performance page does not show from the output of a benchmark.

/// For each section of the page, the figures that help to examine a run but not to choose or size a store. An entry
/// matches every row or column whose label begins with it. Do not list a count of failures, or a loss against etcd.
const DETAILS: [(&str, &[&str]); 8] = [
    ("go-client", &["Ceiling"]),
    ("keep-alive", &["MiB", "Memory ratio"]),
    ("counts", &["Context switches", "System calls", "Flushes"]),
    ("memory", &["CPU ms"]),
    // This load compacts twenty times as often as Kubernetes, so its slowest requests say little about either store.
    (
        "kubernetes-light",
        &[
            "Fill",
            "Size after",
            "Written MB/s",
            "Write p99",
            "List",
            "Progress",
            "Compaction",
            "Write throttling",
            "CPU of all members, µs",
            "CPU of the generator",
        ],
    ),
    (
        "kubernetes-load",
        &[
            "Fill",
            "Size after",
            "Watch lag",
            "Compactions",
            "CPU of all members, µs",
            "CPU of the generator",
            "Rolling restart: snapshots",
        ],
    ),
    ("kubernetes-large", &["Fill", "Size after", "Backup: p99 ×"]),
    ("failover", &["Max ms", "Probes written"]),
];

/// Headings of the columns that belong to the column on their left, and are removed with it.
const DEPENDENT: [&str; 2] = ["etcd", "Ratio"];

pub fn without_details(section: &str, output: &str) -> String {
    let details = DETAILS.iter().find(|(name, _)| *name == section).map_or(&[][..], |(_, labels)| labels);
    let is_detail = |label: &str| details.iter().any(|start| label.trim().starts_with(start));
    // Whether each column of the current table is shown. It is empty outside a table.
    let mut shown: Vec<bool> = Vec::new();
    let mut lines = Vec::new();
    for line in output.split('\n') {
        let Some(row) = line.strip_prefix('|').and_then(|rest| rest.strip_suffix('|')) else {
            shown.clear();
            lines.push(line.to_owned());
            continue;
        };
        if shown.is_empty() {
            for heading in row.split('|') {
                let is_dependent = DEPENDENT.contains(&heading.trim());
                shown.push(if is_dependent { shown.last() != Some(&false) } else { !is_detail(heading) });
            }
        } else if is_detail(row) {
            continue;
        }
        let cells: Vec<_> = row.split('|').zip(&shown).filter_map(|(cell, shown)| shown.then_some(cell)).collect();
        lines.push(format!("|{}|", cells.join("|")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_removed_together_with_its_comparison() {
        let output =
            "| Row | Quorate | etcd | CPU ms | etcd | Ratio | MiB |\n|-|-|-|-|-|-|-|\n| a | 1 | 2 | 3 | 4 | 5 | 6 |\n";
        let shown = "| Row | Quorate | etcd | MiB |\n|-|-|-|-|\n| a | 1 | 2 | 6 |\n";
        assert_eq!(without_details("memory", output), shown);
        assert_eq!(without_details("idle", output), output);
    }

    #[test]
    fn a_row_is_removed_but_a_sentence_with_the_same_beginning_stays() {
        let output = "Fill first.\n\n| Figure | Quorate |\n|-|-|\n| Fill, seconds | 1 |\n| Failed requests | 2 |";
        let shown = "Fill first.\n\n| Figure | Quorate |\n|-|-|\n| Failed requests | 2 |";
        assert_eq!(without_details("kubernetes-load", output), shown);
    }
}
