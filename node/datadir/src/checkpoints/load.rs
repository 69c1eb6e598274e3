//! Reads checkpoint chains. A chain can be read chunk by chunk, or decoded in parallel to build a state machine.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Seek};
use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_log::{DiskPath, DiskVolume, FileLocking, OpenFile, OpenMode};
use quorate_state::snapshot::{self, CHUNK_HEADER_BYTES, ChunkHeader, DecodedChunk, RunPosition};
use quorate_state::{Machine, RestoreError, RestoredMachine, Restorer, RunEnd, View};

use super::{Chain, RunFile, RunKind, decode_meta, parse_name};
use crate::versions::why_undecodable;

/// Maximum number of decoder threads. More threads give little benefit, because memory bandwidth becomes the limit.
const DECODERS_MAX: usize = 8;
/// The most chunks that wait before and after the decoders.
const READ_AHEAD_MAX: usize = 16;
/// Loading uses one decoder and one waiting chunk for this much data, so that a small member needs little memory beside
/// its state.
const BYTES_PER_SLOT: u64 = 32 << 20;

/// A chain of up to this size is loaded without threads, which also keeps the simulator deterministic.
const SEQUENTIAL_BYTES_MAX: u64 = 2 << 20;

/// Reads the chunks of a run file sequentially. It checks their lengths but not their checksums.
#[derive(Debug)]
pub struct RunReader {
    file: OpenFile,
    place: RunPosition,
}

impl RunReader {
    pub fn open(path: &DiskPath) -> Result<RunReader> {
        #[cfg(test)]
        super::testing::read_point(path.as_ref()).with_context(|| format!("cannot read {}", path.display()))?;
        let file = path.open(OpenMode::Read).with_context(|| format!("cannot open {}", path.display()))?;
        // Take a shared lock, which makes the gradual removal of this file wait for the reader. If the lock cannot be
        // taken, a concurrent removal may make the read fail.
        let _ = file.lock(FileLocking::TryShared);
        Ok(RunReader { file, place: RunPosition::default() })
    }

    /// Like [`RunReader::open`], but bypasses what the page cache holds.
    fn open_uncached(path: &DiskPath) -> Result<RunReader> {
        let reader = RunReader::open(path)?;
        reader.file.evict()?;
        Ok(reader)
    }

    /// Rewinds to the first chunk.
    pub fn rewind(&mut self) -> Result<()> {
        self.place = RunPosition::default();
        Ok(self.file.rewind()?)
    }

    /// Skips the next `chunks` chunks, reading only their headers.
    pub fn skip(&mut self, chunks: u32) -> Result<()> {
        for _ in 0..chunks {
            let (head, _) = self.next_head()?.context("the checkpoint file has too few chunks")?;
            self.file.seek_relative(i64::try_from(head.body_bytes)?)?;
        }
        Ok(())
    }

    /// The next chunk, or none at the end of the file.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let Some((head, bytes)) = self.next_head()? else { return Ok(None) };
        let mut chunk = vec![0; head.chunk_bytes()];
        chunk[..CHUNK_HEADER_BYTES].copy_from_slice(&bytes);
        match self.file.read_exact(&mut chunk[CHUNK_HEADER_BYTES..]) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => bail!("the run ends within a chunk"),
            read => Ok(read.map(|()| Some(chunk))?),
        }
    }

    fn next_head(&mut self) -> Result<Option<(ChunkHeader, [u8; CHUNK_HEADER_BYTES])>> {
        let mut bytes = [0; CHUNK_HEADER_BYTES];
        match self.file.read(&mut bytes)? {
            0 => return Ok(None),
            read => match self.file.read_exact(&mut bytes[read..]) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    bail!("the checkpoint file ends in the middle of a chunk header")
                }
                result => result?,
            },
        }
        let sequence = self.place.sequence;
        let damaged = |found| RestoreError::Chunk { sequence, found };
        let head = ChunkHeader::parse(&bytes).map_err(damaged)?;
        self.place.take(&head).map_err(damaged)?;
        Ok(Some((head, bytes)))
    }
}

