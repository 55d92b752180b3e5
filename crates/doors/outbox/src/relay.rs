//! The loop of one host: connect, wait for its turn, and hand rows over until something fails.
//!
//! All hosts could relay at once without harm, but most of their offers would be refused. So they take turns, by a row
//! in the database. Whoever can write that row has the setting, runs, and reaches the primary. A host that doubts its
//! own fitness still relays while nobody else does, but leaves the turn open for a better one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_service::{BuiltinCaller, HandOverRelay, JobMonitor, JobSpec, NextHandOverRound, Service, Session};
use z4_tasks::SourceCleanup;
use z4_types::{ErrorKind, Failure};

use crate::connection::unavailable;
use crate::database::DatabaseConfig;
use crate::health::RelayHealth;
use crate::table::Table;

/// How often a host asks for the turn.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause while rows keep coming. Without it, each row would cost two more commits.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// The shortest pause after a poll that has found nothing.
const IDLE_PAUSE: Duration = Duration::from_millis(50);
/// That pause is so many times as long as the poll, which deleted rows can make slow.
const IDLE_FACTOR: u32 = 10;
/// After an offer gets no answer, a host lets the others take over for this long.
const DOUBT: Duration = Duration::from_secs(5);

/// The settings `Z4_OUTBOX_…`.
#[derive(Debug, Clone)]
pub struct Config {
    /// Where the table is.
    pub database: DatabaseConfig,
    /// The user of z4 whose rights and quotas apply. Without one, those of a client without a login do.
    pub user: Option<String>,
    /// Whether this is `z4 dev`. It has a new life at each start, and still owns the table of the last one.
    pub is_dev: bool,
}

struct Relay {
    config: Config,
    service: Service,
    health: Arc<RelayHealth>,
}

/// Runs the relay until the host stops, and keeps `health` and the host's warnings up to date.
pub fn start(config: Config, service: &Service, health: Arc<RelayHealth>) {
    let relay = Arc::new(Relay { config, service: service.clone(), health });
    let handle = service.handle();
    handle.spawn_job(JobSpec::new("outbox").with_own_warning(), &relay, Relay::run);
    handle.spawn_job(JobSpec::new("outbox-warnings"), &relay, async |relay: Arc<Relay>, _| {
        relay.health.warn(&relay.service).await
    });
}

impl Relay {
    async fn run(self: Arc<Self>, monitor: JobMonitor) -> Result<(), Failure> {
        let Err(failure) = tokio::select! {
            biased;
            () = self.service.stopping() => return Ok(()),
            result = self.connect_and_relay(&monitor) => result,
        };
        self.health.failed(failure.message.clone());
        Err(failure)
    }

    async fn connect_and_relay(&self, monitor: &JobMonitor) -> Result<Infallible, Failure> {
        // A cluster that may not relay must not become the owner either.
        self.service.session(BuiltinCaller::Host).call().may_hand_over()?;
        let session = match &self.config.user {
            Some(user) => self.service.session_of(user)?,
            None => self.service.session(BuiltinCaller::Anonymous),
        };
        let mut table = self.open(&session).await?;

        // What we knew of receipts may not hold for this server.
        let mut hand_over = HandOverRelay::new(session, table.source()?);
        let host = &self.service.handle().identity().host.0;
        // A host that can connect but always fails afterwards must not keep the turn.
        let mut doubts_until = Instant::now() + INTERVAL;
        loop {
            table.upgrade_owner().await?;
            // A table whose rows are hidden looks empty, and would never need a cleanup.
            table.verify(&SourceCleanup::default()).await?;

            let is_fit = Instant::now() >= doubts_until && self.is_well_placed();
            if table.take_turn(host, is_fit).await? {
                self.health.saw(Some(table.backlog().await?));
                if !self.relay_for_a_while(&mut hand_over, &mut table).await? {
                    doubts_until = Instant::now() + DOUBT;
                }
            } else {
                self.health.saw(None);
                sleep(INTERVAL).await;
            }
            self.health.worked();
            monitor.succeeded();
        }
    }

    /// Opens the table at the first address where that works.
    async fn open(&self, session: &Session) -> Result<Table, Failure> {
        // A copy has the life of the original, so the table would take it for its owner.
        self.service.require_original()?;
        let life = self.service.handle().registry().life();
        let life = life.ok_or_else(|| unavailable("the cluster is starting"))?;
        let life = if self.config.is_dev { "dev".to_owned() } else { life.to_string() };

        let login = self.config.database.login().await?;
        let mut errors = Vec::new();
        for address in self.config.database.addresses() {
            let open =
                async { Table::open(address.connect(&login).await?, session.clone(), life.clone()).await };
            match open.await {
                Ok(table) => return Ok(table),
                Err(failure) => errors.push(format!("{address}: {}", failure.message)),
            }
        }
        Err(unavailable(errors.join("; ")))
    }

    /// Runs rounds until the turn must be renewed. Returns false if an offer got no answer.
    async fn relay_for_a_while(
        &self,
        hand_over: &mut HandOverRelay,
        table: &mut Table,
    ) -> Result<bool, Failure> {
        let end = Instant::now() + INTERVAL;
        let mut is_answered = true;
        while Instant::now() < end {
            let next = hand_over.round(table).await?;
            if let Some((queue, failure)) = hand_over.obstacle.take() {
                is_answered &= !matches!(failure.kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown);
                self.health.held_up(format!("queue {queue}: {}", failure.message));
            }

            let idle_pause = (table.select_took * IDLE_FACTOR).clamp(IDLE_PAUSE, INTERVAL);
            match next {
                _ if table.has_more => {}
                NextHandOverRound::Now => sleep(BUSY_PAUSE).await,
                NextHandOverRound::Soon | NextHandOverRound::Idle => sleep(idle_pause).await,
            }
        }
        Ok(is_answered)
    }

    fn is_well_placed(&self) -> bool {
        let handle = self.service.handle();
        // A host that is cut off from the others misses its leaders long before an offer times out.
        let is_well = handle.is_ready() && handle.impairment().is_none();
        is_well && !handle.registry().is_standby(&handle.identity().host)
    }
}
