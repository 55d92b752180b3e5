//! The threads of users' state machines. A job runs in one step, and its result reaches the driver in another. Jobs
//! overtake each other, and anything can happen in between: checkpoints, snapshots, the removal of the replica.

use z4_host::HostMachine;
use z4_multiraft::{MachineJob, MachineJobResult, ReplicaFault, ShardWork};

use super::SimulatedHost;

/// A job, or its result on the way to the driver.
pub(super) enum Work {
    Job(MachineJob),
    Done(MachineJobResult),
    Turn(Box<ShardWork<HostMachine>>),
}

impl SimulatedHost {
    /// Lets each job take its next steps for as long as `runs` returns true. Returns whether the driver got a result.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn machine_steps(&mut self, mut runs: impl FnMut() -> bool) -> Result<bool, ReplicaFault> {
        let mut has_results = false;
        for work in std::mem::take(&mut self.machine_work) {
            let work = match work {
                Work::Job(job) if runs() => Work::Done(job.run()),
                work => work,
            };
            match work {
                Work::Done(done) if runs() => {
                    has_results = true;
                    self.driver.machine_done(done)?;
                }
                Work::Turn(turn) if runs() => {
                    has_results = true;
                    self.end_turn(*turn)?;
                }
                work => self.machine_work.push(work),
            }
        }
        Ok(has_results)
    }
}
