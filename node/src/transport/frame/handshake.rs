//! The first frame in each direction: the caller identifies itself, and the peer accepts or refuses it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_log::{Boot, LINEAGE_MAX, Lineage};
use quorate_raft::types::MemberId;
use quorate_state::ClusterVersion;

use super::PeerFrameError;
use super::fields::{put_text, put_texts, text, texts, u8_of, u16_of, u64_of};
use crate::transport::{NO_TOKEN, Refused};

/// The version of the protocol between members. A peer with another version is refused.
pub(super) const PROTOCOL: u16 = 3;

const MAGIC: u32 = u32::from_le_bytes(*b"QPER");

/// The purpose of a peer connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionPurpose {
    Control,
    Bulk,
    Snapshot,
    /// Requests the cluster's membership. The caller's identity is not checked, because a joining member has no
    /// identity yet.
    Members,
    /// Requests log entries that are damaged or lost on the caller's disk.
    Repair,
    /// Forwards lease requests to the leader.
    Leases,
    /// Reads and writes registers.
    Registers,
    /// Carries the test reads and writes of the consistency check. The receiving member performs them in the same way
    /// as client requests.
    ConsistencyCheck,
    /// Carries the requests with which reads start and stop delaying the votes on cross-cluster transactions.
    VoteHolds,
    /// Requests the counts of the member's recent client requests.
    Load,
    /// Agrees on a restore from the output of etcdutl. The caller has no log yet.
    Restore,
}

/// The first frame of each connection, sent by the member that connects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    pub purpose: ConnectionPurpose,
    pub cluster_id: u64,
    pub incarnation: u64,
    pub member: MemberId,
    pub generation: u64,
    pub boot_nonce: u64,
    /// The earlier starts of the sender's process, as recorded in its data directory.
    pub before: Lineage,
    /// The member that the sender intends to reach, or 0 if it is unknown.
    pub to: MemberId,
    /// A hash of `--initial-cluster-token`.
    pub token_hash: u64,
    /// The highest cluster version that the sender supports.
    pub version: ClusterVersion,
    pub peer_urls: Vec<String>,
}

impl Hello {
    /// Whether a caller without a cluster ID may belong to the cluster with this token. The default token matches any
    /// other.
    pub(crate) fn accepts_token(&self, token_hash: u64) -> bool {
        self.token_hash == token_hash || [self.token_hash, token_hash].contains(&NO_TOKEN)
    }

    /// Returns the hello frame for a process that is not running as a member. It has no cluster ID or member ID, and is
    /// not addressed to a particular member.
    pub(crate) fn anonymous(purpose: ConnectionPurpose, token_hash: u64) -> Hello {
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
            version: ClusterVersion::SUPPORTED,
            peer_urls: Vec::new(),
        }
    }
}

pub(super) fn put_hello(hello: &Hello, out: &mut BytesMut) {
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
        ConnectionPurpose::ConsistencyCheck => 8,
        ConnectionPurpose::VoteHolds => 9,
        ConnectionPurpose::Load => 10,
        ConnectionPurpose::Restore => 11,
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

pub(super) fn hello(body: &mut Bytes) -> Result<Hello, PeerFrameError> {
    let magic = body.try_get_u32_le().map_err(|_| PeerFrameError::Short)?;
    let protocol = body.try_get_u16_le().map_err(|_| PeerFrameError::Short)?;
    if magic != MAGIC {
        return Err(PeerFrameError::ForeignProtocol);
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
        8 => ConnectionPurpose::ConsistencyCheck,
        9 => ConnectionPurpose::VoteHolds,
        10 => ConnectionPurpose::Load,
        11 => ConnectionPurpose::Restore,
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

pub(super) fn put_refusal(refusal: Option<&Refused>, out: &mut BytesMut) {
    out.put_u8(match refusal {
        None => 0,
        Some(refused) => 1 + u8::from(refused.halts),
    });
    put_text(refusal.map_or("", |refused| refused.why.as_str()), out);
}

pub(super) fn refusal(body: &mut Bytes) -> Result<Option<Refused>, PeerFrameError> {
    match (u8_of(body)?, text(body)?) {
        (0, _) => Ok(None),
        (kind @ (1 | 2), why) => Ok(Some(Refused { why, halts: kind == 2 })),
        (other, _) => Err(PeerFrameError::Kind(other)),
    }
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
