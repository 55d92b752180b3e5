//! Finds the schema of a type, by letting it deserialize itself and noting what it asks for.
//!
//! Every list gets one item, and every option a value. An enum can be only one variant at a time, so the type is read
//! again for each of the others. Each variant is a fact of its own, under the path that leads to it:
//! ```text
//! answer           => {id: u64, state: enum of 2}
//! answer.state#0   => Waiting
//! answer.state#1   => Leased {until: u64}
//! ```
//! The names of types are left out, so types can be renamed and moved. Those of fields and variants are not sent
//! either, but they are the only sign that two of the same type were swapped.

use std::collections::BTreeMap;

use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Visitor};
use z4_types::BucketSet;

use crate::RecordedFacts;

/// Only a recursive type has a longer path.
const PATH_BYTES_MAX: usize = 400;

/// Which variant to take for the enum at each path. For all others it is the first.
type Choices = BTreeMap<String, usize>;

/// Returns the schema of `T`, with paths that begin with `root`. The `later_variants`, as `Enum::Variant`, are left out
/// if they are at the end of their enum.
#[must_use]
pub fn schema<T: DeserializeOwned>(root: &str, later_variants: &[&'static str]) -> RecordedFacts {
    let mut tracer = Tracer { path: root.into(), later_variants: later_variants.into(), ..Tracer::default() };
    loop {
        if let Err(error) = T::deserialize(&mut tracer) {
            panic!("cannot find the schema of {}: {error}", tracer.path);
        }
        tracer.facts.insert(root.into(), std::mem::take(&mut tracer.text));
        let Some(choices) = tracer.untried.pop() else { return tracer.facts };
        tracer.choices = choices;
    }
}

#[derive(Default)]
struct Tracer {
    facts: RecordedFacts,
    /// Where in the type we are.
    path: String,
    /// What was read of the current variant, or of the root.
    text: String,
    choices: Choices,
    /// The ways to the variants that were not read yet.
    untried: Vec<Choices>,
    later_variants: Vec<&'static str>,
}

impl Tracer {
    /// Reads a part of the type. Returns its value and its schema.
    fn part<T>(
        &mut self,
        step: &str,
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<(T, String), Error> {
        assert!(self.path.len() < PATH_BYTES_MAX, "{} is recursive", self.path);
        let outer = std::mem::take(&mut self.text);
        self.path += step;
        let value = read(self)?;
        self.path.truncate(self.path.len() - step.len());
        Ok((value, std::mem::replace(&mut self.text, outer)))
    }

    /// Returns the variant to read at the current path. At the first visit, plans to come back for the others.
    fn choose(&mut self, name: &str, variants: &[&str]) -> usize {
        let is_known = |variant| !self.later_variants.contains(&format!("{name}::{variant}").as_str());
        let count = variants.iter().rposition(is_known).map_or(0, |last| last + 1);
        self.text += &format!("enum of {count}");

        if !self.facts.contains_key(&format!("{}#0", self.path)) {
            for other in 1..count {
                let mut choices = self.choices.clone();
                choices.insert(self.path.clone(), other);
                self.untried.push(choices);
            }
        }
        self.choices.get(&self.path).copied().unwrap_or(0)
    }

    /// Reads `count` items, and writes their schemas between two brackets. Only the fields of a struct have `names`.
    fn items<T>(
        &mut self,
        [open, close]: [&str; 2],
        count: usize,
        names: &[&str],
        read: impl FnOnce(&mut Items<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut items = Items { tracer: self, positions: 0..count, names, schemas: Vec::new() };
        let value = read(&mut items)?;
        let schemas = items.schemas.join(", ");
        self.text += &format!("{open}{schemas}{close}");
        Ok(value)
    }
}

macro_rules! scalars {
    ($($method:ident $name:literal $visit:ident($($sample:expr)?);)*) => {$(
        fn $method<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
            self.text += $name;
            visitor.$visit($($sample)?)
        }
    )*};
}

impl Deserializer<'static> for &mut Tracer {
    type Error = Error;

    // Some types check what they read, so the samples must suit all of them.
    scalars! {
        deserialize_unit "()" visit_unit();
        deserialize_bool "bool" visit_bool(true);
        deserialize_u8 "u8" visit_u8(1);
        deserialize_u16 "u16" visit_u16(1);
        deserialize_u32 "u32" visit_u32(1);
        deserialize_u64 "u64" visit_u64(1);
        deserialize_u128 "u128" visit_u128(1);
        deserialize_i8 "i8" visit_i8(1);
        deserialize_i16 "i16" visit_i16(1);
        deserialize_i32 "i32" visit_i32(1);
        deserialize_i64 "i64" visit_i64(1);
        deserialize_i128 "i128" visit_i128(1);
        deserialize_f32 "f32" visit_f32(1.0);
        deserialize_f64 "f64" visit_f64(1.0);
        deserialize_char "char" visit_char('a');
        deserialize_str "text" visit_borrowed_str("a");
        deserialize_string "text" visit_borrowed_str("a");
        deserialize_bytes "bytes" visit_borrowed_bytes(BucketSet::NONE.as_bytes());
        deserialize_byte_buf "bytes" visit_borrowed_bytes(b"a");
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'static>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("postcard cannot read this type either"))
    }

    fn deserialize_identifier<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.text += "?";
        visitor.visit_some(self)
    }

    fn deserialize_unit_struct<V: Visitor<'static>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.items(["[", "]"], 1, &[], |items| visitor.visit_seq(items))
    }

    fn deserialize_map<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.items(["map(", ")"], 2, &[], |items| visitor.visit_map(items))
    }

    fn deserialize_tuple<V: Visitor<'static>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.items(["(", ")"], count, &[], |items| visitor.visit_seq(items))
    }

    fn deserialize_tuple_struct<V: Visitor<'static>>(
        self,
        _: &str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.items(["{", "}"], fields.len(), fields, |items| visitor.visit_seq(items))
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        name: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let index = self.choose(name, variants);
        let (value, content) =
            self.part(&format!("#{index}"), |tracer| visitor.visit_enum(Variant { tracer, index }))?;
        let variant = format!("{} {content}", variants[index]);
        self.facts.insert(format!("{}#{index}", self.path), variant.trim_end().into());
        Ok(value)
    }
}

/// The fields of a struct or a tuple, the one item of a list, or the one key and value of a map.
struct Items<'a> {
    tracer: &'a mut Tracer,
    positions: std::ops::Range<usize>,
    names: &'a [&'a str],
    schemas: Vec<String>,
}

impl de::SeqAccess<'static> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(position) = self.positions.next() else { return Ok(None) };
        let name = self.names.get(position);
        let step = name.map_or(format!(".{position}"), |name| format!(".{name}"));
        let (value, schema) = self.tracer.part(&step, |tracer| seed.deserialize(tracer))?;
        match name {
            // A field of a later cluster version reads nothing.
            _ if schema.is_empty() => {}
            Some(name) => self.schemas.push(format!("{name}: {schema}")),
            None => self.schemas.push(schema),
        }
        Ok(Some(value))
    }
}

impl de::MapAccess<'static> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<S::Value, Error> {
        Ok(de::SeqAccess::next_element_seed(self, seed)?.expect("a value follows its key"))
    }
}

struct Variant<'a> {
    tracer: &'a mut Tracer,
    index: usize,
}

impl de::EnumAccess<'static> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::new(self.index as u32))?, self))
    }
}

impl de::VariantAccess<'static> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.tracer)
    }

    fn tuple_variant<V: Visitor<'static>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.tracer.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'static>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.tracer.deserialize_struct("", fields, visitor)
    }
}
