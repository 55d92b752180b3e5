//! One server on its machine: a real [`Host`] with its [`Service`] and webhooks, wired as `bin/z4` wires them.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout, timeout_at};
use z4_env::MemoryDisk;
use z4_host::{Config, Host, HostHandle};
use z4_net::Listener;
use z4_service::{BuiltinCaller, CallContext, Deadline, Service, Session};
use z4_types::{ErrorKind, Failure, HostId};

use crate::world::{
    DiskFailure, FaultyDisk, MachineState, Process, SimulatedMachine, listen, note, random, with_network,
};

const SERVICE_PORT: u16 = 6355;
const PEER_PORT: u16 = 6356;
/// How long a supervisor such as systemd waits before it restarts a server that has exited.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A supervisor kills a server that has not stopped after this time.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The limits of a clean stop in `bin/z4`.
const HAND_OVER_MAX: Duration = Duration::from_millis(1_500);
const WEBHOOK_DRAIN_MAX: Duration = Duration::from_secs(5);
/// How long after its deadline a call may still return (P9).
const DEADLINE_SLACK: Duration = Duration::from_secs(1);

/// The user name that stands for the holder of the cluster secret.
pub(crate) const ADMIN: &str = "<secret>";

type DoorOpener = fn(Service, Listener);

/// A server that can be started, stopped and killed. It keeps its disk.
pub struct Server {
    pub(crate) id: HostId,
    /// The configuration for the next start.
    pub config: RefCell<Config>,
    /// Opens the APIs at each start, if clients come through the network.
    pub open_doors: Cell<Option<DoorOpener>>,
    pub(crate) disk: RefCell<MemoryDisk>,
    pub(crate) disk_failure: Arc<Mutex<Option<DiskFailure>>>,
    /// Whether a fault gives the server a reason to exit. Otherwise, an exit fails the run.
    pub(crate) may_exit: Cell<bool>,
    /// The address that the server advertises, if that is not its own.
    pub(crate) advertised: RefCell<Option<String>>,
    birth_stamp: Cell<u64>,
    log_birth_stamp: Cell<u64>,
    machine: RefCell<Arc<SimulatedMachine>>,
    /// The latest process. `None` if the server is meant to be down.
    process: RefCell<Option<Arc<Process>>>,
    service: RefCell<Option<Service>>,
    sigterm: Notify,
}

impl Server {
    /// Creates a stopped server with an empty disk, at the DNS name `<host>.<domain>`.
    #[must_use]
    pub fn new(config: Config, domain: &str) -> Rc<Self> {
        let machine = with_network(|network| network.add_machine(&format!("{}.{domain}", config.host)));
        Rc::new(Self {
            id: config.host.clone(),
            config: config.into(),
            open_doors: Cell::new(None),
            disk: MemoryDisk::new(random()).into(),
            disk_failure: Arc::default(),
            may_exit: Cell::new(false),
            advertised: RefCell::default(),
            birth_stamp: Cell::new(0),
            log_birth_stamp: Cell::new(0),
            machine: machine.into(),
            process: RefCell::default(),
            service: RefCell::default(),
            sigterm: Notify::new(),
        })
    }

    pub(crate) fn ip(&self) -> IpAddr {
        self.machine.borrow().ip
    }

    pub(crate) fn name(&self) -> String {
        self.machine.borrow().name.clone()
    }

    /// Returns the address for clients.
    pub fn service_address(&self) -> String {
        format!("{}:{SERVICE_PORT}", self.ip())
    }

    /// Returns the address for other hosts.
    pub fn address(&self) -> String {
        format!("{}:{PEER_PORT}", self.name())
    }

    /// Returns the service, if the server is running.
    pub fn service(&self) -> Option<Service> {
        self.service.borrow().clone()
    }

    pub(crate) fn handle(&self) -> Option<HostHandle> {
        self.service.borrow().as_ref().map(|service| service.handle().clone())
    }

    /// Begins or ends faults of the machine.
    pub fn set_state(&self, state: MachineState) {
        note(format_args!("{}: {state:?}", self.name()));
        self.machine.borrow().state.send_replace(state);
    }

