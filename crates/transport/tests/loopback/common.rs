//! What all tests here use: a transport with a handler that records everything, and ways to wait for a condition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;
use z4_env::Frame;
use z4_testkit::{ReservedPort, TIMEOUT, until};
use z4_transport::{
    BoxedFuture, Config, ConnectionPurpose, HandshakeRefusal, HostIdentity, PeerHandler, PeerStatus,
    ReceivedFrame, SizeLimits, TimingConfig, Transport,
};
use z4_types::{ClusterId, HostId};

/// A handler that passes everything that it receives to the test.
pub(crate) struct Recorder {
    /// Each call that is being answered has a clone.
    pub running: Arc<()>,
    arrivals: mpsc::UnboundedSender<(HostId, ReceivedFrame)>,
    /// The hosts to refuse, with the reason.
    pub refuse: Mutex<BTreeMap<HostId, HandshakeRefusal>>,
    /// The hosts that have refused us, with the reason.
    pub refused: Mutex<Vec<(HostId, HandshakeRefusal)>>,
}

impl PeerHandler for Recorder {
    fn admit(&self, peer: &HostIdentity, _purpose: ConnectionPurpose) -> Result<(), HandshakeRefusal> {
        self.refuse.lock().get(&peer.host).cloned().map_or(Ok(()), Err)
    }

    fn frame(&self, _from: &HostId, arrival: ReceivedFrame) {
        // At the end of a test, nobody receives this any more.
        let _ = self.arrivals.send((_from.clone(), arrival));
    }

    /// Answers with the name of the host that asked, followed by its request. There is no answer to the request
    /// "never", and a very long one to "long".
    fn answer(&self, from: HostIdentity, question: Bytes) -> BoxedFuture<'static, Bytes> {
        let running = Arc::clone(&self.running);
        Box::pin(async move {
            let _running = running;
            match &question[..] {
                b"never" => std::future::pending().await,
                b"long" => Bytes::from(vec![7; 3 << 20]),
                _ => Bytes::from([from.host.0.as_bytes(), b": ", &question].concat()),
            }
        })
    }

    fn refused(&self, by: &HostId, refusal: &HandshakeRefusal) {
        self.refused.lock().push((by.clone(), refusal.clone()));
    }
}

/// A host in a test.
pub(crate) struct Node {
    pub transport: Transport,
    pub address: String,
    pub recorder: Arc<Recorder>,
    pub arrivals: mpsc::UnboundedReceiver<(HostId, ReceivedFrame)>,
    /// Bound but not listening. It keeps other tests from getting the port after the transport has stopped.
    pub(crate) port: Arc<ReservedPort>,
}

pub(crate) fn host(name: &str) -> HostId {
    HostId(name.to_owned())
}

/// The default settings, except for short pauses before connecting again and long time limits.
pub(crate) fn config(name: &str) -> Config {
    z4_testkit::begin_test();
    let identity = HostIdentity {
        cluster: ClusterId(1),
        cluster_name: "test".into(),
        host: host(name),
        instance: 1,
        address: "127.0.0.1:0".into(),
    };
    let timing = TimingConfig {
        connect: Duration::from_secs(10),
        handshake: Duration::from_secs(10),
        beat: Duration::from_millis(100),
        silence: Duration::from_secs(20),
        calls_silence: Duration::from_secs(20),
        backoff_min: Duration::from_millis(2),
        backoff_max: Duration::from_millis(20),
        ..TimingConfig::default()
    };
    let sizes = SizeLimits { bulk_room_bytes: 64 << 20, ..SizeLimits::default() };
    Config { timing, sizes, ..Config::new(identity, 1) }
}

/// Starts a host on `port`, which may have belonged to another one.
pub(crate) fn start_on(config: Config, port: Arc<ReservedPort>) -> Node {
    let (sender, arrivals) = mpsc::unbounded_channel();
    let recorder = Arc::new(Recorder {
        running: Arc::default(),
        arrivals: sender,
        refuse: Mutex::default(),
        refused: Mutex::default(),
    });
    let transport = Transport::start(config, port.listen(), recorder.clone()).expect("a good configuration");
    Node { transport, address: port.address(), recorder, arrivals, port }
}

pub(crate) fn start_with(config: Config) -> Node {
    start_on(config, Arc::new(ReservedPort::reserve()))
}

pub(crate) fn start(name: &str) -> Node {
    start_with(config(name))
}

impl Node {
    /// Sets the hosts to connect to, by name and address.
    pub(crate) fn dial(&self, peers: &[(&str, &str)]) {
        let peers = peers.iter().map(|(name, address)| (host(name), (*address).to_owned())).collect();
        self.transport.set_peers(&peers);
    }

    /// Sends a message; if the queue is full, waits until it fits.
    pub(crate) async fn send(&self, to: &str, urgent: bool, body: &[u8]) {
        let to = host(to);
        until("the lane has room", async || self.transport.send(&to, Frame { urgent, body: body.to_vec() }))
            .await;
    }

    /// Waits for the next frame that this host receives, and returns it with the name of the sender.
    pub(crate) async fn next(&mut self) -> (HostId, ReceivedFrame) {
        timeout(TIMEOUT, self.arrivals.recv()).await.expect("a frame arrives").expect("the transport lives")
    }

    /// Waits for the next frame that this host receives, and returns its content.
    pub(crate) async fn body(&mut self) -> Vec<u8> {
        self.next().await.1.body.to_vec()
    }

    pub(crate) fn status_of(&self, name: &str) -> PeerStatus {
        self.transport.status().peers.remove(&host(name)).unwrap_or_default()
    }

    /// Waits until both connections to `name` exist.
    pub(crate) async fn connected(&self, name: &str) {
        until("both lanes are connected", async || {
            let status = self.status_of(name);
            status.urgent.connected && status.bulk.connected
        })
        .await;
    }

    /// Waits until both lanes from `name` are in our table. That host can call them connected a moment earlier.
    pub(crate) async fn accepted(&self, name: &str) {
        until("both lanes are accepted", async || {
            let status = self.status_of(name);
            status.from_urgent.connected && status.from_bulk.connected
        })
        .await;
    }

    /// Waits until connecting to `name` has failed with an error that contains `text`.
    pub(crate) async fn fails(&self, name: &str, text: &str) {
        until(text, async || {
            self.status_of(name).urgent.last_error.is_some_and(|error| error.contains(text))
        })
        .await;
    }
}
