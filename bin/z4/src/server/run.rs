//! Runs a server: opens ports, starts the host, serves, and stops.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use z4_host::{Host, Network};
use z4_multiraft::ReplicaFault;
use z4_types::alerts::Condition;

use z4_local_cluster::say;
use z4_net::Listener;
use z4_service::{JobSpec, Service, StopClaim};
use z4_types::ErrorKind;

use super::doors::{self, Doors};
use super::{desired_hosts, logs, shortages};
use crate::config::{Settings, check_container};

/// Exit code when the host stopped because of an error.
const FAULT: u8 = 3;
/// Exit code after a second signal, which ends the server at once.
const CUT: i32 = 1;
/// When the server stops, how long the other hosts may take to take over the shards that it leads.
const HAND_OVER_MAX: Duration = Duration::from_millis(1_500);
/// How long open webhook requests may take after that. Those that are cut off are posted again.
#[cfg(feature = "webhooks")]
const WEBHOOK_DRAIN_MAX: Duration = Duration::from_secs(5);
/// How long those requests and the open calls of clients may take together. The service port alone needs a little less.
const CLOSE_MAX: Duration = Duration::from_millis(6_600);
/// How long the last checkpoint may take after the APIs are closed. The whole shutdown must take less than ten
/// seconds.
const STOP_MAX: Duration = Duration::from_secs(2);
/// How often a host checks whether it should join again.
const REJOIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The additional pause after it has found that it cannot.
const REJOIN_REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// How long `z4 dev` may take until it is ready. It needs some milliseconds, unless the machine is overloaded.
const READY_MAX: Duration = Duration::from_secs(30);

/// What a server is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerMode {
    /// `z4 server`.
    Server,
    /// `z4 dev`. It says when it is ready, and has nothing to save when it stops.
    Dev,
}

