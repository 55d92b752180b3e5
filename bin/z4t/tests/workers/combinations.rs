//! Checks the guide's table of feature combinations against a server (promise P22).

use z4_client::{
    Error, FollowUp, KeyPolicy, NewBatch, NewTask, OnDependencyFailure, QueuePatch, TaskId, TaskState,
    Verdict,
};
use z4_types::limits::QUEUES_PER_BATCH_MAX;
use z4_types::{DurationMs, labels, reason};

use crate::Cluster;

const GUIDE: &str = include_str!("../../../../docs/reference/feature-compatibility.md");

#[tokio::test]
async fn features_combine_as_the_guide_says() {
    let z4 = Cluster::start(1).await;
    let lines = GUIDE.lines().filter(|line| line.starts_with("| "));
    let table =
        Vec::from_iter(lines.map(|line| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim))));
    let (header, rows) = table.split_first().expect("the page has a table");
    assert!(!rows.is_empty());

    for (number, row) in rows.iter().enumerate() {
        for column in (1..header.len()).filter(|column| row[*column] != "cannot run") {
            let queue = format!("cell-{number}-{column}");
            let actual = try_operation(&z4, &queue, row[0], header[column]).await;
            assert_eq!(actual, row[column], "{}, and the task {}", row[0], header[column]);
        }
    }
}

#[tokio::test]
async fn a_push_that_races_with_the_end_of_its_batch_is_counted_or_refused() {
    let z4 = Cluster::start(1).await;
    for round in 0..20 {
        let queue = format!("race-{round}");
        let batch = NewBatch::new(queue.as_str()).on_success("callbacks", NewTask::new(""));
        let batch = z4.client.open_batch(batch).await.expect("opens");
        z4.client.close_batch(batch).await.expect("closes");

        // Between each ack and the next push, the batch has no open task and may finish.
        let mut accepted = 0;
        for _ in 0..50 {
            if let Err(error) = z4.client.create(&queue, NewTask::new("").batch(batch)).await {
                assert_eq!(error.reason(), reason::BATCH_FINISHED);
                break;
            }
            accepted += 1;
            z4.work(&queue, Verdict::Ack).await;
        }
        let callback = z4.work("callbacks", Verdict::Ack).await;
        assert_eq!(callback.metadata["z4.batch.succeeded"], accepted.to_string());
    }
}

#[tokio::test]
async fn a_repeated_push_gets_its_first_answer_after_its_batch_has_finished() {
    let z4 = Cluster::start(1).await;
    let batch = NewBatch::new("pages").on_success("callbacks", NewTask::new(""));
    let batch = z4.client.open_batch(batch).await.expect("opens");
    let push =
        async |request| z4.client.create("pages", NewTask::new("").batch(batch).request_id(request)).await;
    let first = push("first").await.expect("is open");
    z4.client.close_batch(batch).await.expect("closes");
    z4.work("pages", Verdict::Ack).await;
    z4.work("callbacks", Verdict::Ack).await;

    assert_eq!(push("first").await.expect("is a repeat"), first);
    assert_eq!(push("second").await.expect_err("is too late").reason(), reason::BATCH_FINISHED);
    let bulk = z4.client.create_batch("pages", vec![NewTask::new("").batch(batch); 2]).await;
    assert_eq!(bulk.expect_err("is too late").reason(), reason::BATCH_FINISHED);
}

#[tokio::test]
async fn a_repeated_push_gets_its_first_answer_while_its_batch_is_being_cancelled() {
    let z4 = Cluster::start(1).await;
    // The pushes race with the end of the batch.
    for round in 0..20 {
        let batch = z4.client.open_batch(NewBatch::new("home")).await.expect("opens");
        let push = async |request| {
            z4.client
                .create("pages", NewTask::new("").batch(batch).request_id(format!("{request}-{round}")))
                .await
        };
        let first = push("first").await.expect("is open");
        z4.client.cancel_batch(batch).await.expect("cancels");

        let (repeated, new) = tokio::join!(push("first"), push("second"));
        assert_eq!(repeated.expect("is a repeat"), first);
        assert_eq!(new.expect_err("is too late").reason(), reason::BATCH_FINISHED);
    }
}

