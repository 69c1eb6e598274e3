//! What went wrong for users of other stores, tried on real members. `docs/reports.md` says which test keeps which row.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::common::{Cluster, Member, until};
use quorate_proto::admin::v1::Progress;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

/// The sending half, which ends with the client's half of the stream, and what the server says.
type Watching = (mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>);

async fn connect(member: &Member) -> Channel {
    let url = format!("http://{}", member.client_address());
    // Pings of a client that has nothing to say are no offence.
    let endpoint = Endpoint::from_shared(url).expect("a URL").http2_keep_alive_interval(Duration::from_millis(20));
    endpoint.keep_alive_while_idle(true).connect().await.expect("connects")
}

async fn watching(member: &Member) -> Watching {
    watching_by(connect(member).await).await
}

async fn watching_by(channel: Channel) -> Watching {
    let (requests, receiver) = mpsc::channel(1_000);
    let responses = WatchClient::new(channel).watch(ReceiverStream::new(receiver)).await.expect("opens").into_inner();
    (requests, responses)
}

async fn ask(requests: &mpsc::Sender<pb::WatchRequest>, request: RequestUnion) {
    requests.send(pb::WatchRequest { request_union: Some(request) }).await.expect("the stream is open");
}

fn create(key: &str, watch_id: i64, start_revision: i64) -> RequestUnion {
    let key = key.to_owned().into();
    RequestUnion::CreateRequest(pb::WatchCreateRequest { key, watch_id, start_revision, ..Default::default() })
}

async fn add_learner(cluster: &Cluster, by: usize, at: usize) -> u64 {
    let peer_ur_ls = vec![cluster.members[at].peer_url()];
    let added = until("a learner is added", || async {
        let request = pb::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: true };
        cluster.members[by].cluster().member_add(request).await.ok()
    });
    added.await.into_inner().member.expect("the new member").id
}

#[tokio::test]
async fn a_learner_answers_what_is_asked_of_itself() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "v").await;
    let at = cluster.add();
    let id = add_learner(&cluster, 0, at).await;
    cluster.run(at, "existing");
    cluster.await_count(at, 1).await;

    let learner = &cluster.members[at];
    let mut maintenance = learner.maintenance();
    maintenance.defragment(pb::DefragmentRequest {}).await.expect("there is nothing to close");
    maintenance.hash(pb::HashRequest {}).await.expect("it knows its state");
    maintenance.alarm(pb::AlarmRequest::default()).await.expect("it knows what stands");
    let hash = |member: &Member| {
        let mut maintenance = member.maintenance();
        async move { maintenance.hash_kv(pb::HashKvRequest { revision: 2 }).await.expect("hashes").into_inner().hash }
    };
    assert_eq!(hash(learner).await, hash(&cluster.members[0]).await);
    let list = learner.cluster().member_list(pb::MemberListRequest { linearizable: false }).await.expect("lists");
    assert!(list.into_inner().members.iter().any(|member| member.id == id && member.is_learner));
    let write = learner.put("k", "w").await.expect_err("it has no vote");
    assert_eq!(write.code(), Code::FailedPrecondition);

    // Other addresses do not make it a voter, nor keep it from becoming one.
    let peer_ur_ls = vec![learner.peer_url(), "http://localhost:1".to_owned()];
    cluster.members[0].cluster().member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await.expect("updates");
    let list = cluster.members[0].cluster().member_list(pb::MemberListRequest::default()).await.expect("lists");
    let told = list.into_inner().members.into_iter().find(|member| member.id == id).expect("it is a member");
    assert_eq!((told.is_learner, told.peer_ur_ls.len()), (true, 2));
    until("it is promoted", || async {
        cluster.members[0].cluster().member_promote(pb::MemberPromoteRequest { id }).await.ok()
    })
    .await;
    cluster.members[at].put_surely("k", "w").await;
}

