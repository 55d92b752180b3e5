//! No input makes the state machine panic, and commands are the same after they were encoded and decoded.

use bytes::Bytes;
use proptest::prelude::*;
use z4_types::{DurationMs, LeaseToken, Millis, Priority, QueueName, RequestId, TaskId, TaskStates};

use crate::command::{
    Command, DueTime, FireSchedule, LeaseVerdict, NewTask, OnDependencyFailure, OnKeyConflict, PauseQueue,
    PauseSchedule, PurgeCursor, PurgeQueue, RetryPolicy, RunSchedule, ScheduleFiring, SetGroup, SetMode,
    SetQueue, SetSchedule, Settlement, TargetTask, TaskRef, UniqueKey, UpdateTask,
};
use crate::{
    BreakerSettings, DependencyLinkCommand, DependencyNotice, DependencyStatus, GroupFields, GroupPatch,
    GroupSettings, LeaseOwner, OverlapPolicy, Policies, QueueSettings, RateLimit, Retention, Schedule,
    SettingFields, SettingsPatch,
};
use crate::{EntryBuilder, MemoryStore, TaskMachine, decode_entry, encode, encode_create, with_standings};

fn due() -> impl Strategy<Value = DueTime> {
    prop_oneof![
        Just(DueTime::Now),
        any::<u64>().prop_map(|at| DueTime::At(Millis(at))),
        any::<u64>().prop_map(|delay| DueTime::After(DurationMs(delay))),
    ]
}

fn retry() -> impl Strategy<Value = RetryPolicy> {
    (any::<u64>(), any::<u64>(), any::<u32>(), any::<u8>()).prop_map(
        |(initial, cap, multiplier_percent, jitter_percent)| RetryPolicy {
            initial: DurationMs(initial),
            cap: DurationMs(cap),
            multiplier_percent,
            jitter_percent,
        },
    )
}

fn task() -> impl Strategy<Value = NewTask> {
    let options = (
        proptest::option::of(any::<u32>()),
        proptest::option::of(retry()),
        proptest::option::of(any::<u64>().prop_map(DurationMs)),
        proptest::option::of((0..4u128).prop_map(RequestId)),
        proptest::option::of(any::<u8>().prop_map(Priority)),
        proptest::option::weighted(
            0.4,
            prop_oneof![Just("g"), Just("größe"), Just("h")].prop_map(str::to_owned),
        ),
        (proptest::option::of(key()), proptest::collection::vec(any::<u128>().prop_map(TaskId), 0..3)),
        prop_oneof![Just(OnDependencyFailure::Cancel), Just(OnDependencyFailure::Run)],
        (span(), span()),
    );
    let metadata = proptest::collection::vec((".{0,4}", ".{0,4}"), 0..3);
    let payload = proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    (payload, metadata, due(), options).prop_map(
        |(
            payload,
            metadata,
            due,
            (
                max_attempts,
                retry,
                ttl,
                request,
                priority,
                group,
                (key, after),
                on_failure,
                (time_limit, keep),
            ),
        )| NewTask {
            payload,
            metadata,
            due,
            priority,
            max_attempts,
            retry,
            ttl,
            request,
            group,
            key: key.map(Box::new),
            on_failure: if after.is_empty() { OnDependencyFailure::default() } else { on_failure },
            after,
            time_limit,
            keep,
        },
    )
}

fn key() -> impl Strategy<Value = UniqueKey> {
    let on_conflict = prop_oneof![
        Just(OnKeyConflict::Fail),
        Just(OnKeyConflict::Keep),
        Just(OnKeyConflict::Replace),
        Just(OnKeyConflict::Debounce),
        Just(OnKeyConflict::Coalesce)
    ];
    ("[a-c]{1,2}", on_conflict, prop_oneof![Just(0), any::<u64>()], span()).prop_map(
        |(name, on_conflict, window, max_wait)| UniqueKey {
            name,
            on_conflict,
            window: DurationMs(window),
            max_wait,
        },
    )
}

fn queue() -> impl Strategy<Value = QueueName> {
    prop_oneof![Just("a"), Just("b/größe")].prop_map(|name| QueueName::new(name).expect("valid"))
}

fn id() -> impl Strategy<Value = TaskId> {
    (0..3u64, 1..6u64).prop_map(|(at, counter)| TaskId::new(Millis(at), 1, counter))
}

