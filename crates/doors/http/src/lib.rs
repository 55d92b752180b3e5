//! The HTTP door: `/metrics` for Prometheus, and the health checks `/healthz` and `/readyz`.
//!
//! It is HTTP/1 on its own port. So it answers even if the gRPC port is busy, and can be closed to users.
//!
//! # Not here
//! - The gRPC health service: the api door has it.

mod listener;
mod metrics;
mod process;
mod server;
mod text;

pub use metrics::Gauges;
pub use server::{MoreMetrics, metrics_route, serve};
