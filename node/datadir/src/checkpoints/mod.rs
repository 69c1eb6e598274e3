//! Checkpoints of the machine on disk, which are also the snapshots sent to others.
//!
//! A directory `<index>` holds one chain: a run with the whole state, `<index>-<checksum>.whole`, and the runs of changes
//! that follow it, `<index>-<checksum>.changes` (see [`quorate_state::snapshot`]). A checkpoint adds a run of what
//! changed since the last one; when such runs weigh too much against the whole, it begins a new chain. A run gets its
//! name, and a directory its place, only when all of it is durable: each swap is one rename and a flush of the directory.
//! `incoming` holds what was received so far of another member's chain.
//!
//! Writing happens on the checkpoint thread, from a view: neither applying nor reading waits for it.

mod incoming;
mod load;
mod pace;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::{Bytes, BytesMut};
use quorate_raft::codec::{decode_snapshot_meta, encode_snapshot_meta};
use quorate_raft::types::{Index, SnapshotMeta};
use quorate_state::snapshot::{CHUNK_BYTES, RunPosition};
use quorate_state::{KeyValue, Machine, RunEnd, SnapshotChunks, View};

use crate::durable_file;

pub use incoming::{IncomingSnapshot, PushError, Staged};
use load::{Claimed, Newest, ReadPatience};
pub use load::{RunReader, Unreadable, is_undecodable};
pub use pace::CheckpointPace;

/// Runs of one chain; each is a file to open at start and when a snapshot is sent.
pub const RUNS_MAX: usize = 64;
/// Runs of changes may weigh this much whatever the whole weighs.
const CHANGE_BYTES_MIN: u64 = 64 << 20;
/// Beyond, runs of changes may weigh a quarter of the whole: a start reads a quarter more, and all checkpoints together
/// write about five times what commands did.
const WHOLE_PER_CHANGES: u64 = 4;
/// Written between two flushes. The log shares the disk: its flush must not wait behind gigabytes of ours.
const FLUSH_BYTES: usize = 8 << 20;
const INCOMING: &str = "incoming";
/// Ends the names of what promises nothing, yet or any more.
const UNFINISHED: &str = "tmp";
/// Three seconds for a disk that comes back.
const PATIENCE: ReadPatience = ReadPatience { tries: 5, pause: Duration::from_millis(100) };

/// A view to make durable.
#[derive(Debug)]
pub struct Checkpoint {
    pub meta: SnapshotMeta,
    pub view: View,
    /// Index of the checkpoint or snapshot before it. `None` if a restore replaced the keys since.
    pub since: Option<Index>,
    /// All that changed since.
    pub changes: Vec<Arc<KeyValue>>,
    pub pace: CheckpointPace,
}

/// A state and where it stands.
pub type LoadedState = (SnapshotMeta, Machine);

/// What a start finds.
#[derive(Debug)]
pub struct Opened {
    pub snapshots: Arc<Snapshots>,
    pub loaded: Option<LoadedState>,
    pub unreadable: Vec<Unreadable>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RunKind {
    Whole,
    Changes,
}

/// A run on disk. Equal files are equal in all of this, on every member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunFile {
    pub kind: RunKind,
    pub end: RunEnd,
    pub chunks: u32,
    pub bytes: u64,
}

impl RunFile {
    pub fn name(&self) -> String {
        name_of(self.kind, self.end)
    }
}

fn name_of(kind: RunKind, end: RunEnd) -> String {
    let kind = match kind {
        RunKind::Whole => "whole",
        RunKind::Changes => "changes",
    };
    format!("{:020}-{:08x}.{kind}", end.index, end.crc)
}

/// What a file's name says.
fn parse_name(path: &Path) -> Option<(RunKind, RunEnd)> {
    let kind = match path.extension()?.to_str()? {
        "whole" => RunKind::Whole,
        "changes" => RunKind::Changes,
        _ => return None,
    };
    let (index, crc) = path.file_stem()?.to_str()?.split_once('-')?;
    Some((kind, RunEnd { index: index.parse().ok()?, crc: u32::from_str_radix(crc, 16).ok()? }))
}

