//! One member between two others that the test plays: each rule about requests as a short story, and a planted bug that breaks it.

use crate::bench::{Bench, LEADER, OTHER, OWN, forwards, put};
use quorate_member::{
    CallError, ForwardRefusal, MemberInput, MemberSettings, OwnSpace, PeerMessage, ReadLevel, SessionToken,
    decode_proposal, parse_fence,
};
use quorate_raft::io::ReadMode;
use quorate_raft::types::Token;
use quorate_raft::wire::Msg;

const FIRST: Token = Token(1);
const SECOND: Token = Token(2);

/// Fails the story with this text unless the condition holds.
macro_rules! hold {
    ($condition:expr, $($text:tt)*) => {
        if !$condition {
            return Err(format!($($text)*));
        }
    };
}

type Story = fn(MemberSettings) -> Result<(), String>;

/// Each with the name of the planted bug that breaks it, if there is one.
const STORIES: [(Story, &str); 12] = [
    (a_leader_takes_forwards_of_its_own_term_only, "forward-taken-in-another-term"),
    (only_an_entry_of_a_later_term_settles_a_write, "settled-by-own-term"),
    (a_refusal_counts_for_the_attempt_it_answers, "late-refusal-believed"),
    (a_snapshot_closes_what_it_may_contain, "snapshot-settles-as-not-executed"),
    (nothing_grows_while_no_majority_has_room, "growth-not-refused"),
    (what_a_member_knows_is_as_old_as_its_question, "age-from-answer"),
    (a_read_waits_for_what_its_client_has_seen, "token-not-awaited"),
    (a_token_and_a_fence_count_in_their_own_history_only, "token-of-any-incarnation"),
    (what_every_leader_would_refuse_is_answered_and_the_rest_is_tried_again, ""),
    (whoever_waits_too_long_hears_what_is_certain, ""),
    (a_caller_that_gives_up_is_forgotten, ""),
    (a_new_leader_counts_what_its_log_holds, ""),
];

fn a_leader_takes_forwards_of_its_own_term_only(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    let term = bench.lead();
    let forward = |number, term| PeerMessage::Forward { number, term, payload: put(OTHER, Token(number), "key", 1) };
    let told = bench.hear(OTHER, forward(7, term - 1));
    let refused = PeerMessage::ForwardRefused { number: 7, term: term - 1, refusal: ForwardRefusal::NotLeading };
    hold!(told.messages == [(OTHER, refused)], "a forward for term {} in term {term}: {told:?}", term - 1);
    let told = bench.hear(OTHER, forward(8, term));
    hold!(told.messages.is_empty() && told.appended == 1, "a forward for this very term: {told:?}");
    Ok(())
}

fn only_an_entry_of_a_later_term_settles_a_write(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    let told = bench.write(FIRST, "key", 1);
    hold!(forwards(&told) == [(LEADER, 1, FIRST)], "{told:?}");
    let told = bench.commit_from(LEADER, 1, 2);
    hold!(forwards(&told).is_empty(), "entries of its own term say nothing about it: {told:?}");
    bench.follow(OTHER, 2);
    let told = bench.commit_from(OTHER, 2, 1);
    hold!(forwards(&told) == [(OTHER, 2, FIRST)], "it was not executed in term 1, and never will be: {told:?}");
    // Leadership is lost again, twice.
    bench.follow(LEADER, 3);
    bench.follow(OTHER, 4);
    let told = bench.commit_from(OTHER, 4, 1);
    hold!(forwards(&told) == [(OTHER, 4, FIRST)], "{told:?}");
    Ok(())
}

fn a_refusal_counts_for_the_attempt_it_answers(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.write(FIRST, "key", 1);
    bench.follow(OTHER, 2);
    bench.commit_from(OTHER, 2, 1);
    let refused = |term| PeerMessage::ForwardRefused { number: 1, term, refusal: ForwardRefusal::NotLeading };
    let mut told = bench.hear(LEADER, refused(1));
    told.add(bench.pass(100_000));
    hold!(forwards(&told).is_empty(), "it is under way in term 2: {told:?}");
    let mut told = bench.hear(OTHER, refused(2));
    told.add(bench.pass(100_000));
    hold!(forwards(&told) == [(OTHER, 2, FIRST)], "it was refused, and is tried again: {told:?}");
    Ok(())
}

fn a_snapshot_closes_what_it_may_contain(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.write(FIRST, "key", 1);
    bench.follow(OTHER, 2);
    bench.write(SECOND, "key", 2);
    let told = bench.install(OTHER, 2, 1);
    hold!(told.failed == [(FIRST, CallError::Unknown)], "the snapshot ends in term 1: {told:?}");
    hold!(forwards(&told).is_empty(), "nobody knows whether it was executed: {told:?}");
    bench.follow(LEADER, 3);
    let told = bench.commit_from(LEADER, 3, 1);
    hold!(forwards(&told) == [(LEADER, 3, SECOND)], "what was sent in term 2 is in no snapshot of term 1: {told:?}");
    Ok(())
}

