//! Registers on real processes: without any leader, while members die, and while they come and go.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{Cluster, Member, until};
use quorate_audit::registers::{RegisterCall, RegisterEnd, check};
use quorate_audit::strict::Covered;
use quorate_proto::admin::v1::{ConfigureRequest, RegisterStatus};
use quorate_proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use quorate_proto::quorate::v1::register_client::RegisterClient;
use quorate_proto::quorate::v1::{ReadRegisterRequest, RegisterTag, WriteRegisterRequest, WriteRegisterResponse};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// Registers that all clients share: few, so that they meet.
const KEYS: u64 = 3;

fn client(member: &Member) -> RegisterClient<Channel> {
    let address = format!("http://{}", member.client_address());
    RegisterClient::new(Endpoint::from_shared(address).expect("a valid address").connect_lazy())
}

async fn write(member: &Member, key: &str, value: &str) -> Result<WriteRegisterResponse, Status> {
    let request = WriteRegisterRequest { key: key.to_owned().into(), value: value.to_owned().into() };
    Ok(client(member).write(request).await?.into_inner())
}

async fn read(member: &Member, key: &str) -> Result<String, Status> {
    let found = client(member).read(ReadRegisterRequest { key: key.to_owned().into() }).await?.into_inner();
    Ok(String::from_utf8(found.value.to_vec()).expect("text"))
}

/// Once every member knows an epoch that fits.
async fn epoch(cluster: &Cluster, at: &[usize], fits: impl Fn(&RegisterStatus) -> bool) {
    for at in at {
        until("the registers have their epoch", || async {
            cluster.members[*at].status().await?.registers.filter(|registers| registers.epoch > 0 && fits(registers))
        })
        .await;
    }
}

