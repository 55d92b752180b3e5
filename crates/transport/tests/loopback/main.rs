//! Tests with real sockets on loopback: what arrives, what is refused, and which failures are survived.

mod common;
mod damage;
mod lanes;
mod questions;
mod refusals;
mod stopping;
