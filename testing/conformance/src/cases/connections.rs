//! The network between a client and a healthy host fails, or changes.

use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::json;
use z4_client::{NewTask, TaskState};
use z4_testkit::{ReservedPort, say};

use crate::cluster::NOWHERE;
use crate::host_names::with_hosts;
use crate::program::TIMEOUT_VARIABLE;
use crate::proxy::{Network, Proxy};
use crate::remote_program::{RemoteProgram, WAIT, empty};
use crate::test_case::{TestCase, doing};

pub(super) async fn the_answer_to_a_push_is_lost(test: &TestCase<'_>) -> Result<()> {
    let proxy = test.proxy().await?;
    let mut program = test.start(test.command(&proxy.address)).await?;
    let cut_when_stored = async |tasks| {
        test.counts("the push is stored", |stats| stats.created_total >= tasks).await?;
        proxy.cut();
        Ok(())
    };
    program.push(&test.queue, empty()).await?;

    proxy.set(Network::LosesAnswers);
    let (single, ()) = tokio::try_join!(program.push(&test.queue, empty()), cut_when_stored(2))?;
    proxy.set(Network::LosesAnswers);
    let (many, ()) =
        tokio::try_join!(program.push_many(&test.queue, vec![empty(); 10]), cut_when_stored(12))?;

    let created = test.stats().await?.created_total;
    ensure!(created == 12, "12 pushes have made {created} tasks");
    for id in many.into_iter().chain([single]) {
        test.admin.get(id).await?;
    }
    Ok(())
}

/// A host is silent until it has the first message of a stream, so that message must be small.
pub(super) async fn large_outcomes_are_repeated_over_a_narrow_link(test: &TestCase<'_>) -> Result<()> {
    /// With this many tasks, uploading the results takes much longer than a worker waits for a silent host.
    const TASKS: usize = 14;

    let proxy = test.proxy().await?;
    let mut worker = test.worker_at(&proxy.address, TASKS).await?;
    let task = NewTask::new(vec![7; 64_000]).metadata("do", "gate");
    let ids = test.add_all(vec![task; TASKS]).await?;
    worker.begins_all(&ids).await?;

    proxy.set(Network::Silent);
    let before = proxy.requests();
    worker.open_gate().await?;
    WAIT.until("the worker sends its acks", async || proxy.requests() > before).await?;
    proxy.cut_to(Network::Crawling);
    test.done_once(&worker, &ids).await
}

/// A host is not silent while its reply is arriving.
pub(super) async fn a_large_task_arrives_over_a_narrow_link(test: &TestCase<'_>) -> Result<()> {
    /// Takes longer to download than the four seconds after which a worker gives up on a silent host.
    const PAYLOAD_BYTES: usize = 700_000;

    let proxy = test.proxy().await?;
    let worker = test.worker_at(&proxy.address, 1).await?;
    test.serves(&worker).await?;

    proxy.set(Network::Narrow);
    let ids = test.add_all(vec![NewTask::new(vec![7; PAYLOAD_BYTES]).metadata("do", "gate")]).await?;
    worker.begins_all(&ids).await
}

pub(super) async fn an_ack_or_its_answer_is_lost(test: &TestCase<'_>) -> Result<()> {
    for network in [Network::LosesAnswers, Network::Silent] {
        let proxy = test.proxy().await?;
        let mut worker = test.worker_at(&proxy.address, 2).await?;
        let ids = test.add_all(vec![doing("gate"); 2]).await?;
        worker.begins_all(&ids).await?;

        proxy.set(network);
        let before = proxy.requests();
        worker.open_gate().await?;
        WAIT.until("the worker sends its ack", async || proxy.requests() > before).await?;
        if network == Network::LosesAnswers {
            test.ends_as(ids[0], TaskState::Done).await?;
        }
        proxy.cut();

        // Its slots are free again, and it waits for no confirmation.
        test.serves(&worker).await?;
        test.done_once(&worker, &ids).await?;
        let took = worker.terminate().await?;
        // Not a latency limit: only the time shows whether the worker waited for its ack until it gave up.
        ensure!(took < Duration::from_secs(8), "it has needed {took:?} to stop");
    }
    Ok(())
}

pub(super) async fn silent_addresses_are_passed_over(test: &TestCase<'_>) -> Result<()> {
    /// Three head starts take 750 ms. Three timeouts would take six seconds.
    const FIRST_ANSWER_MAX: Duration = Duration::from_secs(4);

    for role in ["producer", "worker"] {
        let took = time_to_first_answer(test, role == "worker").await?;
        say!("  {}: a {role} has passed three silent addresses in {took:.1?}", test.language);
        test.check_latency("the first answer", took, FIRST_ANSWER_MAX)?;
    }
    Ok(())
}