/// A state on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chain {
    pub dir: PathBuf,
    pub meta: SnapshotMeta,
    /// The whole first.
    pub runs: Vec<RunFile>,
}

impl Chain {
    fn end(&self) -> RunEnd {
        self.runs.last().expect("a chain has a whole run").end
    }

    /// Whether another run of changes, roughly of these bytes, may follow.
    fn has_room(&self, bytes: u64) -> bool {
        let changes: u64 = self.runs[1..].iter().map(|run| run.bytes).sum();
        self.runs.len() < RUNS_MAX && changes + bytes <= CHANGE_BYTES_MIN.max(self.runs[0].bytes / WHOLE_PER_CHANGES)
    }
}

/// The directory of checkpoints.
#[derive(Debug)]
pub struct Snapshots {
    root: PathBuf,
    chunk_bytes: usize,
    current: Mutex<Option<Chain>>,
    /// Something on disk could not be read at the start and is still there.
    has_unreadable: AtomicBool,
    /// Held while another chain takes the place of the current one.
    swap: Mutex<()>,
    incoming: Mutex<incoming::Slot>,
    /// Chunks taken since the start: who is sent gigabytes gets on, though no entry comes.
    taken: AtomicU64,
}

impl Snapshots {
    /// Opens the directory and loads the newest state that can be read. Removes nothing: see [`Snapshots::tidy`].
    pub fn open(root: PathBuf) -> Result<Opened> {
        Snapshots::open_with_chunk_bytes(root, CHUNK_BYTES)
    }

    /// Like [`Snapshots::open`], but new checkpoints are written in chunks of the given size.
    pub fn open_with_chunk_bytes(root: PathBuf, chunk_bytes: usize) -> Result<Opened> {
        Snapshots::open_with(root, chunk_bytes, PATIENCE)
    }

    fn open_with(root: PathBuf, chunk_bytes: usize, patience: ReadPatience) -> Result<Opened> {
        std::fs::create_dir_all(&root).with_context(|| format!("cannot make {}", root.display()))?;
        let (mut claimed, mut unreadable) = (Vec::new(), Vec::new());
        for dir in dirs(&root, is_chain).with_context(|| format!("cannot list {}", root.display()))? {
            match Claimed::list(&dir) {
                Ok(runs) => claimed.extend(runs),
                Err(error) => unreadable.push(Unreadable { path: dir, error: error.into(), may_pass: true }),
            }
        }
        let Newest { loaded, unreadable: passed_over } = load::newest(claimed, patience)?;
        unreadable.extend(passed_over);
        let (chain, loaded) = loaded.map_or((None, None), |(chain, machine)| {
            let meta = chain.meta.clone();
            (Some(chain), Some((meta, machine)))
        });
        let snapshots = Arc::new(Snapshots {
            root,
            chunk_bytes,
            current: Mutex::new(chain),
            has_unreadable: AtomicBool::new(!unreadable.is_empty()),
            swap: Mutex::default(),
            incoming: Mutex::default(),
            taken: AtomicU64::default(),
        });
        Ok(Opened { snapshots, loaded, unreadable })
    }

    /// Removes what is of no use once the member goes on from what was loaded: what was never finished, and older states. What
    /// could not be read stays until another state is durable in its place.
    pub fn tidy(&self) {
        let mut unfinished = dirs(&self.root, is_unfinished).unwrap_or_default();
        if let Some(chain) = self.newest() {
            unfinished.extend(dirs(&chain.dir, is_unfinished).unwrap_or_default());
        }
        // At once: the next checkpoint may take such a name.
        unfinished.iter().for_each(|path| remove(path));
        if !self.has_unreadable.load(Ordering::Relaxed) {
            self.remove_others();
        }
    }