#[tokio::test]
async fn follow_ups_arrive_and_are_counted_in_a_batch_that_has_all_the_queues_it_may_have() {
    let z4 = Cluster::start(1).await;
    let batch = NewBatch::new("home").on_success("callbacks", NewTask::new(""));
    let batch = z4.client.open_batch(batch).await.expect("opens");
    let member = || NewTask::new("").batch(batch);
    z4.push_all("home", [member()]).await;

    // Of so many surplus queues, some share a bucket with a listed one, and some do not.
    let queues = Vec::from_iter((0..QUEUES_PER_BATCH_MAX + 40).map(|number| format!("tenant-{number}")));
    let follow_ups = queues.iter().map(|queue| FollowUp::new(queue.as_str(), member())).collect();
    z4.work("home", Verdict::AckThen { result: "".into(), follow_ups }).await;
    for queue in &queues {
        z4.work(queue, Verdict::Ack).await;
    }
    let refusal = z4.client.create("further", member()).await.expect_err("is full");
    assert_eq!(refusal.reason(), reason::BATCH_LIMIT);

    z4.client.close_batch(batch).await.expect("closes");
    let callback = z4.work("callbacks", Verdict::Ack).await;
    assert_eq!(callback.metadata["z4.batch.succeeded"], (1 + queues.len()).to_string());
}

#[tokio::test]
async fn an_undo_brings_back_a_task_whose_line_is_six_times_its_size() {
    const UNDO: &str = r#"
z4t queue purge mail --yes --save undo
[[ $(z4t task import undo) == '3 tasks imported, 0 there already, 0 refused' ]]
"#;
    let z4 = Cluster::start(1).await;
    let escaped = NewTask::new("").metadata("z4.data.x", "\u{1}".repeat(1_000_000));
    z4.push_all("mail", [NewTask::new("first"), escaped, NewTask::new("last")]).await;
    assert_eq!(z4.bash(UNDO, ""), Ok(()));
}

#[tokio::test]
async fn a_full_purge_names_saves_and_removes_the_follow_ups_that_wait_for_room() {
    const PURGE: &str = r#"
z4t task erase charge --filter 'state = waiting' --yes
test $(z4t queue pending ship -o json | wc -l) = 3
[[ $(z4t queue purge charge --all --yes --no-save 2>&1) == *"3 pending follow-ups for ship"* ]]
[[ $(z4t queue purge ship --all --yes --save undo 2>&1) == *"3 pending follow-ups from charge"* ]]
test -z "$(z4t queue pending ship -o json; z4t task export ship)"

z4t task import undo
z4t task import undo
test $(z4t task export ship | grep -c '"max_attempts":2,') = 4
"#;
    let z4 = Cluster::start(1).await;
    z4.client.create_queue("ship", QueuePatch::new().max_backlog(1).max_attempts(2)).await.expect("is new");
    z4.push_all("ship", [NewTask::new("0")]).await;
    z4.push_all("charge", [NewTask::new("")]).await;
    let follow_ups = ["1", "2", "3"].map(|payload| FollowUp::new("ship", NewTask::new(payload))).to_vec();
    z4.work("charge", Verdict::AckThen { result: "".into(), follow_ups }).await;

    assert_eq!(z4.bash(PURGE, ""), Ok(()));
    let mut payloads = Vec::new();
    for _ in 0..4 {
        payloads.push(z4.work("ship", Verdict::Ack).await.payload);
    }
    payloads.sort();
    assert_eq!(payloads, ["0", "1", "2", "3"]);
}

#[tokio::test]
async fn a_follow_up_that_arrives_during_a_full_purge_exists_once_after_the_undo() {
    // The rising limit lets follow-ups arrive all through the purge.
    const PURGE: &str = r#"
z4t queue create "$1" --max-backlog 1
z4t task push charge ''
z4t consume charge --count 1 --follow-up "$1" --exec 'seq 900'
for limit in $(seq 5 5 300); do test -e "$1.purged" || z4t queue set "$1" --max-backlog $limit --yes; done &
until test $(z4t task export "$1" | wc -l) -gt 1; do :; done
z4t queue purge "$1" --all --yes --save "$1.undo"
touch "$1.purged"
wait

z4t queue set "$1" --unset max-backlog --yes
z4t task import "$1.undo"
until test -z "$(z4t queue pending "$1" -o json)"; do :; done
test $(z4t task export "$1" | wc -l) = 900
"#;
    let z4 = Cluster::start(3).await;
    for round in 0..3 {
        assert_eq!(z4.bash(PURGE, &format!("ship-{round}")), Ok(()));
    }
}

