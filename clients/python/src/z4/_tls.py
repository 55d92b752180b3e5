"""What a connection with TLS needs: the trusted CAs, and our own certificate. All functions here may wait.

A connection string has only the hash of a CA, but gRPC needs the CA itself. So we get it from the host, with
`GET /ca.pem`. We cannot check the host yet, and we need not: the request contains nothing private, and of the answer we
keep only the certificates that have one of the hashes. gRPC then checks the host against these.

The CA of a cluster secret signs the hosts of one cluster and no other server. So with it, any name will do, and tunnels
and load balancers need no setting. gRPC cannot skip the check of the name, so we ask for one that every host has.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
import socket
import ssl
import time
from dataclasses import dataclass, field
from functools import partial
from typing import Iterator, Optional

from z4._dialing import Peer, dial
from z4._target import Target
from z4.errors import FixRequest, unreachable, untrusted

FETCH_TIMEOUT = 4.0
"""How many seconds a host has to send its CAs. That takes more round trips than any other connection."""
FETCH_BYTES_MAX = 1 << 20
"""The CAs of a whole system fit four times."""
CA_OF_SECRET = b"z4 cluster secret"
"""The CA of a cluster secret has this in its name."""
ANY_HOST = "z4.invalid"
"""A name that all hosts have in the certificates that a cluster secret has signed."""


@dataclass(frozen=True)
class Roots:
    """Whom we trust."""

    #: The CAs in PEM format. None stands for those that come with gRPC.
    pem: Optional[bytes]
    #: The name that the host's certificate must have. If it is empty, that is the name in the address.
    name: str = ""


@dataclass(frozen=True)
class Files:
    """What the files of a target contain, in PEM format."""

    ca: Optional[bytes] = None
    certificate: Optional[bytes] = None
    key: Optional[bytes] = field(default=None, repr=False)


def read_files(target: Target, known: Optional[Files] = None) -> Files:
    """Reads the files, and checks them unless they are the `known` ones. Raises `FixRequest` if one cannot be used."""
    ca_file = target.ca_file or (None if target.ca_hashes else ssl.get_default_verify_paths().cafile)
    files = Files(*(_read(path) if path else None for path in (ca_file, target.cert_file, target.key_file)))
    if files == known:
        return files
    # gRPC would accept them, and then fail to connect without saying why.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if files.ca is not None:
            context.load_verify_locations(cadata=b"".join(_certificates(files.ca)))
    except (OSError, ValueError):
        raise FixRequest(f"{ca_file} is not a CA in PEM format; `z4t ca` prints it", "FIELD_INVALID") from None
    try:
        if target.cert_file:
            context.load_cert_chain(target.cert_file, target.key_file, password="")
    except OSError:
        what = f"{target.cert_file} and {target.key_file} must be a certificate and its unencrypted key, in PEM format"
        raise FixRequest(what, "FIELD_INVALID") from None
    return files


def fetch_roots(target: Target, address: str) -> Roots:
    """Asks a host for the CAs that the target has the hashes of. Raises `Untrusted` or `TryAgain`."""
    try:
        answer = dial(address, partial(_get_ca, address))
    except (OSError, ValueError) as error:
        if getattr(error, "reason", "") in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            raise untrusted(address, "WRONG_VERSION_NUMBER") from None
        raise unreachable(address, getattr(error, "strerror", None) or str(error)) from None
    if not re.match(rb"HTTP/1\.[01] (200|404) ", answer):
        raise unreachable(address, "it has not sent its CA")
    pinned = [ca for ca in _certificates(answer) if hashlib.sha256(ca).hexdigest() in target.ca_hashes]
    if not pinned:
        raise untrusted(address, "OTHER_CA")
    # Any other CA must not be trusted along with these, because it may sign anybody's server for the name `ANY_HOST`.
    of_secrets = [ca for ca in pinned if CA_OF_SECRET in ca]
    pem = "".join(sorted({ssl.DER_cert_to_PEM_cert(ca) for ca in of_secrets or pinned}))
    return Roots(pem.encode(), ANY_HOST if of_secrets else "")


def _get_ca(address: str, peer: Peer) -> bytes:
    """Returns the whole answer to `GET /ca.pem`. `http.client` has no limit for the time of a whole request."""
    until = time.monotonic() + FETCH_TIMEOUT
    host = address.rpartition(":")[0].strip("[]")

    def left() -> float:
        seconds = until - time.monotonic()
        if seconds <= 0:
            raise TimeoutError("timed out")
        return seconds

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    answer = bytearray()
    with socket.create_connection(peer, left()) as plain:
        plain.settimeout(left())
        with context.wrap_socket(plain, server_hostname=host) as stream:
            # In HTTP/1.0 an answer has no chunks, and ends with the connection.
            stream.sendall(f"GET /ca.pem HTTP/1.0\r\nHost: {address}\r\n\r\n".encode())
            while len(answer) < FETCH_BYTES_MAX:
                stream.settimeout(left())
                piece = stream.recv(64 << 10)
                if not piece:
                    break
                answer += piece
    return bytes(answer)


def _certificates(text: bytes) -> Iterator[bytes]:
    """Yields the certificates in a text, in DER format."""
    for body in re.findall(rb"-----BEGIN CERTIFICATE-----([^-]*)-----END CERTIFICATE-----", text):
        try:
            yield base64.b64decode(body)
        except binascii.Error:
            continue


def _read(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        # Somebody may have passed the key itself, and not its path.
        shown = "a file that was given as text" if "-----" in path else path
        raise FixRequest(f"cannot read {shown}: {error.strerror}; check the path", "FIELD_INVALID") from None
