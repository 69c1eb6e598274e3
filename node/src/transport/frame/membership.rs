//! Membership changes and their results.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_member::ChangeAnswer;
use quorate_raft::codec;
use quorate_raft::io::{Change, Refusal};
use quorate_raft::types::{ConfigId, MemberId, MemberInfo};

use super::PeerFrameError;
use super::fields::{put_text, put_texts, text, texts, u8_of, u64_of};

pub(super) fn put_ids(ids: &[MemberId], out: &mut BytesMut) {
    out.put_u32_le(u32::try_from(ids.len()).expect("few members"));
    ids.iter().for_each(|id| out.put_u64_le(id.0));
}

pub(super) fn ids(body: &mut Bytes) -> Result<Vec<MemberId>, PeerFrameError> {
    let count = body.try_get_u32_le().map_err(|_| PeerFrameError::Short)?;
    if body.len() / 8 < usize::try_from(count).unwrap_or(usize::MAX) {
        return Err(PeerFrameError::Short);
    }
    (0..count).map(|_| Ok(MemberId(u64_of(body)?))).collect()
}

pub(super) fn put_at(at: Option<&ConfigId>, out: &mut BytesMut) {
    out.put_u8(u8::from(at.is_some()));
    if let Some(at) = at {
        codec::encode_config_id(at, out);
    }
}

pub(super) fn at(body: &mut Bytes) -> Result<Option<ConfigId>, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(None),
        _ => Ok(Some(codec::decode_config_id(body)?)),
    }
}

pub(super) fn put_change(change: &Change, out: &mut BytesMut) {
    let mut head = |kind: u8, id: &MemberId| {
        out.put_u8(kind);
        out.put_u64_le(id.0);
    };
    match change {
        Change::AddLearner { id, info } => {
            head(1, id);
            put_info(info, out);
        }
        Change::Promote { id, lag_max } => {
            head(2, id);
            out.put_u64_le(*lag_max);
        }
        Change::Demote { id } => head(3, id),
        Change::Remove { id } => head(4, id),
        Change::Swap { new, old, lag_max } => {
            head(5, new);
            out.put_u64_le(old.0);
            out.put_u64_le(*lag_max);
        }
        Change::UpdateInfo { id, info } => {
            head(6, id);
            put_info(info, out);
        }
    }
}

pub(super) fn change(body: &mut Bytes) -> Result<Change, PeerFrameError> {
    let kind = u8_of(body)?;
    let id = MemberId(u64_of(body)?);
    Ok(match kind {
        1 => Change::AddLearner { id, info: info(body)? },
        2 => Change::Promote { id, lag_max: u64_of(body)? },
        3 => Change::Demote { id },
        4 => Change::Remove { id },
        5 => Change::Swap { new: id, old: MemberId(u64_of(body)?), lag_max: u64_of(body)? },
        6 => Change::UpdateInfo { id, info: info(body)? },
        other => return Err(PeerFrameError::Kind(other)),
    })
}

/// Encodes the result of a forwarded membership change. A refusal keeps its details only if the caller handles that
/// kind of refusal specifically. Every other refusal is sent as "not leader", which makes the caller retry.
pub(super) fn put_answer(answer: &ChangeAnswer, out: &mut BytesMut) {
    match answer {
        ChangeAnswer::Done(at) => {
            out.put_u8(0);
            codec::encode_config_id(at, out);
        }
        ChangeAnswer::Unknown => out.put_u8(1),
        ChangeAnswer::Refused(refusal) => match refusal {
            Refusal::ConfigMismatch { expected, current } => {
                out.put_u8(2);
                codec::encode_config_id(expected, out);
                codec::encode_config_id(current, out);
            }
            Refusal::ChangeInFlight => out.put_u8(3),
            Refusal::NotReady => out.put_u8(4),
            Refusal::UnknownMember { id } => put_member(5, *id, out),
            Refusal::AlreadyMember { id } => put_member(6, *id, out),
            Refusal::NotLearner { id } => put_member(7, *id, out),
            Refusal::NotVoter { id } => put_member(8, *id, out),
            Refusal::MemberSilent { id } => put_member(9, *id, out),
            Refusal::LearnerBehind { id, behind, lag_max } => {
                put_member(10, *id, out);
                out.put_u64_le(*behind);
                out.put_u64_le(*lag_max);
            }
            Refusal::QuorumAtRisk { live_after, quorum_after } => {
                out.put_u8(11);
                out.put_u64_le(*live_after as u64);
                out.put_u64_le(*quorum_after as u64);
            }
            Refusal::Stopped => out.put_u8(12),
            _ => out.put_u8(13),
        },
    }
}

pub(super) fn answer(body: &mut Bytes) -> Result<ChangeAnswer, PeerFrameError> {
    let kind = u8_of(body)?;
    let member = |body: &mut Bytes| Ok::<_, PeerFrameError>(MemberId(u64_of(body)?));
    let count = |body: &mut Bytes| Ok::<_, PeerFrameError>(usize::try_from(u64_of(body)?).unwrap_or(usize::MAX));
    let refusal = match kind {
        0 => return Ok(ChangeAnswer::Done(codec::decode_config_id(body)?)),
        1 => return Ok(ChangeAnswer::Unknown),
        2 => Refusal::ConfigMismatch {
            expected: codec::decode_config_id(body)?,
            current: codec::decode_config_id(body)?,
        },
        3 => Refusal::ChangeInFlight,
        4 => Refusal::NotReady,
        5 => Refusal::UnknownMember { id: member(body)? },
        6 => Refusal::AlreadyMember { id: member(body)? },
        7 => Refusal::NotLearner { id: member(body)? },
        8 => Refusal::NotVoter { id: member(body)? },
        9 => Refusal::MemberSilent { id: member(body)? },
        10 => Refusal::LearnerBehind { id: member(body)?, behind: u64_of(body)?, lag_max: u64_of(body)? },
        11 => Refusal::QuorumAtRisk { live_after: count(body)?, quorum_after: count(body)? },
        12 => Refusal::Stopped,
        13 => Refusal::NotLeader { leader: None },
        other => return Err(PeerFrameError::Kind(other)),
    };
    Ok(ChangeAnswer::Refused(refusal))
}

fn put_member(kind: u8, id: MemberId, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_u64_le(id.0);
}

fn put_info(info: &MemberInfo, out: &mut BytesMut) {
    put_text(&info.name, out);
    put_texts(&info.peer_urls, out);
    put_texts(&info.client_urls, out);
}

fn info(body: &mut Bytes) -> Result<MemberInfo, PeerFrameError> {
    Ok(MemberInfo { name: text(body)?, peer_urls: texts(body)?, client_urls: texts(body)? })
}