/// Returns the position and byte offset after the last valid chunk of a run file.
pub(super) fn verify(path: &DiskPath) -> Result<(RunPosition, u64)> {
    let mut reader = RunReader::open_uncached(path)?;
    let (mut place, mut bytes) = (RunPosition::default(), 0);
    while let Ok(Some(chunk)) = reader.next_chunk() {
        if snapshot::check(&chunk).is_err() {
            break;
        }
        place = reader.place;
        bytes += chunk.len() as u64;
    }
    Ok((place, bytes))
}

/// The error for a run file in another release's format. The file is left unchanged so that the other release can read
/// it.
#[derive(Debug)]
pub(super) struct OtherFormat {
    path: DiskPath,
    version: u8,
}

impl std::fmt::Display for OtherFormat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let OtherFormat { path, version } = self;
        let own = snapshot::FORMAT_VERSION;
        write!(
            f,
            "{} has format version {version}, but this program reads version {own}: run the release that wrote the file; nothing was changed",
            path.display()
        )
    }
}

impl std::error::Error for OtherFormat {}

fn of_other_format(path: &DiskPath) -> Option<OtherFormat> {
    let mut bytes = Vec::new();
    path.open(OpenMode::Read).ok()?.take(snapshot::CHUNK_BYTES_MAX as u64).read_to_end(&mut bytes).ok()?;
    let version = snapshot::other_format(&bytes)?;
    Some(OtherFormat { path: path.to_owned(), version })
}

/// The checkpoint run files in one directory, with the full run first. Only their names have been read; their contents
/// have not been verified.
#[derive(Clone, Debug)]
pub(super) struct Claimed {
    dir: DiskPath,
    runs: Vec<Named>,
}

impl Claimed {
    /// Returns one chain for each full run file in `dir`, ordered by the index of that file. There are several after a
    /// crash during a rebase or a rewrite.
    pub(super) fn list(dir: &DiskPath) -> io::Result<Vec<Claimed>> {
        let (mut wholes, mut runs) = (Vec::new(), Vec::new());
        // The names sort by index.
        for path in dir.list()? {
            match parse_name(&path) {
                Some((RunKind::Whole, end)) => wholes.push((end, path)),
                Some((RunKind::Changes, end)) => runs.push((end, path)),
                // Ignore unfinished files.
                None => {}
            }
        }
        let chain_of = |whole: &Named| {
            let later = runs.iter().filter(|(end, _)| end.index > whole.0.index);
            Claimed { dir: dir.clone(), runs: [whole].into_iter().chain(later).cloned().collect() }
        };
        Ok(wholes.iter().map(chain_of).collect())
    }

    /// Follows each run's predecessor from the newest run backward, and drops the runs that this passes over. Such a
    /// run remains from a checkpoint that failed after its file got its name. Returns whether there was one.
    fn drop_unused_runs(&mut self) -> bool {
        let (count, mut at) = (self.runs.len(), self.runs.len() - 1);
        while at > 1
            && let Some(wanted) = predecessor(&self.runs[at].1)
        {
            // A base run has the index of the run that it replaces, but another checksum.
            let base = (self.runs[0].0.index == wanted.index).then_some(0);
            let Some(found) = self.runs[..at].iter().position(|(end, _)| *end == wanted).or(base) else { break };
            self.runs.drain(found + 1..at);
            at = found;
        }
        self.runs.len() < count
    }

    /// The log index at which the checkpoint chain ends.
    pub(super) fn end(&self) -> Option<u64> {
        self.runs.last().map(|(end, _)| end.index)
    }

