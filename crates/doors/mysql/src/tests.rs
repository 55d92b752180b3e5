//! Tests through the door, with real hosts on loopback. What statements mean is tested in `z4-sql`.

mod cluster;
mod fuzz;
mod hosts;
mod limits;
mod logins;
mod rights;
mod secured;
mod sessions;
mod tables;
