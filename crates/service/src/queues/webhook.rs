//! Who may give a queue a webhook (ADR-0066).

use std::sync::Arc;

use z4_access::{Resource, Verb};
use z4_tasks::command::{SetMode, SetQueue};
use z4_tasks::{Fields, Settings};
use z4_types::{Failure, Kind, reason};

use super::Queues;
use crate::service::Service;
use crate::webhooks::Webhooks;

impl Service {
    /// Lets queues have webhooks.
    pub fn set_webhooks(&self, webhooks: Arc<dyn Webhooks>) {
        self.0.webhooks.send_replace(Some(webhooks));
    }
}

impl Queues<'_> {
    /// See [`Webhooks::prepare`]. Does nothing unless the change is about a webhook.
    pub(crate) async fn prepare_webhook(self, set: &mut SetQueue) -> Result<Option<String>, Failure> {
        let sets_some = set.patch.set.fields().intersects(Fields::OF_WEBHOOK);
        let clears_all = set.patch.clear.contains(Fields::OF_WEBHOOK);
        if !sets_some && (clears_all || !set.patch.clear.intersects(Fields::OF_WEBHOOK)) {
            return Ok(None);
        }

        // The receiver gets the payloads, and decides what becomes of the tasks.
        if sets_some {
            self.0.authorize(Verb::Consume, Resource::Queue(set.queue.as_str()))?;
        }
        let webhooks = self.0.service().0.webhooks.borrow().clone().ok_or_else(|| {
            let what = "this z4 has no webhooks; build it with the feature `webhooks`";
            Failure::new(Kind::Unsupported, reason::UNSUPPORTED, what)
        })?;

        let (etag, before) = match self.config_for_use(&set.queue).await {
            Ok(config) => (config.etag, config.settings),
            Err(failure) if failure.kind == Kind::NotFound => (0, Settings::default()),
            Err(failure) => return Err(failure),
        };
        // Otherwise two callers could each be shown a secret, of which only one is stored.
        if set.mode != SetMode::Create {
            set.etag.get_or_insert(etag);
        }
        webhooks.prepare(&before, set).await
    }
}
