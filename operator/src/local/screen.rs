//! The display of local mode: a table that is redrawn on a terminal, and otherwise one line per change.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_api::units::counted;
use quorate_api::{ConditionStatus, ConsistentClusterStatus, EventReason};
use quorate_plan::events::{EventDraft, EventSeverity};
use quorate_plan::{Blocked, Decision, MemberReport};
use quorate_process::Log;

use super::platform::{MemberEndpoint, role_text};
use super::words::of_processes;
use crate::reconcile::PassResult;

/// How many Events are shown under the table.
const EVENTS_SHOWN: usize = 6;
/// The keys in the `said` map that are not member names.
const OTHER_KEYS: [&str; 4] = ["manifest", "ready", "waits", "failure"];
const UNKNOWN: &str = "-";

#[derive(Debug)]
pub(super) struct Screen {
    /// The output writer. It does not block, so that a slow reader cannot stall the cluster.
    out: Log,
    is_terminal: bool,
    file: PathBuf,
    /// The file that lists the client endpoints.
    endpoints: PathBuf,
    /// The etcdctl program to use in the suggested command. If it is `None`, the command uses curl.
    etcdctl: Option<PathBuf>,
    /// The line with the console's current link, or empty if there is no console.
    console: String,
    /// The number of lines that were last drawn.
    drawn_lines: usize,
    recent_events: Vec<String>,
    /// The last line printed for each member and each of `OTHER_KEYS`, when the output is not a terminal.
    said: BTreeMap<String, String>,
}

impl Screen {
    pub fn new(is_terminal: bool, file: &Path, endpoints: PathBuf, etcdctl: Option<PathBuf>) -> Screen {
        let file = file.to_path_buf();
        Screen {
            out: Log::on(std::io::stdout()),
            is_terminal,
            file,
            endpoints,
            etcdctl,
            console: String::new(),
            drawn_lines: 0,
            recent_events: Vec::new(),
            said: BTreeMap::new(),
        }
    }

    pub fn say(&mut self, text: &str) {
        self.out.say(text);
        self.drawn_lines = 0;
    }

    /// Sets the link to the web console that is displayed from now on. The link changes whenever a browser has used it.
    pub fn set_console_link(&mut self, link: &str) {
        let line = format!("Console: {link}\n");
        if !self.is_terminal && line != self.console {
            self.out.say(line.trim_end());
        }
        self.console = line;
    }

    /// Flushes pending output.
    pub fn finish(&self) {
        self.out.finish();
    }

    pub fn show(&mut self, pass: &PassResult, endpoints: &[MemberEndpoint], recent_events: &[EventDraft]) {
        let refused = self.refused(pass);
        let lines = refused
            .into_iter()
            .chain(recent_events.iter().filter(|n| n.reason != EventReason::InvalidSpec).map(note_line));
        let lines: Vec<String> = lines.collect();
        if self.is_terminal {
            self.recent_events.extend(lines);
            let extra = self.recent_events.len().saturating_sub(EVENTS_SHOWN);
            self.recent_events.drain(..extra);
            let ready = self.ready_line(pass, endpoints).unwrap_or_default();
            self.redraw(&(table(pass, endpoints, &self.recent_events, &ready) + &self.console));
        } else {
            self.plain(pass, endpoints, lines);
        }
    }

    /// Returns a line when the manifest becomes invalid for a new reason, and when it becomes valid again.
    fn refused(&mut self, pass: &PassResult) -> Option<String> {
        let file = self.file.display();
        let text = match &pass.plan.next {
            Decision::Blocked(Blocked::InvalidSpec { problems }) => {
                format!("{file} is invalid, so nothing is changed: {}", problems.join("; "))
            }
            Decision::Blocked(_) | Decision::Steady | Decision::Act(_) | Decision::Wait(_) => String::new(),
        };
        let known = self.said.insert("manifest".to_owned(), text.clone()).unwrap_or_default();
        match (known.is_empty(), text.is_empty()) {
            _ if known == text => None,
            (false, true) => Some(format!("{file} is valid again")),
            _ => Some(text),
        }
    }

    fn redraw(&mut self, text: &str) {
        let up = if self.drawn_lines > 0 { format!("\x1b[{}A", self.drawn_lines) } else { String::new() };
        // Truncate lines that are longer than the terminal. Wrapping would make the count of drawn lines wrong.
        self.out.write_text(&format!("{up}\r\x1b[J\x1b[?7l{text}\x1b[?7h"));
        self.drawn_lines = text.lines().count();
    }

