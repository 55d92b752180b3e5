//! A TCP proxy that loses, delays or splits what passes through it.
//!
//! It copies with threads, because tokio's timers are too coarse for a delay of one millisecond.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// How much one direction of a connection has on its way.
const CHUNKS_MAX: usize = 256;
const CHUNK_BYTES: usize = 64 << 10;
/// Less than the header of a frame of HTTP/2.
const PIECE_BYTES: usize = 7;

/// What the network does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Network {
    #[default]
    Healthy,
    /// Connections are accepted, but nothing arrives, not even their end.
    Silent,
    /// Requests arrive, and answers do not.
    LosesAnswers,
    /// Data is sent a few bytes at a time.
    Splits,
    /// Data takes this long in each direction.
    Delays(Duration),
    /// Each direction carries a megabit a second.
    Narrow,
    /// Bandwidth is limited to 0.5 Mbit/s in each direction, so 1 MB takes 16 seconds.
    Crawling,
}

impl Network {
    fn byte_time(self) -> Option<Duration> {
        match self {
            Self::Narrow => Some(Duration::from_micros(8)),
            Self::Crawling => Some(Duration::from_micros(16)),
            _ => None,
        }
    }
}

/// See the documentation of the module. Dropping it closes its port and its connections.
pub(crate) struct Proxy {
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
    accepting: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    target: String,
    network: Network,
    /// Both sockets of each connection since the last cut.
    sockets: Vec<Arc<TcpStream>>,
    /// How many connections clients have opened and not closed.
    open: usize,
    /// How often data has come from a client.
    requests: usize,
}

impl Proxy {
    pub(crate) async fn to(target: &str) -> io::Result<Self> {
        Self::at("127.0.0.1:0", target).await
    }

    pub(crate) async fn at(address: &str, target: &str) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?.to_string();
        let state = Arc::new(Mutex::new(State { target: target.to_owned(), ..State::default() }));

        let shared = Arc::clone(&state);
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                // If the target is away, the client sees its connection close.
                drop(connect(client, &shared).await);
            }
        });
        Ok(Self { address, state, accepting })
    }

    pub(crate) fn set(&self, network: Network) {
        self.state.lock().network = network;
    }

    /// Closes all connections, because they may have lost data. New ones work.
    pub(crate) fn cut(&self) {
        self.cut_to(Network::Healthy);
    }

    /// Closes all connections, and gives new ones this network.
    pub(crate) fn cut_to(&self, network: Network) {
        let mut state = self.state.lock();
        for socket in state.sockets.drain(..) {
            drop(socket.shutdown(Shutdown::Both));
        }
        state.network = network;
    }

    /// Closes all connections, and leads new ones to `target`.
    pub(crate) fn redirect(&self, target: &str) {
        self.state.lock().target = target.to_owned();
        self.cut();
    }

    pub(crate) fn connections(&self) -> usize {
        self.state.lock().open
    }

    /// Returns how often data has come from a client.
    pub(crate) fn requests(&self) -> usize {
        self.state.lock().requests
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
        self.cut();
    }
}

async fn connect(client: tokio::net::TcpStream, state: &Arc<Mutex<State>>) -> io::Result<()> {
    let target = state.lock().target.clone();
    let host = Arc::new(tokio::net::TcpStream::connect(target).await?.into_std()?);
    let client = Arc::new(client.into_std()?);
    for socket in [&client, &host] {
        socket.set_nonblocking(false)?;
        socket.set_nodelay(true)?;
        state.lock().sockets.push(Arc::clone(socket));
    }
    state.lock().open += 1;

    for (from, to, is_request) in [(Arc::clone(&client), Arc::clone(&host), true), (host, client, false)] {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
        let state = Arc::clone(state);
        std::thread::spawn(move || receive(&from, &sender, &state, is_request));
        std::thread::spawn(move || deliver(chunks, &to));
    }
    Ok(())
}

/// Data on its way. Without any bytes, it is the end of the connection.
struct Chunk {
    bytes: Vec<u8>,
    sent_at: Instant,
    network: Network,
}

fn receive(mut from: &TcpStream, chunks: &mpsc::SyncSender<Chunk>, state: &Mutex<State>, is_request: bool) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let count = from.read(&mut buffer).unwrap_or(0);
        state.lock().requests += usize::from(is_request);

        let network = state.lock().network;
        let is_lost = network == Network::Silent || (network == Network::LosesAnswers && !is_request);
        if !is_lost {
            drop(chunks.send(Chunk { bytes: buffer[..count].to_vec(), sent_at: Instant::now(), network }));
        }
        if count == 0 {
            state.lock().open -= usize::from(is_request);
            return;
        }
    }
}

fn deliver(chunks: mpsc::Receiver<Chunk>, mut to: &TcpStream) -> io::Result<()> {
    for Chunk { bytes, sent_at, network } in chunks {
        if let Network::Delays(delay) = network {
            std::thread::sleep(delay.saturating_sub(sent_at.elapsed()));
        }
        if bytes.is_empty() {
            return to.shutdown(Shutdown::Write);
        }
        for piece in bytes.chunks(if network == Network::Splits { PIECE_BYTES } else { CHUNK_BYTES }) {
            if let Some(byte_time) = network.byte_time() {
                // This sleep is the link's bandwidth limit.
                std::thread::sleep(byte_time * piece.len() as u32);
            }
            to.write_all(piece)?;
        }
    }
    Ok(())
}
