//! A host can come back under another address, as containers often do.

use crate::formed;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_restarts_with_a_new_address_rejoins_by_itself() {
    let mut machines = formed().await;
    let moved = &mut machines.all[2];
    moved.stop();
    let _old = moved.change_ports();
    moved.start();
    let (id, address) = (moved.id(), moved.peer.address());
    machines
        .agree("all know the new address", |registry| {
            registry.host(&id).is_some_and(|host| host.address == address)
        })
        .await;
}
