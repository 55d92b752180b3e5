//! Takes the steps of backups, slowly, while buckets move. Each bucket must be complete in one of the views.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use z4_env::Rng as _;
use z4_task_shard::{ShardReadContext, TaskProposal, WriteRequest, read_tasks};
use z4_tasks::command::Command;
use z4_types::{BucketSet, ShardId};

use crate::checks::{CheckResult, ensure};
use crate::cluster::ClusterSimulation;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Hold,
    Barrier,
    View,
    EndHold,
}

/// The buckets that are complete in a view, and those of them that certainly have rows.
type Seen = [BucketSet; 2];
const NOTHING: Seen = [BucketSet::NONE; 2];

/// One backup after the other.
#[derive(Default)]
pub(super) struct Backups {
    number: u64,
    /// The task shards when the current one began. Empty if there is none.
    shards: Vec<ShardId>,
    steps: VecDeque<(Step, ShardId)>,
    /// The answer to the last step. If that fails, the sender is dropped.
    answer: Option<Receiver<Seen>>,
    found: Seen,
    /// What the backup before has found.
    expected: BucketSet,
    /// How many steps of hand-overs had been applied at each view.
    hand_overs: Vec<u64>,
    is_viewing: bool,
}

impl Backups {
    pub(super) fn run(&mut self, world: &mut ClusterSimulation, hand_overs: u64) -> CheckResult {
        match self.answer.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return Ok(()),
            Some(Err(TryRecvError::Disconnected)) => (self.shards, self.steps) = Default::default(),
            Some(Ok(buckets)) => self.found = [0, 1].map(|at| self.found[at].union(&buckets[at])),
            None => {}
        }
        self.answer = None;
        if std::mem::take(&mut self.is_viewing) {
            self.hand_overs.push(hand_overs);
        }
        match self.steps.front().copied() {
            Some((Step::View, _)) if !world.rng.chance(1, 8) => {}
            Some((step, shard)) => {
                self.steps.pop_front();
                self.is_viewing = step == Step::View;
                self.take(world, step, shard);
            }
            None if self.shards.is_empty() && !world.rng.chance(1, 150) => {}
            None => {
                let shards: Vec<_> = world.registry.task_shards().map(|shard| shard.id).collect();
                if self.shards.is_empty() {
                    self.hand_overs.clear();
                    self.steps = [Step::Hold, Step::Barrier, Step::View, Step::EndHold]
                        .into_iter()
                        .flat_map(|step| shards.iter().map(move |shard| (step, *shard)))
                        .collect();
                    (self.number, self.shards, self.found) = (self.number + 1, shards, NOTHING);
                } else if std::mem::take(&mut self.shards) == shards {
                    let missing =
                        std::mem::replace(&mut self.expected, self.found[1]).without(&self.found[0]);
                    ensure!(
                        missing == BucketSet::NONE,
                        "P14",
                        "backup {} lacks the buckets {missing}",
                        self.number
                    );
                    let stood_still = self.hand_overs.first() == self.hand_overs.last();
                    ensure!(
                        stood_still,
                        "P20",
                        "tasks were handed over between the views of backup {}",
                        self.number
                    );
                    if world.registry.buckets.current_move().is_some() {
                        world.reached.reach("backup during a move");
                    }
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, world: &mut ClusterSimulation, step: Step, shard: ShardId) {
        let (id, (sender, answer)) = (self.number, channel());
        self.answer = Some(answer);
        let Some(shell) =
            world.nodes.iter_mut().find(|node| node.leads(shard)).and_then(|node| node.shell.as_mut())
        else {
            return;
        };
        let answer =
            move |buckets: Option<Seen>| buckets.into_iter().for_each(|buckets| _ = sender.send(buckets));
        if step == Step::Barrier {
            return shell.write(
                shard,
                WriteRequest::Propose(TaskProposal::new(
                    &Command::Advance { limit: 1 },
                    Box::new(move |done| answer(done.ok().map(|_| NOTHING))),
                    None,
                )),
            );
        }
        let look = move |tasks: ShardReadContext<'_>| {
            Ok(match step {
                Step::Hold => {
                    tasks.shard.begin_hold(id, tasks.now.elapsed);
                    Some(NOTHING)
                }
                Step::View => {
                    let used = tasks.shard.machine().used_buckets();
                    Some([tasks.shard.machine().move_state().claim(&used).1, used])
                }
                _ => tasks.shard.end_hold(id).then_some(NOTHING),
            })
        };
        shell.read(
            shard,
            read_tasks(shard, Box::new(move |seen: Result<_, _>| answer(seen.ok().flatten())), look),
        );
    }
}
