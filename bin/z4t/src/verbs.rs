//! The commands, one file each. This module only selects the right one.

mod add_peer;
mod alerts;
mod apply;
mod attention;
mod backup;
mod batch;
mod bug_report;
mod bulk_change;
mod ca;
mod clock;
mod cluster_events;
mod completions;
mod consume;
mod consume_print;
mod consumer_list;
mod context;
mod diagnostic;
mod exec;
mod health;
mod host_drain;
mod host_keep;
mod host_list;
mod host_tag;
mod info;
mod kv_key;
mod kv_scan;
mod kv_txn;
mod kv_watch;
mod pattern;
mod ping;
mod push;
mod push_many;
mod queue_create;
mod queue_delete;
mod queue_events;
mod queue_explain;
mod queue_failures;
mod queue_forecast;
mod queue_get;
mod queue_group;
mod queue_history;
mod queue_list;
mod queue_pause;
mod queue_pending;
mod queue_policy;
mod queue_purge;
mod queue_redrive;
mod queue_set;
mod queue_stats;
mod queue_top;
mod queue_types;
mod removal;
mod remove_peer;
mod replica;
mod rescue;
mod restore;
mod restore_queue;
mod role;
mod schedule_create;
mod schedule_declare;
mod schedule_delete;
mod schedule_get;
mod schedule_history;
mod schedule_list;
mod schedule_next;
mod schedule_pause;
mod schedule_run;
mod schedule_set;
mod send_back;
mod shard_change;
mod shard_list;
mod shard_salvage;
mod shard_show;
mod shard_transfer_leader;
mod shard_verify;
mod sql;
mod status;
mod stop_signals;
mod suggestions;
mod task_cancel;
mod task_copy;
mod task_erase;
mod task_explain;
mod task_export;
mod task_free_key;
mod task_get;
mod task_import;
mod task_list;
mod task_redrive;
mod task_run;
mod task_search;
mod task_tail;
mod task_update;
mod task_wait;
mod task_workflow;
mod upgrade;
mod user;
mod user_certificate;
mod version;
mod whoami;

use crate::args::{
    Cli, ClockVerb, GroupVerb, HostVerb, KeyVerb, KvVerb, OutboxVerb, QueueVerb, ScheduleVerb, ShardVerb,
    TaskVerb, Verb, WorkerVerb,
};
use crate::failure::Failure;
use crate::output::Format;
use crate::session::Session;

pub(crate) use suggestions::complete;

