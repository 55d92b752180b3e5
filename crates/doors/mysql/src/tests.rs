//! Tests through the door, with real hosts on loopback. What statements mean is tested in `z4-sql`.

mod cluster;
mod fuzz;
mod hosts;
mod limits;
mod logins;
mod rights;
mod secured;
mod sessions;
mod tables;

#[test]
fn calls_between_hosts_have_the_released_names_and_fields() {
    use crate::views::{CLOSE, OPEN, READ};

    let names = [OPEN, READ, CLOSE].map(|name| (name.to_owned(), "is offered".to_owned()));
    z4_golden::pin("sql-calls", &names.into(), "Hosts of that release call these names, so keep them.");
    z4_golden::pin_proto("proto-sql", include_bytes!(concat!(env!("OUT_DIR"), "/views.bin")));
}
