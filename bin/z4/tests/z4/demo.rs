//! The README's first command works, with few tasks.

use std::process::Command;

#[test]
fn the_demo_loses_nothing_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().expect("a folder");
    let demo = Command::new(crate::Z4)
        .args(["demo", "--tasks", "2000", "--data"])
        .arg(dir.path())
        .output()
        .expect("runs");
    let said = String::from_utf8_lossy(&demo.stdout) + String::from_utf8_lossy(&demo.stderr);
    assert!(demo.status.success(), "{said}");
    for words in
        ["kill -9", "is the new leader", "pushed 2,000 = delivered 2,000 = acked 2,000", "nothing lost"]
    {
        assert!(said.contains(words), "{words} is missing: {said}");
    }
    assert_eq!(dir.path().read_dir().expect("is there").count(), 0);
}
