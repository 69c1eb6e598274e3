//! Tests every write RPC with every guarantee, over gRPC and over JSON. The RPC must either provide the guarantee or
//! reject the request with an error that names the guarantee.
//!
//! The tests use the base64 form of keys and values directly, and never decode it.

mod client;

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};
use tonic::Code;

use crate::common::{Cluster, until};
use client::{Headers, WireReply, call};

const FENCE: &str = "quorate-fence";
const REQUEST_ID: &str = "quorate-request-id";
const ACK: &str = "quorate-ack";
const SESSION: &str = "quorate-session";
/// Names for two guarantees that are not requested by a header: the cluster's synchronous replication policy, and the
/// key locks of a prepared transaction.
const POLICY: &str = "policy";
const LOCKS: &str = "locks";
const ALL: &[&str] = &[FENCE, REQUEST_ID, ACK, SESSION, POLICY, LOCKS];

const EXECUTE: &str = "quorate.v1.Transactions/Execute";

/// Lists each gRPC method with its gateway path and the guarantees that it supports. A request with a header for any
/// other guarantee is rejected with an error that names the header. A method without `POLICY` needs only a majority of
/// the members. A method without `LOCKS` does not write the key that its request names.
const PATHS: &[(&str, &str, &[&str])] = &[
    ("etcdserverpb.KV/Put", "v3/kv/put", ALL),
    ("etcdserverpb.KV/DeleteRange", "v3/kv/deleterange", ALL),
    ("etcdserverpb.KV/Txn", "v3/kv/txn", ALL),
    (EXECUTE, "v3/transactions/execute", &[FENCE, SESSION, POLICY, LOCKS]),
    ("etcdserverpb.KV/Compact", "v3/kv/compaction", &[SESSION]),
    ("etcdserverpb.Lease/LeaseGrant", "v3/lease/grant", &[]),
    ("etcdserverpb.Lease/LeaseRevoke", "v3/lease/revoke", &[]),
    ("v3lockpb.Lock/Lock", "v3/lock/lock", &[]),
    ("v3lockpb.Lock/Unlock", "v3/lock/unlock", &[]),
    ("v3electionpb.Election/Campaign", "v3/election/campaign", &[]),
    ("v3electionpb.Election/Proclaim", "v3/election/proclaim", &[]),
    ("v3electionpb.Election/Resign", "v3/election/resign", &[]),
    ("quorate.v1.Register/Write", "v3/register/write", &[]),
];

fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn new_key() -> String {
    format!("key{:05}", unique())
}

fn share(key: &str) -> Value {
    json!({"participant": "a", "operations": [{"request_put": {"key": key, "value": "new0"}}]})
}

/// A cluster of three members with one member down, so that the replication policy `ALL` is never met.
struct DegradedCluster(Cluster);

impl DegradedCluster {
    async fn start() -> DegradedCluster {
        let mut this = DegradedCluster(Cluster::start(3, &[]));
        let url = format!("http://{}", this.0.members[0].client_address());
        this.configure(json!({"participant/a": url, "synchronous-timeout": "100ms"})).await;
        until("the cluster version is agreed", || async {
            let reply = this.call(EXECUTE, &json!({"shares": [share(&new_key())]}), &[]).await;
            reply.body["participants"][0].get("session").map(drop)
        })
        .await;
        this.0.members[2].terminate();
        this.0.members[0].put_surely("ready", "").await;
        this
    }

    async fn call(&self, route: &str, body: &Value, headers: Headers<'_>) -> WireReply {
        call(self.0.members[0].client_address(), route, body, headers).await
    }

    async fn ok(&self, route: &str, body: Value) -> Value {
        self.call(route, &body, &[]).await.done().body
    }

    async fn configure(&self, settings: Value) {
        let (admin, body) = (self.0.members[0].admin_address(), json!({"settings": settings}));
        until("the settings are applied", || async {
            call(admin, "quorate.admin.v1.Admin/Configure", &body, &[]).await.is_done().then_some(())
        })
        .await;
    }

    async fn lease(&self) -> u64 {
        let id = unique();
        self.ok("v3/lease/grant", json!({"ID": id, "TTL": 600})).await;
        id
    }

    /// Prepares a write to `key` in a cross-cluster transaction whose coordinator is unreachable. Returns the request
    /// that commits the write.
    async fn prepare(&self, key: &str) -> Value {
        let (id, own) = (format!("1.1.{}", unique()), self.ok("quorate.v1.Participant/Identify", json!({})).await);
        let vote = self.ok("quorate.v1.Participant/Prepare", json!({"id": id, "to": own, "share": share(key)})).await;
        assert_eq!(vote["yes"], true);
        json!({"id": id, "to": own, "commit": true})
    }

