//! Runs users' state machines away from the driver's thread.
//!
//! # The problem
//! One thread runs all shards of a host. That is fine for our own machines, whose calls take microseconds. A user's
//! machine may take a second, hang for ever, or panic, and the other shards must not notice.
//!
//! The simplest solution gives each machine a thread and a lock on its rows. But then a thousand idle shards need a
//! thousand threads, a machine that hangs blocks the checkpoint that waits for its lock, and a panic leaves half an
//! entry in the rows.
//!
//! # Our solution
//! The machine is a value that travels. While there is nothing to do, it rests with its replica. When entries are
//! committed or questions arrive, the driver packs them into a job, together with the machine and a *draft* of the rows
//! ([`z4_store::DraftRows`]). Some thread runs the job. The result brings back the machine, the answers, and the
//! changes of all entries that were completed.
//!
//! ```text
//! driver ── job: machine, draft, entries 8 to 10, questions ──> a thread of the pool (or the simulator)
//!        <─ result: machine, changes of 8 to 10, answers ──────
//! ```
//! Whatever arrives meanwhile goes into the next job, so jobs grow with the load, as batches of the log do.
//!
//! # Invariants
//! - A replica has at most one job with its machine. No method of the machine runs on the driver's thread, nor does its
//!   factory or its `drop`.
//! - The rows of a replica only ever contain whole entries, so checkpoints and snapshots never wait for a machine.
//! - Callers wait at the driver, not in the job. So they get an answer even if the job never ends.
//!
//! # Not here
//! - When jobs start, and what a replica does whose machine has failed: `replica/threaded.rs`.
//!
//! Sources: ADR-0020.

mod files;
mod guard;
mod job;
mod outcomes;
mod pool;
mod readers;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use guard::Watchdog;
pub(crate) use job::{JobOutput, LoadedMachine, Round, RoundDone};
pub use job::{MachineFactory, MachineJob, MachineJobResult, MachineSetup};
pub(crate) use pool::Pool;
pub(crate) use readers::Readers;