/// Runs the command that the user has typed.
pub(crate) async fn run(cli: Cli) -> Result<(), Failure> {
    let verb = cli.verb.unwrap_or(Verb::Status { check: false });
    if let Verb::Completions { shell } = verb {
        return completions::run(shell);
    }
    if let Verb::Outbox(OutboxVerb::Schema) = verb {
        return crate::output::lines(include_str!("verbs/outbox.sql").trim_end());
    }
    if cli.all.output == Some(Format::Csv) && !matches!(verb, Verb::Sql { .. }) {
        return Err(Failure::Usage("only `z4t sql` prints CSV; use -o json".to_owned()));
    }
    if let Verb::Context(verb) = verb {
        return context::run(&cli.all, verb);
    }
    if let Verb::Status { check: true } = verb {
        return status::check(&cli.all).await;
    }
    crate::output::set_ends_without_reader(only_prints(&verb));
    let mut z4 = Session::new(&cli.all)?;
    let done = match verb {
        Verb::Status { .. } => status::run(&mut z4).await.map(drop),
        Verb::Alert(verb) => alerts::alert(&z4, verb).await,
        Verb::Silence(verb) => alerts::silence(&z4, verb).await,
        Verb::Sql { statement, stale } => sql::run(&z4, &statement, stale).await,
        Verb::User(verb) => user::run(&z4, verb).await,
        Verb::Role(verb) => role::run(&z4, verb).await,
        Verb::Apply(args) => apply::run(&z4, &args).await,
        Verb::Export(args) => apply::export(&z4, &args).await,
        Verb::Backup(verb) => backup::run(&z4, verb).await,
        Verb::Restore(restore) => restore::run(&z4, restore).await,
        Verb::Rescue(verb) => rescue::run(&z4, verb).await,
        Verb::Kv(KvVerb::Import { file, consent }) => restore::import_keys(&z4, &file, consent).await,
        Verb::Whoami => whoami::run(&z4).await,
        Verb::Audit(audit) => cluster_events::audit(&z4, audit).await,
        Verb::Ca { hash } => ca::run(&z4, hash).await,
        Verb::Info => info::run(&z4).await,
        Verb::Ping => ping::run(&z4).await,
        Verb::Health { no_warnings } => health::run(&z4, no_warnings).await,
        Verb::BugReport => bug_report::run(&z4).await,
        Verb::Diagnostic => diagnostic::run(&z4).await,
        Verb::Version => version::run(&z4).await,
        Verb::AddPeer(add) | Verb::Host(HostVerb::Add(add)) => add_peer::run(&z4, add).await,
        Verb::RemovePeer(remove) | Verb::Host(HostVerb::Remove(remove)) => {
            remove_peer::run(&z4, remove).await
        }
        Verb::Host(HostVerb::Drain(drain)) => host_drain::drain(&z4, drain).await,
        Verb::Host(HostVerb::Undrain { host, wait }) => host_drain::undrain(&z4, &host, wait).await,
        Verb::Upgrade(verb) => upgrade::run(&z4, verb).await,
        Verb::Host(HostVerb::CanStop { host, wait, reserve }) => {
            upgrade::can_stop(&z4, host.unwrap_or_default(), wait.unwrap_or_default(), reserve).await
        }
        Verb::Host(HostVerb::Keep(keep)) => host_keep::run(&z4, keep).await,
        Verb::Host(HostVerb::List) => host_list::run(&z4).await,
        Verb::Host(HostVerb::Tag { host, set, remove, wait }) => {
            host_tag::tag(&z4, &host, set, remove, wait).await
        }
        Verb::Host(HostVerb::Grace { grace }) => host_tag::grace(&z4, grace).await,
        Verb::Shard(verb) => shard(&z4, verb).await,
        Verb::Replica(verb) => replica::run(&z4, verb).await,
        Verb::Events(events) => cluster_events::run(&z4, events).await,
        Verb::Consume(consume) => {
            json_only(&z4)?;
            consume::run(&z4, consume).await
        }
        Verb::Worker(WorkerVerb::List { queue }) => consumer_list::run(&z4, queue.as_deref()).await,
        Verb::Clock(ClockVerb::Advance { by }) => clock::advance(&z4, by).await,
        Verb::Task(verb) => task(&z4, verb).await,
        Verb::Queue(verb) => queue(&z4, verb).await,
        Verb::Batch(verb) => batch::run(&z4, verb).await,
        Verb::Schedule(verb) => schedule(&z4, verb).await,
        Verb::Key(verb) | Verb::Kv(KvVerb::Key(verb)) => key(&z4, verb).await,
        Verb::Kv(KvVerb::Watch(watch)) => kv_watch::run(&z4, watch).await,
        Verb::Kv(KvVerb::Txn(consent)) => kv_txn::run(&z4, consent).await,
        Verb::Completions { .. } | Verb::Context(_) | Verb::Outbox(_) => {
            unreachable!("answered above, without a client")
        }
    };
    done.inspect_err(|failure| z4.tell_of_context(failure))
}

/// Returns whether a command prints a stream or a long list, and has no purpose without a reader.
fn only_prints(verb: &Verb) -> bool {
    matches!(
        verb,
        Verb::Consume(_)
            | Verb::Events(_)
            | Verb::Audit(_)
            | Verb::Sql { .. }
            | Verb::Key(KeyVerb::Scan(_))
            | Verb::Kv(KvVerb::Watch(_) | KvVerb::Key(KeyVerb::Scan(_)))
            | Verb::Task(TaskVerb::List(_) | TaskVerb::Search(_) | TaskVerb::Tail(_))
            | Verb::Queue(QueueVerb::List { .. } | QueueVerb::Top(_) | QueueVerb::Events(_))
            | Verb::Schedule(ScheduleVerb::List { .. })
    )
}

