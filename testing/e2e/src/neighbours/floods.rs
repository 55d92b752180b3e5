//! The attacks that fill a pool of the host: memory, threads, watches or connections.

use std::future::poll_fn;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::codegen::{Bytes, http};
use z4_client::{LeaseOptions, NewTask};
use z4_proto::etcd::watch_client::WatchClient;
use z4_proto::v1::events_client::EventsClient;
use z4_proto::v1::sql_client::SqlClient;
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::{etcd, v1};
use z4_testkit::{Poller, say};

use super::tenant_cluster::{CALL_TIMEOUT, OngoingAttack, Tenant, TenantCluster, holding};

const ENDLESS: &str =
    "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT COUNT(*) FROM r";
/// How many streams the attacks open on one connection.
const STREAMS: usize = 64;

/// Creates 626 watchers with keys of 1 MB on one stream. Gives up after twenty refusals.
pub(super) async fn watch_long_keys(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    const WATCHERS: usize = 626;
    let before = resident_mib(scene)?;
    let name = user.name;
    let create = move |number| {
        let key = format!("{name}/{number}/{}", "k".repeat(1_000_000)).into();
        let create = etcd::WatchCreateRequest { key, ..Default::default() };
        etcd::WatchRequest { request_union: Some(etcd::watch_request::RequestUnion::CreateRequest(create)) }
    };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let requests = stream::iter(0..WATCHERS).map(create).take_until(stopped).chain(stream::pending());
    let mut answers = WatchClient::new(scene.channel()?).watch(user.request(requests)).await?.into_inner();

    let mut created = 0;
    let mut refused = 0;
    while created + refused < WATCHERS && refused < 20 {
        let Ok(Some(answer)) = answers.message().await else { break };
        created += usize::from(!answer.canceled);
        refused += usize::from(answer.canceled);
    }
    drop(stop);

    let after = resident_mib(scene)?;
    say!("{name:<12} {created} watchers; the host has grown from {before} to {after} MiB");
    ensure!(created < WATCHERS && after < before + 300, "nothing limits them");
    Ok(holding(answers))
}

fn resident_mib(scene: &TenantCluster) -> Result<u64> {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", scene.servers[0].pid().context("it has ended")?))?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1).context("no VmRSS")?;
    Ok(kib.parse::<u64>()? >> 10)
}

/// Sends 50 MB of pushes that lack their last byte.
pub(super) async fn leave_pushes_unfinished(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    let victim = scene.client(&scene.victim)?;
    victim.create("shop/work", NewTask::new("")).await?;
    let lease = LeaseOptions {
        wait: CALL_TIMEOUT / 2,
        lease: Some(10 * CALL_TIMEOUT),
        ..LeaseOptions::one("shop/work")
    };
    let task = victim.lease(lease).await?.pop().context("no task")?;

    let socket = scene.tls.dial(&scene.servers[0].service.address(), &[b"h2"], CALL_TIMEOUT).await?;
    let (calls, connection) = h2::client::handshake(socket).await?;
    tokio::spawn(connection);

    // A message that has just begun gets only half of the memory. So the large ones grow together, and small ones fill
    // the rest. The host may refuse them in any way, also by reading no more.
    let mut open = Vec::new();
    for pieces in [62, 1] {
        if let Ok(begun) = timeout(CALL_TIMEOUT / 3, begin_pushes(&calls, user, pieces)).await {
            open.push(begun?);
        }
    }

    let verdict = Some(v1::settlement::Verdict::Ack(v1::Ack {
        result: vec![0; 60_000].into(),
        follow_ups: Vec::new(),
    }));
    let settlements =
        vec![v1::Settlement { id: task.id.to_string(), token: task.token.0, verdict, ..Default::default() }];
    let ack = scene.victim.request(v1::SettleRequest { settlements });
    let answer =
        TasksClient::new(scene.channel()?).settle(ack).await.context("the other tenant's ack is refused")?;
    ensure!(answer.get_ref().errors.is_empty(), "{answer:?}");
    Ok(holding(open))
}

/// Begins 50 pushes, each with so many pieces of 16,000 bytes.
async fn begin_pushes(
    calls: &h2::client::SendRequest<Bytes>,
    user: &Tenant,
    pieces: u32,
) -> Result<Vec<(h2::client::ResponseFuture, h2::SendStream<Bytes>)>> {
    let unknown_field = [&[0x7a, 98][..], &[0; 98]].concat();
    let piece = Bytes::from(unknown_field.repeat(160));
    let prefix = Bytes::from([&[0][..], &(pieces * piece.len() as u32 + 1).to_be_bytes()].concat());

    let mut open = Vec::new();
    for _ in 0..50 {
        let head = http::Request::post("https://localhost/z4.v1.Tasks/CreateTask")
            .header("content-type", "application/grpc")
            .header("authorization", &user.token);
        open.push(calls.clone().ready().await?.send_request(head.body(())?, false)?);
    }
    for bytes in [prefix].into_iter().chain(vec![piece; pieces as usize]) {
        for (_, body) in &mut open {
            drop(send_whole(body, bytes.clone()).await);
        }
    }
    Ok(open)
}

