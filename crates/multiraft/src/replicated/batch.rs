//! Batches: many commands that are proposed, remembered and answered as one.
//!
//! A proposal costs far more than a small command does: it has a request id, a waiting caller, and often a trip to the
//! leader. A batch pays for these once. Its commands are packed into one list, and so are their answers. The state
//! machine sees no difference: it gets the commands one by one, in order, with no other command in between.
//!
//! In a packed list, each item is its length (four bytes, little-endian) followed by its bytes.
//!
//! A batch multiplies what one command or question costs. So its answers are dropped as soon as they
//! are too large to be sent.

use bytes::{Buf as _, Bytes};
use z4_types::ReplicaFault;
use z4_types::limits::FRAME_BYTES_MAX;

/// The answers to the questions of one call can have this many bytes together.
pub const QUERY_ANSWERS_BYTES_MAX: usize = 16 << 20;
/// The largest answer to a command or a batch that fits into a message to another host, bytes.
pub(super) const COMMAND_ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - (64 << 10);

/// Packs a list of byte strings into one.
pub fn pack<T: AsRef<[u8]>>(items: impl IntoIterator<Item = T>) -> Bytes {
    let mut packed = Vec::new();
    items.into_iter().for_each(|item| push(&mut packed, item.as_ref()));
    packed.into()
}

/// Returns the items of a packed list, as slices of it. Returns None if the bytes are not such a list.
#[must_use]
pub fn unpack(mut packed: Bytes) -> Option<Vec<Bytes>> {
    let mut items = Vec::new();
    while !packed.is_empty() {
        let length = packed.try_get_u32_le().ok()? as usize;
        items.push((length <= packed.len()).then(|| packed.split_to(length))?);
    }
    Some(items)
}

/// Collects the answers to a batch of questions. Stops as soon as they exceed [`QUERY_ANSWERS_BYTES_MAX`], which the
/// host then reports to the caller.
///
/// # Errors
/// The first error among `answers`.
pub fn collect_answers<T>(
    answers: impl Iterator<Item = Result<T, ReplicaFault>>,
    size: impl Fn(&T) -> usize,
) -> Result<Vec<T>, ReplicaFault> {
    let (mut collected, mut bytes) = (Vec::new(), 0);
    for answer in answers {
        let answer = answer?;
        bytes += size(&answer);
        collected.push(answer);
        if bytes > QUERY_ANSWERS_BYTES_MAX {
            break;
        }
    }
    Ok(collected)
}

/// Runs each command of a batch with `apply`, and returns the packed answers. If they exceed
/// [`COMMAND_ANSWER_BYTES_MAX`], the later ones are missing.
pub(super) fn apply(
    batch: &Bytes,
    mut apply: impl FnMut(&Bytes) -> Result<Bytes, ReplicaFault>,
) -> Result<Bytes, ReplicaFault> {
    let commands =
        unpack(batch.clone()).ok_or_else(|| ReplicaFault::corrupt("a batch of commands cannot be read"))?;
    let mut answers = Vec::new();
    for command in &commands {
        let answer = apply(command)?;
        if answers.len() <= COMMAND_ANSWER_BYTES_MAX {
            push(&mut answers, &answer);
        }
    }
    Ok(answers.into())
}

fn push(packed: &mut Vec<u8>, item: &[u8]) {
    // A list with a longer item is over every limit, so it is refused before anybody reads it.
    packed.extend_from_slice(&u32::try_from(item.len()).unwrap_or(u32::MAX).to_le_bytes());
    packed.extend_from_slice(item);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_its_golden_bytes_and_a_cut_item_is_refused() {
        let packed = pack(["ab", ""]);
        assert_eq!(packed[..], [2, 0, 0, 0, b'a', b'b', 0, 0, 0, 0]);
        assert_eq!(unpack(packed.clone()), Some(vec!["ab".into(), Bytes::new()]));
        let readable: Vec<_> = (0..10).filter(|cut| unpack(packed.slice(..cut)).is_some()).collect();
        assert_eq!(readable, [0, 6]);
    }

    #[test]
    fn no_more_questions_are_answered_once_the_answers_are_too_large() {
        let endless = std::iter::repeat(Ok(QUERY_ANSWERS_BYTES_MAX / 2));
        assert_eq!(collect_answers(endless, |size| *size).map(|answers| answers.len()), Ok(3));
    }
}