    /// Moves the disk of a stopped server to a machine with another IP address.
    pub fn move_to(&self, name: &str) {
        self.machine.replace(with_network(|network| network.add_machine(name)));
    }

    /// Exchanges the machines, and thus the addresses, of two stopped servers.
    pub(crate) fn swap_machines(&self, other: &Self) {
        self.machine.swap(&other.machine);
    }

    /// Starts the server, unless it is running.
    pub fn start(self: &Rc<Self>) {
        if self.process.borrow().as_ref().is_some_and(|process| process.is_alive()) {
            return;
        }
        note(format_args!("{} starts", self.name()));
        with_network(|network| network.set_unplugged(self.ip(), false));
        self.disk.borrow().restart();
        let process = Process::start(&self.machine.borrow());
        self.process.replace(Some(Arc::clone(&process)));
        tokio::task::spawn_local(Rc::clone(self).supervise(process));
    }

    /// Sends SIGTERM, and waits for the server to stop.
    pub(crate) async fn stop(&self) {
        note(format_args!("{} gets SIGTERM", self.name()));
        self.sigterm.notify_waiters();
        let process = self.process.borrow().clone();
        if let Some(process) = process {
            process.run(Box::pin(sleep(STOP_MAX))).await;
        }
        self.kill();
    }

    /// Sends SIGKILL. The page cache survives, and peers see their connections close.
    pub fn kill(&self) {
        if let Some(process) = self.process.take() {
            self.end(&process);
        }
    }

    /// Cuts the power. Unsynced writes may be lost, and peers hear nothing.
    pub(crate) fn cut_power(&self) {
        self.disk.borrow().crash();
        with_network(|network| {
            network.set_unplugged(self.ip(), true);
            network.reset_connections(self.ip());
        });
        self.kill();
    }

    /// Kills the server and replaces its disk with an empty one.
    pub(crate) fn wipe(&self) {
        self.kill();
        self.disk.replace(MemoryDisk::new(random()));
    }

    /// Replaces the disk of a stopped server with a copy of the files on `source`, as `cp -a` would make it.
    pub(crate) fn copy_files_from(&self, source: &MemoryDisk) {
        self.restore_changed_files_from(source);
        self.birth_stamp.set(self.log_birth_stamp.get());
    }

    /// Restores a backup of the server's last run, as `rsync` would. The record of the start is not replaced.
    pub(crate) fn restore_changed_files_from(&self, backup: &MemoryDisk) {
        self.disk.replace(backup.copy(random()));
        self.log_birth_stamp.set(random());
    }

