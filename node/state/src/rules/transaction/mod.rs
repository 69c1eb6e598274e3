//! Applies the commands of transactions across clusters, with the rules of [`quorate_commit`].

mod coordinate;
mod import;
mod participate;

use bytes::Bytes;
use quorate_commit::{WriteIntent, consensus};

use crate::model::auth::Caller;
use crate::model::cluster_version::Feature;
use crate::model::error::StateError;
use crate::model::response::{Event, Response};
use crate::model::transaction::{TransactionAnswer, TransactionCommand};
use crate::storage::state::State;
use crate::storage::store::Store;

impl<S: Store> State<S> {
    pub(crate) fn transaction(
        &mut self,
        caller: &Caller,
        command: &TransactionCommand,
    ) -> (Result<Response, StateError>, Vec<Event>) {
        let mut events = Vec::new();
        let answered = match command {
            _ if command.proposed_in().is_some_and(|incarnation| incarnation < self.catalog.incarnation()) => {
                Err(StateError::RestoredMeanwhile)
            }
            TransactionCommand::Begin(begin) => {
                self.begin(caller, begin, &[]).map(|number| TransactionAnswer::Begun { number })
            }
            TransactionCommand::BeginFenced { begin, fences, .. } => {
                self.begin(caller, begin, fences).map(|number| TransactionAnswer::Begun { number })
            }
            TransactionCommand::Step { number, step } | TransactionCommand::StepAfterRestore { number, step, .. } => {
                Ok(TransactionAnswer::Stepped(self.step(*number, step)))
            }
            TransactionCommand::PrepareWithList { .. } if let Err(error) = self.require(Feature::ParticipantLists) => {
                Err(error)
            }
            TransactionCommand::Prepare { message, now_ms, began_ms, waits, share, acceptors }
            | TransactionCommand::PrepareWithList { message, now_ms, began_ms, waits, share, acceptors, .. } => {
                let (now_ms, began_ms, waits) = (*now_ms, *began_ms, *waits);
                let intent = WriteIntent {
                    keys: &[],
                    operations: Bytes::new(),
                    now_ms,
                    began_ms,
                    waits,
                    acceptors: acceptors.clone(),
                };
                let vote = self.prepare(caller, *message, intent, share);
                if let (Ok(_), TransactionCommand::PrepareWithList { participants, .. }) = (&vote, command) {
                    self.store_participants(message.id, participants);
                }
                Ok(TransactionAnswer::Voted(vote))
            }
            TransactionCommand::Commit(message) => Ok(TransactionAnswer::Ended(self.commit(*message, &mut events))),
            TransactionCommand::Abort(message) => Ok(TransactionAnswer::Ended(self.abort(*message))),
            TransactionCommand::TakeOver(message) => {
                Ok(TransactionAnswer::TakenOver(consensus::take_over(self, *message)))
            }
            TransactionCommand::Promise { message, ballot } => Ok(TransactionAnswer::Acceptor(
                self.as_acceptor(*message, |state| consensus::promise(state, *message, *ballot)),
            )),
            TransactionCommand::Accept { message, ballot, commits } => Ok(TransactionAnswer::Acceptor(
                self.as_acceptor(*message, |state| consensus::accept(state, *message, *ballot, *commits)),
            )),
        };
        (answered.map(|answer| Response::Transaction { revision: self.revision, answer }), events)
    }
}
