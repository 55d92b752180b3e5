"""Passes discovered addresses between a process and its forked children.

A child of a prefork pool may make no call for hours, and so discovers nothing. When its only known host then fails, it
needs the addresses that its parent or a sibling has found since the fork. It also needs the name of their cluster, or
it would accept any server that now answers at one of them.

There is no lock, because its holder could be killed. A reader skips a list that is being written, and is no worse off
than without this module.
"""

from __future__ import annotations

import mmap
import struct
import zlib
from typing import Iterable, List, Tuple

_HEADER = struct.Struct("II")
"""The length of the text, and its checksum."""
_SIZE = 32 << 10


class SharedAddresses:
    """The name of a cluster and its addresses, in memory that a fork does not copy. The last writer wins."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _SIZE)

    def write(self, cluster: str, addresses: Iterable[str]) -> None:
        """Replaces the name and the addresses, unless they are too long."""
        text = "\n".join([cluster, *addresses]).encode()
        record = _HEADER.pack(len(text), zlib.crc32(text)) + text
        if len(record) <= _SIZE:
            self._memory[: len(record)] = record

    def read(self) -> Tuple[str, List[str]]:
        """Returns the name and the addresses. Both are empty if there are none, or another process is writing them."""
        length, checksum = _HEADER.unpack(self._memory[: _HEADER.size])
        text = self._memory[_HEADER.size : _HEADER.size + length]
        cluster, *addresses = text.decode().split("\n") if zlib.crc32(text) == checksum else [""]
        return cluster, addresses
