//! etcd and the Quorate clusters, with the conditions that their servers enforce.

use std::collections::BTreeSet;

use quorate_cutover::{
    ClusterKind, EtcdSite, FollowReason, MarkKind, MoveAction, MoveAttempt, SiteRole, SiteState, SourceId,
};

pub const ETCD: SourceId = SourceId { is_etcd: true, cluster_id: 0xE, incarnation: 0, dataset_id: 0 };

/// A refused or failed call.
#[derive(Debug)]
pub struct CallFailed;

pub type CallResult = Result<(), CallFailed>;

fn require(condition: bool) -> CallResult {
    condition.then_some(()).ok_or(CallFailed)
}

#[derive(Default, Debug)]
pub struct ModelSite {
    pub state: SiteState,
    /// One number for each write, in ascending order.
    pub data: Vec<u32>,
    /// The number of changes of root's password.
    pub password: u32,
    was_promoted: bool,
    declined: BTreeSet<String>,
    used: BTreeSet<String>,
}

#[derive(Default, Debug)]
pub struct ModelServers {
    pub etcd: EtcdSite,
    pub etcd_data: Vec<u32>,
    pub etcd_password: u32,
    pub sites: [ModelSite; 3],
    /// The side at which the clients' address points.
    pub routes_to_quorate: bool,
    pub milestones: BTreeSet<&'static str>,
    numbers: u64,
}

impl ModelSite {
    pub fn observe(&self) -> SiteState {
        let is_empty = self.state.role == SiteRole::Primary && self.data.is_empty() && !self.was_promoted;
        // The revision jumps at a failover.
        let revision = (self.data.len() as u64 + 1_000 * self.state.id.incarnation).cast_signed();
        SiteState { is_empty, revision, ..self.state.clone() }
    }

    fn follows(&self, source: SourceId) -> bool {
        self.state.role == SiteRole::Replica && self.state.source == Some(source)
    }

    /// `is_rejoin` is set if the source has proved that it continues this cluster's data.
    pub fn follow(&mut self, source: SourceId, is_rejoin: bool, discard_revision: Option<i64>) -> CallResult {
        let own = self.observe();
        if self.follows(source) {
            return Ok(());
        }
        let is_unseeded = own.role == SiteRole::Replica && !own.is_seeded;
        require(is_unseeded || is_rejoin || discard_revision.map_or(own.is_empty, |at| at == own.revision))?;
        self.state = SiteState {
            id: own.id,
            role: SiteRole::Replica,
            replica_id: own.id.cluster_id + 100,
            source: Some(source),
            is_seeded: is_rejoin,
            has_earlier_data: !is_rejoin && (own.has_earlier_data || discard_revision.is_some()),
            ..SiteState::default()
        };
        Ok(())
    }

    fn seed(&mut self, source: SourceId, data: Vec<u32>) {
        self.data = data;
        self.state.id = SourceId { is_etcd: false, cluster_id: self.state.id.cluster_id, ..source };
        (self.state.is_seeded, self.state.has_earlier_data, self.state.halt) = (true, false, None);
    }

    fn extend(&mut self, data: &[u32]) -> CallResult {
        if !data.starts_with(&self.data) {
            self.state.halt = Some(FollowReason::Diverged);
        }
        require(self.state.halt.is_none())?;
        self.data = data.to_vec();
        Ok(())
    }

    fn promote(&mut self, number: u64, promoted_with: String) {
        let SiteState { mut id, replica_id, source, .. } = self.state;
        if id.dataset_id == 0 {
            id.dataset_id = number;
        }
        let predecessor = source.unwrap_or_default().cluster_id;
        self.state =
            SiteState { id, replica_id, primary_since: number, promoted_with, predecessor, ..SiteState::default() };
        self.was_promoted = true;
    }
}

impl ModelServers {
    pub fn new() -> ModelServers {
        let mut servers = ModelServers { etcd_data: vec![1], numbers: 1, ..ModelServers::default() };
        for (site, cluster_id) in servers.sites.iter_mut().zip(0xA..) {
            site.state.id.cluster_id = cluster_id;
        }
        servers
    }

    pub fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub fn demote(&mut self, at: usize, successor: u64, primary_since: u64) -> CallResult {
        let (token, state) = (self.number().to_string(), &mut self.sites[at].state);
        if state.role == SiteRole::Demoted {
            return require(state.successor == successor);
        }
        require(state.role == SiteRole::Primary && state.primary_since == primary_since)?;
        (state.role, state.token, state.successor) = (SiteRole::Demoted, token, successor);
        Ok(())
    }

    pub fn resume(&mut self, at: usize, token: &str) -> CallResult {
        let (number, state) = (self.number(), &mut self.sites[at].state);
        if state.role != SiteRole::Primary {
            require(state.role == SiteRole::Demoted && state.token == token)?;
            (state.role, state.token, state.successor, state.primary_since) =
                (SiteRole::Primary, String::new(), 0, number);
        }
        Ok(())
    }

    pub fn decline(&mut self, at: usize, token: &str) -> CallResult {
        let site = &mut self.sites[at];
        require(site.declined.contains(token) || (site.state.role != SiteRole::Primary && !site.used.contains(token)))?;
        site.declined.insert(token.to_owned());
        Ok(())
    }

    /// Promotes a replica that has received its source's demotion.
    pub fn take_over(&mut self, at: usize, token: &str) -> CallResult {
        let (number, site) = (self.number(), &mut self.sites[at]);
        let state = &site.state;
        require(state.role == SiteRole::Replica && state.token == token && state.successor == state.replica_id)?;
        require(!site.declined.contains(token) && state.halt.is_none())?;
        site.used.insert(token.to_owned());
        site.promote(number, token.to_owned());
        self.milestones.insert("switchover");
        Ok(())
    }

