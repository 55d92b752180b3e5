//! Opens all doors of a server. A new door is added here, and then the test below checks that it asks the policy.

#[cfg(test)]
mod shares;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use z4_dashboard::Dashboard;
use z4_kv::RevisionRetention;
use z4_mysql::OpenSqlServer;
use z4_ops::ExtraMetricsSource;
use z4_port::PortBuilder;
use z4_service::Service;

/// How the outbox of this process is doing. That door has no port and no callers, so `run.rs` starts it.
#[cfg(feature = "outbox")]
pub(super) static OUTBOX: std::sync::LazyLock<Arc<z4_outbox::RelayHealth>> =
    std::sync::LazyLock::new(Arc::default);

/// The doors of a host. None of them listens yet.
pub(super) struct Doors {
    /// Everything on the service port.
    pub(super) port: PortBuilder,
    pub(super) sql: OpenSqlServer,
    /// The metrics of the doors.
    pub(super) more: ExtraMetricsSource,
    pub(super) dashboard: Dashboard,
}

pub(super) fn open(service: &Service, sql: z4_mysql::Config, retention: RevisionRetention) -> Doors {
    let mut port = PortBuilder::new(service.clone());
    z4_api::open(&mut port);
    #[cfg(feature = "sqs")]
    z4_sqs::open(&mut port, service);
    let store = z4_etcd::open(&mut port);
    store.retain(retention);
    let sql = z4_mysql::open(&mut port, sql);
    let measured = sql.clone();
    let more: ExtraMetricsSource = Arc::new(move || {
        let store = store.clone();
        let others = [
            measured.metrics(),
            super::shortages::metrics(),
            #[cfg(feature = "outbox")]
            OUTBOX.metrics(),
        ];
        Box::pin(async move { [store.metrics().await, others.concat()].concat() })
    });
    port.add_routes(z4_ops::metrics_route(service.clone(), Arc::clone(&more)));
    let dashboard = Dashboard::new(service.clone(), port.local());
    Doors { port, sql, more, dashboard }
}
