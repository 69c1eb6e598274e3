//! Frames: length, checksum, kind, body. Little-endian. A peer's bytes are checked before anything is allocated.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_log::{Boot, LINEAGE_MAX, Lineage};
use quorate_member::{ChangeAnswer, ForwardRefusal, LeaseTime, PeerMessage, ReplicationDemand, ReplicationReport};
use quorate_raft::codec;
use quorate_raft::frame as envelope;
use quorate_raft::io::{Change, Refusal};
use quorate_raft::types::{ConfigId, Entry, Index, MemberId, MemberInfo, Membership, Payload, SnapshotMeta, Term};
use quorate_raft::wire::Msg;
use quorate_register::{Asked, Reply};
use quorate_state::{AuditMark, ClusterVersion, RunEnd};

use super::Refused;
use crate::features::auditor::{AuditAnswer, AuditQuestion};
use crate::features::leases::{LeaseAnswer, LeaseQuestion};
use crate::storage::checkpoints::{RUNS_MAX, RunFile, RunKind};

/// Largest frame. Above the largest append, which one entry of the largest size may exceed its byte budget by.
pub const FRAME_BYTES_MAX: usize = 48 << 20;
/// Length and checksum.
pub const FRAME_HEADER_BYTES: usize = envelope::HEADER_BYTES;
/// Of the protocol between members; another version is refused.
const PROTOCOL: u16 = 3;
const MAGIC: u32 = u32::from_le_bytes(*b"QPER");
/// Longest text in a frame: names, URLs, reasons.
const TEXT_BYTES_MAX: usize = 4096;
const TEXTS_MAX: usize = 64;
/// Messages share a frame up to this size. Nothing of a frame counts before its last byte has arrived.
const MSGS_BYTES: usize = 1 << 20;

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionPurpose {
    Control,
    Bulk,
    Snapshot,
    /// Asks who the members are; identities are not checked, because the one who asks has none yet.
    Members,
    /// Asks for entries that the asking member's disk has lost.
    Repair,
    /// Asks the leader about leases.
    Leases,
    /// Reads and writes registers.
    Registers,
    /// Asks what a member's clients would see.
    Audit,
}

/// The first frame of each connection, by the one who dials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    pub purpose: ConnectionPurpose,
    pub cluster_id: u64,
    pub incarnation: u64,
    pub member: MemberId,
    pub generation: u64,
    pub boot_nonce: u64,
    /// The starts of its data directory before this one.
    pub before: Lineage,
    /// Whom the sender means to reach; 0 when it does not know.
    pub to: MemberId,
    /// A hash of `--initial-cluster-token`.
    pub token_hash: u64,
    /// What the sender's program understands.
    pub version: ClusterVersion,
    pub peer_urls: Vec<String>,
}

