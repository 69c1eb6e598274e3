//! Checks that a running member could restart, by reading every file that a start needs from the device.
//!
//! A file counts as damaged only if two readings fail, and a damaged file does not end the check. The check rewrites
//! small files itself. The other files belong to threads of the member, so the caller arranges their repair.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_log::{DiskDirectory, LogError, Scrub, Scrubbed, is_shortage};
use quorate_register::{RegisterError, verify_registers};

use crate::ends::RENEW_EVERY;
use crate::files::MemberFiles;
use crate::layout::{LOG, REGISTERS};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DirectoryDamage {
    /// What is wrong with each damaged file of the log, by file name.
    pub log: BTreeMap<String, String>,
    /// What is wrong with the register file.
    pub registers: Option<String>,
    /// Whether the checkpoint is damaged, which makes the next checkpoint a full one.
    pub is_checkpoint_damaged: bool,
    /// Why a file could not be checked, or a small file could not be rewritten.
    pub failures: Vec<String>,
}

impl DirectoryDamage {
    pub fn is_empty(&self) -> bool {
        *self == DirectoryDamage::default()
    }
}

/// Receives the size of each read, and can end the check.
type Pace<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

impl MemberFiles {
    /// Like [`MemberFiles::check_log`], for the small files and the registers.
    pub fn check_small_files_and_registers(&self, damage: &mut DirectoryDamage, pace: Pace<'_>) -> ControlFlow<()> {
        if self.is_gone() {
            return ControlFlow::Break(());
        }
        for file in self.small.all() {
            match file.repair() {
                Ok(false) => {}
                Ok(true) => tracing::warn!("{} was damaged or missing, and has been written again", file.display()),
                Err(error) => {
                    damage.failures.push(format!("cannot rewrite the damaged file {}: {error}", file.display()))
                }
            }
        }
        self.ends.log.distrust_record();
        self.ends.registers.distrust_record();
        self.check_registers(damage, pace)
    }

    /// Like [`MemberFiles::check_log`], for the checkpoint.
    pub fn check_checkpoint(&self, damage: &mut DirectoryDamage, pace: Pace<'_>) -> ControlFlow<()> {
        let flow = self.snapshots.scrub(pace).unwrap_or_else(|error| {
            damage.failures.push(format!("{error:#}"));
            ControlFlow::Continue(())
        });
        damage.is_checkpoint_damaged = self.snapshots.is_damaged();
        flow
    }

    /// Adds what is wrong with the log to `damage`, which is complete unless `pace` has ended the check.
    pub fn check_log(&self, damage: &mut DirectoryDamage, pace: Pace<'_>) -> ControlFlow<()> {
        let mut scrub = Scrub::new(self.owner, self.ends.log.current().unwrap_or_default().position);
        let error = match DiskDirectory::read_only(&self.dir.join(LOG)) {
            Err(error) => anyhow::Error::from(error),
            Ok(mut disk) => loop {
                match scrub.step(&mut disk) {
                    Ok(Scrubbed::Bytes(bytes)) => pace(bytes)?,
                    // The log does not flush its removals, so a power cut could bring back a segment that was not read.
                    Ok(Scrubbed::Pass { .. }) => match self.dir.join(LOG).sync() {
                        Ok(()) => return ControlFlow::Continue(()),
                        Err(error) => break error.into(),
                    },
                    Err(LogError::Corrupt { file, offset_bytes, what }) => {
                        damage.log.insert(file, format!("at byte {offset_bytes}: {what}"));
                    }
                    Err(error) => break error.into(),
                }
            },
        };
        damage.failures.push(format!("cannot check the log: {}", error.root_cause()));
        ControlFlow::Continue(())
    }

    fn check_registers(&self, damage: &mut DirectoryDamage, pace: Pace<'_>) -> ControlFlow<()> {
        let mut verify = || {
            let Some(end) = self.ends.registers.current() else { return Ok(ControlFlow::Continue(())) };
            let disk = DiskDirectory::read_only(&self.dir.join(REGISTERS))?;
            verify_registers(disk, self.register_owner(0), end, &mut *pace)
        };
        let verified = verify().or_else(|_| {
            // The member may have just compacted the file, and not yet published its new end.
            self.dir.volume().pause(RENEW_EVERY);
            verify()
        });
        match verified {
            Ok(flow) => return flow,
            Err(RegisterError::Io(error)) if is_shortage(&error) => {
                damage.failures.push(format!("cannot check the register file: {error}"));
            }
            Err(RegisterError::Damaged { at }) => {
                damage.registers = Some(format!("the register file is damaged at byte {at}"))
            }
            Err(error) => damage.registers = Some(error.to_string()),
        }
        ControlFlow::Continue(())
    }
}
