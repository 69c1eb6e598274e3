//! Transactions whose coordinator or participant is restored from a backup or destroyed.

use std::process::Command;

use super::*;

const COORDINATOR: usize = 0;
const A: usize = 1;
const B: usize = 2;
const CLUSTERS: [&str; 3] = ["c", "a", "b"];
const CLIENT_ID: &str = "00000000-0001-7000-8000-000000000001";
/// The ID of a helper transaction whose coordinator is unknown. The helper holds a key lock in cluster `a`, which
/// delays that cluster's vote on the transaction under test.
const BLOCKER: &str = "1.1.1";

/// A transaction that writes `x=new` in `a` and in `b`.
struct StalledTransaction {
    clusters: [Cluster; 3],
    backups: tempfile::TempDir,
    id: String,
}

fn request() -> pb::ExecuteRequest {
    let shares = NAMES.map(|name| share(name, vec![], vec![put("x", "new")])).to_vec();
    pb::ExecuteRequest { client_id: CLIENT_ID.to_owned(), shares, lock_wait_ms: 9_900, ..Default::default() }
}

fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().expect("it runs");
    (output.status.code().expect("it exits"), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

impl StalledTransaction {
    async fn start() -> StalledTransaction {
        StalledTransaction::start_on(CLUSTERS.map(|_| Cluster::start(1, &[]))).await
    }

    /// Starts the transaction and returns once cluster `b` has voted yes while cluster `a` waits for a lock.
    async fn start_on(clusters: [Cluster; 3]) -> StalledTransaction {
        let backups = tempfile::tempdir().expect("a directory");
        introduce(&clusters, &CLUSTERS, "http").await;
        let mut this = StalledTransaction { clusters, backups, id: String::new() };
        let (mut a, to) = this.participant().await;
        let share = Some(share("a", vec![], vec![get("x")]));
        a.prepare(pb::PrepareRequest { id: BLOCKER.to_owned(), to, share, ..Default::default() })
            .await
            .expect("a vote");
        let mut client = transactions(this.member(COORDINATOR));
        tokio::spawn(async move { client.execute(request()).await });
        this.id = until("b votes", || async { listed(&this.clusters[B]).await?.in_doubt.pop() }).await.id;
        this
    }

    fn member(&self, at: usize) -> &Member {
        &self.clusters[at].members[0]
    }

    async fn participant(&self) -> (ParticipantClient<Channel>, Option<pb::ClusterHistory>) {
        let mut a = ParticipantClient::new(self.member(A).client_channel());
        let history = a.identify(pb::IdentifyRequest {}).await.expect("it answers").into_inner();
        (a, Some(history))
    }

    /// Backs up and kills `b`, then lets `a` vote and commit.
    async fn commit_without_b(&mut self) {
        assert!(self.backup(B, "save").contains(&self.id), "the backup names the open transaction");
        self.clusters[B].members[0].kill();
        let (mut a, to) = self.participant().await;
        a.decide(pb::DecideRequest { id: BLOCKER.to_owned(), to, commit: false }).await.expect("it is aborted");
        until("a commits", || async { self.member(A).get("x").await.ok()? }).await;
    }

    fn url(&self, at: usize) -> String {
        format!("http://{}", self.member(at).client_address())
    }

    fn backup(&self, at: usize, verb: &str) -> String {
        let file = self.backups.path().join(CLUSTERS[at]);
        let (code, output) = run(Command::new(quorate_testbed::program("quorate-backup"))
            .args(["--endpoints", &self.url(at)])
            .args(verb.split(' '))
            .arg(file));
        assert_eq!(code, 0, "{output}");
        output
    }

    /// Restores a cluster at its old address. If `token` is given, it is used as the initial cluster token, so the
    /// restored cluster gets a different cluster ID.
    async fn restore(&mut self, at: usize, token: Option<&str>) {
        let cluster = &mut self.clusters[at];
        if cluster.members[0].is_running() {
            cluster.members[0].kill();
        }
        std::fs::remove_dir_all(cluster.data_dir(0)).expect("its data");
        cluster.flags = token.iter().map(|token| format!("--initial-cluster-token={token}")).collect();
        cluster.run(0, "new");
        cluster.leader().await;
        // A restored participant only reads from other clusters, so it does not need `--confirm-participants`.
        self.backup(at, if at == COORDINATOR { "restore --confirm-participants" } else { "restore" });
    }

    #[track_caller]
    fn expect(&self, at: usize, words: &str, code: i32, text: &str) {
        let words = words.replace("ID", &self.id);
        let result = run(Command::new(quorate_testbed::program("quoratectl"))
            .args(["--endpoints", &self.url(at), "--command-timeout=90s", "tx"])
            .args(words.split(' ')));
        assert!(result.0 == code && result.1.contains(text), "{words}: {result:?}");
    }

    async fn await_idle(&self, at: usize) {
        until("nothing is open or in doubt", || async {
            listed(&self.clusters[at]).await.filter(|listed| *listed == pb::ListTransactionsResponse::default())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_commit_completes_after_a_restore_even_if_the_backup_lacks_the_decision() {
    for (holds_decision, token) in [(true, None), (true, Some("other")), (false, None), (false, Some("other"))] {
        let mut stalled = StalledTransaction::start().await;
        stalled.backup(COORDINATOR, "save");
        stalled.commit_without_b().await;
        if holds_decision {
            stalled.backup(COORDINATOR, "save");
        }
        stalled.restore(COORDINATOR, token).await;
        stalled.restore(B, token).await;
        assert_eq!(stalled.member(B).get("x").await.unwrap().as_deref(), Some("new"));
        stalled.await_idle(COORDINATOR).await;
        let mut client = transactions(stalled.member(COORDINATOR));
        let again = client.execute(request()).await.unwrap().into_inner();
        assert_eq!((again.state(), &again.id), (TransactionState::Committed, &stalled.id));
        // The cluster refuses this client ID, because a transaction with the ID may have run between the backup and the
        // restore.
        let unknown = pb::ExecuteRequest { client_id: CLIENT_ID.replace("-0001-", "-0002-"), ..request() };
        assert!(client.execute(unknown).await.unwrap_err().message().contains("too old"));
        stalled.expect(COORDINATOR, "execute a: if x=new put x=next b: if x=new put x=next", 0, "COMMITTED");
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_transaction_waits_for_an_administrator_if_no_cluster_knows_its_outcome() {
    for (resolver, token) in [(COORDINATOR, None), (B, Some("other"))] {
        let mut stalled = StalledTransaction::start().await;
        assert_eq!(stalled.member(B).get("x").await.unwrap(), None, "an undecided write does not block reads");
        stalled.backup(COORDINATOR, "save");
        stalled.backup(B, "save");
        stalled.restore(COORDINATOR, token).await;
        stalled.restore(B, token).await;
        assert!(stalled.member(B).put("x", "other").await.unwrap_err().message().contains(&stalled.id));
        stalled.expect(COORDINATOR, "list", 0, "restored without its outcome");
        stalled.expect(COORDINATOR, "show ID", 0, "put x=new");
        stalled.expect(COORDINATOR, "resolve ID --decision commit", 1, "never prepared");
        stalled.expect(resolver, "resolve ID", 1, "give decision");
        stalled.expect(resolver, "resolve ID --decision abort", 0, "ABORT");
        stalled.await_idle(COORDINATOR).await;
        assert_eq!(stalled.member(B).get("x").await.unwrap(), None);
        is_untouched(stalled.member(B), &["x"]).await;
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_manual_decision_is_refused_while_a_reachable_participant_has_no_quorum() {
    let clusters = [1, 2, 1].map(|size| Cluster::start_steady(size, &[]));
    let mut stalled = StalledTransaction::start_on(clusters).await;
    stalled.backup(COORDINATOR, "save");
    stalled.commit_without_b().await;
    stalled.clusters[A].members[1].kill();
    stalled.restore(COORDINATOR, None).await;
    stalled.restore(B, None).await;
    for resolver in [B, COORDINATOR] {
        stalled.expect(resolver, "resolve ID --decision abort", 1, "check that it has a quorum");
    }
    stalled.clusters[A].run(1, "new");
    until("b commits", || async { stalled.member(B).get("x").await.ok()? }).await;
    stalled.await_idle(COORDINATOR).await;
}

#[tokio::test]
async fn an_unreachable_participant_can_be_abandoned_and_still_commits_if_it_returns() {
    let mut stalled = StalledTransaction::start().await;
    stalled.commit_without_b().await;
    stalled.expect(COORDINATOR, "resolve ID --gone a", 1, "is reachable");
    stalled.expect(
        COORDINATOR,
        "resolve ID --gone b --decision abort",
        1,
        "decided otherwise: leave decision out; could not ask participant \"b\"",
    );
    stalled.expect(COORDINATOR, "resolve ID --gone b", 0, "b (abandoned");
    stalled.await_idle(COORDINATOR).await;
    stalled.expect(COORDINATOR, "show ID", 0, "put x=new");
    stalled.clusters[B].run(0, "new");
    let first_read = until("b serves", || async { stalled.member(B).get("x").await.ok() }).await;
    assert_eq!(first_read.as_deref(), Some("new"));
}

#[tokio::test]
async fn a_restored_cluster_does_not_write_to_participants_until_they_are_confirmed() {
    let (source, dir) = ([Cluster::start(1, &[])], tempfile::tempdir().expect("a directory"));
    introduce(&source, &["a"], "http").await;
    let file = dir.path().join("backup").display().to_string();
    source[0].members[0].put_surely("x", "real").await;
    crate::backups::succeeds(&source[0], &[0], &["save", &file]).await;
    let copies = [Cluster::start(1, &[&format!("--restore-from={file}")]), Cluster::start(1, &[])];
    copies[1].leader().await;
    crate::backups::succeeds(&copies[1], &[0], &["restore", &file]).await;
    for copy in copies.chunks(1) {
        copy[0].leader().await;
        let member = &copy[0].members[0];
        let write = async || execute(member, vec![share("a", vec![], vec![put("x", "test")])]).await;
        let refused =
            until("the copy serves", || async { write().await.err().filter(|e| e.code() != Code::Unavailable) });
        assert!(refused.await.message().contains("is not confirmed"));
        introduce(copy, &["a"], "http").await;
        assert_eq!(write().await.unwrap().state(), TransactionState::Committed);
        assert_eq!(member.get("x").await.unwrap().as_deref(), Some("test"));
        let status = member.status().await.unwrap();
        assert_eq!(Vec::from_iter(status.settings.keys()), ["participant/a"]);
        let restore = status.last_restore.unwrap();
        assert_eq!((restore.source, restore.source_revision, restore.keys), (file.clone(), 2, 1));
        assert!((1..=restore.time_us).contains(&restore.source_time_us));
    }
    assert_eq!(source[0].members[0].get("x").await.unwrap().as_deref(), Some("real"));
}

#[tokio::test]
async fn a_resolution_names_a_participant_that_the_deciding_cluster_does_not_list() {
    let mut stalled = StalledTransaction::start().await;
    let settings = [("participant/a".to_owned(), String::new())].into();
    stalled.member(B).admin().configure(ConfigureRequest { settings }).await.expect("b forgets a");
    stalled.commit_without_b().await;
    stalled.clusters[COORDINATOR].members[0].kill();
    stalled.clusters[B].run(0, "new");
    stalled.clusters[B].leader().await;
    let (_, a) = stalled.participant().await;
    let unasked = format!(
        "could not ask participant \"a\" (cluster ID {:x}), because this cluster does not list it",
        a.expect("a has an identity").cluster_id
    );
    stalled.expect(B, "resolve ID --coordinator-is-gone", 1, &unasked);
    stalled.expect(B, "resolve ID --coordinator-is-gone --decision commit", 0, &unasked);
}