impl Hello {
    /// Of a process that is not running as a member: it knows no cluster, and whom it reaches does not matter.
    pub(crate) fn of_nobody(purpose: ConnectionPurpose, token_hash: u64) -> Hello {
        Hello {
            purpose,
            cluster_id: 0,
            incarnation: 0,
            member: MemberId(0),
            generation: 0,
            boot_nonce: 0,
            before: Lineage::default(),
            to: MemberId(0),
            token_hash,
            version: ClusterVersion::SPOKEN,
            peer_urls: Vec::new(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    Hello(Box<Hello>),
    /// `None`: welcome. Otherwise why not.
    Welcome {
        refusal: Option<Refused>,
    },
    Msgs(Vec<Msg>),
    Peer(PeerMessage),
    EntriesAsked {
        first: Index,
        last: Index,
    },
    /// What the member holds from the first one asked for, without gaps; none when it does not hold that one.
    Entries(Vec<Entry>),
    LeaseAsked {
        number: u64,
        question: LeaseQuestion,
    },
    LeaseAnswer {
        number: u64,
        answer: LeaseAnswer,
    },
    RegisterAsked {
        number: u64,
        asked: Asked,
    },
    RegisterReply {
        number: u64,
        reply: Reply,
    },
    AuditAsked(AuditQuestion),
    AuditAnswer(AuditAnswer),
    SnapshotBegin {
        term: Term,
        meta: SnapshotMeta,
        runs: Vec<RunFile>,
    },
    /// By the receiver: it has this many whole, verified chunks, counted over all runs. Send from there on.
    SnapshotFrom {
        chunk: u64,
    },
    SnapshotChunk {
        number: u64,
        chunk: Bytes,
    },
    SnapshotEnd,
    /// The receiver has verified and staged the snapshot.
    SnapshotTaken,
    /// `started`: members that have run with a data directory before.
    Members {
        cluster_id: u64,
        incarnation: u64,
        at: ConfigId,
        config: Membership,
        started: Vec<MemberId>,
    },
}

/// Why bytes of a peer were not a frame. The connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum PeerFrameError {
    #[error("a frame is too short")]
    Short,
    #[error("frame kind {0} is not known")]
    Kind(u8),
    #[error("not a Quorate peer")]
    Stranger,
    #[error("a peer of protocol version {found}, this program speaks {PROTOCOL}: run one release on all members")]
    Protocol { found: u16 },
    #[error("a snapshot of {count} runs is above the limit of {RUNS_MAX}")]
    Runs { count: usize },
    #[error("a text is too long or not UTF-8")]
    Text,
    #[error("{0}")]
    Wire(#[from] codec::WireError),
    #[error("registers: {0}")]
    Register(#[from] quorate_register::CodecError),
}

impl Frame {
    /// These messages in order, in as few frames as may be; one that is larger than a frame should be has its own.
    pub(crate) fn of_msgs(msgs: Vec<Msg>) -> Vec<Frame> {
        let mut frames: Vec<Vec<Msg>> = Vec::new();
        let mut bytes = 0;
        for msg in msgs {
            let more = msg_bytes(&msg);
            match frames.last_mut().filter(|_| bytes + more <= MSGS_BYTES) {
                Some(frame) => frame.push(msg),
                None => {
                    frames.push(vec![msg]);
                    bytes = 0;
                }
            }
            bytes += more;
        }
        frames.into_iter().map(Frame::Msgs).collect()
    }

    /// For budgets: roughly what it takes in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        const SMALL: usize = 64;
        match self {
            Frame::Msgs(msgs) => msgs.iter().map(msg_bytes).sum(),
            Frame::Entries(entries) => SMALL + entries.iter().map(Entry::size_bytes).sum::<usize>(),
            Frame::Peer(PeerMessage::Forward { payload, .. }) => SMALL + payload.len(),
            Frame::SnapshotChunk { chunk, .. } => SMALL + chunk.len(),
            Frame::RegisterAsked { asked, .. } => SMALL + asked.size_bytes(),
            Frame::RegisterReply { reply, .. } => SMALL + reply.size_bytes(),
            _ => SMALL,
        }
    }

    /// Appends the whole frame, header included.
    pub fn encode(&self, out: &mut BytesMut) {
        let start = envelope::begin(out);
        self.encode_body(out);
        envelope::seal(out, start);
    }

    #[allow(clippy::too_many_lines, reason = "one match, each arm of which is short")]
    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Frame::Hello(hello) => {
                out.put_u8(1);
                out.put_u32_le(MAGIC);
                out.put_u16_le(PROTOCOL);
                out.put_u8(match hello.purpose {
                    ConnectionPurpose::Control => 0,
                    ConnectionPurpose::Bulk => 1,
                    ConnectionPurpose::Snapshot => 2,
                    ConnectionPurpose::Members => 3,
                    ConnectionPurpose::Repair => 4,
                    ConnectionPurpose::Leases => 5,
                    ConnectionPurpose::Registers => 6,
                    ConnectionPurpose::Audit => 8,
                });
                let words = [
                    hello.cluster_id,
                    hello.incarnation,
                    hello.member.0,
                    hello.generation,
                    hello.boot_nonce,
                    hello.to.0,
                    hello.token_hash,
                ];
                words.iter().for_each(|word| out.put_u64_le(*word));
                out.put_u16_le(hello.version.major);
                out.put_u16_le(hello.version.minor);
                put_texts(&hello.peer_urls, out);
                put_lineage(&hello.before, out);
            }
            Frame::Welcome { refusal } => {
                out.put_u8(2);
                out.put_u8(match refusal {
                    None => 0,
                    Some(refused) => 1 + u8::from(refused.halts),
                });
                put_text(refusal.as_ref().map_or("", |refused| refused.why.as_str()), out);
            }
            Frame::Msgs(msgs) => {
                out.put_u8(3);
                msgs.iter().for_each(|msg| codec::encode(msg, out));
            }
            Frame::Peer(message) => put_message(message, out),
            Frame::SnapshotBegin { term, meta, runs } => {
                out.put_u8(8);
                out.put_u64_le(*term);
                codec::encode_snapshot_meta(meta, out);
                put_runs(runs, out);
            }
            Frame::SnapshotFrom { chunk } => {
                out.put_u8(13);
                out.put_u64_le(*chunk);
            }
            Frame::SnapshotChunk { number, chunk } => {
                out.put_u8(9);
                out.put_u64_le(*number);
                out.put_slice(chunk);
            }
            Frame::SnapshotEnd => out.put_u8(10),
            Frame::SnapshotTaken => out.put_u8(11),
            Frame::Members { cluster_id, incarnation, at, config, started } => {
                out.put_u8(12);
                out.put_u64_le(*cluster_id);
                out.put_u64_le(*incarnation);
                codec::encode_config_id(at, out);
                codec::encode_config(config, out);
                put_ids(started, out);
            }
            Frame::EntriesAsked { first, last } => {
                out.put_u8(14);
                out.put_u64_le(*first);
                out.put_u64_le(*last);
            }
            Frame::Entries(entries) => {
                out.put_u8(15);
                entries.iter().for_each(|entry| codec::encode_entry(entry, out));
            }
            Frame::RegisterAsked { number, asked } => {
                out.put_u8(23);
                out.put_u64_le(*number);
                asked.encode(out);
            }
            Frame::RegisterReply { number, reply } => {
                out.put_u8(24);
                out.put_u64_le(*number);
                reply.encode(out);
            }
            Frame::AuditAsked(question) => {
                out.put_u8(31);
                let (kind, number) = match question {
                    AuditQuestion::Write { round } => (0, round),
                    AuditQuestion::Read { index } => (1, index),
                    AuditQuestion::ReadAfter { index } => (2, index),
                };
                out.put_u8(kind);
                out.put_u64_le(*number);
            }
            Frame::AuditAnswer(answer) => {
                out.put_u8(32);
                match answer {
                    AuditAnswer::Unavailable => out.put_u8(0),
                    AuditAnswer::Written { mark } => {
                        out.put_u8(1);
                        put_mark(*mark, out);
                    }
                    AuditAnswer::Seen { mark, state_hash } => {
                        out.put_u8(2);
                        out.put_u8(u8::from(mark.is_some()) | u8::from(state_hash.is_some()) << 1);
                        put_mark(mark.unwrap_or(AuditMark { index: 0, round: 0 }), out);
                        out.put_u64_le(state_hash.unwrap_or_default());
                    }
                }
            }
            Frame::LeaseAsked { number, question } => {
                out.put_u8(17);
                out.put_u64_le(*number);
                let (kind, id) = match question {
                    LeaseQuestion::KeepAlive(id) => (0, id),
                    LeaseQuestion::TimeToLive(id) => (1, id),
                };
                out.put_u8(kind);
                out.put_i64_le(*id);
            }
            Frame::LeaseAnswer { number, answer } => {
                out.put_u8(18);
                out.put_u64_le(*number);
                match answer {
                    LeaseAnswer::NotLeading => out.put_u8(0),
                    LeaseAnswer::NotFound => out.put_u8(1),
                    LeaseAnswer::Lives(LeaseTime { remaining, granted }) => {
                        out.put_u8(2);
                        out.put_i64_le(*remaining);
                        out.put_i64_le(*granted);
                    }
                }
            }
        }
    }

    /// Decodes the body of a frame whose checksum was right.
    #[allow(clippy::too_many_lines, reason = "one match, each arm of which is short")]
    pub fn decode(mut body: Bytes) -> Result<Frame, PeerFrameError> {
        let frame = match u8_of(&mut body)? {
            1 => Frame::Hello(Box::new(hello(&mut body)?)),
            2 => {
                let kind = u8_of(&mut body)?;
                let why = text(&mut body)?;
                match kind {
                    0 => Frame::Welcome { refusal: None },
                    1 | 2 => Frame::Welcome { refusal: Some(Refused { why, halts: kind == 2 }) },
                    other => return Err(PeerFrameError::Kind(other)),
                }
            }
            3 => {
                let mut msgs = Vec::new();
                while body.has_remaining() {
                    msgs.push(codec::decode(&mut body)?);
                }
                Frame::Msgs(msgs)
            }
            4 => {
                let (number, term) = (u64_of(&mut body)?, u64_of(&mut body)?);
                Frame::Peer(PeerMessage::Forward { number, term, payload: std::mem::take(&mut body) })
            }
            5 => Frame::Peer(PeerMessage::ForwardRefused {
                number: u64_of(&mut body)?,
                term: u64_of(&mut body)?,
                refusal: forward_refusal(&mut body)?,
            }),
            6 => Frame::Peer(PeerMessage::Change {
                number: u64_of(&mut body)?,
                expect: at(&mut body)?,
                change: change(&mut body)?,
            }),
            7 => Frame::Peer(PeerMessage::ChangeAnswer { number: u64_of(&mut body)?, answer: answer(&mut body)? }),
            8 => Frame::SnapshotBegin {
                term: u64_of(&mut body)?,
                meta: codec::decode_snapshot_meta(&mut body)?,
                runs: runs(&mut body)?,
            },
            9 => Frame::SnapshotChunk { number: u64_of(&mut body)?, chunk: std::mem::take(&mut body) },
            10 => Frame::SnapshotEnd,
            11 => Frame::SnapshotTaken,
            12 => Frame::Members {
                cluster_id: u64_of(&mut body)?,
                incarnation: u64_of(&mut body)?,
                at: codec::decode_config_id(&mut body)?,
                config: codec::decode_config(&mut body)?,
                started: ids(&mut body)?,
            },
            16 => {
                let bits = u8_of(&mut body)?;
                Frame::Peer(PeerMessage::DiskSpace { is_low: bits & 1 != 0, is_full: bits & 2 != 0 })
            }
            14 => Frame::EntriesAsked { first: u64_of(&mut body)?, last: u64_of(&mut body)? },
            15 => {
                let mut entries = Vec::new();
                while body.has_remaining() {
                    entries.push(codec::decode_entry(&mut body)?);
                }
                Frame::Entries(entries)
            }
            13 => Frame::SnapshotFrom { chunk: u64_of(&mut body)? },
            19 => Frame::Peer(PeerMessage::ReplicasAsked {
                number: u64_of(&mut body)?,
                index: u64_of(&mut body)?,
                within_us: u64_of(&mut body)?,
                demand: Arc::new(ReplicationDemand::decode(&mut body).ok_or(PeerFrameError::Text)?),
            }),
            20 => Frame::Peer(PeerMessage::ReplicasAnswer {
                number: u64_of(&mut body)?,
                report: ReplicationReport::decode(&mut body).ok_or(PeerFrameError::Text)?,
            }),
            21 => Frame::Peer(PeerMessage::AppliedAsked { upto: u64_of(&mut body)? }),
            22 => Frame::Peer(PeerMessage::AppliedTold { index: u64_of(&mut body)? }),
            17 => Frame::LeaseAsked { number: u64_of(&mut body)?, question: lease_question(&mut body)? },
            31 => Frame::AuditAsked(audit_question(&mut body)?),
            32 => Frame::AuditAnswer(audit_answer(&mut body)?),
            18 => Frame::LeaseAnswer { number: u64_of(&mut body)?, answer: lease_answer(&mut body)? },
            23 => {
                let number = u64_of(&mut body)?;
                Frame::RegisterAsked { number, asked: Asked::decode(std::mem::take(&mut body))? }
            }
            24 => {
                let number = u64_of(&mut body)?;
                Frame::RegisterReply { number, reply: Reply::decode(std::mem::take(&mut body))? }
            }
            kind => return Err(PeerFrameError::Kind(kind)),
        };
        if body.has_remaining() { Err(PeerFrameError::Short) } else { Ok(frame) }
    }
}

fn msg_bytes(msg: &Msg) -> usize {
    const SMALL: usize = 64;
    match msg {
        Msg::Append { entries, .. } => {
            SMALL + entries.iter().map(quorate_raft::types::Entry::size_bytes).sum::<usize>()
        }
        _ => SMALL,
    }
}

fn u8_of(body: &mut Bytes) -> Result<u8, PeerFrameError> {
    body.try_get_u8().map_err(|_| PeerFrameError::Short)
}
fn u16_of(body: &mut Bytes) -> Result<u16, PeerFrameError> {
    body.try_get_u16_le().map_err(|_| PeerFrameError::Short)
}
fn u64_of(body: &mut Bytes) -> Result<u64, PeerFrameError> {
    body.try_get_u64_le().map_err(|_| PeerFrameError::Short)
}

fn i64_of(body: &mut Bytes) -> Result<i64, PeerFrameError> {
    body.try_get_i64_le().map_err(|_| PeerFrameError::Short)
}

fn lease_question(body: &mut Bytes) -> Result<LeaseQuestion, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(LeaseQuestion::KeepAlive(i64_of(body)?)),
        1 => Ok(LeaseQuestion::TimeToLive(i64_of(body)?)),
        other => Err(PeerFrameError::Kind(other)),
    }
}

