//! Gathers the facts by which this member judges itself.

use quorate_member::slowness::SlowCause;
use quorate_process::locked;
use quorate_state::transaction::TRANSACTIONS_MAX;
use quorate_state::{LEASES_MAX, SESSIONS_MAX};

use crate::api::middleware::quarantine;
use crate::api::quorate::admin::AdminApi;
use crate::api::quorate::findings::{LimitKind, OwnFacts, SpaceFacts};
use crate::api::request::Call;
use crate::features::transactions::unix_ms;
use crate::system::port::PortKind;

impl Call<AdminApi> {
    pub(in crate::api::quorate) fn own_facts(&self) -> OwnFacts {
        let (handle, status) = (self.handle(), self.own_status());
        let seed_grown_ms = locked(&self.history).seed.date(status.replica.as_ref(), unix_ms());
        let (node, overview) = (handle.status(), handle.overview());
        let stored = node.raft.newest_config.config.members.get(&handle.identity().member_id);
        // The certificate must fit the stored URLs only if other members dial them, and if they are the right ones.
        let is_dialed = node.raft.newest_config.config.members.len() > 1;
        let stored = stored.filter(|_| is_dialed && handle.shared.peer_url_mismatch.load().is_none());
        let growth = locked(&self.history).growth;
        OwnFacts {
            space: SpaceFacts {
                data_bytes: status.db_size_bytes,
                data_limit: handle.memory().data_limit(),
                free_bytes: status.disk_free_bytes,
                shortfall_bytes: handle.disk().shortfall_bytes(),
                is_full: handle.fullness().is_here(),
                is_leader_full: node.raft.leader.is_some() && handle.fullness().is_at_leader(),
                has_alarm: overview.alarms().next().is_some(),
                growth,
                is_disk_low: status.disk_low,
                lacks_inodes: handle.memory().lacks_inodes(),
                is_refused_for_disk: handle.disk().is_growth_refused(),
                is_memory_low: handle.memory().is_low(),
                checkpoint_failure: handle.checkpoints().failure(),
                is_checkpoint_damaged: handle.shared.files.snapshots.is_damaged(),
                oversized_quota: handle.memory().why_quota_is_too_large(),
            },
            status,
            certificates: self.tls.certificate_facts(stored.map_or(&[], |info| &info.peer_urls)),
            limits: self.limits_in_use(),
            peer_url_mismatch: handle.shared.peer_url_mismatch.load().as_deref().cloned(),
            is_write_protected: overview.catalog().is_write_protected(),
            is_quarantined: quarantine::applies(&handle.shared),
            is_disk_stalled: node.raft.is_stalled,
            flush_us: node.delays.of(SlowCause::Disk).typical_us,
            lateness_us: node.delays.of(SlowCause::Cpu).typical_us,
            seed_grown_ms,
            now_ms: unix_ms(),
        }
    }

    fn limits_in_use(&self) -> Vec<(LimitKind, u64, u64)> {
        let (overview, memory, clients) = (self.handle().overview(), self.handle().memory(), &self.connections.clients);
        let budgets = memory.budgets(PortKind::Client);
        let mut limits = vec![
            (LimitKind::Data, overview.size_bytes(), memory.data_limit()),
            (LimitKind::Memory, memory.used_bytes(), memory.limit_bytes()),
            (LimitKind::ClientConnections, budgets.identified() as u64, clients.most as u64),
            (LimitKind::Leases, overview.leases().len() as u64, LEASES_MAX as u64),
            (LimitKind::Sessions, overview.catalog().session_count(), SESSIONS_MAX),
            (LimitKind::Transactions, overview.catalog().open_transaction_count(), TRANSACTIONS_MAX),
        ];
        limits.extend(memory.volume_inodes().map(|(used, total)| (LimitKind::Inodes, used, total)));
        let used = budgets.usage().into_iter().filter(|(name, ..)| *name != "buffers");
        limits.extend(used.map(|(name, bytes, _)| (LimitKind::Budget(name), bytes, budgets.budget_bytes() as u64)));
        limits
    }
}
