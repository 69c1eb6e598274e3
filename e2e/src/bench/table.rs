//! Prints the results of a benchmark as a Markdown table.

/// A table that prints each row as soon as it is added, so that a long benchmark shows its progress.
#[derive(Debug)]
pub struct ResultTable {
    /// Everything that was printed so far.
    pub text: String,
}

impl ResultTable {
    /// Prints the heading. The column names are separated by ` | `.
    pub fn new(columns: &str) -> ResultTable {
        let text = format!("| {columns} |\n|{}\n", "---|".repeat(columns.split(" | ").count()));
        print!("{text}");
        ResultTable { text }
    }

    /// Prints a row of text cells followed by figures.
    pub fn row(&mut self, labels: &[&str], figures: &[f64]) {
        let cells = labels.iter().map(|label| (*label).to_owned()).chain(figures.iter().copied().map(cell));
        let line = format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "));
        print!("{line}");
        self.text += &line;
    }
}

/// Formats a figure with about three significant digits. Counts have no decimals, and NaN means that there is no
/// figure.
fn cell(figure: f64) -> String {
    let decimals = match figure.abs() {
        size if size.is_nan() => return "-".to_owned(),
        size if size >= 100.0 || size.fract() == 0.0 => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{figure:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_rounded_according_to_their_size() {
        let mut table = ResultTable::new("a | b | c | d | e | f");
        table.row(&["put"], &[5207.4, 12.34, 0.876, 3.0, f64::NAN]);
        let lines: Vec<&str> = table.text.lines().skip(1).collect();
        assert_eq!(lines, ["|---|---|---|---|---|---|", "| put | 5207 | 12.3 | 0.88 | 3 | - |"]);
    }
}
