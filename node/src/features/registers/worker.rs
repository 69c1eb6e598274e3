//! The worker thread for this member's register copy. Queued requests share one flush.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Result;
use arc_swap::{ArcSwap, ArcSwapOption};
use quorate_datadir::files::MemberFiles;
use quorate_log::DiskDirectory;
use quorate_member::sizing::Sizing;
use quorate_register::{DurableCopy, Epoch, EpochRequest, RegisterError, Reply};
use quorate_state::KeyRange;
use tokio::sync::oneshot;

use super::RegisterCallError;
use super::sizes::RangeSizes;

/// Limits on the number and total size of the requests that share a flush.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 8 << 20;
/// Client writes are refused once the registers use this fraction of the quota. The remaining space is reserved for
/// replicating writes that other members have accepted.
const CLIENTS_PART: (u64, u64) = (3, 4);
/// The pause before the file is used again after a disk error. It doubles with each further error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);

type Measurement = (Vec<KeyRange>, oneshot::Sender<u64>);

/// A request in the worker's queue, and the channel for its result.
enum WorkerRequest {
    Question(EpochRequest, oneshot::Sender<Reply>),
    Measurement(Measurement),
    Rewrite(oneshot::Sender<bool>),
}

/// The requests that share a flush.
#[derive(Default)]
struct Batch {
    asked: Vec<EpochRequest>,
    senders: Vec<oneshot::Sender<Reply>>,
    measurements: Vec<Measurement>,
    rewrites: Vec<oneshot::Sender<bool>>,
}

#[derive(Clone, Debug)]
pub(crate) struct RegisterWorker {
    questions: Sender<WorkerRequest>,
    status: Arc<WorkerStatus>,
}

/// The state that the worker publishes to other threads.
#[derive(Debug)]
struct WorkerStatus {
    epoch: ArcSwap<Epoch>,
    count: AtomicUsize,
    bytes: AtomicU64,
    sizing: Arc<ArcSwap<Sizing>>,
    /// The error that made this member stop serving registers.
    stop_reason: ArcSwapOption<String>,
    files: Arc<MemberFiles>,
}

impl RegisterWorker {
    /// Starts the worker thread, which loads the registers and then serves requests.
    pub(crate) fn start(files: Arc<MemberFiles>, sizing: Arc<ArcSwap<Sizing>>) -> Result<RegisterWorker> {
        let (salt, bytes_max) = (crate::random()?, sizing.load().registers_bytes);
        let (questions, waiting) = channel();
        let status = Arc::new(WorkerStatus {
            epoch: ArcSwap::default(),
            count: AtomicUsize::new(0),
            bytes: AtomicU64::new(0),
            sizing,
            stop_reason: ArcSwapOption::empty(),
            files,
        });
        let worker = RegisterWorker { questions, status: status.clone() };
        crate::system::threads::spawn("registers", move || {
            if let Some(durable_copy) = status.load(salt, bytes_max, &waiting) {
                status.serve(durable_copy, &waiting);
            }
        })?;
        Ok(worker)
    }

    /// Sends a request to this member's register copy. Returns `None` if the copy has stopped serving.
    pub(crate) async fn ask(&self, asked: EpochRequest) -> Option<Reply> {
        let (sender, reply) = oneshot::channel();
        self.questions.send(WorkerRequest::Question(asked, sender)).ok()?;
        reply.await.ok()
    }

    /// Returns the total size of this member's registers in `ranges`, which must not overlap. Returns `None` if the
    /// copy has stopped serving.
    pub(crate) async fn measure(&self, ranges: Vec<KeyRange>) -> Option<u64> {
        let (sender, bytes) = oneshot::channel();
        self.questions.send(WorkerRequest::Measurement((ranges, sender))).ok()?;
        bytes.await.ok()
    }

