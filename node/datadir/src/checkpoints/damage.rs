//! Detects a checkpoint that was deleted or damaged while the member runs.
//!
//! The member could not restart from such a chain, or send it as a snapshot. Its state is still in memory, so the next
//! checkpoint replaces the chain with a full run, even if no entry has been applied since.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use quorate_state::snapshot;

use super::{Chain, RunReader, Snapshots, crash_point, remove, sync_dir};
use crate::durable_file;

impl Chain {
    fn includes(&self, earlier: &Chain) -> bool {
        self.dir == earlier.dir && self.runs.starts_with(&earlier.runs)
    }
}

impl Snapshots {
    pub fn is_damaged(&self) -> bool {
        self.current().as_ref().is_some_and(|chain| chain.is_damaged)
    }

    /// Records that `chain` could not be read. This has no effect if it has been replaced since.
    pub fn note_damage(&self, chain: &Chain, error: &anyhow::Error) {
        if error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>()).any(quorate_log::is_shortage) {
            return;
        }
        let _swap = self.swap();
        if let Some(current) = self.current().as_mut().filter(|current| current.includes(chain) && !current.is_damaged)
        {
            tracing::error!(
                "the checkpoint is damaged, so do not restart this member until it is rewritten: {error:#}"
            );
            current.is_damaged = true;
        }
    }

    /// Checks that no run file is missing or truncated, without reading any.
    pub fn check_files(&self) {
        let Some(chain) = self.newest() else { return };
        for run in &chain.runs {
            let path = chain.dir.join(run.name());
            let problem = match path.metadata() {
                Ok(file) if file.len() < run.bytes => "truncated",
                Err(error) if error.kind() == ErrorKind::NotFound => "missing",
                Ok(_) | Err(_) => continue,
            };
            return self.note_damage(&chain, &anyhow!("{} is {problem}", path.display()));
        }
    }

    /// Verifies every chunk of the current chain, and passes its size to `pace`.
    pub fn scrub(&self, mut pace: impl FnMut(u64) -> ControlFlow<()>) {
        let Some(chain) = self.newest() else { return };
        let mut verify = |path: &Path| -> Result<ControlFlow<()>> {
            let mut reader = RunReader::open(path)?;
            while let Some(chunk) = reader.next_chunk()? {
                snapshot::check(&chunk)?;
                // An open reader would keep a replaced chain from freeing its space.
                let is_replaced = !self.current().as_ref().is_some_and(|current| current.includes(&chain));
                if is_replaced || pace(chunk.len() as u64).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        for run in &chain.runs {
            let path = chain.dir.join(run.name());
            match verify(&path).with_context(|| format!("cannot verify {}", path.display())) {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => return,
                Err(error) => return self.note_damage(&chain, &error),
            }
        }
    }

    /// Creates the directory of all chains again if it was deleted together with the current chain.
    pub(super) fn restore_root(&self) -> Result<()> {
        if self.is_damaged() && !self.root.exists() {
            std::fs::create_dir(&self.root).with_context(|| format!("cannot create {}", self.root.display()))?;
            sync_dir(&self.root.join(".."))?;
        }
        Ok(())
    }

    /// Replaces a damaged chain with `chain`, which has the same index and one durable run in `from`. Nothing is
    /// removed before that run has its final name, because the damage may have been a transient read error.
    pub(super) fn replace_damaged(&self, from: &Path, chain: Chain) -> Result<bool> {
        {
            let _swap = self.swap();
            if self.current().as_ref().is_none_or(|current| current.meta.index != chain.meta.index) {
                return Ok(false);
            }
            crash_point()?;
            if chain.dir.exists() {
                let name = chain.runs[0].name();
                durable_file::rename_durably(&from.join(&name), &chain.dir.join(&name)).inspect(|()| remove(from))
            } else {
                durable_file::rename_durably(from, &chain.dir)
            }
            .context("cannot replace a damaged checkpoint")?;
            crash_point()?;
            *self.current() = Some(chain);
        }
        self.remove_others();
        Ok(true)
    }
}
