//! The adapter's error type, and the classification of PostgreSQL errors.

use quorate_commit::{AbortKind, AbortReason};
use tokio_postgres::error::SqlState;

#[derive(Debug, thiserror::Error)]
pub enum AdapterError {
    /// The effect is unknown, and the caller should repeat the call.
    #[error("{0}")]
    Unavailable(String),
    /// The call had no effect. For a Prepare, this is a no vote.
    #[error("{0}")]
    Rejected(AbortReason),
}

impl AdapterError {
    pub fn rejected(kind: AbortKind, message: impl Into<String>) -> AdapterError {
        AdapterError::Rejected(AbortReason::new(kind, message))
    }

    /// If this error is a rejection, adds the name of the failed statement and the key under which the transaction
    /// called it.
    pub fn in_statement(mut self, name: &str, key: &[u8]) -> AdapterError {
        if let AdapterError::Rejected(why) = &mut self {
            why.message = format!("statement {name:?}: {why}");
            let cause = why.cause.get_or_insert_default();
            (cause.statement, cause.key) = (name.to_owned(), key.to_vec().into());
        }
        self
    }
}

/// Maps an SQLSTATE to an abort cause. Returns `None` if the SQLSTATE means that the connection is lost or that the
/// server is a standby.
fn abort_kind(code: &SqlState) -> Option<AbortKind> {
    let is_in_class = |class| code.code().starts_with(class);
    if is_in_class("08") || is_in_class("57P") {
        return None;
    }
    Some(match *code {
        SqlState::READ_ONLY_SQL_TRANSACTION => return None,
        SqlState::T_R_SERIALIZATION_FAILURE | SqlState::T_R_DEADLOCK_DETECTED | SqlState::LOCK_NOT_AVAILABLE => {
            AbortKind::Conflict
        }
        SqlState::INSUFFICIENT_PRIVILEGE => AbortKind::PermissionDenied,
        SqlState::DISK_FULL => AbortKind::NoSpace,
        // PostgreSQL also reports this code when max_prepared_transactions is reached.
        SqlState::OUT_OF_MEMORY => AbortKind::Unavailable,
        _ => AbortKind::StatementFailed,
    })
}

impl From<tokio_postgres::Error> for AdapterError {
    fn from(error: tokio_postgres::Error) -> AdapterError {
        let Some(reported) = error.as_db_error() else {
            return AdapterError::Unavailable(format!("PostgreSQL: {:#}", anyhow::Error::new(error)));
        };
        // The detail field is omitted because it can quote rows that the caller may not read.
        let code = reported.code();
        let message = format!("{} (SQLSTATE {})", reported.message(), code.code());
        let Some(kind) = abort_kind(code) else {
            return AdapterError::Unavailable(format!("PostgreSQL: {message}"));
        };
        let mut why = AbortReason::new(kind, message);
        code.code().clone_into(&mut why.cause.get_or_insert_default().sqlstate);
        AdapterError::Rejected(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_are_retryable_and_constraint_violations_are_not() {
        let is_retryable = |code| abort_kind(&SqlState::from_code(code)).map(AbortKind::is_retryable);
        assert_eq!(["40001", "40P01", "55P03", "53200"].map(is_retryable), [Some(true); 4]);
        assert_eq!(["23505", "23514", "42501", "57014", "P0001"].map(is_retryable), [Some(false); 5]);
        assert_eq!(["08006", "57P01", "25006"].map(is_retryable), [None; 3]);
    }
}
