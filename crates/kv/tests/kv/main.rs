//! Tests what operations of the key-value machine cost.

mod costs;
mod pages;
mod steps;
