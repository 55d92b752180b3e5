//! Compiles the .proto file of the calls between hosts in Rust (protox), so that nobody needs protoc.

use std::path::PathBuf;

use prost::Message as _;
use tonic_prost_build::{Config, configure};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["views.proto"], ["proto"])?;
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("views.bin"), descriptors.encode_to_vec())?;
    // The port finds a request's method by the name of its type.
    let mut config = Config::new();
    config.enable_type_names();
    configure().build_client(false).compile_fds_with_config(descriptors, config)?;
    Ok(())
}
