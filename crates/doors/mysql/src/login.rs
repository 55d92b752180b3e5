//! The conversation in which a client logs in.
//!
//! We greet with a challenge and offer `mysql_native_password`. Most clients answer with a proof at
//! once, by that method or by `caching_sha2_password`. If one cannot, we ask again with a new challenge. COM_CHANGE_USER
//! always gets a new challenge, so an old proof is of no use.
//!
//! We do not offer the newer method first, because `sqlx` computes a wrong proof for it. MySQL hides that by asking for
//! the password itself, encrypted with RSA. We never ask for it.

use z4_sql::{Error, Result};

use crate::errno;
use crate::memory::FREE_BYTES;
use crate::users::{Method, Users};
use crate::wire::decode::Login;
use crate::wire::socket::Socket;

/// Tells a client of `caching_sha2_password` that its proof was enough.
const PROOF_ACCEPTED: [u8; 2] = [1, 3];

/// Greets a new client. Returns the challenge, and the client's answer.
pub(crate) async fn greet(socket: &mut Socket, connection: u32) -> Result<([u8; 20], Vec<u8>)> {
    let challenge = new_challenge()?;
    socket.say(|out| out.greeting(connection, &challenge, Method::Native.name()));
    Ok((challenge, socket.receive(FREE_BYTES).await?.0))
}

/// Checks a login. `challenge` is the one that its proof answers, if that proof may be used.
pub(crate) async fn check(
    socket: &mut Socket,
    users: Option<&Users>,
    login: &Login<'_>,
    challenge: Option<[u8; 20]>,
) -> Result<()> {
    let named = if login.method.is_empty() { Some(Method::Native) } else { Method::named(login.method) };
    let method = named.unwrap_or(Method::Native);
    // A client that prefers another method than the one we offered may send no proof, and wait to be asked.
    let has_answered = named.is_some() && (!login.proof.is_empty() || method == Method::Native);
    let (challenge, proof) = match challenge {
        Some(challenge) if has_answered => (challenge, login.proof.to_vec()),
        _ => {
            let challenge = new_challenge()?;
            socket.say(|out| out.switch(&challenge, method.name()));
            (challenge, socket.receive(FREE_BYTES).await?.0)
        }
    };
    if users.is_some_and(|users| !users.accepts(login.user, method, &challenge, &proof)) {
        let what = format!("Access denied for user '{}': check the name and the password", login.user);
        return Err(Error::new(1045, "28000", what));
    }
    // For an empty password, clients send nothing or one zero, and expect nothing but OK.
    if method == Method::CachingSha2 && proof.len() > 1 {
        socket.say(|out| out.parts(&[&PROOF_ACCEPTED]));
    }
    Ok(())
}

/// Returns 120 random bits as printable characters, because some clients treat the challenge as text.
fn new_challenge() -> Result<[u8; 20]> {
    let bits = u128::from_le_bytes(z4_env::entropy().map_err(errno::internal)?);
    Ok(std::array::from_fn(|at| b'0' + (bits >> (6 * at)) as u8 % 64))
}
