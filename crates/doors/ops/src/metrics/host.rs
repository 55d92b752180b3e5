//! Metrics of this host alone: its version, calls, disk, memory, clock and certificates.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use z4_host::{DiskFullness, HostHandle, ImpairmentCause, PoolKind, ResourcePool};
use z4_service::GaugeAggregation::{Max, Min, Never, Sum};
use z4_service::{Metric, Service, Session};

use crate::text::Page;

/// Only the latest bugs are counted, because queues and users are labels.
const BUGS_MAX: usize = 20;

/// Adds who the host is, and what its process does.
pub(super) fn process(page: &mut Page, session: &Session) {
    let service = session.service();
    let handle = service.handle();
    let identity = handle.identity();
    let labels = [
        ("version", env!("CARGO_PKG_VERSION")),
        ("host", identity.host.0.as_str()),
        ("cluster_name", identity.cluster_name.as_str()),
    ];
    let meaning = "Always 1. The labels give this host's version and name.";
    page.begin(Metric::gauge("z4_build_info", Sum, meaning)).add(&labels, 1);
    page.single(
        Metric::gauge("z4_uptime_seconds", Never, "Time since this host was started."),
        service.uptime().as_secs(),
    );
    let meaning = "Finished calls, by gRPC method and status. A stream counts as one call.";
    let mut calls = page.begin(Metric::counter("z4_calls_total", meaning));
    for (method, code, count) in handle.calls().all() {
        calls.add(&[("method", &method), ("code", code)], count);
    }
    page.single(
        Metric::gauge("z4_request_bytes", Sum, "Bytes of requests in flight."),
        service.pool(PoolKind::Inbox).used(),
    );
    pools(page, service);
    bugs(page, session);
    if let Some(bytes) = z4_env::platform::resident_bytes() {
        page.single(
            Metric::gauge("process_resident_memory_bytes", Sum, "Resident memory of the process."),
            bytes,
        );
    }
}

fn bugs(page: &mut Page, session: &Session) {
    let mut counts = BTreeMap::<_, u64>::new();
    for bug in session.service().recent_bugs().into_iter().take(BUGS_MAX) {
        let bug = session.redact_bug(bug);
        let labels = (bug.shard.to_string(), bug.queue.unwrap_or_default(), bug.user.unwrap_or_default());
        *counts.entry(labels).or_default() += 1;
    }

    let meaning = "Commands and tasks that have hit a bug in z4 within the last hour.";
    let mut series = page.begin(Metric::gauge("z4_recent_bugs", Max, meaning));
    if counts.is_empty() {
        series.add(&[], 0);
    }
    for ((shard, queue, user), count) in &counts {
        series.add(&[("shard", shard), ("queue", queue), ("user", user)], *count);
    }
}

fn pools(page: &mut Page, service: &Service) {
    let mut add = |metric, read: fn(&ResourcePool) -> u64| {
        page.by(metric, "pool", PoolKind::ALL.iter().map(|kind| (kind.name(), read(service.pool(*kind)))));
    };
    add(
        Metric::gauge(
            "z4_pool_size",
            Sum,
            "Size of each resource pool (such as connections), excluding its reserves.",
        ),
        |pool| pool.size() as u64,
    );
    add(Metric::gauge("z4_pool_used", Sum, "How much of each resource pool is in use."), |pool| {
        pool.used() as u64
    });
    add(
        Metric::gauge("z4_pool_waiting", Sum, "Callers that are waiting for room in each resource pool."),
        |pool| pool.waiting() as u64,
    );
    add(
        Metric::counter(
            "z4_pool_refusals_total",
            "Callers that were rejected because a resource pool had no room for them.",
        ),
        ResourcePool::refusals,
    );
}

/// Adds what keeps the host from making progress.
pub(super) fn progress(page: &mut Page, handle: &HostHandle) {
    let found = handle.impairment().map(|own| own.cause);
    page.by(
        Metric::gauge(
            "z4_host_impaired",
            Sum,
            "1 if this host is hung or very slow. A label gives the cause.",
        ),
        "cause",
        ImpairmentCause::ALL.map(|cause| (cause.name(), u8::from(found == Some(cause)))),
    );
}

