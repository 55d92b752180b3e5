//! All queues at a glance: which of them need attention now, and what has happened in the last hour or day.

use z4_proto::v1;

use crate::call::Idempotency;
use crate::endpoints::RouteKey;
use crate::insights::insights;
use crate::{Client, Error, History, Overview, OverviewRequest, Span};

impl Client {
    /// Returns the sums of all queues that the user may read, and a page of these queues. Those that need attention
    /// come first. The numbers can be a few seconds old.
    ///
    /// # Errors
    /// `Invalid`, which names the wrong field; any other kind.
    pub async fn overview(&self, request: OverviewRequest) -> Result<Overview, Error> {
        let send = |c, r| async move { insights(c).get_overview(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Returns what happened in a queue in the last hour or day. Without a queue, returns the sums of all that the user
    /// may read. Steps that the cluster knows nothing about are left out.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn history(&self, queue: Option<&str>, span: Span) -> Result<History, Error> {
        let request = v1::GetHistoryRequest { queue: queue.unwrap_or_default().into(), span: span.into() };
        let send = |c, r| async move { insights(c).get_history(r).await };
        self.call(queue.map_or(RouteKey::Nothing, RouteKey::Queue), Idempotency::Always, request, send).await
    }
}
