//! A host can come back under another address, as containers often do.

use tokio::net::TcpListener;

use crate::machines;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_restarts_with_a_new_address_rejoins_by_itself() {
    let (mut machines, listeners) = machines(3).await;
    let peers: Vec<_> = machines.all.iter().map(|machine| (machine.id(), machine.address())).collect();
    for (machine, listener) in machines.all.iter_mut().zip(listeners) {
        machine.config.initial_peers = peers.clone();
        machine.start(listener);
    }
    machines.have_voters(3).await;

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let moved = &mut machines.all[2];
    moved.stop();
    moved.config.advertise = listener.local_addr().expect("bound").to_string();
    moved.start(listener);
    let (id, address) = (moved.id(), moved.address());
    machines
        .agree("all know the new address", |registry| {
            registry.host(&id).is_some_and(|host| host.address == address)
        })
        .await;
}
