//! Formats percentages, and aligns figures in columns.

pub(super) fn share(part: u64, whole: u64) -> String {
    if whole == 0 { "-".to_owned() } else { format!("{:.1}%", part as f64 * 100.0 / whole as f64) }
}

/// Aligns every column but the last to the right. The last column holds a name, whose width is therefore irrelevant. An
/// empty row becomes an empty line.
pub(super) fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(String::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let line = |row: &Vec<String>| {
        let Some((name, figures)) = row.split_last() else { return String::new() };
        let cells: Vec<String> = figures.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}")).collect();
        format!("{}  {name}", cells.join("  "))
    };
    rows.iter().map(line).collect()
}
