//! What every action works with: the call, and the ways to name, read and change a queue.

use axum::http::request::Parts;
use z4_service::{CallContext, RetryBackoff};
use z4_tasks::command::{SetMode, SetQueue};
use z4_tasks::{QueueConfig, QueueSettings, SettingsPatch};
use z4_types::{Millis, QueueName, reason};

use crate::error::{Error, missing};
use crate::input::Input;
use crate::names;
use crate::queue::{Cache, Queue};
use crate::wire::{header, host};

/// One request that is being answered.
pub(crate) struct Context<'a> {
    pub(crate) call: CallContext<'a>,
    pub(crate) head: &'a Parts,
    pub(crate) cache: &'a Cache,
    /// The region that the client believes it is calling.
    pub(crate) region: &'a str,
    /// Different for each request.
    pub(crate) request_id: &'a str,
    pub(crate) has_tls: bool,
    pub(crate) client: std::net::IpAddr,
}

impl Context<'_> {
    pub(crate) fn now(&self) -> Millis {
        self.call.service().handle().wall()
    }

    /// Returns the URL of a queue at the address that the client has used.
    pub(crate) fn url(&self, queue: &QueueName) -> String {
        let is_secure = self.has_tls || header(&self.head.headers, "x-forwarded-proto") == "https";
        let scheme = if is_secure { "https" } else { "http" };

        // The client's endpoint can have a path. A proxy either passes that on, or removes it and says so in a header.
        let path = self.head.uri.path();
        let kept = names::split_at_account(path).map_or(path, |(prefix, _)| prefix).trim_end_matches('/');
        let removed = header(&self.head.headers, "x-forwarded-prefix").trim_end_matches('/');
        let prefix = if kept.is_empty() && removed.starts_with('/') { removed } else { kept };
        names::url(&format!("{scheme}://{:.300}{prefix:.300}", host(self.head)), queue)
    }

    /// Returns the queue in `QueueUrl`. Older clients send their request to that URL instead.
    pub(crate) fn queue_name(&self, input: &mut Input) -> Result<QueueName, Error> {
        match (input.or_empty::<String>("QueueUrl")?.as_str(), self.head.uri.path()) {
            ("", "/") => Err(missing("QueueUrl")),
            ("", url) | (url, _) => names::from_url(url),
        }
    }

    /// Reads the settings of a queue from its leader.
    pub(crate) async fn config(&self, name: &QueueName) -> Result<QueueConfig, Error> {
        Ok(self.call.queues().config_for_use(name).await?)
    }

    /// Returns what sends and receives need to know about a queue with these settings.
    pub(crate) fn queue(&self, name: &QueueName, config: &QueueConfig) -> Queue {
        Queue::new(name, config, self.call.service().handle().registry().version_in_use())
    }

    /// Reads the settings of a queue from its leader, and renews the cache.
    pub(crate) async fn fresh_queue(&self, name: &QueueName) -> Result<Queue, Error> {
        let queue = self.queue(name, &self.config(name).await?);
        self.cache.insert(name.clone(), queue);
        Ok(queue)
    }

    /// Changes a queue. `edit` gets a patch with the present labels, and is called again if somebody else was faster.
    pub(crate) async fn change(
        &self,
        name: &QueueName,
        edit: impl Fn(&QueueConfig, &mut SettingsPatch) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut pauses = RetryBackoff::default();
        loop {
            let config = self.config(name).await?;
            let set = QueueSettings { labels: config.settings.labels.clone(), ..QueueSettings::default() };
            let mut patch = SettingsPatch { set, ..SettingsPatch::default() };
            edit(&config, &mut patch)?;

            let set = SetQueue { queue: name.clone(), mode: SetMode::Update, etag: Some(config.etag), patch };
            let changed = self.call.queues().set(set).await;
            self.cache.remove(name);
            match changed {
                Err(failure) if failure.reason == reason::ETAG_MISMATCH => {
                    self.call.pause(&mut pauses, failure).await?
                }
                changed => return Ok(changed.map(drop)?),
            }
        }
    }
}
