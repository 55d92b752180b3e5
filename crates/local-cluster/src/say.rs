//! `say!` prints to stdout like `println!`, but does not panic if the reader has left, as in `z4 demo | head`.
//!
//! A closed pipe is not an error here: the program goes on, so that it can stop its servers and remove its folder.

use std::fmt::Arguments;
use std::io::{ErrorKind, Write as _};

/// Prints a line like `println!`, but does not panic if nobody reads the output any more.
#[macro_export]
macro_rules! say {
    () => { $crate::line(format_args!("")) };
    ($($words:tt)*) => { $crate::line(format_args!($($words)*)) };
}

/// Prints `words` and a line break. Errors other than a closed pipe are reported on stderr.
#[doc(hidden)]
pub fn line(words: Arguments<'_>) {
    if let Err(error) = writeln!(std::io::stdout().lock(), "{words}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = writeln!(std::io::stderr(), "cannot write to stdout: {error}");
    }
}
