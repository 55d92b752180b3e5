//! Fields that the calls between hosts have gained in a later cluster version (ADR-0040).
//!
//! These calls are encoded by position, so an older host cannot skip a field that it does not know. The sender must
//! leave it out. The field can be deep inside an answer, and `serde` cannot pass an argument down to it. So the version
//! is kept in a variable of the thread while one value is written or read.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

thread_local! {
    /// The number of the cluster version that this thread writes or reads. Other uses of `serde` get all fields.
    static WIRE_VERSION: Cell<u8> = const { Cell::new(u8::MAX) };
}

/// Marks a field as new in the cluster version `VERSION`: `#[serde(with = "z4_types::SinceVersion::<3>")]`.
///
/// In older versions the field takes no bytes, and the receiver gets its default. So a call must refuse a request that
/// depends on the field until the cluster has that version.
#[derive(Debug)]
pub struct SinceVersion<const VERSION: u8>;

impl<const VERSION: u8> SinceVersion<VERSION> {
    /// Writes the field, or nothing.
    pub fn serialize<S: Serializer>(field: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
        if WIRE_VERSION.get() >= VERSION { field.serialize(serializer) } else { serializer.serialize_unit() }
    }

    /// Reads the field, or returns its default.
    pub fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        if WIRE_VERSION.get() >= VERSION { T::deserialize(deserializer) } else { Ok(T::default()) }
    }
}

/// Runs `work`, which writes or reads a value, with only the fields of the cluster version with this `number`.
pub fn with_wire_version<T>(number: u8, work: impl FnOnce() -> T) -> T {
    /// Puts the previous version back, also after a panic.
    struct Restore(u8);

    impl Drop for Restore {
        fn drop(&mut self) {
            WIRE_VERSION.set(self.0);
        }
    }

    let _restore = Restore(WIRE_VERSION.replace(number));
    work()
}