/// Returns the time from a new program's first connection, so without that for loading its code.
async fn time_to_first_answer(test: &TestCase<'_>, is_worker: bool) -> Result<Duration> {
    // The kernel accepts their connections, and nobody reads them, as at a frozen host.
    let ports = [(); 3].map(|()| ReservedPort::reserve());
    let listeners = ports.each_ref().map(ReservedPort::listen);
    let silent = ports.each_ref().map(ReservedPort::address).join(",");
    let target = format!("{silent},{NOWHERE},{}", test.cluster.addresses[0]);

    let id = test.add(NewTask::new("")).await?;
    let mut program = test.start(test.command(&target)).await?;
    let mut answered = pin!(async {
        if is_worker {
            program.work(test.handler(4)).await?;
            program.begins(id).await.map(drop)
        } else {
            program.push(&test.queue, empty()).await.map(drop)
        }
    });

    let _connection = tokio::select! {
        biased;
        connection = listeners[0].accept() => connection?,
        result = &mut answered => return result.and(Err(anyhow!("it has not tried the first address"))),
    };
    let began = Instant::now();
    answered.await.map(|()| began.elapsed())
}

pub(super) async fn a_name_gets_a_new_ip_address(test: &TestCase<'_>) -> Result<()> {
    let port = ReservedPort::reserve();
    let hosts = test.file("hosts");
    let move_to = async |ip: &str| {
        let proxy = Proxy::at(&format!("{ip}:{}", port.number()), &test.cluster.addresses[0]).await?;
        std::fs::write(&hosts, format!("{ip} z4.test\n")).map(|()| proxy)
    };

    // Many libraries never use a proxy for loopback, so this is checked here, with a name.
    let mut command = with_hosts(&test.command(&format!("z4.test:{}", port.number())), &hosts);
    for name in ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY", "grpc_proxy"] {
        command.env(name, format!("http://{NOWHERE}"));
    }
    let old = move_to("127.0.0.2").await?;
    let mut worker = test.start(command).await?;
    worker.work(test.handler(4)).await?;
    push_and_work(test, &mut worker).await?;

    let _new = move_to("127.0.0.3").await?;
    drop(old);
    let began = Instant::now();
    push_and_work(test, &mut worker).await?;
    let took = began.elapsed();
    say!("  {}: has found the new IP address in {took:.1?}", test.language);
    // Go reads the file only every five seconds.
    test.check_latency("finding the new address", took, Duration::from_secs(15))?;
    Ok(())
}

async fn push_and_work(test: &TestCase<'_>, worker: &mut RemoteProgram) -> Result<()> {
    let id = worker.push(&test.queue, empty()).await?;
    test.done_once(worker, &[id]).await
}

pub(super) async fn sigterm_ends_a_worker_during_an_outage(test: &TestCase<'_>) -> Result<()> {
    let proxy = test.proxy().await?;
    let start = async |queue: &str| {
        let mut command = test.command(&proxy.address);
        command.env(TIMEOUT_VARIABLE, "5000");
        let mut worker = test.start(command).await?;
        worker.work(json!({ "queues": [queue], "concurrency": 4 })).await.map(|()| worker)
    };

    let mut busy = start(&test.queue).await?;
    busy.begins(test.add(doing("gate")).await?).await?;
    let empty_queue = format!("{}/empty", test.queue);
    let mut idle = start(&empty_queue).await?;
    let is_connected =
        async || test.admin.consumers(Some(&empty_queue)).await.map(|list| !list.consumers.is_empty());
    WAIT.until("the idle worker is connected", is_connected).await?;

    proxy.set(Network::Silent);
    busy.open_gate().await?;
    let (idle, busy) = tokio::try_join!(idle.terminate(), busy.terminate())?;
    say!(
        "  {}: SIGTERM in an outage takes {idle:.1?}, and {busy:.1?} with an unconfirmed ack",
        test.language
    );
    test.check_latency("stopping an idle worker", idle, Duration::from_secs(8))?;
    ensure!(busy > Duration::from_secs(5), "a worker has given up its ack after only {busy:?}");
    test.check_latency("stopping with an unconfirmed ack", busy, Duration::from_secs(20))?;
    Ok(())
}

pub(super) async fn a_thousand_queues_need_no_more_threads_or_connections(test: &TestCase<'_>) -> Result<()> {
    let (few_threads, few_connections) = threads_and_connections(test, 1).await?;
    let (threads, connections) = threads_and_connections(test, 1_000).await?;
    let figures =
        format!("threads {few_threads} and {threads}, connections {few_connections} and {connections}");
    say!("  {}: with 1 and 1,000 queues: {figures}", test.language);

    // Runtimes start threads for their collectors and compilers when they see fit.
    let spare_threads = 4 + std::thread::available_parallelism()?.get();
    ensure!(threads <= few_threads + spare_threads && connections <= few_connections, "{figures}");
    Ok(())
}

async fn threads_and_connections(test: &TestCase<'_>, count: usize) -> Result<(usize, usize)> {
    let queues = Vec::from_iter((0..count).map(|number| format!("{}/{count}/{number}", test.queue)));
    let proxy = test.proxy().await?;
    let mut worker = test.start(test.command(&proxy.address)).await?;
    worker.work(json!({ "queues": queues, "concurrency": 4 })).await?;

    for step in 0..=10 {
        let queue = &queues[(count - 1) * step / 10];
        worker.begins(test.admin.create(queue, NewTask::new("")).await?).await.context(queue.clone())?;
    }
    let process = worker.process.pid().context("the worker has ended")?;
    Ok((std::fs::read_dir(format!("/proc/{process}/task"))?.count(), proxy.connections()))
}
