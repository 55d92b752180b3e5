//! Makes the guide's examples part of `cargo test`. To run a single page, use `cargo xtask guide PAGE`.

use std::path::Path;
use std::process::Command;

#[test]
fn every_example_in_the_guide_prints_what_its_page_shows() {
    let runner = Path::new(env!("CARGO_BIN_EXE_z4-e2e"));
    let programs = runner.parent().expect("a program is in a folder");
    for program in ["z4", "z4t"] {
        assert!(programs.join(program).exists(), "run `cargo build --bin z4 --bin z4t` first");
    }

    let status = Command::new(runner).args(["guide", "--programs"]).arg(programs).status().expect("starts");
    assert!(status.success(), "see the output above");
}
