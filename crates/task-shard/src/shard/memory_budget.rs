//! How much memory a lease can use, so that all tasks that are being delivered do not take too much (P10).
//!
//! The size of a lease must be limited when it is proposed, but its tasks are read after it was applied. So memory is
//! reserved in between. How large the tasks are is known only when they are read. Until then it is estimated from the
//! last leases. A wrong estimate costs a round trip, but never too much memory, because deliveries only use what
//! there is.
//!
//! # Invariants
//! - A consumer that does not read its tasks leaves most of the memory to others. It can only use its share, which
//!   becomes smaller the more memory is in use.
//! - If nothing else is being delivered, a task of any size can be leased.
//!
//! Sources: Choudhury and Hahne, "Dynamic queue length thresholds" (1998), for the share.

use z4_tasks::TaskBody;

use z4_host::MemoryBudget;

/// The memory that a task takes while it is being delivered, besides its payload and metadata, bytes.
pub(crate) const DELIVERY_OVERHEAD: usize = 384;
/// The memory that a metadata entry takes besides its text, bytes. It consists of two strings.
const PAIR_OVERHEAD: usize = 80;
/// If nothing else is being delivered, one consumer can use the whole memory for deliveries divided by this number.
const SHARE_PART: usize = 4;
/// The estimated payload size of a task, in bytes, for a queue without leases so far. Also the smallest estimate. It
/// is small, because a single larger task corrects it at once.
const PAYLOAD_GUESS: usize = 256;

/// The estimated size of the tasks of a queue.
#[derive(Debug)]
pub(crate) struct TaskSizeEstimate {
    /// The largest payload of a task, bytes. Shrinks slowly if tasks become smaller.
    payload: usize,
    /// The largest metadata of a task, bytes. Shrinks slowly if tasks become smaller.
    metadata: usize,
}

/// How much memory a consumer can use now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryBudget {
    /// The consumer can use this many bytes. They are enough for at least one task.
    Bytes(usize),
    /// The consumer gets nothing until it has read the tasks that it has.
    Sated,
    /// The consumer gets nothing until others have read their tasks.
    Full,
}

impl Default for TaskSizeEstimate {
    fn default() -> Self {
        Self { payload: PAYLOAD_GUESS, metadata: 0 }
    }
}

impl TaskSizeEstimate {
    /// Adapts the estimates to the largest payload and metadata of a lease. If these are smaller, the estimates shrink
    /// slowly.
    pub(crate) fn learn(&mut self, payload: usize, metadata: usize) {
        self.payload = payload.max(self.payload / 2).max(PAYLOAD_GUESS);
        self.metadata = metadata.max(self.metadata / 2);
    }

    /// Returns the estimated size of the next task.
    pub(crate) fn one(&self) -> usize {
        DELIVERY_OVERHEAD + self.metadata + self.payload
    }

    /// Returns how many of `tasks` probably fit in `room`, and how many payload bytes to allow for them. There is
    /// always room for one task. Without `all`, the payload bytes are only what such tasks probably need, because
    /// memory that is reserved but not used is missing elsewhere.
    pub(crate) fn fit(&self, room: usize, tasks: u32, all: bool) -> (u32, usize) {
        let each = self.one() - self.payload;
        let most = room.saturating_sub(self.payload).min(room / 2) / each;
        let tasks = tasks.min(u32::try_from(most).unwrap_or(u32::MAX)).max(1);
        let count = tasks as usize;
        let likely = if all { usize::MAX } else { count.saturating_mul(self.payload) };
        let bytes = room.saturating_sub(count * each).min(likely);
        (tasks, bytes.max(self.payload))
    }

    /// Returns how much memory to reserve for a lease of this many tasks and payload bytes.
    pub(crate) fn reserve(&self, tasks: u32, bytes: u64) -> usize {
        let payload = usize::try_from(bytes).unwrap_or(usize::MAX).max(self.payload);
        payload.saturating_add(tasks as usize * (self.one() - self.payload))
    }
}

