//! Puts one diagnostic question to all endpoints at the same time, and chooses the best answer.
//!
//! Finding the leader first would add the wait for a frozen endpoint to the time that the answer takes.

use std::time::Duration;

use anyhow::Result;
use futures::future::{LocalBoxFuture, join_all};
use quorate_client::{ClientConfig, Connection, Error};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Response, Status};

use crate::ConnectionArgs;
use crate::endpoint_status::is_leader;

/// Once one endpoint has reported its status, the others get this long in total, or three times as long as the first.
const SILENCE_MAX: Duration = Duration::from_millis(1_700);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// A failed call is repeated only briefly, in case the endpoint leads to several members.
const RETRY_FOR: Duration = Duration::from_millis(300);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

type SurveyCall<'a, T> = &'a dyn Fn(Connection) -> LocalBoxFuture<'static, Result<Response<T>, Status>>;

pub(crate) struct EndpointAnswer<T> {
    pub status: StatusResponse,
    pub answer: Result<T, Error>,
}

/// The URL and the result of each endpoint, in the order of the flag.
pub(crate) struct EndpointSurvey<T>(pub Vec<(String, Result<EndpointAnswer<T>, Error>)>);

/// Marks a failure as having had no effect, which decides the exit status.
fn failed_read(mut status: Status) -> Error {
    status = Error::from(status).into();
    status.metadata_mut().insert("quorate-outcome", tonic::metadata::MetadataValue::from_static("NOT_APPLIED"));
    status.into()
}

fn silent(began: Instant) -> Error {
    failed_read(Status::unavailable(format!("no response within {:.1} s", began.elapsed().as_secs_f64())))
}

async fn attempt<T>(connection: &Connection, call: SurveyCall<'_, T>) -> Result<T, Error> {
    let began = Instant::now();
    loop {
        match call(connection.clone()).await.map_err(failed_read) {
            Err(error) if error.is_transient() && began.elapsed() < RETRY_FOR => sleep(RETRY_PAUSE).await,
            result => return result.map(Response::into_inner),
        }
    }
}

async fn contact(args: &ConnectionArgs, config: ClientConfig) -> Result<(Connection, StatusResponse), Error> {
    let (began, limit) = (Instant::now(), config.dial_timeout);
    let connection = Connection::open_for_diagnosis(config).await?;
    let connection = args.with_actor(connection).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let call: SurveyCall<'_, StatusResponse> =
        &|via| Box::pin(async move { MaintenanceClient::new(via).status(StatusRequest {}).await });
    let status = timeout_at(Instant::now() + limit, attempt(&connection, call)).await.map_err(|_| silent(began))??;
    Ok((connection, status))
}

fn cluster_id(status: &StatusResponse) -> u64 {
    status.header.unwrap_or_default().cluster_id
}

impl<T> EndpointSurvey<T> {
    /// `expected` derives from an answer how many members are worth waiting for, so that a slow endpoint of an intact
    /// cluster is not taken for a frozen one.
    pub async fn run(
        args: &ConnectionArgs,
        expected: fn(&T) -> usize,
        call: SurveyCall<'_, T>,
    ) -> Result<EndpointSurvey<T>> {
        let (config, began) = (args.checked_config()?, Instant::now());
        let deadline = began + args.timeout()?.unwrap_or(TIMEOUT_DEFAULT);
        let has_dial_timeout = args.dial_timeout.as_ref().is_some_and(|text| !text.is_empty());
        // The number of endpoints that have reported their status, and the number that the latest answer calls for.
        let progress = watch::Sender::new((0_usize, usize::MAX));
        let ask = async |url: String| -> Result<EndpointAnswer<T>, Error> {
            let is_late = async {
                let _ = progress.subscribe().wait_for(|(reached, _)| *reached > 0).await;
                sleep_until(began + SILENCE_MAX.max(began.elapsed() * 3)).await;
                let _ = progress.subscribe().wait_for(|(reached, wanted)| reached >= wanted).await;
            };
            let (connection, status) = tokio::select! {
                biased;
                contacted = contact(args, ClientConfig { endpoints: vec![url], ..config.clone() }) => contacted?,
                () = is_late, if !has_dial_timeout => return Err(silent(began)),
                () = sleep_until(deadline) => return Err(silent(began)),
            };
            progress.send_modify(|(reached, _)| *reached += 1);
            let answer = timeout_at(deadline, attempt(&connection, call)).await.unwrap_or_else(|_| Err(silent(began)));
            progress.send_modify(|(_, wanted)| *wanted = answer.as_ref().map_or(0, expected));
            Ok(EndpointAnswer { status, answer })
        };
        let urls = config.urls()?;
        let results = join_all(urls.iter().map(|url| ask(url.clone()))).await;
        Ok(EndpointSurvey(urls.into_iter().zip(results).collect()))
    }

