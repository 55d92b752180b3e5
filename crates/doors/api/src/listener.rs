//! Opens this API in a program that embeds a host, so that `z4t` works against it.

use std::io;
use std::time::Duration;

use tokio::sync::watch;
use z4_host::{Config, HostHandle};
use z4_port::PortBuilder;
use z4_service::{API, Service};

use crate::door::open;

/// How often we check whether the host is stopping.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A port for `z4t` and the client library. It is bound before the host starts, because the host tells the others its
/// address.
///
/// ```no_run
/// # async fn example(mut config: z4_host::Config) -> Result<(), Box<dyn std::error::Error>> {
/// let api = z4_api::Listener::bind("127.0.0.1:6355", &mut config).await?;
/// let host = z4_host::Host::start(config).await?;
/// tokio::spawn(api.serve(host.handle().clone()));
/// # Ok(())
/// # }
/// ```
///
/// Unless the host has a secret ([`Config::with_secret`]), whoever can reach the port can delete shards.
#[derive(Debug)]
pub struct Listener {
    socket: z4_net::Listener,
    address: String,
}

impl Listener {
    /// Listens on `address`, and records in `config` where others reach it. For `0.0.0.0`, that is the machine in
    /// `config.advertise`. With port 0, the system chooses a port.
    ///
    /// # Errors
    /// If the address is not valid or is in use.
    pub async fn bind(address: &str, config: &mut Config) -> io::Result<Self> {
        let explained =
            |error: io::Error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"));
        let socket = z4_net::Listener::bind(address).await.map_err(explained)?;
        let local = socket.local_addr()?;
        let reached_at = match config.advertise.rsplit_once(':') {
            Some((machine, _)) if local.ip().is_unspecified() => format!("{machine}:{}", local.port()),
            _ => local.to_string(),
        };
        let address = config.doors.entry(API.to_owned()).or_insert(reached_at).clone();
        Ok(Self { socket, address })
    }

    /// Returns the address for `z4t -t`, as host:port.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Starts the service of the host, and answers calls until the host stops.
    pub async fn serve(self, handle: impl Into<HostHandle>) {
        let (handle, (stop, stopping)): (HostHandle, _) = (handle.into(), watch::channel(false));
        let mut port = PortBuilder::new(Service::start(handle.clone(), stopping));
        open(&mut port);
        let stop_with_host = async {
            while !handle.is_stopping() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            stop.send_replace(true);
        };
        tokio::join!(port.serve(self.socket), stop_with_host);
    }
}
