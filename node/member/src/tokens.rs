//! Formats and parses the values that clients pass from one call to the next: session tokens, fences (the fencing
//! tokens of locks) and request IDs.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use quorate_raft::types::Index;
use quorate_state::{FENCES_MAX, Fence, Overview, RequestId};

/// Characters that are special or invalid in a header. Bytes above 127 are always escaped.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%').add(b',').add(b';');

/// An invalid session token, fence or request ID from a client.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    #[error("{0}: invalid session token: send the token exactly as a response returned it")]
    NoSessionToken(Malformed),
    #[error("the token is of cluster {token:x}, and this is cluster {own:x}: send it there, or leave it out")]
    OtherCluster { token: u64, own: u64 },
    #[error(
        "history before restore: this is of incarnation {given}, and the cluster was restored since (incarnation {own}); read again \
         without the token, or acquire the lock again"
    )]
    BeforeRestore { given: u64, own: u64 },
    #[error(
        "the cluster was re-created or replaced, so the writes that the client has seen are lost: read the keys again"
    )]
    Recreated,
    #[error("this is of incarnation {given}, and this member knows {own} only: ask another member")]
    NotRestoredYet { given: u64, own: u64 },
    #[error("{0}: invalid fence: send the fence from the lock response, in the form LOCK-KEY@INCARNATION.TOKEN")]
    NoFence(Malformed),
    #[error("{0} fences are more than the limit of {FENCES_MAX}: nest fewer locks")]
    TooManyFences(usize),
    #[error("{0}: invalid request ID: use a lease ID in hexadecimal, a dot, and a number of at least 1")]
    NoRequestId(Malformed),
}

/// A malformed value and the column of its first error.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text:?}, column {column}")]
pub struct Malformed {
    text: String,
    column: usize,
}

/// Parses a header value from left to right. An error is the 1-based column at which parsing failed. Columns count
/// bytes, because header values are ASCII.
struct CarriedText<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> CarriedText<'a> {
    fn malformed(text: &str, column: usize) -> Malformed {
        Malformed { text: text.to_owned(), column }
    }

    fn upto(&mut self, mark: char) -> Result<(usize, &'a str), usize> {
        let (from, end) = (self.at, self.text[self.at..].find(mark).ok_or(self.text.len() + 1)?);
        self.at = from + end + 1;
        Ok((from, &self.text[from..from + end]))
    }

    fn rest(&self) -> (usize, &'a str) {
        (self.at, &self.text[self.at..])
    }
}

/// Parses a number. A leading sign is rejected, so that each number has only one text form.
fn number((at, digits): (usize, &str), radix: u32) -> Result<u64, usize> {
    match digits.find(|letter: char| !letter.is_digit(radix)) {
        Some(wrong) => Err(at + wrong + 1),
        None => u64::from_str_radix(digits, radix).map_err(|_| at + 1),
    }
}

/// Reverses [`percent_encode`].
fn unescaped((at, text): (usize, &str)) -> Result<Vec<u8>, usize> {
    let is_escape =
        |from: usize| text.as_bytes().get(from + 1..from + 3).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
    match text.match_indices('%').find(|(from, _)| !is_escape(*from)) {
        Some((wrong, _)) => Err(at + wrong + 1),
        None => Ok(percent_decode_str(text).collect()),
    }
}

/// Fails unless `given` is the cluster's current incarnation.
fn check_incarnation(given: u64, own: u64) -> Result<(), TokenError> {
    match given.cmp(&own) {
        std::cmp::Ordering::Less => Err(TokenError::BeforeRestore { given, own }),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(TokenError::NotRestoredYet { given, own }),
    }
}

/// The bits of a token's cluster field that come from the founding ID.
const FOUNDING_BITS: u64 = 0xffff_ffff;

/// Returns the cluster field of the tokens that a cluster issues. Its upper half is from the cluster ID and its lower
/// half is from the founding ID, so that a cluster recognizes the tokens of its replicas and of a predecessor with the
/// same flags. Released clients accept no further field.
fn issuer(cluster_id: u64, founding_id: Option<u64>) -> u64 {
    founding_id.map_or(cluster_id, |founding_id| (cluster_id & !FOUNDING_BITS) | (founding_id & FOUNDING_BITS))
}

