//! Makes backups by a schedule, on the host that leads the registry.
//!
//! The registry knows the time of the last complete one. So a backup that was missed is made up for, once, by the next
//! leader.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use z4_backup::{Backup, Key, Place, RATE_DEFAULT};
use z4_cron::{Expression, Schedule, Zone};
use z4_proto::v1::BeginBackupRequest;
use z4_service::{CALL_MAX, Caller, Deadline, Service, Session};
use z4_types::{Failure, Millis, ShardKind};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The settings whose names begin with `backup_`.
#[derive(Debug, Clone)]
pub(crate) struct Backups {
    pub(crate) to: String,
    pub(crate) schedule: String,
    pub(crate) keep: usize,
    pub(crate) key_file: Option<String>,
}

pub(super) struct Scheduler {
    place: Place,
    schedule: Schedule,
    keep: NonZeroUsize,
    key: Option<Key>,
}

impl Backups {
    pub(super) fn open(&self) -> anyhow::Result<Scheduler> {
        Ok(Scheduler {
            place: Place::open(&self.to, true)?,
            schedule: Schedule::new(Expression::parse(&self.schedule)?, Zone::utc(), Millis(0)),
            keep: self.keep.try_into()?,
            key: self.key_file.as_ref().map(|file| Key::read(file.as_ref())).transpose()?,
        })
    }
}

impl Scheduler {
    pub(super) fn start(self, service: &Service) {
        let (this, session) = (Arc::new(self), service.session(Caller::Host));
        service.handle().while_leading(ShardKind::REGISTRY, move |_| Arc::clone(&this).run(session.clone()));
    }

    async fn run(self: Arc<Self>, session: Session) {
        let handle = session.service().handle();
        let began = handle.wall();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let registry = handle.registry();
            // A new cluster may be waiting for its restore, and a held one may be a rehearsal.
            let last = Some(registry.recovery.backed_up_at).filter(|at| at.0 > 0).unwrap_or(began);
            if registry.policies.is_held
                || self.schedule.next_after(last).is_none_or(|due| due > handle.wall())
            {
                continue;
            }
            if let Err(error) = self.back_up(&session).await {
                tracing::error!(%error, "the scheduled backup has failed; it is tried again in a minute");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }

    async fn back_up(&self, session: &Session) -> Result<(), Failure> {
        let call = || session.call_until(Deadline::of(Some(CALL_MAX), Duration::ZERO));
        let frozen = z4_api::begin_backup(call(), BeginBackupRequest {}).await?;
        let made = Backup::create(
            &self.place,
            self.key.as_ref(),
            RATE_DEFAULT,
            &frozen,
            |request| z4_api::read_backup(call(), request),
            drop,
        )
        .await;
        call().recovery().end_backup(frozen.backup, made.is_ok().then_some(Millis(frozen.at_ms))).await?;
        let backup = made?.place;
        tracing::info!(%backup, "a backup is complete");
        self.place.prune(&frozen.cluster, self.keep).await.map(drop)
    }
}
