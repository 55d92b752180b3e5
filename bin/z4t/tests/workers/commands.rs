//! What `z4t consume --exec` does with its commands, and what they can do to it.

use rustix::process::{Pid, test_kill_process};
use z4_client::{PurgeState, QueuePatch};
use z4_testkit::Signal;

use super::*;

/// Notes SIGTERM in the file `signalled`, and runs until it is killed.
const STUBBORN: &str =
    "trap 'echo $Z4_TASK_ID >> signalled' TERM; echo $$ >> begun; while :; do sleep 0.05; done";

/// Waits until the process with this id has ended. It may stay a zombie, if nobody collects orphans here.
async fn is_gone(pid: &str) {
    let id = pid.trim().parse().ok().and_then(Pid::from_raw).expect("a process id");
    // On macOS, launchd always collects them.
    let is_zombie =
        || std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|state| state.contains(") Z "));
    until("the command is gone", async || test_kill_process(id).is_err() || is_zombie()).await;
}

/// Runs 40 healthy tasks and one that kills the worker, and starts the worker again whenever it has died.
async fn only_the_poison_dies(parallel: u32) {
    let cluster = Cluster::start(1).await;
    let settings = QueuePatch::new().takeover_delay(Duration::from_secs(2));
    cluster.client.create_queue(QUEUE, settings).await.expect("a new queue");
    let ids = cluster.push_all(QUEUE, (0..41).map(|at| once(if at == 5 { "poison" } else { "fine" }))).await;
    let command = r#"[ "$(cat)" = fine ] || { kill -9 $PPID; exit; }; sleep 0.02"#;
    let mut worker = cluster.worker(&format!("jobs --parallel {parallel}"), command);
    until("all tasks have ended", async || {
        if worker.check().is_err() {
            worker = cluster.worker(&format!("jobs --parallel {parallel}"), command);
        }
        cluster.client.queue_stats(QUEUE).await.map(|stats| stats.acked_total + stats.dead == 41)
    })
    .await;
    for (at, id) in ids.into_iter().enumerate() {
        let task = cluster.ended(id).await;
        let expected = if at == 5 { (TaskState::Dead, 1) } else { (TaskState::Done, 0) };
        assert_eq!((task.state, task.failures), expected, "{task:?}");
    }
}

#[tokio::test]
async fn p13_only_the_poison_dies_one_at_a_time() {
    only_the_poison_dies(1).await;
}

#[tokio::test]
async fn p13_only_the_poison_dies_16_at_a_time() {
    only_the_poison_dies(16).await;
}

