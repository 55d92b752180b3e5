//! Opens all connections of z4: every port accepts through [`Listener`], and hosts and clients connect with [`dial`].
//!
//! Both return a [`Stream`], which does not show the socket behind it. So whatever must hold for every connection is written
//! once, here. Clippy refuses tokio's own `accept` and `connect` in the other crates.
//!
//! # Not here
//! - How many connections a port allows, and when it closes idle ones. Each port has its own rules for that.
//! - TCP keepalive. The protocols that need to notice a dead connection send their own pings.
//!
//! # Caveats
//! - There is only plain TCP so far, so nothing is encrypted and nobody proves who they are. TLS belongs in this crate.

mod dial;
mod listener;
mod stream;

pub use dial::{Error, dial};
pub use listener::Listener;
pub use stream::{Reader, Stream, Writer};
