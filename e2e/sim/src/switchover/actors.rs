//! The clients, followers, administrators and faults of the switchover scenario. Each actor reads the current state and
//! sends proposals.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_member::PushPlan;
use quorate_state::replica::{
    ClusterRole, FollowRequest, FollowerReport, ReplicaCommand, ReplicaHalt, SourcePosition, SourceProgress,
};
use quorate_state::{
    AlarmOrigin, AuthCommand, Command, CorruptAlarm, DeleteRange, Guard, KeyRange, Machine, PendingWrite, Put,
    RequestId, SettingChange, WriteDecision,
};

use super::{Reaction, SESSION, SHORT_TTL, SITES, Sites, written_key};
use crate::oracle::SimViolation;

const PART_BYTES: usize = 8 << 10;
const ENTRIES_PER_PUSH_MAX: u64 = 80;

fn register_epoch(machine: &Machine) -> u64 {
    machine.catalog().register_epoch().map_or(0, |(number, _)| number)
}

impl Sites {
    pub(super) fn act(&mut self) -> Result<(), SimViolation> {
        let site = self.any_site();
        if self.has_faults {
            self.write();
            self.disturb();
            self.keep_leases(site);
            self.inject_fault(site)?;
        }
        if self.rng.chance(80) {
            self.administer(site)?;
        }
        let source = self.any_site();
        self.follow(site, source);
        Ok(())
    }

    fn any_site(&mut self) -> usize {
        usize::try_from(self.rng.below(SITES as u64)).expect("the number is small")
    }

    /// Chooses the cluster that a client contacts. It is usually the primary, but sometimes a replica.
    fn client_target(&mut self) -> usize {
        let guess = self.any_site();
        self.primary().filter(|_| self.rng.chance(800)).unwrap_or(guess)
    }

    /// Repeats the writer's next request until it is acknowledged.
    fn write(&mut self) {
        if !self.rng.chance(400) {
            return;
        }
        let number = self.acknowledged_count() + 1;
        let guard = Guard { fences: Vec::new(), request: Some(RequestId { session: SESSION, number }) };
        let write = Box::new(Put { key: written_key(number), ..Put::default() }.into());
        let target = self.client_target();
        self.send(target, vec![Command::Guarded { guard, write }], &Reaction::Acknowledge(number));
    }

    /// Sends a command whose result could differ between clusters, because it depends on the log index, on the
    /// cluster's local state, or on the progress of compaction.
    fn disturb(&mut self) {
        let target = self.client_target();
        let (machine, rng) = (&self.clusters[target].machine, &mut self.rng);
        let (lease, key) = (rng.between(2, 9).cast_signed(), Bytes::from(format!("other/{}", rng.below(40))));
        let put = |lease| Command::Put(Put { key: key.clone(), lease, ..Put::default() });
        let is_raised = rng.chance(100);
        let command = match rng.below(40) {
            0..=5 => put(0),
            6..=7 => put(lease),
            8 => Command::LeaseGrant { id: lease, ttl: SHORT_TTL },
            9 => DeleteRange { range: KeyRange::prefix(key.slice(..7)), prev_kv: false }.into(),
            10 if is_raised => Command::Compact { revision: machine.revision() - rng.below(5).cast_signed() },
            11 => Command::Alarm { member: 1, is_raised },
            12 => Command::CorruptAlarm {
                alarm: CorruptAlarm { member: 1, origin: AlarmOrigin::Administrator },
                is_raised,
            },
            13 => Command::Configure(vec![SettingChange { name: "name".into(), value: Some(key) }]),
            14 => Command::Auth(AuthCommand::AddTokenKey { public_key: key }),
            15 => Command::Auth(AuthCommand::AddRole { role: key }),
            16 => Command::ConsistencyCheck { round: self.step },
            17 => {
                let (demand, write) = (Bytes::new(), Box::new(put(0)));
                Command::KeepWrite(PendingWrite { origin: 1, token: 1, incarnation: 1, demand, timeout_us: 1, write })
            }
            18..=19 => {
                let Some((index, _)) = machine.catalog().pending_writes(0).next() else { return };
                Command::DecideWrite(WriteDecision { index, is_executed: !is_raised, report: Bytes::new() })
            }
            20 => Command::RegisterEpoch { follows: register_epoch(machine), epoch: key },
            _ => return,
        };
        self.send(target, vec![command], &Reaction::Ignore);
    }

    /// Lets a cluster expire leases and record the remaining TTLs of its leases. Occasionally also renews a lease in
    /// that cluster.
    fn keep_leases(&mut self, site: usize) {
        let (now_us, id, renews) = (self.now_us(), self.rng.between(2, 9).cast_signed(), self.rng.chance(150));
        let Some(lessor) = self.clusters[site].lessor(now_us) else { return };
        if renews && lessor.renew(id).is_some_and(|renewal| renewal.command.is_none()) {
            self.promised_us.insert(id, now_us + SHORT_TTL.cast_unsigned() * 1_000_000);
        }
        let mut commands = lessor.expire(8);
        commands.extend(lessor.note());
        self.send(site, commands, &Reaction::Ignore);
    }

    fn inject_fault(&mut self, site: usize) -> Result<(), SimViolation> {
        let cluster = &mut self.clusters[site];
        match self.rng.below(1_000) {
            0..=4 => return cluster.crash(),
            5..=14 => cluster.save_checkpoint(),
            15..=17 => cluster.truncated = cluster.machine.applied_index(),
            _ => {}
        }
        Ok(())
    }

