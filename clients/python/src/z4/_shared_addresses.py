"""Passes discovered addresses between a process and its forked children.

A child of a prefork pool may make no call for hours, and so discovers nothing. When its only known host then fails, it
needs the addresses that its parent or a sibling has found since the fork.

There is no lock, because its holder could be killed. A reader skips a list that is being written, and is no worse off
than without this module.
"""

from __future__ import annotations

import mmap
import struct
import zlib
from typing import Iterable, List

_HEADER = struct.Struct("II")
"""The length of the text, and its checksum."""
_SIZE = 32 << 10


class SharedAddresses:
    """A list of addresses in memory that a fork does not copy. The last writer wins."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _SIZE)

    def write(self, addresses: Iterable[str]) -> None:
        """Replaces the list, unless the new one is too long."""
        text = " ".join(addresses).encode()
        record = _HEADER.pack(len(text), zlib.crc32(text)) + text
        if len(record) <= _SIZE:
            self._memory[: len(record)] = record

    def read(self) -> List[str]:
        """Returns the list, or an empty one if another process is writing it."""
        length, checksum = _HEADER.unpack(self._memory[: _HEADER.size])
        text = self._memory[_HEADER.size : _HEADER.size + length]
        return text.decode().split() if zlib.crc32(text) == checksum else []