    /// Builds a valid request for `method`. The request refers to a new key that has the value `old0`.
    async fn cell<'a>(&'a self, method: &str, route: &'a str) -> GuaranteeCell<'a> {
        let (key, lease) = (new_key(), self.lease().await);
        let written = self.ok("v3/kv/put", json!({"key": key, "value": "old0"})).await;
        let contender = json!({"name": key, "lease": lease});
        let body = match method.split_once('/').expect("a method").1 {
            "Put" | "Write" => json!({"key": key, "value": "new0"}),
            "DeleteRange" => json!({"key": key}),
            "Txn" => json!({"success": share(&key)["operations"]}),
            "Execute" => json!({"shares": [share(&key)], "lock_wait_ms": 500}),
            "Compact" => json!({"revision": written["header"]["revision"]}),
            "LeaseGrant" => json!({"TTL": 600}),
            "LeaseRevoke" => json!({"ID": lease}),
            "Lock" | "Campaign" => contender,
            "Unlock" => json!({"key": self.ok("v3/lock/lock", contender).await["key"]}),
            "Proclaim" | "Resign" => json!({"leader": self.ok("v3/election/campaign", contender).await["leader"]}),
            other => panic!("no request for {other}"),
        };
        GuaranteeCell { cluster: self, route, key, lease, body }
    }
}

struct GuaranteeCell<'a> {
    cluster: &'a DegradedCluster,
    route: &'a str,
    key: String,
    lease: u64,
    body: Value,
}

