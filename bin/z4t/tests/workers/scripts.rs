//! What scripts can rely on when their input is empty, or when nobody reads the output of `z4t`.

use std::process::Stdio;

use tokio::process::Child;

use super::*;

/// Opens file descriptor 4 as a pipe whose reader has gone.
const CLOSED_PIPE: &str = "mkfifo pipe; exec 3<>pipe 4>pipe 3<&-";

#[tokio::test]
async fn a_change_is_completed_although_nobody_reads_its_output() {
    let script = format!(
        r#"{CLOSED_PIPE}
        printf '[[queue]]\nname = "%s"\nlease = "1m"\n' one two > queues.toml
        z4t apply --yes -f queues.toml >&4
        z4t queue get one
        z4t queue get two"#
    );
    assert_eq!(Cluster::start(1).await.bash(&script, QUEUE), Ok(()));
}

#[tokio::test]
async fn an_empty_filter_selects_nothing() {
    let script = r#"z4t task push "$1" x
        z4t task update "$1" --filter ' ' --priority 1 --yes && exit 1
        test $? = 2"#;
    assert_eq!(Cluster::start(1).await.bash(script, QUEUE), Ok(()));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "it writes to /dev/full")]
async fn a_push_that_fails_says_how_to_continue() {
    let script =
        r#"seq 2000 | z4t task push "$1" - --lines 2>&1 >/dev/full | grep -e '--skip 1000 --request-id'"#;
    assert_eq!(Cluster::start(1).await.bash(script, QUEUE), Ok(()));
}

#[tokio::test]
async fn sigterm_ends_a_push_whose_output_is_not_read() {
    // `yes` fills the pipe, so the output of the first batch has to wait.
    let script = r#"mkfifo pipe; seq 20000 > lines
        yes 1<>pipe 2>/dev/null & trap "kill $!" EXIT
        "$0" task push "$1" @lines --lines 1<>pipe 2>said &
        until z4t task list "$1" --limit 1000 -o json 2>/dev/null | wc -l | grep -q 1000; do :; done
        kill $!
        for _ in $(seq 600); do grep -q -e --request-id said && exit; sleep 0.1; done
        kill -9 $!; exit 1"#;
    assert_eq!(Cluster::start(1).await.bash(script, QUEUE), Ok(()));
}

#[tokio::test]
async fn neither_a_huge_line_nor_large_labels_fail_a_whole_batch() {
    let script = r#"{ echo a; head -c 9000000 /dev/zero | tr '\0' x; echo; seq 1000; } > lines
        z4t task push "$1" @lines --lines --meta "a=$(printf %9000s x)" >ids 2>said && exit 1
        grep -q 'line 2: .*PAYLOAD_TOO_LARGE' said && wc -l < ids | grep -q 1001"#;
    assert_eq!(Cluster::start(1).await.bash(script, QUEUE), Ok(()));
}

#[tokio::test]
async fn a_push_counts_its_batches_while_it_waits_for_more_input() {
    let script = r#"mkfifo pipe; : > ids
        "$0" task push "$1" - --lines 0<>pipe >ids 2>/dev/null & trap "kill $!" EXIT
        seq 3000 > pipe
        for _ in $(seq 600); do wc -l < ids | grep -q 3000 && exit; sleep 0.1; done
        exit 1"#;
    assert_eq!(Cluster::start(1).await.bash(script, QUEUE), Ok(()));
}

/// Starts `z4t consume` with these options, and with its output in a pipe.
fn consume_into_pipe(cluster: &Cluster, options: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_z4t"));
    isolate(&mut command).env("Z4_TARGET", cluster.servers.addresses().join(","));
    command.args(["consume", QUEUE]).args(options.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
    tokio::process::Command::from(command).kill_on_drop(true).spawn().expect("the program was built")
}

#[tokio::test]
async fn consume_gives_up_on_a_parent_that_waits_for_its_exit_before_it_reads() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("")).await;
    let mut child = consume_into_pipe(&cluster, "--count 1");
    until("it ends", async || child.try_wait().expect("a child")).await;

    let output = child.wait_with_output().await.expect("it has ended");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("nothing has read"), "{output:?}");
    assert!(output.stdout.is_empty() || cfg!(not(target_os = "linux")), "{output:?}");
    let task = cluster.client.get(id).await.expect("it exists");
    assert_eq!((task.state, task.failures), (TaskState::Due, 0));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux lets a writer take a line back")]
async fn a_task_that_waits_for_a_busy_reader_is_printed_once_and_keeps_its_attempts() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("").time_limit(Duration::from_secs(10))).await;
    let child = consume_into_pipe(&cluster, "--count 1 --timeout 1h");
    let is_back = |task: &StoredTask| task.state == TaskState::Dead || task.deliveries > 1;
    assert_eq!(cluster.until(id, "the first attempt ends", is_back).await.failures, 0);

    let output = child.wait_with_output().await.expect("it ends");
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().count(), 1);
    assert_eq!(cluster.ended(id).await.state, TaskState::Done);
}

#[tokio::test]
async fn a_slow_reader_gets_all_of_stderr() {
    let cluster = Cluster::start(1).await;
    let id = cluster.push(once("seq 50000 >&2")).await;
    let mut child = consume_into_pipe(&cluster, "--count 1 --exec sh");
    cluster.done_once(id).await;
    // That is longer than it waits after a signal.
    assert!(tokio::time::timeout(Duration::from_secs(7), child.wait()).await.is_err(), "it has not waited");

    let output = child.wait_with_output().await.expect("it ends");
    assert!(String::from_utf8_lossy(&output.stderr).contains("\n50000\n"));
}