#[tokio::test]
async fn a_member_comes_in_while_another_is_down_and_that_one_comes_back_as_a_new_one() {
    let mut cluster = Cluster::start(3, &["--snapshot-count", "20", "--snapshot-catchup-entries", "5"]);
    for n in 0..100 {
        cluster.members[0].put_surely(&format!("k{n}"), "v").await;
    }
    let list = cluster.members[0].cluster().member_list(pb::MemberListRequest::default()).await.expect("lists");
    let named = |name: &str| list.get_ref().members.iter().find(|member| member.name == name).map(|member| member.id);
    let lost = until("its name is known", || async { named("m2") }).await;
    cluster.members[2].kill();

    let fourth = cluster.add();
    let mut ids = vec![lost];
    for at in [fourth, 2] {
        if at == 2 {
            until("the lost one is removed", || async {
                cluster.members[0].cluster().member_remove(pb::MemberRemoveRequest { id: lost }).await.ok()
            })
            .await;
            std::fs::remove_dir_all(cluster.data_dir(2)).expect("wiped");
        }
        let id = add_learner(&cluster, 0, at).await;
        assert!(!ids.contains(&id), "no id is used twice");
        ids.push(id);
        cluster.run(at, "existing");
        until("it is promoted", || async {
            cluster.members[0].cluster().member_promote(pb::MemberPromoteRequest { id }).await.ok()
        })
        .await;
        cluster.await_count(at, 100).await;
    }
    cluster.members[2].put_surely("k100", "by who came back").await;
}

#[tokio::test]
async fn a_watch_stream_ends_once_nothing_can_come() {
    let cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "v").await;
    let (requests, mut responses) = watching(&cluster.members[0]).await;
    ask(&requests, create("k", 7, 0)).await;
    ask(&requests, create("other", 8, 0)).await;
    ask(&requests, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 8 })).await;
    // Some clients close their half as soon as they have asked, and count on what they watch.
    drop(requests);
    let mut events = 0;
    while events == 0 {
        cluster.members[0].put_surely("k", "w").await;
        let next = tokio::time::timeout(Duration::from_millis(100), responses.message()).await;
        events += next.map_or(0, |next| next.expect("no error").expect("it goes on").events.len());
    }

    let (requests, mut responses) = watching(&cluster.members[0]).await;
    ask(&requests, create("k", 7, 0)).await;
    ask(&requests, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 7 })).await;
    drop(requests);
    let ended = async { while responses.message().await.expect("no error").is_some() {} };
    tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the stream ends");
}

#[tokio::test]
async fn watches_made_in_a_hurry_hear_every_event_once() {
    const WATCHES: i64 = 300;
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    member.put_surely("k", "v").await;
    let (requests, mut responses) = watching(member).await;
    let (all_made, made) = oneshot::channel();
    let write = async {
        for n in 0..WATCHES {
            ask(&requests, create("k", n + 1, 0)).await;
            member.put("k", "v").await.expect("writes");
        }
        made.await.expect("the stream goes on");
        member.put("k", "last").await.expect("writes")
    };
    let read = async {
        let (mut next, mut done, mut all_made) = (BTreeMap::new(), 0, Some(all_made));
        while done < WATCHES {
            let response = responses.message().await.expect("no error").expect("it goes on");
            let at = next.entry(response.watch_id).or_insert(response.header.expect("a header").revision + 1);
            for event in response.events {
                let kv = event.kv.expect("an event has a key");
                assert_eq!(kv.mod_revision, *at, "watch {}", response.watch_id);
                *at += 1;
                done += i64::from(kv.value == "last");
            }
            if i64::try_from(next.len()).expect("few") == WATCHES
                && let Some(all_made) = all_made.take()
            {
                all_made.send(()).expect("somebody waits");
            }
        }
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn a_watch_goes_on_where_it_was_after_everybody_was_killed() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "0").await;
    for at in 0..3 {
        cluster.await_count(at, 1).await;
    }
    let seen = cluster.members[0].put("k", "seen").await.expect("writes");
    let mut wanted = Vec::new();
    for n in 0..20 {
        wanted.push(cluster.members[n % 3].put("k", "missed").await.expect("writes"));
    }
    for at in 0..3 {
        cluster.members[at].kill();
    }
    for at in 0..3 {
        cluster.run(at, "new");
    }
    cluster.leader().await;
    let (requests, mut responses) = until("it takes clients again", || async {
        if cluster.members[1].refuses_clients() { None } else { Some(watching(&cluster.members[1]).await) }
    })
    .await;
    ask(&requests, create("k", 1, seen + 1)).await;
    let mut got = Vec::new();
    while got.len() < wanted.len() {
        let events = responses.message().await.expect("no error").expect("it goes on").events;
        got.extend(events.into_iter().map(|event| event.kv.expect("an event has a key").mod_revision));
    }
    assert_eq!(got, wanted);
}

/// Names of all series, without what a restart or a client may add to them.
fn metrics(member: &Member) -> BTreeSet<String> {
    let page = http(member, "/metrics");
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    names.map(str::to_owned).collect()
}

