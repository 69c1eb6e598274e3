//! Checks that the operator never disrupts a leader before the leader has transferred leadership. This module does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;

use super::timeline::{
    ConfigAt, DisruptionKind, MemberDisruption, MemberEvent, MemberLogLine, Names, SpecEdit, SpecHistory, cluster_of,
    voters_at,
};

/// If a member was the leader within this many seconds before it was disrupted, the report counts the disruption as
/// following a leadership handover.
const RECENTLY_SECONDS: i64 = 120;

/// A member that was leader shortly before it was disrupted, with the timing of its leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandOver {
    pub member: String,
    pub what: DisruptionKind,
    pub successor: String,
    /// Time from the start of the transfer until the successor was ready, or `None` if leadership moved without a
    /// transfer.
    pub took_ms: Option<i64>,
    /// Time from the successor becoming ready until the disruption.
    pub before_ms: i64,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct HandOverReport {
    pub checked: usize,
    pub handed_over: Vec<HandOver>,
    pub violations: Vec<String>,
}

/// Checks every disruption of a member against the leadership changes in the members' logs.
pub fn check(lines: &[MemberLogLine], disruptions: &[MemberDisruption], asked: &[SpecEdit]) -> HandOverReport {
    let mut lines: Vec<&MemberLogLine> = lines.iter().collect();
    lines.sort_by_key(|line| line.at);
    let mut verdict = HandOverReport::default();
    let names = Names::of(&lines);
    let removals = lines.iter().filter_map(|line| match &line.event {
        MemberEvent::AskedToRemove { id } => {
            let member = names.member(cluster_of(&line.member), id)?;
            Some(MemberDisruption { at: line.at, member: member.to_owned(), what: DisruptionKind::Remove })
        }
        _ => None,
    });
    let all: Vec<MemberDisruption> = disruptions.iter().cloned().chain(removals).collect();
    for disruption in &all {
        let cluster = cluster_of(&disruption.member);
        let wishes = SpecHistory::at(asked, cluster, disruption.at);
        if wishes.all_stop {
            continue;
        }
        verdict.checked += 1;
        let history = Leaderships::between(wishes.since, &lines, disruption);
        verdict.violations.extend(history.violation(disruption, &names, wishes.fences(&disruption.member)));
        verdict.handed_over.extend(history.hand_over(disruption));
    }
    verdict
}

