//! What surrounds a disaster in production: logins, a supervisor that restarts hosts, and an application that goes on.
//!
//! Recovery that works on a quiet cluster can destroy data beside these. A host that is restarted with an empty disk
//! does not wait for the operator, and neither does a producer.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use z4_client::{Client, NewTask};
use z4_testkit::{Process, Servers, isolate};

use super::{Cluster, WAIT, tools};

/// The queue of the [`Application`].
pub(super) const LIVE_QUEUE: &str = "live";
/// How long the supervisor takes to notice that its host has ended.
const RESTART_DELAY: Duration = Duration::from_millis(300);
const PUSH_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a host again whenever it ends, as systemd or a kubelet does. Dropping this kills the host.
pub(super) struct Supervisor {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    fn start(mut host: Process) -> Result<Self> {
        host.start()?;
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(RESTART_DELAY).is_err() {
                if host.check().is_err() {
                    host.wait().and_then(|_| host.start()).expect("it could be started before");
                }
            }
        });
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Both fail only if the thread has panicked, and then it has said why.
        _ = self.stop.send(());
        _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Cluster {
    /// Prepares hosts with a cluster secret and the same initial peers, but does not start them.
    pub(super) fn secured(
        programs: &Path,
        hosts: usize,
        variables: &[(&'static str, String)],
    ) -> Result<Self> {
        let mut servers = Servers::new(&std::env::temp_dir(), hosts, || Command::new(programs.join("z4")))?;
        servers.secure()?;
        let folder = servers.folder().to_owned();
        for server in servers.iter_mut() {
            server.command.envs(variables.iter().cloned()).current_dir(&folder);
        }

        let secret = servers.secret_file().display().to_string();
        let mut cluster = Self::of(servers, programs, variables);
        cluster.variables.push(("Z4_SECRET_FILE", secret));
        Ok(cluster)
    }

    /// Starts three secured hosts under supervisors, and an application.
    pub(super) async fn drill(
        programs: &Path,
        variables: &[(&'static str, String)],
    ) -> Result<(Self, Application)> {
        let mut cluster = Self::secured(programs, 3, variables)?;
        cluster.power_on(0..3)?;
        cluster.settled().await?;
        let application = Application::start(&cluster).await?;
        Ok((cluster, application))
    }

    /// Starts hosts under supervisors, with the settings that they have now.
    pub(super) fn power_on(&mut self, hosts: impl IntoIterator<Item = usize>) -> Result<()> {
        for host in hosts {
            let server = &self.servers[host];
            let mut command = Command::new(server.command.get_program());
            let variables = server.command.get_envs().filter_map(|(name, value)| Some((name, value?)));
            isolate(&mut command)
                .args(server.command.get_args())
                .envs(variables)
                .current_dir(self.servers.folder());

            let log = self.folder(host).with_extension("log");
            self.supervised.insert(server.id.clone(), Supervisor::start(Process::new(command, log))?);
        }
        Ok(())
    }

    /// Kills hosts together with their supervisors.
    pub(super) fn power_off(&mut self, hosts: impl IntoIterator<Item = usize>) {
        for host in hosts {
            self.supervised.remove(&self.servers[host].id);
        }
    }

    /// Kills hosts, and starts them again at once with empty disks.
    pub(super) fn lose_disks(&mut self, hosts: impl IntoIterator<Item = usize> + Clone) -> Result<()> {
        self.power_off(hosts.clone());
        for host in hosts.clone() {
            std::fs::remove_dir_all(self.folder(host))?;
        }
        self.power_on(hosts)
    }
}

/// A producer and a worker with a login of their own. Nobody restarts them.
pub(super) struct Application {
    /// The connection string of its user.
    pub(super) url: String,
    /// The ids of the pushes that were confirmed, in their order.
    confirmed: Arc<Mutex<Vec<String>>>,
    worker: Process,
    _producer: JoinSet<()>,
}

impl Application {
    pub(super) async fn start(cluster: &Cluster) -> Result<Self> {
        let create = "user create application --role producer --role consumer --print-url";
        let url = cluster.z4t(create).await?.trim().to_owned();

        let mut command = tools::z4t(&cluster.programs, ("Z4_URL", url.clone()))();
        command.args(["consume", LIVE_QUEUE]);
        let mut worker = Process::new(command, cluster.servers.folder().join("worker.log"));
        worker.start()?;

        let confirmed = Arc::default();
        let mut producer = JoinSet::new();
        producer.spawn(produce(Client::from_url(&url)?, Arc::clone(&confirmed)));

        let mut application = Self { url, confirmed, worker, _producer: producer };
        application.works().await?;
        Ok(application)
    }

    /// Returns how many pushes were confirmed so far.
    pub(super) fn pushed(&self) -> usize {
        self.confirmed.lock().len()
    }

    /// Waits until the worker has got a task that was pushed after this call.
    pub(super) async fn works(&mut self) -> Result<()> {
        // One push may be under way.
        let earlier = self.pushed() + 1;
        let has_run = async |worker: &Process| {
            let log = worker.log();
            self.confirmed.lock().iter().skip(earlier).any(|id| log.contains(id))
        };
        let waited = self.worker.until(WAIT, "a new task is pushed and delivered", has_run).await;
        waited.with_context(|| format!("{} pushes were confirmed meanwhile", self.pushed() + 1 - earlier))
    }

    /// Checks that the application works, and that the worker has got every task that was confirmed so far.
    pub(super) async fn has_lost_nothing(&mut self) -> Result<()> {
        self.works().await?;
        let confirmed = self.confirmed.lock().clone();
        let has_all = async |worker: &Process| {
            let log = worker.log();
            confirmed.iter().all(|id| log.contains(id))
        };
        self.worker.until(WAIT, "every confirmed task is delivered", has_all).await
    }
}

/// Pushes for ever. As in a web application, a push that fails is given up.
async fn produce(client: Client, confirmed: Arc<Mutex<Vec<String>>>) {
    loop {
        if let Ok(id) = client.create(LIVE_QUEUE, NewTask::new("x")).await {
            confirmed.lock().push(id.to_string());
        }
        tokio::time::sleep(PUSH_INTERVAL).await;
    }
}