    fn clusters(&self) -> impl Iterator<Item = (&String, u64)> {
        self.0.iter().filter_map(|(url, result)| Some((url, cluster_id(&result.as_ref().ok()?.status))))
    }

    /// Names two endpoints that belong to different clusters, if there are any.
    pub fn mixed_clusters(&self) -> Option<String> {
        let (first, first_id) = self.clusters().next()?;
        let (other, other_id) = self.clusters().find(|(_, id)| *id != first_id)?;
        Some(format!(
            "the endpoints belong to different clusters: {first} to {first_id:x}, and {other} to {other_id:x}"
        ))
    }

    /// Returns the answer of the best-informed member in the cluster of the first endpoint that responded, with the ID
    /// of that member.
    pub fn best(self) -> Result<(u64, T), Error> {
        let cluster = self.clusters().next().map(|(_, id)| id);
        let (mut reached, mut failures) = (Vec::new(), Vec::new());
        for (_, result) in self.0 {
            match result {
                Ok(one) => reached.push(one),
                Err(error) => failures.push(error),
            }
        }
        let best = reached.into_iter().max_by_key(|EndpointAnswer { status, answer }| {
            // A denial is an answer too: a member that lags must not overrule the leader.
            let is_final = !answer
                .as_ref()
                .is_err_and(|error| error.is_transient() || error.reason() == quorate_client::Reason::Unsupported);
            (Some(cluster_id(status)) == cluster, is_final, status.leader != 0, status.raft_term, is_leader(status))
        });
        if let Some(EndpointAnswer { status, answer }) = best {
            // A member without a leader may accept a password that the others have revoked.
            for error in failures.iter().filter(|error| status.leader == 0 && !error.is_transient()) {
                quorate_process::note(&format!("warning: another endpoint refused the call: {error}"));
            }
            return Ok((status.header.unwrap_or_default().member_id, answer?));
        }
        let causes = Vec::from_iter(failures.iter().map(Error::message)).join("; ");
        let is_only = failures.len() == 1;
        Err(failures
            .into_iter()
            .find(|error| is_only || !error.is_transient())
            .unwrap_or_else(|| failed_read(Status::unavailable(causes))))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::ResponseHeader;

    use super::*;

    /// Each row has a cluster, a member, the leader that it knows and its term.
    fn survey(rows: &[[u64; 4]]) -> EndpointSurvey<()> {
        let endpoint = |&[cluster_id, member_id, leader, raft_term]: &[u64; 4]| {
            let header = Some(ResponseHeader { cluster_id, member_id, ..ResponseHeader::default() });
            let status = StatusResponse { header, leader, raft_term, ..StatusResponse::default() };
            (String::new(), Ok(EndpointAnswer { status, answer: Ok(()) }))
        };
        EndpointSurvey(rows.iter().map(endpoint).collect())
    }

    #[test]
    fn the_newest_leader_of_the_first_cluster_is_preferred() {
        let rows = [[1, 1, 0, 9], [1, 2, 2, 5], [1, 3, 2, 5], [1, 4, 4, 4], [2, 5, 5, 9]];
        assert_eq!(survey(&rows).best().unwrap().0, 2);
        assert!(survey(&rows).mixed_clusters().is_some() && survey(&rows[..4]).mixed_clusters().is_none());
    }
}
