//! Writes Rust values as protobuf messages, and reads them back. `prost` does the varints and the keys of fields.
//!
//! A message is a list of fields, each with a number and a [`Wire`] value. A type that makes one such value is a
//! [`Value`]. A [`Field`] of a struct makes any number of them: none for `None`, one for each item of a list.
//!
//! # Caveats
//! - Reading is lenient: it overlooks unknown fields, and takes a value of the wrong type as zero. The caller finds
//!   all that by encoding the result again.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// An error: these bytes are not a registry, or not a command, in a format that this version knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the registry cannot be read: {0}")]
pub struct MalformedRecord(pub(super) &'static str);

const CUT_SHORT: MalformedRecord = MalformedRecord("cut short");

/// One value, as protobuf sees it. Texts and messages are bytes.
pub(super) enum Wire<'a> {
    Number(u64),
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Wire<'a> {
    /// Returns the message with the fields that `write` appends.
    pub(super) fn message(write: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut fields = Vec::new();
        write(&mut fields);
        Self::Bytes(fields.into())
    }

    /// Takes a length and that many bytes from the front of `rest`.
    pub(super) fn read_bytes(rest: &mut &'a [u8]) -> Result<Self, MalformedRecord> {
        let length = prost::decode_length_delimiter(&mut *rest).map_err(|_| CUT_SHORT)?;
        Ok(Self::Bytes(rest.split_off(..length).ok_or(CUT_SHORT)?.into()))
    }

    pub(super) fn number(&self) -> u64 {
        if let Self::Number(number) = self { *number } else { 0 }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        if let Self::Bytes(bytes) = self { bytes } else { &[] }
    }

    pub(super) fn write_field(&self, number: u32, out: &mut Vec<u8>) {
        let is_number = matches!(self, Self::Number(_));
        encode_key(number, if is_number { WireType::Varint } else { WireType::LengthDelimited }, out);
        self.write(out);
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Number(number) => encode_varint(*number, out),
            Self::Bytes(bytes) => {
                encode_varint(bytes.len() as u64, out);
                out.extend_from_slice(bytes);
            }
        }
    }
}

/// The fields of a message that is being read, with their numbers.
pub(super) struct Message<'a>(pub(super) Vec<(u32, Wire<'a>)>);

impl<'a> Message<'a> {
    pub(super) fn parse(wire: &'a Wire<'_>) -> Result<Self, MalformedRecord> {
        let (mut rest, mut fields) = (wire.bytes(), Vec::new());
        while !rest.is_empty() {
            fields.push(match decode_key(&mut rest) {
                Ok((number, WireType::Varint)) => {
                    (number, Wire::Number(decode_varint(&mut rest).map_err(|_| CUT_SHORT)?))
                }
                Ok((number, WireType::LengthDelimited)) => (number, Wire::read_bytes(&mut rest)?),
                _ => return Err(MalformedRecord("a field is neither a number nor bytes")),
            });
        }
        Ok(Self(fields))
    }

    pub(super) fn first(&self, number: u32) -> Option<&Wire<'a>> {
        self.0.iter().find(|field| field.0 == number).map(|field| &field.1)
    }

    pub(super) fn repeated<T: Value, All: FromIterator<T>>(
        &self,
        number: u32,
    ) -> Result<All, MalformedRecord> {
        self.0.iter().filter(|field| field.0 == number).map(|field| T::from_wire(&field.1)).collect()
    }
}

/// A type that is written as one number, text or message.
pub(super) trait Value: Sized {
    fn to_wire(&self) -> Wire<'_>;
    fn from_wire(wire: &Wire<'_>) -> Result<Self, MalformedRecord>;
}

/// A type that a field of a message can have.
pub(super) trait Field: Sized {
    fn write(&self, number: u32, out: &mut Vec<u8>);
    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord>;
}

/// A single value is left out if it is zero or empty.
impl<T: Value> Field for T {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        let wire = self.to_wire();
        if wire.number() != 0 || !wire.bytes().is_empty() {
            wire.write_field(number, out);
        }
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        Self::from_wire(message.first(number).unwrap_or(&Wire::Number(0)))
    }
}

impl<T: Value> Field for Option<T> {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|item| item.to_wire().write_field(number, out));
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        message.first(number).map(T::from_wire).transpose()
    }
}

impl<T: Value> Field for Vec<T> {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|item| item.to_wire().write_field(number, out));
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        message.repeated(number)
    }
}

impl<T: Value + Ord> Field for BTreeSet<T> {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|item| item.to_wire().write_field(number, out));
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        message.repeated(number)
    }
}

impl<K: Value + Ord, V: Value> Field for BTreeMap<K, V> {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|(key, value)| pair(key, value).write_field(number, out));
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        message.repeated(number)
    }
}

