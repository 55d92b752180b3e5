//! Has no code. Its manifest asks for every feature that some crate of the workspace needs from a dependency.
//!
//! The tests of the other crates depend on it. So `cargo test -p z4-host` gets the same `tokio` as the tests of the
//! whole workspace, and nothing is compiled twice. `cargo xtask check` says when a line is missing. The programs that
//! we ship do not depend on it, and neither do users of our libraries.
//!
//! Sources: the "workspace hack" of rustc and of cargo-hakari. Cargo's own `resolver.feature-unification` will replace
//! this crate when it is stable.
