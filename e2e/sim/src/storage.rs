//! A member's durable state: the production log on a simulated disk, and the engine's last checkpoint.

use quorate_log::faulty::Survival;
use quorate_log::{DirectoryOwner, FaultyDisk, Log, LogError, Options, Repair, RepairStatus};
use quorate_member::sizing::{MemberLimits, Sizing};
use quorate_raft::types::{MemberId, Record, Recovered, SnapshotMeta, WriteSeq};

use crate::machine::SimMachine;
use crate::rng::Rng;

const CLUSTER_ID: u64 = 0x51;
/// The maximum number of disk operations in one log append. It covers writing and flushing the batch and the metadata
/// slot, rotating the segment, and deleting old segments.
const OPS_PER_APPEND: u64 = 9;
/// Approximate number of disk operations at startup.
const OPS_PER_START: u64 = 12;
const META_NAME: &str = "meta";
const SECTOR_BYTES: usize = 512;
const BLOCK_BYTES: u64 = 4096;

/// A log on a simulated disk.
pub type SimLog = Log<FaultyDisk>;

#[derive(Debug)]
pub struct Storage {
    pub disk: FaultyDisk,
    identity: DirectoryOwner,
    bootstrap: SnapshotMeta,
    segment_bytes: u64,
    volume_bytes: Option<u64>,
    /// Whether another program has taken all free space.
    pub is_filled: bool,
    exists: bool,
    /// The disk operation at which the next start crashes.
    dies_at: Option<u64>,
    /// The engine's last checkpoint and its log position.
    pub engine: (SnapshotMeta, SimMachine),
}

impl Storage {
    pub fn new(id: MemberId, bootstrap: SnapshotMeta, sizes: (u64, Option<u64>), rng: &mut Rng) -> Storage {
        let (segment_bytes, volume_bytes) = sizes;
        Storage {
            disk: FaultyDisk::new(rng.next_u64()),
            identity: DirectoryOwner { cluster_id: CLUSTER_ID, member_id: id.0, incarnation: 1 },
            engine: (bootstrap.clone(), SimMachine::new()),
            bootstrap,
            segment_bytes,
            volume_bytes,
            is_filled: false,
            exists: false,
            dies_at: None,
        }
    }

    /// Returns a copy of the whole volume.
    pub fn fork(&self, seed: u64) -> Storage {
        let disk = self.disk.fork(seed);
        disk.power_loss(Survival::Everything);
        Storage {
            disk,
            identity: self.identity,
            engine: self.engine.clone(),
            bootstrap: self.bootstrap.clone(),
            segment_bytes: self.segment_bytes,
            volume_bytes: self.volume_bytes,
            is_filled: self.is_filled,
            exists: self.exists,
            dies_at: None,
        }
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

    /// Gives the log what the volume has beside the current checkpoint and the next one.
    pub fn limit_log(&self) {
        if !self.is_filled {
            let checkpoints_bytes = 2 * self.engine.1.view().full_run_bytes();
            self.disk.set_capacity(self.volume_bytes.map(|bytes| bytes.saturating_sub(checkpoints_bytes)));
        }
    }

    /// Removes the other program's files.
    pub fn free_space(&mut self) {
        self.is_filled = false;
        self.limit_log();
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
        let opened = Log::open(self.disk.clone(), Options::new(1), Some(&expected));
        // A missing log also counts as refused. A member that lost its volume has an empty one until it rejoins, and
        // opening an empty volume fails too.
        matches!(opened, Err(LogError::ForeignIdentity { .. } | LogError::Missing))
    }

    /// Inspects a corrupt log and reports whether it can be repaired. The caller supplies any missing entries with
    /// [`Repair::offer`].
    ///
    /// # Errors
    /// Fails if the log cannot be rebuilt, even with entries from peers.
    pub fn examine(&mut self, repair: &mut Repair) -> Result<RepairStatus, LogError> {
        repair.examine(&mut self.disk, Some(&self.identity))
    }

    /// Writes the repaired log.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn write_repaired(&mut self, repair: &mut Repair) -> Result<(), LogError> {
        repair.write(&mut self.disk)
    }

