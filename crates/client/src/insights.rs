//! Questions about many tasks at once: when they come due, why they fail, and where one of them is.

use std::time::Duration;

use z4_proto::convert::timestamp;
use z4_proto::v1::{self, insights_client::InsightsClient};
use z4_types::Millis;

use crate::call::Idempotency;
use crate::channel::Channel;
use crate::endpoints::RouteKey;
use crate::task::pb_duration;
use crate::{Client, Error, Failures, Forecast, Page, StoredTask};

impl Client {
    /// Returns how many tasks of a queue will come due in each of `periods` periods. The first one begins at `from`, or
    /// now. `period` must be a multiple of ten seconds. There can be 1,000 periods, and 100 days together.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; `Invalid`, which names the wrong field; any other kind.
    pub async fn forecast(
        &self,
        queue: &str,
        from: Option<Millis>,
        period: Duration,
        periods: u32,
    ) -> Result<Forecast, Error> {
        let (from, period) = (from.map(timestamp), Some(pb_duration(period)));
        let request = v1::GetForecastRequest { queue: queue.into(), from, period, periods };
        let send = |c, r| async move { insights(c).get_forecast(r).await };
        self.call(RouteKey::Queue(queue), Idempotency::Always, request, send).await
    }

    /// Counts the dead tasks of a queue, and those that wait for another try, by the cause of their last failure.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn failures(&self, queue: &str) -> Result<Failures, Error> {
        let request = v1::ListFailuresRequest { queue: queue.into() };
        let send = |c, r| async move { insights(c).list_failures(r).await };
        self.call(RouteKey::Queue(queue), Idempotency::Always, request, send).await
    }

    /// Returns a page of the tasks that match a filter, from all queues. `page_size` 0 means 100. The token of the
    /// first page is empty. Each call searches for a limited time, so a page can be empty although more follow.
    ///
    /// Finished tasks that are kept are found if the filter names their state, or uses the id, key, type, labels or
    /// payload.
    ///
    /// # Errors
    /// `Invalid` if the filter is empty or has a mistake; any other kind.
    pub async fn search(
        &self,
        filter: &str,
        page_size: u32,
        page_token: &str,
    ) -> Result<Page<StoredTask>, Error> {
        let request =
            v1::SearchTasksRequest { filter: filter.into(), page_size, page_token: page_token.into() };
        let send = |c, r| async move { insights(c).search_tasks(r).await };
        let reply = self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?;
        let items = reply.tasks.into_iter().map(StoredTask::from_pb).collect::<Result<_, _>>()?;
        Ok(Page {
            items,
            next: Some(reply.next_page_token).filter(|token| !token.is_empty()),
            freshness: None,
            sorted: None,
        })
    }
}

pub(crate) fn insights(channel: Channel) -> InsightsClient<Channel> {
    InsightsClient::new(channel).max_decoding_message_size(z4_proto::MESSAGE_BYTES_MAX)
}
