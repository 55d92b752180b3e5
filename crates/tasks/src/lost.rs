//! Says what was in rows that are lost.

use std::ops::Range;

use z4_types::BucketId;

use crate::Machine;
use crate::rows::key;

/// How many queues are named.
const NAMED_MAX: usize = 5;

impl Machine {
    /// Names the tasks or the queues that may have had rows with these keys.
    #[must_use]
    pub fn describe(&self, gaps: &[Range<Vec<u8>>]) -> String {
        let body = |key: &[u8]| key::read_by_queue(key, 1).ok().filter(|_| key[0] == b'B');
        if let [gap] = gaps
            && let (Some(first), Some(last)) = (body(&gap.start), body(&gap.end))
            && let Some((queue, _)) = self.queue_of(last).filter(|_| first.queue() == last.queue())
        {
            return format!("the tasks of queue {queue} from {first} to {last}");
        }
        let is_hit = |[from, to]: [[u8; 3]; 2]| {
            gaps.iter().any(|gap| gap.start[..] < to[..] && from[..] < gap.end[..])
        };
        let hit = self.queues().into_iter().filter(|(name, _)| key::ranges(BucketId::of(name)).any(is_hit));
        let names: Vec<&str> = hit.map(|(name, _)| name.as_str()).collect();
        match names.len() {
            0 => "some rows of its queues".to_owned(),
            1..=NAMED_MAX => format!("some rows of the queues {}", names.join(", ")),
            all => format!(
                "some rows of the queues {} and {} more",
                names[..NAMED_MAX].join(", "),
                all - NAMED_MAX
            ),
        }
    }
}
