//! The preview and the result of an undo, as text and as JSON.

use quorate_undo::{Contents, Decision, PlannedKey, UndoChoices, UndoForecast, UndoRun, WriteRate, write_queue};
use quorate_units::counted;
use serde_json::{Value, json};

use super::users;
use crate::changes::text;
use crate::output::{base64, hex};

/// Without `--all`, the text lists this many keys of each kind.
const LISTED_KEYS: usize = 10;

/// The decisions for which the undo does not restore a key. Each entry also has the decision's JSON field name and its
/// text heading.
const KEPT: [(Decision, &str, &str); 4] = [
    (Decision::Conflict, "conflicts", "Conflicts, kept because a write outside the mistake changed them"),
    (Decision::Lock, "locks", "Skipped because they belong to a lock or an election"),
    (Decision::Leased, "leased", "Skipped because they now belong to another lease"),
    (Decision::LeaseEnded, "lease_ended", "Skipped because their lease has ended (--without-lease restores them)"),
];

pub(super) fn with_decision(plan: &[PlannedKey], decision: Decision) -> impl Iterator<Item = &PlannedKey> {
    plan.iter().filter(move |planned| planned.decision == decision)
}

fn action(planned: &PlannedKey) -> &'static str {
    match (&planned.current, &planned.target) {
        (None, _) => "create",
        (Some(_), Some(_)) => "revert",
        (Some(_), None) => "delete",
    }
}

fn contents_text(contents: &Option<Contents>) -> String {
    match contents {
        None => "(absent)".to_owned(),
        Some(Contents { value, lease: 0 }) => text::value(value),
        Some(Contents { value, lease }) => format!("{} with lease {lease:x}", text::value(value)),
    }
}

fn key_line(planned: &PlannedKey) -> String {
    let (key, now, before) =
        (text::printable(&planned.key), contents_text(&planned.current), contents_text(&planned.target));
    if planned.decision == Decision::Write {
        format!("  {key}: {now} -> {before}")
    } else {
        format!("  {key}: {now} since revision {}, was {before}", planned.changed_at)
    }
}

fn section<'a>(heading: &str, keys: impl Iterator<Item = &'a PlannedKey>, lists_all: bool) -> Vec<String> {
    let keys: Vec<_> = keys.collect();
    let listed = if lists_all { keys.len() } else { keys.len().min(LISTED_KEYS) };
    let heading = (!keys.is_empty()).then(|| format!("{heading}: {}", counted(keys.len(), "key")));
    let rest = (listed < keys.len()).then(|| format!("  and {} more (--all lists them)", keys.len() - listed));
    heading.into_iter().chain(keys[..listed].iter().map(|planned| key_line(planned))).chain(rest).collect()
}

fn key_json(planned: &PlannedKey) -> Value {
    let contents = |contents: &Option<Contents>| {
        contents
            .as_ref()
            .map(|known| json!({"value": base64(&known.value), "lease": (known.lease != 0).then(|| hex(known.lease))}))
    };
    json!({
        "key": base64(&planned.key), "current": contents(&planned.current), "before": contents(&planned.target),
        "changed_at": planned.changed_at, "changed_by": String::from_utf8_lossy(planned.changed_by.name()),
    })
}

/// The keys that are kept or skipped, and the number of keys that were already restored.
fn kept_json(plan: &[PlannedKey]) -> Value {
    let mut json = json!({"already_undone": with_decision(plan, Decision::AlreadyUndone).count()});
    for (decision, name, _) in KEPT {
        json[name] = with_decision(plan, decision).map(key_json).collect();
    }
    json
}

/// Returns a sentence about the keys that were not restored, with a leading space. The result is empty if every key was
/// restored.
fn kept_summary(plan: &[PlannedKey]) -> String {
    match KEPT.iter().map(|(decision, ..)| with_decision(plan, *decision).count()).sum() {
        0 => String::new(),
        count => format!(" Not undone: {} listed above.", counted(count, "key")),
    }
}

