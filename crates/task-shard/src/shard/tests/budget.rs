//! What the leader does with commands that were over the work budget of their entry.

use std::assert_matches;

use z4_types::{ClusterVersion, LeaseToken};

use super::*;

#[test]
fn callers_are_told_to_retry_and_the_leader_repeats_its_own_settlements() {
    let mut rig = Rig::new(16 << 20);
    rig.shard.gate = Arc::new(|| (ClusterVersion::THIRD, Default::default()));
    let mail = QueueName::new("mail").expect("valid");
    rig.create("mail", 2, &task(1 << 20));
    let (consumer, reader) = rig.consume("mail", 1, 16 << 20);
    rig.rest();
    let leased = reader.try_recv().expect("a delivery")[0].pick;
    rig.write(WriteRequest::Close { consumer });

    // Each of these acks reads the body of the task that is still waiting.
    let stale = Settlement::new(z4_types::TaskId(leased.id.0 + 1), LeaseToken(0), LeaseVerdict::Ack);
    let push = Command::Create { queue: mail.clone(), request: None, tasks: vec![task(0)] };
    let (sender, answers) = channel();
    for command in [Command::Settle(vec![stale; 200]), push] {
        let sender = sender.clone();
        let reply = Box::new(move |answer| sender.send(answer).expect("the test waits"));
        rig.write(WriteRequest::Propose(TaskProposal::new(&command, reply, None)));
    }
    rig.shard.settle(vec![Settlement::new(leased.id, leased.token, LeaseVerdict::Unsent)]);
    rig.rest();

    assert_matches!(answers.try_iter().last(), Some(Err(Error::Overloaded(_))));
    let stats = rig.shard.machine().stats(&mail).expect("exists");
    assert_eq!((stats.waiting, stats.leased), (2, 0));
}
