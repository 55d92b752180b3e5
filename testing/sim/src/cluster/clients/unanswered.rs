//! Requests that get no answer: the client gave up, a message was lost, or the host died.

use super::*;

impl Clients {
    /// Gives up requests that have waited for more than `timeout` nanoseconds. The next request goes to another host.
    pub fn give_up(
        &mut self,
        history: &mut ClientHistory,
        now: u64,
        timeout: u64,
        reached: &mut CoverageCounts,
    ) {
        self.hang_up(history, |waiting| now >= waiting.since + timeout);
        let mut lost = Vec::new();
        for waiting in self.waiting.values_mut().filter(|waiting| !waiting.given_up) {
            if now >= waiting.since + timeout {
                waiting.given_up = true;
                lost.push(waiting.clone());
            }
        }
        for waiting in lost {
            reached.reach("a call was given up");
            self.not_leader(waiting.shard, waiting.node);
            self.unsure(waiting.asked);
        }
    }

    /// Gives up those requests that were lost on the way, or whose answers were lost, and for which `over` returns
    /// true.
    pub fn hang_up(&mut self, history: &mut ClientHistory, over: impl Fn(&PendingRequest) -> bool) {
        self.lose(history, |waiting| waiting.unheard && over(waiting));
    }

    /// Notes that the answer to a request was lost on its way to the client.
    pub fn answer_lost(&mut self, call: CallId) {
        if let Some(waiting) = self.waiting.get_mut(&call) {
            waiting.unheard = true;
        }
    }

    /// Notes that clients cannot reach a host any more. The consumers that were connected to it are gone.
    pub fn cut_off(&mut self, node: usize) {
        for consumer in self.consumers.values().filter(|consumer| consumer.node == node) {
            consumer.alive.store(false, Ordering::Relaxed);
        }
        self.consumers.retain(|_, consumer| consumer.node != node);
    }

    /// Handles a request that may or may not have taken effect. The client may repeat it.
    fn unsure(&mut self, asked: RequestKind) {
        match asked {
            RequestKind::Create(create) => self.again(create),
            // Repeating it is harmless, because a lease can be settled only once.
            RequestKind::Settle(settlements) if self.rng.chance(1, 2) => self.hold(&settlements),
            _ => {}
        }
    }

    /// Notes that nobody will answer a request, because its host has died or has stopped leading.
    pub fn lost(&mut self, history: &mut ClientHistory, waiting: PendingRequest) {
        let PendingRequest { asked, shard, floor, given_up, .. } = waiting;
        match &asked {
            RequestKind::Create(create) => {
                history.unanswered(shard, floor, UnansweredRequest::Create(Arc::clone(&create.tasks)));
            }
            RequestKind::Settle(all) => {
                history.unanswered(shard, floor, UnansweredRequest::Settle(all.clone()))
            }
            RequestKind::Cancel(all) => {
                history.unanswered(shard, floor, UnansweredRequest::Cancel(all.clone()))
            }
            RequestKind::Get(_) | RequestKind::List(_) | RequestKind::Count => {}
        }
        if !given_up {
            self.unsure(asked);
        }
    }

    /// Notes that a host has died, so it will answer nothing any more.
    pub fn host_died(&mut self, history: &mut ClientHistory, node: usize) {
        self.lose(history, |waiting| waiting.node == node);
        self.consumers.retain(|_, consumer| consumer.node != node);
        self.leaders.retain(|_, at| *at != node);
    }

    /// Notes that some requests will not be answered.
    fn lose(&mut self, history: &mut ClientHistory, which: impl Fn(&PendingRequest) -> bool) {
        let gone: Vec<CallId> =
            self.waiting.iter().filter(|(_, waiting)| which(waiting)).map(|(call, _)| *call).collect();
        for call in gone {
            let waiting = self.waiting.remove(&call).expect("listed above");
            self.not_leader(waiting.shard, waiting.node);
            self.lost(history, waiting);
        }
    }

    /// Notes that all open requests stay unanswered, because the simulation is over.
    pub fn end(&mut self, history: &mut ClientHistory) {
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            self.lost(history, waiting);
        }
    }
}
