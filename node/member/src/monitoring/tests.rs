use super::*;

/// Builds the status of peers with the given match indexes.
fn peers(matched: &[(u64, Index)]) -> Vec<PeerStatus> {
    let peer = |(id, matched): &(u64, Index)| PeerStatus {
        id: MemberId(*id),
        matched: *matched,
        last_ack: None,
        is_active: true,
        is_snapshotting: false,
        is_reverted: false,
        behind_bytes: 0,
    };
    matched.iter().map(peer).collect()
}

fn at(ms: u64) -> Time {
    Time(ms * 1_000)
}

/// The lag in milliseconds and the alert counts.
fn lag(lags: &MemberLags, id: u64) -> Option<(u64, [u64; 2])> {
    lags.members.get(&MemberId(id)).map(|lag| (lag.behind_us / 1_000, lag.alerts))
}

#[test]
fn lag_is_the_age_of_the_oldest_missing_entry() {
    let mut lags = MemberLags::default();
    lags.examine(at(0), (1, 10), &peers(&[(2, 10), (3, 10)]));
    lags.examine(at(1_000), (1, 20), &peers(&[(2, 20), (3, 10)]));
    lags.examine(at(2_000), (1, 30), &peers(&[(2, 29), (3, 10)]));
    assert_eq!((lag(&lags, 2), lag(&lags, 3)), (Some((0, [0, 0])), Some((1_000, [0, 0]))));
    lags.examine(at(3_000), (1, 30), &peers(&[(2, 30), (3, 20)]));
    assert_eq!((lag(&lags, 2), lag(&lags, 3)), (Some((0, [0, 0])), Some((1_000, [0, 0]))), "entry 21 came at 2 s");
    lags.examine(at(9_000), (1, 30), &peers(&[(2, 30), (3, 30)]));
    assert_eq!(lag(&lags, 3), Some((0, [0, 0])), "an idle cluster has no lag");
}

#[test]
fn each_crossing_of_a_replication_lag_limit_raises_one_alert() {
    let mut lags = MemberLags::default();
    let mut observe = |ms: u64, last: Index, matched: Index| {
        lags.examine(at(ms), (1, last), &peers(&[(2, matched)]));
        lag(&lags, 2).map(|(_, alerts)| alerts)
    };
    assert_eq!(observe(0, 20, 10), Some([0, 0]));
    assert_eq!(observe(5_000, 20, 10), Some([0, 0]), "not over the limit yet");
    assert_eq!((observe(5_001, 20, 10), observe(50_000, 20, 10)), (Some([1, 0]), Some([1, 0])));
    assert_eq!((observe(61_000, 20, 10), observe(62_000, 20, 20)), (Some([1, 1]), Some([1, 1])));
    assert_eq!((observe(63_000, 30, 20), observe(70_000, 30, 20)), (Some([1, 1]), Some([2, 1])));
}

#[test]
fn lag_is_reset_for_removed_members_and_new_terms() {
    let mut lags = MemberLags::default();
    lags.examine(at(0), (1, 20), &peers(&[(2, 10), (3, 10)]));
    lags.examine(at(6_000), (1, 20), &peers(&[(2, 10)]));
    assert_eq!((lag(&lags, 2), lag(&lags, 3)), (Some((6_000, [1, 0])), None));
    lags.examine(at(7_000), (3, 21), &peers(&[(2, 10)]));
    assert_eq!(lag(&lags, 2), Some((0, [0, 0])));
    lags.examine(at(8_000), (3, 30), &[]);
    assert!(lags.members.is_empty() && lags.ends.is_empty(), "a follower knows nothing of others");
}

/// Memory use is bounded under any load, and every lag is accurate to a few percent.
#[test]
fn a_long_member_outage_is_measured_with_bounded_memory() {
    let mut lags = MemberLags::default();
    let hour_ms: u64 = 3_600_000;
    for ms in (0..=hour_ms).step_by(20) {
        // Append one entry every 20 ms. One member is down from the start, and the other member lags by half an hour.
        let last = 10 + ms / 20;
        let late = last.saturating_sub(hour_ms / 2 / 20).max(9);
        lags.examine(at(ms), (1, last), &peers(&[(2, 9), (3, late)]));
        assert!(lags.ends.len() <= INSTANTS_MAX);
    }
    assert_eq!(lag(&lags, 2), Some((hour_ms, [1, 1])));
    let (late_ms, _) = lag(&lags, 3).expect("a member");
    assert!(late_ms.abs_diff(hour_ms / 2) <= hour_ms / 40, "{late_ms}");
    // A short, recent lag of one member must be measured precisely, however long the other member has been down.
    let last = 11 + hour_ms / 20;
    for ms in [20, 200, 6_000] {
        lags.examine(at(hour_ms + ms), (1, last + ms), &peers(&[(2, 9), (3, last)]));
    }
    assert!(lag(&lags, 3).is_some_and(|(late_ms, _)| late_ms >= 5_700), "{:?}", lag(&lags, 3));
}

#[test]
fn an_election_storm_is_reported_only_above_five_elections_per_minute() {
    let mut elections = Elections::default();
    let mut observe = |seconds: u64, term: Term| {
        elections.observe(at(seconds * 1_000), term);
        (elections.count, elections.storm_count)
    };
    assert_eq!(observe(0, 40), (0, 0), "earlier elections are not counted");
    for term in 41..=45 {
        assert_eq!(observe(term - 40, term), (term - 40, 0));
    }
    assert_eq!((observe(6, 45), observe(62, 46)), ((5, 0), (6, 0)), "the first one is more than a minute ago");
    assert_eq!((observe(62, 47), observe(62, 48)), ((7, 0), (8, 1)));
}
