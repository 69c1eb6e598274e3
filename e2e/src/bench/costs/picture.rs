//! Draws a dumbbell chart in SVG: each row has two values, shown as points joined by a line.
//!
//! The chart has its own background, which follows the reader's light or dark theme, so that it is legible on any page.

pub struct Picture<'a> {
    pub title: &'a str,
    /// The legend labels for the two points of each row.
    pub circumstances: [&'a str; 2],
    /// The unit that is printed after the last number on the axis.
    pub unit: &'a str,
    pub rows: Vec<PictureRow>,
}

pub struct PictureRow {
    /// The row's label. Text between backticks is rendered in a monospace font.
    pub name: String,
    pub values: [Option<f64>; 2],
}

const WIDTH: f64 = 760.0;
const MARGIN: f64 = 20.0;
const HEAD: f64 = 74.0;
const FOOT: f64 = 34.0;
const ROW: f64 = 27.0;
/// The left and right edges of the plot area. Row labels are to the left of the plot, and values are to the right.
const PLOT: (f64, f64) = (272.0, 610.0);
/// The right edges of the two value columns.
const NUMBERS: [f64; 2] = [672.0, 738.0];

const STYLE: &str = "\
text { font: 13px system-ui, -apple-system, 'Segoe UI', 'DejaVu Sans', sans-serif; fill: #1f2328 }
.code { font-family: ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace; font-size: 12px }
.title { font-size: 15px; font-weight: 600 }
.axis { font-size: 11px; fill: #59636e }
.ground { fill: #ffffff; stroke: #d1d9e0 }
.grid { stroke: #e1e6eb }
.join { stroke: #8c959f; stroke-width: 2 }
.first { fill: #0969da }
.second { fill: #bc4c00 }
.ring { fill: #ffffff; stroke: #bc4c00; stroke-width: 2.5 }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 }
.axis { fill: #9198a1 }
.ground { fill: #0d1117; stroke: #3d444d }
.grid { stroke: #2a313a }
.join { stroke: #656c76 }
.first { fill: #58a6ff }
.second { fill: #f0883e }
.ring { fill: #0d1117; stroke: #f0883e }
}";

/// Formats a latency with about two significant digits, such as 0.19, 2.6 or 41.
fn milliseconds(ms: f64) -> String {
    let digits = if ms < 0.995 { 2 } else { usize::from(ms < 9.95) };
    format!("{ms:.digits$}")
}

/// A logarithmic axis that starts and ends at a tick mark.
struct Scale {
    marks: Vec<f64>,
}

impl Scale {
    fn around(values: impl Iterator<Item = f64> + Clone) -> Scale {
        const MARKS: [f64; 14] = [0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0];
        let (least, most) = (values.clone().fold(f64::MAX, f64::min), values.fold(0.0, f64::max));
        let first = MARKS.iter().rposition(|mark| *mark <= least).unwrap_or(0);
        let last = MARKS.iter().position(|mark| *mark >= most).unwrap_or(MARKS.len() - 1);
        Scale { marks: MARKS[first.min(last.saturating_sub(1))..=last.max(1)].to_vec() }
    }

    fn x(&self, value: f64) -> f64 {
        let (least, most) = (self.marks[0], self.marks[self.marks.len() - 1]);
        let share = (value.clamp(least, most) / least).ln() / (most / least).ln();
        PLOT.0 + share * (PLOT.1 - PLOT.0)
    }
}

impl Picture<'_> {
    pub fn svg(&self) -> String {
        let rows = self.rows.len() as f64;
        let height = HEAD + rows * ROW + FOOT;
        let scale = Scale::around(self.rows.iter().flat_map(|row| row.values).flatten());
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" height=\"{height}\" role=\"img\">\n\
             <title>{}</title>\n<style>\n{STYLE}\n</style>\n\
             <rect class=\"ground\" x=\"0.5\" y=\"0.5\" width=\"{}\" height=\"{}\" rx=\"8\"/>\n",
            escaped(self.title),
            WIDTH - 1.0,
            height - 1.0
        );
        self.head(&mut svg);
        for mark in &scale.marks {
            let (x, bottom) = (scale.x(*mark), HEAD + rows * ROW);
            line(&mut svg, "grid", (x, HEAD - 8.0), (x, bottom));
            let unit = if mark == &scale.marks[scale.marks.len() - 1] { self.unit } else { "" };
            text(&mut svg, "axis", "middle", (x, bottom + 17.0), &format!("{mark}{unit}"));
        }
        for (at, row) in self.rows.iter().enumerate() {
            row.draw(&mut svg, &scale, HEAD + (at as f64 + 0.5) * ROW);
        }
        svg + "</svg>\n"
    }

    fn head(&self, svg: &mut String) {
        text(svg, "title", "start", (MARGIN, 28.0), self.title);
        let [first, second] = self.circumstances;
        point(svg, (MARGIN + 5.0, 47.0));
        text(svg, "first", "start", (MARGIN + 16.0, 51.5), first);
        /// Approximate width of a character, used to place the second legend label after the first.
        const LETTER: f64 = 7.3;
        let x = MARGIN + 44.0 + LETTER * first.chars().count() as f64;
        ring(svg, (x, 47.0));
        text(svg, "second", "start", (x + 12.0, 51.5), second);
    }
}

impl PictureRow {
    fn draw(&self, svg: &mut String, scale: &Scale, y: f64) {
        let baseline = y + 4.5;
        text(svg, "name", "start", (MARGIN, baseline), &self.name);
        let places = self.values.map(|value| value.map(|ms| scale.x(ms)));
        if let [Some(first), Some(second)] = places {
            line(svg, "join", (first, y), (second, y));
        }
        if let Some(x) = places[1] {
            ring(svg, (x, y));
        }
        if let Some(x) = places[0] {
            point(svg, (x, y));
        }
        for ((value, x), class) in self.values.iter().zip(NUMBERS).zip(["first", "second"]) {
            text(svg, class, "end", (x, baseline), &value.map_or("–".to_owned(), milliseconds));
        }
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn text(svg: &mut String, class: &str, anchor: &str, (x, y): (f64, f64), words: &str) {
    let mut spans = String::new();
    for (at, part) in escaped(words).split('`').enumerate() {
        if at % 2 == 1 {
            spans += &format!("<tspan class=\"code\">{part}</tspan>");
        } else {
            spans.push_str(part);
        }
    }
    svg.push_str(&format!(
        "<text class=\"{class}\" text-anchor=\"{anchor}\" x=\"{x:.1}\" y=\"{y:.1}\">{spans}</text>\n"
    ));
}

fn line(svg: &mut String, class: &str, from: (f64, f64), to: (f64, f64)) {
    let ((x1, y1), (x2, y2)) = (from, to);
    svg.push_str(&format!("<line class=\"{class}\" x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"/>\n"));
}

fn point(svg: &mut String, (x, y): (f64, f64)) {
    svg.push_str(&format!("<circle class=\"first\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4.5\"/>\n"));
}

/// Draws a ring marker. The ring is larger than the point marker, so that both stay visible if they are at the same
/// position.
fn ring(svg: &mut String, (x, y): (f64, f64)) {
    svg.push_str(&format!("<circle class=\"ring\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"7\"/>\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_scale_keeps_values_ordered_and_inside_the_plot() {
        for values in [vec![2.4, 41.0], vec![0.2, 0.21], vec![1.0], vec![0.001, 5_000.0], vec![7_000.0]] {
            let scale = Scale::around(values.iter().copied());
            assert!(scale.marks.len() >= 2, "{values:?}");
            let places: Vec<f64> = values.iter().map(|value| scale.x(*value)).collect();
            assert!(places.is_sorted(), "{values:?}: {places:?}");
            assert!(places.iter().all(|x| (PLOT.0..=PLOT.1).contains(x)), "{values:?}: {places:?}");
        }
        let scale = Scale::around([2.4, 41.0].into_iter());
        assert_eq!(scale.marks, [2.0, 5.0, 10.0, 20.0, 50.0]);
    }

    #[test]
    fn latencies_have_two_significant_digits() {
        let shown = [0.1849, 0.999, 2.64, 9.96, 41.3].map(milliseconds);
        assert_eq!(shown, ["0.18", "1.0", "2.6", "10", "41"]);
    }

    #[test]
    fn labels_are_xml_escaped() {
        let row = PictureRow { name: "`a<b` & c".into(), values: [Some(1.0), None] };
        let svg = Picture { title: "<t>", circumstances: ["one", "other"], unit: " ms", rows: vec![row] }.svg();
        assert!(svg.contains("<tspan class=\"code\">a&lt;b</tspan> &amp; c"), "{svg}");
        assert!(svg.contains("<title>&lt;t&gt;</title>") && svg.contains(">–</text>"), "{svg}");
    }
}
