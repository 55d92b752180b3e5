//! Tests the driver through its public interface.

mod cluster;
mod time;
