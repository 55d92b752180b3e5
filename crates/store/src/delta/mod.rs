//! Changes in memory since the last checkpoint, in sorted layers.

mod key;
mod layer;
mod leaf;
pub(crate) mod rotated;
mod rows;
mod slot;
mod undo;

pub(crate) use key::Key;
pub(crate) use layer::Layer;
pub(crate) use rows::Range;
pub(crate) use slot::Slot;
pub(crate) use undo::{UndoLog, UndoLogSize};
