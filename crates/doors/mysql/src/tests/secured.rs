//! Secured hosts, their users, and a client with TLS.

use std::io::{self, Read, Write};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Runtime;
use z4_access::{AccessCommand, GrantTarget};
use z4_net::{ClientTls, ClusterSecret, SecretSource, Stream};
use z4_sql::{Error, Result};
use z4_testkit::{TIMEOUT, until_blocking};

use super::hosts::{Member, form, patient, prepare};
use crate::auth_methods::AuthMethod;
use crate::client::Client;
use crate::wire::decode::capability::{PROTOCOL_41, TLS};
use crate::wire::encode::Packets;

pub(super) fn secured<const N: usize>() -> [Member; N] {
    form(prepare(N, patient()).secured())
}

/// Returns the packet with which a client asks for TLS.
pub(super) fn request_for_tls() -> Vec<u8> {
    let mut packets = Packets::starting_at(1);
    packets.parts(&[&(PROTOCOL_41 | TLS).to_le_bytes(), &[0; 28]]);
    packets.bytes
}

impl Member {
    /// Creates a user, and returns its token.
    pub(super) fn add_user(&self, name: &str, roles: &[&str], scope: &[GrantTarget]) -> String {
        self.host.block_on(self.host.add_user(name, roles, scope))
    }

    pub(super) fn change_users(&self, command: AccessCommand) {
        self.call(self.host.session().call().users().change(command));
    }

    /// Logs in with a token. Waits until this host has heard of it.
    pub(super) fn log_in(&self, user: &str, token: &str) -> Client {
        let attempt =
            || connect(&self.address, &self.host.client_tls(), AuthMethod::Native, user, token).map(Some);
        until_blocking("the user can log in", attempt)
    }

    /// Returns the TLS of a client whose certificate names `user`, and is valid for this many days.
    pub(super) fn certified(&self, user: &str, days: u16) -> ClientTls {
        let signed = ClusterSecret::read_all(&SecretSource::File(self.host.secret_file())).expect("reads")[0]
            .user_certificate(user, days);
        ClientTls {
            certificate: Some((SecretSource::Text(signed.certificate), SecretSource::Text(signed.key))),
            ..self.host.client_tls()
        }
    }
}

/// Connects with TLS and logs in. If the client does not trust the host, the error is 2026, as in MySQL's library.
pub(super) fn connect(
    address: &str,
    tls: &ClientTls,
    method: AuthMethod,
    user: &str,
    password: &str,
) -> Result<Client> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (greeting, stream) = runtime.block_on(async {
        let mut stream = z4_net::dial(address, TIMEOUT).await.expect("connects");
        let mut greeting = vec![0; stream.read_u32_le().await.expect("a header") as usize];
        stream.read_exact(&mut greeting).await.expect("a greeting");
        stream.write_all(&request_for_tls()).await.expect("sends");
        (greeting, tls.secure(stream, address, &[], TIMEOUT).await)
    });
    let stream = stream.map_err(|error| Error::new(2026, "HY000", error.to_string()))?;
    let mut client = Client::over(Blocking { stream, runtime }, 2);
    client.log_in(&greeting, method, user, password).map(|()| client)
}

struct Blocking {
    stream: Stream,
    runtime: Runtime,
}

impl Read for Blocking {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, self.stream.read(bytes)).await? })
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.runtime.block_on(self.stream.write(bytes))?;
        self.flush().map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.runtime.block_on(self.stream.flush())
    }
}
