//! Script commands for edits of a running cluster, and for the causes that keep a member down. The tests use them to
//! check each condition of a hold from both sides.

use quorate_plan::{Blocked, Decision, Intent, Resizable};

use super::{Stage, full};

impl Stage {
    /// Shows the changes that the operator follows, those that wait, and the warnings of the plan.
    pub(super) fn changes(&self) -> String {
        let status = self.next_status();
        let [applied, valid] = [&status.last_applied_spec, &status.last_valid_spec]
            .map(|json| json.as_ref().or(status.last_valid_spec.as_ref()).unwrap().parse().unwrap());
        let accepted = quorate_plan::FieldChange::between(&applied, &valid);
        let notes = quorate_plan::plan(&self.intent(), &self.observed, super::NOW_MS, 0).report.notes;
        let lines = accepted.iter().map(|change| format!("accepted {change}"));
        let lines = lines.chain(status.waiting_changes.iter().map(|change| format!("waiting {change}"))).chain(notes);
        super::short(&lines.map(|line| line + "\n").collect::<String>())
    }

    pub(super) fn change_edits(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            // The members run the current spec, their pods can be resized, and the status records the spec.
            ["applied"] => {
                let Intent::Run(cluster) = self.intent() else { return None };
                let memory_limit = cluster.limits.memory.as_deref().and_then(quorate_api::units::size_bytes);
                for record in &mut self.observed.records {
                    let pod = record.pod.as_mut()?;
                    (record.template_hash, pod.template_hash) = (cluster.template_hash(), cluster.template_hash());
                    pod.resizable = Some(Resizable {
                        base_hash: cluster.base_hash(),
                        memory_limit,
                        worker_threads: cluster.worker_threads(),
                        is_pending: false,
                    });
                }
                self.stored.get_or_insert_default().last_valid_spec = Some(cluster.json.to_string());
            }
            // Sets any field of the spec, such as `set network.policy "Enabled"`.
            ["set", path, ref json @ ..] => {
                let mut spec = serde_json::json!(self.spec);
                *path.split('.').fold(&mut spec, |parent, key| &mut parent[key]) = json.join(" ").parse().ok()?;
                self.spec = serde_json::from_value(spec).ok()?;
            }
            ["status-written"] => self.stored = Some(self.next_status()),
            ["no-report", name] => self.observed.reports.retain(|report| report.record != full(name)),
            ["status-lost"] => self.stored = None,
            ["on-kubernetes"] => self.observed.objects.enforces_limits = true,
            ["all-stopped"] => {
                self.observed.reports.clear();
                for record in &mut self.observed.records {
                    (record.running, record.pod) = (quorate_plan::Running::Stopped, None);
                }
            }
            ["data-size", size, "of", quota] => {
                let (size, quota) = (size.parse::<u64>().ok()? << 20, quota.parse::<u64>().ok()? << 20);
                self.observed
                    .reports
                    .iter_mut()
                    .flat_map(|report| &mut report.alarms)
                    .for_each(|alarms| (alarms.size_bytes, alarms.quota_bytes) = (size, quota));
            }
            ["resizing", name] => self.get(&full(name))?.pod.as_mut()?.resizable.as_mut()?.is_pending = true,
            ["not-ready", name, ref words @ ..] => {
                let report = self.report(Some(&full(name)))?;
                (report.ready, report.not_ready_reason) = (false, words.join(" "));
            }
            _ => return None,
        }
        Some(())
    }
}

/// Returns three members with 1Gi of memory, after script commands that are separated by semicolons.
fn staged(commands: &str) -> Stage {
    let mut stage = Stage::new();
    let start = "cluster b c d leader=b; zone b east; zone c west; zone d north; want memory=1Gi; applied";
    for line in start.split(';').chain(commands.split(';')).filter(|line| !line.trim().is_empty()) {
        stage.change(&Vec::from_iter(line.split_whitespace())).unwrap_or_else(|| panic!("no such line: {line}"));
    }
    stage
}

/// Returns the fields for which `changes` shows this verdict.
fn fields(commands: &str, verdict: &str) -> String {
    let changes = staged(commands).changes();
    let lines = changes.lines().filter_map(|line| line.strip_prefix(verdict)?.strip_prefix(" spec."));
    Vec::from_iter(lines.filter_map(|line| line.split(':').next())).join(" ")
}

const MEMORY: &str = "resources.limits.memory";
const POLICY: &str = "replication.synchronous";

