//! Makes backups by a schedule, on the host that leads the registry, and warns if that does not work.
//!
//! The registry knows the time of the last complete one. So a backup that was missed is made up for, once, by the next
//! leader. The first one is made at once, so that wrong settings show while somebody is still looking.
//!
//! Every host watches that time, because a backup that hangs reports nothing. And every host looks into the place for
//! the backups of a predecessor (ADR-0041).
//!
//! # Invariants
//! - A place or a key that cannot be used never keeps a host from starting. Both are opened anew for each backup.
//! - A host makes one attempt at a time, even across leaderships. A folder that hangs blocks a thread of tokio's pool
//!   for each attempt, and reads of the base need that pool too (ADR-0046).

use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use tokio::time::Instant;
use z4_backup::{Backup, BackupLocation, CLOCK_SKEW_MAX, EncryptionKey, RATE_DEFAULT};
use z4_cron::{Expression, Schedule, Zone};
use z4_host::{HostHandle, JobMonitor, JobSpec};
use z4_ops::BACKUPS_TOPIC;
use z4_proto::v1::BeginBackupRequest;
use z4_registry::{Registry, RegistryCommand};
use z4_service::{BuiltinCaller, CALL_MAX, CallContext, Deadline, Service, Session};
use z4_types::alerts::Condition;
use z4_types::{ClusterVersion, Millis, ShardKind, cut};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure doubles up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A backup that is so late counts as overdue. At the default rate, that is enough for 100 GiB.
const OVERDUE_AFTER: z4_types::DurationMs = z4_types::DurationMs(3_600_000);
/// An attempt without progress for so long hangs. A single request to S3 gives up sooner.
const HANGS_AFTER: Duration = Duration::from_secs(60);
/// How much of an error or a list goes into the audit trail.
const NOTE_BYTES_MAX: usize = 1_000;
const PREDECESSOR_TOPIC: &str = "predecessor";

/// The settings whose names begin with `backup_`.
#[derive(Debug, Clone)]
pub(crate) struct Backups {
    pub(crate) to: String,
    pub(crate) schedule: String,
    pub(crate) keep: usize,
    pub(crate) key_file: Option<String>,
}

pub(super) struct Scheduler {
    settings: Backups,
    schedule: Schedule,
    keep: NonZeroUsize,
    /// Why the last attempt of this host has failed, and when.
    failure: Mutex<Option<(String, Millis)>>,
    /// Held during an attempt.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// When the present or last attempt has last made progress.
    progress_at: Mutex<Instant>,
}

impl Backups {
    pub(super) fn open(&self) -> Result<Scheduler> {
        Ok(Scheduler {
            settings: self.clone(),
            schedule: Schedule::new(Expression::parse(&self.schedule)?, Zone::utc(), Millis(0)),
            keep: self.keep.try_into()?,
            failure: Mutex::default(),
            turn: Arc::default(),
            progress_at: Mutex::new(Instant::now()),
        })
    }
}

impl Scheduler {
    pub(super) fn start(self, service: &Service) {
        let this = Arc::new(self);
        let session = service.session(BuiltinCaller::Host);
        let handle = service.handle();
        let state = (Arc::clone(&this), session.clone());
        handle.spawn_job(JobSpec::new("backup-warnings"), &state, |(this, session), _| {
            this.warn_of_failures(session.service().handle().clone())
        });
        handle.spawn_job(JobSpec::new("earlier-backups"), &state, |(this, session), _| {
            this.warn_of_predecessor(session)
        });

        // Our warning outlasts the leadership, and also covers backups that hang.
        let spec = JobSpec::new("backup").backoff(POLL_INTERVAL, RETRY_PAUSE_MAX).with_own_warning();
        handle.while_leading(ShardKind::REGISTRY, spec, move |leadership| {
            Arc::clone(&this).run(session.clone(), leadership.monitor)
        });
    }