    /// Writes the register file again from memory, and returns whether that has succeeded. Blocks the calling thread.
    pub(crate) fn rewrite_file(&self) -> bool {
        let (sender, is_written) = oneshot::channel();
        self.questions.send(WorkerRequest::Rewrite(sender)).is_ok() && is_written.blocking_recv().unwrap_or(false)
    }

    /// The latest epoch that this member knows.
    pub(crate) fn epoch(&self) -> Arc<Epoch> {
        self.status.epoch.load_full()
    }

    pub(crate) fn learn(&self, epoch: &Arc<Epoch>) {
        self.status.learn(epoch);
    }

    pub(crate) fn count(&self) -> usize {
        self.status.count.load(Ordering::Relaxed)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.status.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.status.sizing.load().registers_bytes
    }

    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.status.stop_reason.load().as_deref().cloned()
    }

    /// The size above which client writes are refused.
    pub(crate) fn client_bytes_max(&self) -> u64 {
        let (part, of) = CLIENTS_PART;
        self.bytes_max() / of * part
    }

    /// Checks that a client write of `more_bytes` fits in the quota.
    pub(super) fn check_capacity(&self, more_bytes: u64) -> Result<(), RegisterCallError> {
        let (used_bytes, bytes_max) = (self.size_bytes(), self.client_bytes_max());
        if used_bytes + more_bytes <= bytes_max {
            Ok(())
        } else {
            Err(RegisterCallError::Full { used_bytes, bytes_max })
        }
    }
}

impl WorkerStatus {
    fn learn(&self, epoch: &Arc<Epoch>) {
        self.epoch.rcu(|known| if epoch.number > known.number { epoch.clone() } else { known.clone() });
    }

    /// Records why the worker stops. Later requests get no reply, as if the member were down.
    fn stop_serving(&self, why: &str) {
        tracing::error!("this member has stopped serving registers: {why}");
        self.stop_reason.store(Some(Arc::new(why.to_owned())));
    }

    /// Loads the registers, and tries again for as long as a failed call prevents that.
    fn load(&self, salt: u64, bytes_max: u64, waiting: &Receiver<WorkerRequest>) -> Option<DurableCopy<DiskDirectory>> {
        let mut pause = RETRY_PAUSE;
        loop {
            match self.files.open_registers(salt, bytes_max).inspect_err(|error| self.stop_serving(&error.to_string()))
            {
                Err(RegisterError::Io(_)) if refuse_for(&mut pause, waiting) => {}
                opened => return opened.ok().inspect(|_| self.stop_reason.store(None)),
            }
        }
    }

    fn serve(&self, mut durable_copy: DurableCopy<DiskDirectory>, waiting: &Receiver<WorkerRequest>) {
        self.publish_status(&durable_copy);
        self.publish_end(&durable_copy);
        let (mut sizes, mut pause) = (RangeSizes::default(), RETRY_PAUSE);
        while let Ok(first) = waiting.recv() {
            let Batch { asked, senders, measurements, rewrites } = batch(first, waiting);
            for sender in rewrites {
                let _ = sender.send(self.rewrite(&mut durable_copy));
            }
            let before = sizes.sizes_before(durable_copy.state(), &asked);
            durable_copy.set_bytes_max(self.sizing.load().registers_bytes);
            match durable_copy.answer(&asked) {
                Ok(_) if !self.publish_end(&durable_copy) => return,
                Ok(replies) => {
                    // Ignore send errors, because a caller may have stopped waiting.
                    senders.into_iter().zip(replies).for_each(|(sender, reply)| drop(sender.send(reply)));
                    self.publish_status(&durable_copy);
                    sizes.update(durable_copy.state(), before);
                    for (ranges, sender) in measurements {
                        let _ = sender.send(sizes.measure(durable_copy.state(), ranges));
                    }
                }
                Err(error) => {
                    self.stop_serving(&error.to_string());
                    drop((senders, measurements));
                    sizes = RangeSizes::default();
                    while refuse_for(&mut pause, waiting) && !self.rewrite(&mut durable_copy) {}
                }
            }
        }
    }

