//! Tests of the SQL engine through its public interface, over a few rows in memory.

mod bounds;
mod costs;
mod differential;
mod fixture;
mod limits;
mod mysql;
mod regexes;
mod sessions;