    pub fn chunks_taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// The newest checkpoint there is.
    pub fn newest(&self) -> Option<Chain> {
        self.current().clone()
    }

    fn current(&self) -> MutexGuard<'_, Option<Chain>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn swap(&self) -> MutexGuard<'_, ()> {
        self.swap.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn incoming_dir(&self) -> PathBuf {
        self.root.join(INCOMING)
    }

    fn chain_dir(&self, index: Index) -> PathBuf {
        self.root.join(format!("{index:020}"))
    }

    /// Removes every chain but the current one. They are moved aside first, so that none of them is taken for a state again;
    /// removing gigabytes takes a while and goes on beside everything else. What is left is removed at the next start.
    fn remove_others(&self) {
        let _swap = self.swap();
        let Some(current) = self.newest() else { return };
        let mut aside = Vec::new();
        for other in dirs(&self.root, is_chain).unwrap_or_default().into_iter().filter(|other| *other != current.dir) {
            let unfinished = other.with_extension(UNFINISHED);
            match std::fs::rename(&other, &unfinished) {
                Ok(()) => aside.push(unfinished),
                Err(error) => tracing::warn!("cannot remove the old checkpoint {}: {error}", other.display()),
            }
        }
        if !aside.is_empty() {
            beside(move || aside.iter().for_each(|path| remove(path)));
        }
    }

    /// Makes a checkpoint durable. False: a snapshot beyond it was installed meanwhile, so it is of no use.
    pub fn write(&self, checkpoint: Checkpoint) -> Result<bool> {
        let index = checkpoint.meta.index;
        let is_late = || self.current().as_ref().is_some_and(|chain| chain.meta.index >= index);
        if is_late() {
            return Ok(false);
        }
        let bytes = checkpoint.changes.iter().map(|change| (change.key.len() + change.value.len()) as u64).sum();
        // Behind something that could not be read a new chain begins, which takes the place of all others.
        let may_extend = !self.has_unreadable.load(Ordering::Relaxed);
        let is_fit = |chain: &Chain| may_extend && Some(chain.meta.index) == checkpoint.since && chain.has_room(bytes);
        let before = self.newest().filter(is_fit);
        let written = match before {
            Some(chain) => self.extend(&chain, checkpoint),
            None => self.begin(checkpoint),
        };
        // The directory it went into may be gone.
        if is_late() && written.is_err() { Ok(false) } else { written }
    }

    fn extend(&self, chain: &Chain, checkpoint: Checkpoint) -> Result<bool> {
        let Checkpoint { meta, view, changes, pace, .. } = checkpoint;
        let temporary = chain.dir.join("checkpoint.tmp");
        let chunks = view.change_chunks(changes, chain.end(), &encode_meta(&meta));
        let run = self.write_run(&temporary, RunKind::Changes, meta.index, chunks, &pace).inspect_err(|_| {
            // Its bytes may be all the room there is. What stays is removed at the next start.
            let _ = std::fs::remove_file(&temporary);
        })?;
        crash_point()?;
        let _swap = self.swap();
        durable_file::rename_durably(&temporary, &chain.dir.join(run.name())).context("cannot name a checkpoint")?;
        let mut current = self.current();
        match current.as_mut().filter(|current| current.end() == chain.end()) {
            Some(current) => {
                current.meta = meta;
                current.runs.push(run);
                Ok(true)
            }
            None => Ok(false),
        }
    }

    fn begin(&self, checkpoint: Checkpoint) -> Result<bool> {
        let Checkpoint { meta, view, pace, .. } = checkpoint;
        let temporary = self.root.join("checkpoint.tmp");
        remove_dir(&temporary)?;
        std::fs::create_dir(&temporary).with_context(|| format!("cannot make {}", temporary.display()))?;
        let chunks = view.snapshot_chunks(&encode_meta(&meta));
        let part = temporary.join("whole.tmp");
        let run = self.write_run(&part, RunKind::Whole, meta.index, chunks, &pace).inspect_err(|_| {
            let _ = remove_dir(&temporary);
        })?;
        crash_point()?;
        durable_file::rename_durably(&part, &temporary.join(run.name())).context("cannot name a checkpoint")?;
        self.put_in_place(&temporary, meta, vec![run])
    }

    /// Swaps the current chain for the one in `from`, which is durable there. False if the current one is newer.
    fn put_in_place(&self, from: &Path, meta: SnapshotMeta, runs: Vec<RunFile>) -> Result<bool> {
        {
            let _swap = self.swap();
            if self.current().as_ref().is_some_and(|chain| chain.meta.index >= meta.index) {
                return Ok(false);
            }
            let dir = self.chain_dir(meta.index);
            // One that could not be read at the start, or it would be the current one. The log holds what it was made of.
            remove_dir(&dir)?;
            crash_point()?;
            durable_file::rename_durably(from, &dir).with_context(|| format!("cannot name {}", dir.display()))?;
            crash_point()?;
            *self.current() = Some(Chain { dir, meta, runs });
            self.has_unreadable.store(false, Ordering::Relaxed);
        }
        self.remove_others();
        Ok(true)
    }

    fn write_run(
        &self,
        path: &Path,
        kind: RunKind,
        index: Index,
        chunks: SnapshotChunks,
        pace: &CheckpointPace,
    ) -> Result<RunFile> {
        let mut file = File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut chunks = chunks.of_bytes(self.chunk_bytes);
        let (mut bytes, mut unflushed) = (0, 0);
        for chunk in &mut chunks {
            crash_point()?;
            file.write_all(&chunk)?;
            bytes += chunk.len() as u64;
            unflushed += chunk.len();
            if unflushed >= FLUSH_BYTES {
                file.sync_data()?;
                unflushed = 0;
            }
            if let Some(pause) = pace.take_pause() {
                std::thread::sleep(pause);
            }
        }
        file.sync_all()?;
        let RunPosition { sequence, crc, .. } = chunks.place();
        Ok(RunFile { kind, end: RunEnd { index, crc }, chunks: sequence, bytes })
    }
}

fn encode_meta(meta: &SnapshotMeta) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_snapshot_meta(meta, &mut bytes);
    bytes.freeze()
}