fn nothing_grows_while_no_majority_has_room(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.lead();
    bench.hear(OTHER, PeerMessage::DiskSpace { is_low: true, is_full: false });
    let told = bench.write(FIRST, "key", 1);
    hold!(told.failed.is_empty() && told.appended == 1, "one of three is nearly full: {told:?}");
    bench.hear(LEADER, PeerMessage::DiskSpace { is_low: true, is_full: false });
    let told = bench.write(SECOND, "key", 1);
    hold!(told.failed == [(SECOND, CallError::NoSpace)] && told.appended == 0, "two of three are: {told:?}");
    bench.hear(LEADER, PeerMessage::DiskSpace { is_low: false, is_full: false });
    let told = bench.write(Token(3), "key", 1);
    hold!(told.appended == 1, "there is room again: {told:?}");
    Ok(())
}

fn what_a_member_knows_is_as_old_as_its_question(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    let within_50_ms = |token| MemberInput::Read { token, level: ReadLevel::Within { age_us: 50_000, from: 0 } };
    let told = bench.step(within_50_ms(FIRST));
    hold!(told.reads.is_empty(), "it has heard nothing yet: {told:?}");
    let [ctx] = told.questions[..] else { return Err(format!("it asks its leader: {told:?}")) };
    bench.pass(40_000);
    let told = bench.step(MemberInput::Msg { from: LEADER, msg: Msg::ReadIndexReply { term: 1, ctx, index: Some(3) } });
    hold!(told.reads == [(FIRST, 3)], "{told:?}");
    let told = bench.step(within_50_ms(SECOND));
    hold!(told.reads == [(SECOND, 3)] && told.questions.is_empty(), "it asked 40 ms ago: {told:?}");
    bench.pass(20_000);
    let told = bench.step(within_50_ms(Token(3)));
    hold!(told.reads.is_empty() && told.questions.len() == 1, "it asked 60 ms ago: {told:?}");
    Ok(())
}

fn a_read_waits_for_what_its_client_has_seen(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.commit_from(LEADER, 1, 3);
    let read = |token, from| MemberInput::Read { token, level: ReadLevel::From { from } };
    let told = bench.step(read(FIRST, 3));
    hold!(told.reads == [(FIRST, 3)] && told.questions.is_empty(), "it is there: {told:?}");
    let told = bench.step(read(SECOND, 5));
    hold!(told.reads.is_empty(), "two entries are missing: {told:?}");
    let told = bench.commit_from(LEADER, 1, 2);
    hold!(told.reads == [(SECOND, 5)], "{told:?}");
    bench.step(read(Token(3), 9));
    let told = bench.pass(5_200_000);
    let [(Token(3), error)] = &told.failed[..] else { return Err(format!("it does not come in time: {told:?}")) };
    hold!(error.to_string() == "timed out waiting for index 9 (applied 5)", "{error}");
    hold!(bench.member.requests().next().is_none(), "nothing is left of it");
    Ok(())
}

fn what_every_leader_would_refuse_is_answered_and_the_rest_is_tried_again(
    settings: MemberSettings,
) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    let mut refuse = |number: u64, refusal| {
        bench.write(Token(number), "key", 1);
        bench.hear(LEADER, PeerMessage::ForwardRefused { number, term: 1, refusal }).failed
    };
    hold!(refuse(1, ForwardRefusal::Overloaded) == [(Token(1), CallError::TooManyRequests)], "overloaded");
    hold!(refuse(2, ForwardRefusal::NoSpace) == [(Token(2), CallError::NoSpace)], "no space");
    let large = refuse(3, ForwardRefusal::TooLarge { limit_bytes: 5 });
    let is_large = |error: &CallError| matches!(error, CallError::TooLarge { bytes, limit_bytes: 5 } if *bytes > 5);
    hold!(large.iter().all(|(_, error)| is_large(error)) && large.len() == 1, "{large:?}");
    hold!(refuse(4, ForwardRefusal::NotLeading).is_empty(), "another leader may take it");
    // Whoever is refused again and again asks ever later.
    let mut waits = Vec::new();
    let mut waited = 0;
    while waits.len() < 7 {
        waited += 10;
        let mut told = bench.pass(10_000);
        told.add(bench.follow(LEADER, 1));
        if !forwards(&told).is_empty() {
            waits.push(waited);
            waited = 0;
            let refusal = ForwardRefusal::NotLeading;
            bench.hear(LEADER, PeerMessage::ForwardRefused { number: 4, term: 1, refusal });
        }
    }
    hold!(waits == [20, 40, 80, 160, 320, 320, 320], "{waits:?} ms");
    Ok(())
}

fn whoever_waits_too_long_hears_what_is_certain(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.write(FIRST, "key", 1);
    bench.step(MemberInput::Read { token: SECOND, level: ReadLevel::Latest(ReadMode::Index) });
    let told = bench.pass(settings.patience.leaderless_us - 300_000);
    hold!(told.failed.is_empty(), "somebody may lead soon: {told:?}");
    let told = bench.pass(600_000);
    hold!(told.failed == [(FIRST, CallError::NoLeader), (SECOND, CallError::NoLeader)], "{told:?}");
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.write(FIRST, "key", 1);
    let told = bench.pass(settings.patience.whole_us - 300_000);
    hold!(told.failed.is_empty(), "it may still be answered, though nobody leads by now: {told:?}");
    let told = bench.pass(600_000);
    hold!(told.failed == [(FIRST, CallError::Timeout)], "it was sent and may take effect: {told:?}");
    hold!(!CallError::Timeout.is_certain() && CallError::NoLeader.is_certain(), "and only then that is open");
    hold!(bench.member.requests().next().is_none(), "nothing is left of it");
    Ok(())
}

