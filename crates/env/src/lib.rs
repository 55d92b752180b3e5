//! Time, randomness, files and the network, as traits with their real implementations. No other crate touches them
//! directly.
//!
//! Everything that can differ between two runs of z4 comes in through these traits. So the simulator (`z4-sim`) can
//! replace them by a virtual clock, a seeded random generator, a disk that loses unsynced data and a network that loses
//! messages. The same seed then gives exactly the same run.
//!
//! # Not here
//! - The simulated implementations: `z4-sim`.
//! - tokio: the core never awaits, and sockets are opened by `z4-net`.

mod clock;
mod cpu;
pub mod disk;
mod log_limiter;
mod net;
mod rng;

pub use clock::{Clock, RealClock};
pub use cpu::share_cpu;
pub use disk::{DirLock, Disk, DiskTurn, File, OpenMode, RealDisk, Space, Urgency};
pub use log_limiter::LogLimiter;
pub use net::{Frame, Net};
pub use rng::{Rng, SeededRng, entropy};
