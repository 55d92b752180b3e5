//! Tests expressions and their slots through the public interface.

mod dst;
mod properties;
mod slots;
mod syntax;
