//! Runs the examples in the help texts of `z4t`. People copy them, so they must work.
//!
//! `z4t __examples` prints all examples. They run in the order of the commands, on a server that has what they need:
//! the queues `shop/mail` and `shop/reports`, some tasks, one of them dead, and a file with orders. They must end with
//! exit code 0; their output is not checked.

use std::path::Path;

use anyhow::{Result, bail};

use super::Sandbox;

/// Commands that create the queues and tasks that the examples in the help texts need.
const PREPARE: [&str; 11] = [
    r#"echo 'schedule = [{ queue = "shop/carts", name = "sweep", cron = "@hourly" }]' > schedules.toml"#,
    "z4 secret new > z4.secret",
    "printf '\\nput config/size 7\\n' > change.txt",
    "printf '{\"order\":1}\\n{\"order\":2}\\n' > orders.jsonl",
    "z4t queue set shop/mail --events-kept 1000 --create",
    "z4t task push shop/mail 'hello' --meta customer=c7 --max-attempts 1",
    "z4t consume shop/mail --count 1 --nack 'timeout of the relay'",
    "z4t schedule create shop/reports daily --cron @daily --payload report",
    "z4t queue create shop/bills",
    "z4t consume shop/quotes --exec cat > /dev/null 2>&1 &",
    "mkdir -p ~/.config/fish/completions",
];
/// The help texts of `z4t` contain examples, and some of these need a certain queue, task or schedule. For each
/// such command of `z4t`: what to run before its examples.
const BEFORE: [(&str, &str); 12] = [
    ("consume", "z4t task push shop/mail 'hello' --repeat 20"),
    ("queue create", "z4t queue delete shop/bills"),
    ("queue policy delete", "z4t queue policy set 'shop/*' --ttl 1d"),
    ("schedule", "z4t schedule delete shop/reports daily"),
    ("schedule create", "z4t schedule delete shop/reports daily; z4t schedule delete shop/polls quick"),
    ("schedule delete", "z4t schedule set shop/reports daily --cron @daily --create"),
    ("task get", "z4t task push shop/mail 'the bill' --key order-7 --key-policy keep"),
    ("task explain", "z4t task push shop/mail 'the bill' --key order-7 --key-policy keep"),
    (
        "task free-key",
        "z4t task cancel $(z4t task push shop/mail 'hello' --key welcome-ann --key-window 1d --delay 1h)",
    ),
    ("task send-back", "LETTER=$(z4t task push shop/dead 'hello' --meta z4.dead.queue=shop/letters)"),
    ("task list", "z4t task push shop/mail 'hello'"),
    ("queue delete", "z4t queue set shop/bills --ttl 1d --create"),
];
/// Commands of `z4t` whose examples need a second host, `z4 dev`, or another shell than `sh`.
const ELSEWHERE: [&str; 24] = [
    "shard salvage",
    "host can-stop",
    "host keep",
    "restore",
    "rescue plan",
    "rescue apply",
    "rescue takeover",
    "kv import",
    "clock",
    "clock advance",
    "host add",
    "host remove",
    "host drain",
    "host undrain",
    "add-peer",
    "remove-peer",
    "shard transfer-leader",
    "shard move",
    "replica create",
    "replica delete",
    "replica promote",
    "replica demote",
    "completions",
    "info",
];
/// Commands of `z4t` that run until somebody stops them.
const ENDLESS: [&str; 1] = ["queue top"];

/// Runs all examples in the help texts of `z4t` and returns how many there are.
///
/// # Errors
/// If an example fails. The message contains the first such example.
pub(super) fn run(programs: &Path) -> Result<usize> {
    let Sandbox { shell, .. } = &mut Sandbox::new(programs)?;
    shell.run("HOME=$PWD", &[])?;
    for command in PREPARE {
        let printed = shell.run(command, &[])?;
        if printed.contains("(exit code") {
            bail!("cannot prepare the examples: `{command}` printed\n{printed}");
        }
    }
    let examples = shell.run("z4t __examples", &[])?;
    let (mut count, mut last) = (0, "");
    for line in examples.lines() {
        let Some((of, example)) = line.split_once('\t') else { bail!("not an example: {line}") };
        if ELSEWHERE.contains(&of) {
            continue;
        }
        for (_, command) in BEFORE.iter().filter(|(name, _)| *name == of && last != of) {
            shell.run(command, &[])?;
        }
        last = of;
        let end = if ENDLESS.contains(&of) { " --count 1" } else { "" };
        let printed = shell.run(&format!("{example}{end}"), &[])?;
        if printed.contains("(exit code") {
            bail!("{of}: `{example}` printed\n{printed}");
        }
        count += 1;
    }
    Ok(count)
}