    fn rewrite(&self, durable_copy: &mut DurableCopy<DiskDirectory>) -> bool {
        if let Err(error) = self.files.rewrite_registers(durable_copy) {
            tracing::error!("cannot write the register file again: {error}");
            return false;
        }
        tracing::warn!("the register file has been written again");
        self.publish_end(durable_copy);
        self.stop_reason.store(None);
        true
    }

    /// Returns whether the state of the copy may be acknowledged.
    fn publish_end(&self, durable_copy: &DurableCopy<DiskDirectory>) -> bool {
        durable_copy.durable_end().is_some_and(|end| self.files.ends.registers.publish(end))
    }

    fn publish_status(&self, durable_copy: &DurableCopy<DiskDirectory>) {
        let copy = durable_copy.state();
        self.learn(copy.epoch());
        self.count.store(copy.len(), Ordering::Relaxed);
        self.bytes.store(copy.size_bytes(), Ordering::Relaxed);
    }
}

/// Drops all requests for the length of `pause`, and then doubles it. Returns false if the process is exiting.
fn refuse_for(pause: &mut Duration, waiting: &Receiver<WorkerRequest>) -> bool {
    let until = Instant::now() + *pause;
    *pause = (2 * *pause).min(RETRY_PAUSE_MAX);
    while let Some(left) = until.checked_duration_since(Instant::now()) {
        if matches!(waiting.recv_timeout(left), Err(RecvTimeoutError::Disconnected)) {
            return false;
        }
    }
    true
}

/// Collects queued requests up to the batch limits.
fn batch(first: WorkerRequest, waiting: &Receiver<WorkerRequest>) -> Batch {
    let (mut batch, mut bytes) = (Batch::default(), 0);
    for request in std::iter::once(first).chain(waiting.try_iter()).take(BATCH_MAX) {
        match request {
            WorkerRequest::Question(asked, sender) => {
                bytes += asked.size_bytes();
                batch.asked.push(asked);
                batch.senders.push(sender);
            }
            WorkerRequest::Measurement(measurement) => batch.measurements.push(measurement),
            WorkerRequest::Rewrite(sender) => batch.rewrites.push(sender),
        }
        if bytes >= BATCH_BYTES_MAX {
            break;
        }
    }
    batch
}

#[cfg(test)]
mod tests {
    use quorate_register::{RegisterRequest, Stamped, Tag};

    use super::*;

    #[tokio::test]
    async fn a_new_register_key_needs_space_even_if_its_value_is_empty() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = crate::engine::empty_files(dir.path());
        files.ensure_registers(1).expect("the register file is created");
        let sizing =
            Sizing { registers_bytes: 4_000, ..Sizing::of(quorate_member::sizing::MemberLimits::default(), 0) };
        let worker = RegisterWorker::start(files, Arc::new(ArcSwap::from_pointee(sizing))).expect("the worker starts");
        assert!(worker.check_capacity(3_000).is_ok());
        let stamped = Stamped { tag: Tag { counter: 1, nonce: 1 }, value: vec![0_u8; 2_900].into() };
        let question = RegisterRequest::Store { key: "k".into(), stamped };
        let epoch = Arc::new(Epoch { number: 1, ..Epoch::default() });
        let stored = worker.ask(EpochRequest { epoch: epoch.clone(), question }).await;
        assert_eq!(stored, Some(Reply::Done));
        // The worker publishes the size of the registers only after it has replied, so wait for the reply to a second
        // request.
        worker.ask(EpochRequest { epoch, question: RegisterRequest::Epoch }).await;
        let new_bytes = quorate_register::register_bytes(b"new", b"");
        assert!(matches!(worker.check_capacity(new_bytes), Err(RegisterCallError::Full { bytes_max: 3_000, .. })));
    }
}
