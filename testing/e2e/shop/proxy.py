"""HAProxy in front of the hosts, with the guide's configuration for TCP passthrough."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
from pathlib import Path

from servers import REPOSITORY, until

PORT = 6355
ADDRESS = f"127.0.0.1:{PORT}"


class Proxy:
    def __init__(self, folder: Path) -> None:
        self._config, self._log = folder / "haproxy.conf", folder / "haproxy.log"
        blocks = re.findall(r"```haproxy\n(.*?)```", (REPOSITORY / "docs/operations/proxies.md").read_text(), re.DOTALL)
        (passthrough,) = (block for block in blocks if "mode tcp" in block)
        self._without_servers = re.sub(r" +server z4-.*\n", "", passthrough)

    def configure(self, addresses: dict[str, str]) -> None:
        """Sets the hosts for the next start or reload."""
        servers = "".join(f"    server {name} {address}\n" for name, address in addresses.items())
        self._config.write_text(self._without_servers + servers)

    def start(self) -> None:
        with open(self._log, "a") as log:
            command = ["haproxy", "-W", "-db", "-f", str(self._config)]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        until(_is_listening, "the proxy")

    def reload(self) -> None:
        """Replaces the process that serves clients. The old one drops its connections a few seconds later."""
        self.process.send_signal(signal.SIGUSR2)

    def kill(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def _is_listening() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", PORT)) == 0
