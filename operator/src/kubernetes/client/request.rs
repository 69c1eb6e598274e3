//! Timeouts and error classification for API server requests.

use std::time::Duration;

use kube::core::Status;

use crate::platform::ActError;

/// Request timeout. If a request times out, the next observation shows whether it took effect.
const LIMIT: Duration = Duration::from_secs(10);
pub const MANAGER: &str = "quorate-operator";

pub async fn timed<T>(request: impl Future<Output = Result<T, kube::Error>>) -> Result<T, kube::Error> {
    match tokio::time::timeout(LIMIT, request).await {
        Ok(answer) => answer,
        Err(_) => Err(kube::Error::Service(format!("no answer within {} s", LIMIT.as_secs()).into())),
    }
}

/// Classifies an API error: a failed precondition is a conflict, and anything else is a failure.
pub fn verdict(what: &str, error: &kube::Error) -> ActError {
    match error {
        // The object was deleted, changed or created since it was observed.
        kube::Error::Api(status) if matches!(status.code, 404 | 409) => {
            ActError::Conflict(format!("{what}: {}", status.message))
        }
        kube::Error::Api(status) if has_another_uid(status) => {
            ActError::Conflict(format!("{what} was recreated with a different UID"))
        }
        kube::Error::Api(status) => ActError::Failed(format!("{what}: {} ({})", status.message, status.code)),
        other => ActError::Failed(format!("{what}: {other}")),
    }
}

/// If an object was recreated, the API server rejects a patch with the old UID as invalid (422), not as a conflict
/// (409).
fn has_another_uid(status: &Status) -> bool {
    let causes = status.details.as_ref().map(|details| details.causes.as_slice()).unwrap_or_default();
    status.code == 422 && causes.iter().any(|cause| cause.field == "metadata.uid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: u16, field: &str) -> kube::Error {
        let status = serde_json::json!({
            "status": "Failure", "message": "Pod \"orders-ffx2j-0\" is invalid", "reason": "Invalid", "code": code,
            "details": {"causes": [{"reason": "FieldValueInvalid", "message": "field is immutable", "field": field}]},
        });
        kube::Error::Api(Box::new(serde_json::from_value(status).expect("a Status")))
    }

    #[test]
    fn uid_mismatch_is_a_conflict_and_other_invalid_fields_are_failures() {
        assert!(matches!(verdict("pod", &refused(422, "metadata.uid")), ActError::Conflict(_)));
        assert!(matches!(verdict("pod", &refused(409, "")), ActError::Conflict(_)));
        assert!(matches!(verdict("pod", &refused(422, "metadata.labels")), ActError::Failed(_)));
    }
}