/// Returns how much memory the metadata of a task takes.
pub(crate) fn metadata_weight(body: &TaskBody) -> usize {
    body.metadata.text_bytes() + body.metadata.count() * PAIR_OVERHEAD
}

/// Returns how much memory a consumer can use. `own` is what it uses already, `one` the size of a task, and `most`
/// the limit, which only a single task can exceed.
pub(crate) fn room(outbox: &MemoryBudget, own: &MemoryBudget, one: usize, most: usize) -> DeliveryBudget {
    let (free, held) = (outbox.free(), own.used());

    // Each consumer can have one task, so a user with many of them could take everything. As in a pool, a user gets
    // half of what the others leave.
    let of_user = own.used_by_user();
    if of_user > 0 && of_user + one > free {
        return DeliveryBudget::Sated;
    }

    let share = share(free, outbox.limit()).min(most);
    if held > 0 {
        let left = share.saturating_sub(held);
        return if left >= one { DeliveryBudget::Bytes(left) } else { DeliveryBudget::Sated };
    }
    if free < one && outbox.used() > 0 {
        return DeliveryBudget::Full;
    }
    DeliveryBudget::Bytes(share.max(one))
}

/// Returns how much memory one consumer can use if `free` bytes of `limit` are left. It becomes smaller with the
/// square of what is free. With a fixed part of it, a dozen consumers that never read would leave nothing. With this
/// rule, n of them leave about `limit / (1 + n / 4)`.
fn share(free: usize, limit: usize) -> usize {
    let square = free as u128 * free as u128 / limit.max(1) as u128;
    usize::try_from(square).unwrap_or(usize::MAX) / SHARE_PART
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn consumers_that_do_not_read_leave_room_in_the_outbox_for_others() {
        let outbox = MemoryBudget::new(48 << 20);
        let mut stuck = Vec::new();
        for _ in 0..100 {
            let own = outbox.part();
            while let DeliveryBudget::Bytes(bytes) = room(&outbox, &own, 1_000, 4 << 20) {
                stuck.push(own.take_always(bytes));
            }
        }
        assert_matches!(room(&outbox, &outbox.part(), 1_000, 4 << 20), DeliveryBudget::Bytes(10_000..));
        assert!(outbox.free() > 1 << 20, "only {} bytes are left", outbox.free());
    }

    #[test]
    fn a_task_of_any_size_fits_if_nothing_else_is_being_sent() {
        let outbox = MemoryBudget::new(512);
        let (own, other) = (outbox.part(), outbox.part());
        assert_eq!(room(&outbox, &own, 1 << 20, 512), DeliveryBudget::Bytes(1 << 20));
        let held = own.take_always(1 << 20);
        assert_eq!(room(&outbox, &own, 600, 512), DeliveryBudget::Sated);
        assert_eq!(room(&outbox, &other, 600, 512), DeliveryBudget::Full);
        drop(held);
        assert_eq!(room(&outbox, &other, 600, 512), DeliveryBudget::Bytes(600));
    }

    #[test]
    fn a_lease_asks_for_at_least_one_task_and_reserves_no_more_than_the_free_room() {
        let mut weights = TaskSizeEstimate::default();
        weights.learn(1 << 20, 16 << 10);
        let learned = weights;
        for weights in [TaskSizeEstimate::default(), learned] {
            for room in [weights.one(), weights.one() * 3, 4 << 20] {
                for (tasks, all) in [(1, false), (16, false), (1_000, false), (1, true), (1_000, true)] {
                    let (fit, bytes) = weights.fit(room, tasks, all);
                    assert!((1..=tasks).contains(&fit));
                    assert!(
                        weights.reserve(fit, bytes as u64) <= room,
                        "{weights:?}: {fit} tasks, {bytes} bytes in {room}"
                    );
                }
            }
        }
    }
}
