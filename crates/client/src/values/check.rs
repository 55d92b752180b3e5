//! A serde serializer that writes nothing, and finds the parts of a value that JSON would not carry intact.

use std::fmt::{self, Display};

use serde::ser::{self, Serialize};

/// The deepest nesting that `serde_json` reads. The limit also ends a cycle before it overflows the stack.
const DEPTH_MAX: usize = 127;

/// Returns the first part of a value that we refuse.
pub(super) fn check<T: Serialize + ?Sized>(value: &T) -> Result<(), Refusal> {
    value.serialize(Checker::at(0))
}

/// What is wrong with a value, and where.
#[derive(Debug)]
pub(super) struct Refusal {
    /// Such as `.items[3]`. It is built on the way out, so a good value costs nothing.
    path: String,
    why: String,
}

impl Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "value{:.200}: {}", self.path, self.why)
    }
}

impl std::error::Error for Refusal {}

impl ser::Error for Refusal {
    fn custom<T: Display>(why: T) -> Self {
        Self { path: String::new(), why: why.to_string() }
    }
}

fn refuse_unless(is_good: bool, why: fmt::Arguments<'_>) -> Result<(), Refusal> {
    if is_good { Ok(()) } else { Err(ser::Error::custom(why)) }
}

/// Checks one value. For a container, it also serves as the state between the elements.
struct Checker {
    depth: usize,
    next_index: usize,
    /// The key of the map entry whose value comes next, as JSON.
    key: String,
}

impl Checker {
    fn at(depth: usize) -> Self {
        Self { depth, next_index: 0, key: String::new() }
    }

    fn child<T: Serialize + ?Sized>(&self, step: fmt::Arguments<'_>, value: &T) -> Result<(), Refusal> {
        refuse_unless(self.depth < DEPTH_MAX, format_args!("it is nested too deeply, or contains itself"))?;
        let checked = value.serialize(Self::at(self.depth + 1));
        checked.map_err(|Refusal { path, why }| Refusal { path: format!("{step}{path}"), why })
    }
}

/// Implements the methods for values that JSON always carries intact.
macro_rules! accept {
    ($($method:ident($($argument:ty),*);)*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<(), Refusal> {
            Ok(())
        }
    )*};
}

/// Implements the methods that begin a container.
macro_rules! open {
    ($($method:ident($($argument:ty),*) -> $state:ident;)*) => {$(
        type $state = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, Refusal> {
            Ok(self)
        }
    )*};
}

impl ser::Serializer for Checker {
    type Ok = ();
    type Error = Refusal;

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

    open! {
        serialize_seq(Option<usize>) -> SerializeSeq;
        serialize_tuple(usize) -> SerializeTuple;
        serialize_tuple_struct(&'static str, usize) -> SerializeTupleStruct;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> SerializeTupleVariant;
        serialize_map(Option<usize>) -> SerializeMap;
        serialize_struct(&'static str, usize) -> SerializeStruct;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> SerializeStructVariant;
    }

    // We do not write integers that our own reader refuses.
    fn serialize_i128(self, number: i128) -> Result<(), Refusal> {
        let fits = i64::try_from(number).is_ok() || u64::try_from(number).is_ok();
        refuse_unless(fits, format_args!("the integer {number} has more than 64 bits; send it as a string"))
    }

    fn serialize_u128(self, number: u128) -> Result<(), Refusal> {
        let fits = u64::try_from(number).is_ok();
        refuse_unless(fits, format_args!("the integer {number} has more than 64 bits; send it as a string"))
    }

    fn serialize_f32(self, number: f32) -> Result<(), Refusal> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Refusal> {
        refuse_unless(number.is_finite(), format_args!("JSON cannot express {number}"))
    }

    fn serialize_bytes(self, _: &[u8]) -> Result<(), Refusal> {
        Err(ser::Error::custom("JSON cannot express bytes; encode them as a string, such as base64"))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Refusal> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Refusal> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Refusal> {
        self.child(format_args!(".{variant}"), value)
    }
}

/// Implements one of serde's traits for the elements of a container.
macro_rules! container {
    ($name:ident { $($methods:tt)* }) => {
        impl ser::$name for Checker {
            type Ok = ();
            type Error = Refusal;

            $($methods)*

            fn end(self) -> Result<(), Refusal> {
                Ok(())
            }
        }
    };
    ($name:ident by index: $method:ident) => {
        container!($name {
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
                self.next_index += 1;
                self.child(format_args!("[{}]", self.next_index - 1), value)
            }
        });
    };
    ($name:ident by name) => {
        container!($name {
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Refusal> {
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
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Refusal> {
        self.key = serde_json::to_string(key).map_err(ser::Error::custom)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        self.child(format_args!("[{}]", self.key), value)
    }
});
