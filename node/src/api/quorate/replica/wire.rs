//! Converts the messages of the Replica service to the types of the state machine.

use bytes::Bytes;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::Halt;
use quorate_state::auth::AuthImage;
use quorate_state::replica::{EtcdChange, EtcdEvent, HandoverToken, ReplicaHalt, ReplicaSourceKind, SourceIdentity};
use tonic::Status;

const TEXT_BYTES_MAX: usize = 1_024;

pub(super) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is missing: set it"))
}

/// Truncates a text that is stored only for display.
pub(super) fn shortened(mut text: String) -> Bytes {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text.into()
}

pub(super) fn token_of(text: &str) -> Result<HandoverToken, Status> {
    HandoverToken::parse(text.trim()).ok_or_else(|| {
        Status::invalid_argument(format!(
            "invalid handover token {text:?}: use the token from the status of the demoted cluster"
        ))
    })
}

pub(super) fn source_of(source: pb::ReplicaSource) -> Result<SourceIdentity, Status> {
    let pb::ReplicaSource { kind, cluster_id, incarnation, dataset_id } = source;
    let kind = match Kind::try_from(kind) {
        Ok(Kind::Quorate) => ReplicaSourceKind::Quorate,
        Ok(Kind::Etcd) => ReplicaSourceKind::Etcd,
        Err(_) => return Err(Status::invalid_argument(format!("source.kind is {kind}: use QUORATE or ETCD"))),
    };
    Ok(SourceIdentity { kind, cluster_id, incarnation, dataset_id })
}

pub(super) fn halt_of(halt: i32) -> Result<Option<ReplicaHalt>, Status> {
    Ok(match Halt::try_from(halt) {
        Ok(Halt::None) => None,
        Ok(Halt::Gap) => Some(ReplicaHalt::Gap),
        Ok(Halt::Diverged) => Some(ReplicaHalt::Diverged),
        Ok(Halt::SourceChanged) => Some(ReplicaHalt::SourceChanged),
        Ok(Halt::SourceNewer) => Some(ReplicaHalt::SourceNewer),
        Err(_) => return Err(Status::invalid_argument(format!("halt is {halt}: use a value of ReplicaStatus.Halt"))),
    })
}

pub(super) fn etcd_change_of(change: pb::EtcdChange) -> Result<EtcdChange, Status> {
    let pb::EtcdChange { granted_leases, events, ended_leases, compact_revision, users } = change;
    let revision = events.first().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
    let events = events.into_iter().map(|event| {
        let is_delete = event.r#type() == EventType::Delete;
        let kv = event.kv.ok_or_else(|| missing("changes.events.kv"))?;
        if kv.mod_revision != revision || (!is_delete && kv.version < 1) {
            return Err(Status::invalid_argument(format!(
                "changes.events: an event of revision {revision} has mod_revision {} and version {}: send each revision as one \
                 change, with etcd's events unchanged",
                kv.mod_revision, kv.version
            )));
        }
        let (key, value, create_revision, version, lease) = (kv.key, kv.value, kv.create_revision, kv.version, kv.lease);
        Ok(if is_delete {
            EtcdEvent { key, ..EtcdEvent::default() }
        } else {
            EtcdEvent { key, value, create_revision, version, lease }
        })
    });
    let image = users.as_ref().map(|users| AuthImage::decode(&users.image)).transpose();
    Ok(EtcdChange {
        granted_leases: granted_leases.into_iter().collect(),
        revision,
        events: events.collect::<Result<_, _>>()?,
        ended_leases,
        compact_revision,
        users: image.map_err(|why| Status::invalid_argument(format!("changes.users.image: {why}")))?,
        auth_revision: users.map_or(0, |users| users.auth_revision),
    })
}