fn http(member: &Member, path: &str) -> String {
    let mut socket = TcpStream::connect(member.client_address()).expect("connects");
    write!(socket, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("asks");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("answers");
    answer
}

#[tokio::test]
async fn no_metric_waits_for_its_first_event() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    until("it answers", || async { if member.refuses_clients() { None } else { Some(()) } }).await;
    let first = metrics(member);
    assert!(first.len() > 30, "{first:?}");
    member.put_surely("k", "v").await;
    member.put("", "v").await.expect_err("a key is needed");
    for path in ["/health", "/readyz", "/livez", "/nothing"] {
        http(member, path);
    }
    assert_eq!(metrics(member), first);
}

/// Bitnami's image starts a member that has data, and goes on only once it has read this.
#[tokio::test]
async fn a_member_says_that_it_meets_the_others_in_the_words_of_etcd() {
    let cluster = Cluster::start(3, &[]);
    cluster.leader().await;
    until("each has said it", || async {
        let says = |at| cluster.log(at).contains("established TCP streaming connection with remote peer");
        (0..3).all(says).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_operator_is_told_what_metrics_say() {
    let mut cluster = Cluster::start(3, &["--audit-interval=50ms"]);
    let leader = cluster.leader().await;
    cluster.members[leader].put_surely("k", "v").await;
    // Back again, it sees who leads, and no election.
    let late = (leader + 1) % 3;
    cluster.members[late].kill();
    cluster.run(late, "existing");
    for member in &cluster.members {
        until("both say the same", || async {
            let status = member.status().await.filter(|status| status.leader_id != 0)?;
            let (_, page) = crate::common::http(member.client_address(), "/metrics")?;
            let value = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
            let counted = (value("quorate_elections_total ")?, value("quorate_pending_entries ")?);
            (counted == (status.elections, status.pending_entries)).then_some(())
        })
        .await;
    }
    until("the leader says how old its last audit is, and how far the others are", || async {
        let status = cluster.members[cluster.leader().await].status().await?;
        let is_audited = status.audit_age_ms.is_some_and(|age| age < 10_000);
        let is_known = |peer: &Progress| peer.behind_bytes.is_some() && peer.behind_ms.is_some();
        (is_audited && status.progress.len() == 2 && status.progress.iter().all(is_known)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_member_that_was_paused_tells_nothing_old() {
    let cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "0").await;
    for round in 1..=3 {
        let paused = cluster.leader().await;
        let awake = (paused + 1) % 3;
        cluster.members[paused].signal("STOP");
        let value = round.to_string();
        cluster.members[awake].put_surely("k", &value).await;
        // It waits in the socket of who sleeps, and is the first that it reads.
        let (read, ()) = tokio::join!(cluster.members[paused].get("k"), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            cluster.members[paused].signal("CONT");
        });
        if let Ok(read) = read {
            assert_eq!(read, Some(value), "asked after the write was acknowledged");
        }
    }
}

#[tokio::test]
async fn one_connection_carries_many_calls_beside_events_that_nobody_takes() {
    let cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "v").await;
    let channel = connect(&cluster.members[0]).await;
    let (requests, mut responses) = watching_by(channel.clone()).await;
    ask(&requests, create("large", 1, 0)).await;
    assert!(responses.message().await.expect("no error").expect("it goes on").created);
    let large = "x".repeat(1 << 20);
    for _ in 0..20 {
        cluster.members[0].put("large", &large).await.expect("writes");
    }
    let call = |n: usize| {
        let mut kv = KvClient::new(channel.clone());
        let request = pb::PutRequest { key: format!("k{n}").into(), value: "v".into(), ..Default::default() };
        async move { kv.put(request).await }
    };
    let answers = futures::future::join_all((0..2_000).map(call)).await;
    assert!(answers.iter().all(Result::is_ok));
    let mut events = 0;
    while events < 20 {
        events += responses.message().await.expect("no error").expect("it goes on").events.len();
    }
}

#[tokio::test]
async fn the_last_member_says_that_nobody_leads_and_keeps_its_clients() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "v").await;
    cluster.await_count(2, 1).await;
    cluster.members[0].kill();
    cluster.members[1].kill();
    let mut kv = cluster.members[2].kv();
    let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let refused = until("it knows that nobody leads", || {
        let (mut kv, request) = (kv.clone(), request.clone());
        async move { kv.range(request).await.err().filter(|status| status.message() == "etcdserver: no leader") }
    });
    assert_eq!(refused.await.code(), Code::Unavailable);
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    let refused = cluster.members[2].cluster().member_add(add).await.expect_err("nobody leads");
    assert_eq!(refused.message(), "etcdserver: no leader");
    let own = kv.range(pb::RangeRequest { serializable: true, ..request }).await.expect("its own state it tells");
    assert_eq!(own.into_inner().kvs[0].value, "v");
}
