//! File systems in files, which a test can freeze or fill.
//!
//! Not even SIGKILL ends a process that writes to a frozen file system. So dropping a [`Disk`] thaws it. In case the
//! test itself is killed, a watchdog outside its namespaces does that too, after a deadline.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::tools::shell;

/// Starts the watchdog, and then runs its arguments. It learns each folder from a pipe, and ends with the test.
pub(crate) const WITH_WATCHDOG: &str = r#"mkfifo "$TMPDIR/frozen"
setsid -f sh -c 'while read -r folder; do
  (cd "/proc/$0/root$folder" && sleep 240 && fsfreeze --unfreeze .) &
done <"$TMPDIR/frozen"' $$ >/dev/null 2>&1
exec "$@" 3>"$TMPDIR/frozen""#;

/// A mounted ext4 file system. Drop it before the processes that use it.
pub(super) struct Disk(PathBuf);

impl Disk {
    /// Mounts a new file system on `folder`, with a copy of what is in there.
    pub(super) async fn mount(folder: &Path) -> Result<Self> {
        std::fs::create_dir_all(folder)?;
        shell(
            folder,
            r#"mkfs.ext4 -q -m 0 -d . "$PWD.disk" 600M; mount -o loop,noinit_itable "$PWD.disk" "$PWD""#,
        )
        .await?;
        Ok(Self(folder.to_owned()))
    }

    pub(super) async fn freeze(&self) -> Result<()> {
        shell(&self.0, r#"pwd >"$TMPDIR/frozen"; fsfreeze --freeze ."#).await.map(drop)
    }

    /// Leaves less space than z4 reserves.
    pub(super) async fn fill(&self) -> Result<()> {
        shell(&self.0, "fallocate -l $(($(stat -f -c '%a * %S' .) - 24000000)) ballast").await.map(drop)
    }

    /// Ends both faults. That fails only if the disk does not have them.
    pub(super) fn heal(&self) {
        drop(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).output());
        drop(std::fs::remove_file(self.0.join("ballast")));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.heal();
        drop(Command::new("umount").arg("--lazy").arg(&self.0).output());
    }
}