#[tokio::test]
async fn a_dependency_that_is_missing_from_an_import_is_done_only_in_its_own_cluster() {
    const EXPORT: &str = r#"
z4t queue create charge --retention 0s
z4t task push ship '' --after $(z4t task push charge '')
z4t queue purge ship --all --yes --save undo 2> said
z4t consume charge --count 1
"#;
    // This cluster's own task has the same queue number and counter as the dependency.
    const IMPORT: &str = r#"
z4t task push charge ''
z4t task import "$1" 2> said && exit 1
grep 'its outcome is unknown' said
"#;
    let [own, other] = [Cluster::start(1).await, Cluster::start(1).await];
    assert_eq!(own.bash(EXPORT, ""), Ok(()));
    assert_eq!(other.bash(IMPORT, &own.servers.folder().join("undo").display().to_string()), Ok(()));
    assert_eq!(own.bash("z4t task import undo $(grep -o -e '--life .*' said)", ""), Ok(()));
    own.work("ship", Verdict::Ack).await;
}

#[tokio::test]
async fn an_undo_that_refuses_a_task_releases_none_of_its_dependents() {
    // A producer has taken the key of the second task, which is imported in the same call as the third.
    const UNDO: &str = r#"
first=$(z4t task push jobs first)
second=$(z4t task push jobs second --after $first --key backup)
third=$(z4t task push jobs third --after $second --on-failure run)
z4t task push jobs fourth --after $third --on-failure run
z4t queue purge jobs --yes --save undo 2> said
other=$(z4t task push jobs other --key backup)
undo="z4t task import undo $(grep -o -e '--life .*' said)"
[[ $($undo) == '1 task imported, 0 there already, 3 refused' ]]

z4t task cancel $other
[[ $($undo) == '3 tasks imported, 1 there already, 0 refused' ]]
test $(z4t task export jobs | grep -c '"state":"blocked"') = 3
"#;
    assert_eq!(Cluster::start(1).await.bash(UNDO, ""), Ok(()));
}

#[tokio::test]
async fn a_task_that_runs_after_a_failure_waits_for_its_dependency_in_any_order_of_undos() {
    const UNDO: &str = r#"
backup=$(z4t task push backups nightly --delay 1h)
z4t task push cleanups after-backup --after $backup --on-failure run
z4t queue purge cleanups --all --yes --save cleanups.undo 2> said
z4t queue purge backups --all --yes --save backups.undo
life=$(grep -o -e '--life .*' said)

for options in "$life" ""; do
  [[ $(z4t task import cleanups.undo $options) == '0 tasks imported, 0 there already, 1 refused' ]]
  (sed 's/^/?/' backups.undo; cat cleanups.undo) > marked
  [[ $(z4t task import marked $options) == '0 tasks imported, 0 there already, 2 refused' ]]
done

z4t task import backups.undo $life
z4t task import cleanups.undo $life
z4t task export cleanups | grep '"state":"blocked"'

# A task that is back is not reported as refused.
[[ $(z4t task import marked $life) == '0 tasks imported, 1 there already, 1 refused' ]]
"#;
    assert_eq!(Cluster::start(1).await.bash(UNDO, ""), Ok(()));
}

#[tokio::test]
async fn a_task_that_runs_after_a_failure_comes_back_if_its_dependency_has_died() {
    const UNDO: &str = r#"
z4t queue create backups --max-attempts 1 --dead-letter-queue failed
z4t task push cleanups '' --after $(z4t task push backups '') --on-failure run
z4t queue purge cleanups --all --yes --save undo 2> said
z4t consume backups --count 1 --exec false || true
until z4t task export failed | grep -q . && ! z4t task export backups | grep -q '"dead"'; do :; done
z4t task import undo $(grep -o -e '--life .*' said)
"#;
    assert_eq!(Cluster::start(1).await.bash(UNDO, ""), Ok(()));
}

#[tokio::test]
async fn an_import_refuses_the_dependents_of_a_bad_line() {
    // The target has used the counters of these tasks, so a missing one looks done.
    const IMPORT: &str = r#"
bad=$(z4t task push mail bad --after $(z4t task push mail first))
z4t task push mail last --after $bad
z4t task push other '' --repeat 5
z4t task export mail | sed '/"bad"/s/"blocked"/"broken"/' > tasks
[[ $(z4t task import tasks --into other) == '1 task imported, 0 there already, 2 refused' ]]
"#;
    assert_eq!(Cluster::start(1).await.bash(IMPORT, ""), Ok(()));
}

