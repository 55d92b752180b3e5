//! Compiles the descriptors of etcd's API. Its `Authenticate` is the one method whose request is read before a login.

const FOLDERS: [&str; 2] = ["../../crates/proto/proto", "../../crates/doors/etcd/proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut compiler = protox::Compiler::new(FOLDERS)?;
    for folder in FOLDERS {
        println!("cargo:rerun-if-changed={folder}");
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_file() {
                compiler.open_file(path)?;
            }
        }
    }
    let descriptors = compiler.include_imports(true).encode_file_descriptor_set();
    Ok(std::fs::write(std::env::var("OUT_DIR")? + "/etcd.bin", descriptors)?)
}
