//! Which tenant a queue belongs to.

use std::sync::Arc;

use z4_host::PoolClaim;
use z4_tasks::Tenant;
use z4_types::QueueName;

use crate::service::Service;

/// Returns the tenant whose shares pay for the host's own work on a queue, and its claim.
pub(crate) fn owner_of(service: &Service, queue: &QueueName) -> Option<(Arc<Tenant>, PoolClaim)> {
    service.0.accounts.table().by_name.values().find_map(|account| {
        let tenant = account.tenant.as_ref().filter(|tenant| tenant.has(queue.as_str()))?;
        Some((Arc::clone(tenant), account.claim))
    })
}
