//! The commands of scripts for hand-overs and batches. A batch has a number, like a task.
//!
//! ```text
//! ack ID then=QUEUE,… [options of push]     set QUEUE dlq=QUEUE     sendback ID to=QUEUE
//! send QUEUE [rounds=N]                     a new sender hands over its outgoing rows, and dies after N rounds
//! open QUEUE [tasks=QUEUE,… success=QUEUE end=QUEUE batch=REQUEST]     join BATCH QUEUE     push QUEUE in=BATCH
//! close|retryall|cancelall BATCH           export QUEUE     import QUEUE [awaits=ID only=ID req=N]
//! pushif QUEUE etag=N within=MS             requeue QUEUE [ID… id=N to=QUEUE]     starts, sends or cancels
//! dependencies ID                           prints the `after` of a task, and its policy
//! quarantine ID                             suspends the work of a task for 30 seconds
//! linked QUEUE [options of push]    notify  pushes after tasks of other buckets; delivers their notices
//! look BATCH [rounds=N]                     takes the leader's steps, and prints the counts
//! withdraw QUEUE [req=N]                    withdraws its first outgoing row, knowing no receipt
//! erase QUEUE [ID… pending=QUEUE]           also erases the follow-ups and callbacks for that queue
//! ```

use std::collections::BTreeSet;

use z4_machine::bug_log::WorkScope;
use z4_types::{BucketId, BucketSet, Millis, QueueName, RequestId, TaskId};

use super::Runner;
use super::line::Line;
use crate::command::{
    Command, CreatePrecondition, EraseTasks, ErasureTarget, FollowUp, ImportTasks, NewTask, TargetTask,
};
use crate::outcome::CommandOutcome;
use crate::{
    BatchCommand, BatchCounts, DependencyLinkCommand, DependencyLinkResult, EntryBuilder, HandOverSender,
    HandOverSource, OpenBatch, RequeueCommand, RequeueRequest, RequeueState, batch, batch_part, decode_entry,
    outgoing,
};

fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("a valid queue name")
}

impl Runner {
    pub(super) fn of_steps(&mut self, line: &Line<'_>) -> Command {
        match line.verb {
            "close" => Command::Batch(self.id(line.about[0]), BatchCommand::Close),
            "retryall" => Command::Batch(self.id(line.about[0]), BatchCommand::Retry),
            "cancelall" => Command::Batch(self.id(line.about[0]), BatchCommand::Cancel),
            "sendback" => Command::SendBack(vec![(
                TargetTask::id(self.id(line.about[0]), None),
                queue(line.values["to"]),
            )]),
            "erase" => {
                let page = crate::pending_tasks(&self.store, BucketId::of(&line.queue()), &[], usize::MAX);
                let mut pending = page.expect("reads").tasks;
                pending.retain(|task| line.values.get("pending") == Some(&task.follow_up.queue.as_str()));

                let tasks = line.about[1..].iter().map(|word| ErasureTarget::Task(self.id(word)));
                let targets = tasks.chain(pending.iter().map(|task| task.target)).collect();
                Command::Erase(EraseTasks { queue: line.queue(), targets, next_event: 0 })
            }
            "withdraw" => {
                let source = BucketId::of(&line.queue());
                let rows = outgoing(&self.store, source, &BTreeSet::new(), None, Millis(self.clock));
                let first = rows.expect("reads").remove(0);
                let (queue, rows) = (first.queue, vec![first.id]);
                let request = RequestId(line.number("req").unwrap_or(0).into());
                Command::Withdraw(crate::HandOverWithdrawal { source, version: 0, queue, rows, request })
            }
            "pushif" => {
                let Some(Command::Create { queue, tasks, .. }) = self.push(line) else {
                    panic!("the task is not valid")
                };
                let request_window = z4_types::DurationMs(line.number("within").unwrap_or(0));
                Command::CreateIf(
                    queue,
                    CreatePrecondition { etag: line.number("etag").unwrap_or(0), request_window },
                    tasks,
                )
            }
            "requeue" => {
                let tasks = Vec::from_iter(
                    line.about[1..].iter().map(|word| (self.id(word), queue(line.values["to"]))),
                );
                let step = match line.number("id") {
                    None => RequeueCommand::Start(RequeueRequest { to: None, per_second: None, user: None }),
                    Some(id) if tasks.is_empty() => {
                        RequeueCommand::End { id, state: RequeueState::Cancelled }
                    }
                    Some(id) => RequeueCommand::Send { id, tasks },
                };
                Command::Requeue(line.queue(), step)
            }
            _ => Command::OpenBatch(Box::new(OpenBatch {
                queue: line.queue(),
                request: line.number("batch").map(|request| RequestId(request.into())),
                description: String::new(),
                on_success: self.follow_ups(line, "success").pop(),
                on_end: self.follow_ups(line, "end").pop(),
                tasks: self.follow_ups(line, "tasks"),
                is_closed: false,
            })),
        }
    }

