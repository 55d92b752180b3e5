//! Tests what operations of the key-value machine cost.

mod pages;
mod steps;
