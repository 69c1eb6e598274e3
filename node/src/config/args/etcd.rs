//! Every flag of etcd 3.5 to 3.7 and how Quorate handles it. `docs/reference/etcd-flags.md` is generated from this
//! table.

/// How Quorate handles an etcd flag.
#[derive(Clone, Copy, Debug)]
pub(super) enum FlagSupport {
    /// Supported. The text describes any difference from etcd.
    Same(&'static str),
    /// The flag is accepted but ignored, because ignoring it is harmless. This is logged once, and the text gives the
    /// reason.
    NoEffect(&'static str),
    /// Rejected, because ignoring it would break the user's expectations. The text gives the remedy.
    Refused(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    pub name: &'static str,
    /// Whether the flag is Boolean: given without a value, or with `=true` or `=false`.
    pub is_switch: bool,
    /// The values of the flag that match Quorate's behavior, separated by `|`. These values are accepted without a
    /// warning.
    usual: &'static str,
    pub support: FlagSupport,
}

impl Flag {
    pub(super) fn asks_for_nothing(&self, text: &str) -> bool {
        text.split(',').all(|text| text.is_empty() || self.usual.split('|').any(|usual| usual == text))
    }
}

pub(super) fn flag(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

const fn same(name: &'static str, differs: &'static str) -> Flag {
    Flag { name, is_switch: false, usual: "", support: FlagSupport::Same(differs) }
}
const fn no_effect(name: &'static str, usual: &'static str, why: &'static str) -> Flag {
    Flag { name, is_switch: false, usual, support: FlagSupport::NoEffect(why) }
}
const fn refused(name: &'static str, usual: &'static str, remedy: &'static str) -> Flag {
    Flag { name, is_switch: false, usual, support: FlagSupport::Refused(remedy) }
}
const fn switch(flag: Flag) -> Flag {
    Flag { is_switch: true, ..flag }
}

const NO_DISCOVERY: &str = "list all members in --initial-cluster";
const NO_BBOLT: &str = "there is no bbolt file";
const NO_V2: &str = "there is no v2 API";
const HASHES: &str = "data from disks and peers is always verified by checksums";
const COMPARED_PERIODICALLY: &str = "members compare their data every --audit-interval";
const ONE_CERTIFICATE: &str =
    "--peer-cert-file is used in both directions: issue it for server and client authentication";
const REVOCATION: &str = "PEM or DER; also closes open connections";

/// All flags of etcd, in the order of `etcd --help`.
pub(super) const FLAGS: &[Flag] = &[
    same("name", ""),
    same(
        "data-dir",
        "defaults to `NAME.quorate`; can be a freshly restored etcd snapshot, but not a directory in which etcd has run",
    ),
    refused("wal-dir", "", "the log is stored in --data-dir: put that directory on the log disk"),
    same("snapshot-count", "entries between two checkpoints"),
    same("snapshot-catchup-entries", "defaults to 10000; at most 32 MiB are kept, or 64 MiB with a higher number"),
    same("heartbeat-interval", "defaults to 50"),
    same("election-timeout", "defaults to 150, or to 3 heartbeats if that is more"),
    switch(no_effect("initial-election-tick-advance", "true", "the first election is not delayed unnecessarily")),
    same("listen-peer-urls", "Unix sockets are refused"),
    same("listen-client-urls", ""),
    same("listen-client-http-urls", "health and metrics are on --listen-client-urls as well"),
    no_effect("max-snapshots", "0|5", "obsolete files are deleted automatically"),
    no_effect("max-wals", "0|5", "obsolete files are deleted automatically"),
    same("quota-backend-bytes", "the default follows the memory and the volume"),
    no_effect("backend-bbolt-freelist-type", "map", NO_BBOLT),
    no_effect("backend-batch-interval", "0|0s|100ms", NO_BBOLT),
    no_effect("backend-batch-limit", "0|10000", NO_BBOLT),
    same("max-txn-ops", ""),
    same("max-request-bytes", "8 MiB at most"),
    no_effect("max-concurrent-streams", "4294967295", "one connection has 100000 at most"),
    switch(no_effect(
        "enable-grpc-gateway",
        "true",
        "the JSON gateway is always enabled and requires the same certificates as gRPC",
    )),
    no_effect("grpc-keepalive-min-time", "5s", "client pings are not rate-limited"),
    no_effect("grpc-keepalive-interval", "2h|2h0m0s", "idle connections are pinged every 60 s"),
    no_effect("grpc-keepalive-timeout", "20s", "an unresponsive connection is closed after 90 s"),
    switch(no_effect("socket-reuse-port", "false", "a port cannot be shared between processes")),
    switch(no_effect("socket-reuse-address", "false", "address reuse is always enabled")),
    no_effect("raft-read-timeout", "5s", "a peer connection is replaced after 5 s without progress"),
    no_effect("raft-write-timeout", "5s", "a peer connection is replaced after 5 s without progress"),
    same("initial-advertise-peer-urls", "defaults to this member's URLs in --initial-cluster, or to its listen URLs"),
    same("initial-cluster", "defaults to a cluster of only this member"),
    same("initial-cluster-state", ""),
    same("initial-cluster-token", "a joining member must have the same token, or none"),
    same("advertise-client-urls", "defaults to --listen-client-urls"),
    refused("discovery", "", NO_DISCOVERY),
    refused("discovery-endpoints", "", NO_DISCOVERY),
    refused("discovery-token", "", NO_DISCOVERY),
    refused("discovery-srv", "", NO_DISCOVERY),
    no_effect("discovery-srv-name", "", NO_DISCOVERY),
    no_effect("discovery-fallback", "proxy|exit", NO_DISCOVERY),
    no_effect("discovery-proxy", "", NO_DISCOVERY),
    no_effect("discovery-dial-timeout", "2s", NO_DISCOVERY),
    no_effect("discovery-request-timeout", "5s", NO_DISCOVERY),
    no_effect("discovery-keepalive-time", "2s", NO_DISCOVERY),
    no_effect("discovery-keepalive-timeout", "6s", NO_DISCOVERY),
    switch(no_effect("discovery-insecure-transport", "true", NO_DISCOVERY)),
    switch(no_effect("discovery-insecure-skip-tls-verify", "false", NO_DISCOVERY)),
    no_effect("discovery-cert", "", NO_DISCOVERY),
    no_effect("discovery-key", "", NO_DISCOVERY),
    no_effect("discovery-cacert", "", NO_DISCOVERY),
    no_effect("discovery-user", "", NO_DISCOVERY),
    no_effect("discovery-password", "", NO_DISCOVERY),
    switch(no_effect("strict-reconfig-check", "true", "a change that would break the quorum is always refused")),
    switch(no_effect("pre-vote", "true", "pre-vote is always enabled")),
    same("auto-compaction-retention", ""),
    same("auto-compaction-mode", ""),
    switch(no_effect("enable-v2", "false", NO_V2)),
    no_effect("enable-v2v3", "", NO_V2),
    no_effect("v2-deprecation", "not-yet|write-only|write-only-drop-data|gone", NO_V2),
    same("cert-file", ""),
    same("key-file", ""),
    switch(same("client-cert-auth", "--trusted-ca-file already requires client certificates")),
    no_effect("client-cert-file", "", "a member does not connect to its own client port"),
    no_effect("client-key-file", "", "a member does not connect to its own client port"),
    same("client-crl-file", REVOCATION),
    refused("client-cert-allowed-hostname", "", "restrict callers with --client-cert-allowed-cn"),
    same("trusted-ca-file", ""),
    switch(same("auto-tls", "refused together with flags that verify client certificates")),
    same("peer-cert-file", ""),
    same("peer-key-file", ""),
    switch(same("peer-client-cert-auth", "members always present certificates when they use TLS")),
    same("peer-trusted-ca-file", ""),
    same("peer-cert-allowed-cn", ""),
    refused("peer-cert-allowed-hostname", "", "restrict callers with --peer-cert-allowed-cn"),
    switch(same("peer-auto-tls", "refused together with flags that verify peer certificates")),
    refused("peer-client-cert-file", "", ONE_CERTIFICATE),
    refused("peer-client-key-file", "", ONE_CERTIFICATE),
    switch(no_effect(
        "peer-skip-client-san-verification",
        "false",
        "the addresses in a caller's certificate are never checked",
    )),
    same("self-signed-cert-validity", ""),
    same("peer-crl-file", REVOCATION),
    same("cipher-suites", "applies to TLS 1.2 only; suites without ECDHE and AEAD are skipped with a warning"),
    same("cors", "by default no origin is allowed; also applies to WebSocket"),
    refused("host-whitelist", "*", "the Host header is not checked: require client certificates"),
    same("tls-min-version", "connections between members always use TLS 1.3"),
    same("tls-max-version", ""),
    same("auth-token", "ES512 is not supported"),
    same("bcrypt-cost", ""),
    same("auth-token-ttl", ""),
    switch(no_effect("enable-pprof", "false", "there is no built-in profiler: use perf")),
    no_effect("metrics", "basic|extensive", "all metrics are always exported"),
    same("listen-metrics-urls", ""),
    no_effect("logger", "zap|default", "logs are text, or JSON with --log-format"),
    same("log-outputs", "`systemd/journal` means standard error"),
    same("log-level", ""),
    same("log-format", "defaults to text (console)"),
    switch(same("enable-log-rotation", "applies to every log file")),
    same("log-rotation-config-json", "the names of rotated files always use UTC"),
    switch(same("enable-distributed-tracing", "spans do not contain keys")),
    same("distributed-tracing-address", ""),
    same("distributed-tracing-service-name", ""),
    same("distributed-tracing-instance-id", "defaults to --name"),
    same("distributed-tracing-sampling-rate", ""),
    refused("proxy", "off", "proxy mode is not supported: connect clients directly to the members"),
    no_effect("proxy-failure-wait", "5000", "proxy mode is not supported"),
    no_effect("proxy-refresh-interval", "30000", "proxy mode is not supported"),
    no_effect("proxy-dial-timeout", "1000", "proxy mode is not supported"),
    no_effect("proxy-write-timeout", "5000", "proxy mode is not supported"),
    no_effect("proxy-read-timeout", "0", "proxy mode is not supported"),
    no_effect("feature-gates", "InitialCorruptCheck=true|CompactHashCheck=true", "there are no feature gates"),
    switch(no_effect("initial-corrupt-check", "true|false", HASHES)),
    no_effect("corrupt-check-time", "0s", COMPARED_PERIODICALLY),
    switch(no_effect("compact-hash-check-enabled", "true|false", HASHES)),
    no_effect("compact-hash-check-time", "1m|1m0s", COMPARED_PERIODICALLY),
    switch(no_effect(
        "enable-lease-checkpoint",
        "false",
        "the remaining TTL is always saved once half of it has passed",
    )),
    switch(no_effect(
        "enable-lease-checkpoint-persist",
        "false",
        "the remaining TTL is always saved once half of it has passed",
    )),
    no_effect("compaction-batch-limit", "0|1000", "compaction does not block requests"),
    no_effect("compaction-sleep-interval", "10ms", "compaction does not block requests"),
    same("watch-progress-notify-interval", ""),
    no_effect("downgrade-check-time", "5s", "there are no downgrades yet"),
    switch(no_effect("memory-mlock", "false", "memory is not locked: give the member enough memory and disable swap")),
    no_effect("warning-apply-duration", "100ms", "--warning-unary-request-duration logs slow requests"),
    same("warning-unary-request-duration", "0 turns the slow-request log off"),
    switch(no_effect("txn-mode-write-with-shared-buffer", "true|false", NO_BBOLT)),
    no_effect("bootstrap-defrag-threshold-megabytes", "0", "there is nothing to defragment"),
    switch(no_effect("stop-grpc-service-on-defrag", "true|false", "there is nothing to defragment")),
    same("max-learners", ""),
    switch(same(
        "force-new-cluster",
        "starts a new incarnation, takes effect only once, and is refused while a quorum responds",
    )),
    switch(no_effect("unsafe-no-fsync", "false", "acknowledged writes are always on disk")),
];