#[tokio::test]
async fn a_low_limit_for_open_files_is_raised_or_reported_before_any_task_is_taken() {
    let cluster = Cluster::start(1).await;
    let ids = cluster.push_all(QUEUE, (0..40).map(|_| once("fine"))).await;
    let succeeds_after = |ulimit: &str| {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!(r#"rm -f begun; {ulimit}; exec "$0" "$@""#), env!("CARGO_BIN_EXE_z4t")]);
        let wait_for_all = "echo >> begun; until [ $(wc -l < begun) -ge 40 ]; do sleep 0.2; done";
        let mut worker = cluster.worker_from(shell, "jobs --parallel 40 --count 40", wait_for_all);
        worker.wait().expect("ends").success()
    };

    // A limit of 256 would be enough, but not with these.
    let inherit = r#"for fd in {10..229}; do eval "exec $fd</dev/null"; done"#;

    assert!(!succeeds_after("ulimit -n 80"));
    assert!(!succeeds_after(&format!("ulimit -n 256; {inherit}")));
    assert_eq!(cluster.client.get(ids[0]).await.expect("kept").deliveries, 0);

    assert!(succeeds_after("ulimit -Sn 80"));
    cluster.push_all(QUEUE, (0..40).map(|_| once("fine"))).await;
    assert!(succeeds_after(&format!("ulimit -Sn 256; {inherit}")));
}

#[tokio::test]
async fn exit_code_127_is_a_failure_of_its_task_but_a_wrong_command_does_not_use_up_the_queue() {
    let cluster = Cluster::start(1).await;
    let ids =
        cluster.push_all(QUEUE, (0..10).map(|at| once(if at == 0 { "exit 127" } else { "true" }))).await;
    assert_eq!(cluster.worker("jobs", "no-such-program --fast").wait().expect("ends").code(), Some(1));
    assert_eq!(cluster.client.get(ids[0]).await.expect("kept").deliveries, 0);

    assert!(cluster.worker("jobs --count 2", "sh").wait().expect("ends").success());
    assert_eq!(cluster.ended(ids[0]).await.last_error.as_deref(), Some("exit code 127"));
    cluster.done_once(ids[1]).await;

    assert_eq!(cluster.worker("jobs", "true; no-such-program").wait().expect("ends").code(), Some(1));
    assert_eq!(cluster.client.queue_stats(QUEUE).await.expect("stats").dead, 1 + 5);
}

#[tokio::test]
async fn a_command_gets_sigterm_and_then_sigkill_when_its_lease_ends() {
    let cluster = Cluster::start(1).await;
    let mut worker = cluster.worker("jobs --parallel 3", STUBBORN);
    let cancelled = cluster.push(once("")).await;
    cluster.has_lines("begun", 1).await;
    // Both commands have to start within this time.
    let soon = Duration::from_secs(10);
    let ids = cluster.push_all(QUEUE, [once("").time_limit(soon), once("").ttl(soon)]).await;
    cluster.client.cancel(&[cancelled]).await.expect("cancelled");
    cluster.has_lines("signalled", 3).await;
    for pid in cluster.lines("begun") {
        is_gone(&pid).await;
    }
    let task = cluster.ended(ids[0]).await;
    assert!(task.last_error.as_ref().is_some_and(|error| error.contains("time limit")), "{task:?}");
    worker.stop().expect("it is sound");
}

#[tokio::test]
async fn commands_do_not_outlive_a_killed_worker() {
    let cluster = Cluster::start(1).await;
    cluster.push_all(QUEUE, [once(""), once("")]).await;
    let mut worker = cluster.worker("jobs --parallel 2", "sleep 600 & echo $! >> begun; wait");
    cluster.has_lines("begun", 2).await;
    worker.kill().expect("it runs");
    for pid in cluster.lines("begun") {
        is_gone(&pid).await;
    }
}

#[tokio::test]
async fn a_command_that_stops_with_its_worker_has_not_failed() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let mut worker = cluster.worker("jobs --stop-signal USR1", &format!("trap 'exit 1' USR1; {GATED}"));
    cluster.has_lines("begun", 1).await;
    worker.signal(Signal::TERM).expect("it runs");
    assert!(worker.wait().expect("ends").success());
    let task = cluster.client.get(id).await.expect("open");
    assert_eq!((task.state, task.failures), (TaskState::Due, 0));
}

#[tokio::test]
async fn a_command_gets_the_trace_and_reports_progress() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("").trace_context("00-abc", "k=v")).await;
    let _worker = cluster.worker("jobs", &format!("echo z4-progress: $TRACEPARENT $TRACESTATE >&2; {GATED}"));
    cluster.until(id, "it has progress", |task| task.progress.as_deref() == Some("00-abc k=v")).await;
    cluster.open_gate();
    cluster.done_once(id).await;
}

#[tokio::test]
async fn output_that_is_too_large_for_a_result_makes_the_task_dead() {
    let cluster = Cluster::start(1).await;
    let ids = cluster.push_all(QUEUE, [once("65536"), once("65537").max_attempts(5)]).await;
    let _worker = cluster.worker("jobs", "head -c $(cat) /dev/zero");
    assert_eq!(cluster.ended(ids[0]).await.result.map(|result| result.len()), Some(65_536));
    let error = cluster.ended(ids[1]).await.last_error.expect("dead");
    assert!(error.contains("succeeded") && error.contains("65537 bytes"), "{error}");
}