/// The keys that are written under `choices` only because of `--overwrite`.
fn overwritten(run: &UndoRun, choices: &UndoChoices) -> impl Iterator<Item = PlannedKey> + use<> {
    let without = run.ledger.plan(&UndoChoices { overwrite_until: 0, ..choices.clone() });
    let pairs = run.ledger.plan(choices).into_iter().zip(without);
    pairs
        .filter(|(with, without)| with.decision == Decision::Write && without.decision != Decision::Write)
        .map(|(with, _)| with)
}

/// Says what `--overwrite` does to later writes, and how to deal with the conflicts.
fn overwrite_lines(run: &UndoRun, plan: &[PlannedKey]) -> Vec<String> {
    let effect = |choices: &UndoChoices| users::overwrite_effect(overwritten(run, choices));
    let mut lines = Vec::new();
    if run.choices.overwrite_until > 0 {
        lines.extend(effect(&run.choices).map(|effect| format!("--overwrite discards later writes: it {effect}.")));
    }
    let Some(latest) = with_decision(plan, Decision::Conflict).map(|planned| planned.changed_at).max() else {
        return lines;
    };
    let Some(effect) = effect(&UndoChoices { overwrite_until: latest, ..run.choices.clone() }) else { return lines };
    if run.ledger.mistake.is_inferred() {
        lines.push(
            "The mistake was inferred, so the conflicts may contain more of it. To undo those writes too, select them with --until or --by-user."
                .to_owned(),
        );
        lines.push(format!("--overwrite does not tell them from valid writes: it {effect}."));
    } else {
        lines.push(format!(
            "To replace the conflicts too, add --overwrite={latest}. That discards later writes: it {effect}."
        ));
    }
    lines
}

fn rate_lines(forecast: &UndoForecast) -> Vec<String> {
    if forecast.rates.is_empty() || (forecast.transactions == 1 && forecast.longest_block.is_none()) {
        return Vec::new();
    }
    let limit =
        |rate: &WriteRate| format!("Quota {:?} limits {} to {}.", rate.quota, rate.resource.name(), rate.per_second);
    let mut lines: Vec<_> = forecast.rates.iter().map(limit).collect();
    lines.push(format!(
        "The undo leaves part of the rate to other clients, and takes about {}s or more. Raise the limit to shorten it.",
        forecast.duration.as_secs().max(1)
    ));
    lines.extend(forecast.longest_block.map(|block| {
        let seconds = block.as_secs();
        format!("A value is larger than the limit allows in one second. Writing it blocks other puts under the quota for up to {seconds}s.")
    }));
    lines
}

pub(super) fn preview_text(run: &UndoRun, plan: &[PlannedKey], lists_all: bool) -> Vec<String> {
    let mut lines = Vec::from_iter(run.ledger.mistaken_revisions.as_ref().map(|revisions| {
        let (writes, keys) = (run.ledger.mistaken_writes, plan.iter().filter(|planned| planned.is_mistaken).count());
        let (writes, keys) = (counted(writes, "write"), counted(keys, "key"));
        format!("The mistake: {writes} in {} changed {keys}.", text::named_revisions(revisions))
    }));
    lines.extend(users::counts_text("Changes to undo, by user", &run.ledger.mistaken_changes));
    lines.extend(users::counts_text("Other changes in the same period, by user", &run.ledger.other_changes));
    if run.ledger.newer_values > 0 {
        lines.push(format!(
            "For {}, the value was updated after the last good revision and then deleted. The updated value will be restored unless you add --until.",
            counted(run.ledger.newer_values, "key")
        ));
    }
    for verb in ["create", "revert", "delete"] {
        let keys = with_decision(plan, Decision::Write).filter(|planned| action(planned) == verb);
        lines.extend(section(&format!("To {verb}"), keys, lists_all));
    }
    for (decision, _, heading) in KEPT {
        lines.extend(section(heading, with_decision(plan, decision), lists_all));
    }
    lines.extend(overwrite_lines(run, plan));
    match with_decision(plan, Decision::AlreadyUndone).count() {
        0 => {}
        count => lines.push(format!("Already undone: {}", counted(count, "key"))),
    }
    let forecast = run.pace.forecast(write_queue(plan));
    lines.extend(rate_lines(&forecast));
    lines.push(match forecast.transactions {
        0 => format!("Nothing to write.{}", kept_summary(plan)),
        1 => "The undo is planned as one transaction.".to_owned(),
        count => format!("The undo needs {count} transactions, so clients can see intermediate states."),
    });
    lines
}

