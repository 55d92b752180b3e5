//! Workers against real servers: `z4t consume --exec`, and the consumer of the Rust client (promise P13, ADR-0032).
//!
//! `z4` is expected beside `z4t`, where the tests of `z4` and `cargo build -p z4` leave it.

mod attempts;
mod combinations;
mod commands;
mod erasure;
mod handlers;
mod hints;
mod outages;
mod scripts;
mod workflows;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use z4_client::{Client, NewTask, StoredTask, TaskId, TaskState};
use z4_testkit::{Process, Servers, isolate, until};

const QUEUE: &str = "jobs";
/// A command that notes its task in the file `begun`, and runs until there is a file `go`.
const GATED: &str = "echo $Z4_TASK_ID >> begun; until [ -e go ]; do sleep 0.05; done";

/// The consumers of one process wait for each other, so tests that run handlers take turns.
static PROCESS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Some hosts and a client. Workers run in the folder of the hosts.
struct Cluster {
    servers: Servers,
    client: Client,
}

impl Cluster {
    async fn start(hosts: usize) -> Self {
        z4_testkit::begin_test();
        let z4 = Path::new(env!("CARGO_BIN_EXE_z4t")).with_file_name("z4");
        assert!(z4.exists(), "run `cargo build -p z4` first");
        let mut servers = Servers::new(&std::env::temp_dir(), hosts, || Command::new(&z4)).expect("a folder");
        servers.start().await.expect("they start");
        let client = Client::builder(servers.addresses()).timeout(Duration::from_secs(60)).build();
        Self { servers, client: client.expect("addresses") }
    }

    /// Starts `z4t consume` with these options and this command.
    fn worker(&self, options: &str, exec: &str) -> Process {
        self.worker_from(Command::new(env!("CARGO_BIN_EXE_z4t")), options, exec)
    }

    /// Does the same as [`Cluster::worker`] with a `command` that runs `z4t`.
    fn worker_from(&self, mut command: Command, options: &str, exec: &str) -> Process {
        isolate(&mut command).current_dir(self.servers.folder());
        command.env("Z4_TARGET", self.servers.addresses().join(","));
        command.arg("consume").args(options.split(' ')).args(["--exec", exec]);
        let mut worker = Process::new(command, self.servers.folder().join("worker.log"));
        worker.start().expect("the program was built");
        worker
    }

    async fn push(&self, task: NewTask) -> TaskId {
        self.client.create(QUEUE, task).await.expect("created")
    }

    async fn push_all(&self, queue: &str, tasks: impl IntoIterator<Item = NewTask>) -> Vec<TaskId> {
        let created = self.client.create_batch(queue, tasks.into_iter().collect()).await.expect("a batch");
        created.into_iter().map(|id| id.expect("created")).collect()
    }

    /// Waits until the task is as `holds` says.
    async fn until(&self, id: TaskId, what: &str, holds: impl Fn(&StoredTask) -> bool) -> StoredTask {
        until(what, async || self.client.get(id).await.map(|task| Some(task).filter(&holds))).await
    }

    /// Waits until the task is done or dead.
    async fn ended(&self, id: TaskId) -> StoredTask {
        self.until(id, "the task ends", |task| matches!(task.state, TaskState::Done | TaskState::Dead)).await
    }

    /// Waits until the task is done, and checks that it was delivered once.
    async fn done_once(&self, id: TaskId) {
        let task = self.ended(id).await;
        assert_eq!((task.state, task.deliveries, task.failures), (TaskState::Done, 1, 0), "{task:?}");
    }

    /// Returns the lines that commands have written to a file.
    fn lines(&self, file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.servers.folder().join(file)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    async fn has_lines(&self, file: &str, count: usize) {
        until(&format!("{file} has {count} lines"), async || self.lines(file).len() >= count).await;
    }

    fn open_gate(&self) {
        std::fs::write(self.servers.folder().join("go"), "").expect("a file");
    }
}

/// Returns a task that has one attempt, and is kept after its end.
fn once(payload: &'static str) -> NewTask {
    NewTask::new(payload).max_attempts(1).keep(Duration::from_secs(3_600))
}