fn span() -> impl Strategy<Value = Option<DurationMs>> {
    proptest::option::of(any::<u64>().prop_map(DurationMs))
}

fn verdict() -> impl Strategy<Value = LeaseVerdict> {
    prop_oneof![
        Just(LeaseVerdict::Ack),
        (span(), span(), ".{0,8}").prop_map(|(delay, slow_group, reason)| LeaseVerdict::Nack {
            delay,
            slow_group,
            reason
        }),
        any::<u64>().prop_map(|delay| LeaseVerdict::Release { delay: DurationMs(delay) }),
        any::<u64>().prop_map(|pause| LeaseVerdict::Throttle { pause: DurationMs(pause) }),
        Just(LeaseVerdict::Unsent),
        Just(LeaseVerdict::Lost),
        Just(LeaseVerdict::Silent),
        Just(LeaseVerdict::Overdue),
        any::<u64>().prop_map(|ttl| LeaseVerdict::Renew { ttl: DurationMs(ttl) }),
        any::<u64>().prop_map(|ttl| LeaseVerdict::Spare { ttl: DurationMs(ttl) }),
        any::<(u64, bool)>()
            .prop_map(|(ttl, is_alone)| LeaseVerdict::Alone { ttl: DurationMs(ttl), is_alone }),
        any::<u64>().prop_map(|ttl| LeaseVerdict::Extend { ttl: DurationMs(ttl) }),
        proptest::collection::vec(any::<u8>(), 0..5)
            .prop_map(|bytes| LeaseVerdict::AckWith { result: bytes.into() }),
        ".{0,8}".prop_map(|reason| LeaseVerdict::NackDead { reason }),
        (any::<u64>(), ".{0,8}")
            .prop_map(|(ttl, progress)| LeaseVerdict::ExtendWith { ttl: DurationMs(ttl), progress }),
    ]
}

fn settings() -> impl Strategy<Value = QueueSettings> {
    let number = || proptest::option::of(any::<u32>());
    let rate = || {
        let rate =
            (0..1_u64 << 63, any::<u32>()).prop_map(|(billionths, burst)| RateLimit { billionths, burst });
        proptest::option::of(rate)
    };
    let retention = (any::<u64>(), proptest::option::of(0..u64::MAX))
        .prop_map(|(age, count)| Retention { age: DurationMs(age), count });
    let breaker =
        (any::<u32>(), any::<u8>(), any::<u64>()).prop_map(|(deliveries, failure_percent, span)| {
            BreakerSettings {
                deliveries,
                failure_percent,
                window: DurationMs(span),
                cool_down: DurationMs(span / 2),
            }
        });
    let reasons = proptest::collection::vec(".{0,4}", 0..3);
    let tasks = (
        span(),
        proptest::option::of(retry()),
        number(),
        proptest::option::of(reasons),
        proptest::option::of(retention),
        span(),
        proptest::option::of(any::<u8>().prop_map(Priority)),
        proptest::option::of(any::<u64>()),
    );
    let limits = (rate(), number(), number(), rate(), number(), proptest::option::of(any::<bool>()), span());
    let rest = (proptest::option::of(breaker), proptest::option::of(any::<u64>()), span(), span());
    (tasks, limits, rest).prop_map(|(tasks, limits, (breaker, events, time_limit, dead_retention))| {
        let (lease_duration, retry, max_attempts, non_retryable, retention, ttl, priority, max_backlog) =
            tasks;
        let (rate, concurrency, group_concurrency, group_rate, group_weight, group_serial, ageing) = limits;
        QueueSettings {
            lease_duration,
            retry,
            max_attempts,
            non_retryable,
            retention,
            ttl,
            priority,
            max_backlog,
            rate,
            concurrency,
            group_concurrency,
            group_rate,
            group_weight,
            group_serial,
            ageing,
            breaker,
            events,
            time_limit,
            takeover_delay: time_limit,
            latency_target: time_limit,
            tolerated_failure_percent: max_attempts,
            dead_retention,
            retroactive: dead_retention.map(|age| age.0 % 2 == 0),
            labels: dead_retention.map(|age| [(age.to_string(), String::new())].into()),
            webhook: dead_retention.map(|age| format!("http://{age}")),
            webhook_hosts: dead_retention.map(|age| format!("*.{age}")),
            webhook_timeout: dead_retention,
            webhook_secret: dead_retention.map(|age| format!("secret {age}")),
            webhook_headers: dead_retention.map(|age| format!("header {age}")),
            dead_letter_queue: dead_retention.and_then(|age| QueueName::new(&age.0.to_string()).ok()),
        }
    })
}

