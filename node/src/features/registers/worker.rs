//! The worker thread for this member's register copy. Queued requests share one flush.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use quorate_datadir::durable_file::write_durably;
use quorate_datadir::layout::{HAS_REGISTERS, REGISTERS};
use quorate_log::RealDisk;
use quorate_member::sizing::Sizing;
use quorate_register::{DurableCopy, Epoch, EpochRequest, RegisterOwner, Reply};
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

/// The paths of the register files in a data directory.
#[derive(Clone, Debug)]
pub(crate) struct RegisterPaths {
    dir: PathBuf,
    /// A marker file outside `dir`, which shows that the register file was once created. If the marker exists and the
    /// register file does not, the member has lost acknowledged state.
    mark: PathBuf,
}

impl RegisterPaths {
    pub(crate) fn of(data_dir: &Path) -> RegisterPaths {
        RegisterPaths { dir: data_dir.join(REGISTERS), mark: data_dir.join(HAS_REGISTERS) }
    }

    fn open(&self, owner: RegisterOwner, bytes_max: u64) -> Result<DurableCopy<RealDisk>> {
        let is_marked =
            self.mark.try_exists().with_context(|| format!("cannot check whether {} exists", self.mark.display()))?;
        let disk = RealDisk::open_dir(&self.dir).with_context(|| format!("cannot use {}", self.dir.display()))?;
        let durable_copy = DurableCopy::open(disk, owner, bytes_max, !is_marked)?;
        if !is_marked {
            write_durably(&self.mark, b"yes\n").with_context(|| format!("cannot write {}", self.mark.display()))?;
        }
        Ok(durable_copy)
    }
}

type Measurement = (Vec<KeyRange>, oneshot::Sender<u64>);

/// A request in the worker's queue, and the channel for its result.
enum WorkerRequest {
    Question(EpochRequest, oneshot::Sender<Reply>),
    Measurement(Measurement),
}

/// The requests that share a flush.
#[derive(Default)]
struct Batch {
    asked: Vec<EpochRequest>,
    senders: Vec<oneshot::Sender<Reply>>,
    measurements: Vec<Measurement>,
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
    stop_reason: OnceLock<String>,
}

impl RegisterWorker {
    /// Starts the worker thread, which loads the registers and then serves requests.
    pub(crate) fn start(
        files: RegisterPaths,
        owner: RegisterOwner,
        sizing: Arc<ArcSwap<Sizing>>,
    ) -> Result<RegisterWorker> {
        let bytes_max = sizing.load().registers_bytes;
        let (questions, waiting) = channel();
        let status = Arc::new(WorkerStatus {
            epoch: ArcSwap::default(),
            count: AtomicUsize::new(0),
            bytes: AtomicU64::new(0),
            sizing,
            stop_reason: OnceLock::new(),
        });
        let worker = RegisterWorker { questions, status: status.clone() };
        crate::system::threads::spawn("registers", move || match files.open(owner, bytes_max) {
            Ok(durable_copy) => status.serve(durable_copy, &waiting),
            Err(error) => status.stop_serving(&format!("{error:#}")),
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

    pub(crate) fn stop_reason(&self) -> Option<&str> {
        self.status.stop_reason.get().map(String::as_str)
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
        let _ = self.stop_reason.set(why.to_owned());
    }

    fn serve(&self, mut durable_copy: DurableCopy<RealDisk>, waiting: &Receiver<WorkerRequest>) {
        self.publish_status(&durable_copy);
        let mut sizes = RangeSizes::default();
        while let Ok(first) = waiting.recv() {
            let Batch { asked, senders, measurements } = batch(first, waiting);
            let before = sizes.sizes_before(durable_copy.state(), &asked);
            durable_copy.set_bytes_max(self.sizing.load().registers_bytes);
            match durable_copy.answer(&asked) {
                Ok(replies) => {
                    // Ignore send errors, because a caller may have stopped waiting.
                    senders.into_iter().zip(replies).for_each(|(sender, reply)| drop(sender.send(reply)));
                    self.publish_status(&durable_copy);
                    sizes.update(durable_copy.state(), before);
                    for (ranges, sender) in measurements {
                        let _ = sender.send(sizes.measure(durable_copy.state(), ranges));
                    }
                }
                Err(error) => return self.stop_serving(&error.to_string()),
            }
        }
    }

    fn publish_status(&self, durable_copy: &DurableCopy<RealDisk>) {
        let copy = durable_copy.state();
        self.learn(copy.epoch());
        self.count.store(copy.len(), Ordering::Relaxed);
        self.bytes.store(copy.size_bytes(), Ordering::Relaxed);
    }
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
        let owner = RegisterOwner { cluster_id: 1, member_id: 1, salt: 1 };
        let sizing =
            Sizing { registers_bytes: 4_000, ..Sizing::of(quorate_member::sizing::MemberLimits::default(), 0) };
        let worker =
            RegisterWorker::start(RegisterPaths::of(dir.path()), owner, Arc::new(ArcSwap::from_pointee(sizing)))
                .expect("the worker starts");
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
