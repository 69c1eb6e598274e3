//! The checkpoint thread. It makes the state durable so that the log can be truncated.

use std::sync::mpsc::{Receiver, Sender};

use quorate_datadir::checkpoints::{Checkpoint, Snapshots};
use quorate_member::MemberInput;

use crate::engine::shared::Shared;
use crate::mailbox::channels::{ApplyInput, DriverInput};
use crate::mailbox::inbox::Inbox;

/// Writes checkpoints in the background. Each checkpoint waits until the local log is durable up to the checkpoint's index, because a
/// leader can commit entries before its own flush, and a checkpoint must not be ahead of the log.
pub(crate) fn run(
    snapshots: &Snapshots,
    inputs: &Receiver<Checkpoint>,
    inbox: &Inbox,
    apply: &Sender<ApplyInput>,
    shared: &Shared,
) {
    while let Ok(checkpoint) = inputs.recv() {
        while shared.status.load().raft.durable < checkpoint.meta.index {
            std::thread::sleep(std::time::Duration::from_millis(20));
            if shared.is_ending() {
                return;
            }
        }
        let meta = checkpoint.meta.clone();
        match snapshots.write(checkpoint) {
            Ok(true) => inbox.post(MemberInput::Persisted { meta }),
            Ok(false) => {}
            // Not fatal: the log is kept longer, and the next checkpoint is attempted when due.
            Err(error) if is_shortage(&error) => tracing::error!(
                index = meta.index,
                "no space for a checkpoint, so the log keeps growing: free disk space, enlarge the volume or raise the exhausted OS limit: {error:#}"
            ),
            Err(error) => inbox.post(DriverInput::WriteFailed { error: format!("checkpoint: {error:#}") }),
        }
        let _ = apply.send(ApplyInput::CheckpointDone);
    }
}

fn is_shortage(error: &anyhow::Error) -> bool {
    error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>()).any(quorate_log::is_shortage)
}
