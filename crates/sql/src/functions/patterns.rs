//! LIKE, for text and for bytes. It tells upper case from lower case, as `=` does.

use super::call::{Arguments, Function, IntoCell, function};
use crate::error::Result;
use crate::running;
use crate::value::Type::{Blob, Int, Text};

pub(super) const ALL: &[Function] = &[
    function("_like", &[Text, Text, Int], Int, |a| {
        like(a, |first| first.leading_ones().max(1) as usize).cell()
    }),
    function("_like_bytes", &[Blob, Blob, Int], Int, |a| like(a, |_| 1).cell()),
];

/// `width` returns the length of the character that starts with a byte.
fn like(a: Arguments<'_>, width: impl Fn(u8) -> usize) -> Result<bool> {
    let (mut text, mut pattern, escape) = (a.bytes(0), a.bytes(1), a.int(2) as u8);
    // After a mismatch the last `%` takes one more character. Earlier ones never need to.
    let mut retry: Option<(&[u8], &[u8])> = None;
    let mut steps = 0_u16;
    while let Some(&first) = text.first() {
        steps = steps.wrapping_add(1);
        if steps == 0 {
            running::check()?;
        }
        let matched = match pattern {
            [mark, plain, rest @ ..] if *mark == escape => (*plain == first).then_some((1, rest)),
            [b'%'] => return Ok(true),
            [b'%', rest @ ..] => {
                retry = Some((text, rest));
                Some((0, rest))
            }
            [b'_', rest @ ..] => Some((width(first), rest)),
            [plain, rest @ ..] => (*plain == first).then_some((1, rest)),
            [] => None,
        };
        (text, pattern) = match (matched, retry) {
            (Some((length, rest)), _) => (&text[length..], rest),
            (None, Some((from, rest))) => *retry.insert((&from[width(from[0])..], rest)),
            (None, None) => return Ok(false),
        };
    }
    Ok(pattern.iter().all(|byte| *byte == b'%'))
}

/// Returns the bytes with which everything starts that matches a LIKE pattern.
pub(crate) fn like_prefix(pattern: &[u8], escape: u8) -> Vec<u8> {
    let mut bytes = pattern.iter().copied();
    let next = || match bytes.next()? {
        b'%' | b'_' => None,
        byte if byte == escape => bytes.next(),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}