/// Clients that read and write until told to stop, and what they saw.
struct Clients {
    order: Arc<AtomicU64>,
    is_done: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<RegisterCall>>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Clients {
    fn new() -> Clients {
        let (order, is_done, seen) = (Arc::default(), Arc::default(), Arc::default());
        Clients { order, is_done, seen, tasks: Vec::new() }
    }

    /// One more, that asks these members in turns.
    fn start(&mut self, members: &[&Member]) {
        let clients: Vec<_> = members.iter().map(|member| client(member)).collect();
        let (order, is_done, seen) = (self.order.clone(), self.is_done.clone(), self.seen.clone());
        let number = self.tasks.len() as u64 + 1;
        self.tasks.push(tokio::spawn(async move {
            let mut count = 0;
            while !is_done.load(Ordering::SeqCst) {
                count += 1;
                let id = number * 1_000_000 + count;
                let mut client = clients[(count + number) as usize % clients.len()].clone();
                let key = format!("r{}", (count / 3 + number) % KEYS);
                let value = (count % 2 == 0).then(|| format!("v{id}"));
                let invoked = order.fetch_add(1, Ordering::SeqCst);
                let end = call(&mut client, &key, value.as_deref()).await;
                let returned = order.fetch_add(1, Ordering::SeqCst);
                if matches!(end, RegisterEnd::Refused | RegisterEnd::Unknown) {
                    // It may be down: others are asked meanwhile.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                seen.lock().expect("nobody panics").push(RegisterCall { id, key, value, invoked, returned, end });
            }
        }));
    }

    /// Once so many more calls went well.
    async fn succeed(&self, more: usize) {
        let count = || {
            let seen = self.seen.lock().expect("nobody panics");
            seen.iter().filter(|call| matches!(call.end, RegisterEnd::Wrote(_) | RegisterEnd::Read(_))).count()
        };
        let wanted = count() + more;
        until("registers are read and written", || async { (count() >= wanted).then_some(()) }).await;
    }

    /// Stops them, and judges what they saw.
    async fn judge(self) -> Covered {
        self.is_done.store(true, Ordering::SeqCst);
        for task in self.tasks {
            task.await.expect("no panic");
        }
        let seen = self.seen.lock().expect("nobody panics");
        check(&seen).unwrap_or_else(|misordered| panic!("{misordered}"))
    }
}

async fn call(client: &mut RegisterClient<Channel>, key: &str, value: Option<&str>) -> RegisterEnd {
    let key = key.to_owned().into();
    let pair = |tag: RegisterTag| (tag.counter, tag.nonce);
    let Some(value) = value else {
        let Ok(found) = client.read(ReadRegisterRequest { key }).await else { return RegisterEnd::Unknown };
        let found = found.into_inner();
        let value = String::from_utf8(found.value.to_vec()).expect("text");
        return RegisterEnd::Read(found.tag.map(|tag| (pair(tag), value)));
    };
    match client.write(WriteRegisterRequest { key, value: value.to_owned().into() }).await {
        Ok(written) => RegisterEnd::Wrote(pair(written.into_inner().tag.expect("a write has a tag"))),
        Err(error) if error.message().ends_with("nothing was written") => RegisterEnd::Refused,
        Err(_) => RegisterEnd::Unknown,
    }
}

#[tokio::test]
async fn registers_need_no_leader_and_survive_members_that_are_killed() {
    let mut cluster = Cluster::start(3, &[]);
    epoch(&cluster, &[0, 1, 2], |_| true).await;
    write(&cluster.members[0], "first", "before").await.expect("written");
    cluster.members.iter_mut().for_each(|member| member.kill());
    // Nobody stands for election for longer than this test takes.
    cluster.election_timeout = 50_000;
    (0..3).for_each(|at| cluster.run(at, "new"));
    let found = until("a register is read", || async { read(&cluster.members[1], "first").await.ok() }).await;
    assert_eq!(found, "before");

    let mut clients = Clients::new();
    for _ in 0..4 {
        clients.start(&cluster.members.iter().collect::<Vec<_>>());
    }
    for at in [0, 1, 2, 0] {
        clients.succeed(100).await;
        cluster.members[at].kill();
        clients.succeed(50).await;
        cluster.run(at, "new");
        until("it is back", || async { read(&cluster.members[at], "r1").await.ok() }).await;
    }
    for member in &cluster.members {
        let status = member.status().await.expect("it runs");
        assert_eq!((status.leader_id, status.own_term_applied), (0, false), "there is no leader");
    }
    let covered = clients.judge().await;
    assert!(covered.writes > 100 && covered.reads > 100, "{covered:?}");
}

#[tokio::test]
async fn registers_follow_members_that_come_and_go_under_load() {
    let mut cluster = Cluster::start(3, &[]);
    epoch(&cluster, &[0, 1, 2], |_| true).await;
    for number in 0..300 {
        write(&cluster.members[number % 3], &format!("old{number}"), "kept").await.expect("written");
    }
    let mut clients = Clients::new();
    clients.start(&[&cluster.members[0], &cluster.members[1]]);
    clients.start(&[&cluster.members[1], &cluster.members[2]]);
    let joiner = cluster.add();
    let request = MemberAddRequest { peer_ur_ls: vec![cluster.members[joiner].peer_url()], is_learner: false };
    until("a member is added", || async { cluster.members[1].cluster().member_add(request.clone()).await.ok() }).await;
    cluster.run(joiner, "existing");
    epoch(&cluster, &[1, 2, joiner], |registers| {
        registers.new_members.len() == 4 && registers.old_members == registers.new_members
    })
    .await;
    clients.start(&[&cluster.members[joiner]]);
    clients.succeed(50).await;

    let id = cluster.members[0].status().await.expect("it runs").member_id;
    until("one leaves", || async { cluster.members[1].cluster().member_remove(MemberRemoveRequest { id }).await.ok() })
        .await;
    let is_left = |registers: &RegisterStatus| {
        !registers.new_members.contains(&id) && registers.old_members == registers.new_members
    };
    epoch(&cluster, &[1, 2, joiner], is_left).await;
    clients.succeed(50).await;
    // One of the first three is gone, one is down now: only what came to the new one is still on a majority.
    cluster.members[0].kill();
    cluster.members[1].kill();
    for number in 0..300 {
        let found = until("a register is read", || async {
            read(&cluster.members[joiner], &format!("old{number}")).await.ok()
        })
        .await;
        assert_eq!(found, "kept");
    }
    let covered = clients.judge().await;
    assert!(covered.writes > 20 && covered.reads > 20, "{covered:?}");
}

#[tokio::test]
async fn who_lost_its_registers_is_silent_and_a_missing_quorum_is_told() {
    let mut cluster = Cluster::start(3, &[]);
    epoch(&cluster, &[0, 1, 2], |_| true).await;
    let settings = [("register-quorum/all/".to_owned(), "N=3 W=3 R=2".to_owned())].into();
    cluster.members[0].admin().configure(ConfigureRequest { settings }).await.expect("a quorum");
    let settings = [("register-quorum/all/".to_owned(), "N=3 W=1 R=2".to_owned())].into();
    let refused = cluster.members[0].admin().configure(ConfigureRequest { settings }).await.expect_err("no quorum");
    assert!(refused.message().contains("W + R must be greater than N (W=1, R=2, N=3)"), "{refused:?}");
    let settings = (0..16).map(|number| (format!("register-quorum/{number}/"), "N=3 W=3 R=2".to_owned())).collect();
    let refused = cluster.members[0].admin().configure(ConfigureRequest { settings }).await.expect_err("one too many");
    assert!(refused.message().contains("17 prefixes would have quorums of their own, and 16 may"), "{refused:?}");
    let written = until("all three hold it", || async {
        let written = write(&cluster.members[1], "all/a", "1").await.ok()?;
        (written.held_by.len() == 3).then_some(written)
    })
    .await;
    assert!(written.tag.is_some_and(|tag| tag.counter > 0));

    cluster.members[2].kill();
    std::fs::remove_dir_all(cluster.data_dir(2).join("registers")).expect("they are lost");
    cluster.run(2, "new");
    let silent = until("it says that it lost them", || async {
        cluster.members[2].status().await?.registers.map(|registers| registers.silent).filter(|why| !why.is_empty())
    })
    .await;
    assert!(silent.contains("replace this member under a new id"), "{silent}");
    write(&cluster.members[0], "b", "2").await.expect("the other two are a majority");
    assert_eq!(read(&cluster.members[1], "all/a").await.expect("read"), "1");
    let missing = write(&cluster.members[0], "all/a", "3").await.expect_err("one of three does not answer");
    assert!(missing.message().contains("write quorum not reached: 2/3"), "{missing:?}");
    assert!(missing.message().contains("unknown"), "{missing:?}");

    cluster.members[1].kill();
    let missing = write(&cluster.members[0], "b", "3").await.expect_err("two do not answer");
    assert!(missing.message().starts_with("write quorum not reached: 1/2"), "{missing:?}");
    let missing = read(&cluster.members[0], "b").await.expect_err("two do not answer");
    assert!(missing.message().starts_with("read quorum not reached: 1/2"), "{missing:?}");
    assert_eq!(missing.code(), Code::Unavailable);

    let mut fenced = Request::new(WriteRegisterRequest { key: "b".into(), value: "4".into() });
    fenced.metadata_mut().insert("quorate-consistency", "linearizable".parse().expect("text"));
    let refused = client(&cluster.members[0]).write(fenced).await.expect_err("no header of ours means anything here");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
}

#[tokio::test]
async fn a_member_that_lost_its_whole_disk_answers_for_no_register() {
    let mut cluster = Cluster::start(3, &[]);
    epoch(&cluster, &[0, 1, 2], |_| true).await;
    cluster.members[2].kill();
    write(&cluster.members[0], "a", "kept").await.expect("two of three hold it");
    cluster.members[0].kill();
    cluster.members[1].kill();
    std::fs::remove_dir_all(cluster.data_dir(1)).expect("its disk is lost");
    // It founds the cluster once more, by the same flags and with the same id.
    cluster.run(1, "new");
    // It halts once a member that knew its old disk answers, so it is seen running before that.
    until("the member without its disk is up", || cluster.members[1].status()).await;
    cluster.run(2, "new");
    until("the other member is up", || cluster.members[2].status()).await;
    for _ in 0..3 {
        let refused = until("it answers clients", || async {
            let answer = read(&cluster.members[2], "a").await;
            answer.map_or_else(|error| error.message().contains("quorum").then_some(error), |found| panic!("{found:?}"))
        })
        .await;
        assert!(refused.message().starts_with("read quorum not reached: 1/2"), "{refused:?}");
    }
    cluster.run(0, "new");
    let found = until("a majority is there", || async { read(&cluster.members[2], "a").await.ok() }).await;
    assert_eq!(found, "kept");
}
