//! The awkward values, and what must become of each.

use crate::languages::Language;
use crate::remote_program::base64;
use crate::value::ReadAs;
use crate::value::TaggedValue::{self, Absent, Bool, InvalidString, List, Null, Set};

/// The key under which a sample hides a bad value. The writer's error must name it.
pub(super) const CULPRIT: &str = "culprit";

const STRINGS: [&str; 22] = [
    "ann",
    "",
    " ",
    " ann\n",
    "123",
    " 1.50 ",
    "9007199254740993",
    "1e999",
    "null",
    "true",
    "NaN",
    "\"quoted\"",
    " \"padded\"\n",
    "\"unfinished",
    "{\"a\":1}",
    "[]",
    "{broken",
    "back\\slash",
    "nul\0byte",
    "\u{feff}bom",
    "Zoë 🦀",
    "line\u{2028}separator <&>",
];

/// What must become of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expectation {
    /// It reaches the handler, and comes back as the result.
    Intact,
    /// Any of the four steps may refuse it, but none may change it.
    IntactOrRefused,
    RefusedByWriter,
    RefusedByReader,
}

pub(super) struct Sample {
    /// Its place in [`all`].
    pub(super) number: usize,
    pub(super) value: TaggedValue,
    expectation: Expectation,
}

impl Sample {
    pub(super) fn read_as(&self) -> ReadAs {
        match self.value {
            TaggedValue::String(_) | TaggedValue::Time(_) => ReadAs::String,
            TaggedValue::Bytes(_) => ReadAs::Bytes,
            _ => ReadAs::Any,
        }
    }

    pub(super) fn expectation(&self, producer: Language) -> Expectation {
        // Typed readers restore these, so they are no mistake: Rust writes a set as a list, and Go bytes as base64.
        let has_convention = match producer {
            Language::Rust => self.value.contains(|part| matches!(part, Set(_))),
            Language::Go => self.value.contains(|part| matches!(part, TaggedValue::Bytes(_))),
            _ => false,
        };
        if has_convention { Expectation::Intact } else { self.expectation }
    }

    /// Returns whether a language has no way to build this value.
    pub(super) fn is_missing_in(&self, language: Language) -> bool {
        match language {
            Language::Go => self.value.contains(|part| matches!(part, Set(_))),
            Language::Rust => {
                self.value.contains(|part| matches!(part, TaggedValue::Time(_) | InvalidString))
            }
            _ => false,
        }
    }
}

pub(super) fn all() -> Vec<Sample> {
    let time = || TaggedValue::Time("2027-01-04T16:30:05.120Z".to_owned());
    let intact = [
        Null,
        Absent,
        Bool(false),
        int("0"),
        int("-1"),
        int("9007199254740993"),
        int("-9223372036854775808"),
        int("18446744073709551615"),
        object([("id", List(vec![int("-9007199254740993")]))]),
        float("0.1"),
        float("51.248178375505404"),
        float("1e20"),
        float("1e308"),
        float("5e-324"),
        List(Vec::new()),
        object([]),
        List(vec![Null, string(""), string("9007199254740993"), string("\0\u{feff}\u{2028}🦀\"\\")]),
        (0..40).fold(int("1"), |inner, _| List(vec![inner])),
        object([("__proto__", object([("admin", Bool(true))])), ("constructor", Null)]),
        object([("", int("1")), ("1", int("2")), ("ключ", int("3")), ("toJSON", int("4"))]),
        time(),
        object([("at", time())]),
        bytes(b""),
        bytes(b"\0\xff\xfe"),
        bytes(b"\"quoted\""),
    ];
    // 2^70, 2^70 + 1, and one below the smallest integer of 64 bits.
    let large = ["1180591620717411303424", "1180591620717411303425", "-9223372036854775809"].map(int);
    let refused = [
        float("NaN"),
        float("inf"),
        Set(vec![int("1")]),
        InvalidString,
        hidden(float("NaN")),
        hidden(float("-inf")),
        hidden(Set(vec![int("1")])),
        hidden(bytes(b"\0\xff")),
        hidden(InvalidString),
    ];

    let values = (STRINGS.map(string).into_iter().chain(intact).map(|value| (value, Expectation::Intact)))
        .chain(large.map(|value| (value, Expectation::IntactOrRefused)))
        .chain(refused.map(|value| (value, Expectation::RefusedByWriter)));
    values.enumerate().map(|(number, (value, expectation))| Sample { number, value, expectation }).collect()
}

/// Returns payloads without a label, and the values that their readers must get.
pub(super) fn stored_by_0_2_0(reads_any_value: bool) -> Vec<(&'static str, ReadAs, TaggedValue)> {
    let mut all = vec![
        // Strings of Python, Go and Rust, some of which their producers had serialized themselves.
        ("ann", ReadAs::String, string("ann")),
        ("", ReadAs::String, string("")),
        ("123", ReadAs::String, string("123")),
        ("\"quoted\"", ReadAs::String, string("\"quoted\"")),
        ("{\"a\": 1}", ReadAs::String, string("{\"a\": 1}")),
        ("{\"a\": 1}", ReadAs::Any, object([("a", int("1"))])),
        ("123", ReadAs::Any, int("123")),
        ("null", ReadAs::Any, Null),
        // A string and `undefined` of TypeScript.
        ("\"ann\"", ReadAs::Any, string("ann")),
        ("", ReadAs::Any, Null),
    ];
    if reads_any_value {
        all.push(("ann", ReadAs::Any, string("ann")));
    }
    all
}

/// Returns payloads that a client must not pass to a handler.
pub(super) fn undecodable(language: Language) -> Vec<(&'static [u8], ReadAs)> {
    let mut all: Vec<(&[u8], _)> = vec![
        (b"\xff\xfe", ReadAs::Any),
        (b"{\"name\":\"\xff\"}", ReadAs::Any),
        (b"{broken", ReadAs::Any),
        (b"[1, 2", ReadAs::Any),
        (b"\"unfinished", ReadAs::Any),
        (b"{\"a\":1} and more", ReadAs::Any),
    ];
    // A string of Go can hold any bytes.
    if language != Language::Go {
        all.push((b"\xff\xfe", ReadAs::String));
    }
    // Python's `json.dumps` writes numbers that are not finite, so its client reads them.
    if !matches!(language, Language::Python | Language::Asyncio) {
        all.push((b"[NaN]", ReadAs::Any));
        all.push((b"[1e999]", ReadAs::Any));
    }
    all
}

fn hidden(value: TaggedValue) -> TaggedValue {
    List(vec![object([("fine", int("1")), (CULPRIT, value)])])
}

fn object<const N: usize>(fields: [(&str, TaggedValue); N]) -> TaggedValue {
    TaggedValue::Object(fields.map(|(key, value)| (key.to_owned(), value)).into())
}

fn string(text: &str) -> TaggedValue {
    TaggedValue::String(text.to_owned())
}

fn int(digits: &str) -> TaggedValue {
    TaggedValue::Int(digits.to_owned())
}

fn float(text: &str) -> TaggedValue {
    TaggedValue::Float(text.to_owned())
}

fn bytes(bytes: &[u8]) -> TaggedValue {
    TaggedValue::Bytes(base64(bytes))
}
