//! The settlements of a consumer that wait to be sent, and those that were sent but not answered yet.
//!
//! If a stream breaks, nobody knows whether the server has seen the last settlements. They are then *in doubt* and are
//! sent again, before all others.
//!
//! # Invariants
//! - Each settlement is in `waiting` or in exactly one frame of `in_flight`, until the server answers it.
//! - Settlements in doubt go first and keep their order: an extension must not come after the acknowledgement of the
//!   same lease.
//! - A frame has at most 1,000 settlements and about 1 MiB of results, follow-ups, stack traces and logs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use z4_proto::v1;
use z4_types::limits::SETTLE_BATCH_MAX;
use z4_types::{ErrorKind, LeaseToken, reason};

use crate::consumer::ConsumerCounts;
use crate::consumer::outcome::follow_ups_refused;
use crate::task::fitting;
use crate::{Error, Settlement, StopReason, Verdict};

/// How many settlements are sent in one frame at most. This is a tenth of what the server accepts, so that it
/// answers soon.
const FRAME_WORDS_MAX: usize = SETTLE_BATCH_MAX / 10;

/// A settlement that was not answered yet.
#[derive(Debug)]
struct Word {
    settlement: Settlement,
    /// Whether the settlement was sent before without getting an answer. Then the server may have handled it already.
    in_doubt: bool,
}

impl Word {
    /// Returns 1 if the settlement ends the lease of the task, and 0 if it extends the lease.
    fn ends(&self) -> u32 {
        u32::from(!self.settlement.verdict.extends())
    }

    /// Returns whether the server had handled the settlement when it was sent first. `error` is the answer to the
    /// second time.
    fn was_done(&self, error: &Error) -> bool {
        self.in_doubt
            && match self.settlement.verdict {
                // After an ack, the task is gone. If it still exists, the ack was not done, because the lease had
                // ended before.
                Verdict::Ack | Verdict::AckWith { .. } | Verdict::AckThen { .. } => {
                    error.kind() == ErrorKind::NotFound
                }
                // These settlements end the lease and keep the task. Another consumer may have finished it since.
                Verdict::Nack { .. }
                | Verdict::NackDead { .. }
                | Verdict::Release { .. }
                | Verdict::Unstarted => is_over(error),
                Verdict::Extend { .. } | Verdict::ExtendWith { .. } | Verdict::Alone { .. } => false,
            }
    }
}

/// Returns whether the error means that the lease has ended, or even that the task is gone.
fn is_over(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Conflict | ErrorKind::NotFound)
}

/// The server's final answer to a settlement.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SettleResult {
    pub(super) settlement: Settlement,
    /// Why the lease was over already, if it was.
    pub(super) over: Option<StopReason>,
}

/// Returns a simpler verdict for one that the server has refused although the lease is valid. Without it, the task
/// would stay leased for as long as we are connected.
fn fallback(refused: &Verdict, error: &Error) -> Option<Verdict> {
    match refused {
        Verdict::AckThen { .. } => Some(follow_ups_refused(error)),
        Verdict::AckWith { .. } => Some(Verdict::NackDead {
            reason: format!("the handler succeeded, but its result cannot be stored: {error}"),
        }),
        Verdict::Nack { delay, slow_group, reason } if delay.or(*slow_group).is_some() => {
            Some(Verdict::Nack { delay: None, slow_group: None, reason: reason.clone() })
        }
        Verdict::Release { delay } if !delay.is_zero() => Some(Verdict::Release { delay: Duration::ZERO }),
        _ => None,
    }
}

/// Settlements that were sent together.
#[derive(Debug)]
struct Frame {
    words: Vec<Word>,
    sent_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Why follow-ups were last refused, until the subscription has warned of it.
    pub(super) follow_up_refusal: Option<String>,
    waiting: VecDeque<Word>,
    /// How many settlements in `waiting` end a lease. They were not sent yet, so the server still counts these
    /// tasks as held by us.
    ending: u32,
    in_flight: BTreeMap<u64, Frame>,
    next_seq: u64,
}

