//! What the preview of an undo says about users.

use std::collections::BTreeMap;

use quorate_undo::{ChangeCounts, ChangesByOrigin, Decision, Mistake, PlannedKey, UndoRun, WriteOrigin};
use quorate_units::counted;
use serde_json::{Value, json};

use crate::changes::text;

/// A sentence names at most this many users.
const NAMED_USERS: usize = 10;

/// For example `deploy, shop`.
pub(super) fn names<'a>(origins: impl IntoIterator<Item = &'a WriteOrigin>) -> String {
    let mut names: Vec<_> = origins.into_iter().map(|origin| text::printable(origin.name())).collect();
    if names.len() > NAMED_USERS {
        let rest = names.drain(NAMED_USERS..).count();
        names.push(format!("and {rest} more"));
    }
    names.join(", ")
}

/// One line for each user, under `heading`.
pub(super) fn counts_text(heading: &str, changes: &ChangesByOrigin) -> Vec<String> {
    let line = |(origin, counts): (&WriteOrigin, &ChangeCounts)| {
        let counts = [(counts.created, "created"), (counts.updated, "updated"), (counts.deleted, "deleted")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, verb)| format!("{count} {verb}"));
        format!("  {}: {}", text::printable(origin.name()), counts.collect::<Vec<_>>().join(", "))
    };
    (!changes.is_empty()).then(|| format!("{heading}:")).into_iter().chain(changes.iter().map(line)).collect()
}

pub(super) fn counts_json(changes: &ChangesByOrigin) -> Value {
    let object = |(origin, counts): (&WriteOrigin, &ChangeCounts)| {
        let ChangeCounts { created, updated, deleted } = *counts;
        json!({"user": String::from_utf8_lossy(origin.name()), "created": created, "updated": updated, "deleted": deleted})
    };
    changes.iter().map(object).collect()
}

/// Describes what overwriting `keys` does, as in `deletes 2 keys and reverts 1 key (last changed by shop: 3)`.
pub(super) fn overwrite_effect(keys: impl Iterator<Item = PlannedKey>) -> Option<String> {
    let (mut deleted, mut replaced, mut by_origin) = (0, 0, BTreeMap::<_, usize>::new());
    for planned in keys {
        *if planned.target.is_none() { &mut deleted } else { &mut replaced } += 1;
        *by_origin.entry(planned.changed_by).or_default() += 1;
    }
    let effects = [(deleted, "deletes"), (replaced, "reverts")].into_iter().filter(|(count, _)| *count > 0);
    let effects: Vec<_> = effects.map(|(count, verb)| format!("{verb} {}", counted(count, "key"))).collect();
    let users = by_origin.iter().map(|(origin, count)| format!("{}: {count}", text::printable(origin.name())));
    let users = users.collect::<Vec<_>>().join(", ");
    (!effects.is_empty()).then(|| format!("{} (last changed by {users})", effects.join(" and ")))
}

/// Returns the reason to refuse the undo if it may revert the writes of more than one user.
pub(super) fn several_users_refusal(run: &UndoRun, plan: &[PlannedKey]) -> Option<String> {
    let reverted = run.ledger.reverted_origins(plan);
    let has_writes = plan.iter().any(|planned| planned.decision == Decision::Write);
    if !has_writes || !reverted.may_have_several_users(run.access.has_authentication) {
        return None;
    }
    let users = names(reverted.origins());
    let revisions = text::revisions(run.ledger.mistaken_revisions.as_ref()?);
    let selection = match run.ledger.mistake {
        Mistake::Deletions { .. } => format!("use --revision {revisions} --only-deletions --by-user NAME"),
        Mistake::NextWrite { .. } => format!("use --revision {revisions} --by-user NAME"),
        Mistake::Revisions { .. } => "add --by-user NAME".to_owned(),
    };
    let remedy = if reverted.origins().any(|origin| *origin == WriteOrigin::Unknown) {
        "add --repository if a log archive has the unknown users, or select a single --revision".to_owned()
    } else {
        format!("{selection} to undo the writes of one user")
    };
    Some(format!(
        "the undo may revert the writes of more than one user: {users}; {remedy}. If every change in the preview is a mistake, add --all-users"
    ))
}
