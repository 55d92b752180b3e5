//! The order of JSON values, as bytes that SQLite can compare.
//!
//! MySQL compares two JSON values by their types first: null, numbers, strings, objects, arrays, false, true. So the
//! string `"5"` is larger than every number, and `null` is not equal to `false`. Numbers compare by their exact values,
//! strings by their bytes, and arrays element by element.
//!
//! # Invariants
//! - Two values are equal exactly if their keys are, and no key is the beginning of another.

use super::{children, deeper, unquote};
use crate::error::Result;
use crate::number::write_sort_key;
use crate::running;

/// Returns bytes that sort as the value does.
pub(crate) fn sort_key(value: &str) -> Result<Vec<u8>> {
    let mut key = Vec::with_capacity(value.len() + 8);
    write(value, 0, &mut key).map(|()| key)
}

fn write(value: &str, depth: usize, key: &mut Vec<u8>) -> Result<()> {
    // Each level scans the levels below it again.
    running::spend(value.len())?;
    match value.bytes().next() {
        Some(b'n') => key.push(1),
        Some(b'"') => {
            key.push(3);
            // UTF-8 has no byte 255, so adding one leaves the zero free to end the string.
            key.extend(unquote(value).bytes().map(|byte| byte + 1).chain([0]));
        }
        Some(b'{') => {
            key.push(4);
            key.extend(children(value).count().to_be_bytes());
            for (name, child) in children(value) {
                write(name, depth, key)?;
                write(child, deeper(depth)?, key)?;
            }
        }
        Some(b'[') => {
            key.push(5);
            children(value).try_for_each(|(_, child)| write(child, deeper(depth)?, key))?;
            key.push(0);
        }
        Some(b'f') => key.push(6),
        Some(b't') => key.push(7),
        _ => {
            key.push(2);
            write_sort_key(value, key);
        }
    }
    Ok(())
}
