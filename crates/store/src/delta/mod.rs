//! Changes in memory since the last checkpoint, in sorted layers.

mod key;
mod layer;
pub(crate) mod rotated;
mod slot;

pub(crate) use key::Key;
pub(crate) use layer::Layer;
pub(crate) use slot::Slot;
