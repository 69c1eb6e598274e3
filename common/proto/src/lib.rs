//! Generated types, clients and servers for the etcd v3 API, the gRPC health protocol and Quorate's own services.
//!
//! The files under `proto/` were written for this project. Their names and field numbers match etcd 3.7, so that etcd's
//! clients work. The code in `generated/` is committed, so that no build needs a protobuf compiler.
//! `cargo xtask generate` rewrites it.

mod redacted;

macro_rules! package {
    ($module:ident, $name:literal) => {
        #[allow(
            missing_debug_implementations,
            clippy::all,
            clippy::pedantic,
            clippy::allow_attributes_without_reason,
            reason = "generated code follows its own style"
        )]
        pub mod $module {
            include!(concat!("generated/", $name, ".rs"));
        }
    };
}

/// A `google.protobuf.FileDescriptorSet` of all these packages.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

package!(mvccpb, "mvccpb");
package!(authpb, "authpb");
package!(etcdserverpb, "etcdserverpb");
package!(v3lockpb, "v3lockpb");
package!(v3electionpb, "v3electionpb");

/// `grpc.health.v1`.
pub mod health {
    package!(v1, "grpc.health.v1");
}

/// `quorate.v1`: the services that etcd does not have.
pub mod quorate {
    package!(v1, "quorate.v1");

    /// `quorate.admin.v1`.
    pub mod admin {
        package!(v1, "quorate.admin.v1");
    }
}

pub use quorate::admin;