/// Adds damage, scrubs and backups.
fn recovery(page: &mut Page, handle: &HostHandle) {
    let threads = handle.runner_metrics();
    for (name, meaning, count) in [
        ("z4_damage_found_total", "Times that damaged data was found on this host.", &threads.damage_found),
        (
            "z4_damage_repaired_total",
            "Times that damaged data was repaired on this host.",
            &threads.damage_repaired,
        ),
        (
            "z4_scrubbed_bytes_total",
            "Bytes read by the background scan for damaged data.",
            &threads.scrubbed_bytes,
        ),
    ] {
        page.single(Metric::counter(name, meaning), count.load(Relaxed));
    }
    let meaning = "Replicas on this host that are damaged or have diverged.";
    page.single(Metric::gauge("z4_replicas_damaged", Sum, meaning), threads.troubles.lock().len());
    let meaning = "When the last full scan of this host's data for damage finished, or 0 if none has.";
    page.single(
        Metric::gauge("z4_last_scrub_timestamp_seconds", Min, meaning),
        threads.scrubbed_at_ms.load(Relaxed) / 1_000,
    );
    let meaning = "Data deleted before this time has been removed from this host's files. 0 until the first cleanup (vacuum).";
    page.single(
        Metric::gauge("z4_last_vacuum_timestamp_seconds", Min, meaning),
        threads.vacuumed_at_ms.load(Relaxed) / 1_000,
    );
    let meaning = "Time of the data in the last complete backup, or 0 if there is none.";
    page.single(
        Metric::gauge("z4_last_backup_timestamp_seconds", Max, meaning),
        handle.registry().recovery.backed_up_at.0 / 1_000,
    );
    let meaning = "1 if this host sees that scheduled backups are failing or overdue.";
    page.single(
        Metric::gauge("z4_backups_failing", Max, meaning),
        u64::from(handle.warns_of(crate::BACKUPS_TOPIC)),
    );
}

/// Adds the log, checkpoints and snapshots.
pub(super) fn storage(page: &mut Page, handle: &HostHandle) {
    recovery(page, handle);
    let threads = handle.runner_metrics();
    let histograms = [
        ("z4_log_fsync_seconds", "Duration of an fdatasync of the log.", &threads.fsync),
        ("z4_apply_seconds", "Time taken to apply one batch of committed log entries.", &threads.apply),
        ("z4_checkpoint_seconds", "Duration of a checkpoint of all shards.", &threads.checkpoint),
        ("z4_driver_held_seconds", "CPU time of work that blocked all shards on the host.", &threads.held),
        (
            "z4_long_turn_seconds",
            "CPU time of long-running work that blocked only its own shard.",
            &threads.long_turns,
        ),
    ];
    page.single(
        Metric::gauge(
            "z4_driver_held_max_seconds",
            Max,
            "CPU time of the longest piece of work that blocked all shards.",
        ),
        threads.held_ns_max.load(Relaxed) as f64 / 1e9,
    );
    for (name, meaning, histogram) in histograms {
        page.histogram(Metric::histogram(name, meaning), histogram.buckets(), histogram.sum_seconds());
    }
    let counters = [
        ("z4_log_written_bytes_total", "Bytes written to the log.", &threads.log_bytes),
        ("z4_snapshots_sent_total", "Snapshots sent completely to other hosts.", &threads.snapshots_sent),
        (
            "z4_snapshot_sent_bytes_total",
            "Bytes of snapshots sent to other hosts, including retransmissions.",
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
            "Checkpoints that failed and were retried.",
            &threads.checkpoint_failures,
        ),
    ];
    for (name, meaning, value) in counters {
        page.single(Metric::counter(name, meaning), value.load(Relaxed));
    }
    let meaning = "Time during which writes were stalled because the uncheckpointed changes had reached their memory limit.";
    page.single(
        Metric::counter("z4_stalled_seconds_total", meaning),
        threads.stalled_ns.load(Relaxed) as f64 / 1e9,
    );
    let meaning = "Busy time of the driver, log and compaction threads, which all shards share. Compaction has two threads.";
    let busy = [
        ("driver", &threads.driver_busy_ns),
        ("log", &threads.log_busy_ns),
        ("compaction", &threads.compaction_busy_ns),
    ];
    page.by(
        Metric::counter("z4_thread_busy_seconds_total", meaning),
        "thread",
        busy.map(|(thread, ns)| (thread, ns.load(Relaxed) as f64 / 1e9)),
    );
    let gauges = [
        ("z4_delta_bytes", "Memory taken by changes since the last checkpoint.", &threads.delta_bytes),
        (
            "z4_base_bytes",
            "Disk space used by the stored state of this host's replicas.",
            &threads.base_bytes,
        ),
        ("z4_log_segments", "Raft log files in use, excluding spare files.", &threads.log_segments),
    ];
    for (name, meaning, value) in gauges {
        page.single(Metric::gauge(name, Sum, meaning), value.load(Relaxed));
    }
}

