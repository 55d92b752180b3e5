//! The library as a program uses it, with real hosts.

mod calls;
mod long_work;
mod machines;
mod opening;
mod streams;
mod upgrades;
