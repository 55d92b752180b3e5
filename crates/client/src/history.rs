//! All queues at a glance: which of them need attention now, and what has happened in the last hour or day.

use z4_proto::v1;

use crate::call::Idempotency;
use crate::endpoints::RouteKey;
use crate::insights::insights;
use crate::{Client, Error, History, Overview, OverviewRequest, Span, TypeHistory, TypeList, TypeOrder};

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

    /// Returns rates, failures and durations for the first `limit` types of a queue, or of all queues that the user may
    /// read. 0 means 100, and 1,000 is the most.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn types(
        &self,
        queue: Option<&str>,
        span: Span,
        order: TypeOrder,
        limit: u32,
    ) -> Result<TypeList, Error> {
        let queue = queue.unwrap_or_default().into();
        let request =
            v1::ListTypesRequest { queue, span: span.into(), order: order.into(), page_size: limit };
        let send = |c, r| async move { insights(c).list_types(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Returns the numbers of [`Client::types`] step by step. Without a type or a queue, returns the sums of all.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn type_history(
        &self,
        queue: Option<&str>,
        task_type: Option<&str>,
        span: Span,
    ) -> Result<TypeHistory, Error> {
        let queue = queue.unwrap_or_default().into();
        let request =
            v1::GetTypeHistoryRequest { queue, r#type: task_type.map(Into::into), span: span.into() };
        let send = |c, r| async move { insights(c).get_type_history(r).await };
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