    pub(super) fn load(&self) -> Result<(Chain, Machine)> {
        let (whole, changes) = self.runs.split_first().context("no run is left")?;
        let (restored, runs) = load(whole, changes, None)?;
        let meta = decode_meta(restored.meta)?;
        let index = restored.machine.applied_index();
        if index != meta.index {
            bail!("the loaded state is at index {index}, but the checkpoint's metadata specifies index {}", meta.index);
        }
        Ok((Chain::new(self.dir.clone(), meta, runs, restored.machine.size_bytes()), restored.machine))
    }

    /// Returns the position of the first unreadable run file and its error. If every file is readable on its own,
    /// returns the position of the last file together with `error`.
    fn find_bad(&self, error: anyhow::Error) -> (usize, anyhow::Error) {
        let bad = self
            .runs
            .iter()
            .enumerate()
            .find_map(|(at, run)| Some((at, check(run, |_| ControlFlow::Continue(())).err()?)));
        bad.unwrap_or((self.runs.len() - 1, error))
    }
}

/// A checkpoint run file that could not be read. The file is left in place.
#[derive(Debug)]
pub struct Unreadable {
    pub path: DiskPath,
    pub error: anyhow::Error,
    /// The failure was an I/O error, so it may be temporary and the file may be intact.
    pub may_pass: bool,
}

/// Whether the error is caused by a record that this build cannot decode, in a chunk with a valid checksum. Such an
/// error is not corruption.
pub fn is_undecodable(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| matches!(cause.downcast_ref(), Some(RestoreError::Record(_))))
}

/// Whether the error is an I/O failure rather than invalid data.
fn is_of_disk(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() != ErrorKind::UnexpectedEof)
}

fn predecessor(path: &DiskPath) -> Option<RunEnd> {
    snapshot::decode(&RunReader::open(path).ok()?.next_chunk().ok()??, 0).ok()?.follows()
}

/// Verifies every chunk of a run file on the device, and passes its size to `pace`.
pub(super) fn check((end, path): &Named, mut pace: impl FnMut(u64) -> ControlFlow<()>) -> Result<ControlFlow<()>> {
    let mut reader = RunReader::open_uncached(path)?;
    while let Some(chunk) = reader.next_chunk()? {
        snapshot::check(&chunk)?;
        if pace(chunk.len() as u64).is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    if !reader.place.is_over || reader.place.crc != end.crc {
        bail!("the checkpoint file is incomplete or does not match the checksum in its name");
    }
    Ok(ControlFlow::Continue(()))
}

/// The retry policy for failed reads at startup: the number of retries and the first delay, which doubles each time.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRetries {
    pub tries: u32,
    pub pause: Duration,
}

impl ReadRetries {
    fn wait(&mut self, volume: &dyn DiskVolume) -> bool {
        if self.tries == 0 {
            return false;
        }
        volume.pause(self.pause);
        *self = ReadRetries { tries: self.tries - 1, pause: 2 * self.pause };
        true
    }
}

/// The result of loading the checkpoint chains on disk.
pub(super) struct Newest {
    pub loaded: Option<(Chain, Machine)>,
    pub unreadable: Vec<Unreadable>,
}

