//! Fixtures for unit tests.

use quorate_api::TlsMode;

use crate::model::member::{Deletion, MemberRecord, Pod, PodPhase, PodReadiness, Running, Termination, TlsModes};

pub fn record(tls_modes: TlsModes) -> MemberRecord {
    MemberRecord {
        name: "a".to_owned(),
        uid: "u".to_owned(),
        resource_version: "1".to_owned(),
        member_id: None,
        start: None,
        template_hash: String::new(),
        running: Running::Started,
        retirement: None,
        marked_ms: 0,
        stopped_ms: None,
        deletion: Deletion::No,
        created_ms: 0,
        tls_modes,
        refused: None,
        pod: None,
    }
}

/// Returns a member record whose pod runs this image.
pub fn running(image: &str) -> MemberRecord {
    let tls_modes = TlsModes { client: TlsMode::Required, peer: TlsMode::Required };
    let pod = Pod {
        uid: "p".to_owned(),
        phase: PodPhase::Running,
        readiness: PodReadiness::Ready,
        termination: Termination::No,
        ends_ms: None,
        waiting_reason: None,
        has_started: true,
        restarts: 0,
        last_exit: None,
        out_of_reach: None,
        is_restart_asked: false,
        finalizer: None,
        template_hash: String::new(),
        image: image.to_owned(),
        node: None,
        zone: None,
        node_state: None,
        scheduled_ms: None,
        created_ms: 0,
        tls_modes,
        max_cluster_version: None,
        resizable: None,
    };
    MemberRecord { pod: Some(pod), ..record(tls_modes) }
}
