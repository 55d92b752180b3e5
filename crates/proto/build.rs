//! Compiles the .proto files in Rust (protox), so that nobody needs protoc.
//!
//! It writes the Rust code of package `z4.v1` and of etcd's API, and the file descriptor set that reflection serves.

use std::path::PathBuf;

use prost::Message as _;
use tonic_prost_build::{Config, configure};

const FILES: [&str; 14] = [
    "z4/v1/tasks.proto",
    "z4/v1/workers.proto",
    "z4/v1/steps.proto",
    "z4/v1/queues.proto",
    "z4/v1/schedules.proto",
    "z4/v1/events.proto",
    "z4/v1/insights.proto",
    "z4/v1/alerts.proto",
    "z4/v1/admin.proto",
    "z4/v1/cluster.proto",
    "z4/v1/sql.proto",
    "z4/v1/access.proto",
    "z4/v1/recovery.proto",
    "z4/v1/upgrades.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?).join("z4.v1.bin");
    std::fs::write(&out, descriptors.encode_to_vec())?;
    let keda = protox::compile(["keda.proto"], ["proto"])?;
    std::fs::write(out.with_file_name("keda.bin"), keda.encode_to_vec())?;
    descriptors.file.extend(keda.file);
    descriptors.file.extend(protox::compile(["etcd.proto"], ["proto"])?.file);
    // Requests must know the names of their types. With these, a host finds the method when it forwards a request.
    let mut config = Config::new();
    config.enable_type_names();
    // `bytes`: payloads share the memory of the frame that they arrived in. `btree_map`: metadata is sorted by
    // key, as in the log.
    configure()
        .bytes(".")
        .btree_map(".")
        .codec_path("crate::codec::StreamCodec")
        .compile_fds_with_config(descriptors, config)?;

    for name in ["z4.v1.rs", "etcdserverpb.rs", "externalscaler.rs"] {
        let path = out.with_file_name(name);
        std::fs::write(&path, erase_unary_types(&std::fs::read_to_string(&path)?))?;
    }
    Ok(())
}

/// Makes the generated unary methods use `src/unary.rs`. tonic has no option for this.
///
/// A method that does not look as expected is left unchanged, so a newer tonic cannot break a user's build. A unit test
/// reports that case to us.
fn erase_unary_types(code: &str) -> String {
    const TYPED_CODEC: &str = "let codec = crate::codec::StreamCodec::default();";
    const CLIENT_CALL: &str = "self.inner.unary(req, path, codec)";
    const SERVER_CALL: &str = "grpc.unary(method, req)";

    // Each method creates its codec, and then makes one call with it.
    let mut methods = code.split(TYPED_CODEC);
    let mut rewritten = methods.next().unwrap_or_default().to_owned();
    for method in methods {
        if method.contains(CLIENT_CALL) {
            rewritten += &method.replace(CLIENT_CALL, "crate::unary::call(&mut self.inner, req, path)");
        } else if method.contains(SERVER_CALL) {
            let call = "crate::unary::serve(&mut grpc, crate::unary::ErasedHandler::new(method), req)";
            rewritten += "let codec = crate::unary::ErasedCodec::for_method(&method);";
            rewritten += &method.replace(SERVER_CALL, call);
        } else {
            rewritten.extend([TYPED_CODEC, method]);
        }
    }
    rewritten
}
