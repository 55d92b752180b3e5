//! Compiles the messages between hosts in Rust (protox), so that nobody needs protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    Ok(tonic_prost_build::configure().compile_fds(protox::compile(["views.proto"], ["proto"])?)?)
}
