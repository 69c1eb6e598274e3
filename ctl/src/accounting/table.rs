//! Formats sizes and percentages, and aligns them in columns.

/// For example `512 B` or `1.5 MiB`.
pub(super) fn size(bytes: u64) -> String {
    if bytes < 1_024 {
        return format!("{bytes} B");
    }
    let (mut value, mut unit) = (bytes as f64 / 1_024.0, "KiB");
    for larger in ["MiB", "GiB", "TiB"] {
        if value < 1_023.95 {
            break;
        }
        (value, unit) = (value / 1_024.0, larger);
    }
    format!("{value:.1} {unit}")
}

pub(super) fn share(part: u64, whole: u64) -> String {
    if whole == 0 { "-".to_owned() } else { format!("{:.1}%", part as f64 * 100.0 / whole as f64) }
}

/// Aligns every column but the last to the right. The last column holds a name, whose width is therefore irrelevant. An empty row
/// becomes an empty line.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_the_largest_unit_that_fits() {
        assert_eq!(
            [0, 1_023, 1_536, (1 << 20) - 1, 5 << 30].map(size),
            ["0 B", "1023 B", "1.5 KiB", "1.0 MiB", "5.0 GiB"]
        );
    }
}
