//! `z4t -o json` keeps the keys of each release, because people's scripts read them (ADR-0040).
//!
//! The two scripts in this folder have one command in each line. The recordings name these lines, so only add new ones.
//! A command that begins with `-` may fail, and `ID` is the task that was pushed last, or the batch that was opened.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use z4_client::DevServer;
use z4_golden::RecordedFacts;
use z4_testkit::{Servers, isolate};

const Z4T: &str = env!("CARGO_BIN_EXE_z4t");
const ADVICE: &str =
    "People's scripts read these keys of `z4t -o json`. You can add keys, but keep the old ones.";

#[tokio::test]
async fn commands_for_developers_print_the_released_keys() {
    z4_testkit::begin_test();
    let server = DevServer::start_program(Path::new(Z4T).with_file_name("z4")).await.expect("starts");
    let folder = tempfile::tempdir().expect("a folder");
    let keys = run(include_str!("developers.txt"), folder.path(), &format!("-t {}", server.address()));
    z4_golden::pin("z4t-developers", &keys, ADVICE);
}

#[tokio::test]
async fn commands_for_operators_print_the_released_keys() {
    z4_testkit::begin_test();
    let z4 = || Command::new(Path::new(Z4T).with_file_name("z4"));
    let mut servers = Servers::new(&std::env::temp_dir(), 2, z4).expect("a folder");
    servers.secure().expect("a secret");
    for server in servers.iter_mut() {
        server.set("Z4_TASK_SHARDS", "1");
    }
    servers.start().await.expect("they start");
    std::fs::write(servers.folder().join("peer2.address"), servers[1].peer.address()).expect("writes");

    let options = format!("-t {} {}", servers[0].service.address(), super::ADMIN);
    z4_golden::pin("z4t-operators", &run(include_str!("operators.txt"), servers.folder(), &options), ADVICE);
}

/// Runs each line with the shell, and returns the paths of all keys that it prints.
fn run(script: &str, folder: &Path, options: &str) -> RecordedFacts {
    let mut keys = RecordedFacts::new();
    let mut id = String::new();
    for line in script.lines().filter(|line| !line.is_empty()) {
        let words = line.trim_start_matches('-').replace("ID", &id);
        let mut command = Command::new("sh");
        isolate(&mut command).current_dir(folder).env("Z4_CONTEXTS_FILE", folder.join("contexts"));
        command.args(["-c", &format!(r#"z4t() {{ "$0" {options} -o json "$@"; }}; {words}"#), Z4T]);
        let output = command.output().expect("there is a shell");
        assert!(output.status.success() || line.starts_with('-'), "{line}: {output:?}");

        for printed in String::from_utf8_lossy(&output.stdout).lines().map(super::json) {
            add_keys(&format!("{line} | "), &printed, &mut keys);
            if line.starts_with("z4t task push") || line.starts_with("z4t batch open") {
                id = printed["id"].as_str().unwrap_or_default().to_owned();
            }
        }
    }
    keys
}

fn add_keys(path: &str, value: &Value, keys: &mut RecordedFacts) {
    for item in value.as_array().into_iter().flatten() {
        add_keys(&format!("{path}[]"), item, keys);
    }
    for (key, field) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        add_keys(&path, field, keys);
        keys.insert(path, "printed".into());
    }
}
