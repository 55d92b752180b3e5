//! A very small, blocking MySQL client, for the tests of this door and for `z4-bench sql`.
//!
//! The benchmark uses it for both z4 and MariaDB, so the client costs the same in both figures. Tests can also send
//! packets that no real client would.
//!
//! # Not here
//! - What applications need, such as types, pools and TLS. They use the driver that they already have.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

pub use z4_sql::{Error, Result};

use crate::auth_methods::AuthMethod;
use crate::errno::malformed;
use crate::wire::decode::{Reader, capability};
use crate::wire::encode::{PAYLOAD_MAX, Packets};

/// The longest wait for a packet.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The bytes of a connection. Tests put TLS here.
pub(crate) trait Wire: Read + Write + Send {}

impl<T: Read + Write + Send> Wire for T {}

/// A connection to a server.
pub struct Client {
    pub(crate) stream: BufReader<Box<dyn Wire>>,
    sequence: u8,
}

impl Client {
    /// Connects and logs in.
    ///
    /// # Errors
    /// The error of the server, or 2013 if the connection fails.
    pub fn connect(address: &str, user: &str, password: &str) -> Result<Self> {
        Self::connect_by(AuthMethod::Native, address, user, password)
    }

    /// Runs a statement, and returns its rows as text. NULL is `NULL`.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn query(&mut self, statement: &str) -> Result<Vec<Vec<String>>> {
        self.command(&[&[3], statement.as_bytes()])?;
        self.result()?.iter().map(|row| text_row(row).ok_or_else(malformed)).collect()
    }

    /// Connects without logging in.
    pub(crate) fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).map_err(lost)?;
        stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(TIMEOUT))).map_err(lost)?;
        Ok(Self::over(stream, 0))
    }

    /// Returns a client whose next packet has the number `sequence`.
    pub(crate) fn over(wire: impl Wire + 'static, sequence: u8) -> Self {
        Self { stream: BufReader::new(Box::new(wire)), sequence }
    }

    pub(crate) fn connect_by(method: AuthMethod, address: &str, user: &str, password: &str) -> Result<Self> {
        let mut client = Self::open(address)?;
        let greeting = client.receive()?;
        client.log_in(&greeting, method, user, password).map(|()| client)
    }

    pub(crate) fn log_in(
        &mut self,
        greeting: &[u8],
        method: AuthMethod,
        user: &str,
        password: &str,
    ) -> Result<()> {
        let challenge = challenge_in(greeting).ok_or_else(malformed)?;
        let proof = prove(method, password, &challenge);
        let capabilities =
            1 | capability::PROTOCOL_41 | capability::SECURE_CONNECTION | capability::PLUGIN_AUTH;
        // Packets of up to 1 GiB, in utf8mb4_bin.
        let head = [&capabilities.to_le_bytes()[..], &[0, 0, 0, 64, 46], &[0; 23]].concat();
        self.send(&[
            &head,
            user.as_bytes(),
            &[0, proof.len() as u8],
            &proof,
            method.name().as_bytes(),
            &[0],
        ])?;
        self.finish_login(password)
    }

    /// Answers further challenges until the server says OK.
    pub(crate) fn finish_login(&mut self, password: &str) -> Result<()> {
        loop {
            match &self.receive()?[..] {
                [0, ..] => return Ok(()),
                [1, 3] => {}
                [0xfe, rest @ .., 0] => {
                    let mut reader = Reader(rest);
                    let method = reader.name().and_then(AuthMethod::named).ok_or_else(malformed)?;
                    self.send(&[&prove(method, password, reader.0)])?;
                }
                _ => return Err(malformed()),
            }
        }
    }

    pub(crate) fn command(&mut self, parts: &[&[u8]]) -> Result<()> {
        self.sequence = 0;
        self.send(parts)
    }

    pub(crate) fn send(&mut self, parts: &[&[u8]]) -> Result<()> {
        let mut packets = Packets::starting_at(self.sequence);
        packets.parts(parts);
        self.sequence = packets.sequence;
        self.stream.get_mut().write_all(&packets.bytes).map_err(lost)
    }

    /// Returns the payloads of the rows of an answer.
    pub(crate) fn result(&mut self) -> Result<Vec<Vec<u8>>> {
        if self.receive()?.starts_with(&[0]) {
            return Ok(Vec::new());
        }
        let _columns = self.until_eof()?;
        self.until_eof()
    }

    pub(crate) fn until_eof(&mut self) -> Result<Vec<Vec<u8>>> {
        let is_eof = |payload: &Result<Vec<u8>>| matches!(payload.as_deref(), Ok([0xfe, _, _, _, _]));
        std::iter::repeat_with(|| self.receive()).take_while(|payload| !is_eof(payload)).collect()
    }

    /// Returns the next payload, or the error in it.
    pub(crate) fn receive(&mut self) -> Result<Vec<u8>> {
        let (mut payload, mut length) = (Vec::new(), PAYLOAD_MAX);
        while length == PAYLOAD_MAX {
            let mut header = [0; 4];
            self.stream.read_exact(&mut header).map_err(lost)?;
            if header[3] != self.sequence {
                return Err(Error::new(1156, "08S01", "Got packets out of order"));
            }
            self.sequence = self.sequence.wrapping_add(1);
            length = u32::from_le_bytes(header) as usize & PAYLOAD_MAX;
            let start = payload.len();
            payload.resize(start + length, 0);
            self.stream.read_exact(&mut payload[start..]).map_err(lost)?;
        }
        if let [0xff, low, high, _, _, _, _, _, _, message @ ..] = &payload[..] {
            return Err(Error::new(
                u16::from_le_bytes([*low, *high]),
                "HY000",
                String::from_utf8_lossy(message),
            ));
        }
        Ok(payload)
    }
}

fn challenge_in(greeting: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader(greeting);
    let _version = reader.name()?;
    Some([reader.0.get(4..12)?, reader.0.get(31..43)?].concat())
}

fn prove(method: AuthMethod, password: &str, challenge: &[u8]) -> Vec<u8> {
    let once = method.hash(password.as_bytes());
    if password.is_empty() { Vec::new() } else { method.mask(&once, &method.hash(&once), challenge) }
}

fn text_row(payload: &[u8]) -> Option<Vec<String>> {
    let (mut reader, mut row) = (Reader(payload), Vec::new());
    while let Some(first) = reader.0.first() {
        let text = if *first == 0xfb { reader.take(1).map(|_| &b"NULL"[..]) } else { reader.bytes() };
        row.push(String::from_utf8_lossy(text?).into_owned());
    }
    Some(row)
}

fn lost(error: std::io::Error) -> Error {
    Error::new(2013, "HY000", format!("no connection to the server: {error}"))
}