    fn plain(&mut self, pass: &PassResult, endpoints: &[MemberEndpoint], mut lines: Vec<String>) {
        for row in rows(pass, endpoints) {
            let text = format!("{} {} {} {}", row.member, row.role, row.health, row.endpoint);
            lines.extend(self.changed(&row.member, text));
        }
        let members = &pass.status.members;
        self.said.retain(|key, _| OTHER_KEYS.contains(&key.as_str()) || members.iter().any(|m| m.name == *key));
        lines.extend(self.changed("ready", self.ready_line(pass, endpoints).unwrap_or_default()));
        let waits = match &pass.plan.next {
            Decision::Wait(waiting) => format!("waiting: {}", of_processes(&waiting.to_string())),
            Decision::Blocked(Blocked::InvalidSpec { .. }) | Decision::Steady | Decision::Act(_) => String::new(),
            Decision::Blocked(blocked) => format!("blocked: {blocked}"),
        };
        lines.extend(self.changed("waits", waits));
        if let Some(failure) = pass.failure() {
            lines.extend(self.changed("failure", format!("failed: {failure}")));
        }
        if !lines.is_empty() {
            self.out.say(&lines.join("\n"));
        }
    }

    fn ready_line(&self, pass: &PassResult, endpoints: &[MemberEndpoint]) -> Option<String> {
        is_ready(&pass.status).then(|| {
            let voters: Vec<&str> = endpoints.iter().filter(|e| e.is_voter).map(|e| e.client.as_str()).collect();
            let ready = format!("Ready: {}", counted(pass.status.replicas, "member"));
            let etcdctl = self.etcdctl.as_deref();
            if self.is_terminal {
                // Use separate lines, because a line that is wider than the terminal is truncated and could not be
                // copied.
                let file = self.endpoints.display();
                let (read, put) = (if etcdctl.is_some() { "cat" } else { "cut -d, -f1" }, put_command(etcdctl, "$E"));
                return format!("{ready}. Try, in another terminal:\n  E=$({read} {file})\n  {put}");
            }
            let count = if etcdctl.is_some() { voters.len() } else { voters.len().min(1) };
            format!("{ready}; try: {}", put_command(etcdctl, &voters[..count].join(",")))
        })
    }

    /// Returns the text if it differs from the last text with this key, ignoring changes in digits.
    fn changed(&mut self, key: &str, text: String) -> Option<String> {
        let plain: String = text.chars().filter(|c| !c.is_ascii_digit()).collect();
        let is_update = key == "ready" || self.said.get(key).is_none_or(|known| *known != plain);
        let same = self.said.insert(key.to_owned(), if key == "ready" { text.clone() } else { plain });
        (is_update && same.as_deref() != Some(text.as_str()) && !text.is_empty()).then_some(text)
    }
}

fn note_line(note: &EventDraft) -> String {
    let mark = match note.severity {
        EventSeverity::Normal => "",
        EventSeverity::Warning => "! ",
    };
    format!("{mark}{}: {}", note.reason.as_str(), of_processes(&note.text))
}

struct MemberRow {
    member: String,
    role: String,
    term: String,
    commit: String,
    applied: String,
    lag: String,
    health: String,
    endpoint: String,
    leads: bool,
}

fn rows(pass: &PassResult, endpoints: &[MemberEndpoint]) -> Vec<MemberRow> {
    let status = &pass.status;
    let report = |name: &str| pass.seen.observation.reports.iter().find(|w| w.record == name);
    let endpoint = |name: &str| endpoints.iter().find(|e| e.record == name).map(|e| e.client.clone());
    status
        .members
        .iter()
        .map(|member| {
            let report = report(&member.name);
            let number = |of: fn(&MemberReport) -> u64| report.map_or(UNKNOWN.to_owned(), |w| of(w).to_string());
            MemberRow {
                role: report.map_or(member.role.clone(), |w| role_text(Some(w.role)).to_owned()),
                term: number(|w| w.term),
                commit: number(|w| w.commit_index),
                applied: number(|w| w.applied_index),
                lag: member.match_lag.map_or(UNKNOWN.to_owned(), |lag| lag.to_string()),
                health: health(pass, &member.name, member.ready),
                endpoint: endpoint(&member.name).unwrap_or_else(|| UNKNOWN.to_owned()),
                leads: status.leader.as_ref().is_some_and(|l| l.name == member.name),
                member: member.name.clone(),
            }
        })
        .collect()
}

fn health(pass: &PassResult, name: &str, is_ready: bool) -> String {
    if is_ready {
        return "ready".to_owned();
    }
    let observed = &pass.seen.observation;
    if let Some(report) = observed.reports.iter().find(|w| w.record == name) {
        return if report.not_ready_reason.is_empty() {
            "not ready".to_owned()
        } else {
            report.not_ready_reason.clone()
        };
    }
    match observed.records.iter().find(|r| r.name == name) {
        Some(record) => of_processes(&quorate_plan::view::ClusterView::why_down(record)),
        None => "no record".to_owned(),
    }
}

