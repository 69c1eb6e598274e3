//! Reads of keys that have prepared writes. The test acts as the coordinator, which the clusters cannot reach.

use std::time::Duration;

use quorate_proto::etcdserverpb as etcd;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::participant_client::ParticipantClient;
use quorate_proto::v3electionpb::LeaderRequest;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

use super::{introduce, put, share};
use crate::common::{Cluster, Member, until};

const BRIEF: Duration = Duration::from_millis(300);

fn id(number: u64) -> String {
    format!("1.1.{number}")
}

async fn history(member: &Member) -> pb::ClusterHistory {
    let identify =
        || async { ParticipantClient::new(member.client_channel()).identify(pb::IdentifyRequest {}).await.ok() };
    until("the member serves", identify).await.into_inner()
}

async fn prepare(member: &Member, number: u64, key: &str, acceptors: &[pb::ClusterHistory]) {
    let (to, share) = (Some(history(member).await), Some(share("", vec![], vec![put(key, "new")])));
    let request = pb::PrepareRequest { id: id(number), to, share, acceptors: acceptors.to_vec(), ..Default::default() };
    until("it votes yes", || async {
        let voted = ParticipantClient::new(member.client_channel()).prepare(request.clone()).await.ok()?;
        voted.get_ref().yes.then_some(())
    })
    .await;
}

async fn commit(member: &Member, number: u64) {
    let request = pb::DecideRequest { id: id(number), to: Some(history(member).await), commit: true };
    until("it commits", || async {
        ParticipantClient::new(member.client_channel()).decide(request.clone()).await.ok()
    })
    .await;
}

fn within<T>(limit: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

/// The number of keys that begin with `k/`.
async fn count(member: &Member, limit: Duration) -> Result<i64, Status> {
    let range = etcd::RangeRequest { key: "k/".into(), range_end: "k0".into(), count_only: true, ..Default::default() };
    Ok(member.kv().range(within(limit, range)).await?.get_ref().count)
}

/// Whether a read was blocked by a prepared write. Returns `None` after an unrelated error, such as a deadline that a
/// slow member missed.
fn is_blocked<T>(result: Result<T, Status>) -> Option<bool> {
    result.map_or_else(|error| error.message().contains("key is locked").then_some(true), |_| Some(false))
}

#[tokio::test]
async fn a_read_skips_a_prepared_three_phase_write_only_while_a_vote_is_missing() {
    let clusters = [(); 3].map(|()| Cluster::start(1, &[]));
    introduce(&clusters, &["a", "b", "c"], "http").await;
    let [a, b, c] = clusters.each_ref().map(|cluster| &cluster.members[0]);
    let acceptors = [history(a).await, history(b).await, history(c).await];
    prepare(a, 1, "k/1", &acceptors).await;
    assert_eq!(count(a, Duration::from_secs(30)).await.expect("the others have not voted"), 0);
    for member in [b, c] {
        prepare(member, 1, "k/1", &acceptors).await;
    }
    // All participants have voted, so the coordinator may already have checked the transaction's fence, and the read
    // must wait. The wait can end only if the participants take over from the coordinator and abort the transaction.
    let result = count(a, BRIEF).await;
    let inspected = ParticipantClient::new(a.client_channel()).inspect(pb::InspectRequest { id: id(1) }).await;
    assert!(result.is_err() || inspected.expect("it serves").get_ref().commit == Some(false), "{result:?}");
}

#[tokio::test]
async fn reading_an_election_leader_waits_for_a_prepared_write_to_a_candidate() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    prepare(member, 1, "k/1", &[]).await;
    let leader = async |limit| {
        ElectionClient::new(member.client_channel()).leader(within(limit, LeaderRequest { name: "k".into() })).await
    };
    assert!(until("it reports the transaction", || async { is_blocked(leader(BRIEF).await) }).await);
    let (elected, ()) = tokio::join!(leader(Duration::from_secs(30)), commit(member, 1));
    assert_eq!(elected.expect("the write is committed").into_inner().kv.expect("a key").value, "new");
}

#[tokio::test]
async fn a_restarted_read_delays_transaction_votes_on_other_members() {
    let cluster = Cluster::start(3, &[]);
    let (reader, voter) = (&cluster.members[0], &cluster.members[1]);
    let mut rounds = 0;
    // A slow member may start the read so late that the read never has to restart. In that case, the test tries again
    // with new transactions.
    until("a vote waits for a read", || {
        rounds += 1;
        let [first, second, third] = [1, 2, 3].map(|step| 3 * (rounds - 1) + step);
        async move {
            let write = async |number| prepare(voter, number, &format!("k/{number}"), &[]).await;
            write(first).await;
            let coordinate = async {
                sleep(BRIEF).await;
                write(second).await;
                commit(reader, first).await;
                sleep(BRIEF).await;
                let mut vote = Box::pin(write(third));
                let is_delayed = timeout(BRIEF, &mut vote).await.is_err();
                commit(reader, second).await;
                if is_delayed {
                    vote.await;
                }
                commit(reader, third).await;
                is_delayed
            };
            let (keys, is_delayed) = tokio::join!(count(reader, Duration::from_secs(30)), coordinate);
            (is_delayed && keys.ok()?.unsigned_abs() == second).then_some(())
        }
    })
    .await;
}