    /// Returns a task with the options of the line for each queue in `option`.
    pub(super) fn follow_ups(&mut self, line: &Line<'_>, option: &str) -> Vec<FollowUp> {
        let Some(Command::Create { tasks, .. }) = self.push(line) else { panic!("the task is not valid") };
        let names = line.values.get(option).into_iter().flat_map(|names| names.split(','));
        names.map(|name| FollowUp { queue: queue(name), task: tasks[0].clone() }).collect()
    }

    /// Does what hosts do in several entries. Returns false if the line is about something else.
    pub(super) fn lead(&mut self, line: &Line<'_>) -> bool {
        match line.verb {
            "send" => self.send(BucketId::of(&line.queue()), line.number("rounds").unwrap_or(9)),
            "join" => self.join(self.id(line.about[0]), &queue(line.about[1])),
            "look" => self.look(self.id(line.about[0]), line.number("rounds")),
            "linked" => self.push_linked(line),
            "notify" => self.notify(),
            "export" => self.exported = crate::export(&self.store, &line.queue(), None).expect("reads"),
            "quarantine" => {
                let scope = WorkScope::Task(self.id(line.about[0]));
                let now = self.machine.time();
                crate::tests::quarantine(&mut self.machine, &mut self.store, scope, now);
            }
            "import" => self.import(line),
            "dependencies" => {
                let task = crate::get(&self.store, self.id(line.about[0])).expect("reads").expect("exists");
                let after = Vec::from_iter(task.after.iter().map(super::numbers::number));
                self.say(format_args!("after {after:?}, {:?}", task.on_failure));
            }
            _ => return false,
        }
        true
    }

    fn import(&mut self, line: &Line<'_>) {
        self.store.has_imports = true;
        let mut lines = self.exported.clone();
        if let Some(only) = line.values.get("only") {
            lines.retain(|exported| exported.id == self.id(only).to_string());
        }
        if let Some(awaited) = line.values.get("awaits") {
            for exported in &mut lines {
                exported.after = vec![self.id(awaited).to_string()];
                exported.waits_for_retry = true;
            }
        }

        let first_request = line.number("req");
        let tasks = lines.into_iter().zip(0..).map(|(exported, number)| {
            let (task, past) = exported.into_task(Millis(self.clock)).expect("is valid");
            let request = first_request.map(|first| RequestId((first + number).into()));
            (NewTask { request, ..task }, past)
        });
        let import = ImportTasks {
            queue: line.queue(),
            tasks: tasks.collect(),
            standings: crate::DependencyStatuses::new(),
        };
        let CommandOutcome::Created(made) = self.propose(Command::Import(Box::new(import))) else {
            panic!("an import")
        };
        for refusal in made.into_iter().filter_map(Result::err) {
            self.say(format_args!("{}", super::print::refused(&refusal)));
        }
    }

