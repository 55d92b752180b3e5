//! Compiles the .proto files of etcd's API in Rust (protox), so that nobody needs protoc.

use std::path::PathBuf;

use prost::Message as _;
use tonic_prost_build::{Config, configure};

/// Where `etcd.proto` is. Its code is in `z4-proto`, because clients need it too.
const SHARED: &str = "../../proto/proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-changed={SHARED}/etcd.proto");
    let descriptors = protox::compile(["etcd.proto", "lock.proto", "election.proto"], ["proto", SHARED])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?).join("etcd.bin");
    std::fs::write(out, descriptors.encode_to_vec())?;
    // The port finds a request's method by the name of its type.
    let mut config = Config::new();
    config.enable_type_names();
    config.extern_path(".etcdserverpb", "::z4_proto::etcd");
    // `bytes`: keys and values share the frame's allocation.
    configure().bytes(".").build_client(false).compile_fds_with_config(descriptors, config)?;
    Ok(())
}
