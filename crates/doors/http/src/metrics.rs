//! The metrics of `/metrics`. Their names begin with `z4_` and end with the unit. Labels are `queue`, `shard`, `peer`
//! (another host), `state`, `method` and `code`; the number of values is always limited.
//!
//! # Caveats
//! - Only the 100 queues with the most tasks have a label of their own. The others are summed up as `queue="_other"`.
//! - `z4_raft_*` shows the first 100 shards of the host, and `z4_shard_problem` the 100 worst of the cluster.
//! - Numbers of due tasks are only shown for the 20 queues with the most tasks, because reading them takes time.
//! - The counters `z4_tasks_*_total` have labels for the first 100 queues that were used since the start, and
//!   `queue="_other"` for the rest. They start at zero with the process. Gauges of queues show the state of the shard.

use std::sync::atomic::Ordering::Relaxed;

use z4_host::{Fullness, Handle, Liveness, ReplicaState, ShardState};
use z4_service::{Resource, Service, Session, Snapshot, Verb};
use z4_tasks::{DueCounts, QueueStats, Tally};

use crate::process::resident_bytes;
use crate::text::Page;

/// How many queues can have a label of their own in the metrics.
const QUEUES_MAX: usize = 100;
/// How many shards can have a label of their own in one metric.
const SHARDS_MAX: usize = 100;
/// The label under which the metrics count all other queues together.
const OTHER: &str = "_other";
const CLOCK_OFFSET: &str = "z4_host_clock_offset_seconds";
const COUNTER: &str = "counter";
const GAUGE: &str = "gauge";

/// Metrics without labels: the name, the description and the value of each. They are gauges, unless the name ends with
/// `_total`.
pub type Gauges = Vec<(&'static str, &'static str, u64)>;

/// Returns the page with all metrics. Only the queues that the caller may read have labels of their own.
pub(crate) fn metrics(session: &Session, snapshot: &Snapshot, more: Gauges) -> String {
    let (service, handle) = (session.service(), session.service().handle());
    let mut page = Page::default();
    tasks(&mut page, session);
    queues(&mut page, snapshot);
    due(&mut page, handle, snapshot);
    shards(&mut page, snapshot);
    cluster(&mut page, handle);
    calls(&mut page, handle);
    host(&mut page, handle);
    security(&mut page, service);
    for (name, help, value) in more {
        page.single(name, if name.ends_with("_total") { COUNTER } else { GAUGE }, help, value);
    }
    page.finish()
}

/// Reads the value of a counter for one queue.
type Counter = fn(&Tally) -> u64;

fn security(page: &mut Page, service: &Service) {
    let Some(tls) = service.handle().tls() else { return };
    let denials = service.denials();
    page.single(
        "z4_tls_certificate_expiry_timestamp_seconds",
        GAUGE,
        "When the certificate for clients expires.",
        tls.expires_at(),
    );
    let help = "1 while the secrets or certificates in the files cannot be used, and the previous ones are.";
    page.single("z4_tls_files_broken", GAUGE, help, u8::from(tls.problem().is_some()));
    page.single(
        "z4_tls_handshakes_refused_total",
        COUNTER,
        "Connections that were refused for their TLS.",
        tls.refused(),
    );
    page.metric("z4_logins_refused_total", COUNTER, "Calls without a valid login.");
    for (reason, count) in &denials.logins {
        page.labelled("z4_logins_refused_total", &[("reason", reason)], count);
    }
    page.metric("z4_calls_denied_total", COUNTER, "Calls of users who lacked a right.");
    for ((verb, realm), count) in &denials.rights {
        page.labelled(
            "z4_calls_denied_total",
            &[("verb", verb.name()), ("on", &format!("{realm:?}").to_lowercase())],
            count,
        );
    }
    page.single("z4_quota_refusals_total", COUNTER, "Pushes and connections above a quota.", denials.quotas);
}

