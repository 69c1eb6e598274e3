//! Invalid arguments that the argument parser cannot detect by itself.

use std::fmt::Display;

/// The command was invoked wrongly and sent no request. `quoratectl` exits with 2, so that a script can distinguish
/// this from a false condition or a refused request.
#[derive(thiserror::Error, Debug)]
#[error("{0}")]
pub struct UsageError(String);

impl UsageError {
    /// Includes the causes of an `anyhow::Error`.
    pub fn new(message: impl Display) -> UsageError {
        UsageError(format!("{message:#}"))
    }
}