#[test]
fn a_limit_is_held_only_if_it_may_take_capacity_from_the_data() {
    for (commands, waiting) in [
        // A bound within 1% of the reported quota counts as unchanged.
        ("data-size 95 of 100; want memory=297Mi", ""),
        ("data-size 95 of 100; want memory=296Mi", MEMORY),
        ("data-size 400 of 900; want image=quorate:2", ""),
        // An unknown size holds the edit only if the members can start with their earlier limit and report it.
        ("all-stopped; want memory=256Mi", MEMORY),
        ("all-stopped; want memory=256Mi; no-marker", ""),
        ("all-stopped; want memory=256Mi; refused c exceeded quota", ""),
        ("all-stopped; want memory=256Mi; template c current", ""),
    ] {
        assert_eq!(fields(commands, "waiting"), waiting, "{commands}");
    }
}

#[test]
fn a_step_is_blocked_only_if_the_member_loses_capacity_that_it_needs() {
    let quota = r#"set options.quotaBackendBytes "900Mi"; applied; status-lost; data-size 800 of 900"#;
    let stop = "want memory=192Mi; status-written; all-stopped";
    for (before, after, is_blocked) in [
        (quota, "on-kubernetes; want memory=900Mi", true),
        (quota, "on-kubernetes; want image=quorate:2", false),
        (quota, "on-kubernetes; want memory=1100Mi", false),
        (quota, "want memory=900Mi", false),
        (quota, "on-kubernetes; want changePolicy=Replace size=900Mi", true),
        (quota, "on-kubernetes; want changePolicy=Replace class=fast", false),
        ("on-kubernetes; data-size 65 of 341", stop, true),
        ("on-kubernetes; data-size 64 of 341", stop, false),
        ("on-kubernetes; data-size 65 of 64", stop, false),
        ("data-size 65 of 341", stop, false),
    ] {
        let stage = staged(&format!("status-lost; {before}; {after}"));
        let next = quorate_plan::plan(&stage.intent(), &stage.observed, super::NOW_MS, 0).next;
        let is_expected = match next {
            Decision::Blocked(Blocked::MemberOutgrown { .. }) => is_blocked,
            _ => !is_blocked && matches!(next, Decision::Act(_)),
        };
        assert!(is_expected, "{before}; {after}: {next:?}");
    }
}

#[test]
fn a_change_is_unfinished_until_all_members_are_known_to_have_it() {
    let restarted = "want memory=2Gi; template b current; template c current; template d current";
    let grown = "want size=2Gi; volume-requested b 2048; volume-requested c 2048";
    for (before, after, unfinished) in [
        (restarted, "", ""),
        (restarted, "want replicas=5", "replicas"),
        (restarted, "template d applied", MEMORY),
        (restarted, "down d", MEMORY),
        (restarted, "unread pods", MEMORY),
        (grown, "", "storage.size"),
        (grown, "volume-requested d 2048; want replicas=5", "replicas"),
        (grown, "volume-requested d 2048; no-leader", "storage.size"),
        (grown, "volume-requested d 2048; want replicas=0", "replicas storage.size"),
    ] {
        assert_eq!(fields(&format!("{before}; {after}"), "accepted"), unfinished, "{before}; {after}");
    }
}

#[test]
fn a_policy_is_held_only_if_it_would_begin_to_block_writes() {
    let accepted = "want synchronous=ANY_2_(east,west); settings; status-written";
    for (before, after, waiting) in [
        ("want synchronous=ANY_1_(south)", "", POLICY),
        ("want synchronous=ANY_1_(south)", r#"set replication.onUnavailable "Degrade""#, ""),
        ("want synchronous=ANY_1_(south); applied", "want image=quorate:2", ""),
        // A member without a pod keeps its domain.
        ("want synchronous=ANY_1_(west); no-pod c", "settings failure-domain/63=west", ""),
        (accepted, "want replicas=0", ""),
        // A policy that loses a domain is reverted only before it is in force.
        (accepted, "zone c east", POLICY),
        (accepted, "zone c east; settings synchronous=ANY_2_(east,west)", ""),
    ] {
        assert_eq!(fields(&format!("{before}; {after}"), "waiting"), waiting, "{before}; {after}");
    }
}

#[test]
fn only_an_edit_that_may_leave_the_policy_unmet_waits_for_a_leader() {
    for (edit, accepted) in [
        ("want replicas=2", ""),
        ("want domains=zone", ""),
        ("want synchronous=ANY_1_(west)", ""),
        ("want synchronous=ANY_1_(west); no-marker", POLICY),
        ("set replication {}", POLICY),
        ("want replicas=5", "replicas"),
    ] {
        let commands = format!("want synchronous=ANY_1_(east); applied; all-stopped; {edit}");
        assert_eq!(fields(&commands, "accepted"), accepted, "{edit}");
    }
}
