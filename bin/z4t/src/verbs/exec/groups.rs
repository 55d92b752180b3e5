//! The process groups of running commands, and the guard that kills them if `z4t` dies.
//!
//! When `z4t` is killed, its tasks go to other workers. If their commands went on, these tasks would run twice at once.
//! A process that gets SIGKILL cannot clean up, so a small shell does it: we write the list of groups to its input
//! whenever that changes. When the input ends, we are gone, and it kills the groups of the last list.
//!
//! A group's id is known only after its process has been spawned, and `z4t` can die in between. So a command doesn't
//! start until it has read [`START`], which we send once the guard has the id.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{ChildStdin, Command, Stdio};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Child;

/// It ignores the signals that a service manager sends to all our processes, so that it is the last one to end.
const SCRIPT: &str = r#"trap '' HUP INT TERM
last=
while read -r groups; do last=$groups; done
for group in $last; do kill -s KILL -- "-$group"; done"#;

/// The start signal, which we write to each command's stdin before the payload.
pub(super) const START: &[u8] = b"\n";

/// Returns arguments that make `sh` wait for [`START`] and then run `command`. If stdin closes first, `sh` exits.
pub(super) fn gated(command: &str) -> [&str; 4] {
    ["-c", r#"read -r z4_start && exec sh -c "$1""#, "sh", command]
}

/// The input of the guard, and the groups that it knows of.
pub(super) struct Guard(Mutex<(ChildStdin, BTreeSet<u32>)>);

/// The processes of one command. They are killed when this is dropped.
pub(super) struct Group<'a> {
    guard: &'a Guard,
    id: Option<u32>,
}

impl Guard {
    pub(super) fn start() -> std::io::Result<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, "z4t-guard"]).process_group(0);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self(Mutex::new((shell.stdin.take().expect("it is piped"), BTreeSet::new()))))
    }

    /// Begins to guard the group that `leader` has founded.
    pub(super) fn watch(&self, leader: &Child) -> Group<'_> {
        self.change(|groups| groups.extend(leader.id()));
        Group { guard: self, id: leader.id() }
    }

    /// Sends a signal to all running commands.
    pub(super) fn signal_all(&self, signal: Signal) {
        let (_, groups) = &*self.0.lock();
        groups.iter().for_each(|id| signal_group(*id, signal));
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<u32>)) {
        let (input, groups) = &mut *self.0.lock();
        change(groups);
        let line = groups.iter().map(u32::to_string).collect::<Vec<_>>().join(" ") + "\n";
        // If somebody has killed the guard, we go on without it.
        let _ = input.write_all(line.as_bytes());
    }
}

impl Group<'_> {
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(id) = self.id {
            signal_group(id, signal);
        }
    }

    /// Lets go of a command that has ended by itself. What it has started in the background can go on.
    pub(super) fn release(mut self) {
        self.forget();
    }

    fn forget(&mut self) {
        if let Some(id) = self.id.take() {
            self.guard.change(|groups| groups.retain(|group| *group != id));
        }
    }
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.forget();
    }
}

fn signal_group(id: u32, signal: Signal) {
    if let Some(group) = Pid::from_raw(id.cast_signed()) {
        // It may have ended by itself.
        let _ = kill_process_group(group, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_does_not_start_if_its_worker_dies_before_guarding_it() {
        let ended = Command::new("sh").args(gated("echo started")).stdin(Stdio::null()).output();
        assert_eq!(ended.expect("sh runs").stdout, b"");
    }
}