fn tasks(page: &mut Page, session: &Session) {
    let tasks = session.service().task_metrics();
    let (mut queues, others) = tasks.by_queue();
    queues.retain(|(queue, _)| session.allows(Verb::Read, Resource::Queue(queue.as_str())));
    let counters: [(&str, &str, Counter); 6] = [
        ("z4_tasks_pushed_total", "Tasks created.", |tally| tally.pushed),
        ("z4_tasks_delivered_total", "Deliveries to consumers.", |tally| tally.delivered),
        ("z4_tasks_redelivered_total", "Deliveries that were not a task's first.", |tally| tally.redelivered),
        ("z4_tasks_acked_total", "Tasks acknowledged.", |tally| tally.acked),
        ("z4_tasks_failed_total", "Failures reported by consumers.", |tally| tally.failed),
        ("z4_tasks_dead_total", "Tasks that failed for the last time.", |tally| tally.dead),
    ];
    for (name, help, value) in counters {
        page.metric(name, COUNTER, help);
        for (queue, tally) in &queues {
            page.sample(name, "queue", queue.as_str(), value(tally));
        }
        // Always shown, because a sum over no samples is not a number.
        page.sample(name, "queue", OTHER, value(&others));
    }
    let counters = [
        ("z4_schedule_slots_fired_total", "Slots of schedules that created a task.", &tasks.slots_fired),
        (
            "z4_schedule_slots_overlapped_total",
            "Slots without a task because the last one was still open.",
            &tasks.slots_overlapped,
        ),
        (
            "z4_schedule_slots_late_total",
            "Slots without a task because they were later than the catch-up window allows.",
            &tasks.slots_late,
        ),
        (
            "z4_schedule_slots_refused_total",
            "Slots without a task because the queue refused it.",
            &tasks.slots_refused,
        ),
        ("z4_settlements_stale_total", "Settlements refused because the lease was over.", &tasks.stale),
    ];
    for (name, help, value) in counters {
        page.single(name, COUNTER, help, value.load(Relaxed));
    }
    page.histogram(
        "z4_delivery_lateness_seconds",
        "Time from when a task was due, or created if that was later, to its delivery.",
        tasks.lateness.buckets(),
        tasks.lateness.sum_seconds(),
    );
}

fn queues(page: &mut Page, snapshot: &Snapshot) {
    let counts =
        |stats: &QueueStats| [stats.waiting, stats.leased, stats.blocked, stats.dead, stats.finished];
    let queues = snapshot.queues.iter();
    let mut rows: Vec<(&str, [u64; 5])> =
        queues.map(|(name, stats)| (name.as_str(), counts(stats))).collect();
    rows.sort_by_key(|(name, [waiting, leased, blocked, ..])| {
        (std::cmp::Reverse(waiting + leased + blocked), *name)
    });
    rows.truncate(QUEUES_MAX);
    if rows.len() < snapshot.queues_total {
        let shown = |at: usize| rows.iter().map(|(_, counts)| counts[at]).sum::<u64>();
        let totals = counts(&snapshot.totals);
        rows.push((OTHER, std::array::from_fn(|at| totals[at] - shown(at))));
    }
    page.single("z4_queues", GAUGE, "Queues in the shards that this host leads.", snapshot.queues_total);
    let gauges = [
        ("z4_queue_waiting_tasks", "Tasks that are scheduled or due."),
        ("z4_queue_leased_tasks", "Tasks that are leased to consumers."),
        ("z4_queue_blocked_tasks", "Tasks that wait for other tasks to end."),
        ("z4_queue_dead_tasks", "Tasks that failed for the last time."),
        ("z4_queue_finished_tasks", "Finished tasks that are kept."),
    ];
    for (at, (name, help)) in gauges.into_iter().enumerate() {
        page.metric(name, GAUGE, help);
        for (queue, counts) in &rows {
            page.sample(name, "queue", queue, counts[at]);
        }
    }
}

/// Reads the value of a gauge for one queue.
type Gauge<'a> = &'a dyn Fn(&DueCounts) -> f64;

