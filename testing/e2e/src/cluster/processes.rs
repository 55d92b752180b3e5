//! Hosts as processes on this machine.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use z4_testkit::Servers;

use super::fleet::Fleet;
use super::z4t_command::Z4tCommand;

/// Several hosts that are not started yet. Dropping this kills the processes and deletes their data.
pub(crate) struct Processes {
    pub(crate) servers: Servers,
    tool: Z4tCommand,
}

impl Processes {
    /// The first host forms a cluster alone. The others wait until the test adds them to it.
    pub(crate) fn by_hand(programs: &Path, count: usize) -> Result<Self> {
        let mut servers =
            Servers::unformed(&std::env::temp_dir(), count, || Command::new(programs.join("z4")))?;
        servers[0].set("Z4_BOOTSTRAP_CLUSTER", "true");
        Ok(Self::new(programs, servers))
    }

    /// Every host gets the list of all hosts, and they form the cluster by themselves.
    pub(crate) fn together(programs: &Path, count: usize) -> Result<Self> {
        Ok(Self::new(
            programs,
            Servers::new(&std::env::temp_dir(), count, || Command::new(programs.join("z4")))?,
        ))
    }

    fn new(programs: &Path, mut servers: Servers) -> Self {
        // A replica on every host, so that the cluster survives the loss of any minority.
        // For an odd number of hosts, that is the default.
        let count = servers.len();
        if count.is_multiple_of(2) {
            servers.iter_mut().for_each(|server| server.set("Z4_REPLICATION", count.to_string()));
        }
        Self { servers, tool: Z4tCommand::new(programs) }
    }
}

impl Fleet for Processes {
    fn len(&self) -> usize {
        self.servers.len()
    }

    fn id(&self, at: usize) -> String {
        self.servers[at].id.clone()
    }

    fn service(&self, at: usize) -> String {
        self.servers[at].service.address()
    }

    fn peer(&self, at: usize) -> String {
        self.servers[at].peer.address()
    }

    fn start(&mut self, at: usize) -> Result<()> {
        self.servers[at].start()
    }

    fn stop(&mut self, at: usize) -> Result<()> {
        self.servers[at].stop()
    }

    fn tool(&self) -> &Z4tCommand {
        &self.tool
    }

    fn log_tail(&self, at: usize) -> String {
        self.servers[at].log_tail()
    }
}