impl GuaranteeCell<'_> {
    async fn send(&self, headers: Headers<'_>) -> WireReply {
        self.cluster.call(self.route, &self.body, headers).await
    }

    async fn read(&self) -> WireReply {
        self.cluster.call("v3/kv/range", &json!({"key": self.key, "serializable": true}), &[]).await.done()
    }

    async fn is_written(&self) -> bool {
        self.read().await.body["kvs"][0]["value"] != "old0"
    }

    async fn refuses(&self, header: &'static str) {
        let before = self.read().await;
        let refused = self.send(&[(header, "x")]).await.failed_with(header).failed_with("nothing was done");
        assert_eq!(refused.code, Code::InvalidArgument);
        assert_eq!(self.read().await.body["header"]["revision"], before.body["header"]["revision"]);
    }

    async fn obeys_fence(&self) {
        let contender = json!({"name": new_key(), "lease": self.lease});
        let lost = self.cluster.call("v3/lock/lock", &contender, &[]).await.done();
        self.cluster.ok("v3/lock/unlock", json!({"key": lost.body["key"]})).await;
        let held = self.cluster.call("v3/lock/lock", &contender, &[]).await.done();
        self.send(&[(FENCE, &lost.headers[FENCE])]).await.failed_with("the lock is lost");
        assert!(!self.is_written().await);
        self.send(&[(FENCE, &held.headers[FENCE])]).await.done();
        assert!(self.is_written().await);
    }

    async fn executes_once(&self) {
        let id = format!("{:x}.1", self.lease);
        let strict = [(REQUEST_ID, id.as_str()), (ACK, "ALL"), ("quorate-on-timeout", "rollback")];
        self.send(&strict).await.failed_with("rolled back");
        let first = self.send(&strict[..1]).await.done();
        assert!(self.is_written().await);
        self.cluster.ok("v3/kv/put", json!({"key": self.key, "value": "old0"})).await;
        assert_eq!(self.send(&strict[..1]).await.done().body["header"]["revision"], first.body["header"]["revision"]);
        self.send(&strict).await.failed_with("the write is committed");
        assert!(!self.is_written().await);
    }

    async fn reports_replication(&self) {
        let dropped = self.send(&[(ACK, "ALL"), ("quorate-on-timeout", "rollback")]).await.failed_with("rolled back");
        assert!(!self.is_written().await);
        let short = self.send(&[(ACK, "ALL")]).await.failed_with("the write is committed");
        assert!(self.is_written().await);
        let met = self.send(&[(ACK, "ANY 2 (*)"), ("quorate-ack-timeout", "30s")]).await.done();
        assert!(dropped.headers.contains_key("quorate-acked"), "{dropped:?}");
        assert!([short, met].iter().all(|reply| reply.headers["quorate-acked"].contains("m1")));
    }

    async fn advances_token(&self) {
        let index =
            |token: &str| token.rsplit('.').next().and_then(|index| index.parse::<u64>().ok()).expect("an index");
        let before = &self.read().await.headers[SESSION];
        self.send(&[(SESSION, "1.1.1")]).await.failed_with("the token is of cluster 1");
        assert!(index(&self.send(&[(SESSION, before)]).await.done().headers[SESSION]) > index(before));
        let ahead = format!("{before}000");
        assert_eq!(self.send(&[(SESSION, &ahead)]).await.headers[SESSION], ahead);
    }

    async fn under_policy(&self, is_subject: bool) {
        self.cluster.configure(json!({"synchronous": "ALL", "on-timeout": "rollback"})).await;
        let reply = self.send(&[]).await;
        if is_subject {
            reply.failed_with("replicas acknowledged");
            assert!(!self.is_written().await);
            self.cluster.configure(json!({"on-unavailable": "degrade", "synchronous-timeout": "8s"})).await;
            self.send(&[]).await.done();
        } else {
            reply.done();
        }
        self.cluster
            .configure(
                json!({"synchronous": "", "on-timeout": "", "on-unavailable": "", "synchronous-timeout": "100ms"}),
            )
            .await;
    }

    async fn under_locks(&self, is_subject: bool) {
        let commit = self.cluster.prepare(&self.key).await;
        let reply = self.send(&[]).await;
        if is_subject {
            reply.failed_with(commit["id"].as_str().expect("an ID"))
        } else {
            reply.done()
        };
        assert!(!self.is_written().await);
        self.cluster.ok("quorate.v1.Participant/Decide", commit).await;
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn every_write_path_honors_or_rejects_each_guarantee() {
    let cluster = DegradedCluster::start().await;
    for &(method, gateway, kept) in PATHS {
        for (route, &guarantee) in
            [method, gateway].into_iter().flat_map(|route| ALL.iter().map(move |one| (route, one)))
        {
            println!("{route} with {guarantee}");
            let cell = cluster.cell(method, route).await;
            match (guarantee, kept.contains(&guarantee)) {
                (POLICY, holds) => cell.under_policy(holds).await,
                (LOCKS, holds) => cell.under_locks(holds).await,
                // Client libraries grant the lease of a lock with the headers of the application's writes.
                (ACK, false) if method.ends_with("/LeaseGrant") => drop(cell.send(&[(ACK, "ALL")]).await.done()),
                (header, false) => cell.refuses(header).await,
                (FENCE, true) => cell.obeys_fence().await,
                (REQUEST_ID, true) => cell.executes_once().await,
                (ACK, true) => cell.reports_replication().await,
                (SESSION, true) => cell.advances_token().await,
                (other, true) => panic!("no check for {other}"),
            }
        }
    }
}

#[tokio::test]
async fn a_prepared_write_with_an_unknown_outcome_blocks_all_reads_except_stale_reads() {
    let (cluster, key) = (DegradedCluster::start().await, new_key());
    let written = cluster.call("v3/kv/put", &json!({"key": key, "value": "old0"}), &[]).await.done();
    let commit = cluster.prepare(&key).await;
    let (get, compare) = (json!({"key": key}), json!([{"key": key, "target": "VALUE", "value": "old0"}]));
    let blocked = [
        ("etcdserverpb.KV/Range", get.clone(), "linearizable"),
        ("v3/kv/range", json!({"key": "AA==", "range_end": "AA==", "count_only": true}), "lease"),
        ("v3/kv/range", get.clone(), "sequential"),
        ("v3/kv/range", get.clone(), "bounded=1s"),
        ("v3/kv/txn", json!({"compare": compare}), "linearizable"),
        ("v3/kv/txn", json!({"compare": compare, "success": share("free")["operations"]}), "linearizable"),
        ("v3/kv/txn", json!({"success": [{"request_txn": {"success": [{"request_range": get}]}}]}), "linearizable"),
    ];
    let send = async |(route, body, level): &(&str, Value, &str)| {
        cluster.call(route, body, &[("quorate-consistency", level), (SESSION, &written.headers[SESSION])]).await
    };
    for reply in futures::future::join_all(blocked.iter().map(send)).await {
        reply.failed_with("key is locked by transaction");
    }
    for stale in
        [json!({"key": key, "serializable": true}), json!({"key": key, "revision": written.body["header"]["revision"]})]
    {
        assert_eq!(cluster.ok("v3/kv/range", stale).await["kvs"][0]["value"], "old0");
    }
    let (read, _) = tokio::join!(cluster.ok("v3/kv/range", get), cluster.ok("quorate.v1.Participant/Decide", commit));
    assert_eq!(read["kvs"][0]["value"], "new0");
}

#[tokio::test]
async fn the_lock_recipe_of_etcd_clients_needs_only_a_majority() {
    const QUEUE_KEY: &str = "am9icy9mZg=="; // jobs/ff
    let cluster = DegradedCluster::start().await;
    cluster.configure(json!({"synchronous": "ALL", "on-timeout": "rollback"})).await;
    cluster.ok("v3/lease/grant", json!({"ID": 0xff, "TTL": 600})).await;
    let put = |key: &str| json!({"request_put": {"key": key, "lease": 0xff}});
    let create = |key: &str, success: &[Value]| json!({"compare": [{"key": key, "target": "CREATE", "create_revision": 0}], "success": success});
    for other in [create("data", &[put("data")]), create(QUEUE_KEY, &[put(QUEUE_KEY), put("data")])] {
        cluster.call("v3/kv/txn", &other, &[]).await.failed_with("rolled back");
    }
    let lock = create(QUEUE_KEY, &[put(QUEUE_KEY)]);
    cluster.call("v3/kv/txn", &lock, &[(ACK, "ALL")]).await.failed_with("rolled back");
    assert_eq!(cluster.ok("v3/kv/txn", lock).await["succeeded"], true);
    assert_eq!(cluster.ok("v3/kv/deleterange", json!({"key": QUEUE_KEY})).await["deleted"], "1");
}