fn of_queues() -> impl Strategy<Value = Command> {
    let etag = || proptest::option::of(0..3u64);
    let mode = prop_oneof![Just(SetMode::Create), Just(SetMode::Update), Just(SetMode::Upsert)];
    let clear = any::<u8>()
        .prop_map(|bits| if bits % 2 == 0 { SettingFields::default() } else { SettingFields::TTL });
    let policy = (prop_oneof![Just("*"), Just("b/*"), Just("a")], settings());
    let cursor = (0..9u8, proptest::collection::vec(any::<u8>(), 0..30))
        .prop_map(|(place, key)| PurgeCursor { place, key });
    prop_oneof![
        (queue(), mode, etag(), settings(), clear).prop_map(|(queue, mode, etag, set, clear)| {
            Command::SetQueue(Box::new(SetQueue { queue, mode, etag, patch: SettingsPatch { set, clear } }))
        }),
        (queue(), etag()).prop_map(|(queue, etag)| Command::DeleteQueue { queue, etag }),
        (queue(), ".{1,3}", settings(), 0..16u8).prop_map(|(queue, group, settings, clear)| {
            let set = GroupSettings {
                weight: settings.group_weight,
                serial: settings.group_serial,
                concurrency: settings.group_concurrency,
                rate: settings.group_rate,
            };
            let patch = GroupPatch { set, clear: GroupFields(clear) };
            Command::SetGroup(SetGroup { queue, group, patch })
        }),
        (0..4u64, proptest::collection::vec(policy, 0..3)).prop_map(|(version, list)| {
            let list = list.into_iter().map(|(pattern, settings)| (pattern.to_owned(), settings));
            Command::SetPolicies(Policies { version, list: list.collect(), ..Policies::default() })
        }),
        (queue(), any::<bool>(), ".{0,4}", ".{0,4}").prop_map(
            |(queue, paused, note, author)| Command::Pause(PauseQueue { queue, paused, note, author })
        ),
        (queue(), any::<u8>(), any::<u128>(), any::<u32>(), proptest::option::of(cursor)).prop_map(
            |(queue, states, before, limit, after)| {
                let states = TaskStates::from_bits(states & TaskStates::ALL.bits()).expect("known states");
                let before = TaskId(before);
                Command::Purge(PurgeQueue { queue, states, before, limit, after })
            }
        ),
    ]
}

fn schedule() -> impl Strategy<Value = Schedule> {
    let overlap = prop_oneof![
        Just(OverlapPolicy::Allow),
        Just(OverlapPolicy::Skip),
        Just(OverlapPolicy::BufferOne),
        Just(OverlapPolicy::CancelPrevious)
    ];
    let times = (slot(), proptest::option::of(slot()), proptest::option::of(slot()));
    (".{0,6}", ".{0,6}", times, overlap, any::<u64>(), any::<u64>(), task()).prop_map(
        |(cron, zone, (anchor, start, end), overlap, catch_up, jitter, template)| Schedule {
            cron,
            zone,
            anchor,
            start,
            end,
            overlap,
            catch_up: DurationMs(catch_up),
            jitter: DurationMs(jitter),
            template,
        },
    )
}

/// Returns a random point in time. It is one of only a few, so different commands often have the same.
fn slot() -> impl Strategy<Value = Millis> {
    (0..4u64).prop_map(Millis)
}

