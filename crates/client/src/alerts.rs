//! Alerts, silences and notifications.

use std::time::Duration;

use z4_proto::v1::{self, alerts_client::AlertsClient};

use crate::call::Idempotency;
use crate::channel::Channel;
use crate::endpoints::RouteKey;
use crate::task::pb_duration;
use crate::{Alert, AlertMatcher, Client, Error, Silence};

impl Client {
    /// Returns what is wrong right now, the most severe first. Silenced alerts have a `silence_id`.
    ///
    /// # Errors
    /// `Unsupported` if the host runs z4 0.2; any other kind.
    pub async fn alerts(&self) -> Result<Vec<Alert>, Error> {
        let send = |c, r| async move { alerts(c).list_alerts(r).await };
        Ok(self.call(RouteKey::Nothing, Idempotency::Always, v1::ListAlertsRequest {}, send).await?.alerts)
    }

    /// Returns the silences that have not expired.
    ///
    /// # Errors
    /// Any kind.
    pub async fn silences(&self) -> Result<Vec<Silence>, Error> {
        Ok(self.list_silences().await?.silences)
    }

    /// Mutes the alerts that match, for up to 366 days. A silence with the same matcher is replaced. `author` is used
    /// only if the caller has not logged in as a user.
    ///
    /// # Errors
    /// `Invalid`, which names the wrong field; any other kind.
    pub async fn create_silence(
        &self,
        matcher: AlertMatcher,
        duration: Duration,
        note: &str,
        author: &str,
    ) -> Result<Silence, Error> {
        let request = v1::CreateSilenceRequest {
            matcher: Some(matcher),
            note: note.into(),
            author: author.into(),
            duration: Some(pb_duration(duration)),
        };
        let send = |c, r| async move { alerts(c).create_silence(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Mutes the alerts about a queue's dead tasks and dead letters until there are new ones.
    ///
    /// # Errors
    /// `NotFound` if the queue has no such alert; any other kind.
    pub async fn acknowledge_dead_tasks(
        &self,
        queue: &str,
        note: &str,
        author: &str,
    ) -> Result<Vec<Silence>, Error> {
        let request =
            v1::AcknowledgeDeadTasksRequest { queue: queue.into(), note: note.into(), author: author.into() };
        let send = |c, r| async move { alerts(c).acknowledge_dead_tasks(r).await };
        Ok(self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?.silences)
    }

    /// Ends a silence or an acknowledgement.
    ///
    /// # Errors
    /// `NotFound` if there is no such silence; any other kind.
    pub async fn delete_silence(&self, id: u64) -> Result<(), Error> {
        let send = |c, r| async move { alerts(c).delete_silence(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, v1::DeleteSilenceRequest { id }, send)
            .await
            .map(drop)
    }

    /// Returns the queue that gets notifications. `None` if they are off, or if the caller lacks the verb `monitor`.
    ///
    /// # Errors
    /// Any kind.
    pub async fn notification_queue(&self) -> Result<Option<String>, Error> {
        Ok(Some(self.list_silences().await?.notification_queue).filter(|queue| !queue.is_empty()))
    }

    /// Makes z4 push a task to `queue` whenever an alert starts or ends. `None` turns that off.
    ///
    /// # Errors
    /// `Invalid` if the name is wrong; any other kind.
    pub async fn set_notification_queue(&self, queue: Option<&str>) -> Result<(), Error> {
        let request = v1::SetNotificationQueueRequest { queue: queue.unwrap_or_default().into() };
        let send = |c, r| async move { alerts(c).set_notification_queue(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await.map(drop)
    }

    async fn list_silences(&self) -> Result<v1::ListSilencesResponse, Error> {
        let send = |c, r| async move { alerts(c).list_silences(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, v1::ListSilencesRequest {}, send).await
    }
}

fn alerts(channel: Channel) -> AlertsClient<Channel> {
    AlertsClient::new(channel).max_decoding_message_size(z4_proto::MESSAGE_BYTES_MAX)
}