/// Adds how full the disk is.
pub(super) fn disk(page: &mut Page, handle: &HostHandle) {
    let threads = handle.runner_metrics();
    page.single(
        Metric::gauge("z4_disk_size_bytes", Never, "Size of the file system that holds the data directory."),
        threads.disk_size_bytes.load(Relaxed),
    );
    let meaning = "Disk space available for new tasks, excluding the reserve for acks and purges.";
    page.single(Metric::gauge("z4_disk_left_bytes", Min, meaning), threads.disk_left_bytes.load(Relaxed));
    let levels = [
        ("z4_disk_nearly_full", "1 if the disk is nearly full, or full.", DiskFullness::NearlyFull),
        ("z4_disk_full", "1 if the disk is too full for new tasks.", DiskFullness::Full),
    ];
    for (name, meaning, level) in levels {
        page.single(Metric::gauge(name, Max, meaning), u8::from(threads.disk_fullness() >= level));
    }
}

/// Adds how this host's clock differs from the others.
pub(super) fn clocks(page: &mut Page, handle: &HostHandle) {
    let meaning = "How far this host's wall clock is ahead of the majority of hosts.";
    page.single(
        Metric::gauge("z4_wall_clock_offset_seconds", Never, meaning),
        handle.runner_metrics().wall_ahead_ms.load(Relaxed).cast_signed() as f64 / 1e3,
    );
    let meaning = "How far another host's wall clock is ahead of this host's. Absent if unknown.";
    page.by(
        Metric::gauge("z4_host_clock_offset_seconds", Never, meaning),
        "peer",
        handle.peer_clocks().into_iter().map(|(peer, clock)| (peer.0, clock.offset_ms as f64 / 1e3)),
    );
}

/// Adds the certificates and the refused callers, if the host is secured.
pub(super) fn security(page: &mut Page, service: &Service) {
    let Some(tls) = service.handle().tls() else { return };
    let denials = service.denials();
    let meaning = "Expiry time of the certificate that this host presents to clients.";
    page.single(Metric::gauge("z4_tls_certificate_expiry_timestamp_seconds", Min, meaning), tls.expires_at());
    let meaning =
        "1 while the secret or certificate files are invalid, and the previous versions remain in use.";
    page.single(Metric::gauge("z4_tls_files_broken", Max, meaning), u8::from(tls.problem().is_some()));
    page.single(
        Metric::counter("z4_tls_handshakes_refused_total", "Connections rejected during the TLS handshake."),
        tls.refused(),
    );
    page.by(
        Metric::counter("z4_logins_refused_total", "Calls without a valid login."),
        "reason",
        &denials.logins,
    );
    let mut denied =
        page.begin(Metric::counter("z4_calls_denied_total", "Calls rejected for lack of permission."));
    for ((verb, realm), count) in &denials.rights {
        denied.add(&[("verb", verb.name()), ("on", &format!("{realm:?}").to_lowercase())], count);
    }
    page.single(
        Metric::counter("z4_quota_refusals_total", "Pushes and connections rejected by a quota."),
        denials.quotas,
    );
}