fn decode_meta(mut bytes: Bytes) -> Result<SnapshotMeta> {
    let meta = decode_snapshot_meta(&mut bytes)?;
    if !bytes.is_empty() {
        bail!("{} bytes follow the position of a snapshot", bytes.len());
    }
    Ok(meta)
}

/// What is in a directory and is wanted, in order.
fn dirs(root: &Path, is_wanted: impl Fn(&Path) -> bool) -> std::io::Result<Vec<PathBuf>> {
    let mut found = std::fs::read_dir(root)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    found.retain(|path| is_wanted(path));
    found.sort_unstable();
    Ok(found)
}

fn is_chain(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.parse::<Index>().is_ok())
}

fn is_unfinished(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == UNFINISHED)
}

/// For what is of no use: that it stays is no reason to stop.
fn remove(path: &Path) {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    if let Err(error) = removed {
        tracing::warn!("cannot remove {}, which is of no use: {error}", path.display());
    }
}

fn remove_dir(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn sync_dir(path: &Path) -> Result<()> {
    File::open(path).and_then(|dir| dir.sync_all()).with_context(|| format!("cannot flush {}", path.display()))
}

/// Does what takes long and nobody waits for.
pub fn beside(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = std::thread::Builder::new().name("tidy".to_owned()).spawn(work) {
        tracing::warn!("cannot start a thread that tidies up: {error}");
    }
}

/// Where a process may die. Tests let it.
fn crash_point() -> Result<()> {
    #[cfg(test)]
    testing::crash_point()?;
    Ok(())
}