    fn send(&mut self, bucket: BucketId, rounds: u64) {
        let mut sender = HandOverSender::new(HandOverSource::Bucket(bucket));
        let now = Millis(self.clock);
        for _ in 0..rounds {
            let taken = sender.cleanup().taken;
            if !taken.is_empty() {
                self.propose(Command::ForgetOutgoing(bucket, taken));
            }
            sender.cleaned();

            let rows = outgoing(&self.store, bucket, &sender.skipped(now), None, now).expect("reads");
            for offer in sender.selected(rows) {
                let to = offer.queue.clone();
                for batch in BTreeSet::from_iter(offer.rows.iter().filter_map(|(_, task)| task.batch())) {
                    self.join(batch, &to);
                }

                let pushed = |this: &Self| this.machine.stats(&to).map_or(0, |stats| stats.pushed);
                let before = pushed(self);
                let CommandOutcome::Taken(taken) = self.propose(Command::Offer(Box::new(offer))) else {
                    panic!("an answer")
                };
                if pushed(self) > before {
                    self.say(format_args!("{to} gets {}", pushed(self) - before));
                }
                if taken.obstacle.is_some() {
                    self.say(format_args!("{to} is full"));
                }
                sender.answered(&to, Some(*taken), now);
            }
        }
        let left = outgoing(&self.store, bucket, &BTreeSet::new(), None, now).expect("reads").len();
        self.say(format_args!("{left} outgoing"));
    }

    fn join(&mut self, batch: TaskId, queue: &QueueName) {
        self.propose(Command::Batch(batch, BatchCommand::OpenPart(BucketId::of(queue))));
        self.propose(Command::Batch(batch, BatchCommand::Join(queue.clone())));
    }

    fn push_linked(&mut self, line: &Line<'_>) {
        let Some(Command::Create { queue, request, tasks }) = self.push(line) else {
            panic!("the task is not valid")
        };
        let link = DependencyLinkCommand::Link(BucketId::of(&queue), tasks[0].awaited().collect());
        let CommandOutcome::Linked(DependencyLinkResult::Standings(standings)) =
            self.propose(Command::Link(link))
        else {
            panic!("an answer")
        };
        let outcome = self.propose(Command::CreateLinked {
            standings,
            queue: queue.clone(),
            request,
            tasks: tasks.clone(),
        });
        self.print(&Command::Create { queue, request, tasks }, &outcome);
    }

    fn notify(&mut self) {
        let notices = self.machine.notices(&self.store, &BucketSet::NONE, 100).expect("reads");
        let CommandOutcome::Linked(DependencyLinkResult::Handled(handled)) =
            self.propose(Command::Link(DependencyLinkCommand::Notify(notices)))
        else {
            panic!("an answer")
        };
        self.propose(Command::Link(DependencyLinkCommand::Forget(handled)));
    }

    fn look(&mut self, id: TaskId, rounds: Option<u64>) {
        for _ in 0..rounds.unwrap_or(100) {
            let batch = batch(&self.store, id).expect("reads").expect("exists");
            for are_finished in [false, true] {
                let listed =
                    crate::batches(&self.store, &batch.queues[0], are_finished, None, 100).expect("reads");
                assert_eq!(
                    listed.contains(&batch),
                    are_finished == batch.finished.is_some(),
                    "it is in the wrong list"
                );
            }

            let part = |bucket| (bucket, batch_part(&self.store, bucket, id).expect("reads"));
            let parts = batch.buckets().into_iter().map(part).collect();
            let steps = batch.next_steps(&parts, self.version);
            for step in &steps {
                self.propose(Command::Batch(id, step.clone()));
            }

            if matches!(steps[..], [] | [BatchCommand::Archive]) {
                let BatchCounts { open, succeeded, dead, cancelled } =
                    batch.finished.map_or(BatchCounts::of(&parts), |(_, counts)| counts);
                let finished = if batch.finished.is_some() { " finished" } else { "" };
                return self.say(format_args!(
                    "open={open} succeeded={succeeded} dead={dead} cancelled={cancelled}{finished}"
                ));
            }
        }
        assert!(rounds.is_some(), "the steps of a batch do not end");
    }

    fn propose(&mut self, command: Command) -> CommandOutcome {
        let mut entry = EntryBuilder::new(self.time()).with_version(self.version);
        entry.push(&command);
        let outcome = self.apply(entry).remove(0);
        assert_eq!(decode_entry(self.entries.last().expect("was applied")).expect("decodes").1, [command]);
        outcome
    }
}
