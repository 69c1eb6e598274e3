//! Blocks writes on etcd during a migration. This write fence is a CORRUPT alarm that is raised for a member ID that belongs to no
//! member.
//!
//! The alarm stops writes, compactions, lease grants and lease expiry, and it survives restarts. It does not stop reads, watches, lease
//! renewals or changes to users. The alarm's member ID encodes the target cluster and the migration attempt. A late or duplicate
//! process can therefore lift only its own fence, and never an alarm that etcd raised itself.

use quorate_follower::{FollowReason, ReplicaCall};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_proto::quorate::v1::ReplicaDeclineRequest;

use crate::store::{ClusterConnection, Clusters, Result, call};

/// The upper 24 bits of the alarm's member ID in every write fence: "QRT" in ASCII. They are followed by 20 bits of the target's
/// cluster ID and 20 bits of the attempt number.
const MARK: u64 = 0x51_52_54;
const FIELD_BITS: u32 = 20;
const FIELD_MASK: u64 = (1 << FIELD_BITS) - 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EtcdFence(u64);

impl EtcdFence {
    pub fn new(target_id: u64, cutover: u64) -> EtcdFence {
        EtcdFence((MARK << (2 * FIELD_BITS)) | ((target_id & FIELD_MASK) << FIELD_BITS) | (cutover & FIELD_MASK))
    }

    fn of_alarm(member_id: u64) -> Option<EtcdFence> {
        (member_id >> (2 * FIELD_BITS) == MARK).then_some(EtcdFence(member_id))
    }

    fn is_for(self, target_id: u64) -> bool {
        self.0 >> FIELD_BITS == EtcdFence::new(target_id, 0).0 >> FIELD_BITS
    }

    pub async fn raise(self, etcd: &ClusterConnection) -> Result<()> {
        // Read first, to confirm that the endpoint still leads to etcd before the alarm is raised.
        etcd.revision().await?;
        alarm(etcd, AlarmAction::Activate, self.0).await.map(drop)
    }

    pub async fn lift(self, etcd: &ClusterConnection) -> Result<()> {
        alarm(etcd, AlarmAction::Deactivate, self.0).await.map(drop)
    }
}

async fn alarm(etcd: &ClusterConnection, action: AlarmAction, member_id: u64) -> Result<Vec<AlarmMember>> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
    let response = etcd.check(call!(etcd, MaintenanceClient::alarm, request))?;
    etcd.check_header(response.header)?;
    Ok(response.alarms)
}

/// The CORRUPT alarms of etcd, by member ID.
#[derive(Debug)]
pub(crate) struct CorruptAlarms(Vec<u64>);

impl CorruptAlarms {
    pub async fn read(etcd: &ClusterConnection) -> Result<CorruptAlarms> {
        let alarms = alarm(etcd, AlarmAction::Get, 0).await?.into_iter();
        Ok(CorruptAlarms(
            alarms.filter(|alarm| alarm.alarm() == AlarmType::Corrupt).map(|alarm| alarm.member_id).collect(),
        ))
    }

    /// Returns the write fences on etcd, regardless of which Quorate cluster they were set for.
    pub fn fences(&self) -> Vec<EtcdFence> {
        self.0.iter().copied().filter_map(EtcdFence::of_alarm).collect()
    }

    pub fn fences_for(&self, target_id: u64) -> Vec<EtcdFence> {
        self.fences().into_iter().filter(|fence| fence.is_for(target_id)).collect()
    }

    /// Fails if etcd has found corruption, or is fenced for another cluster.
    pub fn ensure_only_fences_for(&self, target_id: u64) -> Result<()> {
        let problem = self.0.iter().find_map(|&id| match EtcdFence::of_alarm(id) {
            Some(fence) if fence.is_for(target_id) => None,
            Some(_) => Some(
                "etcd is fenced by a migration to another cluster: finish, abort or reverse that migration".to_owned(),
            ),
            None => Some(format!("etcd has a CORRUPT alarm for member {id:x}: repair etcd and disarm the alarm first")),
        });
        problem.map_or(Ok(()), |problem| Err(FollowReason::Failed.error(problem)))
    }
}

/// Returns the active write fences on etcd that belong to this Quorate cluster.
pub(crate) async fn fences(clusters: &Clusters) -> Result<Vec<EtcdFence>> {
    Ok(CorruptAlarms::read(&clusters.etcd).await?.fences_for(clusters.quorate.cluster_id))
}

pub(crate) async fn lift_all(etcd: &ClusterConnection, fences: &[EtcdFence]) -> Result<()> {
    for fence in fences {
        fence.lift(etcd).await?;
    }
    Ok(())
}

/// Starts a new attempt to cut over from etcd to Quorate, and returns the attempt number that the promotion request must include.
/// Afterwards, no earlier attempt can promote the replica, even if its request is still in flight. Fails if the replica has already
/// been promoted.
pub(crate) async fn new_cutover(quorate: &ClusterConnection) -> Result<u64> {
    Ok(quorate.send(ReplicaCall::Decline(ReplicaDeclineRequest::default())).await?.cutover)
}

/// Cancels the unfinished cutover attempts and lifts their write fences on etcd. Returns whether there were any fences. Fails if the
/// replica has already been promoted.
pub(crate) async fn cancel_cutovers(clusters: &Clusters) -> Result<bool> {
    // List the fences before cancelling, so that the list cannot contain the fence of an attempt that starts after the cancellation.
    let fences = fences(clusters).await?;
    if !fences.is_empty() {
        new_cutover(&clusters.quorate).await?;
        lift_all(&clusters.etcd, &fences).await?;
    }
    Ok(!fences.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: u64 = 0xABCD_1234_5678;

    #[test]
    fn each_migration_attempt_and_each_target_cluster_gets_a_distinct_fence() {
        let (first, second, other) =
            (EtcdFence::new(TARGET, 7), EtcdFence::new(TARGET, u64::MAX), EtcdFence::new(1, 7));
        let alarms = CorruptAlarms(vec![first.0, 0, other.0, 0x8E9E_05C5_2164_694D, second.0]);
        assert_eq!(alarms.fences(), [first, other, second]);
        assert_eq!(alarms.fences_for(TARGET), [first, second]);
    }

    #[test]
    fn a_real_corrupt_alarm_or_a_fence_for_another_target_cluster_stops_the_migration() {
        let problem = |id| CorruptAlarms(vec![EtcdFence::new(TARGET, 7).0, id]).ensure_only_fences_for(TARGET).err();
        assert!(problem(EtcdFence::new(TARGET, 8).0).is_none());
        assert!(problem(EtcdFence::new(1, 7).0).unwrap().message.contains("another cluster"));
        assert!(problem(0x1F).unwrap().message.contains("CORRUPT alarm for member 1f"));
    }
}
