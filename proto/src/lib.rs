//! The protobuf wire formats and their generated types, with one Rust module per protobuf package.
//!
//! `protos/etcd` is etcd's API as published upstream (v3.7.1, without its OpenAPI annotations).
//! `protos/instar` holds Instar's own protocols.

mod alarm;
mod keys;
pub mod leasepb;
mod load;
mod machines;
mod modules;
mod plans;
mod prefix_mistakes;
mod serving;
mod upgrade;

pub use alarm::{Alarm, AlarmKind, LOST_WRITES_ADVICE};
pub use keys::{after_prefix, prefix_end};
pub use machines::is_built_in;
pub use plans::PlanSize;
pub use prefix_mistakes::prefix_mistake;
pub use upgrade::{member_label, upload_disagreement};

/// An encoded `FileDescriptorSet` of all packages below, including the HTTP annotations of etcd's
/// services.
pub static DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

macro_rules! package {
    ($($module:ident = $file:literal),* $(,)?) => {$(
        #[allow(clippy::all, clippy::allow_attributes_without_reason, reason = "generated code")]
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/", $file, ".rs"));
        }
    )*};
}

package! {
    authpb = "authpb",
    etcdserverpb = "etcdserverpb",
    membershippb = "membershippb",
    mvccpb = "mvccpb",
    v3electionpb = "v3electionpb",
    v3lockpb = "v3lockpb",
}

pub mod grpc {
    pub mod health {
        package! { v1 = "grpc.health.v1" }
    }

    pub mod reflection {
        package! { v1 = "grpc.reflection.v1" }
    }
}

pub mod instar {
    package! {
        kv = "instar.kv",
        log = "instar.log",
        peer = "instar.peer",
        v1 = "instar.v1",
    }
}
