//! Tests with real hosts, whose doors are called like those of an etcd.

mod caller;
mod cases;
mod client;
mod failover;
mod hosts;
mod learners;
mod limits;
mod lock_waits;
mod operation;
mod rights;
mod users;
mod values;

#[test]
fn the_proto_files_have_all_that_was_released() {
    z4_golden::pin_proto("proto-etcd", crate::DESCRIPTORS);
}
