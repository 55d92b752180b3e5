//! Tests the store through its public interface, on a disk in memory.

mod cold;
mod costs;
mod crash;
mod install;
mod model;
mod snapshot;
mod support;