/// Runs the server until a signal or an error.
///
/// # Errors
/// If it cannot start its threads. Later errors are written to stderr.
pub(crate) fn serve(settings: Settings, purpose: ServerMode, print_ports: bool) -> Result<ExitCode> {
    if std::env::var_os("Z4_FAILPOINTS").is_some_and(|value| value == "true") {
        tracing::warn!("Z4_FAILPOINTS is set, so any client can inject failures; use it only in tests");
        z4_host::failpoint::arm_process();
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(settings.worker_threads)
        // Idle threads for blocking work take turns. With the default of ten seconds, one job per second would keep ten
        // of them alive, so the pool would stay as large as its worst burst.
        .thread_keep_alive(Duration::from_secs(1))
        .enable_all()
        .build()
        .context("cannot start threads")?;
    let code = runtime.block_on(live(settings, purpose, print_ports));
    // Only closed connections and reads are left, and nobody waits for them.
    runtime.shutdown_background();

    // If `main` printed the error, a full stderr would keep the process from ending.
    let code = code.unwrap_or_else(|error| {
        let verb = if purpose == ServerMode::Dev { "dev" } else { "server" };
        logs::say(&format!("z4 {verb}: {error:#}"));
        ExitCode::FAILURE
    });
    logs::flush();
    Ok(code)
}

async fn live(mut settings: Settings, purpose: ServerMode, print_ports: bool) -> Result<ExitCode> {
    // In a container, this is process 1, for which Linux drops the signals that have no handler.
    let mut signals = Signals::new()?;
    // Once a package upgrade has replaced the file, the system no longer reports its path.
    let program = std::env::current_exe();
    let memory_warning = check_memory(&settings, purpose)?;
    let backups = settings.backups.as_ref().map(super::Backups::open).transpose()?;
    #[cfg(feature = "oidc")]
    let issuers = settings.oidc.as_ref().map(z4_oidc::TrustedIssuers::open).transpose()?;
    if let Some(path) = &settings.desired_hosts_file {
        settings.host.desired_hosts.set(desired_hosts::read(path)?);
    }
    let ip = settings.bind;
    let bind = async |port, key| bind(SocketAddr::new(ip, port), key, purpose).await;
    let service = bind(settings.service_port, "service_port").await?;
    let metrics = bind(settings.metrics_port, "metrics_port").await?;
    let peers = bind(settings.peer_port, "peer_port").await?;

    let mysql = match bind(settings.sql_port, "sql_port").await {
        Err(error) if settings.needs_sql_port => return Err(error),
        mysql => mysql,
    };
    let sql_address = mysql.as_ref().ok().map(Listener::local_addr).transpose()?;
    let (service_address, metrics_address) = (service.local_addr()?, metrics.local_addr()?);
    let peer_address = peers.local_addr()?;
    if print_ports && purpose == ServerMode::Server {
        say_ports(service_address, metrics_address, peer_address, sql_address)?;
    }
    settings.reached_at(service_address.port(), peer_address.port());
    let (ended, mut fault) = oneshot::channel();
    let host = tokio::select! {
        started = start_host(&mut settings, peers, ended) => Arc::new(started?),
        name = signals.next() => {
            tracing::info!(signal = name, "stopping before the host has started");
            return Ok(ExitCode::SUCCESS);
        }
    };
    host.handle().set_warning(Condition::HostMisconfigured, "memory", memory_warning);
    let is_founder = settings.host.bootstrap && host.handle().registry().is_new();

    let (stop, stopping) = watch::channel(false);
    let calls = Service::start(host.handle().clone(), stopping.clone());
    calls.handle().spawn_job(JobSpec::new("shortage-warnings"), &calls, |calls, _| shortages::warn(calls));
    if let Some(path) = &settings.desired_hosts_file {
        let state = (calls.handle().clone(), path.clone());
        let follow = |(handle, path), _| desired_hosts::follow(handle, path);
        calls.handle().spawn_job(JobSpec::new("desired-hosts-file"), &state, follow);
    }
    calls.task_metrics().always_count(&settings.metrics_queues);
    if let Some(backups) = backups {
        backups.start(&calls);
    }
    #[cfg(feature = "oidc")]
    if let Some(issuers) = issuers {
        issuers.start(&calls);
    }
    #[cfg(feature = "outbox")]
    if let Some(mut outbox) = settings.outbox.take() {
        outbox.is_dev = purpose == ServerMode::Dev;
        z4_outbox::start(outbox, &calls, Arc::clone(&doors::OUTBOX));
    }
    #[cfg(feature = "webhooks")]
    let webhooks = {
        let own = [service_address, metrics_address, peer_address].into_iter().chain(sql_address);
        z4_webhooks::start(
            &calls,
            settings.webhook_allow.clone(),
            own.map(|address| address.port()).collect(),
        )
    };
    // The very first task must have its attempts too. Other hosts may come much later, so nobody waits for those.
    if is_founder {
        calls.until_founded().await;
    }
    let Doors { mut port, sql, more, dashboard } = doors::open(&calls, settings.sql, settings.retention);
    port.answer_to(settings.host_names());
    match mysql {
        Ok(listener) => drop(tokio::spawn(sql.clone().serve(listener))),
        Err(error) => {
            let warning = format!("host {} has no SQL port: {error}", settings.host.host);
            tracing::warn!("{warning}");
            host.handle().add_warning(warning);
        }
    }
    let api = tokio::spawn(port.serve(service));
    let http =
        tokio::spawn(z4_ops::serve(calls.clone(), more, dashboard, settings.host_names(), metrics, stopping));
    let identity = host.handle().identity();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        host = %identity.host,
        cluster = %identity.cluster_name,
        service = %service_address,
        metrics = %metrics_address,
        dashboard = dashboard_url(&settings, metrics_address),
        peers = %peer_address,
        sql = sql_address.map(tracing::field::display),
        secured = settings.host.tls.is_some(),
        "z4 is listening"
    );
    if settings.host.tls.is_none() && !settings.bind.is_loopback() {
        tracing::warn!(
            "Z4_INSECURE is set and there is no cluster secret, so anyone who can reach a port has full access"
        );
    }
    if purpose == ServerMode::Dev {
        let host = Arc::clone(&host);
        let is_ready = tokio::task::spawn_blocking(move || host.wait_until_serving(READY_MAX)).await?;
        ensure!(is_ready, "the server is not ready after {READY_MAX:?}; is this machine overloaded?");
        if print_ports {
            say_ports(service_address, metrics_address, peer_address, sql_address)?;
        } else {
            greet(service_address, metrics_address, sql_address);
        }
    }

    tokio::select! {
        result = &mut fault => return Ok(report(result.ok().and_then(Result::err).as_ref())),
        name = signals.next() => tracing::info!(signal = name, "stopping"),
        () = until_ready_to_rejoin(&host, &settings), if settings.rejoins => {
            return rejoin(host, &settings, &program?, signals).await;
        }
    }
    if purpose == ServerMode::Dev {
        return Ok(ExitCode::SUCCESS);
    }
    tokio::spawn(async move {
        let name = signals.next().await;
        tracing::warn!(signal = name, "stopping immediately; the next start will replay the log");
        logs::flush();
        std::process::exit(CUT);
    });
    let _stop_permit = tokio::select! {
        result = &mut fault => return Ok(report(result.ok().and_then(Result::err).as_ref())),
        permit = wait_to_stop(&calls, &settings) => permit,
    };
    sql.stop();
    #[cfg(feature = "webhooks")]
    webhooks.begin_drain();
    // The other doors are still open, so that calls are forwarded to the new leaders.
    tokio::select! {
        result = &mut fault => return Ok(report(result.ok().and_then(Result::err).as_ref())),
        resigned = Arc::clone(&host).resign(HAND_OVER_MAX) => if let Err(error) = resigned {
            tracing::error!(%error, "cannot hand over leadership");
        },
    }

    // A receiver acts on a request whether or not we hear its answer. The answers go to the new leaders.
    let closed_by = Instant::now() + CLOSE_MAX;
    #[cfg(feature = "webhooks")]
    if timeout(WEBHOOK_DRAIN_MAX, webhooks.drained()).await.is_err() {
        tracing::warn!("some webhook requests are still open; their tasks will be posted again");
    }
    stop.send_replace(true);
    tokio::select! {
        result = &mut fault => return Ok(report(result.ok().and_then(Result::err).as_ref())),
        joined = timeout_at(closed_by, api) => if let Ok(Err(error)) = joined {
            tracing::error!(%error, "the gRPC server failed while stopping");
        },
    }
    let stopped = tokio::task::spawn_blocking(move || host.stop());
    let code = match timeout(STOP_MAX, stopped).await {
        Ok(Ok(Ok(()))) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Ok(Ok(Err(fault))) => report(Some(&fault)),
        Ok(Err(error)) => return Err(anyhow!("the host panicked while stopping: {error}")),
        Err(_) => {
            tracing::warn!(
                "stopped without a final checkpoint, which would have taken too long; the next start will \
                 replay the log"
            );
            ExitCode::SUCCESS
        }
    };
    // The HTTP door closes last, so that health checks see that the host is stopping.
    drop(stop);
    drop(timeout(Duration::from_secs(1), http).await);
    Ok(code)
}

