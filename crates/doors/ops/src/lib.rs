//! The HTTP door: `/metrics` for Prometheus, the health checks `/healthz` and `/readyz`, and the dashboard.
//!
//! It is HTTP/1 on its own port. So it answers even if the gRPC port is busy, and can be closed to users.
//!
//! # Not here
//! - The gRPC health service: the api door has it. The pages of the dashboard: `z4-dashboard`.

mod listener;
mod metrics;
mod server;
mod text;

pub use server::{ExtraMetricsSource, metrics_route, serve};

/// The topic of the warning that the metric `z4_backups_failing` shows. See `HostHandle::set_warning`.
pub const BACKUPS_TOPIC: &str = "backups";