impl Outbox {
    pub(super) fn push(&mut self, settlement: Settlement) {
        let word = Word { settlement, in_doubt: false };
        self.ending += word.ends();
        self.waiting.push_back(word);
    }

    /// Returns how many leases end with settlements that were not sent yet.
    pub(super) fn ending(&self) -> u32 {
        self.ending
    }

    /// Returns the leases that end with settlements which were not answered. They may still be valid.
    pub(super) fn ending_tokens(&self) -> impl Iterator<Item = LeaseToken> {
        let in_flight = self.in_flight.values().flat_map(|frame| &frame.words);
        let ending = self.waiting.iter().chain(in_flight).filter(|word| word.ends() > 0);
        ending.map(|word| word.settlement.token)
    }

    /// Returns how many settlements that end a lease were not answered.
    pub(super) fn unsettled(&self) -> u64 {
        let in_flight = self.in_flight.values().flat_map(|frame| &frame.words);
        self.waiting.iter().chain(in_flight).map(|word| u64::from(word.ends())).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the next frame to send, if there is one. If `partial_max` frames are on their way already, returns
    /// only a full frame. If `window` frames are on their way, returns none.
    pub(super) fn next(
        &mut self,
        partial_max: usize,
        window: usize,
        now: Instant,
    ) -> Option<(u64, Vec<v1::Settlement>)> {
        let in_flight = self.in_flight.len();
        let full = self.waiting.len() >= FRAME_WORDS_MAX;
        if self.waiting.is_empty() || in_flight >= window || (in_flight >= partial_max && !full) {
            return None;
        }
        self.next_seq += 1;
        let count = fitting(self.waiting.iter().take(FRAME_WORDS_MAX).map(|word| &word.settlement));
        let words: Vec<Word> = self.waiting.drain(..count).collect();
        self.ending -= words.iter().map(Word::ends).sum::<u32>();
        let settlements = words.iter().map(|word| word.settlement.to_pb()).collect();
        self.in_flight.insert(self.next_seq, Frame { words, sent_at: now });
        Some((self.next_seq, settlements))
    }

    /// Puts the settlements of a frame that could not be sent back into the queue.
    pub(super) fn unsent(&mut self, seq: u64) {
        self.back(seq, false);
    }

    /// Puts the settlements of a frame back into the queue, because the answer to the frame was lost.
    pub(super) fn lost(&mut self, seq: u64) {
        self.back(seq, true);
    }

    /// Puts the settlements of all frames back into the queue, because the stream has ended. `in_doubt` says whether
    /// the server may have handled them. If the stream was never opened, it has not.
    pub(super) fn all_back(&mut self, in_doubt: bool) {
        let seqs: Vec<u64> = self.in_flight.keys().rev().copied().collect();
        for seq in seqs {
            self.back(seq, in_doubt);
        }
    }

    fn back(&mut self, seq: u64, in_doubt: bool) {
        let Some(frame) = self.in_flight.remove(&seq) else { return };
        self.requeue(frame.words, in_doubt);
    }

    fn requeue(&mut self, words: Vec<Word>, in_doubt: bool) {
        for mut word in words.into_iter().rev() {
            word.in_doubt |= in_doubt;
            self.ending += word.ends();
            self.waiting.push_front(word);
        }
    }

    /// Returns when a frame without an answer was sent.
    pub(super) fn sent_at(&self, seq: u64) -> Option<Instant> {
        self.in_flight.get(&seq).map(|frame| frame.sent_at)
    }

    /// Returns when the oldest frame without an answer was sent.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.in_flight.values().map(|frame| frame.sent_at).min()
    }