/// Checks that a watch that began in a cluster with the founding ID `seen` can resume in `state`.
///
/// # Errors
/// Fails if the revisions of `state` are unrelated to those that the watch has delivered.
pub fn check_founding(seen: u64, state: &Overview) -> Result<(), TokenError> {
    // A replica without a founding ID may not have copied it yet.
    let is_same = state.catalog().founding_id().map_or(!state.catalog().site().is_primary(), |own| own == seen);
    if is_same { Ok(()) } else { Err(TokenError::Recreated) }
}

/// The latest state that a client has seen, identified by a cluster, an incarnation and a log index. The token is valid
/// on every member and for any client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionToken {
    /// The cluster ID, combined with the founding ID if the issuer knew it.
    pub cluster_id: u64,
    pub incarnation: u64,
    pub index: Index,
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}.{}", self.cluster_id, self.incarnation, self.index)
    }
}

impl FromStr for SessionToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<SessionToken, TokenError> {
        let read = || {
            let mut parts = CarriedText { text, at: 0 };
            let cluster_id = number(parts.upto('.')?, 16)?;
            let incarnation = number(parts.upto('.')?, 10)?;
            Ok(SessionToken { cluster_id, incarnation, index: number(parts.rest(), 10)? })
        };
        read().map_err(|column| TokenError::NoSessionToken(CarriedText::malformed(text, column)))
    }
}

/// The state that a session token refers to, as interpreted by the cluster that receives the token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeenState {
    /// The token refers to this index of the receiving cluster's own log. A member has the state once it has applied
    /// that index.
    Own(Index),
    /// The token was issued by this cluster's primary or by a replica, so its index does not refer to this cluster's
    /// log. Only a linearizable read is certain to include the token's state.
    Unknown,
    /// The token has this cluster's ID and a founding ID, but the member has no founding ID. Either the member lags, or
    /// the cluster has lost the token's state, for example to a copy of etcd's data. Only the latest state can tell
    /// which.
    UnknownFounding,
}

impl SessionToken {
    /// Returns the token for `state`.
    pub fn of_state(cluster_id: u64, incarnation: u64, state: &Overview) -> SessionToken {
        let cluster_id = issuer(cluster_id, state.catalog().founding_id());
        SessionToken { cluster_id, incarnation, index: state.applied_index() }
    }

    /// Like [`SessionToken::index_in`], but also accepts tokens from the cluster's primary and replicas.
    ///
    /// # Errors
    /// Fails if the token is from an unrelated cluster, from before the cluster was re-created, or from another
    /// incarnation.
    pub fn seen_in(&self, cluster_id: u64, incarnation: u64, state: &Overview) -> Result<SeenState, TokenError> {
        let (site, founding_id) = (state.catalog().site(), state.catalog().founding_id());
        let is_from = |cluster_id| [cluster_id, issuer(cluster_id, founding_id)].contains(&self.cluster_id);
        if is_from(cluster_id) {
            return check_incarnation(self.incarnation, incarnation).map(|()| SeenState::Own(self.index));
        }
        let has_own_id = (self.cluster_id ^ cluster_id) & !FOUNDING_BITS == 0;
        if has_own_id {
            check_incarnation(self.incarnation.min(incarnation), incarnation)?;
            return founding_id.map_or(Ok(SeenState::UnknownFounding), |_| Err(TokenError::Recreated));
        }
        let is_peer = is_from(site.peer_cluster_id);
        let has_same_data = founding_id.is_some_and(|own| (self.cluster_id ^ own) & FOUNDING_BITS == 0);
        // A cluster that is not the primary accepts tokens from any cluster. Such a token turns the read into a
        // linearizable read. This cluster rejects that read with an error that redirects the client to the primary.
        if site.is_primary() && !(is_peer || has_same_data) {
            return self.index_in(issuer(cluster_id, founding_id), incarnation).map(SeenState::Own);
        }
        check_incarnation(self.incarnation, incarnation)?;
        let source = site.followed().filter(|followed| !followed.follows_etcd() && is_peer);
        let is_reached = source.and_then(|followed| followed.position).is_some_and(|own| own.index >= self.index);
        Ok(if is_reached { SeenState::Own(state.applied_index()) } else { SeenState::Unknown })
    }

    /// Returns the session token for the response to a request that carried the token `sent`. The result is never older
    /// than `sent`, even on a lagging member.
    #[must_use]
    pub fn at_least(self, sent: SessionToken) -> SessionToken {
        let is_ahead = (sent.incarnation, sent.index) > (self.incarnation, self.index);
        if sent.cluster_id == self.cluster_id && is_ahead { sent } else { self }
    }