async fn send_whole(body: &mut h2::SendStream<Bytes>, bytes: Bytes) -> Result<()> {
    body.reserve_capacity(bytes.len());
    while body.capacity() < bytes.len() {
        poll_fn(|context| body.poll_capacity(context)).await.context("the call has ended")??;
    }
    Ok(body.send_data(bytes, false)?)
}

/// Opens 256 watches of events, while a user without roles runs eight endless statements on the dashboard.
pub(super) async fn occupy_sql_and_watches(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    let admin = scene.client(&scene.admin)?;
    let queue = |user: &Tenant| format!("{}/watched", user.name);
    let watch = async |channel, user: &Tenant| {
        let request = user.request(v1::WatchRequest { queue: queue(user), ..Default::default() });
        let mut events = EventsClient::new(channel).watch(request).await?.into_inner();
        events.message().await.map(|_| events)
    };
    for user in [user, &scene.victim] {
        admin.create_queue(&queue(user), z4_client::QueuePatch::new().events_kept(10)).await?;
    }

    let mut watches = Vec::new();
    for _ in 0..256 / STREAMS {
        let channel = scene.channel()?;
        for _ in 0..STREAMS {
            watches.extend(watch(channel.clone(), user).await);
        }
    }
    ensure!(!watches.is_empty(), "no watch has begun");
    let mut ongoing = holding(watches);

    let login = format!("Authorization: Bearer {}", scene.add_tenant("analyst", None).await?.token);
    let request = format!(
        "POST /sql?statement={}",
        String::from_iter(ENDLESS.bytes().map(|byte| format!("%{byte:02x}")))
    );
    for _ in 0..8 {
        let (tls, login, request) = (scene.tls.clone(), login.clone(), request.clone());
        let address = scene.servers[0].metrics.address();
        ongoing.spawn(async move {
            loop {
                drop(z4_testkit::https(&tls, &address, &request, &[&login], "").await);
                // This sets the rate of the attack.
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
    let runs = async || {
        anyhow::Ok(format!("{:?}", admin.sql("SHOW PROCESSLIST", false).await?).contains("RECURSIVE"))
    };
    Poller::at_most(CALL_TIMEOUT).until("the statements run", runs).await?;

    let query = v1::QueryRequest { statement: "SELECT * FROM queues".into(), stale: false };
    let mut sql = SqlClient::new(scene.channel()?);
    let (watched, queried, shown) = tokio::join!(
        watch(scene.channel()?, &scene.victim),
        sql.query(scene.admin.request(query)),
        scene.page(&scene.admin, "GET /queues"),
    );
    let failures = (watched.err(), queried.err(), shown.err());
    ensure!(
        matches!(failures, (None, None, None)),
        "a watch, SQL or the dashboard fails for others: {failures:?}"
    );
    Ok(ongoing)
}

/// Opens 130 connections to the HTTP port that send nothing.
pub(super) async fn connect_silently(scene: &TenantCluster) -> Result<OngoingAttack> {
    let address = scene.servers[0].metrics.address();
    let mut browser = BufReader::new(scene.tls.dial(&address, &[b"http/1.1"], CALL_TIMEOUT).await?);
    let request = format!(
        "HEAD /queues HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {}\r\n\r\n",
        scene.victim.token
    );
    let mut visit = async || {
        browser.write_all(request.as_bytes()).await?;
        browser.flush().await?;
        let mut head = String::new();
        while browser.read_line(&mut head).await? > "\r\n".len() {}
        ensure!(head.starts_with("HTTP/1.1 200"), "the answer is {head:?}");
        Ok(())
    };
    visit().await?;

    let mut silent = Vec::new();
    for _ in 0..130 {
        silent.push(TcpStream::connect(&address).await?);
    }
    // Connections are accepted in order, so the host has them all when it answers a later one.
    scene.page(&scene.admin, "GET /healthz").await?;
    visit().await.context("a connection with a login was closed")?;
    Ok(holding(silent))
}

/// Connects 1,200 workers, each with a connection of its own.
pub(super) async fn connect_idle_workers(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    const WORKERS: usize = 1_200;
    let connect = async || {
        let open = v1::pull_request::Open { queue: format!("{}/idle", user.name), ..Default::default() };
        let open = v1::PullRequest { message: Some(v1::pull_request::Message::Open(open)) };
        let mut tasks = TasksClient::new(scene.channel()?);
        let mut answers =
            tasks.pull(user.request(stream::iter([open]).chain(stream::pending()))).await?.into_inner();
        answers.message().await?;
        anyhow::Ok((tasks, answers))
    };

    let mut workers = Vec::new();
    for number in 1..=WORKERS {
        workers.push(connect().await.with_context(|| format!("worker {number} is refused"))?);
    }
    workers.retain_mut(|(_, answers)| {
        !matches!(tokio::task::unconstrained(answers.message()).now_or_never(), Some(Ok(None) | Err(_)))
    });
    ensure!(workers.len() == WORKERS, "{} workers were closed", WORKERS - workers.len());
    Ok(holding(workers))
}
