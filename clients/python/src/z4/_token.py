"""The token that each call carries: a fixed one, or the newest one in a file.

Kubernetes replaces the token file of a service account long before the token expires. So it is enough to read the file
again when a call is made and a second has passed. A worker always reads it before it opens a stream, because an old
token that has just been revoked would end the worker.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Tuple

from z4._target import Target
from z4.errors import FixRequest

READ_EVERY = 1.0


class Token:
    """The token of a client. Several threads may use it: at worst, each of them reads the file."""

    def __init__(self, target: Target) -> None:
        self._file = target.token_file
        self._token = _read(self._file) if self._file else target.token
        self._read_at = time.monotonic()

    def read_again(self) -> None:
        """Reads the file, if there is one."""
        if self._file:
            # A file can be missing or empty while it is replaced. Then the next call looks again.
            with suppress(FixRequest):
                self._token = _read(self._file)
                self._read_at = time.monotonic()

    def metadata(self) -> Tuple[Tuple[str, str], ...]:
        """Returns what logs a call in. That is empty if the client has no token."""
        if self._file and time.monotonic() >= self._read_at + READ_EVERY:
            self.read_again()
        return (("authorization", f"Bearer {self._token}"),) if self._token else ()


def _read(file: str) -> str:
    # No error has the name of the file, because people also give the token in its place.
    try:
        token = Path(file).read_bytes().strip()
    except OSError as error:
        what = f"cannot read the token file: {error.strerror}; check token_file or Z4_TOKEN_FILE"
        raise FixRequest(what, "FIELD_INVALID") from None
    if not re.fullmatch(rb"[!-~]+", token):
        raise FixRequest("the token file must contain exactly one token", "FIELD_INVALID")
    return token.decode()
