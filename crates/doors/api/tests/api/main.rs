//! Tests the task API with real clients: on one host, and on a cluster of three.

mod cluster;
mod door;