/// Starts the host, which can take long because it replays its log. `ended` gets its result when it stops.
async fn start_host(
    settings: &mut Settings,
    peers: Listener,
    ended: oneshot::Sender<Result<(), ReplicaFault>>,
) -> Result<Host> {
    // No cluster can know a port that was chosen just now.
    if settings.peer_port != 0 {
        settings.host.check_bootstrap(&peers).await;
    }
    settings.host.check_copy(&peers).await?;

    let config = settings.host.clone();
    let network = Network { runtime: tokio::runtime::Handle::current(), listener: peers };
    let started = tokio::task::spawn_blocking(move || {
        Host::start_with(&config, network, move |result| drop(ended.send(result.clone())))
    });
    Ok(started.await.context("the host panicked while starting")??)
}

/// Refuses a container that is too small, or logs and returns a warning. This comes before the log is replayed, so that
/// a host in a crash loop still says why.
fn check_memory(settings: &Settings, purpose: ServerMode) -> Result<Option<String>> {
    let host = &settings.host.host;
    let limit = z4_env::platform::container_memory_bytes();
    let problem = match check_container(limit, settings.host.sizes.memory_bytes) {
        Ok(problem) => problem,
        // It has no log to replay, and small tests fit.
        Err(problem) if purpose == ServerMode::Dev => Some(problem),
        Err(problem) => return Err(anyhow!("host {host} cannot start: {problem}")),
    };

    let warning = problem.map(|problem| format!("host {host} may run out of memory: {problem}"));
    Ok(warning.inspect(|warning| tracing::warn!("{warning}")))
}