fn a_caller_that_gives_up_is_forgotten(settings: MemberSettings) -> Result<(), String> {
    let mut bench = Bench::new(settings);
    bench.write(FIRST, "key", 1);
    bench.step(MemberInput::GiveUp { token: FIRST });
    let told = bench.follow(LEADER, 1);
    hold!(forwards(&told).is_empty(), "nobody waits for it: {told:?}");
    bench.write(SECOND, "key", 1);
    bench.step(MemberInput::GiveUp { token: SECOND });
    let refusal = ForwardRefusal::NotLeading;
    let mut told = bench.hear(LEADER, PeerMessage::ForwardRefused { number: 2, term: 1, refusal });
    told.add(bench.pass(500_000));
    hold!(forwards(&told).is_empty() && told.failed.is_empty(), "the refusal finds nothing: {told:?}");
    Ok(())
}

fn a_new_leader_counts_what_its_log_holds(settings: MemberSettings) -> Result<(), String> {
    const VALUE_BYTES: usize = 1_000;
    let growth = decode_proposal(put(OWN, FIRST, "key", VALUE_BYTES)).map(|put| put.command.growth(&|_| 0));
    let quota_bytes = 11 * growth.expect("a put") + 10;
    let mut bench = Bench::new(settings);
    bench.follow(LEADER, 1);
    bench.append_puts(LEADER, 1, 10, VALUE_BYTES);
    bench.hear(LEADER, PeerMessage::DiskSpace { is_low: false, is_full: true });
    bench.step(MemberInput::Space(OwnSpace { quota_bytes, ..OwnSpace::default() }));
    bench.elect();
    let told = bench.write(FIRST, "key", VALUE_BYTES);
    hold!(told.appended == 1, "ten and one fit, and a former leader's word says nothing: {told:?}");
    let told = bench.write(SECOND, "key", VALUE_BYTES);
    hold!(told.failed == [(SECOND, CallError::NoSpace)], "the ten of its log will come: {told:?}");
    Ok(())
}

#[test]
fn every_story_ends_well() {
    for (number, (story, _)) in STORIES.iter().enumerate() {
        assert_eq!(story(MemberSettings::default()), Ok(()), "story {number}");
    }
}

#[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "they name the planted bug"))]
fn a_token_and_a_fence_count_in_their_own_history_only(settings: MemberSettings) -> Result<(), String> {
    #[cfg(feature = "mutants")]
    quorate_member::mutant::plant(settings.mutant);
    let token = SessionToken { cluster_id: 1, incarnation: 1, index: 5 };
    let (before, after) = (token.index_in(1, 1), token.index_in(1, 2));
    let fence = parse_fence("lock/1@1.7", 2);
    #[cfg(feature = "mutants")]
    quorate_member::mutant::plant(None);
    hold!(before == Ok(5) && after.is_err() && fence.is_err(), "after a restore they stand for {after:?}, {fence:?}");
    Ok(())
}

#[test]
fn a_member_that_stops_hands_over_answers_and_ends() {
    let mut bench = Bench::new(MemberSettings::default());
    let term = bench.lead();
    bench.write(FIRST, "key", 1);
    let told = bench.step(MemberInput::Stop);
    assert!(!told.is_over && !told.sends_clients_away, "first somebody else leads: {told:?}");
    let told = bench.follow(OTHER, term + 1);
    assert!(told.sends_clients_away && !told.is_over, "{told:?}");
    let told = bench.step(MemberInput::ClientsGone);
    assert!(!told.is_over, "a write is in doubt: {told:?}");
    let told = bench.commit_from(OTHER, term + 1, 1);
    assert!(told.is_over || bench.pass(1_000_000).is_over, "it ends in time whatever becomes of that: {told:?}");
    let mut follower = Bench::new(MemberSettings::default());
    follower.follow(LEADER, 1);
    assert!(follower.step(MemberInput::Stop).sends_clients_away);
    assert!(follower.step(MemberInput::ClientsGone).is_over, "nobody waits for anything");
    assert_eq!(OWN, bench.member.node().id());
}

#[cfg(feature = "mutants")]
#[test]
fn every_planted_bug_is_killed() {
    for (story, name) in STORIES.iter().filter(|(_, name)| !name.is_empty()) {
        let mutant = Some(name.parse().expect("a planted bug"));
        let began = std::time::Instant::now();
        let Err(what) = story(MemberSettings { mutant, ..MemberSettings::default() }) else {
            panic!("SURVIVED {name}")
        };
        println!("killed {name} {} ms {what}", began.elapsed().as_millis());
    }
}