async fn task(z4: &Session, verb: TaskVerb) -> Result<(), Failure> {
    match verb {
        TaskVerb::Push(push) => push::run(z4, *push).await,
        TaskVerb::Export { queues } => task_export::export(z4, &queues).await,
        TaskVerb::Import(import) => task_import::run(z4, import).await,
        TaskVerb::Wait { id } => task_wait::run(z4, id).await,
        TaskVerb::FreeKey { queue, key } => task_free_key::run(z4, &queue, &key).await,
        TaskVerb::List(list) => task_list::run(z4, list).await,
        TaskVerb::Search(search) => task_search::run(z4, search).await,
        TaskVerb::Get { one, stale } => task_get::run(z4, one.named()?, stale).await,
        TaskVerb::Predecessors { id } => task_workflow::predecessors(z4, id).await,
        TaskVerb::Explain(one) => task_explain::run(z4, one.named()?).await,
        TaskVerb::Copy(copy) => task_copy::run(z4, copy).await,
        TaskVerb::Run(which) => task_run::run(z4, which).await,
        TaskVerb::Redrive(redrive) => task_redrive::run(z4, redrive).await,
        TaskVerb::SendBack { ids } => send_back::tasks(z4, &ids).await,
        TaskVerb::Update(update) => task_update::run(z4, *update).await,
        TaskVerb::Erase(args) => task_erase::run(z4, &args).await,
        TaskVerb::Cancel { which, saving } => task_cancel::run(z4, which, &saving).await,
        TaskVerb::Tail(tail) => task_tail::run(z4, tail).await,
    }
}

async fn queue(z4: &Session, verb: QueueVerb) -> Result<(), Failure> {
    match verb {
        QueueVerb::List { pattern } => queue_list::run(z4, pattern.as_deref()).await,
        QueueVerb::Top(top) => queue_top::run(z4, top).await,
        QueueVerb::Get { queue, effective: false } => queue_get::run(z4, &queue.queue).await,
        QueueVerb::Get { queue, effective: true } => queue_get::effective(z4, &queue.queue).await,
        QueueVerb::Stats(stats) => match stats.history {
            Some(span) => queue_history::run(z4, stats.queue.as_deref(), span).await,
            None => queue_stats::run(z4, &stats.queue.expect("clap requires it without --history")).await,
        },
        QueueVerb::Forecast(forecast) => queue_forecast::run(z4, forecast).await,
        QueueVerb::Types(args) => queue_types::run(z4, &args).await,
        QueueVerb::Failures(queue) => queue_failures::run(z4, &queue.queue).await,
        QueueVerb::Pending(queue) => queue_pending::run(z4, &queue.queue).await,
        QueueVerb::Explain(queue) => queue_explain::run(z4, &queue.queue).await,
        QueueVerb::Pause(pause) => queue_pause::pause(z4, pause).await,
        QueueVerb::Resume { queue, consent } => queue_pause::resume(z4, &queue, consent).await,
        QueueVerb::Create { queue, settings } => queue_create::run(z4, &queue.queue, *settings).await,
        QueueVerb::Set(set) => queue_set::run(z4, *set).await,
        QueueVerb::Purge(purge) => queue_purge::run(z4, purge).await,
        QueueVerb::Redrive(redrive) => queue_redrive::run(z4, redrive).await,
        QueueVerb::SendBack { queue, filter, consent } => send_back::queue(z4, queue, &filter, consent).await,
        QueueVerb::Events(events) => queue_events::run(z4, events).await,
        QueueVerb::Delete { queue, if_etag, consent, saving } => {
            queue_delete::run(z4, &queue.queue, if_etag, consent, &saving).await
        }
        QueueVerb::Group(GroupVerb::Set(set)) => queue_group::set(z4, set).await,
        QueueVerb::Group(GroupVerb::Get { queue, group }) => queue_group::get(z4, &queue, &group).await,
        QueueVerb::Group(GroupVerb::List { queue, limit }) => queue_group::list(z4, &queue, limit).await,
        QueueVerb::Policy(verb) => queue_policy::run(z4, verb).await,
    }
}