pub(super) fn preview_json(run: &UndoRun, plan: &[PlannedKey], needs_all_users: bool) -> Value {
    let (mut json, revisions) = (kept_json(plan), run.ledger.mistaken_revisions.as_ref());
    json["type"] = "preview".into();
    json["revision"] = revisions.map(|revisions| *revisions.start()).into();
    json["last_revision"] = revisions.map(|revisions| *revisions.end()).into();
    json["users"] = users::counts_json(&run.ledger.mistaken_changes);
    json["other_users"] = users::counts_json(&run.ledger.other_changes);
    json["needs_all_users"] = needs_all_users.into();
    let forecast = run.pace.forecast(write_queue(plan));
    let limit =
        |rate: &WriteRate| json!({"quota": rate.quota, "resource": rate.resource.name(), "limit": rate.per_second});
    json["transactions"] = forecast.transactions.into();
    json["rate_limits"] = forecast.rates.iter().map(limit).collect();
    json["estimated_seconds"] = forecast.duration.as_secs().into();
    for verb in ["create", "revert", "delete"] {
        json[verb] =
            with_decision(plan, Decision::Write).filter(|planned| action(planned) == verb).map(key_json).collect();
    }
    json
}

/// Formats the result of an undo. `previewed` holds the decision for each key before the writes, and `plan` holds the
/// decisions for the same keys afterwards.
pub(super) fn result(
    run: &UndoRun,
    previewed: &[PlannedKey],
    plan: &[PlannedKey],
    lists_all: bool,
) -> (Vec<String>, Value) {
    let written: Vec<i64> = plan.iter().filter_map(|planned| run.ledger.written_at(&planned.key)).collect();
    let revisions = written.iter().min().zip(written.iter().max()).map(|(first, last)| *first..=*last);
    let [remaining, earlier] =
        [Decision::Write, Decision::AlreadyUndone].map(|decision| with_decision(plan, decision).count());
    let is_atomic = run.transactions <= 1 && remaining + earlier == 0;

    let overtaken = previewed.iter().zip(plan).filter(|(before, after)| {
        before.decision == Decision::Write && KEPT.iter().any(|(decision, ..)| *decision == after.decision)
    });
    let mut lines = section(
        "Kept because these keys or their leases changed after the preview",
        overtaken.map(|(_, after)| after),
        lists_all,
    );
    lines.extend(section("Not written", with_decision(plan, Decision::Write), lists_all));
    lines.push(match &revisions {
        None => format!("No key was written.{}", kept_summary(plan)),
        Some(revisions) => {
            let how = match run.transactions {
                _ if is_atomic => "The undo was atomic.".to_owned(),
                count @ 2.. => format!("The undo was not atomic: it took {count} transactions."),
                _ if remaining > 0 => "The undo is incomplete.".to_owned(),
                _ => format!("The undo was not atomic: other writes had already restored {}.", counted(earlier, "key")),
            };
            let kept = kept_summary(plan);
            format!("Wrote {} in {}. {how}{kept}", counted(written.len(), "key"), text::named_revisions(revisions))
        }
    });

    let mut json = kept_json(plan);
    json["type"] = "result".into();
    json["written"] = written.len().into();
    json["remaining"] = remaining.into();
    json["transactions"] = run.transactions.into();
    json["atomic"] = is_atomic.into();
    json["revision"] = revisions.as_ref().map(|revisions| *revisions.start()).into();
    json["last_revision"] = revisions.as_ref().map(|revisions| *revisions.end()).into();
    (lines, json)
}
