//! Logins through OpenID Connect issuers: a company's identity provider, and Kubernetes.
//!
//! An issuer signs a JWT that says who somebody is, for whom it is meant, and until when. It publishes the public keys
//! at a well-known URL. So a host can check a JWT by itself, and needs the issuer only to learn new keys.
//!
//! ```text
//!   program ── JWT ─────────────────────────► issuer.rs ──► keys.rs ──► claims.rs ──► a name and roles
//!   browser ── code ──► code_flow.rs ── JWT ──┘    └── fetches the keys in the background
//! ```
//!
//! # Invariants
//! - A JWT chooses among the configured issuers, and nothing else. No URL or key in it is used.
//! - Keys are dropped only when the issuer has sent others. An outage locks nobody out who could log in before.
//!
//! # Not here
//! - What a user may do, and the sessions of browsers: `z4-service`.
//! - Refresh tokens, the userinfo endpoint, and logging out at the issuer.
//!
//! Sources: OpenID Connect Core §3.1.3.7 and Discovery §4; RFC 7636 (PKCE); RFC 8725; ADR-0051.

mod claims;
mod code_flow;
mod config;
mod http;
mod issuer;
mod issuers;
mod keys;
mod signatures;

pub use claims::ClaimMapping;
pub use config::{Config, Error};
pub use issuers::TrustedIssuers;