fn lease_answer(body: &mut Bytes) -> Result<LeaseAnswer, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(LeaseAnswer::NotLeading),
        1 => Ok(LeaseAnswer::NotFound),
        2 => Ok(LeaseAnswer::Lives(LeaseTime { remaining: i64_of(body)?, granted: i64_of(body)? })),
        other => Err(PeerFrameError::Kind(other)),
    }
}

fn audit_question(body: &mut Bytes) -> Result<AuditQuestion, PeerFrameError> {
    match (u8_of(body)?, u64_of(body)?) {
        (0, round) => Ok(AuditQuestion::Write { round }),
        (1, index) => Ok(AuditQuestion::Read { index }),
        (2, index) => Ok(AuditQuestion::ReadAfter { index }),
        (other, _) => Err(PeerFrameError::Kind(other)),
    }
}

fn audit_answer(body: &mut Bytes) -> Result<AuditAnswer, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(AuditAnswer::Unavailable),
        1 => Ok(AuditAnswer::Written { mark: mark(body)? }),
        2 => {
            let known = u8_of(body)?;
            let (mark, hash) = (mark(body)?, u64_of(body)?);
            let (has_mark, has_hash) = (known & 1 != 0, known & 2 != 0);
            Ok(AuditAnswer::Seen { mark: has_mark.then_some(mark), state_hash: has_hash.then_some(hash) })
        }
        other => Err(PeerFrameError::Kind(other)),
    }
}