    pub fn fail_over(&mut self, at: usize) {
        let (number, site) = (self.number(), &mut self.sites[at]);
        site.promote(number, String::new());
        site.state.id.incarnation += 1;
        site.data.push(u32::try_from(number).expect("a run is short"));
        self.milestones.insert("failover");
    }

    /// Copies the data of the cluster `from`, which the caller saw as `source`.
    pub fn copy(&mut self, at: usize, from: usize, source: SourceId, is_seed: bool) -> CallResult {
        let (origin, data, password) =
            (self.sites[from].observe(), self.sites[from].data.clone(), self.sites[from].password);
        let site = &mut self.sites[at];
        require(site.follows(source) && origin.id == source && origin.role != SiteRole::Replica)?;
        if is_seed {
            self.milestones.extend((!data.starts_with(&site.data)).then_some("discard"));
            site.seed(source, data);
        } else {
            require(site.state.is_seeded)?;
            site.extend(&data)?;
        }
        (site.password, site.state.token, site.state.successor) = (password, origin.token, origin.successor);
        Ok(())
    }

    fn copy_etcd(&mut self, at: usize, reseed: bool) -> CallResult {
        let site = &mut self.sites[at];
        require(site.follows(ETCD))?;
        if !site.state.is_seeded || (reseed && site.state.halt.is_some()) {
            site.seed(ETCD, self.etcd_data.clone());
        }
        site.password = self.etcd_password;
        site.extend(&self.etcd_data)
    }

    fn compare(&self, at: usize) -> CallResult {
        require(self.sites[at].data.starts_with(&self.etcd_data) && self.sites[at].state.id.incarnation == 0)
    }

    /// Replays the cluster's writes if the process `is_writer`, and reports what a process learns from that.
    fn replay(&mut self, at: usize, attempt: &mut MoveAttempt, is_writer: bool) -> CallResult {
        self.compare(at)?;
        let site = &self.sites[at];
        if is_writer && !self.etcd.has(MarkKind::Fence) && !self.etcd.is_full {
            self.milestones.extend((self.etcd_data != site.data).then_some("replay"));
            self.etcd_data.clone_from(&site.data);
        }
        attempt.needs_fence = site.password != self.etcd_password;
        attempt.is_caught_up = self.etcd_data == site.data && !attempt.needs_fence;
        Ok(())
    }

    /// Executes an action of a migration with the cluster `at`. `seen` is the process's last observation of that
    /// cluster.
    pub fn execute(
        &mut self,
        at: usize,
        action: MoveAction,
        attempt: &mut MoveAttempt,
        seen: &SiteState,
        is_writer: bool,
    ) -> CallResult {
        let number = self.number();
        let site = &mut self.sites[at];
        match action {
            MoveAction::Attach { discard_revision } => site.follow(ETCD, false, discard_revision)?,
            MoveAction::Copy { reseed } => self.copy_etcd(at, reseed)?,
            MoveAction::Drain => self.copy_etcd(at, false)?,
            MoveAction::BeginCutover | MoveAction::CancelCutovers => {
                require(site.follows(ETCD))?;
                site.state.cutover = number;
                if action == MoveAction::BeginCutover {
                    attempt.cutover = number;
                }
            }
            MoveAction::Pause(mark) | MoveAction::Add(mark) if self.etcd.marks.contains(&mark) => {}
            MoveAction::Pause(mark) | MoveAction::Add(mark) => self.etcd.marks.push(mark),
            MoveAction::Remove(mark) => self.etcd.marks.retain(|other| *other != mark),
            MoveAction::Promote => {
                require(site.follows(ETCD) && site.state.cutover == attempt.cutover && site.state.halt.is_none())?;
                site.promote(number, String::new());
                self.milestones.insert("promotion");
            }
            MoveAction::Compare => self.compare(at)?,
            MoveAction::PrepareEtcd => attempt.needs_fence = site.password != self.etcd_password,
            MoveAction::CopyLogins => {
                self.etcd_password = site.password;
                self.milestones.insert("new password");
            }
            MoveAction::TakeReplayLease | MoveAction::ReleaseReplayLease => {
                require(!self.etcd.has(MarkKind::Fence))?;
                self.etcd.has_replayer = action == MoveAction::TakeReplayLease;
            }
            MoveAction::DisarmNoSpace => self.etcd.is_full = false,
            MoveAction::Replay => self.replay(at, attempt, is_writer)?,
            MoveAction::Demote { primary_since } => self.demote(at, 0, primary_since)?,
            MoveAction::DrainBack => {
                self.replay(at, attempt, is_writer)?;
                require(attempt.is_caught_up)?;
            }
            MoveAction::HandBack => {
                // The request names the revision up to which the process has drained the cluster.
                let state = site.observe();
                let is_rejoin =
                    state.role == SiteRole::Demoted && state.successor == 0 && state.revision == seen.revision;
                site.follow(ETCD, is_rejoin, None)?;
                self.milestones.insert("move back");
            }
            MoveAction::Resume => self.resume(at, &seen.token)?,
            MoveAction::Abandon => {
                require(site.state.role != SiteRole::Demoted && !site.state.is_seeded && !site.state.has_earlier_data)?;
                (site.state.role, site.state.source) = (SiteRole::Primary, None);
            }
            MoveAction::Switch(side) => self.routes_to_quorate = side == ClusterKind::Quorate,
        }
        Ok(())
    }
}