fn of_schedules() -> impl Strategy<Value = Command> {
    let name = || prop_oneof![Just("n"), Just("nächtlich")].prop_map(str::to_owned);
    let etag = || proptest::option::of(0..3u64);
    let next = || proptest::option::of(slot());
    let mode = prop_oneof![Just(SetMode::Create), Just(SetMode::Update), Just(SetMode::Upsert)];
    let firing = prop_oneof![
        (slot(), next()).prop_map(|(due, next)| ScheduleFiring::Slot { due, next }),
        (any::<u64>(), slot(), next()).prop_map(|(slots, last, next)| ScheduleFiring::Late {
            slots,
            last,
            next
        }),
        slot().prop_map(|due| ScheduleFiring::Buffered { due }),
    ];
    prop_oneof![
        (queue(), name(), mode, etag(), next(), next(), schedule()).prop_map(
            |(queue, name, mode, etag, seen, next, schedule)| {
                Command::SetSchedule(Box::new(SetSchedule { queue, name, mode, etag, seen, schedule, next }))
            }
        ),
        (queue(), name(), etag()).prop_map(|(queue, name, etag)| Command::DeleteSchedule {
            queue,
            name,
            etag
        }),
        (queue(), name(), etag(), any::<bool>(), ".{0,4}", next()).prop_map(
            |(queue, name, etag, paused, note, next)| {
                let author = note.clone();
                Command::PauseSchedule(PauseSchedule { queue, name, etag, paused, note, author, next })
            }
        ),
        (queue(), name(), proptest::option::of((0..4u128).prop_map(RequestId)))
            .prop_map(|(queue, name, request)| Command::RunSchedule(RunSchedule { queue, name, request })),
        (queue(), name(), 1..4u64, slot(), firing).prop_map(|(queue, name, etag, slot, firing)| {
            Command::Fire(FireSchedule { queue, name, etag, slot, firing })
        }),
    ]
}

fn of_tasks() -> impl Strategy<Value = Command> {
    let which = || {
        let by_key = (queue(), "[a-c]{1,2}").prop_map(|(queue, key)| TaskRef::Key { queue, key });
        prop_oneof![2 => id().prop_map(TaskRef::Id), 1 => by_key]
    };
    let target =
        || (which(), proptest::option::of(0..3u64)).prop_map(|(which, etag)| TargetTask { which, etag });
    let redrive = (target(), any::<u64>()).prop_map(|(target, delay)| (target, DurationMs(delay)));
    let metadata = proptest::collection::vec((".{0,4}", ".{0,4}"), 0..3);
    let parts = (
        proptest::option::of(due()),
        proptest::option::of(any::<u8>().prop_map(Priority)),
        proptest::option::of(proptest::collection::vec(any::<u8>(), 0..9).prop_map(Bytes::from)),
        proptest::option::of(metadata),
    );
    prop_oneof![
        proptest::collection::vec(target(), 0..3).prop_map(Command::CancelIf),
        proptest::collection::vec(target(), 0..3).prop_map(Command::PurgeIf),
        proptest::collection::vec(redrive, 0..3).prop_map(Command::Redrive),
        proptest::collection::vec(target(), 0..3).prop_map(Command::RunNow),
        (queue(), "[a-c]{1,2}").prop_map(|(queue, key)| Command::FreeKey { queue, key }),
        (target(), parts).prop_map(|(target, (due, priority, payload, metadata))| {
            Command::UpdateTask(Box::new(UpdateTask { target, due, priority, payload, metadata }))
        }),
    ]
}