/// Loads the newest readable state from these checkpoint chains, and reports the unreadable run files. Changes nothing
/// on disk.
pub(super) fn newest(mut chains: Vec<Claimed>, mut retries: ReadRetries) -> Result<Newest> {
    let mut unreadable: Vec<Unreadable> = Vec::new();
    loop {
        let Some(chain) = chains.iter_mut().filter(|chain| !chain.runs.is_empty()).max_by_key(|chain| chain.end())
        else {
            return Ok(Newest { loaded: None, unreadable });
        };
        let error = match chain.load() {
            Ok(loaded) => return Ok(Newest { loaded: Some(loaded), unreadable }),
            Err(error) => error,
        };
        if let Some(other) = chain.runs.iter().find_map(|(_, path)| of_other_format(path)) {
            return Err(other.into());
        }
        if chain.drop_unused_runs() {
            continue;
        }
        if is_undecodable(&error) {
            let what = format!("the checkpoint in {} ({})", chain.dir.display(), error.root_cause());
            bail!(why_undecodable(&what));
        }
        let lacks_runs = matches!(error.downcast_ref(), Some(RestoreError::IncompleteBase { .. }));
        if lacks_runs && unreadable.iter().any(|run| run.path.parent() == chain.dir) {
            // The base is intact, and the run that it needs has been reported.
            chain.runs.clear();
            continue;
        }
        let (at, error) = if lacks_runs { (0, error) } else { chain.find_bad(error) };
        let path = chain.runs[at].1.clone();
        let may_pass = is_of_disk(&error);
        if may_pass && retries.wait(path.volume()) {
            tracing::warn!("{} cannot be read, trying again: {error:#}", path.display());
            continue;
        }
        tracing::error!("{} cannot be read and was left unchanged: {error:#}", path.display());
        // Exclude the unreadable run file from the chain. Also exclude all later run files, because they depend on it.
        chain.runs.truncate(at);
        unreadable.push(Unreadable { path, error, may_pass });
    }
}

/// The member's current state, which stays in memory while a newer state is loaded.
#[derive(Clone, Copy)]
pub(super) struct ResidentState<'a> {
    pub view: &'a View,
    /// A callback that is given the size of the member's current state, and returns whether memory is running out
    /// because of that state.
    pub is_memory_short: &'a (dyn Fn(u64) -> bool + Sync),
}

/// The received snapshot and the current state differ so much that they do not fit in memory together.
#[derive(Debug, thiserror::Error)]
#[error("the received snapshot does not fit in memory together with the current state")]
pub struct NoMemoryToLoad;

/// Loads the state from exactly the listed run files in `dir`.
pub(super) fn exactly(
    dir: &DiskPath,
    runs: &[RunFile],
    resident: Option<ResidentState<'_>>,
) -> Result<RestoredMachine> {
    let named = |run: &RunFile| (run.end, dir.join(run.name()));
    let (whole, changes) = runs.split_first().context("a snapshot without runs")?;
    let changes: Vec<_> = changes.iter().map(named).collect();
    Ok(load(&named(whole), &changes, resident)?.0)
}

type Named = (RunEnd, DiskPath);

/// Loads a checkpoint chain in parallel. One thread reads chunks, several threads decode them, and the calling thread
/// builds the state machine.
fn load(
    whole: &Named,
    changes: &[Named],
    resident: Option<ResidentState<'_>>,
) -> Result<(RestoredMachine, Vec<RunFile>)> {
    let bytes: u64 = changes.iter().chain([whole]).filter_map(|(_, path)| Some(path.stat().ok()?.len_bytes)).sum();
    if bytes <= SEQUENTIAL_BYTES_MAX {
        let mut chunks = Vec::new();
        let runs = read(whole, changes, |chunk| {
            chunks.push(chunk);
            true
        });
        return conclude(build(chunks.into_iter().map(|chunk| decode_one(chunk, resident)), resident), runs);
    }
    let slots = usize::try_from(bytes / BYTES_PER_SLOT).unwrap_or(usize::MAX).clamp(1, READ_AHEAD_MAX);
    let decoders = std::thread::available_parallelism().map_or(1, usize::from).min(DECODERS_MAX).min(slots);
    let (chunks, to_decode) = sync_channel(slots);
    let to_decode = Mutex::new(to_decode);
    let (decoded, done) = sync_channel(slots);
    std::thread::scope(|scope| {
        let reader = scope.spawn(move || read(whole, changes, |chunk| chunks.send(chunk).is_ok()));
        let to_decode = &to_decode;
        for _ in 0..decoders {
            let decoded = decoded.clone();
            scope.spawn(move || decode(to_decode, &decoded, resident));
        }
        drop(decoded);
        let restored = build(done.iter(), resident);
        // Closing the channel stops any threads that are still running.
        drop(done);
        let runs = reader.join().map_err(|_| anyhow::anyhow!("the reading thread panicked"))?;
        conclude(restored, runs)
    })
}

