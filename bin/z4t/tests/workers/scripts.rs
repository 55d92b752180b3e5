//! What scripts can rely on when their input is empty, or when nobody reads the output of `z4t`.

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
    // The output of the third batch has to wait, or of the second if pipes are small. Seven more are sent ahead.
    let script = r#"mkfifo pipe; seq 20000 > lines
        "$0" task push "$1" @lines --lines 1<>pipe 2>said &
        until z4t task list "$1" --limit 9000 -o json 2>/dev/null | wc -l | grep -q 9000; do :; done
        kill $!
        for _ in $(seq 600); do grep -q -e --request-id said && exit; sleep 0.1; done
        kill -9 $!; exit 1"#;
    assert_eq!(Cluster::start(1).await.bash(script, QUEUE), Ok(()));
}