fn due(page: &mut Page, handle: &Handle, snapshot: &Snapshot) {
    let now = handle.wall();
    let age = |counts: &DueCounts| counts.oldest_due.map_or(0.0, |at| now.since(at).0 as f64 / 1_000.0);
    let gauges: [(&str, &str, Gauge<'_>); 5] = [
        ("z4_queue_due_tasks", "Waiting tasks that are due.", &|counts| counts.due as f64),
        ("z4_queue_due_in_1m_tasks", "Tasks that come due within a minute.", &|counts| {
            counts.in_1_minute as f64
        }),
        ("z4_queue_due_in_5m_tasks", "Tasks that come due within five minutes.", &|counts| {
            counts.in_5_minutes as f64
        }),
        ("z4_queue_due_in_60m_tasks", "Tasks that come due within an hour.", &|counts| {
            counts.in_60_minutes as f64
        }),
        ("z4_queue_oldest_due_age_seconds", "How long the oldest due task has been due.", &age),
    ];
    for (name, help, value) in gauges {
        page.metric(name, GAUGE, help);
        for (queue, counts) in &snapshot.due {
            page.sample(name, "queue", queue.as_str(), value(counts));
        }
    }
}

fn shards(page: &mut Page, snapshot: &Snapshot) {
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(usize) -> u64| {
        page.metric(name, GAUGE, help);
        for (at, status) in snapshot.replicas.iter().take(SHARDS_MAX).enumerate() {
            page.sample(name, "shard", &status.shard.to_string(), value(at));
        }
    };
    let replicas = &snapshot.replicas;
    gauge("z4_raft_term", "Raft term.", &|at| replicas[at].term.0);
    gauge("z4_raft_is_leader", "1 if this host is the leader of the shard.", &|at| {
        replicas[at].leading.into()
    });
    gauge("z4_raft_has_leader", "1 if this host knows the leader of the shard.", &|at| {
        (replicas[at].leader != 0).into()
    });
    gauge("z4_raft_last_index", "Index of the last entry in the log.", &|at| replicas[at].last.0);
    gauge("z4_raft_commit_index", "Highest index that is known to be committed.", &|at| {
        replicas[at].commit.0
    });
    gauge("z4_raft_applied_index", "Highest index that is applied to the state.", &|at| {
        replicas[at].applied.0
    });
    gauge("z4_raft_durable_index", "Highest applied index that is durable in the base.", &|at| {
        replicas[at].durable.0
    });
}

/// Adds the health of the whole cluster, as this host sees it.
fn cluster(page: &mut Page, handle: &Handle) {
    let overview = handle.overview();
    let registry = &overview.registry;
    page.metric("z4_cluster_hosts", GAUGE, "Hosts of the cluster, by state.");
    for state in [Liveness::Up, Liveness::Missing, Liveness::Lost] {
        let count = registry.members().filter(|host| overview.liveness(host) == state).count();
        page.sample("z4_cluster_hosts", "state", &state.to_string(), count);
    }
    let (mut shards, mut replicas) = (Vec::new(), Vec::new());
    for shard in registry.shards.iter() {
        shards.push((shard, overview.shard(shard).state));
        replicas.extend(shard.replicas.iter().map(|replica| overview.replica(shard.id, replica).0));
    }
    let in_state = |state| shards.iter().filter(move |(_, each)| *each == state);
    page.metric("z4_cluster_shards", GAUGE, "Shards of the cluster, by state.");
    for state in ShardState::ALL {
        page.sample("z4_cluster_shards", "state", state.word(), in_state(state).count());
    }
    page.metric("z4_cluster_replicas", GAUGE, "Replicas of the cluster, by state.");
    for state in ReplicaState::ALL {
        let count = replicas.iter().filter(|each| **each == state).count();
        page.sample("z4_cluster_replicas", "state", state.word(), count);
    }
    page.metric("z4_shard_problem", GAUGE, "1 for each shard whose state is not ok.");
    let worst = ShardState::ALL.into_iter().filter(|state| *state != ShardState::Ok).flat_map(in_state);
    for (shard, state) in worst.take(SHARDS_MAX) {
        let labels = [("shard", &*shard.id.to_string()), ("name", &shard.name), ("state", state.word())];
        page.labelled("z4_shard_problem", &labels, 1);
    }
}

fn calls(page: &mut Page, handle: &Handle) {
    let name = "z4_calls_total";
    page.metric(name, COUNTER, "Finished calls, by gRPC method and status. A stream counts as one call.");
    for (method, code, count) in handle.calls().all() {
        page.labelled(name, &[("method", &method), ("code", code)], count);
    }
}

fn host(page: &mut Page, handle: &Handle) {
    let threads = handle.runner_metrics();
    let histograms = [
        ("z4_log_fsync_seconds", "Duration of an fdatasync of the log.", &threads.fsync),
        ("z4_apply_seconds", "Time to apply the entries that were committed together.", &threads.apply),
        ("z4_checkpoint_seconds", "Duration of a checkpoint of all shards.", &threads.checkpoint),
    ];
    for (name, help, histogram) in histograms {
        page.histogram(name, help, histogram.buckets(), histogram.sum_seconds());
    }
    let counters = [
        ("z4_log_written_bytes_total", "Bytes written to the log.", &threads.log_bytes),
        ("z4_snapshots_sent_total", "Snapshots sent completely to other hosts.", &threads.snapshots_sent),
        (
            "z4_snapshot_sent_bytes_total",
            "Bytes of snapshots sent to other hosts, including repeated ones.",
            &threads.snapshot_bytes_sent,
        ),
        (
            "z4_snapshots_received_total",
            "Snapshots from other hosts that were installed.",
            &threads.snapshots_received,
        ),
        (
            "z4_snapshot_received_bytes_total",
            "Bytes of snapshots received from other hosts.",
            &threads.snapshot_bytes_received,
        ),
        (
            "z4_checkpoint_failures_total",
            "Checkpoints that failed and were repeated.",
            &threads.checkpoint_failures,
        ),
    ];
    for (name, help, value) in counters {
        page.single(name, COUNTER, help, value.load(Relaxed));
    }
    page.single(
        "z4_stalled_seconds_total",
        COUNTER,
        "Time during which no writes were accepted because the changes in memory had reached their limit.",
        threads.stalled_ns.load(Relaxed) as f64 / 1e9,
    );
    let gauges = [
        ("z4_delta_bytes", "Memory taken by changes since the last checkpoint.", &threads.delta_bytes),
        ("z4_base_bytes", "Disk space taken by the base.", &threads.base_bytes),
        ("z4_log_segments", "Log segments in use, without spares.", &threads.log_segments),
        (
            "z4_disk_left_bytes",
            "Disk space left for new tasks, without the reserve for acks and purges.",
            &threads.disk_left_bytes,
        ),
    ];
    for (name, help, value) in gauges {
        page.single(name, GAUGE, help, value.load(Relaxed));
    }
    let fullness = threads.disk_fullness();
    page.single(
        "z4_disk_nearly_full",
        GAUGE,
        "1 if the disk is nearly full, or full.",
        u8::from(fullness > Fullness::Ample),
    );
    page.single(
        "z4_disk_low",
        GAUGE,
        "1 if the disk is too full for new tasks.",
        u8::from(fullness >= Fullness::Full),
    );
    page.single(
        "z4_request_bytes",
        GAUGE,
        "Bytes of requests that are being handled.",
        handle.router().local.budget().used(),
    );
    page.single(
        "z4_wall_clock_offset_seconds",
        GAUGE,
        "How far this host's wall clock is ahead of that of most hosts.",
        threads.wall_ahead_ms.load(Relaxed).cast_signed() as f64 / 1e3,
    );
    page.metric(
        CLOCK_OFFSET,
        GAUGE,
        "How far another host's wall clock is ahead of this one's. Missing if it is unknown.",
    );
    for (peer, clock) in handle.peer_clocks() {
        page.sample(CLOCK_OFFSET, "peer", &peer.0, clock.offset_ms as f64 / 1e3);
    }
    if let Some(bytes) = resident_bytes() {
        page.single("process_resident_memory_bytes", GAUGE, "Resident memory of the process.", bytes);
    }
}