#[tokio::test]
async fn an_import_warns_of_tasks_that_leave_their_batch() {
    const IMPORT: &str = r#"
batch=$(z4t batch open pages)
z4t task push pages '' --batch $batch --repeat 2
z4t queue purge pages --all --yes --save undo
[[ $(z4t task import undo 2>&1) != *warning* ]]
[[ $(z4t task import undo --into quiet --without-batch 2>&1) != *warning* ]]
[[ $(z4t task import undo --into other 2>&1) == *"warning: 2 tasks in other could not rejoin batch $batch"* ]]
"#;
    assert_eq!(Cluster::start(1).await.bash(IMPORT, ""), Ok(()));
}

#[tokio::test]
async fn a_bulk_change_includes_tasks_from_before_the_clock_was_set_back() {
    const CHANGE: &str = r#"
echo "$1" | z4t task import -
z4t task push letters '' --meta z4.dead.queue=mail
test "$(z4t task update letters --filter 'priority > 1' --priority 1 --yes)" = '2 tasks updated'
test "$(z4t queue send-back letters --yes)" = '2 tasks sent back'
"#;
    let z4 = Cluster::start(1).await;
    let now = z4.push(NewTask::new("")).await.created_at();
    let id = TaskId::new(now + DurationMs::from_secs(1_800), 0, 1);
    let line = serde_json::json!({
        "id": id.to_string(), "queue": "letters", "state": "waiting", "metadata": { labels::DEAD_QUEUE: "mail" },
    });
    assert_eq!(z4.bash(CHANGE, &line.to_string()), Ok(()));
}

#[tokio::test]
async fn an_import_keeps_the_order_of_a_group_whose_first_task_had_a_dependency() {
    // The queue has room for one task, which shows what a running worker would have got first.
    const IMPORT: &str = r#"
z4t task push ship first --group g --after $(z4t task push charge '')
z4t consume charge --count 1
z4t task push ship second --group g
until z4t task export ship > tasks && ! grep -q blocked tasks; do :; done
z4t task import tasks --into other || true
"#;
    let z4 = Cluster::start(1).await;
    z4.client.create_queue("other", QueuePatch::new().max_backlog(1)).await.expect("is new");
    assert_eq!(z4.bash(IMPORT, ""), Ok(()));
    assert_eq!(z4.work("other", Verdict::Ack).await.payload, "first");
}

/// Applies the operation of a table row to a task with the feature of a column, and returns the word for the result.
async fn try_operation(z4: &Cluster, queue: &str, operation: &str, feature: &str) -> &'static str {
    let keyed = |policy| NewTask::new("").key("k", policy);
    let create = async |task| create_with(z4, queue, task, feature).await;
    match operation {
        "A plain push with `keep`, `debounce` or `coalesce` has its key" => {
            let id = create(keyed(KeyPolicy::Fail)).await;
            let mut words = Vec::new();
            for policy in [KeyPolicy::Keep, KeyPolicy::Debounce, KeyPolicy::Coalesce] {
                let pushed =
                    z4.client.create(queue, keyed(policy)).await.map(|merged| assert_eq!(merged, id));
                words.push(unless_refused(pushed, reason::KEY_TAKEN, "merged"));
            }
            assert!(words.iter().all(|word| *word == words[0]), "{words:?}");
            words[0]
        }
        "Such a push has a new `after`" => {
            create(keyed(KeyPolicy::Fail)).await;
            let other = z4.push(NewTask::new("")).await;
            unless_refused(
                z4.client.create(queue, keyed(KeyPolicy::Debounce).after([other])).await,
                reason::KEY_TAKEN,
                "merged",
            )
        }
        "A plain push with `replace` has its key" => {
            create(keyed(KeyPolicy::Fail)).await;
            unless_refused(
                z4.client.create(queue, keyed(KeyPolicy::Replace)).await,
                reason::KEY_TAKEN,
                "replaced",
            )
        }
        "It fails or is released while a newer task waits for its key" => {
            let id = create(keyed(KeyPolicy::Fail)).await;
            let running = z4.next(queue).await;
            z4.client.create(queue, keyed(KeyPolicy::Debounce)).await.expect("waits behind it");
            z4.settle(&running, Verdict::Release { delay: Default::default() }).await;
            let is_open = z4.client.get(id).await.is_ok_and(|task| task.state != TaskState::Cancelled);
            if is_open { "retried" } else { "superseded" }
        }
        "It dies, and has a dead-letter queue" => {
            z4.client.create_queue(queue, QueuePatch::new().dead_letter_queue("dead")).await.expect("is new");
            let id = create(NewTask::new("")).await;
            z4.work(queue, Verdict::NackDead { reason: "declined".into() }).await;
            let redriven = z4.client.redrive(&[(id, None)], None).await.expect("answers").remove(0);
            if redriven.is_ok() { "stays" } else { "moves" }
        }
        "It is sent back or requeued" => {
            let id = create(NewTask::new("").metadata(labels::DEAD_QUEUE, "origin")).await;
            unless_refused(
                z4.client.send_back(&[id]).await.expect("answers").remove(0),
                reason::TASK_STATE,
                "moves",
            )
        }
        _ => panic!("the test does not know the row {operation:?}"),
    }
}

