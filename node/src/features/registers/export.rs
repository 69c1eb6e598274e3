//! Reads all registers for a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_register::{Done, EpochRequest, RegisterRequest, Reply, Tag, Task, Unreached};

use super::{RegisterCallError, Registers};

const READS_AT_ONCE: usize = 8;

impl Registers {
    /// Reads all registers by quorum. The result includes every write that was acknowledged before the call.
    pub(crate) async fn export(&self) -> Result<BTreeMap<Bytes, Bytes>> {
        self.worker().learn(&Arc::new(super::epochs::epoch_of(&self.0.handle.overview())));
        let mut registers = BTreeMap::new();
        let mut page = (self.worker().epoch().number > 0).then(Bytes::new);
        while let Some(after) = &page {
            let (surveyed, _) = match self.call(Task::Survey { after: after.clone(), lost: Arc::default() }).await {
                // The failed call has learned the new epoch, so retry in that epoch.
                Err(RegisterCallError::Unreached(Unreached::Moved(_))) => continue,
                other => other?,
            };
            let Done::Surveyed { keys, next } = surveyed else { bail!("the registers could not be listed") };
            let mut reads = stream::iter(keys)
                .map(|key| async move { self.call(Task::Read { key: key.clone() }).await.map(|(done, _)| (key, done)) })
                .buffer_unordered(READS_AT_ONCE);
            while let Some((key, done)) = reads.try_next().await? {
                if let Done::Read { stamped, .. } = done
                    && stamped.tag != Tag::default()
                {
                    registers.insert(key, stamped.value);
                }
            }
            page = next;
        }
        Ok(registers)
    }

    /// Reads this member's local copy of the registers. Used if there is no quorum.
    pub(crate) async fn export_local(&self) -> Result<BTreeMap<Bytes, Bytes>> {
        let mut registers = BTreeMap::<Bytes, Bytes>::new();
        loop {
            let after = registers.last_key_value().map(|(key, _)| key.clone()).unwrap_or_default();
            let Some(Reply::Keys { keys, is_last }) = self.ask_local(RegisterRequest::Keys { after }).await else {
                bail!("{}", self.worker().stop_reason().as_deref().unwrap_or("the registers could not be listed"));
            };
            for key in keys {
                match self.ask_local(RegisterRequest::Value { key: key.clone() }).await {
                    Some(Reply::Holds(stamped)) => registers.insert(key, stamped.value),
                    _ => bail!("the register {key:?} could not be read"),
                };
            }
            if is_last {
                return Ok(registers);
            }
        }
    }

    async fn ask_local(&self, question: RegisterRequest) -> Option<Reply> {
        loop {
            match self.worker().ask(EpochRequest { epoch: self.worker().epoch(), question: question.clone() }).await? {
                Reply::Refused { epoch } => self.worker().learn(&epoch),
                reply => return Some(reply),
            }
        }
    }
}
