//! Observes both clusters, and executes the actions that change a role or a mark with one call.

use anyhow::bail;
use quorate_cutover::{EtcdMark, EtcdSite, MarkKind, MoveAction, MoveObservation};
use quorate_follower::{ReplicaCall, site_state};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, AuthRoleAddRequest, AuthRoleDeleteRequest};
use quorate_proto::quorate::v1::{ReplicaDeclineRequest, ReplicaFollowRequest, ReplicaResumeRequest};

use crate::store::{ClusterConnection, Clusters, Result, call};

/// The ID of the replay lease: "QUORATE" in ASCII. It has no keys, and ends soon after the process that writes to etcd
/// has stopped.
pub(crate) const REPLAY_LEASE: i64 = 0x51_55_4F_52_41_54_45;
const REPLAY_LEASE_TTL: i64 = 10;

impl ClusterConnection {
    async fn alarm(&self, action: AlarmAction, alarm: AlarmType, member_id: u64) -> Result<Vec<AlarmMember>> {
        let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
        let response = self.check(call!(self, MaintenanceClient::alarm, request))?;
        self.check_header(response.header).map(|_| response.alarms)
    }

    /// Reads the marks on etcd. A claim is added before a fence is lifted, so the fences are read first.
    pub async fn observe(&self) -> Result<EtcdSite> {
        let alarms = self.alarm(AlarmAction::Get, AlarmType::None, 0).await?;
        let (roles, lease) = tokio::try_join!(self.roles(), self.lease(REPLAY_LEASE, false))?;
        let corrupt = || alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt).map(|alarm| alarm.member_id);
        let claims = roles.iter().filter_map(|role| EtcdMark::of_role(role.as_bytes()));
        Ok(EtcdSite {
            marks: corrupt().filter_map(EtcdMark::of_alarm).chain(claims).collect(),
            corrupt_member: corrupt().find(|id| EtcdMark::of_alarm(*id).is_none()),
            is_full: alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Nospace),
            has_replayer: lease.is_some(),
        })
    }

    async fn set_mark(&self, mark: EtcdMark, is_present: bool) -> Result<()> {
        if is_present {
            // Confirm that the endpoint still leads to etcd.
            self.revision().await?;
        }
        let changed = match (mark.kind, is_present) {
            (MarkKind::Fence, true) => {
                return self.alarm(AlarmAction::Activate, AlarmType::Corrupt, mark.member_id()).await.map(drop);
            }
            (MarkKind::Fence, false) => {
                return self.alarm(AlarmAction::Deactivate, AlarmType::Corrupt, mark.member_id()).await.map(drop);
            }
            (MarkKind::Claim, true) => {
                call!(self, AuthClient::role_add, AuthRoleAddRequest { name: mark.role() }).map(drop)
            }
            (MarkKind::Claim, false) => {
                call!(self, AuthClient::role_delete, AuthRoleDeleteRequest { role: mark.role() }).map(drop)
            }
        };
        // etcd refuses to add a role twice, and to delete one twice.
        if changed.is_err() && self.roles().await?.contains(&mark.role()) == is_present {
            return Ok(());
        }
        self.check(changed)
    }

    /// Executes an action that concerns only etcd.
    pub async fn change(&self, action: MoveAction) -> anyhow::Result<()> {
        match action {
            MoveAction::Pause(mark) | MoveAction::Add(mark) => self.set_mark(mark, true).await?,
            MoveAction::Remove(mark) => self.set_mark(mark, false).await?,
            MoveAction::DisarmNoSpace => {
                for raised in self.alarm(AlarmAction::Get, AlarmType::Nospace, 0).await? {
                    self.alarm(AlarmAction::Deactivate, AlarmType::Nospace, raised.member_id).await?;
                }
            }
            MoveAction::TakeReplayLease => self.grant(REPLAY_LEASE, REPLAY_LEASE_TTL).await?,
            MoveAction::ReleaseReplayLease => self.revoke(REPLAY_LEASE).await?,
            _ => bail!("this command cannot execute the action {action:?}"),
        }
        Ok(())
    }
}

impl Clusters {
    pub async fn observe(&self) -> Result<MoveObservation> {
        let etcd = Some(self.etcd.observe().await?);
        let cluster = Some(site_state(&self.quorate.status().await?));
        Ok(MoveObservation { etcd_id: self.etcd.cluster_id, etcd, cluster })
    }

    /// Returns the number of the new cutover. Afterward, no earlier cutover can promote the replica.
    pub async fn begin_cutover(&self) -> Result<u64> {
        Ok(self.quorate.send(ReplicaCall::Decline(ReplicaDeclineRequest::default())).await?.cutover)
    }

    pub fn follow_request(&self) -> ReplicaFollowRequest {
        let (source, source_name) = (Some(self.etcd.as_source()), self.etcd.name.clone());
        ReplicaFollowRequest { source, source_name, ..ReplicaFollowRequest::default() }
    }

    /// Executes an action that depends on nothing but the observation from which it was decided.
    pub async fn change(&self, action: MoveAction, seen: &MoveObservation) -> anyhow::Result<()> {
        let call = match action {
            MoveAction::Attach { discard_revision } => {
                ReplicaCall::Follow(ReplicaFollowRequest { discard_revision, ..self.follow_request() })
            }
            MoveAction::CancelCutovers => return Ok(self.begin_cutover().await.map(drop)?),
            MoveAction::Abandon => ReplicaCall::Resume(ReplicaResumeRequest::default()),
            MoveAction::Resume => {
                let token = seen.cluster.as_ref().map(|cluster| cluster.token.clone()).unwrap_or_default();
                ReplicaCall::Resume(ReplicaResumeRequest { token, ..ReplicaResumeRequest::default() })
            }
            _ => return self.etcd.change(action).await,
        };
        Ok(self.quorate.send(call).await.map(drop)?)
    }
}