    async fn run(self: Arc<Self>, session: Session, monitor: JobMonitor) {
        let handle = session.service().handle();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let is_due = self.due_at(handle).is_some_and(|due| due <= handle.wall());
            // A backup by hand goes to another place, and must not hide that this one fails.
            let retries = self.failure.lock().is_some() && self.due_at(handle).is_some();
            if !is_due && !retries {
                continue;
            }

            match Arc::clone(&self).attempt(session.clone()).await {
                Ok(true) => {
                    *self.failure.lock() = None;
                    monitor.succeeded();
                }
                Ok(false) => {
                    *self.failure.lock() = None;
                    monitor
                        .failed(
                            &"skipped, because this cluster is empty and the backup location has backups from an earlier cluster",
                        )
                        .await;
                }
                Err(error) => {
                    let earlier = self.failure.lock().replace((error.to_string(), handle.wall()));
                    if earlier.is_none() {
                        note(handle, "backup-failed", &error.to_string()).await;
                    }
                    monitor.failed(&error).await;
                }
            }
        }
    }

    /// Returns when the next backup is due, unless none is wanted now.
    fn due_at(&self, handle: &HostHandle) -> Option<Millis> {
        let registry = handle.registry();
        // A held cluster may be a rehearsal.
        let is_held = registry.policies.is_held || handle.is_forking();
        if !registry.is_known() || registry.is_closed() || is_held {
            return None;
        }
        self.schedule.next_after(last_backup_at(&registry, handle.wall()))
    }

    /// Runs [`Scheduler::back_up`] in a task of its own. If this future is dropped, the task ends at its next step, and
    /// keeps the turn until then.
    async fn attempt(self: Arc<Self>, session: Session) -> Result<bool> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        *self.progress_at.lock() = Instant::now();
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let attempt = tokio::spawn(async move {
            let _turn = turn;
            self.back_up(&session, &caller).await
        });
        attempt.await?
    }

    /// Returns false if the cluster is only the empty successor of another one.
    async fn back_up(&self, session: &Session, caller: &Weak<()>) -> Result<bool> {
        let handle = session.service().handle();
        let (place, key) = self.open_place().await?;

        // Such a backup would be worth nothing, and whoever restores would have to choose between two lives.
        if handle.registry().recovery.backed_up_at == Millis(0)
            && self.find_predecessor(session).await?.is_some()
            && call(session).recovery().plan_restore(true).await?.used_shards.is_empty()
        {
            return Ok(false);
        }

        let frozen = z4_api::begin_backup(call(session), BeginBackupRequest {}).await?;
        let go_on = || {
            *self.progress_at.lock() = Instant::now();
            anyhow::ensure!(caller.strong_count() > 0, "another host has taken over the backups");
            Ok(())
        };
        let read = |request| async move {
            go_on()?;
            anyhow::Ok(z4_api::read_backup(call(session), request).await?)
        };
        let made = Backup::create(&place, key.as_ref(), RATE_DEFAULT, &frozen, read, drop).await;
        let made = go_on().and(made);
        call(session)
            .recovery()
            .end_backup(frozen.backup, made.is_ok().then_some(Millis(frozen.at_ms)))
            .await?;
        let backup = made?;
        tracing::info!(backup = %backup.place, "a backup is complete");

        // A bucket may forbid deleting. That is no reason to make the backup again.
        match backup.prune(&place, self.keep, |_| true).await {
            Ok(removed) if removed.is_empty() => {}
            Ok(removed) => note(handle, "backups-removed", &format!("{place}: {}", removed.join(", "))).await,
            Err(error) => tracing::warn!(%error, "old backups cannot be removed"),
        }
        Ok(true)
    }

    async fn open_place(&self) -> Result<(BackupLocation, Option<EncryptionKey>)> {
        // A network file system may hang.
        let Backups { to, key_file, .. } = self.settings.clone();
        let open = move || {
            Ok((
                BackupLocation::open(&to, true)?,
                key_file.map(|file| EncryptionKey::read(file.as_ref())).transpose()?,
            ))
        };
        tokio::task::spawn_blocking(open).await?
    }

    async fn warn_of_failures(self: Arc<Self>, handle: HostHandle) {
        let mut wanted_since = handle.wall();
        while !handle.is_stopping() {
            let due = self.due_at(&handle);
            if due.is_none() {
                wanted_since = handle.wall();
            }
            let is_overdue = due.is_some_and(|due| due.max(wanted_since) + OVERDUE_AFTER < handle.wall());

            // Another leader may have succeeded since our failure. That is over then, even if we lead again.
            let last = handle.registry().recovery.backed_up_at;
            let host = &handle.identity().host;
            let leads = handle.leader(z4_types::ShardId(0)).as_ref() == Some(host);
            self.failure.lock().take_if(|(_, failed_at)| !leads && *failed_at <= last);
            let failure = self.failure.lock().clone();

            let state = if last == Millis(0) { "have never worked" } else { "no longer work" };
            let hangs = self.turn.try_lock().is_err() && self.progress_at.lock().elapsed() > HANGS_AFTER;
            let why = match failure {
                _ if hangs && leads => {
                    Some(format!("on host {host}, {} has not responded for over a minute", self.settings.to))
                }
                Some((error, _)) => Some(format!("on host {host}, {error}")),
                None => is_overdue
                    .then(|| "a backup is more than an hour overdue; see the log of shard 0's leader".into()),
            };
            handle.set_warning(
                Condition::BackupOverdue,
                BACKUPS_TOPIC,
                why.map(|why| format!("scheduled backups {state}: {why}")),
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends when the cluster is restored or begins empty, or when it is clear that there is no predecessor.
    async fn warn_of_predecessor(self: Arc<Self>, session: Session) {
        let handle = session.service().handle();
        let mut pause = POLL_INTERVAL;
        while !handle.is_stopping() {
            match self.find_predecessor(&session).await {
                Ok(None) => break,
                Ok(warning) => handle.set_warning(Condition::RecoveryNeeded, PREDECESSOR_TOPIC, warning),
                Err(error) => tracing::debug!(%error, "cannot look for earlier backups"),
            }

            // Until the cluster is founded, an attempt costs nothing.
            if handle.registry().life().is_some() {
                pause = (pause * 2).min(RETRY_PAUSE_MAX);
            }
            if handle.wait_for_registry(pause, |registry| !registry.may_be_successor()).await.is_err() {
                tokio::time::sleep(pause).await;
            }
        }
        handle.set_warning(Condition::RecoveryNeeded, PREDECESSOR_TOPIC, None);
    }

    /// Returns a warning if the place has backups of a life that ended before this one began.
    async fn find_predecessor(&self, session: &Session) -> Result<Option<String>> {
        if !session.service().handle().registry().may_be_successor() {
            return Ok(None);
        }
        let own = call(session).recovery().plan_restore(false).await?;
        anyhow::ensure!(own.registry.life().is_some(), "the cluster is starting");
        let Some(founded_at) = own.founded_at else { return Ok(None) };

        let (place, key) = self.open_place().await?;
        let all = place.list_with_lives(key.as_ref()).await?;
        let complete = || all.iter().filter_map(|listed| Some((listed, listed.complete()?.at)));

        // A life that still makes backups is this one, or a neighbour in the same place.
        let is_alive = |life| complete().any(|(listed, at)| listed.life == life && at >= founded_at);
        let newest =
            complete().rfind(|(listed, _)| listed.life != own.registry.life() && !is_alive(listed.life));
        Ok(newest.map(|(listed, at)| {
            format!(
                "this cluster is new, and {place} has backups from an earlier cluster, the newest from {}; \
                 restore the data with `z4t restore {place}/{}`, or continue without it with `z4t restore \
                 --release --empty`",
                at.rfc3339(),
                listed.name
            )
        }))
    }
}

/// Returns the time of the last backup, or 0 if a clock was ahead then. Before version 3, the next backup could not
/// correct that time, so backups would be made without a pause.
fn last_backup_at(registry: &Registry, now: Millis) -> Millis {
    let last = registry.recovery.backed_up_at;
    if last > now + CLOCK_SKEW_MAX && registry.has_version(ClusterVersion::THIRD) { Millis(0) } else { last }
}

fn call(session: &Session) -> CallContext<'_> {
    session.call_until(Deadline::of(Some(CALL_MAX), Duration::ZERO))
}

/// Writes to the audit trail. If that fails, the registry has no leader, which `status` shows anyway.
async fn note(handle: &HostHandle, kind: &str, text: &str) {
    let text = cut(text, NOTE_BYTES_MAX).replace(char::is_control, " ");
    drop(handle.by("<host>").change(RegistryCommand::Note { kind: kind.into(), text }).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_does_not_delay_the_next_one() {
        let mut registry = Registry::unknown();
        registry.upgrade.current.number = 3;
        registry.recovery.backed_up_at = Millis(3_600_000);
        assert_eq!(last_backup_at(&registry, Millis(3_599_000)), Millis(3_600_000));
        assert_eq!(last_backup_at(&registry, Millis(1_000)), Millis(0));
    }
}
