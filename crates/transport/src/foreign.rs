//! Recognizes other protocols by their first bytes, to tell operators which port they confused.
//!
//! This is easy to get wrong: a gRPC client connects to the port for other hosts, or a host is given the gRPC address
//! of another one. Without this check, the error would only say that the data makes no sense.

use std::fmt;

/// How many bytes [`ForeignProtocol::of`] needs to recognize a protocol.
pub(crate) const RECOGNIZED_BYTES: usize = 6;

/// A protocol other than ours that somebody uses on our port, or on the port to which we connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForeignProtocol {
    /// HTTP/2, so most likely gRPC: the first bytes of a client, or a SETTINGS or GOAWAY frame of a server.
    Http2,
    /// HTTP/1: a browser, a metrics scraper, or a server.
    Http1,
    /// TLS, from a client or a server.
    Tls,
    /// Another protocol, which we do not recognize.
    Unknown,
}

impl ForeignProtocol {
    /// Returns the protocol that begins with `bytes`. Six bytes are enough.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        const METHODS: [&[u8]; 8] =
            [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE", b"OPTION", b"PATCH ", b"HTTP/"];
        match bytes {
            [b'P', b'R', b'I', b' ', b'*', ..] => Self::Http2,
            // A SETTINGS (4) or GOAWAY (7) frame: length in three bytes, type, flags, stream zero.
            [0, 0, _, 4 | 7, 0, 0, ..] => Self::Http2,
            // A handshake (22) or an alert (21) of TLS 1.x.
            [0x15 | 0x16, 3, ..] => Self::Tls,
            _ if METHODS.iter().any(|method| bytes.starts_with(method)) => Self::Http1,
            _ => Self::Unknown,
        }
    }
}

impl fmt::Display for ForeignProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http2 | Self::Http1 => "this is a gRPC or HTTP port; use the peer port (6356 by default)",
            Self::Tls => {
                "the other side speaks TLS, and this host does not; give this host the cluster secret"
            }
            Self::Unknown => "the program at this address is not z4; check the address",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_bytes_tell_who_speaks() {
        for (bytes, expected) in [
            (&b"PRI * HTTP/2.0\r\n"[..], ForeignProtocol::Http2),
            (&[0, 0, 18, 4, 0, 0, 0, 0, 0], ForeignProtocol::Http2),
            (&[0, 0, 8, 7, 0, 0], ForeignProtocol::Http2),
            (b"GET / HTTP/1.1", ForeignProtocol::Http1),
            (b"HTTP/1.1 400 Bad Request", ForeignProtocol::Http1),
            (b"DELETE / HTTP/1.1", ForeignProtocol::Http1),
            (&[0x16, 3, 1, 2, 0, 1], ForeignProtocol::Tls),
            (&[0x15, 3, 3, 0, 2, 2], ForeignProtocol::Tls),
            (b"SSH-2.0-OpenSSH", ForeignProtocol::Unknown),
            (b"", ForeignProtocol::Unknown),
            (b"z4peer", ForeignProtocol::Unknown),
        ] {
            assert_eq!(
                ForeignProtocol::of(&bytes[..bytes.len().min(RECOGNIZED_BYTES)]),
                expected,
                "{bytes:?}"
            );
        }
        assert!(ForeignProtocol::Http1.to_string().contains("use the peer port (6356 by default)"));
    }
}