fn put_mark(mark: AuditMark, out: &mut BytesMut) {
    out.put_u64_le(mark.index);
    out.put_u64_le(mark.round);
}

fn mark(body: &mut Bytes) -> Result<AuditMark, PeerFrameError> {
    Ok(AuditMark { index: u64_of(body)?, round: u64_of(body)? })
}

fn put_text(text: &str, out: &mut BytesMut) {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    out.put_u16_le(u16::try_from(end).expect("texts are short"));
    out.put_slice(&text.as_bytes()[..end]);
}

fn text(body: &mut Bytes) -> Result<String, PeerFrameError> {
    let len = usize::from(body.try_get_u16_le().map_err(|_| PeerFrameError::Short)?);
    if len > TEXT_BYTES_MAX {
        return Err(PeerFrameError::Text);
    }
    if len > body.len() {
        return Err(PeerFrameError::Short);
    }
    String::from_utf8(body.split_to(len).to_vec()).map_err(|_| PeerFrameError::Text)
}

fn put_texts(texts: &[String], out: &mut BytesMut) {
    out.put_u8(u8::try_from(texts.len().min(TEXTS_MAX)).expect("few texts"));
    texts.iter().take(TEXTS_MAX).for_each(|t| put_text(t, out));
}

fn texts(body: &mut Bytes) -> Result<Vec<String>, PeerFrameError> {
    let count = usize::from(u8_of(body)?);
    if count > TEXTS_MAX {
        return Err(PeerFrameError::Text);
    }
    (0..count).map(|_| text(body)).collect()
}