/// Keeps the host serving after a signal, for as long as its settings ask.
async fn wait_to_stop(service: &Service, settings: &Settings) -> StopClaim {
    let permit = async {
        if settings.stops_when_safe {
            service.wait_until_safe_to_stop(settings.dns_cache).await
        } else {
            service.announce_stop()
        }
    };
    tokio::join!(permit, tokio::time::sleep(settings.stop_delay)).0
}

/// Waits until the host has been removed, should come back, and has no data that the cluster could still need.
async fn until_ready_to_rejoin(host: &Host, settings: &Settings) {
    let handle = host.handle();
    let was_drained = was_removed(host).await;
    let (clock, waiting_lines) = (&settings.host.clock, z4_env::LogLimiter::new(REJOIN_REFUSED_PAUSE));
    loop {
        // A host that was down while the cluster was scaled down still has its old replicas. No list removes a
        // standby, so none brings it back.
        let is_listed = !settings.host.standby && handle.desired_hosts().includes(&handle.identity().host);
        let may_erase = was_drained || is_listed && handle.is_data_obsolete().await;
        if may_erase && handle.can_rejoin().await {
            return;
        }
        if may_erase {
            tracing::warn!(
                "this host was removed from the cluster. To avoid forming a second cluster, it rejoins \
                 only when a host in Z4_INITIAL_PEERS is a working member; if those hosts are all gone, \
                 start it with Z4_JOIN instead"
            );
            tokio::time::sleep(REJOIN_REFUSED_PAUSE).await;
        } else if is_listed && handle.is_removed() && waiting_lines.allow(clock.monotonic_ns()).is_some() {
            let name = &handle.identity().host;
            tracing::warn!(
                "this host's data directory is no longer part of the cluster. The host rejoins once a member \
                 confirms that the data has been copied elsewhere. If the host has had another disk meanwhile, \
                 and that disk is gone, run `z4t host remove {name}`. After a rescue, empty the directories yourself"
            );
        }
        tokio::time::sleep(REJOIN_POLL_INTERVAL).await;
    }
}

