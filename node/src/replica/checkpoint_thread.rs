//! The thread that makes states durable, so that the log behind them can go.

use std::sync::mpsc::{Receiver, Sender};

use quorate_datadir::checkpoints::{Checkpoint, Snapshots};
use quorate_member::MemberInput;

use crate::mailbox::channels::{ApplyInput, DriverInput};
use crate::mailbox::inbox::Inbox;
use crate::replica::shared::Shared;

/// Writes checkpoints in the background. A checkpoint beyond the local durable index waits: the leader may commit
/// without its own disk, and an engine must not be ahead of its log.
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
            Ok(true) => inbox.tell(MemberInput::Persisted { meta }),
            Ok(false) => {}
            // Nothing was promised about a checkpoint: the log is only kept longer, and the next one is made when due.
            Err(error) if is_shortage(&error) => tracing::error!(
                index = meta.index,
                "no room for a checkpoint, so the log grows until there is: free or grow the volume, or raise the limit: {error:#}"
            ),
            Err(error) => inbox.tell(DriverInput::WriteFailed { error: format!("checkpoint: {error:#}") }),
        }
        let _ = apply.send(ApplyInput::CheckpointDone);
    }
}

fn is_shortage(error: &anyhow::Error) -> bool {
    error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>()).any(quorate_log::is_shortage)
}