fn hello(body: &mut Bytes) -> Result<Hello, PeerFrameError> {
    let magic = body.try_get_u32_le().map_err(|_| PeerFrameError::Short)?;
    let protocol = body.try_get_u16_le().map_err(|_| PeerFrameError::Short)?;
    if magic != MAGIC {
        return Err(PeerFrameError::Stranger);
    }
    if protocol != PROTOCOL {
        return Err(PeerFrameError::Protocol { found: protocol });
    }
    let purpose = match u8_of(body)? {
        0 => ConnectionPurpose::Control,
        1 => ConnectionPurpose::Bulk,
        2 => ConnectionPurpose::Snapshot,
        3 => ConnectionPurpose::Members,
        4 => ConnectionPurpose::Repair,
        5 => ConnectionPurpose::Leases,
        6 => ConnectionPurpose::Registers,
        8 => ConnectionPurpose::Audit,
        other => return Err(PeerFrameError::Kind(other)),
    };
    Ok(Hello {
        purpose,
        cluster_id: u64_of(body)?,
        incarnation: u64_of(body)?,
        member: MemberId(u64_of(body)?),
        generation: u64_of(body)?,
        boot_nonce: u64_of(body)?,
        to: MemberId(u64_of(body)?),
        token_hash: u64_of(body)?,
        version: ClusterVersion::new(u16_of(body)?, u16_of(body)?),
        peer_urls: texts(body)?,
        before: lineage(body)?,
    })
}

fn put_lineage(before: &Lineage, out: &mut BytesMut) {
    out.put_u8(u8::try_from(before.boots().count()).expect("few starts are remembered"));
    for Boot { generation, nonce } in before.boots() {
        out.put_u64_le(generation);
        out.put_u64_le(nonce);
    }
}

fn lineage(body: &mut Bytes) -> Result<Lineage, PeerFrameError> {
    let boots = (0..u8_of(body)?).map(|_| Ok(Boot { generation: u64_of(body)?, nonce: u64_of(body)? }));
    let boots = boots.collect::<Result<Vec<Boot>, PeerFrameError>>()?;
    if boots.len() > LINEAGE_MAX || boots.iter().any(|boot| boot.generation == 0) {
        return Err(PeerFrameError::Short);
    }
    Ok(Lineage::of(boots))
}

