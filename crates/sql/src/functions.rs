//! The scalar functions, which behave as MySQL's do.
//!
//! A function states the types of its arguments and of its result. The compiler converts the arguments, so a function
//! never looks at a type. It never sees a NULL either: if an argument is NULL, so is the result. Functions are pure,
//! and the compiler calls them itself when all arguments are constants.
//!
//! A function that cannot read a value says so with `Error::unreadable`. For a value from a row, that means NULL.
//!
//! A function that takes more than a few passes over its arguments counts its work with `running::spend`, so that a
//! timeout can end it. If its result can be much larger than its arguments, it asks `fits` before it allocates.
//!
//! To add one of MySQL's functions, add a line to the table of its topic and some statements to the corpus. A name that
//! starts with `_` is a building block for the compiler, and statements cannot call it.

mod call;
mod dates;
mod documents;
mod formats;
mod numbers;
mod patterns;
mod regexes;
mod texts;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(crate) use call::{Cell, Function, IntoCell, VALUE_BYTES_MAX, borrow, fits, typed_value};
pub(crate) use patterns::like_prefix;
pub(crate) use texts::hex;

/// All functions, by their names in lower case.
pub(crate) static FUNCTIONS: LazyLock<BTreeMap<&str, &Function>> = LazyLock::new(|| {
    let topics =
        [dates::ALL, documents::ALL, formats::ALL, numbers::ALL, patterns::ALL, regexes::ALL, texts::ALL];
    topics.into_iter().flatten().map(|function| (function.name, function)).collect()
});
