//! Splits a text with several statements at its semicolons.
//!
//! This runs on the thread of a connection, before any statement does. So it makes no tokens, and only skips strings,
//! quoted names and comments. If it ever disagreed with the tokenizer, the engine would refuse the piece that it gets.

/// Returns the statements of a text, without their semicolons. There is always at least one, which may be empty.
pub fn split_statements(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    // How long the text is from its next word on. Remembering this keeps a run of semicolons from taking quadratic
    // time.
    let mut after_next_word = usize::MAX;
    std::iter::from_fn(move || {
        let text = rest?;
        let end = find(text.as_bytes(), |byte| byte == b';').unwrap_or(text.len());
        // What follows the last semicolon is a statement only if it has more than comments.
        let is_word = |byte: u8| byte != b';' && !byte.is_ascii_whitespace();
        rest = text.get(end + 1..).and_then(|rest| {
            if after_next_word > rest.len() {
                after_next_word = rest.len() - find(rest.as_bytes(), is_word)?;
            }
            Some(rest)
        });
        Some(&text[..end])
    })
}

/// Returns the place of the first byte that is wanted, outside of comments and quotes.
fn find(bytes: &[u8], is_wanted: impl Fn(u8) -> bool) -> Option<usize> {
    let mut at = 0;
    loop {
        let rest = bytes.get(at..)?;
        at += match *rest {
            [] => return None,
            [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => rest.iter().position(|byte| *byte == b'\n')?,
            // MySQL runs what is in a comment with an exclamation mark.
            [b'/', b'*', b'!', ..] if is_wanted(b'/') => return Some(at),
            [b'/', b'*', ..] => rest[2..].windows(2).position(|pair| pair == b"*/")? + 4,
            [byte, ..] if is_wanted(byte) => return Some(at),
            [quote @ (b'\'' | b'"' | b'`'), ..] => {
                let mut length = 1;
                while *rest.get(length)? != quote {
                    length += if rest[length] == b'\\' && quote != b'`' { 2 } else { 1 };
                }
                length + 1
            }
            _ => 1,
        };
    }
}
