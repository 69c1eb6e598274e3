//! Each script is a sequence of revisions from 2 on, separated by `;`. In a revision, `k=v` puts a key, `k=v@7` puts it
//! with lease 7, and `-k` deletes it. A revision that begins with `NAME:` is written by that user, and `expiry:` is a
//! lease expiry.

use quorate_proto::quorate::v1::revision_changes::Cause;

use super::Decision::{AlreadyUndone, Conflict, LeaseEnded, Leased, Lock, Unchanged, Write};
use super::*;
use crate::search::MistakeSearch;

const AFTER_FIRST_WRITE: Mistake = Mistake::NextWrite { after: 2 };

#[derive(Clone, Default)]
struct Store {
    keys: BTreeMap<Bytes, KeyValue>,
    history: Vec<RevisionChanges>,
    /// The users whose writes are undone.
    users: Vec<Bytes>,
}

impl Store {
    fn of(script: &str) -> Store {
        let mut store = Store::default();
        script.split(';').for_each(|revision| store.run(revision));
        store
    }

    fn revision(&self) -> i64 {
        self.history.last().map_or(1, |changes| changes.revision)
    }

    fn run(&mut self, words: &str) {
        let bytes = |text: &str| Bytes::from(text.to_owned());
        let (user, words) = words.trim().split_once(':').unwrap_or(("", words));
        self.write(words.split_whitespace().map(|word| match word.split_once('=') {
            Some((key, rest)) => {
                let (value, lease) = rest.split_once('@').unwrap_or((rest, "0"));
                (bytes(key), Some(Contents { value: bytes(value), lease: lease.parse().unwrap() }))
            }
            None => (bytes(&word[1..]), None),
        }));
        let changes = self.history.last_mut().unwrap();
        match user {
            "" => {}
            "expiry" => changes.set_cause(Cause::LeaseExpired),
            _ => (changes.cause, changes.user) = (Cause::Request.into(), bytes(user)),
        }
    }

    fn write(&mut self, writes: impl IntoIterator<Item = (Bytes, Option<Contents>)>) {
        let (revision, mut events) = (self.revision() + 1, Vec::new());
        for (key, contents) in writes {
            let prev_kv = self.keys.remove(&key);
            let mut kv = KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() };
            if let Some(Contents { value, lease }) = contents {
                kv = KeyValue { value, lease, version: 1, ..kv };
                self.keys.insert(key, kv.clone());
            } else if prev_kv.is_none() {
                continue;
            }
            events.push(Event { kv: Some(kv), prev_kv, ..Event::default() });
        }
        self.history.push(RevisionChanges { revision, events, ..RevisionChanges::default() });
    }

    fn search(&self, mistake: &Mistake, overwrites: bool) -> UndoLedger {
        let mut search = MistakeSearch::new(mistake, &self.users, overwrites);
        let relevant = self.history.iter().filter(|changes| changes.revision >= mistake.first_revision());
        relevant.for_each(|changes| search.apply(changes));
        search.finish()
    }

    fn ledger(&self, mistake: &Mistake) -> UndoLedger {
        self.search(mistake, false)
    }

    /// Makes the first `count` writes of an undo in one revision.
    fn undo(&mut self, mistake: &Mistake, overwrites: bool, count: usize) {
        let ledger = self.search(mistake, overwrites);
        let overwrite_until = if overwrites { ledger.default_overwrite_limit(self.revision()) } else { 0 };
        let queue = crate::batch::write_queue(&ledger.plan(&UndoChoices { overwrite_until, ..UndoChoices::default() }));
        self.write(queue.into_iter().take(count).map(|write| (write.key, write.target)));
    }

    fn contents(&self) -> String {
        let pairs = self.keys.values().map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii()));
        pairs.collect::<Vec<_>>().join(" ")
    }
}

fn by_deploy(script: &str) -> Store {
    Store { users: vec!["deploy".into()], ..Store::of(script) }
}

fn revisions(revisions: RangeInclusive<i64>) -> Mistake {
    Mistake::Revisions { revisions, only_deletions: false }
}

/// The decisions in key order.
fn decisions(ledger: &UndoLedger, choices: &UndoChoices) -> Vec<Decision> {
    ledger.plan(choices).iter().map(|planned| planned.decision).collect()
}

fn undone(script: &str, mistake: &Mistake, overwrites: bool) -> String {
    let mut store = Store::of(script);
    store.undo(mistake, overwrites, usize::MAX);
    store.contents()
}

