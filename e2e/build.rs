//! Compiles the .proto files of `quorate-proto`. `tests/generated.rs` compares the result with the committed code.

use std::error::Error;
use std::path::Path;

use prost::Message;

const PROTO_DIR: &str = "../common/proto/proto";
const FILES: [&str; 20] = [
    "etcd/mvccpb/kv.proto",
    "etcd/authpb/auth.proto",
    "etcd/etcdserverpb/kv.proto",
    "etcd/etcdserverpb/watch.proto",
    "etcd/etcdserverpb/lease.proto",
    "etcd/etcdserverpb/cluster.proto",
    "etcd/etcdserverpb/maintenance.proto",
    "etcd/etcdserverpb/auth.proto",
    "etcd/v3lockpb/lock.proto",
    "etcd/v3electionpb/election.proto",
    "grpc/health/v1/health.proto",
    "quorate/admin/v1/admin.proto",
    "quorate/v1/transactions.proto",
    "quorate/v1/register.proto",
    "quorate/v1/restore.proto",
    "quorate/v1/archive.proto",
    "quorate/v1/usage.proto",
    "quorate/v1/quota.proto",
    "quorate/v1/replica.proto",
    "quorate/v1/diagnostics.proto",
];

/// Messages that contain passwords, hashes or tokens. `Debug` is not derived for them, because `quorate-proto` provides
/// its own implementation.
const SECRET: [&str; 5] = [
    ".authpb.User",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PROTO_DIR}");
    let descriptors = protox::compile(FILES, [PROTO_DIR])?;
    // The descriptors are used by server reflection and the JSON gateway.
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin"), descriptors.encode_to_vec())?;
    // With `Bytes` fields, keys and values are not copied between the socket and the log.
    tonic_prost_build::configure().bytes(".").skip_debug(SECRET).compile_fds(descriptors)?;
    Ok(())
}