async fn schedule(z4: &Session, verb: ScheduleVerb) -> Result<(), Failure> {
    match verb {
        ScheduleVerb::Create { named, flags } => schedule_create::run(z4, &named, *flags).await,
        ScheduleVerb::Set(set) => schedule_set::run(z4, *set).await,
        ScheduleVerb::Declare { set, file, consent } => schedule_declare::run(z4, &set, &file, consent).await,
        ScheduleVerb::Get(named) => schedule_get::run(z4, &named).await,
        ScheduleVerb::List { queue } => schedule_list::run(z4, queue).await,
        ScheduleVerb::Pause { named, note, author } => schedule_pause::pause(z4, &named, &note, author).await,
        ScheduleVerb::Resume(named) => schedule_pause::resume(z4, &named).await,
        ScheduleVerb::Run(named) => schedule_run::run(z4, &named).await,
        ScheduleVerb::Delete { named, if_etag, consent } => {
            schedule_delete::run(z4, &named, if_etag, consent).await
        }
        ScheduleVerb::Next { queue: Some(queue), name: Some(name), count, .. } => {
            schedule_next::of_schedule(z4, &queue, &name, count).await
        }
        ScheduleVerb::Next { cron, time_zone, count, .. } => {
            let cron = cron.ok_or_else(|| Failure::Usage("give a schedule, or --cron".to_owned()))?;
            schedule_next::preview(z4, &cron, &time_zone, count).await
        }
        ScheduleVerb::History { named, limit } => schedule_history::run(z4, &named, limit).await,
    }
}

async fn shard(z4: &Session, verb: ShardVerb) -> Result<(), Failure> {
    match verb {
        ShardVerb::List { kind, which } => shard_list::shards(z4, kind, which).await,
        ShardVerb::Show { shard, wait } => shard_show::run(z4, &shard, wait).await,
        ShardVerb::Create { name, kind, wait, placement } => {
            shard_change::create(z4, &kind, &name, *placement, wait).await
        }
        ShardVerb::Update { shard, reset, wait, placement } => {
            shard_change::update(z4, &shard, &reset, *placement, wait).await
        }
        ShardVerb::Voters { count, wait, consent } => shard_change::voters(z4, count, consent, wait).await,
        ShardVerb::Move { shard, from, to, wait } => {
            shard_change::move_replica(z4, &shard, &from, &to, wait).await
        }
        ShardVerb::Split { shard, name, wait } => shard_change::split(z4, &shard, name, wait).await,
        ShardVerb::Delete { shard, consent, wait } => shard_change::delete(z4, &shard, consent, wait).await,
        ShardVerb::TransferLeader { shard, to } => shard_transfer_leader::run(z4, &shard, &to).await,
        ShardVerb::Salvage { shard, consent } => shard_salvage::run(z4, &shard, consent).await,
        ShardVerb::Verify { shards, deep } => shard_verify::run(z4, &shards, deep).await,
    }
}

async fn key(z4: &Session, verb: KeyVerb) -> Result<(), Failure> {
    match verb {
        KeyVerb::Get { key, read } => kv_key::get(z4, key, read).await,
        KeyVerb::Set(set) => kv_key::set(z4, set).await,
        KeyVerb::Delete { key } => kv_key::delete(z4, key).await,
        KeyVerb::Scan(scan) => kv_scan::run(z4, scan).await,
    }
}

/// Rejects `-o table` for commands that only print JSON. Ignoring it would be confusing.
fn json_only(z4: &Session) -> Result<(), Failure> {
    match z4.format {
        Some(Format::Table | Format::Wide) => {
            Err(Failure::Usage("this command only prints JSON; omit -o".to_owned()))
        }
        _ => Ok(()),
    }
}

/// Returns the given author, or else the login name.
fn author(given: Option<String>) -> String {
    given.or_else(|| std::env::var("USER").ok()).unwrap_or_default()
}