fn pair(first: &impl Value, second: &impl Value) -> Wire<'static> {
    Wire::message(|out| {
        first.write(1, out);
        second.write(2, out);
    })
}

impl<A: Value, B: Value> Value for (A, B) {
    fn to_wire(&self) -> Wire<'_> {
        pair(&self.0, &self.1)
    }

    fn from_wire(wire: &Wire<'_>) -> Result<Self, MalformedRecord> {
        let message = Message::parse(wire)?;
        Ok((A::read(1, &message)?, B::read(2, &message)?))
    }
}

impl<T: Value> Value for Box<T> {
    fn to_wire(&self) -> Wire<'_> {
        T::to_wire(self)
    }

    fn from_wire(wire: &Wire<'_>) -> Result<Self, MalformedRecord> {
        T::from_wire(wire).map(Self::new)
    }
}

/// Implements [`Value`] from two expressions: how to write a value, and how to read it.
macro_rules! values {
    ($($type:ty: |$value:ident| $write:expr, |$wire:ident| $read:expr;)*) => {$(
        impl Value for $type {
            fn to_wire(&self) -> Wire<'_> {
                let $value = self;
                $write
            }

            fn from_wire($wire: &Wire<'_>) -> Result<Self, MalformedRecord> {
                $read
            }
        }
    )*};
}

values! {
    bool: |flag| Wire::Number((*flag).into()), |wire| Ok(wire.number() != 0);
    u32: |number| Wire::Number((*number).into()),
        |wire| wire.number().try_into().map_err(|_| MalformedRecord("a number is too large"));
    u64: |number| Wire::Number(*number), |wire| Ok(wire.number());
    u128: |number| Wire::Bytes(number.to_le_bytes().to_vec().into()),
        |wire| wire.bytes().try_into().map(Self::from_le_bytes).map_err(|_| CUT_SHORT);
    Vec<u8>: |bytes| Wire::Bytes(bytes.into()), |wire| Ok(wire.bytes().into());
    String: |text| Wire::Bytes(text.as_bytes().into()),
        |wire| Self::from_utf8(wire.bytes().into()).map_err(|_| MalformedRecord("text is not UTF-8"));
}

/// Writes structs that have one unnamed field as that field.
macro_rules! wrappers {
    ($($type:ty),*) => {
        values! { $($type: |wrapper| wrapper.0.to_wire(), |wire| Value::from_wire(wire).map(Self);)* }
    };
}

/// Writes structs as messages. A struct with a field that is not listed does not compile.
macro_rules! messages {
    ($($type:ty { $($number:literal $field:ident),* })*) => {
        values! {$(
            $type: |value| Wire::message(|out| { $(value.$field.write($number, out);)* }),
            |wire| {
                let message = Message::parse(wire)?;
                Ok(Self { $($field: Field::read($number, &message)?),* })
            };
        )*}
    };
}

/// Writes enums without data as numbers. `$unknown` is the error for any other number.
macro_rules! enums {
    ($($type:ty, $unknown:literal { $($number:literal $variant:ident),* })*) => {
        values! {$(
            $type: |value| Wire::Number(match value { $(Self::$variant => $number),* }),
            |wire| match wire.number() {
                $($number => Ok(Self::$variant),)*
                _ => Err(MalformedRecord($unknown)),
            };
        )*}
    };
}

/// Writes enums with data as protobuf's `oneof`: a message with one field, whose number names the variant. The value of
/// that field is a message with the variant's data.
macro_rules! one_of {
    ($($type:ty, $unknown:literal {
        $($kind:literal $variant:ident $({ $($number:literal $field:ident),* })? $((1 $only:ident))?)*
    })*) => {
        values! {$(
            $type: |value| Wire::message(|out| match value {$(
                Self::$variant $({ $($field),* })? $(($only))? => {
                    #[allow(unused_variables, reason = "a variant may have no data")]
                    let data = Wire::message(|out| {
                        $($($field.write($number, out);)*)?
                        $($only.write(1, out);)?
                    });
                    data.write_field($kind, out);
                }
            )*}),
            |wire| match &Message::parse(wire)?.0[..] {
                $([($kind, data)] => {
                    #[allow(unused_variables, reason = "a variant may have no data")]
                    let data = Message::parse(data)?;
                    $($(let $field = Field::read($number, &data)?;)*)?
                    $(let $only = Field::read(1, &data)?;)?
                    Ok(Self::$variant $({ $($field),* })? $(($only))?)
                })*
                _ => Err(MalformedRecord($unknown)),
            };
        )*}
    };
}

pub(super) use {enums, messages, one_of, values, wrappers};