#[tokio::test]
async fn a_pattern_follows_queues_as_they_come_and_go() {
    let cluster = Cluster::start(1).await;
    let _worker = cluster.worker("jobs mail/* --weights 3,1", "true");
    cluster.done_once(cluster.push(once("")).await).await;
    let other = cluster.push_all("mailbox", [once("")]).await[0];
    cluster.done_once(cluster.push_all("mail/eu/new", [once("")]).await[0]).await;
    assert_eq!(cluster.client.get(other).await.expect("open").deliveries, 0);

    cluster.client.purge_queue("mail/eu/new", &[PurgeState::Finished]).await.expect("purged");
    cluster.client.delete_queue("mail/eu/new", None).await.expect("deleted");
    until("its stream is closed", async || {
        cluster.client.consumers(None).await.map(|all| all.consumers.len() == 1)
    })
    .await;
    cluster.done_once(cluster.push_all("mail/eu/new", [once("")]).await[0]).await;
}

#[tokio::test]
async fn follow_ups_can_be_larger_than_a_result() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let _worker = cluster.worker("jobs --follow-up next", "seq -f %0200g 900");

    cluster.done_once(id).await;
    let created = async || cluster.client.queue_stats("next").await.map(|stats| stats.created_total == 900);
    until("each line is a task", created).await;
}

#[tokio::test]
async fn follow_ups_are_read_until_the_output_ends() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let _worker = cluster.worker("jobs --follow-up next", "echo first; (sleep 1.5; echo second) &");
    assert_eq!(cluster.ended(id).await.result.as_deref(), Some(&b"first\nsecond\n"[..]));
}

#[tokio::test]
async fn follow_ups_that_the_stop_signal_cuts_short_are_not_acked() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let command = format!("echo first; (while kill -0 $$; do sleep 0.05; done; {GATED}; echo second) &");
    let mut worker = cluster.worker("jobs --follow-up next --stop-signal TERM", &command);
    cluster.has_lines("begun", 1).await;

    worker.signal(Signal::TERM).expect("it runs");
    let task = cluster.until(id, "the attempt ends", |task| task.state != TaskState::Leased).await;
    assert_eq!((task.state, task.failures), (TaskState::Due, 0));
}

#[tokio::test]
async fn a_time_limit_ends_a_command_while_nobody_reads_stderr() {
    let cluster = Cluster::start(1).await;
    let slow = cluster.push(once("exec yes >&2").time_limit(Duration::from_secs(2))).await;
    let next = cluster.push(once("true")).await;

    let mut shell = Command::new("bash");
    let unread_stderr = r#"mkfifo unread; exec "$0" "$@" 2<>unread"#;
    shell.args(["-c", unread_stderr, env!("CARGO_BIN_EXE_z4t")]);
    let _worker = cluster.worker_from(shell, "jobs", "sh");
    assert_eq!(cluster.ended(slow).await.state, TaskState::Dead);
    cluster.done_once(next).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "it reads /proc")]
async fn commands_are_suspended_and_resumed_with_their_worker() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let mut worker = cluster.worker("jobs", r"mkfifo gate; printf '%s\n' $PPID $$ > pids; read -r _ < gate");
    cluster.has_lines("pids", 2).await;

    worker.signal(Signal::TSTP).expect("it runs");
    for pid in cluster.lines("pids") {
        let is_stopped = |stat: String| stat.contains(") T ");
        until("it is suspended", async || {
            std::fs::read_to_string(format!("/proc/{pid}/stat")).map(is_stopped)
        })
        .await;
    }
    worker.signal(Signal::CONT).expect("it runs");
    std::fs::write(cluster.servers.folder().join("gate"), "\n").expect("the command reads it");
    assert_eq!(cluster.ended(id).await.state, TaskState::Done);
}

#[tokio::test]
async fn the_worker_warns_of_too_many_follow_ups() {
    let cluster = Cluster::start(1).await;
    cluster.push(once("")).await;
    cluster.worker("jobs --count 1 --follow-up next", "seq 1001").wait().expect("ends");

    let log = cluster.lines("worker.log").concat();
    assert!(log.contains("its follow-ups cannot be stored"), "{log}");
}

/// systemd sends SIGTERM to all processes of a service, whatever their process groups are.
#[tokio::test]
async fn p13_sigterm_for_the_worker_and_its_command_is_no_failure() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let mut worker = cluster.worker("jobs", "kill $PPID $$");
    assert!(worker.wait().expect("ends").success());
    let task = cluster.client.get(id).await.expect("open");
    assert_eq!((task.state, task.failures), (TaskState::Due, 0));
}
