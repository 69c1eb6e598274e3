//! Merges the lines of several logs by timestamp. No I/O.

use k8s_openapi::jiff::Timestamp;

/// A log line from the kubelet, split into timestamp and text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The timestamp, or `None` if the line has none. A line without a timestamp stays after the preceding line of the
    /// same member.
    pub time: Option<Timestamp>,
    pub member: usize,
    pub text: String,
}

/// Splits `2026-01-02T03:04:05.678Z rest of the line`.
pub fn line(member: usize, raw: &str) -> LogLine {
    let split = raw.split_once(' ').and_then(|(time, rest)| Some((time.parse::<Timestamp>().ok()?, rest)));
    match split {
        Some((time, rest)) => LogLine { time: Some(time), member, text: rest.to_owned() },
        None => LogLine { time: None, member, text: raw.to_owned() },
    }
}

/// Sorts the lines by time. Lines of one member keep their order, and a line without a timestamp gets the timestamp of
/// the preceding line.
pub fn merged(mut lines: Vec<LogLine>) -> Vec<LogLine> {
    let mut last: Vec<Option<Timestamp>> = Vec::new();
    for line in &mut lines {
        if last.len() <= line.member {
            last.resize(line.member + 1, None);
        }
        line.time = line.time.or(last[line.member]);
        // Keep a member's lines in order even if its clock went backward.
        line.time = line.time.max(last[line.member]);
        last[line.member] = line.time;
    }
    lines.sort_by_key(|line| line.time);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(lines: &[LogLine]) -> Vec<&str> {
        lines.iter().map(|l| l.text.as_str()).collect()
    }

    #[test]
    fn member_log_lines_are_merged_by_timestamp() {
        let lines = vec![
            line(0, "2026-01-02T03:04:05.100Z first"),
            line(0, "2026-01-02T03:04:05.300Z third"),
            line(1, "2026-01-02T03:04:05.200Z second"),
            line(1, "2026-01-02T03:04:06Z last"),
        ];
        assert_eq!(texts(&merged(lines)), ["first", "second", "third", "last"]);
    }

    #[test]
    fn log_lines_of_one_member_keep_their_order_despite_missing_or_decreasing_timestamps() {
        let lines = vec![
            line(0, "2026-01-02T03:04:05Z panicked at"),
            line(0, "   somewhere"),
            line(0, "2026-01-02T03:04:01Z earlier clock"),
            line(1, "2026-01-02T03:04:04Z other"),
        ];
        assert_eq!(texts(&merged(lines)), ["other", "panicked at", "   somewhere", "earlier clock"]);
    }
}
