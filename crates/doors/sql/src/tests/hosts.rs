//! Hosts for the tests, each with a runtime of its own so that it can be cut off, and some things that all tests say.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use z4_client::NewTask;
use z4_grpc::Port;
use z4_host::{Host, Machines, Network, Route};
use z4_types::{HostId, Millis, TaskId};

use crate::client::Client;
use crate::{Config, Sql, Users};

const PATIENCE: Duration = Duration::from_secs(120);
/// 2022-04-16 00:00 UTC.
pub(super) const DAY: u64 = 1_650_067_200_000;
pub(super) const MAIL: &str =
    "FROM tasks WHERE queue = 'mail' AND deliver_at BETWEEN '2000-01-01' AND '2999-01-01'";
pub(super) const ENDLESS: &str =
    "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT COUNT(*) FROM r";

pub(super) struct Member {
    pub(super) host: Host,
    pub(super) sql: Sql,
    pub(super) address: String,
    pub(super) api: z4_client::Client,
    runtime: Option<Runtime>,
    _dir: TempDir,
}

pub(super) fn patient() -> Config {
    Config { time_limit: 2 * PATIENCE, ..Config::default() }
}

pub(super) fn one() -> Member {
    let [member] = start(patient(), None);
    member
}

pub(super) fn start<const N: usize>(limits: Config, users: Option<&str>) -> [Member; N] {
    let ports: [_; N] = std::array::from_fn(|at| (HostId(format!("host{at}")), listener()));
    let peers: Vec<_> = ports.iter().map(|(id, peer)| (id.clone(), address(peer))).collect();
    let members = ports.map(|(id, peer)| {
        let (dir, grpc, mysql) = (tempfile::tempdir().expect("a folder"), listener(), listener());
        let mut config = z4_host::Config::single(&id.0, dir.path());
        config.advertise = address(&peer);
        config.doors = BTreeMap::from([("api".to_owned(), address(&grpc))]);
        config.task_shards = 2;
        config.sizes.segment_bytes = 16 << 20;
        config.machines = Machines::new().with_inline("kv", |_| z4_kv::Machine::new()).with_first_shard("kv");
        config.bootstrap = N == 1;
        if N > 1 {
            config.initial_peers.clone_from(&peers);
        }
        let runtime = Runtime::new().expect("a runtime");
        let _inside = runtime.enter();
        let network = Network { runtime: runtime.handle().clone(), listener: for_tokio(peer) };
        let host = Host::start_with(&config, network, |_| {}).expect("starts");
        let mut port = Port::new(host.handle().clone(), watch::channel(false).1);
        z4_api::open(&mut port);
        let api = z4_client::Client::builder([address(&grpc)]).timeout(PATIENCE).build().expect("a client");
        let (sql, address) = (crate::open(&mut port, limits), address(&mysql));
        tokio::spawn(port.serve(for_tokio(grpc)));
        tokio::spawn(
            sql.clone().serve(for_tokio(mysql), users.map(|text| Users::parse(text).expect("users"))),
        );
        Member { host, sql, address, api, runtime: Some(runtime), _dir: dir }
    });
    for handle in members.iter().map(|member| member.host.handle()) {
        until("everybody knows all leaders and addresses", || {
            let registry = handle.registry();
            registry.members().filter(|host| host.door("api").is_some()).count() == N
                && registry.shards.iter().all(|shard| handle.route(shard.id, "api") != Route::Nowhere)
        });
    }
    members
}

impl Member {
    pub(super) fn client(&self) -> Client {
        Client::connect(&self.address, "ann", "").expect("connects")
    }

    #[track_caller]
    pub(super) fn call<T, E: std::fmt::Debug>(&self, call: impl Future<Output = Result<T, E>>) -> T {
        self.runtime.as_ref().expect("alive").block_on(call).expect("the call succeeds")
    }

    pub(super) fn push(&self, queue: &str, tasks: impl IntoIterator<Item = NewTask>) -> Vec<TaskId> {
        let created = self.call(self.api.create_batch(queue, tasks.into_iter().collect()));
        created.into_iter().map(|id| id.expect("is created")).collect()
    }

    pub(super) fn metric(&self, name: &str) -> u64 {
        self.sql.metrics().iter().find(|metric| metric.0 == format!("z4_sql_{name}")).expect("a metric").2
    }

    /// Closes all connections of the host, as its death would.
    pub(super) fn kill(&mut self) {
        self.runtime.take().expect("alive").shutdown_background();
    }
}

/// Returns a task for this many milliseconds after `DAY`.
pub(super) fn dated(ms: u64) -> NewTask {
    NewTask::new(ms.to_string()).deliver_at(Millis(DAY + ms))
}

/// Returns a result as `a,b;c,d`, or the number of its error.
pub(super) fn ask(client: &mut Client, statement: &str) -> String {
    match client.query(statement) {
        Ok(rows) => rows.iter().map(|row| row.join(",")).collect::<Vec<_>>().join(";"),
        Err(error) => {
            eprintln!("{statement:.200}: {error}");
            format!("error {}", error.code)
        }
    }
}

/// Sends a statement without waiting for its result.
pub(super) fn begin(client: &mut Client, statement: &str) {
    client.command(&[&[3], statement.as_bytes()]).expect("sends");
}

#[track_caller]
pub(super) fn code<T>(result: z4_sql::Result<T>) -> u16 {
    result.map(drop).expect_err("fails").code
}

#[track_caller]
pub(super) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "this did not happen: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a port")
}

fn address(listener: &TcpListener) -> String {
    listener.local_addr().expect("bound").to_string()
}

fn for_tokio(listener: TcpListener) -> tokio::net::TcpListener {
    listener
        .set_nonblocking(true)
        .and_then(|()| tokio::net::TcpListener::from_std(listener))
        .expect("a runtime")
}
