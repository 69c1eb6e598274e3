//! One cluster of the switchover scenario: its committed log, and the production state machine and lessor.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_member::{Lessor, decode_proposal, encode_proposal};
use quorate_raft::types::{MemberId, Time, Token};
use quorate_state::replica::{ClusterSite, DataCheck, ReplicaSourceKind, SourceIdentity, SourcePosition};
use quorate_state::{Applied, ClusterVersion, Command, Machine};

use crate::oracle::{SimViolation, hold};

#[derive(Debug)]
pub(super) struct LoggedEntry {
    pub position: SourcePosition,
    pub payload: Bytes,
    /// A checksum of the data after this entry is applied.
    pub check: DataCheck,
}

#[derive(Debug)]
pub(super) struct SiteCluster {
    pub id: u64,
    pub machine: Machine,
    pub term: u64,
    /// Every log entry, keyed by index. Followers can read only the entries after the index `truncated`.
    pub log: BTreeMap<u64, LoggedEntry>,
    pub truncated: u64,
    checkpoint: Vec<Bytes>,
    lessor: Lessor,
}

impl SiteCluster {
    /// Creates a cluster whose log starts with `entries` filler entries, so that log indexes differ between clusters.
    pub fn new(id: u64, term: u64, entries: u64) -> SiteCluster {
        let machine = Machine::new();
        let checkpoint = machine.view().snapshot_chunks(b"").collect();
        let mut cluster = SiteCluster {
            id,
            machine,
            term,
            log: BTreeMap::new(),
            truncated: 0,
            checkpoint,
            lessor: Lessor::default(),
        };
        cluster.commit(Some(&Command::ClusterVersion(ClusterVersion::SUPPORTED)));
        (0..entries).for_each(|_| drop(cluster.commit(None)));
        cluster
    }

    pub fn site(&self) -> &ClusterSite {
        self.machine.catalog().site()
    }

    pub fn identity(&self) -> SourceIdentity {
        let (catalog, kind) = (self.machine.catalog(), ReplicaSourceKind::Quorate);
        let dataset_id = catalog.dataset_id().unwrap_or_default();
        SourceIdentity { kind, cluster_id: self.id, incarnation: catalog.incarnation(), dataset_id }
    }

    pub fn commit(&mut self, command: Option<&Command>) -> Applied {
        let position = SourcePosition { index: self.machine.applied_index() + 1, term: self.term };
        let payload = command.map(|command| encode_proposal(MemberId(1), Token(1), command)).unwrap_or_default();
        let applied = self.machine.apply(position.index, position.term, command);
        let check = DataCheck { revision: applied.revision, data_hash: self.machine.data_hash() };
        self.log.insert(position.index, LoggedEntry { position, payload, check });
        applied
    }

    pub fn save_checkpoint(&mut self) {
        self.checkpoint = self.machine.view().snapshot_chunks(b"").collect();
    }

    /// Simulates a crash. The cluster loses its in-memory state, recovers from the checkpoint and the log, and elects a
    /// new leader.
    pub fn crash(&mut self) -> Result<(), SimViolation> {
        let restored = Machine::restore(self.checkpoint.clone());
        let mut machine = restored.map_err(|why| SimViolation(format!("I3 cannot load a checkpoint: {why}")))?.machine;
        for (&index, entry) in self.log.range(machine.applied_index() + 1..) {
            let command = decode_proposal(entry.payload.clone()).map(|proposal| proposal.command);
            machine.apply(index, entry.position.term, command.as_ref());
        }
        let hashes = |machine: &Machine| (machine.state_hash(), machine.data_hash());
        hold!(
            hashes(&machine) == hashes(&self.machine),
            "I3 the state of cluster {} changed across a restart",
            self.id
        );
        (self.machine, self.lessor, self.term) = (machine, Lessor::default(), self.term + 1);
        self.commit(None);
        Ok(())
    }

    /// Returns the lessor, or `None` if the cluster is not allowed to renew and expire leases.
    pub fn lessor(&mut self, now_us: u64) -> Option<&mut Lessor> {
        let is_active =
            self.site().is_primary() && self.lessor.advance_clock(Time(now_us), self.term, &self.machine.overview());
        is_active.then_some(&mut self.lessor)
    }
}