/// Combines the results of building the state and of reading the files.
fn conclude(restored: Result<RestoredMachine>, runs: Result<Vec<RunFile>>) -> Result<(RestoredMachine, Vec<RunFile>)> {
    let (restored, mut runs) = match (restored, runs) {
        (Ok(restored), Ok(runs)) => (restored, runs),
        (Err(error), Ok(_)) | (Ok(_), Err(error)) => return Err(error),
        // Report the reader's I/O error. The restore failed only because that error truncated its input.
        (Err(_), Err(error)) if is_of_disk(&error) => return Err(error),
        (Err(refused), Err(error)) => return Err(refused.context(error)),
    };
    // The files were read from newest to oldest.
    runs.reverse();
    Ok((restored, runs))
}

/// A chunk with its sequence number, counted across all run files.
type Numbered<T> = (u64, T);

/// Passes each chunk to `take`, which returns whether it wants more.
fn read(whole: &Named, changes: &[Named], mut take: impl FnMut(Numbered<Vec<u8>>) -> bool) -> Result<Vec<RunFile>> {
    let mut runs = Vec::new();
    let mut number = 0;
    for (end, path) in changes.iter().rev().chain([whole]) {
        let mut reader = RunReader::open(path)?;
        let mut bytes = 0;
        while let Some(chunk) = reader.next_chunk().with_context(|| format!("in {}", path.display()))? {
            bytes += chunk.len() as u64;
            if !take((number, chunk)) {
                bail!("stopped reading the checkpoint because an earlier chunk was rejected");
            }
            number += 1;
        }
        let RunPosition { sequence, crc, is_over } = reader.place;
        if !is_over || crc != end.crc {
            bail!("{} is incomplete or does not match the checksum in its name", path.display());
        }
        let (kind, _) = parse_name(path).context("a checkpoint file has an invalid name")?;
        runs.push(RunFile { kind, end: *end, chunks: sequence, bytes });
    }
    Ok(runs)
}

fn decode_one(
    (number, chunk): Numbered<Vec<u8>>,
    resident: Option<ResidentState<'_>>,
) -> Numbered<Result<DecodedChunk, RestoreError>> {
    let mut result = snapshot::decode(&chunk, u32::try_from(number).unwrap_or(u32::MAX));
    if let (Ok(records), Some(resident)) = (&mut result, resident) {
        records.share_with(resident.view);
    }
    (number, result)
}

fn decode(
    chunks: &Mutex<Receiver<Numbered<Vec<u8>>>>,
    decoded: &SyncSender<Numbered<Result<DecodedChunk, RestoreError>>>,
    resident: Option<ResidentState<'_>>,
) {
    loop {
        let next = chunks.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(chunk) = next else { return };
        if decoded.send(decode_one(chunk, resident)).is_err() {
            // Drain the channel so that the reader does not block forever.
            while chunks.lock().unwrap_or_else(PoisonError::into_inner).recv().is_ok() {}
            return;
        }
    }
}

fn build(
    decoded: impl Iterator<Item = Numbered<Result<DecodedChunk, RestoreError>>>,
    resident: Option<ResidentState<'_>>,
) -> Result<RestoredMachine> {
    let mut restorer = Restorer::default();
    let mut early = BTreeMap::new();
    let mut next = 0;
    for (number, result) in decoded {
        if resident.is_some_and(|resident| (resident.is_memory_short)(resident.view.size_bytes())) {
            return Err(NoMemoryToLoad.into());
        }
        early.insert(number, result?);
        while let Some(chunk) = early.remove(&next) {
            restorer.push(chunk)?;
            next += 1;
        }
    }
    Ok(restorer.finish()?)
}
