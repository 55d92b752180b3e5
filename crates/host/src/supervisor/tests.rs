//! Tests of the supervisor, with tokio's clock paused.

use tokio::time::advance;

use super::*;
use crate::Error;

fn supervisor() -> Supervisor {
    Supervisor::new(HostId("a".into()))
}

#[tokio::test(start_paused = true)]
async fn a_job_is_restarted_after_an_error_and_after_a_panic() {
    let supervisor = supervisor();
    let starts = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&starts);
    let job = move |_| {
        let start = counter.fetch_add(1, Relaxed);
        async move {
            match start {
                0 => Err(Failure::from(Error::Unknown)),
                1 => panic!("a secret payload"),
                _ => Ok(()),
            }
        }
    };
    supervisor.run(JobSpec::new("test"), job).await;
    assert_eq!(starts.load(Relaxed), 3);

    let warnings = supervisor.warnings().concat();
    assert!(warnings.contains("`test` hit a bug"), "{warnings}");
    assert!(!warnings.contains("secret"), "{warnings}");
    advance(PANIC_SHOWN_FOR).await;
    assert!(supervisor.warnings().is_empty());
}

#[tokio::test(start_paused = true)]
async fn lasting_failures_share_a_warning_until_each_job_succeeds_idles_or_ends() {
    let supervisor = supervisor();
    let jobs = [1, 2, 3].map(|shard| supervisor.monitor(JobSpec::new("test").shard(ShardId(shard))));
    for _ in 0..2 {
        assert!(supervisor.warnings().is_empty());
        for job in &jobs {
            job.record_failure(&"no\nleader");
        }
        advance(WARN_AFTER).await;
    }
    assert_eq!(
        supervisor.warnings(),
        ["on host a, the background job `test` for shard 1 (and 2 more like it) keeps failing: no leader"]
    );

    let [working, idle, ended] = jobs;
    working.succeeded();
    idle.wait_for_work(sleep(2 * LONG_POLL_GRACE)).await;
    assert!(supervisor.warnings().concat().contains("shard 3 keeps failing"));
    drop(ended);
    assert!(supervisor.warnings().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_backoff_doubles_up_to_its_limit_and_a_success_resets_it() {
    let job = supervisor().monitor(JobSpec::new("test"));
    let pauses = Vec::from_iter((0..100).map(|_| job.record_failure(&"no").as_millis()));
    assert_eq!(pauses[..6], [50, 100, 200, 400, 800, 1_000]);
    assert_eq!(pauses[99], 1_000);

    job.succeeded();
    assert_eq!(job.record_failure(&"no"), PAUSE_MIN);
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_event_has_its_own_rate_limit() {
    let mut group = JobGroup::default();
    assert!(group.may_log(JobEvent::Failed));
    assert!(!group.may_log(JobEvent::Failed));
    assert!(group.may_log(JobEvent::KeepsFailing));
    advance(LOG_INTERVAL).await;
    assert!(group.may_log(JobEvent::Failed));
}
