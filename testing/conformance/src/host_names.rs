//! Gives a process its own host names, so that a case can decide where a name leads. This needs Linux.

use std::path::Path;
use std::process::Command;

/// Returns the same command in a mount namespace whose `/etc/hosts` is the file `hosts`. It keeps its process id.
pub(crate) fn with_hosts(command: &Command, hosts: &Path) -> Command {
    let mut wrapped = Command::new("unshare");
    wrapped.args(["--map-root-user", "--mount", "sh", "-ec", r#"mount --bind "$0" /etc/hosts; exec "$@""#]);
    wrapped.arg(hosts).arg(command.get_program()).args(command.get_args());

    if let Some(folder) = command.get_current_dir() {
        wrapped.current_dir(folder);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}