async fn create_with(z4: &Cluster, queue: &str, task: NewTask, feature: &str) -> TaskId {
    let (task, dependent) = match feature {
        "has only a key" => (task.key("k", KeyPolicy::Fail), None),
        "is in a batch" => {
            (task.batch(z4.client.open_batch(NewBatch::new(queue)).await.expect("opens")), None)
        }
        "is blocked" => (task.after([z4.push(NewTask::new("")).await]), None),
        "has a dependent" => (task, Some(OnDependencyFailure::Cancel)),
        "has a `wait` dependent" => (task, Some(OnDependencyFailure::Wait)),
        _ => panic!("the test does not know the column {feature:?}"),
    };
    let id = z4.client.create(queue, task).await.expect("is created");
    if let Some(policy) = dependent {
        z4.push(NewTask::new("").after([id]).on_failure(policy)).await;
    }
    id
}

fn unless_refused<T>(result: Result<T, Error>, reason: &str, word: &'static str) -> &'static str {
    let Err(error) = result else { return word };
    assert_eq!(error.reason(), reason, "{error}");
    "refused"
}

#[tokio::test]
async fn a_purge_withdraws_dead_letters_that_wait_for_room_and_an_undo_sends_them_on() {
    const PURGE: &str = r#"
z4t queue create dead --max-backlog 1
z4t task push dead ''
z4t queue create mail --dead-letter-queue dead --max-attempts 1
z4t task push mail '' --repeat 3
z4t consume mail --count 3 --nack failed

z4t queue purge mail --all --yes --save undo
test -z "$(z4t task export mail)"
z4t queue set dead --unset max-backlog --yes
test $(z4t task export dead | wc -l) = 1
[[ $(z4t task import undo) == '3 tasks imported, 0 there already, 0 refused' ]]
until test -z "$(z4t task export mail | grep '"dead"')"; do test $((++tries)) -lt 2000; done
test $(z4t task export dead | wc -l) = 4
[[ $(z4t task import undo) == '0 tasks imported, 3 there already, 0 refused' ]]
"#;
    assert_eq!(Cluster::start(1).await.bash(PURGE, ""), Ok(()));
}

#[tokio::test]
async fn an_import_keeps_tasks_that_were_being_sent_back_in_its_own_queue() {
    const UNDO: &str = r#"
z4t queue create mail --dead-letter-queue dead --max-attempts 1
z4t task push mail '' --repeat 3
z4t consume mail --count 3 --nack failed
until test $(z4t task export dead | wc -l) = 3; do test $((++tries)) -lt 2000; done
z4t queue set mail --max-backlog 1 --yes
z4t task push mail ''
for id in $(z4t task export dead | cut -d'"' -f4); do z4t task send-back $id; done
z4t queue purge dead --all --yes --save undo
test $(grep -c sent_to undo) = 3
z4t queue set mail --unset max-backlog --yes

z4t task import undo --into scratch
test $(z4t task export scratch | grep -c '"waiting"') = 3
[[ $(z4t task import undo) == '3 tasks imported, 0 there already, 0 refused' ]]
[[ $(z4t task import undo) == '0 tasks imported, 3 there already, 0 refused' ]]
test $(z4t task export dead | grep -c '"waiting"') = 3
test $(z4t task export mail | grep -c '"waiting"') = 1
"#;
    assert_eq!(Cluster::start(1).await.bash(UNDO, ""), Ok(()));
}

#[tokio::test]
async fn an_undo_brings_back_dead_tasks_although_the_backlog_is_full() {
    const UNDO: &str = r#"
z4t queue create mail --max-backlog 1 --max-attempts 1
z4t task push mail ''
z4t consume mail --count 1 --nack failed
z4t task push mail ''
z4t queue purge mail --state dead --yes --save undo
[[ $(z4t task import undo) == '1 task imported, 0 there already, 0 refused' ]]
"#;
    assert_eq!(Cluster::start(1).await.bash(UNDO, ""), Ok(()));
}

/// The tasks take several log entries. With 5,001, they also take two pages, on which the dates put them in the wrong
/// order.
#[tokio::test]
async fn a_purge_releases_no_task_that_it_also_removes() {
    const UNDO: &str = r#"
root=$(z4t task push etl extract --delay 1h)
load=$(z4t task push etl load --after $root --delay 1h)
z4t task push etl other --after $root --delay 1m --repeat $1 > /dev/null
cleanup=$(z4t task push etl cleanup --after $load --on-failure run --delay 2h)
z4t task push etl report --after $cleanup --on-failure run
z4t queue purge etl --yes --save undo
z4t task import undo
test $(z4t task export etl | grep -c '"blocked"') = $(($1 + 3))
"#;
    for others in ["600", "5001"] {
        assert_eq!(Cluster::start(1).await.bash(UNDO, others), Ok(()));
    }
}

#[tokio::test]
async fn pending_follow_ups_with_one_request_id_are_one_task_after_an_undo() {
    const PURGE: &str = r#"
z4t queue purge ship --all --yes --save undo
[[ $(z4t task import undo) == '2 tasks imported, 2 there already, 0 refused' ]]
"#;
    let z4 = Cluster::start(1).await;
    z4.client.create_queue("ship", QueuePatch::new().max_backlog(1)).await.expect("is new");
    z4.push_all("ship", [NewTask::new("")]).await;
    for _ in 0..3 {
        z4.push_all("charge", [NewTask::new("")]).await;
        let follow_ups = vec![FollowUp::new("ship", NewTask::new("").request_id("order-7"))];
        z4.work("charge", Verdict::AckThen { result: "".into(), follow_ups }).await;
    }
    assert_eq!(z4.bash(PURGE, ""), Ok(()));
}

#[tokio::test]
async fn an_undo_keeps_pending_follow_ups_behind_those_that_had_arrived() {
    const UNDO: &str = r#"
until test $(z4t queue pending ship -o json | wc -l) = 3; do :; done
z4t queue set ship --max-backlog 2 --yes
until test $(z4t queue pending ship -o json | wc -l) = 2; do :; done
z4t queue purge ship --all --yes --save undo
z4t task import undo
"#;
    let z4 = Cluster::start(1).await;
    z4.client
        .create_queue("ship", QueuePatch::new().max_backlog(1).group_serial(true))
        .await
        .expect("is new");
    z4.push_all("charge", [NewTask::new("")]).await;
    let steps = ["1", "2", "3", "4"];
    let follow_ups = steps.map(|step| FollowUp::new("ship", NewTask::new(step).group("order"))).to_vec();
    z4.work("charge", Verdict::AckThen { result: "".into(), follow_ups }).await;

    assert_eq!(z4.bash(UNDO, ""), Ok(()));
    for step in steps {
        assert_eq!(z4.work("ship", Verdict::Ack).await.payload, step);
    }
}

#[tokio::test]
async fn an_import_refuses_a_task_whose_dependency_in_another_queue_was_refused() {
    const EXPORT: &str = r#"
root=$(z4t task push charge root)
first=$(z4t task push charge first --after $root)
bad=$(z4t task push charge bad --after $first)
z4t task push ship last --after $bad
(z4t task export charge; z4t task export ship) | sed '/"bad"/s/"blocked"/"broken"/' > tasks
"#;
    // The target has used the counters of these tasks, so a missing one looks done.
    const IMPORT: &str = r#"
z4t task push charge '' --repeat 5
[[ $(z4t task import "$1") == '2 tasks imported, 0 there already, 2 refused' ]]
"#;
    let [own, other] = [Cluster::start(1).await, Cluster::start(1).await];
    assert_eq!(own.bash(EXPORT, ""), Ok(()));
    assert_eq!(other.bash(IMPORT, &own.servers.folder().join("tasks").display().to_string()), Ok(()));
}
