//! Batches: many commands that are proposed, remembered and answered as one.
//!
//! A proposal costs far more than a small command does: it has a request id, a waiting caller, and often a trip to the
//! leader. A batch pays for these once. Its commands are packed into one list, and so are their answers. The state
//! machine sees no difference: it gets the commands one by one, in order, with no other command in between.
//!
//! In a packed list, each item is its length (four bytes, little-endian) followed by its bytes.

use bytes::{Buf as _, Bytes};
use z4_machine::ApplyOutcome;
use z4_types::ReplicaFault;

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

/// Runs each command of a batch with `apply`. Returns the packed answers, and the events of all commands.
pub(super) fn apply(
    batch: &Bytes,
    mut apply: impl FnMut(&Bytes) -> Result<ApplyOutcome, ReplicaFault>,
) -> Result<ApplyOutcome, ReplicaFault> {
    let commands =
        unpack(batch.clone()).ok_or_else(|| ReplicaFault::corrupt("a batch of commands cannot be read"))?;
    let (mut answers, mut events) = (Vec::new(), Vec::new());
    for command in &commands {
        let outcome = apply(command)?;
        push(&mut answers, &outcome.answer);
        events.extend(outcome.events);
    }
    Ok(ApplyOutcome { answer: answers.into(), events })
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
}
