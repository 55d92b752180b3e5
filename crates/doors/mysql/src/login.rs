//! The conversation in which a client logs in.
//!
//! We greet with a challenge and offer `mysql_native_password`. Most clients answer with a proof at
//! once, by that method or by `caching_sha2_password`. If one cannot, we ask again with a new challenge.
//! COM_CHANGE_USER always gets a new challenge, so an old proof is of no use.
//!
//! We do not offer the newer method first, because `sqlx` computes a wrong proof for it. MySQL hides that by asking for
//! the password itself, encrypted with RSA. We never ask for it.
//!
//! A secured host also offers TLS in its greeting, and the client asks for it before it names its user. The password is
//! one of the user's tokens. It can be empty if the client's certificate names the user. Other hosts accept any name
//! and password.
//!
//! # Invariants
//! - No error repeats the name that the client has sent, because people also put their token there.

use z4_net::{HostTls, RemotePeer, TlsIdentity};
use z4_service::{Service, Session};
use z4_sql::{Error, Result};
use z4_types::{ErrorKind, Failure};

use crate::auth_methods::AuthMethod;
use crate::errno;
use crate::memory::FREE_BYTES;
use crate::wire::decode::{Login, asks_for_tls};
use crate::wire::socket::Socket;

/// Tells a client of `caching_sha2_password` that its proof was enough.
const PROOF_ACCEPTED: [u8; 2] = [1, 3];
/// The name under which a client sends a JWT. We have no digest of that, so it must send the JWT itself, inside TLS.
const JWT_USER: &str = "oidc";

/// Greets a new client, and begins TLS if it asks for that. Returns the challenge, and the client's login.
pub(crate) async fn greet(
    socket: &mut Socket,
    connection: u32,
    tls: Option<&HostTls>,
) -> Result<([u8; 20], Vec<u8>)> {
    let challenge = new_challenge()?;
    socket.say(|out| out.greeting(connection, &challenge, AuthMethod::Native.name(), tls.is_some()));
    let answer = socket.receive(FREE_BYTES).await?.0;
    if !asks_for_tls(&answer) {
        return Ok((challenge, answer));
    }
    let what = "Bad handshake: this host is not secured, so it has no TLS; connect without it";
    socket.encrypt(tls.ok_or_else(|| Error::new(1043, "08S01", what))?).await?;
    Ok((challenge, socket.receive(FREE_BYTES).await?.0))
}

/// Checks a login, and returns the caller. `challenge` is the one that its proof answers, if that proof may be used.
pub(crate) async fn check(
    socket: &mut Socket,
    service: &Service,
    login: &Login<'_>,
    challenge: Option<[u8; 20]>,
) -> Result<Session> {
    let remote = socket.remote()?.clone();
    if remote.proof == TlsIdentity::Plaintext && service.login(&remote, None).await.is_err() {
        let what = "Connections using insecure transport are prohibited: this cluster is secured, so turn on TLS in your client \
                    and give it the CA that `z4t ca` prints (--ssl-ca)";
        return Err(Error::new(3159, "HY000", what));
    }
    if login.user == JWT_USER && remote.proof != TlsIdentity::Plaintext && service.single_sign_on().is_some()
    {
        let unused_challenge = new_challenge()?;
        socket.say(|out| out.switch(&unused_challenge, "mysql_clear_password"));
        let password = socket.receive(FREE_BYTES).await?.0;
        let jwt = password.strip_suffix(&[0]).unwrap_or(&password);
        return service.login(&remote, Some(jwt)).await.map_err(denied);
    }

    let named =
        if login.method.is_empty() { Some(AuthMethod::Native) } else { AuthMethod::named(login.method) };
    let method = named.unwrap_or(AuthMethod::Native);
    // A client that prefers another method than the one we offered may send no proof, and wait to be asked.
    let has_answered = named.is_some() && (!login.proof.is_empty() || method == AuthMethod::Native);
    let (challenge, proof) = match challenge {
        Some(challenge) if has_answered => (challenge, login.proof.to_vec()),
        _ => {
            let challenge = new_challenge()?;
            socket.say(|out| out.switch(&challenge, method.name()));
            (challenge, socket.receive(FREE_BYTES).await?.0)
        }
    };
    // For an empty password, clients send nothing or one zero, and expect nothing but OK.
    let has_password = proof.len() > 1;
    let caller = if !has_password && needs_no_password(service, &remote, login.user) {
        service.login(&remote, None).await
    } else {
        service
            .login_by_challenge(&remote, login.user, |token| {
                let digest = if method == AuthMethod::Native { &token.sha1 } else { &token.sha256 };
                method.accepts(digest, &challenge, &proof)
            })
            .await
    };
    let caller = caller.map_err(denied)?;
    if method == AuthMethod::CachingSha2 && has_password {
        socket.say(|out| out.parts(&[&PROOF_ACCEPTED]));
    }
    Ok(caller)
}

/// Returns whether the TLS handshake says all that is needed about a client that calls itself `user`.
fn needs_no_password(service: &Service, remote: &RemotePeer, user: &str) -> bool {
    match &remote.proof {
        TlsIdentity::User(name) => user.is_empty() || **name == *user,
        TlsIdentity::Host(_) => true,
        TlsIdentity::Plaintext | TlsIdentity::Nothing => {
            service.handle().tls().is_none_or(HostTls::allows_anonymous)
        }
    }
}

/// People and some drivers look for MySQL's words.
fn denied(mut failure: Failure) -> Error {
    if failure.kind == ErrorKind::Unauthenticated {
        failure.message.insert_str(0, "Access denied: ");
    }
    errno::of_failure(failure)
}

/// Returns 120 random bits as printable characters, because some clients treat the challenge as text.
fn new_challenge() -> Result<[u8; 20]> {
    let bits = u128::from_le_bytes(z4_env::entropy().map_err(errno::internal)?);
    Ok(std::array::from_fn(|at| b'0' + (bits >> (6 * at)) as u8 % 64))
}