/// Returns whether the host was removed before this start, and has nothing but its copy of the registry.
async fn was_removed(host: &Host) -> bool {
    while let Ok(replicas) = host.replicas().await
        && replicas.iter().all(|each| each.shard.0 == 0 && each.leader == 0)
    {
        if host.is_removed() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    false
}

/// Empties the directories, and starts this program again in the same process.
async fn rejoin(
    host: Arc<Host>,
    settings: &Settings,
    program: &Path,
    mut signals: Signals,
) -> Result<ExitCode> {
    tracing::info!(
        "this host was removed and its data has moved to other hosts, so it is rejoining as a new host"
    );
    let stopping = Arc::clone(&host);
    tokio::task::spawn_blocking(move || stopping.stop()).await??;
    z4_host::erase(&settings.host)?;

    // The new program would not know of a signal that has arrived meanwhile.
    if timeout(Duration::ZERO, signals.next()).await.is_ok() {
        return Ok(ExitCode::SUCCESS);
    }
    logs::flush();
    Err(std::process::Command::new(program).args(std::env::args_os().skip(1)).exec())
        .context("cannot start again")
}

/// Logs why the host stopped, and what to do.
fn report(fault: Option<&ReplicaFault>) -> ExitCode {
    let remedy = match fault.map(|fault| fault.kind) {
        Some(ErrorKind::Overloaded | ErrorKind::Unavailable) => {
            "free some disk space, then start the host again"
        }
        Some(ErrorKind::Corrupt) => z4_host::START_EMPTY,
        _ => {
            "start the host again; everything it acknowledged is in its log. If this happens again, check the disk and report it"
        }
    };
    let error = fault.map_or_else(|| "the reason is unknown".to_owned(), ToString::to_string);
    tracing::error!(error, remedy, "the host stopped because of an error");
    ExitCode::from(FAULT)
}

async fn bind(address: SocketAddr, key: &str, purpose: ServerMode) -> Result<Listener> {
    Listener::bind(address).await.map_err(|error| {
        let (variable, flag) = (key.to_ascii_uppercase(), key.replace('_', "-"));
        match error.kind() {
            _ if purpose == ServerMode::Dev => {
                anyhow!("cannot listen on {address}: {error}; use --port 0 to choose free ports")
            }
            io::ErrorKind::AddrInUse => anyhow!(
                "{address} is in use by another program; stop it, or choose another port with Z4_{variable} \
                 (flag --{flag})"
            ),
            io::ErrorKind::PermissionDenied => anyhow!(
                "permission denied to listen on {address}; choose a port above 1023 with Z4_{variable} \
                 (flag --{flag})"
            ),
            io::ErrorKind::AddrNotAvailable => anyhow!(
                "this machine does not have the address {address}; choose another one with Z4_BIND_ADDR (flag --bind-addr)"
            ),
            _ => anyhow!("cannot listen on {address}: {error}"),
        }
    })
}

/// Returns the address to open in a browser. If the host listens on all addresses, it has the name that other hosts
/// use.
fn dashboard_url(settings: &Settings, http: SocketAddr) -> String {
    let scheme = if settings.host.tls.is_some() { "https" } else { "http" };
    match settings.host.advertise.rsplit_once(':') {
        Some((name, _)) if http.ip().is_unspecified() => format!("{scheme}://{name}:{}/", http.port()),
        _ => format!("{scheme}://{http}/"),
    }
}

/// Tells the person who has started `z4 dev` how to use it.
fn greet(service: SocketAddr, metrics: SocketAddr, sql: Option<SocketAddr>) {
    say!("z4 dev is ready. All data is in memory, and is gone when you stop it with Ctrl-C.");
    say!("  clients    {service}");
    if let Some(sql) = sql {
        say!("  SQL        {sql}");
    }
    say!("  dashboard  http://{metrics}/");
    say!("To advance the clock: z4t -t {service} clock advance 3d");
}

fn say_ports(
    service: SocketAddr,
    metrics: SocketAddr,
    peers: SocketAddr,
    sql: Option<SocketAddr>,
) -> Result<()> {
    let line = serde_json::json!({
        "service_port": service.port(),
        "metrics_port": metrics.port(),
        "peer_port": peers.port(),
        "sql_port": sql.map(|address| address.port()),
    });
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("cannot print the ports")
}

/// The signals that stop a server.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// SIGHUP, which is sent when the terminal closes from which the server was started. To keep the server
    /// running then, start it with `nohup` or `setsid`. None under `nohup`, because listening would undo what it did.
    hang_up: Option<Signal>,
}

impl Signals {
    /// Begins to listen for them.
    pub(crate) fn new() -> Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hang_up: (!is_hang_up_ignored()).then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next one, and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            Some(()) = async { self.hang_up.as_mut()?.recv().await } => "SIGHUP",
        }
    }
}

/// Returns whether the program that started this one has told it to ignore SIGHUP.
#[allow(unsafe_code, reason = "sigaction has no safe form in std")]
fn is_hang_up_ignored() -> bool {
    // SAFETY: all zeros are a valid sigaction.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: without a new action, the call only writes the current one to `action`.
    let known = unsafe { libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) } == 0;
    known && action.sa_sigaction == libc::SIG_IGN
}
