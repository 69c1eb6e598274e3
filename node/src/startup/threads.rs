//! Starts the member's dedicated threads: driver, log, apply, checkpoint and monitors.

use std::sync::{Arc, mpsc};

use anyhow::Result;
use quorate_datadir::checkpoints::Snapshots;
use quorate_member::Member;
use quorate_member::objection::StartingPoint;
use quorate_raft::types::SnapshotMeta;
use quorate_state::StateWriter;

use crate::config::args::Args;
use crate::engine::driver::{Driver, Outlets};
use crate::engine::handle::Shared;
use crate::engine::{apply, checkpoint_thread, log_thread};
use crate::mailbox::inbox::{Inbox, Inputs};
use crate::system::threads::spawn;
use crate::system::{clock, memory};
use crate::transport::Peers;

/// The state that these threads share.
pub(crate) struct Threads<'a> {
    pub args: &'a Args,
    pub inbox: Inbox,
    pub shared: Arc<Shared>,
    pub snapshots: Arc<Snapshots>,
    pub ending: Arc<()>,
    pub starting_point: StartingPoint,
}

impl Threads<'_> {
    #[allow(clippy::too_many_arguments, reason = "each component is passed once, at startup")]
    pub fn start(
        self,
        member: Member,
        inputs: Inputs,
        peers: Peers,
        is_activated: bool,
        log: quorate_log::Log<quorate_log::RealDisk>,
        state: StateWriter,
        at_start: &SnapshotMeta,
    ) -> Result<std::thread::JoinHandle<Result<()>>> {
        let (log_sender, log_batches) = mpsc::channel();
        let (apply_sender, apply_inputs) = mpsc::channel();
        let (checkpoint_sender, checkpoints) = mpsc::channel();
        {
            let shared = self.shared.clone();
            spawn("memory", move || {
                memory::watch(&shared.memory, &shared.state, || shared.is_ending(), || *shared.resting.borrow())
            })?;
        }
        {
            let (inbox, shared) = (self.inbox.clone(), self.shared.clone());
            let (dir, sizes_segments) = (self.args.data_dir.clone(), self.args.log_segment_bytes.is_none());
            spawn("log", move || log_thread::run(log, &log_batches, &inbox, &shared, &dir, sizes_segments))?;
        }
        {
            let (inbox, shared, apply) = (self.inbox.clone(), self.shared.clone(), apply_sender.clone());
            let (snapshots, dir) = (self.snapshots.clone(), self.args.data_dir.clone());
            spawn("checkpoint", move || {
                checkpoint_thread::run(&snapshots, &checkpoints, &inbox, &apply, &shared, &dir)
            })?;
        }
        let (every, dir) = (self.args.snapshot_count, self.args.data_dir.clone());
        let applier =
            apply::Applier::new(at_start, self.inbox.clone(), self.shared.clone(), checkpoint_sender, every, dir);
        spawn("apply", move || applier.run(state, &apply_inputs))?;
        let out = Outlets {
            log: log_sender,
            apply: apply_sender,
            peers,
            shared: self.shared,
            is_activated,
            data_dir: self.args.data_dir.clone(),
            starting_point: self.starting_point,
        };
        let ending = self.ending;
        spawn("driver", move || {
            let result = Driver::new(member, inputs, Box::new(clock::now), out).run();
            drop(ending);
            result
        })
    }
}