    /// Handles the answer to a frame and updates the counts. `failure` returns the error of the settlement at a
    /// position in the frame. Returns the final answers. The other settlements wait to be sent again.
    pub(super) fn answered(
        &mut self,
        seq: u64,
        mut failure: impl FnMut(usize) -> Option<Error>,
        counts: &mut ConsumerCounts,
    ) -> Vec<SettleResult> {
        let Some(frame) = self.in_flight.remove(&seq) else { return Vec::new() };
        let (mut answers, mut again) = (Vec::with_capacity(frame.words.len()), Vec::new());
        for (index, mut word) in frame.words.into_iter().enumerate() {
            let failure = failure(index).filter(|error| !word.was_done(error));
            let mut over = None;
            if let Some(error) = &failure {
                let Settlement { id, token, verdict, .. } = &mut word.settlement;
                if error.is_retryable() {
                    word.in_doubt |= error.kind() == ErrorKind::OutcomeUnknown;
                    again.push(word);
                    continue;
                }
                tracing::warn!(%id, %token, %error, "settlement refused");
                if error.reason() == reason::FOLLOW_UPS_REFUSED {
                    self.follow_up_refusal = Some(error.to_string());
                }
                if is_over(error) {
                    over = Some(if error.kind() == ErrorKind::NotFound {
                        StopReason::Cancelled
                    } else {
                        StopReason::LeaseLost
                    });
                } else if let Some(simpler) = fallback(verdict, error) {
                    if let (Verdict::AckThen { .. }, Verdict::Nack { reason, .. }) = (&*verdict, &simpler) {
                        self.follow_up_refusal = Some(reason.clone());
                    }
                    *verdict = simpler;
                    again.push(word);
                    continue;
                }
            }

            // The server has turned such an ack into a failure itself.
            let has_failed =
                failure.as_ref().is_some_and(|error| error.reason() == reason::FOLLOW_UPS_REFUSED);
            match &word.settlement.verdict {
                Verdict::Extend { .. } | Verdict::ExtendWith { .. } | Verdict::Alone { .. } => {}
                _ if has_failed => counts.failed += 1,
                _ if failure.is_some() => counts.lost += 1,
                Verdict::Ack | Verdict::AckWith { .. } | Verdict::AckThen { .. } => counts.acked += 1,
                Verdict::Nack { .. } | Verdict::NackDead { .. } => counts.failed += 1,
                Verdict::Release { .. } | Verdict::Unstarted => counts.released += 1,
            }
            answers.push(SettleResult { settlement: word.settlement, over });
        }
        self.requeue(again, false);
        answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use z4_types::TaskId;

    impl Outbox {
        /// Returns how many settlements wait to be sent, including extensions of leases.
        pub(in crate::consumer) fn waiting(&self) -> usize {
            self.waiting.len()
        }
    }

    #[derive(Clone, Copy, PartialEq)]
    enum First {
        Lost,
        NeverSent,
    }

    /// Sends `verdict` twice, as after a lost answer, and lets the server refuse the second one with an error of
    /// this kind. Returns the consumer's counts.
    fn counted(verdict: Verdict, first: First, kind: ErrorKind) -> ConsumerCounts {
        let mut outbox = Outbox::default();
        outbox.push(Settlement::new(TaskId(1), LeaseToken(1), verdict));
        let now = Instant::now();
        outbox.next(1, 1, now).expect("the first time");
        outbox.all_back(first == First::Lost);
        assert_eq!(outbox.unsettled(), 1);
        let (seq, _) = outbox.next(1, 1, now).expect("the second time");
        let mut counts = ConsumerCounts::default();
        outbox.answered(seq, |_| Some(Error::new(kind, reason::LEASE_LOST, "x")), &mut counts);
        assert!(outbox.is_empty());
        counts
    }

    #[test]
    fn a_refused_settlement_only_counts_as_done_if_it_was_sent_before() {
        let nack = || Verdict::Nack { delay: None, slow_group: None, reason: String::new() };
        let release = || Verdict::Release { delay: Duration::ZERO };
        let lost = ConsumerCounts { lost: 1, ..ConsumerCounts::default() };
        let acked = ConsumerCounts { acked: 1, ..ConsumerCounts::default() };
        let failed = ConsumerCounts { failed: 1, ..ConsumerCounts::default() };
        let released = ConsumerCounts { released: 1, ..ConsumerCounts::default() };

        assert_eq!(counted(Verdict::Ack, First::Lost, ErrorKind::NotFound), acked);
        assert_eq!(
            counted(Verdict::Ack, First::Lost, ErrorKind::Conflict),
            lost,
            "the task still exists, so it was not acked"
        );
        for kind in [ErrorKind::NotFound, ErrorKind::Conflict] {
            assert_eq!(counted(nack(), First::Lost, kind), failed);
            assert_eq!(counted(release(), First::Lost, kind), released);
            for verdict in [Verdict::Ack, nack(), release()] {
                assert_eq!(counted(verdict, First::NeverSent, kind), lost);
            }
        }
    }

    #[test]
    fn a_thousand_large_results_do_not_go_into_one_frame() {
        let mut outbox = Outbox::default();
        let verdict = Verdict::AckWith { result: vec![0; 64 << 10].into() };
        for number in 0..1_000 {
            outbox.push(Settlement::new(TaskId(1), LeaseToken(number), verdict.clone()));
        }
        assert_eq!(outbox.next(1, 1, Instant::now()).expect("a frame").1.len(), 16);
    }

    #[test]
    fn follow_ups_count_towards_the_size_of_a_frame_and_are_never_in_a_plain_ack() {
        let mut outbox = Outbox::default();
        let follow_ups = vec![crate::FollowUp::new("next", crate::NewTask::new(vec![0; 64 << 10])); 4];
        let verdict = Verdict::AckThen { result: "".into(), follow_ups };
        for number in 0..100 {
            outbox.push(Settlement::new(TaskId(1), LeaseToken(number), verdict.clone()));
        }
        let (_, frame) = outbox.next(1, 1, Instant::now()).expect("a frame");
        assert_eq!(frame.len(), 4);
        assert!(matches!(frame[0].verdict, Some(v1::settlement::Verdict::AckWithFollowUps(_))));
    }

    #[test]
    fn stack_traces_and_logs_count_towards_the_size_of_a_frame() {
        let mut outbox = Outbox::default();
        let mut failure =
            Settlement::new(TaskId(1), LeaseToken(1), Verdict::NackDead { reason: String::new() });
        failure.details.stack_trace = "x".repeat(8 << 10);
        failure.details.log = "x".repeat(4 << 10);
        for _ in 0..1_000 {
            outbox.push(failure.clone());
        }
        assert_eq!(outbox.next(1, 1, Instant::now()).expect("a frame").1.len(), 86);
    }

    #[test]
    fn a_verdict_that_is_refused_for_its_values_is_sent_again_without_them() {
        let (mut outbox, mut counts) = (Outbox::default(), ConsumerCounts::default());
        let verdict = Verdict::Nack { delay: Some(Duration::MAX), slow_group: None, reason: "no".into() };
        outbox.push(Settlement::new(TaskId(1), LeaseToken(1), verdict));
        let invalid = |_| Some(Error::new(ErrorKind::Invalid, reason::FIELD_INVALID, "x"));
        let (seq, _) = outbox.next(1, 1, Instant::now()).expect("the first time");
        assert_eq!(outbox.answered(seq, invalid, &mut counts), []);
        let (seq, _) = outbox.next(1, 1, Instant::now()).expect("the second time");
        let answers = outbox.answered(seq, invalid, &mut counts);
        let plain = Verdict::Nack { delay: None, slow_group: None, reason: "no".into() };
        assert_eq!(answers[0].settlement.verdict, plain);
        assert!(outbox.is_empty(), "there is no third time");
    }
}