/// The leadership changes in one cluster up to the time of a disruption.
struct Leaderships<'a> {
    /// The leader, term and start time of each period of leadership, in chronological order.
    leaderships: Vec<(&'a str, u64, Timestamp)>,
    /// The time at which each member last stopped being the leader, according to the member's own log.
    ended: BTreeMap<&'a str, Timestamp>,
    /// Members whose process has exited.
    gone: BTreeSet<&'a str>,
    ready: BTreeMap<u64, (&'a str, Timestamp)>,
    handing_over: BTreeMap<&'a str, Timestamp>,
    voters: Option<(ConfigAt, &'a BTreeSet<String>)>,
}

impl<'a> Leaderships<'a> {
    fn between(
        since: Option<Timestamp>,
        lines: &[&'a MemberLogLine],
        disruption: &MemberDisruption,
    ) -> Leaderships<'a> {
        let cluster = cluster_of(&disruption.member);
        let mut history = Leaderships {
            leaderships: Vec::new(),
            ended: BTreeMap::new(),
            gone: BTreeSet::new(),
            ready: BTreeMap::new(),
            handing_over: BTreeMap::new(),
            voters: voters_at(lines, cluster, since, disruption.at),
        };
        let ours = lines.iter().take_while(|l| l.at <= disruption.at).filter(|l| cluster_of(&l.member) == cluster);
        ours.filter(|l| since.is_none_or(|since| since <= l.at)).for_each(|line| history.take(line));
        history
    }

    fn take(&mut self, line: &'a MemberLogLine) {
        let member = line.member.as_str();
        match line.event {
            MemberEvent::Ended => self.gone.insert(member),
            _ => self.gone.remove(member),
        };
        match &line.event {
            MemberEvent::BecameLeader { term } => {
                self.leaderships.push((member, *term, line.at));
                self.ended.remove(member);
            }
            MemberEvent::LeaderReady { term } => {
                self.ready.insert(*term, (member, line.at));
            }
            MemberEvent::Retired | MemberEvent::Follows | MemberEvent::Started { .. } | MemberEvent::Ended => {
                self.ended.entry(member).or_insert(line.at);
            }
            MemberEvent::HandingOver { .. } => {
                self.handing_over.insert(member, line.at);
            }
            MemberEvent::Committed { .. } | MemberEvent::AskedToRemove { .. } => {}
        }
    }

    /// Returns the last term in which this member was the leader, and the time at which its leadership ended.
    /// Leadership ends when the member steps down, or when another member becomes the leader of a higher term.
    fn last_leadership(&self, member: &str) -> Option<(u64, Option<Timestamp>)> {
        let (_, term, _) = self.leaderships.iter().rev().find(|(who, ..)| *who == member)?;
        let outvoted = self.leaderships.iter().find(|(who, t, _)| *who != member && t > term).map(|(.., at)| *at);
        Some((*term, self.ended.get(member).copied().into_iter().chain(outvoted).min()))
    }

    /// Returns the rule that this disruption violates, if any. A fenced member may be stopped while it is a voter, but
    /// not while it is the leader.
    fn violation(&self, disruption: &MemberDisruption, names: &Names<'_>, is_fenced: bool) -> Option<String> {
        let MemberDisruption { at, member, what } = disruption;
        let own: BTreeSet<&str> = names.ids(member);
        let votes = |set: &BTreeSet<String>| own.iter().any(|id| set.contains(*id));
        if let (DisruptionKind::Stop | DisruptionKind::DeleteRecord, Some((_, voters))) = (what, self.voters)
            && votes(voters)
            && !(is_fenced && *what == DisruptionKind::Stop)
        {
            return Some(format!(
                "{at}: disruption {what:?} hit {member} while that member was a voter in the committed configuration"
            ));
        }
        // A sole voter cannot transfer leadership, so an edit that restarts it necessarily causes downtime.
        if self.voters.is_some_and(|(_, voters)| voters.len() == 1 && votes(voters)) {
            return None;
        }
        let (term, ended) = self.last_leadership(member)?;
        if ended.is_none() {
            return Some(format!(
                "{at}: disruption {what:?} hit {member}, which is leader of term {term} and did not transfer leadership"
            ));
        }
        // A former leader that is still running may be disrupted only after another leader has served.
        let served = self.ready.range(term + 1..).any(|(_, (who, _))| who != member);
        (!served && !self.gone.contains(member.as_str()))
            .then(|| format!("{at}: {what:?} of {member}, which led term {term}, before another leader served"))
    }

    fn hand_over(&self, disruption: &MemberDisruption) -> Option<HandOver> {
        let MemberDisruption { at, member, what } = disruption;
        let (term, ended) = self.last_leadership(member)?;
        let ended = ended.filter(|ended| at.duration_since(*ended).as_secs() < RECENTLY_SECONDS)?;
        let (successor, ready) = self.ready.range(term + 1..).map(|(_, r)| r).find(|(who, _)| who != member)?;
        let asked = self
            .handing_over
            .get(member.as_str())
            .filter(|asked| asked.duration_since(ended).as_secs().abs() < RECENTLY_SECONDS && *asked <= ready);
        let ms = |from: &Timestamp, to: &Timestamp| i64::try_from(to.duration_since(*from).as_millis()).unwrap_or(0);
        Some(HandOver {
            member: member.clone(),
            what: *what,
            successor: (*successor).to_owned(),
            took_ms: asked.map(|asked| ms(asked, ready)),
            before_ms: ms(ready, at),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kubernetes::audit::AuditedRequest;
    use crate::kubernetes::timeline::fixture::{A, B, GIVEN, SECOND, START, TAKEN, at, edit, logs};
    use crate::kubernetes::timeline::{ANNOTATION_FENCE, LOG_ENDED, asked};

    fn judge(lines: &[MemberLogLine], disruption: MemberDisruption) -> HandOverReport {
        check(lines, &[disruption], &[])
    }

    #[test]
    fn evicting_the_current_leader_is_a_violation() {
        let lines = logs(&[(A, START), (B, SECOND)]);
        let verdict = judge(&lines, at("10.0", A, DisruptionKind::Evict));
        assert_eq!(verdict.violations.len(), 1, "{verdict:?}");
        assert!(verdict.violations[0].contains("is leader of term 2"), "{verdict:?}");
        assert!(judge(&lines, at("10.0", B, DisruptionKind::Evict)).violations.is_empty());
    }

    #[test]
    fn an_eviction_after_a_leadership_handover_is_valid_and_counted() {
        let lines = logs(&[(A, START), (B, SECOND), (A, GIVEN), (B, TAKEN)]);
        let verdict = judge(&lines, at("10.0", A, DisruptionKind::Evict));
        assert!(verdict.violations.is_empty(), "{verdict:?}");
        let [hand_over] = &verdict.handed_over[..] else { panic!("{verdict:?}") };
        assert_eq!((hand_over.successor.as_str(), hand_over.took_ms, hand_over.before_ms), (B, Some(30), 970));
    }

    #[test]
    fn disruptions_and_leadership_changes_are_compared_with_millisecond_precision() {
        let lines = logs(&[(A, START), (B, SECOND), (A, GIVEN), (B, TAKEN)]);
        // A disruption is a violation if the old leader has stepped down but the new leader is not ready yet.
        assert_eq!(judge(&lines, at("09.020", A, DisruptionKind::DeletePod)).violations.len(), 1);
        assert_eq!(judge(&lines, at("09.005", A, DisruptionKind::DeletePod)).violations.len(), 1);
        assert_eq!(judge(&lines, at("09.031", A, DisruptionKind::DeletePod)).violations.len(), 0);
        // The new leader must also transfer leadership before it is disrupted.
        assert_eq!(judge(&lines, at("10.0", B, DisruptionKind::DeletePod)).violations.len(), 1);
    }

    #[test]
    fn deleting_a_member_whose_process_has_exited_is_allowed() {
        let ended = format!("2026-11-25T07:00:05.000000Z {LOG_ENDED}");
        let lines = logs(&[(A, START), (B, SECOND), (A, &ended)]);
        assert!(judge(&lines, at("10.0", A, DisruptionKind::DeletePod)).violations.is_empty());
        assert_eq!(judge(&lines, at("04.0", A, DisruptionKind::DeletePod)).violations.len(), 1);
    }

    #[test]
    fn stopping_a_voter_is_a_violation_until_its_removal_commits() {
        let lines = logs(&[(A, START), (B, SECOND)]);
        let verdict = judge(&lines, at("10.0", B, DisruptionKind::Stop));
        assert!(verdict.violations[0].contains("voter"), "{verdict:?}");
        let out = "2026-11-25T07:00:09.0Z  INFO quorate_node::driver: configuration committed at=ConfigId { incarnation: 1, term: 2, index: 12 } voters={1a, 3c} joint=false";
        let lines = logs(&[(A, START), (B, SECOND), (A, out)]);
        assert!(judge(&lines, at("10.0", B, DisruptionKind::Stop)).violations.is_empty());
    }

    #[test]
    fn a_fenced_voter_may_be_stopped_unless_it_is_the_leader() {
        let fence = |names: Value| json!({"metadata": {"annotations": {ANNOTATION_FENCE: names}}});
        let edits = [edit("09.5", fence(json!("orders-bbbbb , orders-aaaaa"))), edit("11", fence(Value::Null))];
        let lines = logs(&[(A, START), (B, SECOND)]);
        let verdict = |disruption| check(&lines, &[disruption], &asked(&edits)).violations;
        assert_eq!(verdict(at("10.0", B, DisruptionKind::Stop)), Vec::<String>::new());
        assert!(verdict(at("10.0", A, DisruptionKind::Stop))[0].contains("is leader of term 2"));
        assert_eq!(
            verdict(at("09.0", B, DisruptionKind::Stop)).len(),
            1,
            "the member was stopped before the fence annotation was set"
        );
        assert_eq!(verdict(at("12.0", B, DisruptionKind::Stop)).len(), 1, "the fence was removed");
        assert_eq!(verdict(at("10.0", B, DisruptionKind::DeleteRecord)).len(), 1, "a fence deletes nothing");
    }

    #[test]
    fn scaling_to_zero_may_stop_all_members_at_once() {
        let edits = [edit("09", json!({"spec": {"replicas": 0}})), edit("11", json!({"spec": {"replicas": 3}}))];
        let lines = logs(&[(A, START), (B, SECOND)]);
        let verdict = |disruption| check(&lines, &[disruption], &asked(&edits)).violations;
        assert_eq!(verdict(at("10.0", A, DisruptionKind::Stop)), Vec::<String>::new());
        assert_eq!(verdict(at("12.0", A, DisruptionKind::Stop)).len(), 1);
    }

    #[test]
    fn asking_a_leader_to_remove_itself_is_a_violation() {
        let asked = |id: &str| {
            format!(
                "2026-11-25T07:00:08.0Z  INFO quorate_node::api::admin: the operator requested a membership change \
                 change=Remove {{ id: {id} }} expect=ConfigId {{ incarnation: 1, term: 2, index: 9 }}"
            )
        };
        let verdict = |id| check(&logs(&[(A, START), (B, SECOND), (A, &asked(id))]), &[], &[]);
        assert_eq!(verdict("1a").violations.len(), 1, "{:?}", verdict("1a"));
        assert_eq!((verdict("2b").checked, verdict("2b").violations.len()), (1, 0));
    }

    #[test]
    fn handover_is_not_required_for_a_sole_voter_or_a_deleted_cluster() {
        let alone = START.replace("{1a, 2b, 3c}", "{1a}");
        assert!(judge(&logs(&[(A, &alone)]), at("10.0", A, DisruptionKind::Evict)).violations.is_empty());
        let verdict = |edits: &[AuditedRequest], second: &str| {
            let lines = logs(&[(A, START), (B, SECOND)]);
            check(&lines, &[at(second, A, DisruptionKind::Stop)], &asked(edits)).violations.len()
        };
        let audited = |second: &str, verb: &str, code: u64| AuditedRequest {
            verb: verb.to_owned(),
            code,
            ..edit(second, serde_json::Value::Null)
        };
        let gone = audited("09.0", "delete", 200);
        assert_eq!(verdict(std::slice::from_ref(&gone), "10.0"), 0);
        assert_eq!(verdict(std::slice::from_ref(&gone), "08.0"), 1, "not yet");
        assert_eq!(verdict(&[], "10.0"), 1);
        assert_eq!(verdict(&[audited("09.0", "delete", 404)], "10.0"), 1, "it was refused");
        // Deleting a cluster does not affect the checks for an earlier or later cluster with the same name.
        let again = [audited("00.0", "create", 201), audited("20.0", "delete", 200)];
        assert_eq!(verdict(&again, "10.0"), 1);
        assert_eq!(verdict(&again, "21.0"), 0);
        assert_eq!(
            verdict(&[gone, audited("11.0", "patch", 201)], "12.0"),
            0,
            "the leader terms logged before the deletion belong to the deleted cluster"
        );
    }
}
