//! A serde serializer that writes nothing, and finds the parts of a value that JSON would not carry intact.
//!
//! `serde_json` writes an infinite number or NaN as `null`, and it writes any depth but reads only 127 levels. A type
//! need not implement `Deserialize` where it is written, so we cannot simply try to read it back.

use std::fmt::{self, Display};

use serde::ser::{self, Serialize};

/// The deepest nesting that `serde_json` reads. The limit also ends a cycle before it overflows the stack.
const DEPTH_MAX: usize = 127;

/// Who will read a value's JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonReader {
    /// The Rust type that wrote it. A value is refused only if that type could not parse it.
    SameType,
    /// A program in any language. A value is also refused if such a program could misread it.
    AnyProgram,
}

impl JsonReader {
    /// Checks that this reader can read `value` from its JSON.
    ///
    /// # Errors
    /// The first part of the value that it cannot read.
    pub fn check<T: Serialize + ?Sized>(self, value: &T) -> Result<(), JsonRefusal> {
        value.serialize(Checker::new(self, 0))
    }
}

/// What is wrong with a value, and where.
#[derive(Debug)]
pub struct JsonRefusal {
    /// Such as `.items[3]`. It is built on the way out, so a good value costs nothing.
    path: String,
    why: String,
}

impl Display for JsonRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "value{:.200}: {}", self.path, self.why)
    }
}

impl std::error::Error for JsonRefusal {}

impl ser::Error for JsonRefusal {
    fn custom<T: Display>(why: T) -> Self {
        Self { path: String::new(), why: why.to_string() }
    }
}

fn refuse_unless(is_good: bool, why: fmt::Arguments<'_>) -> Result<(), JsonRefusal> {
    if is_good { Ok(()) } else { Err(ser::Error::custom(why)) }
}

/// Checks one value. For a container, it also serves as the state between the elements.
struct Checker {
    reader: JsonReader,
    /// How many arrays and objects are open.
    depth: usize,
    /// Whether `null` can be read here, as `None`.
    is_optional: bool,
    next_index: usize,
    /// The key of the map entry whose value comes next, as JSON.
    key: String,
}

impl Checker {
    fn new(reader: JsonReader, depth: usize) -> Self {
        Self { reader, depth, is_optional: false, next_index: 0, key: String::new() }
    }

    fn open(self, levels: usize) -> Result<Self, JsonRefusal> {
        let depth = self.depth + levels;
        refuse_unless(depth <= DEPTH_MAX, format_args!("it is nested too deeply, or contains itself"))?;
        Ok(Self::new(self.reader, depth))
    }

    /// Other programs, and our own reader of untyped values, would round an integer that has more than 64 bits.
    fn integer(self, number: impl Display, has_64_bits: bool) -> Result<(), JsonRefusal> {
        let is_exact = has_64_bits || self.reader == JsonReader::SameType;
        refuse_unless(
            is_exact,
            format_args!("the integer {number} has more than 64 bits; send it as a string"),
        )
    }

    fn child<T: Serialize + ?Sized>(&self, step: fmt::Arguments<'_>, value: &T) -> Result<(), JsonRefusal> {
        let checked = value.serialize(Self::new(self.reader, self.depth));
        checked.map_err(|JsonRefusal { path, why }| JsonRefusal { path: format!("{step}{path}"), why })
    }
}

/// Implements the methods for values that JSON always carries intact.
macro_rules! accept {
    ($($method:ident($($argument:ty),*);)*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<(), JsonRefusal> {
            Ok(())
        }
    )*};
}

/// Implements the methods that begin a container, which is this many levels deep.
macro_rules! open {
    ($($method:ident($($argument:ty),*) -> $state:ident, $levels:literal;)*) => {$(
        type $state = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, JsonRefusal> {
            self.open($levels)
        }
    )*};
}

impl ser::Serializer for Checker {
    type Ok = ();
    type Error = JsonRefusal;

