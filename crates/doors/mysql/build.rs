//! Compiles the messages between hosts in Rust (protox), so that nobody needs protoc.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["views.proto"], ["proto"])?;
    // A test compares them with those of the releases.
    std::fs::write(std::env::var("OUT_DIR")? + "/views.bin", descriptors.encode_to_vec())?;
    Ok(tonic_prost_build::configure().compile_fds(descriptors)?)
}