/// Returns a shell command that sets the key `a` to `b`. The curl variant uses only one of the endpoints.
fn put_command(etcdctl: Option<&Path>, endpoints: &str) -> String {
    match etcdctl {
        Some(etcdctl) => format!("{} --endpoints={endpoints} put a b", etcdctl.display()),
        None => format!(r#"curl {endpoints}/v3/kv/put -d '{{"key":"YQ==","value":"Yg=="}}'"#),
    }
}

fn is_ready(status: &ConsistentClusterStatus) -> bool {
    status.condition("Ready").is_some_and(|c| c.status == ConditionStatus::True)
}

/// The first line of the screen. Refused writes take precedence over any other reason why the cluster is not ready.
fn headline(status: &ConsistentClusterStatus) -> String {
    let Some(ready) = status.condition("Ready") else { return String::new() };
    let with_status = |kind, wanted| status.condition(kind).filter(|c| c.status == wanted);
    let degraded = with_status("Degraded", ConditionStatus::True).filter(|_| is_ready(status));
    let message = &with_status("Writable", ConditionStatus::False).or(degraded).unwrap_or(ready).message;
    format!("Ready: {:?} ({})", ready.status, of_processes(message))
}

fn table(pass: &PassResult, endpoints: &[MemberEndpoint], recent_events: &[String], ready: &str) -> String {
    let status = &pass.status;
    let tolerates = status.quorum.as_ref().map_or(0, |q| q.tolerates);
    let mut text =
        format!("{}, {tolerates} may fail now   {}\n\n", counted(status.replicas, "voter"), headline(status));
    text += &format!(
        "  {:<24} {:<12} {:>6} {:>10} {:>10} {:>7}  {:<16} {}\n",
        "MEMBER", "ROLE", "TERM", "COMMIT", "APPLIED", "LAG", "ENDPOINT", "HEALTH"
    );
    for row in rows(pass, endpoints) {
        let MemberRow { member, role, term, commit, applied, lag, health, endpoint, leads } = row;
        let (on, off) = if leads { ("\x1b[1m* ", "\x1b[0m") } else { ("  ", "") };
        text += &format!(
            "{on}{member:<24} {role:<12} {term:>6} {commit:>10} {applied:>10} {lag:>7}  {endpoint:<16} {health}{off}\n"
        );
    }
    text += "\n";
    for line in recent_events {
        text += &format!("  {line}\n");
    }
    text + ready + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_put_command_uses_curl_if_etcdctl_is_not_installed() {
        assert_eq!(put_command(Some(Path::new("/bin/etcdctl")), "h:1,h:2"), "/bin/etcdctl --endpoints=h:1,h:2 put a b");
        assert_eq!(put_command(None, "h:1"), r#"curl h:1/v3/kv/put -d '{"key":"YQ==","value":"Yg=="}'"#);
    }

    #[test]
    fn the_headline_shows_refused_writes_even_while_the_cluster_is_paused() {
        let condition = |kind: &str, message: &str| quorate_api::Condition {
            kind: kind.to_owned(),
            status: ConditionStatus::False,
            observed_generation: None,
            last_transition_time: String::new(),
            reason: String::new(),
            message: message.to_owned(),
        };
        let conditions = vec![condition("Ready", "spec.paused is true"), condition("Writable", "puts are refused")];
        let status = ConsistentClusterStatus { conditions, ..ConsistentClusterStatus::default() };
        assert_eq!(headline(&status), "Ready: False (puts are refused)");
    }

    #[test]
    fn line_is_not_reprinted_if_only_its_digits_change() {
        let mut screen = Screen::new(false, Path::new("c.yaml"), PathBuf::new(), None);
        assert!(screen.changed("a-1", "a-1 Leader lag 3".into()).is_some());
        assert!(screen.changed("a-1", "a-1 Leader lag 4".into()).is_none());
        assert!(screen.changed("a-1", "a-1 Follower lag 4".into()).is_some());
    }

    #[test]
    fn ready_line_is_reprinted_when_the_member_count_changes() {
        let mut screen = Screen::new(false, Path::new("c.yaml"), PathBuf::new(), None);
        assert!(screen.changed("ready", "Ready: 3 members".into()).is_some());
        assert!(screen.changed("ready", "Ready: 3 members".into()).is_none());
        assert!(screen.changed("ready", "Ready: 5 members".into()).is_some());
        assert!(screen.changed("ready", String::new()).is_none());
        assert!(screen.changed("ready", "Ready: 5 members".into()).is_some(), "becoming ready again prints a line");
    }
}