fn put_ids(ids: &[MemberId], out: &mut BytesMut) {
    out.put_u32_le(u32::try_from(ids.len()).expect("few members"));
    ids.iter().for_each(|id| out.put_u64_le(id.0));
}

fn ids(body: &mut Bytes) -> Result<Vec<MemberId>, PeerFrameError> {
    let count = body.try_get_u32_le().map_err(|_| PeerFrameError::Short)?;
    if body.len() / 8 < usize::try_from(count).unwrap_or(usize::MAX) {
        return Err(PeerFrameError::Short);
    }
    (0..count).map(|_| Ok(MemberId(u64_of(body)?))).collect()
}

fn put_runs(runs: &[RunFile], out: &mut BytesMut) {
    out.put_u8(u8::try_from(runs.len()).expect("few runs"));
    for RunFile { kind, end, chunks, bytes } in runs {
        out.put_u8(u8::from(*kind == RunKind::Changes));
        out.put_u64_le(end.index);
        out.put_u32_le(end.crc);
        out.put_u32_le(*chunks);
        out.put_u64_le(*bytes);
    }
}

fn runs(body: &mut Bytes) -> Result<Vec<RunFile>, PeerFrameError> {
    let count = usize::from(u8_of(body)?);
    if count > RUNS_MAX {
        return Err(PeerFrameError::Runs { count });
    }
    let u32_of = |body: &mut Bytes| body.try_get_u32_le().map_err(|_| PeerFrameError::Short);
    let run = |body: &mut Bytes| {
        let kind = match u8_of(body)? {
            0 => RunKind::Whole,
            1 => RunKind::Changes,
            other => return Err(PeerFrameError::Kind(other)),
        };
        let end = RunEnd { index: u64_of(body)?, crc: u32_of(body)? };
        Ok(RunFile { kind, end, chunks: u32_of(body)?, bytes: u64_of(body)? })
    };
    (0..count).map(|_| run(body)).collect()
}

fn put_at(at: Option<&ConfigId>, out: &mut BytesMut) {
    out.put_u8(u8::from(at.is_some()));
    if let Some(at) = at {
        codec::encode_config_id(at, out);
    }
}

fn at(body: &mut Bytes) -> Result<Option<ConfigId>, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(None),
        _ => Ok(Some(codec::decode_config_id(body)?)),
    }
}

fn put_info(info: &MemberInfo, out: &mut BytesMut) {
    put_text(&info.name, out);
    put_texts(&info.peer_urls, out);
    put_texts(&info.client_urls, out);
}

fn info(body: &mut Bytes) -> Result<MemberInfo, PeerFrameError> {
    Ok(MemberInfo { name: text(body)?, peer_urls: texts(body)?, client_urls: texts(body)? })
}

fn put_message(message: &PeerMessage, out: &mut BytesMut) {
    match message {
        PeerMessage::Forward { number, term, payload } => {
            out.put_u8(4);
            out.put_u64_le(*number);
            out.put_u64_le(*term);
            out.put_slice(payload);
        }
        PeerMessage::ForwardRefused { number, term, refusal } => {
            out.put_u8(5);
            out.put_u64_le(*number);
            out.put_u64_le(*term);
            match refusal {
                ForwardRefusal::NotLeading => out.put_u8(0),
                ForwardRefusal::NoSpace => out.put_u8(1),
                ForwardRefusal::Overloaded => out.put_u8(2),
                ForwardRefusal::TooLarge { limit_bytes } => {
                    out.put_u8(3);
                    out.put_u64_le(*limit_bytes as u64);
                }
            }
        }
        PeerMessage::Change { number, expect, change } => {
            out.put_u8(6);
            out.put_u64_le(*number);
            put_at(expect.as_ref(), out);
            put_change(change, out);
        }
        PeerMessage::ChangeAnswer { number, answer } => {
            out.put_u8(7);
            out.put_u64_le(*number);
            put_answer(answer, out);
        }
        PeerMessage::DiskSpace { is_low, is_full } => {
            out.put_u8(16);
            out.put_u8(u8::from(*is_low) | u8::from(*is_full) << 1);
        }
        PeerMessage::ReplicasAsked { number, index, demand, within_us } => {
            out.put_u8(19);
            [number, index, within_us].into_iter().for_each(|word| out.put_u64_le(*word));
            demand.encode(out);
        }
        PeerMessage::ReplicasAnswer { number, report } => {
            out.put_u8(20);
            out.put_u64_le(*number);
            report.encode(out);
        }
        PeerMessage::AppliedAsked { upto } => {
            out.put_u8(21);
            out.put_u64_le(*upto);
        }
        PeerMessage::AppliedTold { index } => {
            out.put_u8(22);
            out.put_u64_le(*index);
        }
    }
}

