//! Changes of limits while tasks are waiting. They take effect immediately.

use super::*;

impl Groups {
    /// Applies changed settings of the queue to all its groups. `limits` returns the new limits of the group with
    /// this name. Takes O(n log n).
    pub(crate) fn retune(
        &mut self,
        ageing: Option<DurationMs>,
        limits: impl Fn(&str) -> Arc<GroupLimits>,
        now: Elapsed,
    ) {
        self.ageing = ageing;
        for number in 0..u32::try_from(self.slots.len()).expect("numbers are 32 bits") {
            let Some(group) = &mut self.slots[number as usize] else { continue };
            if number > 0 {
                group.limits = limits(&group.name);
                let before = group.bucket;
                if let Some(rate) = group.limits.limits.rate {
                    group.bucket.clamp(rate, now);
                }
                if group.bucket != before {
                    self.mark_dirty(number);
                }
            }
            self.tuned(number, now);
        }
    }

    /// Applies new limits to one group.
    pub(crate) fn retune_one(&mut self, name: &str, limits: Arc<GroupLimits>, now: Elapsed) {
        let Some(number) = self.number(name) else { return };
        let group = self.slots[number.0 as usize].as_mut().expect("a group with a name exists");
        group.limits = limits;
        if let Some(rate) = group.limits.limits.rate {
            group.bucket.clamp(rate, now);
        }
        self.mark_dirty(number.0);
        self.tuned(number.0, now);
    }

    /// Called after the limits of a group have changed. Updates everything that depends on them, such as whether a
    /// task of the group can be delivered now.
    fn tuned(&mut self, number: u32, now: Elapsed) {
        self.update_place(number, now);
        let group = self.slots[number as usize].as_deref_mut().expect("the group exists");
        if group.has_needless_hold() {
            self.needless_holds.insert(number);
        }
        if number == 0 || group.is_open() {
            return;
        }
        // The group was to be remembered until its token bucket is full. That may be sooner now, or there is no
        // rate limit any more.
        let rest = group.slowed_until.max(group.bucket.full_from(group.limits.limits.rate));
        let sooner = group.keep_until.min(rest.max(now + DEBT_KEPT));
        if sooner < group.keep_until {
            self.idle.remove(&(group.keep_until, number));
            self.idle.insert((sooner, number));
            group.keep_until = sooner;
            self.mark_dirty(number);
        }
    }

    /// Returns a failed task for which the other tasks of its group still wait, although the group is not serial
    /// any more.
    pub(crate) fn first_needless_hold(&mut self) -> Option<SerialHold> {
        while let Some(&number) = self.needless_holds.first() {
            let held = self.get(GroupNumber(number)).filter(|group| group.has_needless_hold());
            if let Some(hold) = held.and_then(Group::hold) {
                return Some(*hold);
            }
            self.needless_holds.pop_first();
        }
        None
    }
}