    /// Runs `work` inside the server with a session of `user`, as a door does for a connection.
    pub(crate) async fn connect<'a, T>(
        &self,
        user: &str,
        work: impl FnOnce(Session) -> LocalBoxFuture<'a, Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let running = self.process.borrow().clone().zip(self.service.borrow().clone());
        let (process, service) = running.ok_or_else(|| connection_error(ErrorKind::Unavailable))?;
        let session = if user == ADMIN || !service.is_secured() {
            service.session(BuiltinCaller::SecretHolder)
        } else {
            // A host that is catching up may not know the user yet.
            service.session_of(user).map_err(|_| connection_error(ErrorKind::Unavailable))?
        };
        process.run(work(session)).await.unwrap_or_else(|| Err(connection_error(ErrorKind::OutcomeUnknown)))
    }

    /// Returns whether `Z4_REJOIN` would erase the disk.
    pub(crate) async fn is_data_obsolete(&self) -> bool {
        let ask = self.connect(ADMIN, |session| {
            Box::pin(async move { Ok(session.service().handle().is_data_obsolete().await) })
        });
        ask.await.unwrap_or(false)
    }

    /// Makes one call, and checks that it ends within its `timeout`.
    pub(crate) async fn call<T>(
        &self,
        what: &str,
        user: &str,
        timeout: Duration,
        call: &Call<'_, T>,
    ) -> Result<T, Failure> {
        let deadline = Deadline::of(Some(timeout), Duration::ZERO);
        let answer = self
            .connect(user, |session| Box::pin(async move { call(session.call_until(deadline), &&()).await }));
        let Ok(answer) = timeout_at(deadline.at() + DEADLINE_SLACK, answer).await else {
            panic!("P9: `{what}` has outlived its deadline on {}", self.name());
        };
        if let Err(failure) = &answer {
            tracing::debug!(target: "sim", "`{what}` failed on {}: {} ({})", self.name(), failure.message, failure.reason);
        }
        answer
    }

    async fn supervise(self: Rc<Self>, process: Arc<Process>) {
        let Some(exit) = process.run(Box::pin(self.serve(&process))).await else { return };
        self.end(&process);
        let Err(why) = exit else { return };
        assert!(self.may_exit.get(), "{} has exited without a cause: {why}", self.name());
        note(format_args!("{} has exited: {why}", self.name()));

        sleep(RESTART_DELAY).await;
        if self.process.borrow().as_ref().is_some_and(|latest| Arc::ptr_eq(latest, &process)) {
            self.start();
        }
    }

    async fn serve(&self, process: &Arc<Process>) -> Result<(), String> {
        let disk = FaultyDisk {
            disk: self.disk.borrow().clone(),
            process: Arc::clone(process),
            failure: Arc::clone(&self.disk_failure),
            birth_stamp: self.birth_stamp.get(),
            log_birth_stamp: self.log_birth_stamp.get(),
        };
        let mut config = Config {
            advertise: self.advertised.borrow().clone().unwrap_or_else(|| self.address()),
            disk: Arc::new(disk),
            clock: process.clone(),
            ..self.config.borrow().clone()
        };
        config.doors.insert(z4_service::API.into(), self.service_address());
        let listener = listen(process, PEER_PORT);
        config.check_bootstrap(&listener).await;
        config.check_copy(&listener).await.map_err(|error| error.to_string())?;
        let network = z4_host::Network { runtime: tokio::runtime::Handle::current(), listener };
        let host = Host::start_with(&config, network, |_| {}).map_err(|error| error.to_string())?;

        let (close_doors, stopping) = watch::channel(false);
        let service = Service::start(host.handle().clone(), stopping);
        let webhooks =
            z4_webhooks::start(&service, "10.0.0.0/8".parse().expect("is an address range"), Vec::new());
        if let Some(open_doors) = self.open_doors.get() {
            open_doors(service.clone(), listen(process, SERVICE_PORT));
        }
        self.service.replace(Some(service));

        tokio::select! {
            fault = host.failed() => return Err(fault.to_string()),
            () = self.sigterm.notified() => {}
        }

        let host = Arc::new(host);
        webhooks.begin_drain();
        Arc::clone(&host).resign(HAND_OVER_MAX).await.map_err(|fault| fault.to_string())?;
        _ = timeout(WEBHOOK_DRAIN_MAX, webhooks.drained()).await;
        close_doors.send_replace(true);
        let host = Arc::into_inner(host).expect("the hand-over has ended");
        host.shutdown().await.map_err(|fault| fault.to_string())
    }

    fn end(&self, process: &Process) {
        note(format_args!("{} is down", self.name()));
        with_network(|network| network.kill(process));
        self.disk.borrow().kill();
        self.service.take();
    }
}

/// A call that can be repeated, built by [`call!`]. It is boxed so that the retry loops are compiled once per result
/// type. The second argument tells the compiler that borrowed variables outlive the call.
pub(crate) type Call<'env, T> =
    dyn for<'a> Fn(CallContext<'a>, &'a &'env ()) -> LocalBoxFuture<'a, Result<T, Failure>> + 'env;

/// Builds a [`Call`] from an async expression.
macro_rules! call {
    (|$call:ident| $body:expr) => {
        &|context, _| {
            let context = $crate::server::ByValue(context);
            Box::pin(async {
                let $call = context.into_inner();
                $body
            })
        }
    };
}
pub(crate) use call;

/// Lets an async block take one `Copy` value by value, while it borrows everything else.
pub(crate) struct ByValue<T>(pub(crate) T);

impl<T> ByValue<T> {
    pub(crate) fn into_inner(self) -> T {
        self.0
    }
}

fn connection_error(kind: ErrorKind) -> Failure {
    Failure::new(kind, "CONNECTION_LOST", "the server is down")
}