    accept! {
        serialize_bool(bool);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
        serialize_char(char);
        serialize_str(&str);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(&'static str);
        serialize_unit_variant(&'static str, u32, &'static str);
    }

    // A variant with fields is an object around them.
    open! {
        serialize_seq(Option<usize>) -> SerializeSeq, 1;
        serialize_tuple(usize) -> SerializeTuple, 1;
        serialize_tuple_struct(&'static str, usize) -> SerializeTupleStruct, 1;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> SerializeTupleVariant, 2;
        serialize_map(Option<usize>) -> SerializeMap, 1;
        serialize_struct(&'static str, usize) -> SerializeStruct, 1;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> SerializeStructVariant, 2;
    }

    fn serialize_i128(self, number: i128) -> Result<(), JsonRefusal> {
        self.integer(number, i64::try_from(number).is_ok() || u64::try_from(number).is_ok())
    }

    fn serialize_u128(self, number: u128) -> Result<(), JsonRefusal> {
        self.integer(number, u64::try_from(number).is_ok())
    }

    fn serialize_f32(self, number: f32) -> Result<(), JsonRefusal> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), JsonRefusal> {
        let is_read_as_none = self.is_optional && self.reader == JsonReader::SameType;
        refuse_unless(number.is_finite() || is_read_as_none, format_args!("JSON cannot express {number}"))
    }

    fn serialize_bytes(self, _: &[u8]) -> Result<(), JsonRefusal> {
        // They are written as an array of numbers.
        let why = "JSON cannot express bytes; encode them as a string, such as base64";
        refuse_unless(self.reader == JsonReader::SameType, format_args!("{why}"))?;
        self.open(1).map(drop)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), JsonRefusal> {
        value.serialize(Self { is_optional: true, ..self })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), JsonRefusal> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), JsonRefusal> {
        self.open(1)?.child(format_args!(".{variant}"), value)
    }
}

/// Implements one of serde's traits for the elements of a container.
macro_rules! container {
    ($name:ident { $($methods:tt)* }) => {
        impl ser::$name for Checker {
            type Ok = ();
            type Error = JsonRefusal;

            $($methods)*

            fn end(self) -> Result<(), JsonRefusal> {
                Ok(())
            }
        }
    };
    ($name:ident by index: $method:ident) => {
        container!($name {
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), JsonRefusal> {
                self.next_index += 1;
                self.child(format_args!("[{}]", self.next_index - 1), value)
            }
        });
    };
    ($name:ident by name) => {
        container!($name {
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), JsonRefusal> {
                self.child(format_args!(".{name}"), value)
            }
        });
    };
}

container!(SerializeSeq by index: serialize_element);
container!(SerializeTuple by index: serialize_element);
container!(SerializeTupleStruct by index: serialize_field);
container!(SerializeTupleVariant by index: serialize_field);
container!(SerializeStruct by name);
container!(SerializeStructVariant by name);
container!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), JsonRefusal> {
        self.key = serde_json::to_string(key).map_err(ser::Error::custom)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), JsonRefusal> {
        self.child(format_args!("[{}]", self.key), value)
    }
});

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;
    use serde_json::Value;

    use super::JsonReader::{AnyProgram, SameType};

    #[derive(Serialize)]
    enum Nested {
        Unit,
        Newtype(Box<Self>),
        Tuple(Box<Self>, u8),
        Struct { inner: Box<Self> },
        Empty {},
    }

    #[test]
    fn a_depth_is_refused_exactly_if_it_cannot_be_read() {
        let wrappers: [fn(Box<Nested>) -> Nested; 3] =
            [Nested::Newtype, |inner| Nested::Tuple(inner, 0), |inner| Nested::Struct { inner }];
        for wrap in wrappers {
            for mut value in [Nested::Unit, Nested::Empty {}] {
                for _ in 0..130 {
                    let json = serde_json::to_string(&value).expect("is written");
                    let is_readable = serde_json::from_str::<Value>(&json).is_ok();
                    let verdicts = [SameType, AnyProgram].map(|reader| reader.check(&value).is_ok());
                    assert_eq!(verdicts, [is_readable; 2], "{json}");
                    value = wrap(Box::new(value));
                }
            }
        }
    }

    #[test]
    fn the_same_type_can_read_more_than_any_program() {
        fn verdicts(value: impl Serialize) -> [bool; 2] {
            [SameType, AnyProgram].map(|reader| reader.check(&value).is_ok())
        }

        assert_eq!(verdicts(u128::MAX), [true, false]);
        assert_eq!(verdicts(Some(f64::NAN)), [true, false]);
        assert_eq!(verdicts(Some([f64::NAN])), [false, false]);
        assert_eq!(verdicts(BTreeMap::from([(1, f32::INFINITY)])), [false, false]);
    }
}
