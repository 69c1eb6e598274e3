//! Validates a command, adds its caller, checks the quotas and proposes it to the log.

use quorate_state::{Applied, Command, Response};
use tonic::Status;

use crate::api::Api;
use crate::api::request::status;

impl Api {
    /// Commits a command and returns the state machine's response.
    pub(crate) async fn propose(&self, command: &Command) -> Result<Response, Status> {
        self.propose_applied(command).await?.outcome.map_err(status::of_state)
    }

    /// Like [`Api::propose`], but returns the whole result of the log entry, even if the state machine rejected the command.
    pub(crate) async fn propose_applied(&self, command: &Command) -> Result<Applied, Status> {
        command.validate(self.options().limits).map_err(status::of_state)?;
        loop {
            let with_caller = self.with_caller(command).await?;
            let proposed = with_caller.as_ref().unwrap_or(command);
            self.admit_quotas(proposed, false).await?;
            let applied = self.handle().propose(proposed).await.map_err(status::of_call)?;
            self.pace_refusal(&applied).await;
            if !self.lacked_caller(proposed, &applied) {
                return Ok(applied);
            }
        }
    }
}