    /// Returns the token's log index.
    ///
    /// # Errors
    /// Fails if the token is from another cluster or incarnation.
    pub fn index_in(&self, cluster_id: u64, incarnation: u64) -> Result<Index, TokenError> {
        if self.cluster_id != cluster_id {
            return Err(TokenError::OtherCluster { token: self.cluster_id, own: cluster_id });
        }
        check_incarnation(self.incarnation, incarnation).map(|()| self.index)
    }
}

/// Formats a fence (a lock key with its fencing token) as `LOCK-KEY@INCARNATION.TOKEN`. Key bytes that are not allowed
/// in a header are percent-encoded.
pub fn fence_text(fence: &Fence, incarnation: u64) -> String {
    let key = percent_encode(&fence.lock_key, ESCAPED);
    format!("{key}@{incarnation}.{}", fence.token)
}

/// Parses one or more fences that are separated by commas.
///
/// # Errors
/// Fails if there are too many fences, or if one is invalid or belongs to another incarnation.
pub fn parse_fences(text: &str, own_incarnation: u64) -> Result<Vec<Fence>, TokenError> {
    match text.split(',').count() {
        ..=FENCES_MAX => text.split(',').map(|fence| parse_fence(fence.trim(), own_incarnation)).collect(),
        count => Err(TokenError::TooManyFences(count)),
    }
}

fn parse_fence(text: &str, own_incarnation: u64) -> Result<Fence, TokenError> {
    let read = || {
        // Search from the end, because the key can also contain `@`.
        let key_end = text.rfind('@').ok_or(text.len() + 1)?;
        let mut parts = CarriedText { text, at: key_end + 1 };
        let lock_key = unescaped((0, &text[..key_end]))?.into();
        let incarnation = number(parts.upto('.')?, 10)?;
        let token = i64::try_from(number(parts.rest(), 10)?).map_err(|_| parts.at + 1)?;
        Ok((incarnation, Fence { lock_key, token }))
    };
    let (incarnation, fence) = read().map_err(|column| TokenError::NoFence(CarriedText::malformed(text, column)))?;
    check_incarnation(incarnation, own_incarnation).map(|()| fence)
}

/// Parses `SESSION.NUMBER`. The session is a lease ID in hexadecimal, as etcdctl prints it.
///
/// # Errors
/// Fails if the text is malformed.
pub fn parse_request_id(text: &str) -> Result<RequestId, TokenError> {
    let read = || {
        let mut parts = CarriedText { text, at: 0 };
        let session = number(parts.upto('.')?, 16)?.cast_signed();
        let number = Some(number(parts.rest(), 10)?).filter(|number| *number > 0).ok_or(parts.at + 1)?;
        Ok(RequestId { session, number })
    };
    read().map_err(|column| TokenError::NoRequestId(CarriedText::malformed(text, column)))
}

#[cfg(test)]
mod tests {
    use quorate_state::{ClusterVersion, Command, Machine, RestoreCommand};

    use super::*;

    const CLUSTER: u64 = 0xa_0000_0001;
    const REPLICA: u64 = 0xb_0000_0002;

    fn state(founding_id: Option<u64>) -> Overview {
        let mut machine = Machine::new();
        machine.apply(1, 1, Some(&Command::ClusterVersion(ClusterVersion::FLOOR)));
        let set = founding_id.map(|founding_id| Command::Restore(RestoreCommand::SetFoundingId { founding_id }));
        machine.apply(2, 1, set.as_ref());
        machine.overview()
    }

    #[test]
    fn a_primary_accepts_the_tokens_of_its_replicas_but_not_of_its_predecessor() {
        let seen = |cluster_id, issued, own| {
            SessionToken::of_state(cluster_id, 1, &state(issued)).seen_in(CLUSTER, 1, &state(own))
        };
        assert_eq!(seen(CLUSTER, Some(7), Some(7)), Ok(SeenState::Own(2)));
        assert_eq!(seen(CLUSTER, None, Some(7)), Ok(SeenState::Own(2)), "issued before the upgrade");
        assert_eq!(seen(CLUSTER, Some(7), None), Ok(SeenState::UnknownFounding), "received by a lagging member");
        assert_eq!(seen(CLUSTER, Some(8), Some(7)), Err(TokenError::Recreated));
        assert_eq!(seen(REPLICA, Some(7), Some(7)), Ok(SeenState::Unknown));
        assert!(matches!(seen(REPLICA, Some(8), Some(7)), Err(TokenError::OtherCluster { .. })));
    }

