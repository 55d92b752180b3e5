//! Tests the end of a transport.

use std::net::TcpListener;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};

use z4_testkit::until;

use crate::common::start;

/// Tries to listen at the very moment when it is woken, as a task on another thread could.
struct Successor {
    address: String,
    got_port: OnceLock<bool>,
}

impl Wake for Successor {
    fn wake(self: Arc<Self>) {
        self.got_port.get_or_init(|| TcpListener::bind(&self.address).is_ok());
    }
}

#[tokio::test]
async fn the_port_is_free_as_soon_as_shutdown_returns() {
    let a = start("a");
    let successor = Arc::new(Successor { address: a.address, got_port: OnceLock::new() });
    let (shutdown, waker) = (pin!(a.transport.shutdown()), Waker::from(Arc::clone(&successor)));
    assert!(shutdown.poll(&mut Context::from_waker(&waker)).is_pending());
    until("the transport has ended", async || successor.got_port.get().is_some()).await;
    assert_eq!(successor.got_port.get(), Some(&true));
}