#[test]
fn keys_that_changed_after_the_undone_write_are_conflicts() {
    let script = "a=1 b=1 c=1 d=1 e=1 h=1; -a -b -c d=x e=x f=x g=x h=1; b=2 c=2 g=2 new=2; -c e=1";
    let expected = [Write, Conflict, Conflict, Write, AlreadyUndone, Write, Conflict, Unchanged];
    assert_eq!(decisions(&Store::of(script).ledger(&revisions(3..=3)), &UndoChoices::default()), expected);
    assert_eq!(undone(script, &revisions(3..=3), false), "a=1 b=2 d=1 e=1 g=2 h=1 new=2");
    assert_eq!(undone(script, &revisions(3..=3), true), "a=1 b=1 d=1 e=1 h=1 new=2");
}

#[test]
fn a_revision_range_can_be_undone_entirely_or_only_for_its_deletions() {
    let script = "a=1 b=1 c=1; -a; c=2 new=2; a=2; -a; -b";
    assert_eq!(undone(script, &revisions(3..=7), false), "a=1 b=1 c=1");
    assert_eq!(
        undone(script, &Mistake::Revisions { revisions: 3..=7, only_deletions: true }, false),
        "a=2 b=1 c=2 new=2"
    );
}

#[test]
fn an_undo_without_an_end_revision_reverts_deletions_and_keeps_other_writes() {
    let script = "a=1 b=1 beat=1 c=1 released=1@7; beat=2; beat=1; b=2; job=2 new=2; -job; -released; -a -b -new; -c; c=2 later=2";
    assert_eq!(undone(script, &AFTER_FIRST_WRITE, false), "a=1 b=2 beat=1 c=2 later=2 new=2");
    assert_eq!(Store::of(script).ledger(&AFTER_FIRST_WRITE).newer_values, 2);
    assert_eq!(undone(script, &AFTER_FIRST_WRITE, true), "a=1 b=1 beat=1 c=1 released=1");
}

#[test]
fn an_undo_without_an_end_revision_prefers_a_first_write_that_outnumbers_the_deleted_keys() {
    let script = "a=1 b=1 c=1 d=1; a=x b=x c=x wrong=x; b=2 new=2; -c; -d";
    assert_eq!(undone(script, &AFTER_FIRST_WRITE, false), "a=1 b=2 new=2");
    assert_eq!(undone(script, &AFTER_FIRST_WRITE, true), "a=1 b=1 c=1 d=1");
}

#[test]
fn a_write_after_a_restore_is_a_conflict_even_if_its_revision_is_below_the_undone_deletion() {
    let mut ledger = Store::of("a=1; b=1; b=2; b=3; -a").ledger(&revisions(6..=6));
    ledger.observe(&BTreeMap::new(), 1);
    ledger.apply(&Store::of("a=2").history[0]);
    assert_eq!(decisions(&ledger, &UndoChoices::default()), [Conflict]);
}

#[test]
fn an_undo_never_writes_lock_keys_or_keys_attached_to_other_leases() {
    let script = "alive=1@7 ended=1@8 leader=1@7 lock/7=@7 permanent=1 pool/7.max2=@7; \
                  -alive -ended -leader -lock/7 -pool/7.max2 lock/9=@9 permanent=1@9 registered=1@9; leader=2@9";
    let ledger = Store::of(script).ledger(&revisions(3..=3));
    assert_eq!(ledger.needed_leases(), BTreeSet::from([7, 8]));
    let mut choices = UndoChoices { overwrite_until: 4, without_lease: false, ended_leases: BTreeSet::from([8]) };
    assert_eq!(decisions(&ledger, &choices), [Write, LeaseEnded, Leased, Lock, Lock, Write, Lock, Leased]);
    choices.without_lease = true;
    let leases = ledger
        .plan(&choices)
        .into_iter()
        .filter(|planned| planned.decision == Write)
        .map(|write| write.target.unwrap().lease);
    assert_eq!(Vec::from_iter(leases), [7, 0, 0]);
}

#[test]
fn conflicts_are_detected_from_the_current_keys_if_the_change_history_has_a_gap() {
    let mut ledger = Store::of("a=1 b=1 c=1 d=1; -a -b c=x d=x").ledger(&revisions(3..=3));
    let now = Store::of("a=1 b=1 c=1 d=1; -a -b c=x d=x; b=2; -c; b=3");
    ledger.observe(&now.keys, 4);
    now.history[3..].iter().for_each(|changes| ledger.apply(changes));
    assert_eq!(decisions(&ledger, &UndoChoices::default()), [Write, Conflict, Conflict, Write]);
    assert_eq!(ledger.plan(&UndoChoices::default())[1].changed_at, 6);
}

