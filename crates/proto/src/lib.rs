//! The gRPC API: its .proto files, the code generated from them, and conversions of its plain values and errors.
//!
//! Only the doors and the client use the generated types. Everything behind the doors uses `z4-types` and `z4-tasks`.
//!
//! # Not here
//! - Servers and clients: `z4-api` and `z4-client`.
//! - Conversions to the types of `z4-tasks`. They are in `z4-api`, so that clients do not compile the state machine.
//! - The protocol between hosts and the log. They do not use protobuf; see `docs/FORMATS.md`.

mod alerts;
mod codec;
pub mod convert;
pub mod gather;
pub mod partial;
pub mod removals;
pub mod settings;

mod shards;
mod state;
pub mod status;
mod unary;

pub use prost_types::{Duration, FieldMask, Timestamp};
pub use shards::{failures_tolerated, impairment};

/// The generated code of the package `z4.v1`: messages, clients and server traits. The .proto files are easier to read.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::disallowed_methods, clippy::disallowed_types)]
pub mod v1 {
    tonic::include_proto!("z4.v1");
}

/// The generated code of etcd's API, which the key-value store offers: messages, clients and server traits.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::disallowed_methods, clippy::disallowed_types)]
pub mod etcd {
    tonic::include_proto!("etcdserverpb");
}

/// The generated code of KEDA's external scaler.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::disallowed_methods, clippy::disallowed_types)]
pub mod keda {
    tonic::include_proto!("externalscaler");

    /// The descriptors of this package.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/keda.bin"));
}

/// The name of the gRPC metadata with the request id of a key-value transaction: 32 hexadecimal digits. A transaction
/// that is repeated with the same id runs only once. etcd has no such thing.
pub const KV_REQUEST_ID: &str = "z4-request-id";

/// The name of the gRPC metadata that identifies a cluster. Answers carry it. A client sends back the first value that
/// it has seen, and hosts of other clusters then refuse its calls (ADR-0028).
pub const CLUSTER: &str = "z4-cluster";

/// Before a name in [`CLUSTER`], this means a restored successor of that cluster, and not that cluster itself. A client
/// that gets such a name uses it from then on (ADR-0041).
pub const SUCCESSOR_OF: &str = "after-";

/// The descriptors of the package `z4.v1`, as an encoded `google.protobuf.FileDescriptorSet`. Used for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/z4.v1.bin"));

/// Largest gRPC message, bytes. Set this limit on both sides, since tonic's default of 4 MiB is too small for a full
/// batch.
pub const MESSAGE_BYTES_MAX: usize = z4_types::limits::FRAME_BYTES_MAX;

pub use z4_types::reason;

#[cfg(test)]
mod tests {
    #[test]
    fn the_proto_files_have_all_that_was_released() {
        z4_golden::pin_proto("proto-z4", crate::FILE_DESCRIPTOR_SET);
        z4_golden::pin_proto("proto-keda", crate::keda::FILE_DESCRIPTOR_SET);
    }
}
