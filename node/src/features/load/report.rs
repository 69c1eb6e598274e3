//! Merges the members' load summaries into the rankings that one caller may see.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::quorate::v1::top_request::Order;
use quorate_proto::quorate::v1::{Load, Ranking, TopMember, TopResponse, TopRow};
use quorate_state::KeyRange;

use super::table::{Counts, add_counts};
use super::tables::{counted_user, level_ends, load_of};

/// The maximum number of users that are listed for one client address.
const CLIENT_USERS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct MemberLoad {
    pub id: u64,
    pub name: String,
    /// The member's unfiltered rows, or the reason why they are missing.
    pub summary: Result<TopResponse, &'static str>,
}

pub(crate) struct TopQuery<'a> {
    pub order: Order,
    pub limit: usize,
    pub prefix: &'a [u8],
    pub depth: usize,
    /// The only user whose name, addresses and totals may be shown. `None` if the caller is root, who may see all
    /// users.
    pub only_user: Option<&'a [u8]>,
    pub may_read: &'a dyn Fn(&KeyRange) -> bool,
}

fn counts_of(load: Option<Load>) -> Counts {
    let Load { requests, bytes, keys_visited } = load.unwrap_or_default();
    [requests, bytes, keys_visited]
}

impl TopQuery<'_> {
    pub fn report(&self, members: &[MemberLoad]) -> TopResponse {
        let summaries: Vec<&TopResponse> = members.iter().filter_map(|member| member.summary.as_ref().ok()).collect();
        let mut total = Counts::default();
        summaries.iter().for_each(|summary| add_counts(&mut total, self.total_of(summary)));
        let level_max = level_ends(self.prefix).count() + self.depth;
        let shows_prefix =
            |row: &TopRow| row.name != self.prefix && level_ends(&row.name).count() <= level_max && self.shows_key(row);
        let shows_client = |row: &TopRow| row.users.iter().all(|user| self.shows_user(user));
        let describe = |member: &MemberLoad| TopMember {
            id: member.id,
            name: member.name.clone(),
            error: member.summary.as_ref().err().copied().unwrap_or_default().to_owned(),
            window_ms: member.summary.as_ref().map_or(0, |summary| summary.window_ms),
            load: member.summary.as_ref().ok().map(|summary| load_of(self.total_of(summary))),
        };
        TopResponse {
            prefixes: Some(self.rank(&summaries, |summary| &summary.prefixes, &shows_prefix)),
            keys: Some(self.rank(&summaries, |summary| &summary.keys, &|row| self.shows_key(row))),
            users: Some(self.rank(&summaries, |summary| &summary.users, &|row| self.shows_user(&row.name))),
            clients: Some(self.rank(&summaries, |summary| &summary.clients, &shows_client)),
            total: Some(load_of(total)),
            window_ms: summaries.iter().map(|summary| summary.window_ms).max().unwrap_or(0),
            members: members.iter().map(describe).collect(),
            is_restricted: self.only_user.is_some(),
        }
    }

    fn shows_user(&self, user: &[u8]) -> bool {
        self.only_user.is_none_or(|own| *counted_user(own) == *user)
    }

    /// Whether the caller may see this row. A prefix is shown only if the caller may read every key under it, because
    /// its figures include all of those keys.
    fn shows_key(&self, row: &TopRow) -> bool {
        let name = row.name.clone();
        name.starts_with(self.prefix)
            && (self.may_read)(&if row.is_prefix { KeyRange::prefix(name) } else { KeyRange::one(name) })
    }

    fn total_of(&self, summary: &TopResponse) -> Counts {
        if self.only_user.is_none() {
            return counts_of(summary.total);
        }
        let own = summary.users.iter().flat_map(|users| &users.rows).find(|row| self.shows_user(&row.name));
        counts_of(own.and_then(|row| row.load))
    }

    fn rank(
        &self,
        summaries: &[&TopResponse],
        ranking_of: fn(&TopResponse) -> &Option<Ranking>,
        is_shown: &dyn Fn(&TopRow) -> bool,
    ) -> Ranking {
        let rankings = || summaries.iter().flat_map(|summary| ranking_of(summary));
        let mut merged = BTreeMap::<(&Bytes, bool), (Counts, BTreeSet<&Bytes>)>::new();
        for row in rankings().flat_map(|ranking| &ranking.rows).filter(|row| is_shown(row)) {
            let (counts, users) = merged.entry((&row.name, row.is_prefix)).or_default();
            add_counts(counts, counts_of(row.load));
            users.extend(&row.users);
        }
        let measure = match self.order {
            Order::Requests => 0,
            Order::Bytes => 1,
            Order::KeysVisited => 2,
        };
        let mut merged = Vec::from_iter(merged);
        merged.sort_by_key(|(_, (counts, _))| Reverse((counts[measure], *counts)));
        let rows = merged.into_iter().take(self.limit).map(|((name, is_prefix), (counts, users))| TopRow {
            name: name.clone(),
            is_prefix,
            users: users.into_iter().take(CLIENT_USERS_MAX).cloned().collect(),
            load: Some(load_of(counts)),
        });
        Ranking { rows: rows.collect(), is_approximate: rankings().any(|ranking| ranking.is_approximate) }
    }
}
