//! Answers the members that start from the output of etcdutl after this member has restored its data.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use quorate_datadir::durable_file::{checked_line, write_durably};
use quorate_datadir::layout::RESTORE_AGREEMENT;
use quorate_datadir::small_files::SmallFile;
use quorate_log::DiskPath;
use quorate_member::restore_agreement::{RestoreIdentity, RestoreReply, RestoreRequest, RestoreSubject};
use quorate_state::RestoreStamp;

use crate::api;
use crate::config::urls::share_an_address;
use crate::engine::handle::Handle;
use crate::engine::journal::unix_us;
use crate::transport::{Local, RestoreCall};

const ADD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after the restore a member that has restored the same snapshot is added. A later one may be a rehearsal,
/// whose end would cost the cluster its quorum.
const OFFER_US: u64 = 3_600_000_000;

/// What this member has restored. The file has one line of five hexadecimal numbers and a checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct AgreementRecord {
    pub subject: RestoreSubject,
    pub identity: RestoreIdentity,
}

impl AgreementRecord {
    fn line(self) -> String {
        let (RestoreSubject { snapshot, setup }, RestoreIdentity { cluster_id, stamp }) = (self.subject, self.identity);
        checked_line(&format!("{snapshot:x} {setup:x} {cluster_id:x} {:x} {:x}", stamp.unix_us, stamp.nonce))
    }

    pub(super) fn write(self, dir: &DiskPath) -> Result<()> {
        Ok(write_durably(&dir.join(RESTORE_AGREEMENT), self.line().as_bytes())?)
    }

    /// Returns `None` if the file is missing or damaged. A late member then waits for another answer.
    fn read(file: &SmallFile) -> Option<AgreementRecord> {
        let text = String::from_utf8(file.read().ok()??).ok()?;
        let numbers: Vec<u64> = text.split(' ').take(5).map_while(|word| u64::from_str_radix(word, 16).ok()).collect();
        let [snapshot, setup, cluster_id, unix_us, nonce] = numbers[..] else { return None };
        let identity = RestoreIdentity { cluster_id, stamp: RestoreStamp { unix_us, nonce } };
        Some(AgreementRecord { subject: RestoreSubject { snapshot, setup }, identity })
            .filter(|read| read.line() == text)
    }
}

pub(in crate::startup) fn answer_late_members(handle: &Handle, local: &Arc<Local>) {
    local.handlers.restores.set(
        (AgreementRecord::read(&handle.shared.files.small.restore_agreement), handle.clone(), Arc::downgrade(local)),
        answer,
    );
}

async fn answer(
    (record, handle, local): (Option<AgreementRecord>, Handle, Weak<Local>),
    call: RestoreCall,
) -> RestoreReply {
    let (Some(AgreementRecord { subject, identity }), Some(local)) = (record, local.upgrade()) else {
        return RestoreReply::NotRestored;
    };
    if let Some(reply) = subject.mismatch(call.subject, call.request) {
        return reply;
    }
    let has_run = |id| id == handle.identity().member_id || local.identities.started().contains(&id);
    if !matches!(call.request, RestoreRequest::Join { .. }) {
        return if has_run(call.caller) { RestoreReply::AlreadyRan(identity) } else { RestoreReply::Decided(identity) };
    }
    let committed = handle.status().raft.committed_config.clone();
    match committed.config.members.iter().find(|(_, info)| share_an_address(&info.peer_urls, &call.caller_urls)) {
        Some((id, _)) if has_run(*id) => RestoreReply::AlreadyRan(identity),
        Some(_) => RestoreReply::Added,
        None if unix_us().abs_diff(identity.stamp.unix_us) > OFFER_US => RestoreReply::NotRestored,
        None => {
            let urls = call.caller_urls.join(",");
            // The caller asks again, so an attempt that takes longer than it waits is of no use.
            let adding = tokio::time::timeout(ADD_TIMEOUT, api::add_voter(&handle, committed.at, call.caller_urls));
            let Ok(Ok(())) = adding.await else { return RestoreReply::Busy };
            tracing::info!("added the member at {urls}, which has restored the same snapshot");
            RestoreReply::Added
        }
    }
}
