//! Fuzz targets for the parsers that an unauthenticated client can reach: those that run before a login.
//!
//! A [`FuzzTarget`] is one function that takes any bytes, and some valid inputs to start from. It is used in two ways.
//! The normal tests give it a few thousand damaged inputs (`tests/damage.rs`). `cargo xtask fuzz` gives it to
//! libFuzzer, which watches which code each input reaches, and so gets much deeper (`main.rs`).
//!
//! # Not here
//! - The parsers of libraries, such as those of TLS records and of HTTP. Their own projects fuzz them.
//! - Damaged conversations with a running host: `crates/doors/mysql/src/tests/fuzz.rs`.
//!
//! # Caveats
//! - libFuzzer watches only this crate, with the files that it includes. Code in other crates runs, but does not guide
//!   it.

// `cargo test NAME` builds this library's unit tests despite `test = false`. Those of the included files don't compile
// here.
#![cfg(not(test))]

mod targets;

// The included files look for each other at the root of the crate.
use targets::*;

// Cargo would report it as unused.
pub use targets::{FuzzTarget, TARGETS};
use z4_workspace_hack as _;