fn of_links() -> impl Strategy<Value = Command> {
    use proptest::collection::{btree_map, vec};
    let bucket = || any::<u32>().prop_map(z4_types::BucketId::of_queue);
    let notice = || {
        (id(), bucket(), any::<(u64, u64, bool)>()).prop_map(|(task, to, (link, bound, is_done))| {
            DependencyNotice { task, to, link, bound, is_done }
        })
    };
    let ended = proptest::sample::select(vec![
        DependencyStatus::Done,
        DependencyStatus::Failed,
        DependencyStatus::Unknown,
    ]);
    let standings = btree_map(id(), prop_oneof![any::<u64>().prop_map(DependencyStatus::Open), ended], 0..4);
    prop_oneof![
        (bucket(), vec(id(), 0..4))
            .prop_map(|(to, tasks)| Command::Link(DependencyLinkCommand::Link(to, tasks))),
        vec(notice(), 0..4).prop_map(|notices| Command::Link(DependencyLinkCommand::Notify(notices))),
        vec(notice(), 0..4).prop_map(|notices| Command::Link(DependencyLinkCommand::Forget(notices))),
        (standings, queue(), vec(task(), 0..4)).prop_map(|(standings, queue, tasks)| Command::CreateLinked {
            standings,
            queue,
            request: None,
            tasks
        }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let settlement = (id(), 0..6u64, verdict())
        .prop_map(|(id, token, verdict)| Settlement::new(id, LeaseToken(token), verdict));
    prop_oneof![
        (
            queue(),
            proptest::option::of((0..4u128).prop_map(RequestId)),
            proptest::collection::vec(task(), 0..4)
        )
            .prop_map(|(queue, request, tasks)| Command::Create { queue, request, tasks }),
        (queue(), ".{0,6}", any::<(u64, bool)>(), any::<u32>(), any::<u64>(), any::<u64>()).prop_map(
            |(queue, consumer, (owner, is_managed), max, max_bytes, ttl)| Command::Lease {
                queue,
                consumer,
                owner: LeaseOwner(owner),
                is_managed,
                in_runs: false,
                filter: crate::LeaseFilter {
                    types: crate::TaskTypes::named((0..max % 3).map(|number| number.to_string())),
                    leaves: [crate::LeftRetries::None, crate::LeftRetries::Own, crate::LeftRetries::All]
                        [max as usize / 3 % 3],
                },
                max,
                max_bytes,
                ttl: DurationMs(ttl)
            }
        ),
        proptest::collection::vec(settlement, 0..4).prop_map(Command::Settle),
        proptest::collection::vec(id(), 0..4).prop_map(Command::Cancel),
        any::<u32>().prop_map(|limit| Command::Advance { limit }),
        of_queues(),
        of_tasks(),
        of_schedules(),
        of_links(),
    ]
}

fn entry() -> impl Strategy<Value = (u64, Vec<Command>)> {
    (0..3u64, proptest::collection::vec(command(), 0..6))
}

fn build(now: u64, commands: &[Command]) -> Bytes {
    let mut builder = EntryBuilder::new(Millis(now));
    commands.iter().for_each(|command| builder.push(command));
    builder.finish()
}

proptest! {
    #![proptest_config(super::fixed(512))]

    #[test]
    fn an_entry_gives_back_what_it_was_built_from((now, commands) in entry()) {
        let bytes = build(now, &commands);
        prop_assert_eq!(decode_entry(&bytes).expect("just built"), (Millis(now).into(), commands.clone()));

        let mut builder = EntryBuilder::new(Millis(now));
        for command in &commands {
            builder.push_encoded(&match command {
                Command::Create { queue, request, tasks } => encode_create(queue, *request, tasks),
                Command::CreateLinked { standings, queue, request, tasks } => {
                    with_standings(&encode_create(queue, *request, tasks), standings)
                }
                other => encode(other),
            });
        }
        prop_assert_eq!(builder.commands(), commands.len());
        prop_assert_eq!(builder.bytes(), bytes.len());
        prop_assert_eq!(builder.finish(), bytes, "encoded early or late, the bytes are the same");
    }

    #[test]
    fn unchecked_values_are_clamped_and_never_break_an_invariant(entries in proptest::collection::vec(entry(), 1..6)) {
        let mut store = MemoryStore::new();
        let mut machine = TaskMachine::open(&store).expect("empty");
        for (now, commands) in &entries {
            machine.apply(&mut store, &build(*now, commands)).expect("a built entry applies");
            machine.check(&store).map_err(TestCaseError::fail)?;
        }
    }

    #[test]
    fn damaged_entries_are_faults_or_entries_but_never_panics(
        (now, commands) in entry(),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let whole = build(now, &commands);
        let mut changed = whole.to_vec();
        for (at, byte) in damage {
            let at = at.index(changed.len());
            changed[at] = byte;
        }
        for bytes in [&changed[..], &whole[..cut.index(whole.len())]] {
            let mut store = MemoryStore::new();
            let mut machine = TaskMachine::open(&store).expect("empty");
            if machine.apply(&mut store, bytes).is_ok() {
                machine.check(&store).map_err(TestCaseError::fail)?;
            }
            let _ = decode_entry(bytes);
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut store = MemoryStore::new();
        let mut machine = TaskMachine::open(&store).expect("empty");
        let _ = machine.apply(&mut store, &bytes);
        // The same bytes after a valid header, so that more of them are read.
        let mut framed = build(1, &[]).to_vec();
        framed[9] = 1;
        framed.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        framed.extend_from_slice(&bytes);
        let mut store = MemoryStore::new();
        let mut machine = TaskMachine::open(&store).expect("empty");
        let _ = machine.apply(&mut store, &framed);
    }
}