    #[test]
    fn a_watch_resumes_only_under_the_same_founding_id() {
        assert_eq!([Some(7), Some(8), None].map(|own| check_founding(7, &state(own)).is_ok()), [true, false, false]);
    }

    #[test]
    fn a_session_token_is_valid_only_in_its_cluster_and_incarnation() {
        let token: SessionToken = "1f.2.812".parse().unwrap();
        assert_eq!(token, SessionToken { cluster_id: 0x1f, incarnation: 2, index: 812 });
        assert_eq!(token.to_string(), "1f.2.812");
        assert_eq!(token.index_in(0x1f, 2), Ok(812));
        let refused = |cluster, incarnation| token.index_in(cluster, incarnation).unwrap_err().to_string();
        assert!(refused(0x20, 2).contains("is of cluster 1f, and this is cluster 20"));
        assert!(refused(0x1f, 3).starts_with("history before restore"));
        assert!(refused(0x1f, 1).contains("ask another member"));
        let cases = [
            ("", 1),
            ("1f", 3),
            ("1f.2", 5),
            ("1f.2.", 6),
            ("1f.2.-1", 6),
            ("x.2.3", 1),
            ("1f.2.3.4", 7),
            ("1f.+2.3", 4),
        ];
        for (text, column) in cases {
            let malformed = TokenError::NoSessionToken(CarriedText::malformed(text, column));
            assert_eq!(text.parse::<SessionToken>(), Err(malformed), "{text}");
        }
    }

    #[test]
    fn a_list_of_fences_is_accepted_only_as_a_whole() {
        let fence = |key: &'static str, token| Fence { lock_key: key.into(), token };
        assert_eq!(parse_fences("a%2Cb/1@2.7, c/1@2.9", 2), Ok(vec![fence("a,b/1", 7), fence("c/1", 9)]));
        assert!(matches!(parse_fences("a/1@1.7,c/1@2.9", 2), Err(TokenError::BeforeRestore { given: 1, own: 2 })));
        for text in [",a/1@2.7", "a/1@2.7,", "a/1@2.7,,c/1@2.9"] {
            assert!(matches!(parse_fences(text, 2), Err(TokenError::NoFence(_))), "{text}");
        }
        assert_eq!(parse_fences(&["a/1@2.7"; 16].join(","), 2).map(|fences| fences.len()), Ok(16));
        assert_eq!(parse_fences(&["a/1@2.7"; 17].join(","), 2), Err(TokenError::TooManyFences(17)));
    }

    #[test]
    fn a_fence_round_trips_with_any_key() {
        for key in [&b"l/1f"[..], b"a@b/%41,\"; \x00\xff\xc3\xa4/1", b"/", b""] {
            let fence = Fence { lock_key: key.to_vec().into(), token: 7 };
            let text = fence_text(&fence, 2);
            assert!(text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b','), "{text}");
            assert_eq!(parse_fence(&text, 2), Ok(fence));
            assert!(matches!(parse_fence(&text, 3), Err(TokenError::BeforeRestore { given: 2, own: 3 })));
        }
        assert_eq!(fence_text(&Fence { lock_key: "l/1f".into(), token: 7 }, 1), "l/1f@1.7");
        for (text, column) in
            [("", 1), ("l/1f", 5), ("l/1f@7", 7), ("l/1f@.7", 6), ("l/1f@1.x", 8), ("l/%zz@1.7", 3), ("l@1.+7", 5)]
        {
            assert_eq!(parse_fence(text, 1), Err(TokenError::NoFence(CarriedText::malformed(text, column))), "{text}");
        }
    }

    #[test]
    fn a_request_id_is_parsed_as_a_lease_id_and_a_sequence_number() {
        assert_eq!(parse_request_id("1f.3"), Ok(RequestId { session: 0x1f, number: 3 }));
        assert_eq!(parse_request_id("ffffffffffffffff.1"), Ok(RequestId { session: -1, number: 1 }));
        for (text, column) in
            [("", 1), ("1f", 3), ("1f.", 4), ("1f.0", 4), ("x.1", 1), ("1f.-1", 4), ("1f.1.1", 5), ("+1f.3", 1)]
        {
            assert_eq!(
                parse_request_id(text),
                Err(TokenError::NoRequestId(CarriedText::malformed(text, column))),
                "{text}"
            );
        }
        let refused = parse_request_id("1f.x").unwrap_err().to_string();
        assert!(refused.starts_with("\"1f.x\", column 4: invalid request ID"), "{refused}");
    }
}