fn put_change(change: &Change, out: &mut BytesMut) {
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

fn change(body: &mut Bytes) -> Result<Change, PeerFrameError> {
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

fn forward_refusal(body: &mut Bytes) -> Result<ForwardRefusal, PeerFrameError> {
    Ok(match u8_of(body)? {
        0 => ForwardRefusal::NotLeading,
        1 => ForwardRefusal::NoSpace,
        2 => ForwardRefusal::Overloaded,
        3 => ForwardRefusal::TooLarge { limit_bytes: usize::try_from(u64_of(body)?).unwrap_or(usize::MAX) },
        other => return Err(PeerFrameError::Kind(other)),
    })
}

/// The refusals a caller of a forwarded change branches on travel whole; the rest is told as "not leader", which makes
/// the caller look again.
fn put_answer(answer: &ChangeAnswer, out: &mut BytesMut) {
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

fn put_member(kind: u8, id: MemberId, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_u64_le(id.0);
}

fn answer(body: &mut Bytes) -> Result<ChangeAnswer, PeerFrameError> {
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

/// A frame of every kind, for tests and as what a fuzzer begins with.
#[allow(clippy::too_many_lines, reason = "a list of samples")]
pub(crate) fn samples() -> Vec<Frame> {
    let info = MemberInfo { name: "a".into(), peer_urls: vec!["http://a:1".into()], client_urls: vec![] };
    let at = ConfigId { incarnation: 1, term: 2, index: 3 };
    let (asked, replies, _) = quorate_register::samples();
    let asked = asked.into_iter().map(|asked| Frame::RegisterAsked { number: 1, asked });
    let replies = replies.into_iter().map(|reply| Frame::RegisterReply { number: 1, reply });
    let mut all = vec![
        Frame::Hello(Box::new(Hello {
            purpose: ConnectionPurpose::Bulk,
            cluster_id: 1,
            incarnation: 2,
            member: MemberId(3),
            generation: 4,
            boot_nonce: 5,
            before: Lineage::of([Boot { generation: 3, nonce: 9 }]),
            to: MemberId(7),
            token_hash: 6,
            version: ClusterVersion::new(2, 3),
            peer_urls: vec!["http://x:1".into()],
        })),
        Frame::Welcome { refusal: None },
        Frame::Welcome { refusal: Some("another cluster".to_owned().into()) },
        Frame::Welcome { refusal: Some(Refused { why: "a twin".to_owned(), halts: true }) },
        Frame::Peer(PeerMessage::DiskSpace { is_low: true, is_full: false }),
        Frame::Peer(PeerMessage::DiskSpace { is_low: false, is_full: true }),
        Frame::EntriesAsked { first: 3, last: 9 },
        Frame::LeaseAsked { number: 1, question: LeaseQuestion::KeepAlive(-7) },
        Frame::LeaseAsked { number: 2, question: LeaseQuestion::TimeToLive(i64::MAX) },
        Frame::LeaseAnswer { number: 1, answer: LeaseAnswer::NotLeading },
        Frame::LeaseAnswer { number: 2, answer: LeaseAnswer::NotFound },
        Frame::LeaseAnswer { number: 3, answer: LeaseAnswer::Lives(LeaseTime { remaining: 3, granted: 9 }) },
        Frame::Entries(vec![Entry { term: 2, index: 3, payload: Payload::Noop }]),
        Frame::Msgs(vec![Msg::TimeoutNow { term: 4 }, Msg::AppendReply { term: 1, matched: 2 }]),
        Frame::Peer(PeerMessage::Forward { number: 7, term: 8, payload: Bytes::from_static(b"xyz") }),
        Frame::Peer(PeerMessage::ForwardRefused { number: 9, term: 3, refusal: ForwardRefusal::NoSpace }),
        Frame::Peer(PeerMessage::ForwardRefused {
            number: 9,
            term: 3,
            refusal: ForwardRefusal::TooLarge { limit_bytes: 7 },
        }),
        Frame::Peer(PeerMessage::Change {
            number: 1,
            expect: Some(at),
            change: Change::AddLearner { id: MemberId(9), info },
        }),
        Frame::Peer(PeerMessage::Change {
            number: 1,
            expect: None,
            change: Change::Swap { new: MemberId(1), old: MemberId(2), lag_max: 3 },
        }),
        Frame::Peer(PeerMessage::ChangeAnswer { number: 2, answer: ChangeAnswer::Done(at) }),
        Frame::Peer(PeerMessage::ChangeAnswer {
            number: 2,
            answer: ChangeAnswer::Refused(Refusal::ConfigMismatch { expected: at, current: at }),
        }),
        Frame::SnapshotBegin {
            term: 3,
            meta: SnapshotMeta::default(),
            runs: vec![RunFile { kind: RunKind::Changes, end: RunEnd { index: 1, crc: 2 }, chunks: 3, bytes: 4 }],
        },
        Frame::Peer(PeerMessage::ReplicasAsked {
            number: 1,
            index: 2,
            demand: Arc::new(ReplicationDemand {
                policy: "ANY 1 (a, *)".parse().expect("a policy"),
                needs_applied: true,
                may_degrade: false,
            }),
            within_us: 3,
        }),
        Frame::Peer(PeerMessage::ReplicasAnswer {
            number: 1,
            report: ReplicationReport {
                needed: 2,
                held: 1,
                acked: vec![("a".into(), Some(7))],
                missing: vec!["b".into()],
                left_out: vec!["c".into()],
            },
        }),
        Frame::Peer(PeerMessage::AppliedAsked { upto: 8 }),
        Frame::Peer(PeerMessage::AppliedTold { index: 7 }),
        Frame::SnapshotFrom { chunk: 9 },
        Frame::SnapshotChunk { number: 7, chunk: Bytes::from_static(b"chunk") },
        Frame::SnapshotEnd,
        Frame::SnapshotTaken,
        Frame::Members { cluster_id: 1, incarnation: 1, at, config: Membership::default(), started: vec![MemberId(3)] },
    ];
    all.extend(asked.chain(replies));
    all
}

#[cfg(test)]
mod tests {
    use quorate_raft::types::LogPosition;

    use super::*;

    #[test]
    fn every_frame_survives_its_bytes() {
        for frame in samples() {
            let mut out = BytesMut::new();
            frame.encode(&mut out);
            let body = out.freeze().slice(FRAME_HEADER_BYTES..);
            assert_eq!(Frame::decode(body).expect("decodes"), frame);
        }
    }

    #[test]
    fn a_window_of_appends_is_sent_in_pieces_that_keep_their_order() {
        let append = |index: Index, bytes: usize| {
            let entry = Entry { term: 1, index, payload: Payload::Data(vec![0; bytes].into()) };
            Msg::Append { term: 1, prev: LogPosition { term: 1, index: index - 1 }, entries: vec![entry], commit: 0 }
        };
        let msgs: Vec<Msg> = [10, 400 << 10, 400 << 10, 400 << 10, 3 << 20, 10, 10]
            .into_iter()
            .zip(1..)
            .map(|(bytes, index)| append(index, bytes))
            .collect();
        let frames = Frame::of_msgs(msgs.clone());
        let mut sent = Vec::new();
        for frame in frames {
            let bytes = frame.size_bytes();
            let Frame::Msgs(msgs) = frame else { panic!("messages") };
            assert!(bytes <= MSGS_BYTES || msgs.len() == 1, "{bytes} bytes in {} messages", msgs.len());
            sent.push(msgs);
        }
        assert_eq!(sent.iter().map(Vec::len).collect::<Vec<_>>(), [3, 1, 1, 2]);
        assert_eq!(sent.concat(), msgs);
        assert!(Frame::of_msgs(Vec::new()).is_empty());
    }

    #[test]
    fn another_protocol_version_is_refused_by_its_number() {
        let mut out = BytesMut::new();
        samples()[0].encode(&mut out);
        let mut body = out.split_off(FRAME_HEADER_BYTES);
        // Behind kind and magic.
        body[5..7].copy_from_slice(&1u16.to_le_bytes());
        let why = Frame::decode(body.freeze()).expect_err("another release").to_string();
        assert!(why.contains("version 1") && why.contains("speaks 3"), "{why}");
    }

    #[test]
    fn cut_and_garbled_frames_are_errors_not_panics() {
        for frame in samples() {
            let mut out = BytesMut::new();
            frame.encode(&mut out);
            let body = out.freeze().slice(FRAME_HEADER_BYTES..);
            for end in 0..body.len() {
                let _ = Frame::decode(body.slice(..end));
            }
            for at in 0..body.len() {
                let mut bad = body.to_vec();
                bad[at] ^= 0xff;
                let _ = Frame::decode(bad.into());
            }
        }
    }
}