    /// Creates a `Repair` that is initialized with the log positions of the bootstrap state and the last checkpoint.
    pub fn repair(&self) -> Repair {
        Repair::new(self.options(1), vec![self.bootstrap.clone(), self.engine.0.clone()])
    }

    fn options(&self, nonce: u64) -> Options {
        Options { segment_bytes: self.segment_bytes, ..Options::new(nonce) }
    }

    /// Makes the next start crash at a random disk operation.
    pub fn die_at_start(&mut self, rng: &mut Rng) {
        self.dies_at = Some(1 + rng.below(OPS_PER_START));
    }

    /// Opens the log, creating it at the first start, and reconciles it with the engine's checkpoint.
    pub fn open(&mut self, nonce: u64) -> Result<(SimLog, Recovered), LogError> {
        if let Some(op) = self.dies_at.take() {
            self.disk.crash_at(self.disk.op_count() + op);
        }
        let options = self.options(nonce);
        if !self.exists {
            let disk = self.disk.clone();
            match Log::create(disk, options, self.identity, self.bootstrap.clone()) {
                // The log may already exist if an earlier start crashed just after creating it.
                Ok(_) | Err(LogError::Exists) => self.exists = true,
                Err(error) => return Err(error),
            }
        }
        let (mut log, mut recovered) = Log::open(self.disk.clone(), options, Some(&self.identity))?;
        log.adopt_checkpoint(&mut recovered, &self.engine.0)?;
        Ok((log, recovered))
    }

    /// Simulates a crash. If a batch is in flight, it is written up to a random disk operation.
    pub fn crash(&mut self, mut log: SimLog, flushing: Option<&[(WriteSeq, Record)]>, power: bool, rng: &mut Rng) {
        if let Some(batch) = flushing {
            if !self.disk.is_crashed() {
                self.disk.crash_at(self.disk.op_count() + 1 + rng.below(OPS_PER_APPEND));
            }
            // Ignore the result, because the batch was never acknowledged. Recovery at the next start determines
            // whether the batch survived.
            let _ = log.append(batch);
        }
        drop(log);
        self.go_down(power, rng);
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

    /// Corrupts durable data and returns the fault class. The member must be down, and its last log batch must be
    /// recorded as durable.
    pub fn rot(&self, rng: &mut Rng) -> &'static str {
        if rng.chance(150) {
            let at = usize::try_from(rng.below(2) * BLOCK_BYTES + rng.below(200)).expect("a small number fits");
            self.disk.rot(META_NAME, at, 1 << rng.below(8));
            return "rot in the vote file";
        }
        let names: Vec<String> = self.segment_names();
        let Some(name) = rng.pick(&names) else { return "rot" };
        let Some(bytes) = self.disk.medium(name) else { return "rot" };
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        let anywhere = rng.below(used + 1);
        // Usually corrupt a byte near the start of a block. Batches start at block boundaries, and most of the rest of
        // each block is unused padding.
        let at = if rng.chance(700) { anywhere / BLOCK_BYTES * BLOCK_BYTES + rng.below(300) } else { anywhere };
        let at = usize::try_from(at).expect("simulated file offsets fit in usize");
        match rng.below(10) {
            0..=5 => {
                self.disk.rot(name, at, 1 << rng.below(8));
                "rot"
            }
            6..=7 => {
                let sector = usize::try_from(rng.below(used / 512 + 1)).expect("simulated file offsets fit in usize");
                self.disk.misdirect(name, sector, at / SECTOR_BYTES);
                "misdirected write"
            }
            _ => {
                // Simulate a lost write: the sectors still hold zeros.
                let sectors = usize::try_from(rng.between(1, 8)).expect("a small number fits");
                self.disk.overwrite(name, at / SECTOR_BYTES * SECTOR_BYTES, &vec![0; sectors * SECTOR_BYTES]);
                "stale read"
            }
        }
    }

    fn segment_names(&self) -> Vec<String> {
        use quorate_log::Disk;
        let names = self.disk.clone().list().unwrap_or_default();
        names.into_iter().filter(|name| name.ends_with(".seg")).collect()
    }
}