#[test]
fn a_resumed_undo_keeps_every_write_that_followed_its_first_attempt() {
    let mistakes = [revisions(3..=4), AFTER_FIRST_WRITE];
    let later_writes =
        ["a", "b", "c", "d", "e", "f", "g"].into_iter().flat_map(|key| [(key, Some("later")), (key, None)]);
    for (key, value) in later_writes {
        for (mistake, overwrites, done) in interruptions(&mistakes) {
            let mut store = Store::of("a=1 b=1 c=1 d=1 e=1; -a b=x f=x; -c -d; d=2");
            let mut expected = store.clone();
            expected.undo(mistake, overwrites, usize::MAX);
            store.undo(mistake, overwrites, done);
            if value.is_none() && !store.keys.contains_key(key.as_bytes()) {
                continue;
            }
            let later = value.map_or_else(|| format!("-{key}"), |value| format!("{key}={value}"));
            expected.run(&later);
            store.run(&later);
            store.undo(mistake, overwrites, usize::MAX);
            assert_eq!(
                store.contents(),
                expected.contents(),
                "{mistake:?}, overwrite {overwrites}, {done} writes, then {later}"
            );
        }
    }
}

/// Returns every combination of a mistake to undo, `--overwrite` on or off, and the number of writes completed before
/// an interruption.
fn interruptions(mistakes: &[Mistake]) -> impl Iterator<Item = (&Mistake, bool, usize)> {
    mistakes.iter().flat_map(|mistake| (1..=6).flat_map(move |done| [(mistake, false, done), (mistake, true, done)]))
}

#[test]
fn a_repeated_undo_does_not_revert_later_deletions() {
    let mut store = Store::of("a=1 b=1 x=1 y=1 z=1; a=2 b=2");
    store.undo(&AFTER_FIRST_WRITE, false, 1);
    store.run("-x -y -z");
    store.undo(&AFTER_FIRST_WRITE, false, usize::MAX);
    assert_eq!(store.contents(), "a=1 b=1");
}

#[test]
fn an_undo_by_user_keeps_every_write_of_other_users() {
    let mut store = by_deploy(
        "a=1 b=1 c=1 d=1; deploy: a=x b=x c=x new=x; shop: b=2 c=2 order=2; deploy: c=x d=x@7; expiry: -d; shop: order=3",
    );
    let ledger = store.ledger(&revisions(3..=7));
    let counts = |changes: &ChangesByOrigin, name: &'static str| {
        let counts = changes[&WriteOrigin::User(name.into())];
        [counts.created, counts.updated, counts.deleted]
    };
    assert_eq!(
        [counts(&ledger.mistaken_changes, "deploy"), counts(&ledger.other_changes, "shop")],
        [[1, 5, 0], [1, 3, 0]]
    );
    store.undo(&revisions(3..=7), false, usize::MAX);
    assert_eq!(store.contents(), "a=1 b=2 c=2 d=1 order=3");
}

#[test]
fn a_write_of_an_unknown_user_is_reported_unless_it_cannot_be_the_mistake() {
    let store = by_deploy("a=1; deploy: -a; b=1; lock/7=@7");
    assert_eq!(store.ledger(&revisions(3..=5)).unattributed_revisions, Some(4..=4));
    let deletions = Mistake::Revisions { revisions: 3..=5, only_deletions: true };
    assert_eq!(store.ledger(&deletions).unattributed_revisions, None);
}

#[test]
fn writes_of_the_selected_user_that_follow_an_earlier_undo_are_detected() {
    for (later, expected) in [
        ("root: a=1", None),
        ("deploy: a=1 b=1", None),
        ("deploy: -new; deploy: a=2", None),
        ("root: a=1; deploy: a=2", Some(4)),
        ("root: -new; deploy: new=2", Some(4)),
        ("deploy: a=1 b=1; deploy: a=2", Some(4)),
    ] {
        let store = by_deploy(&format!("a=1 b=1; deploy: a=x b=x new=x; {later}"));
        assert_eq!(store.ledger(&revisions(3..=store.revision())).continues_after, expected, "{later}");
    }
}

#[test]
fn overwritten_keys_count_toward_the_reverted_users_but_locks_do_not() {
    let store = Store::of("a=1 b=1; deploy: -a -b; shop: lock/7=@7; shop: order=1");
    let has_several = |mistake: &Mistake, overwrite_until| {
        let ledger = store.ledger(mistake);
        let plan = ledger.plan(&UndoChoices { overwrite_until, ..UndoChoices::default() });
        ledger.reverted_origins(&plan).may_have_several_users(true)
    };
    assert_eq!([has_several(&revisions(3..=4), 0), has_several(&revisions(3..=5), 0)], [false, true]);
    assert_eq!([has_several(&AFTER_FIRST_WRITE, 0), has_several(&AFTER_FIRST_WRITE, 5)], [false, true]);
}
