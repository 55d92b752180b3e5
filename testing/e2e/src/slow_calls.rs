//! Makes some system calls of a running host slow, with a preloaded library. That needs a C compiler, but no root.

use std::time::Duration;

use anyhow::Result;
use z4_testkit::Servers;

use crate::tools::shell;

/// A delay that outlasts every test.
pub(crate) const FOR_EVER: Duration = Duration::from_secs(3_600);

/// The calls that can be delayed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SlowCall {
    Fsync,
    Read,
    /// Reads in the thread pool, where long turns run.
    PoolRead,
    Stderr,
    Dns,
}

/// Gives all servers the library for their next start.
pub(crate) async fn preload(servers: &mut Servers) -> Result<()> {
    let folder = servers.folder().to_owned();
    std::fs::write(folder.join("slow_calls.c"), include_str!("slow_calls.c"))?;
    shell(&folder, "cc -shared -fPIC -o slow_calls.so slow_calls.c -ldl").await?;
    for server in servers.iter_mut() {
        let prefix = folder.join(&server.id);
        server.set("LD_PRELOAD", folder.join("slow_calls.so"));
        server.set("SLOW_CALLS", prefix);
    }
    Ok(())
}

impl SlowCall {
    /// Lets each such call of a host wait for `delay`. Zero also releases those that are waiting.
    pub(crate) fn set(self, servers: &Servers, at: usize, delay: Duration) -> Result<()> {
        let path = servers.folder().join(format!("{}.{self:?}", servers[at].id).to_lowercase());
        Ok(std::fs::File::create(path)?.set_len(delay.as_millis() as u64)?)
    }
}
