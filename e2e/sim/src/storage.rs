//! A member's simulated volume, which holds its data directory, and what the oracle knows about that volume.

use quorate_datadir::start;
use quorate_log::faulty::Survival;
use quorate_log::{DirectoryOwner, DiskDirectory, FaultyDisk, Log, LogError, Options};
use quorate_member::sizing::{MemberLimits, Sizing};
use quorate_raft::types::{Index, MemberId, SnapshotMeta};

use crate::registers::RegisterTags;
use crate::rng::Rng;

const CLUSTER_ID: u64 = 0x51;

/// Clones share their disk. See [`Storage::fork`] for an independent copy.
#[derive(Clone, Debug)]
pub struct Storage {
    pub disk: FaultyDisk,
    identity: DirectoryOwner,
    pub(crate) bootstrap: SnapshotMeta,
    segment_bytes: u64,
    volume_bytes: Option<u64>,
    /// Whether another program has taken all free space.
    pub is_filled: bool,
    /// Whether a start has succeeded on this volume.
    pub(crate) has_run: bool,
    /// Whether damage was ever injected.
    pub(crate) was_damaged: bool,
    /// Whether no check has passed since then, so that the member may refuse to start.
    pub(crate) is_damaged: bool,
    /// The index of the last checkpoint that was loaded, or reported as durable.
    pub(crate) checkpoint_index: Index,
    /// The state of the registers that was last reported as durable.
    pub(crate) registers: RegisterTags,
}

impl Storage {
    pub fn new(id: MemberId, bootstrap: SnapshotMeta, sizes: (u64, Option<u64>), rng: &mut Rng) -> Storage {
        let (segment_bytes, volume_bytes) = sizes;
        Storage {
            disk: FaultyDisk::new(rng.next_u64()),
            identity: DirectoryOwner { cluster_id: CLUSTER_ID, member_id: id.0, incarnation: 1 },
            bootstrap,
            segment_bytes,
            volume_bytes,
            is_filled: false,
            has_run: false,
            was_damaged: false,
            is_damaged: false,
            checkpoint_index: 0,
            registers: RegisterTags::default(),
        }
    }

    /// Returns a copy of the whole volume.
    pub fn fork(&self, seed: u64) -> Storage {
        self.fork_after(Survival::Everything, seed)
    }

    /// Returns the volume as a power cut would leave it, without a limit on its space.
    pub(crate) fn fork_after(&self, survival: Survival, seed: u64) -> Storage {
        let disk = self.disk.fork(seed);
        disk.power_loss(survival);
        Storage { disk, ..self.clone() }
    }

    pub(crate) fn member(&self) -> MemberId {
        MemberId(self.identity.member_id)
    }

    /// Whether an injected fault can be why work has failed that began when the disk had counted `failures`.
    pub(crate) fn explains_failure(&self, failures: u64) -> bool {
        self.is_damaged || self.is_filled || self.disk.failure_count() > failures
    }

    /// Returns an empty volume for the same member.
    pub fn empty(&self, seed: u64) -> Storage {
        let mut rng = Rng::new(seed);
        Storage::new(
            MemberId(self.identity.member_id),
            self.bootstrap.clone(),
            (self.segment_bytes, self.volume_bytes),
            &mut rng,
        )
    }

    /// The shares of a finite volume.
    pub fn sizing(&self) -> Option<Sizing> {
        Some(Sizing::of(MemberLimits { volume_bytes: self.volume_bytes?, ..MemberLimits::default() }, 0))
    }

    /// Gives the disk the size of the volume, unless another program has filled it.
    pub fn limit_space(&self) {
        if !self.is_filled {
            self.disk.set_capacity(self.volume_bytes);
        }
    }

    /// Removes the other program's files.
    pub fn free_space(&mut self) {
        self.is_filled = false;
        self.limit_space();
    }

    /// Whether this member would bootstrap a single-member cluster on an empty volume.
    pub fn founded_alone(&self) -> bool {
        let config = &self.bootstrap.config;
        config.voters.len() == 1 && config.voters.contains(&MemberId(self.identity.member_id))
    }

    pub fn identity(&self) -> DirectoryOwner {
        self.identity
    }

    /// Returns an identity with the same member ID in a different cluster.
    pub fn foreign_identity(&self) -> DirectoryOwner {
        DirectoryOwner { cluster_id: CLUSTER_ID + 1, ..self.identity }
    }

    /// Whether a process with the identity `expected` refuses to open this volume.
    pub fn is_refused_as(&self, expected: DirectoryOwner) -> bool {
        let opened = self.open_log(1, Some(&expected));
        // A missing log also counts as refused. A member that lost its volume has an empty one until it rejoins, and
        // opening an empty volume fails too.
        matches!(opened, Err(LogError::ForeignIdentity { .. } | LogError::Missing))
            || (self.is_damaged && opened.is_err())
    }

    /// Opens only the log of a fork.
    pub(crate) fn open_log(&self, nonce: u64, owner: Option<&DirectoryOwner>) -> Result<Log<DiskDirectory>, LogError> {
        let dir = start::lock_log(&self.disk.root()).expect("no call fails on a fork");
        Log::open(dir, self.options(nonce), owner).map(|(log, _)| log)
    }

    pub(crate) fn options(&self, nonce: u64) -> Options {
        Options { segment_bytes: self.segment_bytes, ..Options::new(nonce) }
    }

    /// Applies the effect of a process crash or a power loss to the disk.
    pub fn go_down(&self, power: bool, rng: &mut Rng) {
        if !power {
            return self.disk.process_crash();
        }
        let survival = match rng.below(4) {
            0 => Survival::Nothing,
            1 => Survival::Everything,
            _ => Survival::Subset,
        };
        self.disk.power_loss(survival);
    }
}