    /// Takes the next step of a switchover that involves this cluster, or the next step in cancelling that switchover.
    fn administer(&mut self, site: usize) -> Result<(), SimViolation> {
        let (other, nonce) = (self.any_site(), self.rng.next_u64());
        let (cluster_id, successor) = (self.clusters[site].id, self.clusters[other].site().replica_id);
        match self.clusters[site].site().role {
            ClusterRole::Primary if self.has_faults && other != site && successor != 0 && self.rng.chance(400) => {
                let register_epoch = register_epoch(&self.clusters[site].machine);
                let demote = ReplicaCommand::Demote { nonce, successor, cluster_id, register_epoch };
                self.send(site, vec![demote.into()], &Reaction::Ignore);
            }
            ClusterRole::Fenced { token } => {
                // Offer the handover token to every cluster. Another administrator may cancel the switchover at the
                // same time.
                for target in 0..SITES {
                    self.send(target, vec![ReplicaCommand::Promote { token }.into()], &Reaction::Ignore);
                    if self.rng.chance(200) {
                        self.send(
                            target,
                            vec![ReplicaCommand::Decline { token }.into()],
                            &Reaction::Resume(site, token),
                        );
                    }
                }
            }
            _ => {}
        }
        // A cluster that has missed a whole switchover cannot catch up from the log, so it needs a new copy of the
        // data.
        if let Some(primary) = self.primary().filter(|primary| *primary != site && self.rng.chance(100)) {
            let discard_revision = Some(self.clusters[site].machine.revision());
            let request = FollowRequest { discard_revision, ..self.follow_request(site, primary) };
            self.commit(site, &ReplicaCommand::Follow { request }.into())?;
        }
        Ok(())
    }

    fn follow_request(&self, site: usize, source: usize) -> FollowRequest {
        let (source, replica_id) = (&self.clusters[source], self.clusters[site].id);
        FollowRequest {
            source: Some(source.identity()),
            ticket: source.site().ticket.clone(),
            replica_id,
            ..Default::default()
        }
    }

    /// Runs one step of a follower that replicates from `source` to `site`, regardless of the role of `site`.
    fn follow(&mut self, site: usize, source: usize) {
        if site == source {
            return;
        }
        let identity = self.clusters[source].identity();
        let followed = self.clusters[site].site().followed().filter(|followed| followed.source == Some(identity));
        let is_replica = self.clusters[source].site().followed().is_some();
        // A replica stays halted if its source became a replica and then the primary again. Once the faults have ended,
        // the administrator applies the documented remedy, which is to run the follower with `--discard-revision`.
        let may_discard = !self.has_faults && self.clusters[source].site().is_primary();
        let needs_copy = |halt| halt == ReplicaHalt::Gap || (halt == ReplicaHalt::SourceChanged && may_discard);
        let commands = match followed.map(|followed| (followed.position, followed.halt)) {
            Some((Some(position), halt)) if !halt.is_some_and(needs_copy) => self.push(site, source, position),
            _ if is_replica || !self.rng.chance(300) => return,
            Some((position, _)) => self.seed(source, position.is_some()),
            None => vec![ReplicaCommand::Follow { request: self.follow_request(site, source) }],
        };
        self.send(site, commands.into_iter().map(Command::from).collect(), &Reaction::Ignore);
    }

    fn seed(&mut self, source: usize, reseed: bool) -> Vec<ReplicaCommand> {
        let (cluster, upload) = (&self.clusters[source], self.rng.next_u64().max(1));
        let source = cluster.identity();
        let checkpoint = cluster.machine.view().snapshot_chunks(b"").of_bytes(3_000).collect::<Vec<_>>().concat();
        let stage = |(number, part)| ReplicaCommand::Stage {
            source,
            upload,
            number,
            reseed,
            part: Bytes::copy_from_slice(part),
        };
        let mut commands: Vec<_> = (0..).zip(checkpoint.chunks(PART_BYTES)).map(stage).collect();
        commands.push(ReplicaCommand::Install { source, upload, parts: commands.len() as u64, reseed });
        commands
    }

    fn push(&mut self, site: usize, source: usize, after: SourcePosition) -> Vec<ReplicaCommand> {
        let cluster = &self.clusters[source];
        let progress = SourceProgress { source_revision: cluster.machine.revision(), ..SourceProgress::default() };
        let mut plan = PushPlan::new(FollowerReport {
            source: Some(cluster.identity()),
            position: Some(after),
            progress,
            ..Default::default()
        });
        if after.index < cluster.truncated {
            plan.report.halt = Some(ReplicaHalt::Gap);
        } else {
            let last = after.index + self.rng.between(1, ENTRIES_PER_PUSH_MAX);
            let entries = cluster.log.range(after.index + 1..=last).map(|(_, entry)| entry);
            let checks: BTreeMap<_, _> =
                entries.clone().next_back().map(|end| (end.position.index, end.check)).into_iter().collect();
            let entries = entries.map(|entry| (entry.position, entry.payload.clone()));
            let own_version = self.clusters[site].machine.cluster_version();
            plan.add_entries(entries, &checks, after.index, own_version).expect("the entries are consecutive");
        }
        plan.into_commands()
    }
}
