//! Injects the faults of the storage fault model into any file of a running or stopped member.
//!
//! The model lists damage that cannot be detected. To stay clear of it, a volume has one unrepaired damage at a time,
//! and is damaged only when its ends have just been recorded. A member must therefore start with all that was durable,
//! or refuse to start.

use quorate_log::FaultyDisk;
use quorate_log::faulty::{CallFailure, SECTOR_BYTES, Survival, VolumeCall};
use quorate_log::format::BLOCK_BYTES;
use quorate_raft::types::MemberId;

use crate::oracle::SimViolation;
use crate::rng::Rng;
use crate::storage::Storage;
use crate::threads::DiskWork;
use crate::world::World;

/// The range of delays between a fault and the member's next check.
const CHECK_AFTER_US: (u64, u64) = (100_000, 4_000_000);
/// The number of forks of a stopped member's volume that are damaged and started.
const DAMAGED_FORKS: u32 = 3;

fn below(rng: &mut Rng, bound: usize) -> usize {
    rng.below(bound as u64) as usize
}

/// Chooses a kind of file first, because segments and checkpoints far outnumber the other files.
fn choose_path(disk: &FaultyDisk, rng: &mut Rng) -> Option<String> {
    let mut paths = disk.paths();
    match rng.below(12) {
        0..=1 => return paths.into_iter().rfind(|path| path.ends_with(".seg")),
        2..=4 => paths.retain(|path| path.ends_with(".seg")),
        5 => paths.retain(|path| path == "log/meta"),
        6 => paths.retain(|path| path == "registers/registers"),
        7..=8 if disk.has("snap") => paths.retain(|path| path.starts_with("snap")),
        _ => paths.retain(|path| !path.ends_with(".seg") && !path.starts_with("snap/")),
    }
    rng.pick(&paths).cloned()
}

/// Damages a file or removes a directory. Returns the fault class and the offset.
fn damage_path(disk: &FaultyDisk, path: &str, rng: &mut Rng) -> (&'static str, usize) {
    let Some(bytes) = disk.medium(path) else {
        disk.erase(path);
        return ("missing directory", 0);
    };
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(bytes.len().max(1), |last| last + 1);
    let anywhere = below(rng, used);
    // Usually corrupt a byte near the start of a block. Batches start at block boundaries, and most of the rest of each
    // block is unused padding.
    let at = if rng.chance(700) { (anywhere / BLOCK_BYTES * BLOCK_BYTES + below(rng, 300)) % used } else { anywhere };
    let (sector, mask) = (at / SECTOR_BYTES, 1 << rng.below(8));
    let (class, ()) = match rng.below(12) {
        0..=2 => (if path == "log/meta" { "rot in the vote file" } else { "rot" }, disk.rot(path, at, mask)),
        3 => ("rot below the page cache", disk.rot_below_cache(path, at, mask)),
        4 => ("misdirected write", disk.misdirect(path, below(rng, used) / SECTOR_BYTES, sector)),
        // Simulate a lost write: the sectors still hold zeros.
        5 => ("stale read", disk.overwrite(path, sector * SECTOR_BYTES, &vec![0; (1 + below(rng, 8)) * SECTOR_BYTES])),
        6..=7 => {
            let from = at.max(used.saturating_sub(1 + below(rng, 4 * BLOCK_BYTES)));
            ("zeros at the end", disk.overwrite(path, from, &vec![0; used - from]))
        }
        8 => ("truncated file", disk.truncate(path, at)),
        9 => ("unreadable sector", disk.make_unreadable(path, at)),
        _ => ("missing file", disk.erase(path)),
    };
    (class, at)
}

impl World {
    /// Returns a description of the damage.
    fn damage_volume(&mut self, storage: &mut Storage, rng: &mut Rng) -> String {
        let path = choose_path(&storage.disk, rng).expect("an intact directory has each kind of file");
        let (class, at) = damage_path(&storage.disk, &path, rng);
        (storage.is_damaged, storage.was_damaged) = (true, true);
        self.count(class);
        format!("{class} in {path} at byte {at}")
    }

    /// Damages the volume of a member that keeps running, has stopped cleanly, or has crashed just after a renewal.
    pub fn damage(&mut self, id: MemberId, is_running: bool, rng: &mut Rng) -> Result<(), SimViolation> {
        if self.members[&id].may_be_lost() {
            return Ok(());
        }
        let is_recorded = if is_running || rng.chance(300) {
            self.process(id).is_some_and(|process| process.files.ends.renew().is_ok())
        } else {
            self.stop(id, false)?
        };
        if !is_running {
            self.crash(id, rng.chance(500))?;
        }
        if is_recorded {
            let mut storage = self.members[&id].storage.clone();
            let what = self.damage_volume(&mut storage, rng);
            self.say(|| format!("{id} suffers {what}"));
            let member = self.members.get_mut(&id).expect("it has just run");
            (member.storage, member.is_corrupt) = (storage, true);
        }
        self.restart(id)?;
        self.plan_check(id, CHECK_AFTER_US);
        Ok(())
    }

    /// Stops a member cleanly, and starts damaged forks of its volume. The member itself stays intact, so this also
    /// tests members that the cluster could not lose.
    pub fn stop_and_damage_forks(&mut self, id: MemberId, rng: &mut Rng) -> Result<(), SimViolation> {
        self.schedule_restart(id, rng.between(1_000, 1_000_000));
        if self.stop(id, rng.chance(300))? && !self.members[&id].may_be_lost() {
            for _ in 0..DAMAGED_FORKS {
                let mut fork = self.members[&id].storage.fork_after(Survival::Everything, rng.next_u64());
                let what = self.damage_volume(&mut fork, rng);
                self.try_start(&fork, &what)?;
            }
        }
        Ok(())
    }

    /// Makes a later call fail, which may be one of the member's next start.
    pub fn fail_call(&mut self, id: MemberId, rng: &mut Rng) {
        use VolumeCall::{Create, FlushDirectory, FlushFile, Read, Remove, Rename, Write};
        let calls = [Read, Create, Write, FlushFile, FlushFile, FlushDirectory, FlushDirectory, Rename, Remove];
        let prefixes: &[&str] = if self.is_up(id) {
            &["", "log", "log/end", "registers", "snap", "snap", "snap/0", "snap/incoming"]
        } else {
            &["", "snap", "snap/incoming"]
        };
        let call = calls[below(rng, calls.len())];
        let failure = CallFailure {
            path_prefix: prefixes[below(rng, prefixes.len())],
            call,
            skipped: rng.below(if call == Read { 60 } else { 4 }),
            takes_effect: rng.chance(400),
        };
        self.say(|| format!("{id} will suffer {failure:?}"));
        self.count(if failure.takes_effect { "call fails after its effect" } else { "call fails before its effect" });
        self.members[&id].storage.disk.fail_call(failure);
        self.plan_check(id, CHECK_AFTER_US);
    }

    /// Makes the next call of one thread hang. Disk stalls do that for the log's thread.
    pub fn hang_call(&mut self, id: MemberId, rng: &mut Rng) {
        let threads = [DiskWork::Checkpoint, DiskWork::Install, DiskWork::RenewEnds, DiskWork::Registers];
        let (now, work) = (self.now, threads[below(rng, threads.len())]);
        if let Some(process) = self.process(id).filter(|process| process.hang.is_none_or(|(_, until)| until < now)) {
            process.hang = Some((work, now + rng.between(300_000, 2_000_000)));
        }
    }
}
