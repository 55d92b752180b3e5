//! Opens all of z4's connections: every port accepts through [`Listener`], and hosts and clients connect with [`dial`].
//!
//! Both return a [`Stream`], which does not show the socket behind it. Rules that apply to every connection are
//! therefore implemented once, in this crate. Clippy refuses tokio's own `accept` and `connect` in the other crates.
//!
//! # TLS
//! A secured host has a [`HostTls`], made from a cluster [`ClusterSecret`] or from the operator's files. It wraps an
//! accepted stream in TLS, and [`Stream::remote`] then returns the other side's verified identity. Clients have a
//! [`ClientTls`].
//!
//! ```text
//! secret ──signs──> a host's certificate (for servers)  ──> TlsIdentity::Host: a peer, or an admin on the other ports
//!        └─signs──> a user's certificate (for clients)  ──> TlsIdentity::User
//! ```
//!
//! # Not here
//! - Which connection a port closes when it has used up its [`ConnectionClass`]. Each port has its own rules for that.
//! - TCP keepalive. The protocols that need to notice a dead connection send their own pings.
//! - Tokens, and what a user may do: `z4-service`.
//!
//! Sources: ADR-0031.

mod backoff;
mod certificate;
mod client;
mod descriptors;
mod dial;
mod error;
mod listener;
mod read_ahead;
mod resolver;
mod secret;
#[doc(hidden)]
pub mod simulation;
mod socket;
mod source;
mod stream;
mod tls;
mod tls_material;
mod trust;
mod verifier;

pub use backoff::{Backoff, with_jitter};
pub use certificate::CaHash;
pub use client::ClientTls;
pub use descriptors::{ConnectionClass, connections_shed, set_descriptor_limit};
pub use dial::{connect, machine};
pub use error::{Error, InvalidCredential};
pub use listener::{Listener, check_overlap};
pub use resolver::{Resolver, dial};
pub use secret::{ClusterSecret, UserCertificate};
pub use source::{SecretSource, is_secret};
pub use stream::{RemotePeer, Stream, StreamReader, StreamWriter, TlsIdentity};
pub use tls::{AlpnProtocol, HostTls};
pub use tls_material::{CertificateFiles, TlsConfig};
