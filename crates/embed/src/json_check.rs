//! Finds values that `serde_json` writes but cannot read back.
//!
//! It writes an infinite number or NaN as `null`, and it writes any depth but reads only 127 levels. In a row, either
//! would stop every replica at the next read. A row's type need not implement `Deserialize` where it is written, so we
//! cannot simply try. Instead, a serializer that writes nothing walks through the value.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Error;

/// How deeply arrays and objects can be nested.
const DEPTH_MAX: u32 = 127;

/// Returns why the JSON of `value` could not be read back, if so.
pub(crate) fn check_readable(value: &impl Serialize) -> Result<(), Error> {
    value.serialize(Checker { depth: 0, is_optional: false })
}

#[derive(Clone, Copy)]
struct Checker {
    /// How many arrays and objects are around the value.
    depth: u32,
    /// Whether `null` can be read here, as `None`.
    is_optional: bool,
}

impl Checker {
    fn nested(self, levels: u32) -> Result<Self, Error> {
        if self.depth + levels > DEPTH_MAX {
            return Err(Error::custom(format_args!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        Ok(Self { depth: self.depth + levels, is_optional: false })
    }
}

macro_rules! accept {
    ($($method:ident($($argument:ty),*);)*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<(), Error> {
            Ok(())
        })*
    };
}

macro_rules! nest {
    ($($method:ident($($argument:ty),*) => $levels:literal;)*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            self.nested($levels)
        })*
    };
}

impl Serializer for Checker {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept! {
        serialize_bool(bool); serialize_char(char); serialize_str(&str); serialize_none(); serialize_unit();
        serialize_i8(i8); serialize_i16(i16); serialize_i32(i32); serialize_i64(i64); serialize_i128(i128);
        serialize_u8(u8); serialize_u16(u16); serialize_u32(u32); serialize_u64(u64); serialize_u128(u128);
        serialize_unit_struct(&'static str); serialize_unit_variant(&'static str, u32, &'static str);
    }

    // A variant with fields is an object around them.
    nest! {
        serialize_seq(Option<usize>) => 1;
        serialize_tuple(usize) => 1;
        serialize_tuple_struct(&'static str, usize) => 1;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) => 2;
        serialize_map(Option<usize>) => 1;
        serialize_struct(&'static str, usize) => 1;
        serialize_struct_variant(&'static str, u32, &'static str, usize) => 2;
    }

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        if number.is_finite() || self.is_optional {
            return Ok(());
        }
        Err(Error::custom(format_args!("it contains the number {number}")))
    }

    fn serialize_bytes(self, _: &[u8]) -> Result<(), Error> {
        self.nested(1).map(drop)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(Self { is_optional: true, ..self })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.nested(1)?)
    }
}

macro_rules! check_items {
    ($($kind:ident: $($method:ident($($name:ty)?)),+;)*) => {
        $(impl ser::$kind for Checker {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                value.serialize(*self)
            })+

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        })*
    };
}

check_items! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&'static str);
    SerializeStructVariant: serialize_field(&'static str);
}
