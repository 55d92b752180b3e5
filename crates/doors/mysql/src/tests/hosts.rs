//! Hosts with this door, and some things that all tests say.

use z4_client::NewTask;
use z4_net::{ClientTls, SecretSource};
use z4_port::PortBuilder;

use z4_testkit::TIMEOUT;
use z4_testkit_hosts::{DoorContext, TestHost, TestHosts};
use z4_types::{Millis, TaskId};

use crate::client::Client;
use crate::{Config, OpenSqlServer};

/// 2022-04-16 00:00 UTC.
pub(super) const DAY: u64 = 1_650_067_200_000;
pub(super) const MAIL: &str =
    "FROM tasks WHERE queue = 'mail' AND deliver_at BETWEEN '2000-01-01' AND '2999-01-01'";
pub(super) const ENDLESS: &str =
    "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT COUNT(*) FROM r";

pub(super) struct Member {
    pub(super) host: TestHost<(OpenSqlServer, z4_testkit::ReservedPort)>,
    pub(super) sql: OpenSqlServer,
    pub(super) address: String,
    pub(super) api: z4_client::Client,
}

pub(super) fn patient() -> Config {
    Config { time_limit: 2 * TIMEOUT, ..Config::default() }
}

pub(super) fn one() -> Member {
    let [member] = start(patient());
    member
}

pub(super) fn start<const N: usize>(limits: Config) -> [Member; N] {
    form(prepare(N, limits))
}

pub(super) type WithDoors = TestHosts<(OpenSqlServer, z4_testkit::ReservedPort)>;

pub(super) fn prepare(count: usize, limits: Config) -> WithDoors {
    let open = move |DoorContext { service, listener }| {
        let mut port = PortBuilder::new(service);
        z4_api::open(&mut port);
        let (sql, mysql) = (crate::open(&mut port, limits), z4_testkit::ReservedPort::reserve());
        tokio::spawn(port.serve(listener));
        tokio::spawn(sql.clone().serve(mysql.listen()));
        (sql, mysql)
    };
    TestHosts::with_doors(count, open).configure(|config| {
        config.sizes.segment_bytes = 16 << 20;
        *config = z4_service::with_keys(config.clone());
    })
}

pub(super) fn form<const N: usize>(hosts: WithDoors) -> [Member; N] {
    let mut hosts = hosts.form();
    hosts.wait_for_preferred_leaders();
    std::array::from_fn(|_| {
        let host = hosts.remove(0);
        let mut api = z4_client::Client::builder([host.address()]).timeout(TIMEOUT);
        if host.config.tls.is_some() {
            api = api.tls(ClientTls {
                secrets: Some(SecretSource::File(host.secret_file())),
                ..ClientTls::default()
            });
        }
        let api = api.build().expect("a client");
        let (sql, mysql) = host.doors();
        Member { sql: sql.clone(), address: mysql.address(), api, host }
    })
}

impl Member {
    pub(super) fn client(&self) -> Client {
        Client::connect(&self.address, "ann", "").expect("connects")
    }

    #[track_caller]
    pub(super) fn call<T, E: std::fmt::Debug>(&self, call: impl Future<Output = Result<T, E>>) -> T {
        self.host.block_on(call).expect("the call succeeds")
    }

    pub(super) fn push(&self, queue: &str, tasks: impl IntoIterator<Item = NewTask>) -> Vec<TaskId> {
        let created = self.call(self.api.create_batch(queue, tasks.into_iter().collect()));
        created.into_iter().map(|id| id.expect("is created")).collect()
    }

    pub(super) fn metric(&self, name: &str) -> u64 {
        let found = self.sql.metrics().into_iter().find(|it| it.metric.name() == format!("z4_sql_{name}"));
        found.expect("a metric").value as u64
    }

    /// Closes all connections of the host, as its death would.
    pub(super) fn kill(&mut self) {
        self.host.kill();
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
