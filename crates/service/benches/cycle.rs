//! How fast is a host without a network? Batched push, then consume with acks, on a real directory.
//!
//! `cargo bench -p z4-service --bench cycle -- DIR [TASKS] [inline|thread]`

#![expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]

use std::time::Instant;

use z4_host::{Config, Host};
use z4_multiraft::LogMode;
use z4_service::{BuiltinCaller, ConsumerEvent, Service, SubscribeRequest, with_tasks};
use z4_tasks::command::{LeaseVerdict, NewTask, Settlement};
use z4_types::{ClusterVersion, DurationMs, QueueName};

fn main() {
    let mut args = std::env::args().filter(|word| word != "--bench").skip(1);
    let dir = args.next().expect("give a directory");
    let total: usize = args.next().map_or(1_000_000, |n| n.parse().expect("a number"));
    let mut config = with_tasks(Config::new("bench", &dir, "127.0.0.1:0"), 4);
    config.log_mode =
        if args.next().as_deref() == Some("inline") { LogMode::Inline } else { LogMode::Thread };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    // `Host::start_alone` would stay on the oldest cluster version.
    let host = runtime.block_on(Host::start(config)).expect("the host starts");
    let is_newest = || host.handle().registry().upgrade.current.cluster() == ClusterVersion::NEWEST;
    z4_testkit::until_blocking("the cluster has the newest version", is_newest);
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let session = runtime
        .block_on(async { Service::start(host.handle().clone(), stopping) })
        .session(BuiltinCaller::Anonymous);
    let queue = QueueName::new("bench").expect("valid");
    let task = NewTask { payload: vec![7; 200].into(), ..NewTask::default() };
    let started = Instant::now();
    runtime.block_on(async {
        let mut producers = Vec::new();
        for _ in 0..4 {
            let (session, queue, task) = (session.clone(), queue.clone(), task.clone());
            producers.push(tokio::spawn(async move {
                let batch = vec![task; 1_000];
                let mut window = std::collections::VecDeque::new();
                for _ in 0..total / 4_000 {
                    let (session, queue, batch) = (session.clone(), queue.clone(), batch.clone());
                    window.push_back(tokio::spawn(async move {
                        session.call().tasks().push(queue, None, &batch).await
                    }));
                    if window.len() >= 8 {
                        window.pop_front().expect("full").await.expect("joins").expect("creates");
                    }
                }
                for last in window {
                    last.await.expect("joins").expect("creates");
                }
            }));
        }
        for producer in producers {
            producer.await.expect("joins");
        }
    });
    let seconds = started.elapsed().as_secs_f64();
    println!("push: {total} in {seconds:.2} s = {:.0}/s", total as f64 / seconds);

    let started = Instant::now();
    runtime.block_on(async {
        let mut consumers = Vec::new();
        for n in 0..4 {
            let subscription = SubscribeRequest {
                credit_group: None,
                queue: queue.clone(),
                name: format!("c{n}"),
                id: String::new(),
                lease: DurationMs::from_secs(60),
                keep_leases: false,
                held: None,
                is_managed: true,
                types: z4_tasks::TaskTypes::default(),
                epoch: 0,
                origin: z4_task_shard::ConsumerOrigin::default(),
            };
            let (consumer, mut tasks) = session.call().tasks().consume(subscription).await.expect("opens");
            let session = session.clone();
            consumers.push(tokio::spawn(async move {
                consumer.credit(4_000, 64 << 20).expect("is within the limit");
                let mut done = 0;
                while let Ok(Some(Ok(ConsumerEvent::Tasks(batch)))) = tokio::time::timeout(
                    std::time::Duration::from_millis(700),
                    std::future::poll_fn(|cx| tasks.poll_next(cx)),
                )
                .await
                {
                    let count = u32::try_from(batch.len()).expect("small");
                    let acks = batch
                        .iter()
                        .map(|d| Settlement::new(d.pick.id, d.pick.token, LeaseVerdict::Ack))
                        .collect();
                    for result in session.call().tasks().settle(acks).await.expect("settles") {
                        result.expect("acked");
                    }
                    done += count;
                    consumer.credit(count, u64::from(count) * 200).expect("is within the limit");
                }
                done
            }));
        }
        let mut done = 0;
        for consumer in consumers {
            done += consumer.await.expect("joins");
        }
        assert_eq!(done as usize, total / 4_000 * 4_000);
    });
    let seconds = started.elapsed().as_secs_f64() - 0.7;
    println!("consume + ack: {total} in {seconds:.2} s = {:.0}/s", total as f64 / seconds);
    runtime.block_on(host.shutdown()).expect("stops");
}
