//! Tests with real hosts, whose doors are called like those of an etcd.

mod cases;
mod client;
mod failover;
mod hosts;
mod learners;
mod limits;
mod operation;
mod turns;
mod values;
